//! Connects the `mariadb` line to the rest of hastmon.

use std::path::Path;

use hastmon_part::Part;
use hastmon_part::process::Launcher;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::plugin::{Advice, Contents, Plugin, Supervision, Survey, await_shutdown};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::Replica;
use rustix::process::Signal;

use super::hooks::Mariadb;
use super::instance::{Instance, TIMEOUT, process_in, read_record};
use super::record::{Stage, random};
use super::replica::MariadbReplica;
use super::risks;
use super::settings::{Line, Settings, is_same_directory};

/// A `mariadb` line.
pub struct MariadbPlugin<'a> {
    /// The data directory.
    /// The path in the line.
    pub path: &'a str,
    /// The options of the line.
    pub options: &'a [(String, String)],
}

impl MariadbPlugin<'_> {
    fn line(&self) -> Line {
        Line::new(self.path, self.options)
    }
}

impl Plugin for MariadbPlugin<'_> {
    fn hooks(&self, resource: &str, node: &str, launcher: Launcher) -> Result<Box<dyn Part>, String> {
        Ok(Box::new(Mariadb(Instance::new(self.line(), resource, node, launcher))))
    }

    fn replica(&self, setup: ReplicaSetup, disk: DiskWatch) -> Result<Box<dyn Replica>, String> {
        // Elsewhere, a thread cannot act as the server's user without affecting the other threads.
        if !cfg!(target_os = "linux") {
            return Err("MariaDB is replicated only on Linux".to_owned());
        }
        setup.password.as_ref().ok_or("the replication password is derived from the cluster's secret: set `secret`")?;
        Ok(Box::new(MariadbReplica::new(self.line(), setup, disk)))
    }

    fn supervision(&self) -> Supervision {
        Supervision { covers_stuck_steps: true, ends_with_host: true }
    }

    fn planned_changes(&self) -> Vec<String> {
        let line = self.line();
        let (Ok(None), Ok(settings)) = (line.act(read_record), line.load()) else { return Vec::new() };
        let mut changes = vec![
            "restart MariaDB once, run it in place of mariadb.service, and add a database and accounts named hastmon"
                .to_owned(),
        ];
        if !settings.listens_everywhere() {
            changes.push("make MariaDB also listen on this node's address, and on those of the resource".to_owned());
        }
        if settings.values.0.contains_key("log_bin") {
            changes.push(
                "begin a new binary log, hastmon-bin, so other readers of the present one need a new copy".to_owned(),
            );
        }
        changes
    }

    fn hints(&self) -> Vec<String> {
        let line = self.line();
        if !line.syncs_relay_log() || line.act(read_record) != Ok(None) {
            return Vec::new();
        }
        vec![
            "sync_relay_log=0 on the mariadb line allows more commits per second, but after a power loss of both hosts \
             the service then waits for the old primary"
                .to_owned(),
        ]
    }

    fn server_programs(&self) -> &'static [&'static str] {
        &["mariadbd", "mysqld"]
    }

    fn shut_down(&self, resource: &str, node: &str, launcher: Launcher) -> Result<(), String> {
        let server = Instance::new(self.line(), resource, node, launcher).server();
        server.signal(Signal::TERM);
        await_shutdown(|| server.is_gone())
    }

    fn move_fault(&self, to: &str) -> Option<String> {
        let from = self.path;
        let moves_data = Path::new(from).join("mysql").exists() && !is_same_directory(Path::new(from), Path::new(to));
        moves_data.then(|| {
            format!("the data is in {from}, not in {to}. Correct the path, or move the data of one standby at a time, with hastmonctl reload")
        })
    }

    fn advice(&self) -> Advice {
        let preparation = "Install mariadb-server and mariadb-backup on each data node, and keep the database on one of them. \
            For more commits per second, see sync_relay_log=0 in hastmon.conf(5)";
        Advice { is_storage: false, preparation, needs_init: false }
    }

    fn survey(&self, _: bool) -> Result<Survey, String> {
        let line = self.line();
        // `check` reports a server that cannot be used.
        let Ok(settings) = line.load() else { return Ok(Survey { port: None, obstacle: None, contents: None }) };
        Ok(Survey { port: Some(settings.port()), obstacle: None, contents: contents(&line, &settings).ok() })
    }
}

fn contents(line: &Line, settings: &Settings) -> Result<Contents, String> {
    let [major, minor, _] = settings.version;
    let mut contents = Contents {
        is_replaced_if_unused: true,
        series: Some(format!("MariaDB {major}.{minor}")),
        ..Contents::default()
    };
    let (record, process) = line.act(|data| Ok((read_record(data)?, process_in(data))))?;
    match record.map(|record| record.stage) {
        Some(Stage::Unused | Stage::Leaving | Stage::Cloning) => return Ok(contents),
        Some(Stage::Outside) | None => {}
        Some(_) => return Ok(Contents { use_sign: Some("hastmon has managed it".to_owned()), ..contents }),
    }
    contents.use_sign = if process.is_some() {
        risks::sign_of_use(&mut line.log_in(settings.socket(), TIMEOUT)?)?
    } else {
        line.act(risks::sign_of_use_in_files)?
    };
    if contents.use_sign.is_some() {
        contents.database = Some(random()?);
    }
    Ok(contents)
}
