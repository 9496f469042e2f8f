//! The votes of this node on disk: found at the start of a resource, written before they leave the node. Off the loop; decides nothing.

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

/// Threads that look for records. More of them read no faster, and a disk that hangs holds so many at most.
const LOOKS_AT_ONCE: usize = 8;

/// So often is looked whether there is room for votes: a disk does not fill within moments, and somebody should know before the next failover.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A disk that takes longer to say so would keep everybody from a vote.
const LONGEST_LOOK: Duration = Duration::from_secs(10);

/// The store, and the way to its threads.
#[derive(Debug)]
pub(super) struct Votes {
    news: mpsc::Sender<News>,
    store: Arc<Store>,
    writer: Writer,
    looks: Arc<Semaphore>,
    /// The records that this turn of the loop asks for.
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

    /// The record of a resource is to be looked for.
    pub(super) fn find(&mut self, resource: String) {
        self.wanted.push(resource);
    }

    /// Looks for them. A thread for each of a thousand would take longer than the reading, while the leases of others wait for the votes.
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

    /// Writes something. What is not even taken comes back at once.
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

/// Looks again and again whether a vote could be written: a node whose disk is full would find out when its vote is needed. Tells what has changed.
async fn watch_room(store: Arc<Store>, news: mpsc::Sender<News>) {
    let (mut told, looks) = (Ok(()), Arc::new(()));
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // One that hangs is not followed by others.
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

/// Tells the loop of what has been written.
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
