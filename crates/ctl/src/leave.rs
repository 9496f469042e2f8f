//! `hastmonctl leave`: makes the daemon exit while its resources keep running until it is restarted. The systemd unit
//! calls this on restart. If it is unsure that another daemon will follow, it does nothing, and the caller stops the
//! daemon normally.

use std::io;
use std::path::Path;
use std::time::Duration;

use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::sysexits;
use hastmon_sys::systemctl;

use crate::cli::CtlArgs;
use crate::client::{ControlError, about, control_path, end_daemon, print, query, status};
use crate::too_old::{self, Obstacle};

/// How long to wait for the daemon to exit. It flushes its history first.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const UNIT: &str = "hastmon.service";

/// Runs the command and returns the process exit code. `for_service`: the service manager is stopping the daemon, which
/// leaves only if this is a restart.
pub(crate) fn leave(args: &CtlArgs, for_service: bool) -> Result<u8, ControlError> {
    if for_service && !is_restarted().unwrap_or(false) {
        return Ok(sysexits::OK);
    }
    // If the next daemon rejected the configuration, the running resources would be left unmanaged.
    if for_service || args.control.is_none() || args.common.config.is_some() {
        ConfigSource::new(&args.common)?.load_with_files().inspect_err(|_| {
            log::error!(
                "The next hastmon would refuse the configuration. {}",
                if for_service {
                    "The resources that run here are therefore stopped, so that another node can start them."
                } else {
                    "Nothing was done, and the daemon keeps running."
                }
            );
        })?;
    }
    let control = control_path(args)?;
    let leaves = about(&control).is_some_and(|about| about.can_leave);
    // A restart by the service manager cannot be refused.
    if !for_service
        && let Ok(entries) = status(&control, &[ALL_RESOURCES.to_string()])
        && let Err(Obstacle::TooOld(why)) = too_old::check(&control, &entries)
    {
        hastmon_host::os::log::report(&format!("Nothing was done: {why}"));
        return Ok(sysexits::REFUSED);
    }
    if !leaves && for_service {
        log::info!(
            "The running daemon does not answer, or runs with --legacy-peers: resources that are not paused are \
             stopped with it."
        );
        return Ok(sysexits::OK);
    }
    if !leaves {
        // If there is no daemon at all, fail with the usual error.
        query(&control, &Request::Status { resources: Vec::new() }, StatusReply::decode)?;
        log::error!(
            "The running daemon cannot leave its resources running, because it runs with --legacy-peers. Nothing \
             was done. See: hastmonctl man hastmon"
        );
        return Ok(sysexits::REFUSED);
    }
    if !request_leave(&control)? {
        log::error!("The daemon is already shutting down and stopping its resources.");
        return Ok(sysexits::REFUSED);
    }
    if !for_service {
        print(
            "hastmon has ended. Its resources keep running until their lease expires, and are then stopped unless \
             they are paused or hastmon is started again.\nIf a resource has `fence`, another node may then fence \
             this host.\nThe lease of the only in-sync copy never expires, unless it has `only_copy_needs_quorum on`.\n",
        )?;
    }
    Ok(sysexits::OK)
}

/// Asks a daemon that supports `leave` to exit. Returns whether it did.
pub(crate) fn request_leave(control: &Path) -> Result<bool, ControlError> {
    end_daemon(control, &Request::Leave, EXIT_TIMEOUT)
}

/// Whether systemd is stopping the unit for a restart, and will leave its other processes alive.
fn is_restarted() -> io::Result<bool> {
    // Without a main process, the daemon has died and cannot be asked.
    if std::env::var_os("MAINPID").is_none() {
        return Ok(false);
    }
    let kill_mode = systemctl::run(&["show", "--property=KillMode", UNIT], None)?;
    if kill_mode.output.trim() != "KillMode=process" {
        return Ok(false);
    }
    let jobs = systemctl::run(&["list-jobs", "--no-legend", "--plain"], None)?;
    Ok(has_restart_job(&jobs.output))
}

/// Whether the job list has a restart of our unit. Each line has number, unit, type and state.
fn has_restart_job(jobs: &str) -> bool {
    jobs.lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .any(|job| job.get(1..3) == Some(&[UNIT, "restart"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_job_is_distinguished_from_stop_job() {
        assert!(has_restart_job("12 nginx.service stop waiting\n 7 hastmon.service restart running\n"));
        for jobs in ["", "7 hastmon.service stop running\n", "7 other-hastmon.service restart running\n"] {
            assert!(!has_restart_job(jobs), "{jobs}");
        }
    }
}
