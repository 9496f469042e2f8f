//! Runs a probe's blocking calls on a bounded number of threads.

use std::fs::File;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tokio::sync::{Semaphore, oneshot};

use crate::outcome::{Outcome, Step, describe, is_exhaustion};

/// Threads per probe. A call that hangs keeps its thread after the timeout, so the limit is per probe: a dead name
/// server cannot starve other probes. With more than one, a single lost DNS packet does not fail the next attempts.
const MAX_THREADS: usize = 4;
/// Addresses of one name that are tried.
const MAX_ADDRESSES: usize = 8;

/// State that all attempts of one probe share.
#[derive(Clone)]
pub(crate) struct Context {
    threads: Arc<Semaphore>,
    lookups: Arc<AtomicUsize>,
    program_starts: Arc<AtomicUsize>,
}

/// Counts a lookup, or the start of a program, until it is dropped.
pub(crate) struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Context {
    pub(crate) fn new() -> Self {
        Self { threads: Arc::new(Semaphore::new(MAX_THREADS)), lookups: Arc::default(), program_starts: Arc::default() }
    }

    /// Runs `call` on a thread. Tokio's pool is not used, because a runtime waits for that at its end.
    pub(crate) async fn blocking<T: Send + 'static>(&self, call: impl FnOnce() -> Step<T> + Send + 'static) -> Step<T> {
        let lost = || Outcome::Skipped("the thread of the probe ended without a result".into());
        let permit = Arc::clone(&self.threads).acquire_owned().await.map_err(|_| lost())?;
        let (sender, receiver) = oneshot::channel();
        thread::Builder::new().name("probe".into()).spawn(move || {
            let _ = sender.send(call());
            drop(permit);
        })?;
        receiver.await.map_err(|_| lost())?
    }

    /// Whether an attempt is waiting for a name lookup.
    pub(crate) fn is_resolving(&self) -> bool {
        self.lookups.load(Ordering::Relaxed) > 0
    }

    /// Notes that a program is being started, until the result is dropped.
    pub(crate) fn begin_program_start(&self) -> Counted {
        Counted::new(&self.program_starts)
    }

    /// Whether the system has yet to start a program of this probe.
    pub(crate) fn is_starting_program(&self) -> bool {
        self.program_starts.load(Ordering::Relaxed) > 0
    }

    /// The addresses of a host. Errors omit the name: in a mistyped URL it may be part of the credentials.
    pub(crate) async fn resolve(&self, host: &str, port: u16) -> Step<Vec<SocketAddr>> {
        let host = without_brackets(host).to_owned();
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let _lookup = Counted::new(&self.lookups);
        self.blocking(move || match (host.as_str(), port).to_socket_addrs() {
            Ok(addresses) => Ok(addresses.take(MAX_ADDRESSES).collect()),
            Err(error) if is_exhaustion(&error) => Err(error.into()),
            // A resolver that is out of descriptors may report an unknown name.
            Err(error) => Err(File::open("/dev/null").err().filter(is_exhaustion).map_or_else(
                || {
                    let reason = describe(&error).replace("failed to lookup address information: ", "");
                    Outcome::Failed(format!("cannot resolve the host name: {reason}"))
                },
                Outcome::from,
            )),
        })
        .await
    }
}

/// `::1` for `[::1]`.
pub(crate) fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    #[expect(clippy::await_holding_lock, reason = "the lock makes the calls hang")]
    async fn hung_calls_hold_a_bounded_number_of_threads_of_their_own_probe() {
        let (context, gate) = (Context::new(), Arc::new(RwLock::new(())));
        let closed = gate.write().unwrap();
        for _ in 0..3 * MAX_THREADS {
            let gate = Arc::clone(&gate);
            let call = context.blocking(move || Ok(gate.read().is_ok()));
            assert!(tokio::time::timeout(Duration::from_millis(1), call).await.is_err());
        }
        assert_eq!(Arc::strong_count(&gate), 1 + MAX_THREADS);
        assert_eq!(Context::new().blocking(|| Ok(1)).await, Ok(1));
        drop(closed);
        assert_eq!(context.blocking(|| Ok(2)).await, Ok(2));
    }
}
