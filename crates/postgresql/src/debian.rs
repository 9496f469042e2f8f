//! Makes `systemctl reload postgresql` and `restart` reach a server that hastmon runs. Debian's postgresql.service only
//! passes them on to the units that it has started. The drop-ins are gone after a boot.

use std::path::{Path, PathBuf};

use hastmon_config::shell::single_quoted;
use hastmon_part::job::Job;
use hastmon_part::names::file_name;
use hastmon_sys::files::{Replace, update_file};

use super::files;
use super::instance::{Instance, TOOL_TIMEOUT};

/// The content of start.conf.
pub(super) const MANUAL_START: &str = "# hastmon starts this server. The other values are auto and disabled.\nmanual\n";
pub(super) const UPGRADED_START: &str = "# An upgrade has replaced this server. Do not start it.\nmanual\n";
const UNITS: &str = "/run/systemd/system";

pub(super) fn has_systemd() -> bool {
    Path::new(UNITS).is_dir()
}

/// The script, and the drop-ins of the common unit and of the server's own. `name` is like `15-main`.
fn paths(name: &str) -> [PathBuf; 3] {
    let name = file_name(name);
    [
        format!("/run/hastmon/postgresql-{name}.sh"),
        format!("{UNITS}/postgresql.service.d/zz-hastmon-{name}.conf"),
        format!("{UNITS}/postgresql@{name}.service.d/zz-hastmon-server.conf"),
    ]
    .map(PathBuf::from)
}

/// Writes the drop-ins in a thread, because systemd takes its time to read them.
pub(super) fn begin_drop_ins(instance: Instance, resource: String) {
    Job::start(move || {
        let name = instance.account.act(|| Ok(instance.debian_name()))?;
        let written = name.map_or(Ok(()), |name| write_drop_ins(&name, &resource));
        written.inspect_err(|why| eprintln!("systemctl cannot reload or restart the server: {why}"))
    });
}

fn write_drop_ins(name: &str, resource: &str) -> Result<(), String> {
    let paths = paths(name);
    let run = format!("/bin/sh {}", paths[0].display()).replace('%', "%%");
    let texts = [
        format!("cluster={} resource={}\n{}", single_quoted(name), single_quoted(resource), include_str!("debian.sh")),
        format!(
            "# Written by hastmon.\n[Service]\nExecReload={run} reload\nExecStop={run} stop\nExecStart={run} start\n"
        ),
        format!("# Written by hastmon.\n[Service]\nExecStartPre={run} refuse\n"),
    ];
    let (how, mut has_changed) = (Replace { mode: 0o644, ..Replace::UNSYNCED }, false);
    for (path, text) in paths.iter().zip(texts) {
        has_changed |= update_file(path, &text, how).map_err(files::cannot("write", path))?;
    }
    if has_changed { reload_systemd() } else { Ok(()) }
}

pub(super) fn remove_drop_ins(name: &str) -> Result<(), String> {
    paths(name).iter().rev().try_for_each(|path| files::remove(path)).and_then(|()| reload_systemd())
}

fn reload_systemd() -> Result<(), String> {
    hastmon_sys::systemctl::require("", &["daemon-reload"], Some(TOOL_TIMEOUT))
}
