//! Turns the primary into an ordinary server that hastmon no longer touches.

use std::process::Command;
use std::time::Duration;

use hastmon_config::shell::single_quoted;

use super::private::run;
use crate::cluster::{ROLE, SLOT_PREFIX};
use crate::connection::Connection;
use crate::instance::Instance;
use crate::processes::Postmaster;
use crate::session::HANG_TIMEOUT;
use crate::side::Entry;
use crate::{check, debian, files};

/// The settings that the server has from hastmon, and that its clients depend on.
const INHERITED: [&str; 2] = ["listen_addresses", "port"];

/// The time for the start of a server that was shut down cleanly.
const START_TIMEOUT: Duration = Duration::from_secs(120);

fn connect(instance: &Instance) -> Result<Connection, String> {
    let postmaster = Postmaster::find(instance).ok_or("the server is not running")?;
    Ok(Connection::open(instance, &postmaster)?.with_timeout(HANG_TIMEOUT))
}

pub(super) fn prepare(instance: &Instance) -> Result<String, String> {
    let (mut connection, mut lines) = (connect(instance)?, files::read_text(&instance.path(Entry::ClusterConfig))?);
    for name in INHERITED {
        let [live] = connection.row(&format!("SHOW {name}"))?;
        lines.extend((instance.configured(name)? != live).then(|| format!("{name} = '{live}'\n")));
    }
    if !instance.configured("synchronous_standby_names")?.is_empty() {
        lines += "synchronous_standby_names = ''\n";
    }
    files::replace(&instance.path(Entry::DetachConfig), &lines)?;
    Ok("The server on this node will be restarted WITHOUT replication and failover.".to_owned())
}

/// Runs as root, which systemctl needs.
pub(super) fn carry_out(instance: &Instance) -> Result<(), String> {
    let unit = instance.account.act(|| {
        files::create(&instance.path(Entry::Detached))?;
        let path = instance.data.join("postgresql.auto.conf");
        let (old, added) = (files::read(&path)?.unwrap_or_default(), added_lines(instance)?);
        if !old.ends_with(added.as_bytes()) {
            files::replace_with_backup(&path, [&old[..], added.as_bytes()].concat())?;
        }
        files::remove(&instance.standby_signal())?;
        instance.debian_directory().map(|config| files::replace(&config.join("start.conf"), "auto\n")).transpose()?;
        Ok(instance.debian_name().filter(|_| debian::has_systemd()))
    })?;
    match unit {
        Some(name) => {
            debian::remove_drop_ins(&name)?;
            hastmon_sys::systemctl::require("", &["start", &format!("postgresql@{name}")], Some(START_TIMEOUT))?;
        }
        None if instance.account.act(|| Ok(Postmaster::find(instance).is_some()))? => {}
        None => instance.account.act(|| start(instance))?,
    }
    instance.account.act(|| {
        connect(instance)?.query(&format!("ALTER ROLE {ROLE} NOLOGIN"))?;
        connect(instance)?.query(&format!(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_replication WHERE usename = '{ROLE}';
             SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ~ '^{SLOT_PREFIX}.+_[0-9a-f]{{16}}$'"
        ))?;
        Ok(())
    })
}

fn added_lines(instance: &Instance) -> Result<String, String> {
    Ok(format!("\n{}", files::read_text(&instance.path(Entry::DetachConfig))?))
}

/// Lets hastmon take the server over again, like one that it has never seen. The added lines would override `pg_setting`.
pub(super) fn take_back(instance: &Instance) -> Result<(), String> {
    let (path, added) = (instance.data.join("postgresql.auto.conf"), added_lines(instance)?);
    if instance.marks().detached.get()?.is_some() {
        let is_added = |line: &str| added.split_inclusive('\n').any(|own| own == line);
        let kept = files::edited(&path, |line| if is_added(line) { String::new() } else { line.to_owned() })?;
        files::replace_with_backup(&path, kept)?;
        check::end_automatic_start(instance)?;
    }
    files::remove(&instance.path(Entry::Detached))
}

fn start(instance: &Instance) -> Result<(), String> {
    let mut server = Command::new("postgres");
    instance.locate(&mut server, &instance.config_file());
    let options: Vec<_> = server.get_args().map(|word| single_quoted(&word.to_string_lossy())).collect();
    let mut command = instance.tool("pg_ctl")?;
    run(
        instance,
        "pg_ctl start",
        command
            .args(["start", "-s", "-o", &options.join(" "), "-D"])
            .arg(&instance.data)
            .arg("-l")
            .arg(instance.log_file()),
    )
}
