//! Finds the guardians that earlier daemons have left. Their leases run out meanwhile, so all are asked at once, and none is waited for long.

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

/// The search ends when nobody has answered for this part of what is left of the shortest permit,
const PERMIT_PARTS: u32 = 8;
/// but no sooner than this: one permit that is nearly over shall not cost all others;
const SHORTEST_SILENCE: Duration = Duration::from_millis(30);
/// and no later. Also on a busy machine a guardian has noticed by then that its daemon is gone.
const LONGEST_SILENCE: Duration = Duration::from_secs(1);
/// Those that are silent are asked so often,
const ASK_EVERY: Duration = Duration::from_millis(2);
/// and so often after the search.
const ASK_LATE_EVERY: Duration = Duration::from_millis(250);

/// A guardian that is connected, and has not been told anything.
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

    /// Nobody will adopt it.
    pub(super) fn dismiss(self) {
        // Fails only when it has ended.
        let _ = self.channel.try_send(&ToWorker::Dismiss);
    }
}

/// The process that holds a lock.
pub(super) fn holder_of(lock: &Path) -> Option<Pid> {
    Pid::from_raw(Pidfile::found(lock).filter(|found| found.is_held)?.pid.try_into().ok()?)
}

/// The guardians that wait for a daemon, by their locks. Those that answer too late are dismissed.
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
    /// Or has ended.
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
            // It may be trying a `stop` again and again, which the next guardian does from now on.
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

/// The guardian of a paused resource would wait for ever, and the next one for its lock.
async fn dismiss_late(lock: PathBuf, holder: Pid) {
    while holder_of(&lock) == Some(holder) {
        if let Some(met) = Met::call(&lock, holder) {
            return met.dismiss();
        }
        tokio::time::sleep(ASK_LATE_EVERY).await;
    }
}
