//! Reads and writes this node's vote records outside the main loop. A record is read when its resource starts, and
//! written before the vote is sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::lease::record::{RecordLoadError, VoteRecord};
use hastmon_core::node::Input;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::thread;
use hastmon_host::store::writer::{WriteContent, WriteJob, Writer, Written};
use hastmon_host::store::{Store, StoreError};
use tokio::sync::{Semaphore, mpsc};

use super::LoopEvent;

/// The maximum number of threads that read records. More are no faster, and a hanging disk blocks at most this many.
const MAX_READERS: usize = 8;

/// The interval for checking that votes can be written. Disks fill slowly, but the operator should know before the next
/// failover.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of that check. A disk this slow would block every vote.
const SPACE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between timed test writes. It is long because each one wears a flash card.
const SPEED_CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// A write that takes this long adds a third to the usual time of a failover.
const SLOW_WRITE: Duration = Duration::from_secs(1);

/// The store, and the handles to its threads.
#[derive(Debug)]
pub(super) struct VoteStore {
    to_loop: mpsc::Sender<LoopEvent>,
    store: Arc<Store>,
    writer: Writer,
    readers: Arc<Semaphore>,
    /// The records requested in the current loop step.
    wanted: Vec<String>,
}

impl VoteStore {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>, store: Store) -> io::Result<Self> {
        let store = Arc::new(store);
        let (writer, written) = Writer::start(&store)?;
        spawn_local(forward_results(written, to_loop.clone()));
        spawn_local(watch_free_space(Arc::clone(&store), to_loop.clone()));
        spawn_local(watch_speed(Arc::clone(&store), to_loop.clone()));
        Ok(Self { to_loop, store, writer, readers: Arc::new(Semaphore::new(MAX_READERS)), wanted: Vec::new() })
    }

    /// Queues reading the record of a resource.
    pub(super) fn find(&mut self, resource: String) {
        self.wanted.push(resource);
    }

    /// Reads the queued records in batches. A thread for each of a thousand would take longer than the reading, while
    /// peers' leases wait for the votes.
    pub(super) fn read_queued(&mut self) {
        let wanted = std::mem::take(&mut self.wanted);
        for some in wanted.chunks(wanted.len().div_ceil(MAX_READERS).max(1)) {
            let (store, to_loop, in_flight) =
                (Arc::clone(&self.store), self.to_loop.clone(), Arc::clone(&self.readers));
            let (resources, names) = (some.to_vec(), some.to_vec());
            spawn_local(async move {
                let _permit = in_flight.acquire_owned().await;
                let all = thread::run("votes", move || names.iter().map(|name| read(&store, name)).collect()).await;
                let all = all
                    .unwrap_or_else(|error| vec![Err(RecordLoadError::Unreadable(error.to_string())); resources.len()]);
                for (resource, found) in resources.into_iter().zip(all) {
                    let _ = to_loop.send(LoopEvent::Input(Input::VoteRecordLoaded { resource, found })).await;
                }
            });
        }
    }

    /// Queues a write. If the writer is full, the failure is reported at once.
    pub(super) fn write(&self, id: u64, resource: String, content: WriteContent) {
        if let Some(job) = self.writer.write(WriteJob { id, resource, content }) {
            let to_loop = self.to_loop.clone();
            spawn_local(async move { forward((job, Err(StoreError::Busy)), &to_loop).await });
        }
    }
}

fn read(store: &Store, resource: &str) -> Result<Option<VoteRecord>, RecordLoadError> {
    store.read(resource).map_err(|error| match error {
        StoreError::Damaged { .. } => RecordLoadError::Damaged(error.to_string()),
        error => RecordLoadError::Unreadable(error.to_string()),
    })
}

/// Periodically checks whether a vote could be written, and reports changes. A full disk would otherwise be noticed
/// only when the vote is needed.
async fn watch_free_space(store: Arc<Store>, to_loop: mpsc::Sender<LoopEvent>) {
    let (mut reported, in_flight) = (Ok(()), Arc::new(()));
    loop {
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        // Do not start another check while one hangs.
        if Arc::strong_count(&in_flight) > 1 {
            continue;
        }
        let (checked_store, check) = (Arc::clone(&store), Arc::clone(&in_flight));
        let check = tokio::time::timeout(
            SPACE_CHECK_TIMEOUT,
            thread::run("room", move || {
                let writable = checked_store.check_writable();
                drop(check);
                writable
            }),
        );
        let writable = match check.await {
            Ok(Ok(writable)) => writable.map_err(|error| error.to_string()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the disk of the state directory has not answered for {SPACE_CHECK_TIMEOUT:?}")),
        };
        if writable != reported {
            reported.clone_from(&writable);
            let _ = to_loop.send(LoopEvent::Input(Input::StateDirWritable(writable))).await;
        }
    }
}

/// Periodically times a write, and reports a disk that is slow twice in a row. Any busy disk is slow now and then.
async fn watch_speed(store: Arc<Store>, to_loop: mpsc::Sender<LoopEvent>) {
    let report = async |is_slow| _ = to_loop.send(LoopEvent::Input(Input::StateDirSlow(is_slow))).await;
    let mut was_slow = false;
    loop {
        tokio::time::sleep(if was_slow { SPACE_CHECK_INTERVAL } else { SPEED_CHECK_INTERVAL }).await;
        let store = Arc::clone(&store);
        let mut write = std::pin::pin!(thread::run("speed", move || store.imitate_write()));
        let is_slow = tokio::time::timeout(SLOW_WRITE, &mut write).await.is_err();
        if std::mem::replace(&mut was_slow, is_slow) {
            report(is_slow).await;
        }
        while is_slow && tokio::time::timeout(SPACE_CHECK_INTERVAL, &mut write).await.is_err() {
            report(true).await;
        }
    }
}

/// Forwards the write results to the main loop.
async fn forward_results(mut written: mpsc::Receiver<Written>, to_loop: mpsc::Sender<LoopEvent>) {
    while let Some(written) = written.recv().await {
        forward(written, &to_loop).await;
    }
}

async fn forward((WriteJob { id, resource, content }, result): Written, to_loop: &mpsc::Sender<LoopEvent>) {
    let result = result.map_err(|error| error.to_string());
    let input = match content {
        WriteContent::Vote(_) => Input::VoteRecorded { resource, id, result },
        WriteContent::Pause(_) => Input::PauseRecorded { resource, id, result },
        WriteContent::Hosts(_) => Input::HostsSaved(result),
        WriteContent::Names(_) => Input::DnsCacheSaved(result),
        WriteContent::Images(_) => {
            if let Err(why) = result {
                log::error!(target: &resource, "the versions of the images were not recorded: {why}");
            }
            return;
        }
        WriteContent::FailedStart(_) => {
            if let Err(why) = result {
                log::error!(target: &resource, "the result of the last start was not recorded: {why}");
            }
            return;
        }
    };
    let _ = to_loop.send(LoopEvent::Input(input)).await;
}
