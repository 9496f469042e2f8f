//! Writes records in separate threads, so that the loop never waits for the disk. Writes of one resource keep their
//! order.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;

use hastmon_core::images::LastStart;
use hastmon_core::lease::record::VoteRecord;
use tokio::sync::mpsc;

use super::{Store, StoreError};

/// The number of writer threads. File systems sync several files in the time of one, and a dead node makes all its
/// resources need new votes at once.
const THREADS: usize = 4;
/// The maximum number of queued writes per thread. Candidates retry, so a refusal costs only time.
const MAX_WAITING: usize = 256;
/// The maximum number of results that the loop has not yet received.
const MAX_WRITTEN: usize = 64;

/// The handle to the writer threads. When it is dropped, they finish their queues and exit.
#[derive(Debug)]
pub struct Writer {
    threads: Vec<SyncSender<WriteJob>>,
}

/// A requested write.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct WriteJob {
    /// Identifies the write.
    pub id: u64,
    /// The resource that the record belongs to.
    pub resource: String,
    pub content: WriteContent,
}

/// The contents of a write.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum WriteContent {
    Vote(Box<VoteRecord>),
    /// The text of a pause record.
    Pause(String),
    Images(LastStart),
    /// Why the last start has failed. `None` removes the record.
    FailedStart(Option<String>),
    /// The text of the cached host names, which belong to no resource.
    Names(String),
    /// The text of the record of hosts, which covers all resources.
    Hosts(String),
}

/// A finished write, with a result as from [`Store::write`].
pub type Written = (WriteJob, Result<(), StoreError>);

impl Writer {
    /// Starts the threads. The results arrive at the returned receiver, which must be read.
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub fn start(store: &Arc<Store>) -> io::Result<(Self, mpsc::Receiver<Written>)> {
        let (results, written) = mpsc::channel(MAX_WRITTEN);
        let start = || {
            let (jobs, waiting) = sync_channel(MAX_WAITING);
            let (store, results) = (Arc::clone(store), results.clone());
            thread::Builder::new().name("votes".to_string()).spawn(move || work(&store, &waiting, &results))?;
            Ok(jobs)
        };
        let threads = (0..THREADS).map(|_| start()).collect::<io::Result<_>>()?;
        Ok((Self { threads }, written))
    }

    /// Queues a write, whose result arrives at the receiver. Writes of one resource are done in order. If the queue is
    /// full, the job is returned at once and not written.
    pub fn write(&self, job: WriteJob) -> Option<WriteJob> {
        let mut hasher = DefaultHasher::new();
        job.resource.hash(&mut hasher);
        let index = usize::try_from(hasher.finish() % THREADS as u64).unwrap_or(0);
        let Some(thread) = self.threads.get(index) else { return Some(job) };
        thread.try_send(job).err().map(|(TrySendError::Full(job) | TrySendError::Disconnected(job))| job)
    }
}

fn work(store: &Store, waiting: &Receiver<WriteJob>, results: &mpsc::Sender<Written>) {
    for job in waiting {
        let result = match &job.content {
            WriteContent::Vote(record) => store.write(&job.resource, record),
            WriteContent::Pause(text) => store.write_pause(&job.resource, text),
            WriteContent::Images(start) => store.write_images(&job.resource, start),
            WriteContent::FailedStart(why) => store.write_failed_start(&job.resource, why.as_deref()),
            WriteContent::Hosts(text) => store.write_hosts(text),
            WriteContent::Names(text) => store.write_names(text),
        };
        // Nothing receives the result during shutdown, but queued records are still written.
        let _ = results.blocking_send((job, result));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::{directory, record};
    use std::collections::HashMap;

    #[test]
    fn writes_of_a_resource_keep_their_order_and_all_come_back() {
        let (_directory, path) = directory();
        let store = Arc::new(Store::open(&path).unwrap());
        let (writer, mut written) = Writer::start(&store).unwrap();
        let mut last = HashMap::new();
        let mut finished = Vec::new();
        for id in 0..200 {
            let resource = format!("web{}", id % 7);
            last.insert(resource.clone(), record(id));
            assert!(writer.write(WriteJob { id, resource, content: WriteContent::Vote(record(id).into()) }).is_none());
            while let Ok((WriteJob { id, .. }, result)) = written.try_recv() {
                result.unwrap();
                finished.push(id);
            }
        }
        drop(writer);
        while let Some((WriteJob { id, .. }, result)) = written.blocking_recv() {
            result.unwrap();
            finished.push(id);
        }
        for (resource, record) in last {
            assert_eq!(store.read(&resource).unwrap(), Some(record));
        }
        for resource in 0..7 {
            let ids: Vec<_> = finished.iter().filter(|id| *id % 7 == resource).collect();
            assert!(ids.is_sorted());
        }
        finished.sort_unstable();
        assert!(finished.into_iter().eq(0..200));
    }

    #[test]
    fn write_beyond_the_queue_limit_is_refused_without_blocking() {
        let (_directory, path) = directory();
        let store = Arc::new(Store::open(&path).unwrap());
        let (writer, mut written) = Writer::start(&store).unwrap();
        let job = |id| WriteJob { id, resource: "web".to_string(), content: WriteContent::Pause(String::new()) };
        let taken = (0..10_000).filter(|id| writer.write(job(*id)).is_none()).count();
        assert!((MAX_WAITING..10_000).contains(&taken), "{taken}");
        drop(writer);
        let mut count = 0;
        while written.blocking_recv().is_some() {
            count += 1;
        }
        assert_eq!(count, taken);
    }
}
