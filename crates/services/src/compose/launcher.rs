//! The Compose that starts containers. It runs `pre_start` jobs and waits for them, which may take longer than the hook.
//! The process has its own process group and is recorded, so that each stop ends it.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use hastmon_sys::{files, poll, proc};
use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process_group};

use super::record::{Fact, Record};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The launcher, while it runs.
pub(super) fn process(record: &Record) -> Option<Pid> {
    let (pid, started): (i32, String) = record.read(Fact::Launcher)?;
    let stat = proc::stat(pid).ok()??;
    if stat.start_time == started && !stat.is_zombie { Pid::from_raw(pid) } else { None }
}

pub(super) fn kill(record: &Record) {
    if let Some(group) = process(record) {
        // This fails only if it has just exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// Starts the launcher, and waits for it no longer than `until`. Returns its output if it has failed by then.
pub(super) fn run(record: &Record, mut command: Command, until: Duration) -> Result<Option<String>, String> {
    let path = record.path(Fact::LauncherOutput);
    let output = files::open(&path, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC);
    let spawned = output
        .and_then(|output| command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output).process_group(0).spawn());
    let mut child = spawned.map_err(|error| format!("cannot run Compose: {error}"))?;
    let started = proc::stat(child.id()).ok().flatten().map(|stat| stat.start_time);
    if let Err(why) = record.write(Fact::Launcher, &(child.id(), started)) {
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        return Err(why);
    }
    poll::until(until, POLL_INTERVAL, || !matches!(child.try_wait(), Ok(None)));
    let has_failed = matches!(child.try_wait(), Ok(Some(status)) if !status.success());
    Ok(has_failed.then(|| files::tail(&path, 0)))
}
