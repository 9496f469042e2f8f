//! Reads and writes this node's vote records outside the main loop. A record is read when its resource starts, and
//! written before the vote is sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::daemon::Input;
use hastmon_core::lease::record::{NotFound, Record};
use tokio::sync::{Semaphore, mpsc};

use super::News;
use crate::os::thread;
use crate::store::writer::{Job, What, Writer, Written};
use crate::store::{Store, StoreError};

/// The maximum number of threads that read records. More are no faster, and a hanging disk blocks at most this many.
const LOOKS_AT_ONCE: usize = 8;

/// The interval for checking that votes can be written. Disks fill slowly, but the operator should know before the next
/// failover.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The timeout of that check. A disk this slow would block every vote.
const LONGEST_LOOK: Duration = Duration::from_secs(10);

/// The store, and the handles to its threads.
#[derive(Debug)]
pub(super) struct Votes {
    news: mpsc::Sender<News>,
    store: Arc<Store>,
    writer: Writer,
    looks: Arc<Semaphore>,
    /// The records requested in the current loop step.
    wanted: Vec<String>,
}

impl Votes {
    pub(super) fn new(news: mpsc::Sender<News>, store: Store) -> io::Result<Self> {
        let store = Arc::new(store);
        let (writer, written) = Writer::start(&store)?;
        tokio::task::spawn_local(tell(written, news.clone()));
        tokio::task::spawn_local(watch_room(Arc::clone(&store), news.clone()));
        Ok(Self { news, store, writer, looks: Arc::new(Semaphore::new(LOOKS_AT_ONCE)), wanted: Vec::new() })
    }

    /// Queues reading the record of a resource.
    pub(super) fn find(&mut self, resource: String) {
        self.wanted.push(resource);
    }

    /// Reads the queued records in batches. A thread for each of a thousand would take longer than the reading, while
    /// peers' leases wait for the votes.
    pub(super) fn look(&mut self) {
        let wanted = std::mem::take(&mut self.wanted);
        for some in wanted.chunks(wanted.len().div_ceil(LOOKS_AT_ONCE).max(1)) {
            let (store, news, looks) = (Arc::clone(&self.store), self.news.clone(), Arc::clone(&self.looks));
            let (resources, names) = (some.to_vec(), some.to_vec());
            tokio::task::spawn_local(async move {
                let _turn = looks.acquire_owned().await;
                let all = thread::run("votes", move || names.iter().map(|name| read(&store, name)).collect()).await;
                let all =
                    all.unwrap_or_else(|error| vec![Err(NotFound::Unreadable(error.to_string())); resources.len()]);
                for (resource, found) in resources.into_iter().zip(all) {
                    let _ = news.send(News::Input(Input::RecordFound { resource, found })).await;
                }
            });
        }
    }

    /// Queues a write. If the writer is full, the failure is reported at once.
    pub(super) fn write(&self, id: u64, resource: String, what: What) {
        if let Some(job) = self.writer.write(Job { id, resource, what }) {
            let news = self.news.clone();
            tokio::task::spawn_local(async move { news.send(News::Input(input((job, Err(StoreError::Busy))))).await });
        }
    }
}

fn read(store: &Store, resource: &str) -> Result<Option<Record>, NotFound> {
    store.read(resource).map_err(|error| match error {
        StoreError::Damaged { .. } => NotFound::Damaged(error.to_string()),
        error => NotFound::Unreadable(error.to_string()),
    })
}

/// Periodically checks whether a vote could be written, and reports changes. A full disk would otherwise be noticed
/// only when the vote is needed.
async fn watch_room(store: Arc<Store>, news: mpsc::Sender<News>) {
    let (mut told, looks) = (Ok(()), Arc::new(()));
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // Do not start another check while one hangs.
        if Arc::strong_count(&looks) > 1 {
            continue;
        }
        let (looked, look) = (Arc::clone(&store), Arc::clone(&looks));
        let look = tokio::time::timeout(
            LONGEST_LOOK,
            thread::run("room", move || {
                let room = looked.room();
                drop(look);
                room
            }),
        );
        let room = match look.await {
            Ok(Ok(room)) => room.map_err(|error| error.to_string()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the disk of the state directory has not answered for {LONGEST_LOOK:?}")),
        };
        if room != told {
            told.clone_from(&room);
            let _ = news.send(News::Input(Input::Room(room))).await;
        }
    }
}

/// Forwards the write results to the main loop.
async fn tell(mut written: mpsc::Receiver<Written>, news: mpsc::Sender<News>) {
    while let Some(written) = written.recv().await {
        let _ = news.send(News::Input(input(written))).await;
    }
}

fn input((Job { id, resource, what }, result): Written) -> Input {
    let result = result.map_err(|error| error.to_string());
    match what {
        What::Vote(_) => Input::Recorded { resource, id, result },
        What::Pause(_) => Input::PauseRecorded { resource, id, result },
        What::Names(_) => Input::NamesRecorded(result),
    }
}
