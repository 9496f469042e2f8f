//! Runs work that may hang outside the loop, each piece in its own thread. The runtime's blocking pool is not used,
//! because it ends the process if no thread can be started. Callers must limit the number of threads.

use std::io;

use tokio::sync::oneshot;

/// Runs `work` in a thread named `name`. Cancelling this does not cancel the work, but loses its result.
///
/// # Errors
/// Fails if no thread can be started.
pub async fn run<T: Send + 'static>(name: &'static str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, outcome) = oneshot::channel();
    // The thread must not exit while it is being detached. glibc may read its stack then, which a worker frees at once.
    let (detached, may_end) = oneshot::channel::<()>();
    // The thread is not joined, because it may outlive the loop. The receiver may be gone when it finishes.
    spawn(name, move || {
        drop(done.send(work()));
        let _ = may_end.blocking_recv();
    })?;
    drop(detached);
    outcome.await.map_err(io::Error::other)
}

/// Starts a detached thread.
///
/// # Errors
/// Fails if no thread can be started.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    // With the box, the code that starts a thread is compiled only once.
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_runs_in_another_thread_and_can_be_abandoned() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let here = std::thread::current().id();
            assert_ne!(run("test", || std::thread::current().id()).await.unwrap(), here);
            let (open, gate) = std::sync::mpsc::channel::<()>();
            let mut hung = Box::pin(run("test", move || gate.recv().is_err()));
            assert!(std::future::poll_fn(|cx| std::task::Poll::Ready(hung.as_mut().poll(cx).is_pending())).await);
            drop(hung);
            drop(open);
        });
    }
}
