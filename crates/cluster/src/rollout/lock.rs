//! The lock that keeps two runs of `hastmonctl apply` from changing one node at the same time.

use alloc::format;
use alloc::string::String;

use hastmon_core::time::{Duration, Instant};

use super::message::Step;

/// How long a lock outlives an interrupted `apply`. A running one renews it several times within this period.
pub const LOCK_TIME: Duration = Duration::from_secs(30);

/// The holder is the node on which `apply` runs. A file lock allows only one run there, so the next run from that node
/// may continue at once.
#[derive(Debug, Default)]
pub struct ApplyLock(Option<(String, Instant)>);

impl ApplyLock {
    /// Admits a step from the node `origin`, and takes, renews or releases the lock. `current` is this node's generation.
    ///
    /// # Errors
    /// Why the step is refused.
    pub fn admit(&mut self, now: Instant, step: Step, origin: &str, current: u64) -> Result<(), String> {
        let refusal = match step {
            Step::Previous | Step::Validate { .. } | Step::GiveBack => None,
            Step::Lock { generation } => {
                self.take(now, origin).map_err(|holder| {
                    let seconds = LOCK_TIME.as_secs();
                    format!("another apply is running on {holder}. If it was interrupted, run it again there, or wait {seconds} s")
                })?;
                (generation != current).then_some("its configuration was reloaded meanwhile: run apply again")
            }
            Step::Unlock => {
                self.release(origin);
                None
            }
            _ => (!self.renew(now, origin)).then_some("hastmon was restarted, or another apply has begun"),
        };
        refusal.map_or(Ok(()), |why| Err(why.into()))
    }

    /// Takes the lock for `node`, or returns the name of the node that holds it.
    fn take(&mut self, now: Instant, node: &str) -> Result<(), String> {
        if let Some((holder, _)) = self.0.as_ref().filter(|(holder, until)| holder != node && now < *until) {
            return Err(holder.clone());
        }
        self.0 = Some((node.into(), now + LOCK_TIME));
        Ok(())
    }

    /// Extends the lock. Returns `false` if `node` is not the last one that took it.
    fn renew(&mut self, now: Instant, node: &str) -> bool {
        self.0.as_ref().is_some_and(|(holder, _)| holder == node) && self.take(now, node).is_ok()
    }

    /// Releases the lock if `node` holds it.
    pub fn release(&mut self, node: &str) {
        self.0.take_if(|(holder, _)| holder == node);
    }

    /// Whether an `apply` is in progress.
    pub fn is_held(&self, now: Instant) -> bool {
        self.0.as_ref().is_some_and(|(_, until)| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_node_gets_the_lock_only_after_it_has_expired() {
        let (mut lock, now) = (ApplyLock::default(), Instant::default());
        assert_eq!((lock.take(now, "a"), lock.take(now, "a")), (Ok(()), Ok(())));
        lock.release("b");
        assert_eq!(lock.take(now, "b"), Err("a".into()));
        assert_eq!(lock.take(now + LOCK_TIME, "b"), Ok(()));
        lock.release("b");
        assert!(!lock.renew(now + LOCK_TIME, "a"), "b may have changed the files");
    }
}
