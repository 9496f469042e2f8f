//! The steps of a promotion during which the server accepts no connections.

use std::fs::File;
use std::time::{Duration, SystemTime};

use hastmon_sys::poll;
use hastmon_sys::program::sleep;
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::process::Signal;

use super::instance::Instance;
use super::limits::{self, Limits};
use super::processes::{self, Phase, Postmaster};
use super::side::Entry;
use super::slots::Consumers;
use super::{files, launch};

/// The polling interval. Clients are waiting, and the hook's timeout limits each loop.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A new server writes postmaster.opts within this time.
const START_TIME: Duration = Duration::from_secs(60);

/// While the result is open, the replica repeats its last report. Otherwise the daemon would take the server for lost.
pub(super) fn announce(instance: &Instance) -> Result<File, String> {
    let (path, file) = (instance.path(Entry::Promoting), files::open(&instance.path(Entry::Promoting))?);
    flock(&file, FlockOperation::LockExclusive).map_err(|error| files::cannot("lock", &path)(error.into()))?;
    Ok(file)
}

pub(super) fn is_announced(instance: &Instance) -> bool {
    hastmon_sys::files::open(&instance.path(Entry::Promoting), OFlags::RDONLY)
        .is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared) == Err(rustix::io::Errno::WOULDBLOCK))
}

/// Promotes a standby like `pg_ctl promote`. Returns the server once it accepts connections; `None` if it exits.
pub(super) fn by_signal(instance: &Instance, postmaster: &Postmaster) -> Result<Option<Postmaster>, String> {
    files::open(&instance.data.join("promote"))?;
    processes::signal(&[postmaster.pid], Signal::USR1);
    let find = || Postmaster::find(instance).filter(|found| found.pid == postmaster.pid);
    let is_final = |found: &Option<Postmaster>| found.as_ref().is_none_or(|found| found.phase == Phase::Ready);
    Ok(poll::repeat(poll::NEVER, POLL_INTERVAL, find, is_final))
}

/// Restarts a server that was just promoted, as a primary and without the `lowered` overrides. Commits stay blocked.
pub(super) fn lower_limits((instance, postmaster): (&Instance, &Postmaster), lowered: &Limits) -> Result<(), String> {
    let (raised, log) = (limits::raised(instance), instance.log_file());
    let mut consumers = Consumers::find(instance, postmaster);
    postmaster.shut_down();
    while Postmaster::find(instance).is_some() {
        consumers.end_late(instance);
        sleep(POLL_INTERVAL);
    }
    if start(instance, &raised.iter().filter(|limit| !lowered.contains(limit)).copied().collect())? {
        return Ok(());
    }
    eprintln!("the server does not start with the lower limits, and keeps the old ones; see {}", log.display());
    if start(instance, &raised)? { Ok(()) } else { Err(format!("the server does not start; see {}", log.display())) }
}

/// Returns whether the server accepts connections.
fn start(instance: &Instance, raised: &Limits) -> Result<bool, String> {
    // A mark that is older than the start would mean that somebody else has made the server writable.
    let mark = instance.path(Entry::Promoted);
    let date =
        |ahead| files::open(&mark)?.set_modified(SystemTime::now() + ahead).map_err(files::cannot("date", &mark));
    date(START_TIME)?;
    let mut child = launch::spawn(instance, "", raised)?;
    let is_ready = || Postmaster::find(instance).is_some_and(|found| found.phase == Phase::Ready);
    poll::until(poll::NEVER, POLL_INTERVAL, || !matches!(child.try_wait(), Ok(None)) || is_ready());
    date(Duration::ZERO).map(|()| is_ready())
}
