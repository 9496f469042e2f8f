//! Starts the server as a standby, and stops a standby.

pub(super) mod start_error;

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, SystemTime};

use hastmon_part::job::Job;
use hastmon_part::store::disk;
use hastmon_replica::Approval;
use hastmon_sys::program::now;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::archive::restore;
use super::instance::Instance;
use super::limits::{self, Limits};
use super::local_wal::LocalWal;
use super::processes::{self, Postmaster};
use super::settings::{self, Replication, Source};
use super::side::Entry;
use super::{control, files, slots};

/// The number of starts after which a server that keeps exiting has failed. The second start has raised limits.
const QUICK_ATTEMPTS: u32 = 2;
/// The delay between further starts.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// A standby that has run for this long has started successfully.
const STABLE_AFTER: Duration = Duration::from_secs(5);
/// The time for a standby's clean shutdown, which writes all its changed buffers.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);
/// The same once all buffers are written. The server may then still wait for a client that does not log in.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// After this many starts in a row that have failed in recovery, the cause is taken to be in the data.
const FAILED_RECOVERIES: u32 = 3;
/// How long a step waits for the limits of a repeated start. Finding them usually takes a tenth of this.
const LIMITS_WAIT: Duration = Duration::from_millis(500);

/// The recent starts of the server.
#[derive(Default)]
pub(super) struct Launcher {
    child: Option<Child>,
    attempts: u32,
    /// When postmaster.opts was last written before the last start.
    options_time: Option<SystemTime>,
    failed_recoveries: u32,
    /// The search for the limits that the next start must raise, and its result.
    search: Option<Job<Limits>>,
    raised: Option<Limits>,
    started_at: Duration,
    log_offset: u64,
    stopping_since: Option<Duration>,
}

impl Launcher {
    /// Whether the server that was started last still runs. Reaps it otherwise.
    pub(super) fn has_child(&mut self, instance: &Instance) -> bool {
        let Some(child) = &mut self.child else { return false };
        let pid = Pid::from_child(child);
        if !has_exited(pid) {
            return true;
        }
        // The postmaster writes its options once it has accepted its settings, key and ports. It then loads the access
        // rules, and only then runs a child for the recovery. Unlike its log, these signs have no language.
        let was_recovering = options_time(instance) != self.options_time && processes::has_reaped_a_child(pid);
        // A server that was killed or shut down says nothing about its data.
        let has_given_up = child.wait().is_ok_and(|status| status.code().is_some_and(|code| code != 0));
        let has_failed =
            self.attempts > 0 && has_given_up && was_recovering && disk::has_space(files::DISKS, &instance.data);
        self.failed_recoveries = if has_failed { self.failed_recoveries.saturating_add(1) } else { 0 };
        self.child = None;
        false
    }

    /// Notes that the server accepts connections.
    pub(super) fn on_ready(&mut self, is_promoted: bool) {
        if is_promoted || now() > self.started_at + STABLE_AFTER {
            (self.attempts, self.failed_recoveries) = (0, 0);
        }
    }

    /// Whether the server, which does not run, keeps exiting.
    pub(super) const fn has_failed(&self) -> bool {
        self.attempts >= QUICK_ATTEMPTS
    }

    /// Whether the server accepts its configuration and has room, but keeps exiting while it reads its data.
    pub(super) const fn cannot_recover(&self) -> bool {
        self.failed_recoveries >= FAILED_RECOVERIES
    }

    /// Why the server, which does not run, keeps exiting.
    pub(super) fn failure(&self, instance: &Instance) -> Option<String> {
        self.has_failed().then(|| {
            let (reason, log) = start_error::read(&instance.data, instance.log_file(), self.log_offset);
            let reason = if reason.is_empty() { "it logs no error, so something may be killing it" } else { &reason };
            format!("the server keeps exiting: {reason}; see {}", log.display())
        })
    }

    /// Whether the next start can begin. A repeated start first needs the limits to raise. Finding them runs six
    /// programs, which on a slow host takes longer than a step may.
    pub(super) fn prepare(&mut self, instance: &Instance) -> bool {
        if self.attempts == 0 || self.raised.is_some() {
            return true;
        }
        if self.has_failed() && now() <= self.started_at + RETRY_DELAY {
            return false;
        }
        let (instance, wait) = (instance.clone(), if self.search.is_none() { LIMITS_WAIT } else { Duration::ZERO });
        let find = move || Ok(control::limits_to_raise(&instance, |name| instance.configured(name).ok()));
        self.raised = self.search.get_or_insert_with(|| Job::start(find)).result(wait).map(Result::unwrap_or_default);
        self.search.take_if(|_| self.raised.is_some()).is_some()
    }

    /// Starts the server, which empties its unlogged tables. No process of it may be left.
    pub(super) fn start(&mut self, instance: &Instance, source: Source, _: Approval) -> Result<(), String> {
        let restore_command = restore::prepare(instance)?;
        files::create(&instance.standby_signal())?;
        files::remove(&instance.path(Entry::Promoted))?;
        processes::remove_stale_locks(instance)?;
        for segment in LocalWal::find(instance).segments_short_of_their_fork()? {
            files::remove(&segment)?;
        }
        Replication::standby(source, false).write(instance)?;
        slots::prepare_start(instance)?;
        // The running server's upkeep reports invalid lines.
        let _ = settings::write_cluster(instance);
        self.options_time = options_time(instance);
        self.log_offset = instance.log_file().metadata().map_or(0, |file| file.len());
        self.child = Some(spawn(instance, &restore_command, &self.raised.take().unwrap_or_default())?);
        (self.attempts, self.started_at, self.stopping_since) = (self.attempts.saturating_add(1), now(), None);
        Ok(())
    }

