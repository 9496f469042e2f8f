//! Turns the distribution's mariadb.service into a stand-in. It starts no server, also at boot, but passes stops and
//! restarts on to hastmon. Package upgrades and units that require it therefore keep working.

use std::path::Path;

use hastmon_config::shell::single_quoted;
use hastmon_sys::files::{self, Replace, update_file};

use super::instance::{Instance, Mark};
use super::settings::{Line, PRINT_TIMEOUT, Settings};

const UNIT: &str = "mariadb.service";
const DROP_IN: &str = "/etc/systemd/system/mariadb.service.d/zz-hastmon-replica.conf";
const SCRIPT: &str = "/run/hastmon/mariadb.sh";

/// Whether the unit would start a server on the data of this line.
pub(super) fn serves(line: &Line, settings: &Settings) -> bool {
    let is_installed =
        ["/lib", "/usr/lib", "/etc"].iter().any(|root| Path::new(root).join("systemd/system").join(UNIT).is_file());
    if !hastmon_part::service_manager::has_systemd() || !is_installed {
        return false;
    }
    match line.defaults() {
        None => settings.has_datadir(&line.data),
        Some(_) => Line::new("", &[]).load().is_ok_and(|usual| usual.has_datadir(&line.data)),
    }
}

/// Fails if systemd listens on the server's port, so that no other server could start.
pub(super) fn check_socket() -> Result<(), String> {
    if systemctl(&["is-active", "--quiet", "mariadb.socket"]).is_ok() {
        return Err(
            "mariadb.socket would keep the server's port. Run: systemctl disable --now mariadb.socket".to_owned()
        );
    }
    Ok(())
}

fn systemctl(arguments: &[&str]) -> Result<(), String> {
    hastmon_sys::systemctl::require("systemctl: ", arguments, Some(PRINT_TIMEOUT))
}

/// Returns whether the file has changed.
fn write(path: &str, text: &str) -> Result<bool, String> {
    update_file(Path::new(path), text, Replace { mode: 0o644, ..Replace::DURABLE })
        .map_err(|error| format!("cannot write {path}: {error}"))
}

/// Call this while no server runs.
pub(super) fn take_over(instance: &Instance) -> Result<(), String> {
    let call = |verb: &str| format!("+/bin/sh -c '[ ! -e {SCRIPT} ] || exec /bin/sh {SCRIPT} {verb}'");
    // A failed unit would ignore the next stop. After a refused restart, `Restart=` makes it active again.
    let drop_in = format!(
        "# hastmon runs this server. The unit would start a second writable copy, so it only passes commands on.\n\
         # To use the unit again, remove the resource and this file, then run: systemctl daemon-reload\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nRestart=on-failure\nRestartSec=100ms\nRuntimeDirectoryPreserve=yes\n\
         ExecStartPre=\nExecStart=\nExecStartPost=\nExecStopPost=\nExecStart={}\nExecStop={}\n",
        call("start"),
        call("stop")
    );
    if write(DROP_IN, &drop_in)? {
        systemctl(&["daemon-reload"])?;
    }
    let [writable, prepared, process] = [Mark::Writable, Mark::Prepared, Mark::Process]
        .map(|mark| single_quoted(&instance.path(mark).to_string_lossy()));
    let resource = single_quoted(&instance.resource);
    let variables = format!("resource={resource} writable={writable} prepared={prepared} process={process}");
    write(SCRIPT, &format!("{variables}\n{}", include_str!("unit.sh")))?;
    // Only an active unit notices a stop or a restart. This fails for one that is masked or is being stopped.
    let _ = systemctl(&["start", "--no-block", "--job-mode=fail", UNIT]);
    Ok(())
}

/// Starts the server under its unit, now and at each boot.
pub(super) fn give_back() -> Result<(), String> {
    for path in [SCRIPT, &format!("{SCRIPT}.stopped")] {
        files::remove(Path::new(path)).map_err(|error| format!("cannot remove {path}: {error}"))?;
    }
    if Path::new(DROP_IN).exists() {
        // The units that require this one keep running.
        systemctl(&["stop", "--job-mode=ignore-dependencies", UNIT])?;
        files::remove(Path::new(DROP_IN)).map_err(|error| format!("cannot remove {DROP_IN}: {error}"))?;
    }
    systemctl(&["daemon-reload"])?;
    hastmon_sys::systemctl::require(&format!("cannot start {UNIT}: "), &["enable", "--now", UNIT], None)
}
