//! Starts tasks on the loop's own thread.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Like tokio's function. The box lets all futures with the same output share tokio's task code, which would otherwise
/// be compiled again for each call.
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T>>> = Box::pin(future);
    tokio::task::spawn_local(future)
}
