//! Runs programs and servers for a task, beside the real server or in its place.

use std::process::Command;
use std::time::Duration;

use hastmon_sys::poll;
use hastmon_sys::program::{now, sleep};
use rustix::process::Signal;

use crate::archive::{backlog, restore};
use crate::connection::Connection;
use crate::control::Control;
use crate::instance::Instance;
use crate::processes::{self, Phase, Postmaster};
use crate::side::Entry;
use crate::{files, settings};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time in which killed processes exit, unless their disk hangs.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a program to its end, so that [`end_leftovers`] finds it if this process is killed.
pub(super) fn run(real: &Instance, what: &str, command: &mut Command) -> Result<(), String> {
    let input = files::open(&real.path(Entry::RestoreInput))?;
    let status = command.stdin(input).status().map_err(|error| format!("cannot run {what}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{what} has ended with {status}")) }
}

/// Kills the programs that an interrupted command has left running, and the servers on these copies.
pub(super) fn end_leftovers(real: &Instance, copies: &[&Instance]) -> Result<(), String> {
    let until = now() + EXIT_TIMEOUT;
    let kill_all = || {
        let mut left = processes::reading(&real.path(Entry::RestoreInput))?;
        for copy in copies {
            // The real server's input does not identify a server on another copy.
            let mut alone = (*copy).clone();
            alone.side.clone_from(&copy.data);
            left.extend(processes::of_server(&alone)?);
        }
        processes::signal(&left, Signal::KILL);
        Ok::<_, String>(left.first().copied())
    };
    match poll::repeat(until, POLL_INTERVAL, kill_all, |left| !matches!(left, Ok(Some(_))))? {
        None => Ok(()),
        Some(pid) => Err(format!("process {pid} of an earlier attempt does not exit")),
    }
}

/// The arguments for a server that runs beside the real one. Only its user can reach it, it waits for no standby, and it
/// touches neither the archive nor a publisher.
pub(super) fn arguments(real: &Instance, major: Option<u32>) -> Result<Vec<String>, String> {
    let rules = real.path(Entry::PrivateRules);
    files::replace_unsynced(&rules, "local all all trust\n")?;
    let fixed = [
        "--listen_addresses=",
        "--unix_socket_permissions=0700",
        "--synchronous_standby_names=",
        "--archive_command=",
        "--max_logical_replication_workers=0",
        "--autovacuum=off",
        "--shared_buffers=128MB",
        "--huge_pages=off",
        "--logging_collector=off",
        "--ssl=off",
        if major > Some(14) { "--archive_library=" } else { "--stats_temp_directory=pg_stat_tmp" },
    ];
    let paths = [
        format!("--hba_file={}", rules.display()),
        format!("--unix_socket_directories={}", real.side.display()),
        format!("--external_pid_file={}", real.path(Entry::PrivatePid).display()),
    ];
    // The data may need these, such as `shared_preload_libraries`. Later arguments override them.
    let shared =
        real.settings().filter(|(name, _)| *name != "restore_command").map(|(name, value)| format!("--{name}={value}"));
    Ok(shared.chain(fixed.map(String::from)).chain(paths).collect())
}

/// Recovers a stopped copy from its own WAL, and moves it to a timeline that neither the cluster nor the archive has used.
/// On a used one, its WAL would have names that the archive already has, and archiving would stop for good.
pub(super) fn begin_timeline(real: &Instance, copy: &Instance) -> Result<String, String> {
    restore::reserve_timelines(real, copy)?;
    files::create(&copy.data.join("recovery.signal"))?;
    let own_wal = ["--restore_command=false", "--recovery_target_timeline=current"];
    recover(real, copy, settings::FORCED.iter().chain(&own_wal).map(|argument| (*argument).to_owned()))
}

/// Runs a copy to its recovery target and shuts it down. Returns the time of its last transaction as a phrase.
pub(super) fn recover(real: &Instance, copy: &Instance, more: impl Iterator<Item = String>) -> Result<String, String> {
    let mut command = copy.tool("postgres")?;
    copy.locate(&mut command, &copy.config_file());
    command
        .args(arguments(real, copy.major())?)
        .args(more)
        .args(["--hot_standby=off", "--recovery_target_action=promote"]);
    command
        .args(["--wal_log_hints=on", "--log_min_messages=fatal"])
        .stdin(files::open(&real.path(Entry::RestoreInput))?);
    let mut server = command.spawn().map_err(|error| format!("cannot start postgres: {error}"))?;
    // Recovery may take any time. The operator can interrupt it.
    while let Ok(None) = server.try_wait() {
        let is_promoted = Control::read(copy).is_some_and(Control::is_in_production);
        if let Some(postmaster) = Postmaster::find(copy).filter(|found| is_promoted && found.phase == Phase::Ready) {
            let sql = "SELECT ' up to the transaction of ' || pg_last_xact_replay_timestamp()";
            let [reached] = Connection::open(copy, &postmaster).and_then(|mut open| open.row(sql)).unwrap_or_default();
            // A fast shutdown would print a FATAL message about the session above.
            processes::signal(&[postmaster.pid], Signal::TERM);
            if server.wait().is_ok_and(|status| status.success()) {
                return backlog::skip_before(copy, restore::newest_timeline(copy)).map(|()| reached);
            }
        }
        sleep(POLL_INTERVAL);
    }
    Err("the data cannot be recovered: see the server's messages above".to_owned())
}