    /// Continues to stop a standby, or the remains of a server. Returns whether all its processes are gone.
    ///
    /// `seen` is the postmaster that the decision was about. A server that an operator or `pg_upgrade` has started
    /// since then is left alone.
    pub(super) fn stop(&mut self, instance: &Instance, seen: Option<&Postmaster>) -> Result<bool, String> {
        (self.attempts, self.failed_recoveries, self.search, self.raised) = (0, 0, None, None);
        let since = *self.stopping_since.get_or_insert_with(now);
        let limit = if control::Control::read(instance).is_some_and(control::Control::is_clean) {
            EXIT_TIMEOUT
        } else {
            SHUTDOWN_TIMEOUT
        };
        let is_meant = |found: &Postmaster| !found.is_foreign || seen.is_some_and(|seen| seen.pid == found.pid);
        if let Some(postmaster) = Postmaster::find(instance).filter(|found| is_meant(found) && now() < since + limit) {
            postmaster.shut_down();
            return Ok(false);
        }
        self.stopping_since = None;
        kill_remains(instance)
    }
}

fn options_time(instance: &Instance) -> Option<SystemTime> {
    instance.data.join("postmaster.opts").metadata().and_then(|file| file.modified()).ok()
}

/// Whether a child has exited. It is not reaped, so its statistics can still be read.
pub(super) fn has_exited(child: Pid) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::Pid(child), options), Ok(None))
}

/// The server's program, with hastmon's main file `config` and the settings that nothing may override.
pub(super) fn command(instance: &Instance, config: &Path) -> Result<Command, String> {
    let mut command = instance.tool("postgres")?;
    instance.locate(&mut command, config);
    command.args(settings::FORCED).args(instance.option("port").map(|port| format!("--port={port}")));
    match instance.major() {
        // Debian's directory for statistics exists only after a start by pg_ctlcluster.
        Some(14) => command.args(["--promote_trigger_file=", "--stats_temp_directory=pg_stat_tmp"]),
        Some(15) => command.arg("--promote_trigger_file="),
        _ => &mut command,
    };
    Ok(command)
}

/// Runs the server's program. Only standby.signal makes it a standby.
pub(super) fn spawn(instance: &Instance, restore_command: &str, raised: &Limits) -> Result<Child, String> {
    let mut command = command(instance, &settings::write_main(instance)?)?;
    command.arg(format!("--restore_command={restore_command}"));
    let log = instance.log_file();
    command.args(limits::arguments(raised)).stdin(files::open(&instance.path(Entry::ServerInput))?);
    command.stdout(files::open(&log)?).stderr(files::open(&log)?);
    command.process_group(0).spawn().map_err(|error| format!("cannot start postgres: {error}"))
}

/// Kills the processes of a server that hastmon has started. Returns whether no process uses the data any more.
pub(super) fn kill_remains(instance: &Instance) -> Result<bool, String> {
    let left = processes::of_server(instance)?;
    if !left.is_empty() {
        processes::signal(&processes::reading(&instance.path(Entry::ServerInput))?, Signal::KILL);
    }
    Ok(left.is_empty())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn slow_programs_delay_a_repeated_start_and_never_a_step() {
        let root = tempfile::tempdir().unwrap();
        let script = "printf '#!/bin/sh\\nuntil test -e $0.go; do sleep 0.05; done; echo $0 $*\\n' >pg_controldata
            chmod +x pg_controldata; : >postgres";
        assert!(Command::new("sh").args(["-ec", script]).current_dir(&root).status().unwrap().success());
        let options = [("user".into(), "nobody".into()), ("bin".into(), root.path().display().to_string())];
        let instance = Instance::new(&root.path().join("data"), &options).unwrap();
        let mut launcher = Launcher { attempts: 1, ..Launcher::default() };
        assert!(!launcher.prepare(&instance) && !launcher.prepare(&instance));
        std::fs::write(root.path().join("pg_controldata.go"), "").unwrap();
        while !launcher.prepare(&instance) {
            hastmon_sys::program::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn server_that_starts_after_the_decision_is_not_stopped() {
        let root = tempfile::tempdir().unwrap();
        let mut instance = Instance::new(root.path(), &[("user".into(), "nobody".into())]).unwrap();
        instance.account.uid = rustix::process::geteuid().as_raw();
        let seen = Postmaster::find(&instance);

        let program = instance.data.join("postgres");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut command = Command::new(program);
        command.args(["-c", "echo $$ >postmaster.pid; echo; read -r line; exit 0"]).current_dir(&instance.data);
        let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        std::io::Read::read_exact(server.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        assert!(Postmaster::find(&instance).is_some_and(|found| found.is_foreign));

        assert_eq!(Launcher::default().stop(&instance, seen.as_ref()), Ok(false));
        assert!(server.wait().unwrap().success());
    }
}
