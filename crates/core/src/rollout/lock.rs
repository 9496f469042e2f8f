//! The lock that keeps two runs of `hastmonctl apply` from changing one node at the same time.

use alloc::string::String;

use crate::time::{Duration, Instant};

/// How long a lock outlives an interrupted `apply`. A running one renews it several times within this period.
pub const LOCK_TIME: Duration = Duration::from_secs(30);

/// The holder is the node on which `apply` runs. A file lock allows only one run there, so the next run from that node
/// may continue at once.
#[derive(Debug, Default)]
pub struct ApplyLock(Option<(String, Instant)>);

impl ApplyLock {
    /// Takes the lock for `node`.
    ///
    /// # Errors
    /// The name of the node that holds it.
    pub fn take(&mut self, now: Instant, node: &str) -> Result<(), String> {
        if let Some((holder, _)) = self.0.as_ref().filter(|(holder, until)| holder != node && now < *until) {
            return Err(holder.clone());
        }
        self.0 = Some((node.into(), now + LOCK_TIME));
        Ok(())
    }

    /// Extends the lock. Returns `false` if `node` is not the last one that took it.
    pub fn renew(&mut self, now: Instant, node: &str) -> bool {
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
