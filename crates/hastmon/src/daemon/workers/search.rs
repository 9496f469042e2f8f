//! Finds the workers that earlier daemons left behind. Their leases run out meanwhile, so all are contacted at once,
//! with a short timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::guardian::Waiting;
use hastmon_core::lease::FOR_EVER;
use rustix::process::Pid;

use crate::door;
use crate::ipc::{Channel, Greeting, ToWorker, VERSION};
use crate::os::clock;
use crate::os::pidfile::Pidfile;

/// The search ends after no reply for the shortest permit's remaining time divided by this value.
const PERMIT_PARTS: u32 = 8;
/// The minimum search timeout, so that one nearly expired permit does not cost all other leases.
const SHORTEST_SILENCE: Duration = Duration::from_millis(30);
/// The maximum search timeout. Even on a busy host, a worker has noticed the loss of its daemon by then.
const LONGEST_SILENCE: Duration = Duration::from_secs(1);
/// The interval for polling workers that have not replied.
const ASK_EVERY: Duration = Duration::from_millis(2);
/// The interval for polling silent workers after the search has ended.
const ASK_LATE_EVERY: Duration = Duration::from_millis(250);

/// A worker that is connected but has not been sent anything.
#[derive(Debug)]
pub(super) struct Met {
    pub(super) channel: Channel,
    pub(super) pid: Pid,
}

impl Met {
    fn call(lock: &Path, holder: Pid) -> Option<Self> {
        let (channel, pid) = door::call(lock).ok()?;
        Some(Self { channel, pid: pid.map_or(Some(holder), Pid::from_raw)? })
    }

    /// Tells the worker that no daemon will adopt it.
    pub(super) fn dismiss(self) {
        // Fails only if the worker has exited.
        let _ = self.channel.try_send(&ToWorker::Dismiss);
    }
}

/// The process that holds a lock.
pub(super) fn holder_of(lock: &Path) -> Option<Pid> {
    Pid::from_raw(Pidfile::found(lock).filter(|found| found.is_held)?.pid.try_into().ok()?)
}

/// Returns the workers that wait for a daemon, by lock path. Workers that reply too late are dismissed.
pub(super) async fn search(locks: BTreeSet<PathBuf>) -> BTreeMap<PathBuf, (Met, Waiting)> {
    let mut silent: Vec<(PathBuf, Option<Met>)> = locks.into_iter().map(|lock| (lock, None)).collect();
    let (mut found, mut shortest, mut last_news) = (BTreeMap::new(), FOR_EVER, clock::now());
    loop {
        let (before, asked_at) = (silent.len(), clock::now());
        for (lock, met) in std::mem::take(&mut silent) {
            match ask(&lock, met) {
                Answer::NotYet(met) => silent.push((lock, met)),
                Answer::Waits(met, waiting) => {
                    shortest = shortest.min(waiting.permit.until);
                    found.insert(lock, (met, *waiting));
                }
                Answer::Ends => {}
            }
        }
        if silent.len() < before {
            last_news = clock::now();
        }
        let patience = (shortest.since(last_news) / PERMIT_PARTS).clamp(SHORTEST_SILENCE, LONGEST_SILENCE);
        if silent.is_empty() || asked_at >= last_news + patience {
            break;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    for (lock, _) in silent {
        holder_of(&lock).map(|holder| tokio::task::spawn_local(dismiss_late(lock, holder)));
    }
    found
}

enum Answer {
    NotYet(Option<Met>),
    Waits(Met, Box<Waiting>),
    /// The worker is exiting or has exited.
    Ends,
}

fn ask(lock: &Path, met: Option<Met>) -> Answer {
    let Some(met) = met else {
        let Some(holder) = holder_of(lock) else {
            door::remove(lock);
            return Answer::Ends;
        };
        return Answer::NotYet(Met::call(lock, holder));
    };
    let why = match met.channel.try_receive() {
        Ok(Some((Greeting { waiting: None, .. }, _))) => {
            // The worker may be retrying a `stop`. The next worker takes that over.
            met.dismiss();
            return Answer::Ends;
        }
        Ok(Some((Greeting { version: VERSION, waiting: Some(waiting) }, _))) => return Answer::Waits(met, waiting),
        Ok(Some((Greeting { version, .. }, _))) => format!("it speaks version {version}, and this daemon {VERSION}"),
        Ok(None) => return Answer::NotYet(None),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Answer::NotYet(Some(met)),
        Err(error) => error.to_string(),
    };
    log::error!(
        "the worker that holds {} cannot be taken over: {why}; what it runs is stopped unless it is paused",
        lock.display()
    );
    met.dismiss();
    Answer::Ends
}

/// Dismisses a worker that replied too late. The worker of a paused resource would otherwise wait forever, and block
/// the next worker on its lock.
async fn dismiss_late(lock: PathBuf, holder: Pid) {
    while holder_of(&lock) == Some(holder) {
        if let Some(met) = Met::call(&lock, holder) {
            return met.dismiss();
        }
        tokio::time::sleep(ASK_LATE_EVERY).await;
    }
}
