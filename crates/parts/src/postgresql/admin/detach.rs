//! Turns the primary into an ordinary server that hastmon no longer touches.

use std::process::Command;

use super::run;
use crate::postgresql::archive::shell::quote;
use crate::postgresql::cluster::{ROLE, SLOT_PREFIX};
use crate::postgresql::connection::Connection;
use crate::postgresql::instance::Instance;
use crate::postgresql::processes::Postmaster;
use crate::postgresql::session::HANG_TIMEOUT;
use crate::postgresql::side::Entry;
use crate::postgresql::{debian, files};

/// The settings that the server has from hastmon, and that its clients depend on.
const INHERITED: [&str; 2] = ["listen_addresses", "port"];

fn connect(instance: &Instance) -> Result<Connection, String> {
    let postmaster = Postmaster::find(instance).ok_or("the server is not running")?;
    Ok(Connection::open(instance, &postmaster)?.with_timeout(HANG_TIMEOUT))
}

pub(super) fn prepare(instance: &Instance) -> Result<String, String> {
    let (mut connection, mut lines) = (connect(instance)?, files::text(&instance.path(Entry::ClusterConfig)));
    for name in INHERITED {
        let [live] = connection.row(&format!("SHOW {name}"))?;
        lines.extend((instance.configured(name)? != live).then(|| format!("{name} = '{live}'\n")));
    }
    if !instance.configured("synchronous_standby_names")?.is_empty() {
        lines += "synchronous_standby_names = ''\n";
    }
    files::replace_unsynced(&instance.path(Entry::DetachConfig), &lines)?;
    Ok("The server on this node will be restarted WITHOUT replication and failover. The resource's other parts, such as \
        its address, stay stopped."
        .to_owned())
}

/// Runs as root, which systemctl needs.
pub(super) fn carry_out(instance: &Instance) -> Result<(), String> {
    let unit = instance.account.act(|| {
        files::create(&instance.path(Entry::Detached))?;
        let path = instance.data.join("postgresql.auto.conf");
        let old = files::read(&path)?.unwrap_or_default();
        files::replace_with_backup(
            &path,
            [&old[..], b"\n", files::text(&instance.path(Entry::DetachConfig)).as_bytes()].concat(),
        )?;
        files::remove(&instance.standby_signal())?;
        instance.debian_directory().map(|config| files::replace(&config.join("start.conf"), "auto\n")).transpose()?;
        Ok(instance.debian_name().filter(|_| debian::has_systemd()))
    })?;
    match unit {
        Some(name) => {
            debian::remove_drop_ins(&name)?;
            run("systemctl start", Command::new("systemctl").arg("start").arg(format!("postgresql@{name}")))?;
        }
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

fn start(instance: &Instance) -> Result<(), String> {
    let mut server = Command::new("postgres");
    instance.locate(&mut server, &instance.config_file());
    let options: Vec<_> = server.get_args().map(|word| quote(&word.to_string_lossy())).collect();
    let mut command = instance.tool("pg_ctl")?;
    run(
        "pg_ctl start",
        command
            .args(["start", "-s", "-o", &options.join(" "), "-D"])
            .arg(&instance.data)
            .arg("-l")
            .arg(instance.log_file()),
    )
}
