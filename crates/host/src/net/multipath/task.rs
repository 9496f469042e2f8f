//! The task that runs a link, on either side. The link ends at once when it is dropped, or gracefully after its last
//! messages.

use std::time::Duration;

use hastmon_core::wire::nv::List;
use tokio::task::{JoinHandle, JoinSet};

use crate::net::outbox::Outbox;

/// How long the last messages may take to be sent.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The task of one link. Dropping it ends the task.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct LinkTask {
    task: AbortOnDrop,
    pub outbox: Outbox<List>,
}

#[derive(Debug)]
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl LinkTask {
    /// `task` must end once its outbox is dropped and all messages are sent.
    pub const fn new(task: JoinHandle<()>, outbox: Outbox<List>) -> Self {
        Self { task: AbortOnDrop(task), outbox }
    }

    /// Whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.task.0.is_finished()
    }
}

/// Links that close as soon as their last messages have been sent.
#[derive(Debug, Default)]
pub struct ClosingLinks(JoinSet<()>);

impl ClosingLinks {
    /// Takes over a task, and forgets those that have ended.
    pub fn add(&mut self, LinkTask { mut task, .. }: LinkTask) {
        while self.0.try_join_next().is_some() {}
        self.0.spawn_local(async move { _ = tokio::time::timeout(CLOSE_TIMEOUT, &mut task.0).await });
    }

    /// Waits until all of them are closed.
    pub async fn end(&mut self) {
        while self.0.join_next().await.is_some() {}
    }
}
