//! `hastmonctl leave`: the daemon ends, and what runs goes on until it is started again. The unit of systemd calls it when it is restarted. Whenever it
//! is in doubt whether another daemon follows, it does nothing, and who has called it stops the daemon in order.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::Request;

use crate::cli::CtlArgs;
use crate::config_file::Source;
use crate::ctl::client::{ControlError, about, ask, control_path, end_daemon, print};
use crate::os::sysexits;

/// The daemon writes the last lines of its history before it ends.
const LONGEST_END: Duration = Duration::from_secs(10);
const UNIT: &str = "hastmon.service";

/// Runs the command; the exit code is that of the process. `for_service`: the service manager ends the daemon, and it depends on the reason whether it
/// shall leave.
pub(crate) fn leave(args: &CtlArgs, for_service: bool) -> Result<u8, ControlError> {
    if for_service && !is_restarted().unwrap_or(false) {
        return Ok(sysexits::OK);
    }
    // One that the next daemon refuses would leave what runs without anybody.
    if for_service || args.control.is_none() || args.common.config.is_some() {
        Source::new(&args.common)?.load().inspect_err(|_| {
            log::error!(
                "The next hastmon would refuse the configuration. {}",
                if for_service {
                    "So what runs here is stopped, for another node to start it."
                } else {
                    "Nothing was done, and the daemon goes on."
                }
            );
        })?;
    }
    let control = control_path(args)?;
    let leaves = about(&control).is_some_and(|about| about.leaves);
    if !leaves && for_service {
        log::info!(
            "The daemon that runs here does not answer, or is of an earlier version: what is not paused is stopped with it."
        );
        return Ok(sysexits::OK);
    }
    if !leaves {
        // One that is not there at all is told of as by any command.
        ask(&control, &Request::Status { resources: Vec::new() }, StatusReply::decode)?;
        log::error!(
            "The daemon that runs here cannot leave its resources running without a pause: it is of an earlier version, or runs with --legacy-peers. \
             Nothing was done. See: hastmonctl man hastmon"
        );
        return Ok(sysexits::REFUSED);
    }
    if !end(&control)? {
        log::error!("The daemon is being stopped already, with what runs here.");
        return Ok(sysexits::REFUSED);
    }
    if !for_service {
        print(
            "hastmon has ended. What runs here goes on for the length of its lease, and is stopped then unless it is paused or hastmon is started again.\n\
             Where a resource has `fence`, another node may turn this host off then.\n",
        )?;
    }
    Ok(sysexits::OK)
}

/// Ends a daemon that can leave; says whether it does.
pub(crate) fn end(control: &Path) -> Result<bool, ControlError> {
    end_daemon(control, &Request::Leave, LONGEST_END)
}

/// Whether systemd stops the unit to start it again, and leaves alone what belongs to it.
fn is_restarted() -> io::Result<bool> {
    // Without a main process it has died, and there is nobody to ask.
    if std::env::var_os("MAINPID").is_none() {
        return Ok(false);
    }
    let ask = |args: &[&str]| {
        let output = Command::new("systemctl").args(args).output()?;
        io::Result::Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let keeps_workers = ask(&["show", "--property=KillMode", UNIT])?.trim() == "KillMode=process";
    Ok(keeps_workers && has_restart_job(&ask(&["list-jobs", "--no-legend", "--plain"])?))
}

/// Number, unit, type and state of each job.
fn has_restart_job(jobs: &str) -> bool {
    jobs.lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .any(|job| job.get(1..3) == Some(&[UNIT, "restart"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_told_from_a_stop() {
        assert!(has_restart_job("12 nginx.service stop waiting\n 7 hastmon.service restart running\n"));
        for jobs in ["", "7 hastmon.service stop running\n", "7 other-hastmon.service restart running\n"] {
            assert!(!has_restart_job(jobs), "{jobs}");
        }
    }
}
