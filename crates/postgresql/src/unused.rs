//! Tells whether a data directory holds the untouched database that Debian creates, and renames such a directory.
//! In doubt, a database counts as used.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use hastmon_part::store::plugin::{Contents, Survey};
use hastmon_sys::program::run;

use super::connection::{Connection, QueryError};
use super::control::{self, Control};
use super::instance::Instance;
use super::processes::{Phase, Postmaster};
use super::session::HANG_TIMEOUT;
use super::{Postgresql, check, files};

/// Added to the name of the data directory.
const SUFFIX: &str = ".unused";
/// Longer than the minute for which `pg_ctl` waits.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// Everything that initdb creates has a lower OID. The counters of OIDs and transactions are no evidence of use,
/// because autovacuum advances them.
const FIRST_USER_OID: u32 = 16384;
const CATALOGS: &str = "SELECT relname FROM pg_class JOIN pg_attribute ON attrelid = pg_class.oid
    WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND attname = 'oid' ORDER BY 1";
/// The signs of use that need no new OID: a description, and the rows that show it.
const SIGNS: [(&str, &str); 8] = [
    ("it is a standby", "pg_database WHERE pg_is_in_recovery()"),
    ("a role has a password", "pg_authid WHERE rolpassword IS NOT NULL"),
    ("a role or database has settings", "pg_db_role_setting"),
    ("it has large objects", "pg_largeobject_metadata"),
    ("it has replication slots", "pg_replication_slots"),
    ("it has prepared transactions", "pg_prepared_xacts"),
    ("template0 accepts connections", "pg_database WHERE datallowconn AND datname NOT IN ('postgres', 'template1')"),
    ("a client is connected", "pg_stat_activity WHERE client_port IS NOT NULL AND pid <> pg_backend_pid()"),
];

impl Postgresql {
    /// Examines the data directory, and changes nothing.
    ///
    /// # Errors
    /// If the server's user or the control file cannot be read.
    pub(super) fn survey(&self) -> Result<Survey, String> {
        self.act(|instance| {
            let database = Control::load(instance)?.map(|control| control.database);
            let port = instance.option("port").map(str::to_owned).or_else(|| instance.configured("port").ok());
            let contents = Contents {
                database,
                use_sign: database.and_then(|_| require_unused(instance).err()),
                is_replica: instance.standby_signal().exists()
                    || !instance.is_new()
                    || control::copy_file(instance).exists(),
                major: instance.major().or_else(|| Some(check::version(instance)?.0)),
                programs: instance.installed_majors(),
                outer_config: Some(instance.config_file())
                    .filter(|path| path.is_file() && !path.starts_with(&instance.data)),
                ..Contents::default()
            };
            Ok(Survey { port: port.and_then(|port| port.parse().ok()), obstacle: None, contents: Some(contents) })
        })
    }

    /// Stops the server and renames its data directory, if that is still unused. Returns the new path. Needs root.
    ///
    /// # Errors
    /// If the database may be in use, or a step fails. The directory then keeps its name.
    pub fn set_unused_aside(&self) -> Result<PathBuf, String> {
        let name = self.act(|instance| {
            require_unused(instance).map_err(|sign| format!("the database may be in use: {sign}"))?;
            instance.debian_name().ok_or_else(|| "the server has left /etc/postgresql".to_owned())
        })?;
        let control = |action: &str| match run(Command::new("pg_ctlcluster").args([&name, action]), Some(STOP_TIMEOUT))
        {
            Ok(ran) if ran.succeeded() => Ok(()),
            Ok(ran) => Err(format!("pg_ctlcluster {name} {action}: {}", ran.reason())),
            Err(error) => Err(format!("cannot run pg_ctlcluster: {error}")),
        };
        let renamed = control("stop").and_then(|()| {
            if !self.is_down() {
                return Err(format!("the server {name} has not stopped"));
            }
            self.act(|instance| {
                let aside = aside(instance);
                fs::rename(&instance.data, &aside).map_err(files::cannot("rename", &instance.data)).map(|()| aside)
            })
        });
        // Only a running server can be examined again.
        renamed.inspect_err(|_| _ = control("start"))
    }
}

fn aside(instance: &Instance) -> PathBuf {
    let mut path = instance.data.clone().into_os_string();
    path.push(SUFFIX);
    path.into()
}

/// Fails with the first sign of use, or with the reason for doubt.
fn require_unused(instance: &Instance) -> Result<(), String> {
    let device = |path| fs::metadata(path).ok().map(|file| file.dev());
    let is_set = |line: &str| !line.trim().is_empty() && !line.starts_with('#');
    let signs = [
        (!instance.is_new() || control::copy_file(instance).exists(), "hastmon has managed it"),
        (instance.debian_directory().is_none(), "it is not in Debian's /etc/postgresql"),
        (device(instance.data.as_path()) != instance.data.parent().and_then(device), "it is a mount point"),
        (aside(instance).symlink_metadata().is_ok(), "an earlier database has been set aside there"),
        (files::text(&instance.data.join("postgresql.auto.conf")).lines().any(is_set), "ALTER SYSTEM was used"),
    ];
    if let Some((_, sign)) = signs.iter().find(|(is_found, _)| *is_found) {
        return Err((*sign).to_owned());
    }
    let postmaster = Postmaster::find(instance).filter(|found| found.phase == Phase::Ready);
    let postmaster = postmaster.ok_or("its server must run to be examined")?;
    // A closed session may stay visible for a moment, so only the first one looks for clients.
    for (database, signs) in [("postgres", SIGNS.len()), ("template1", SIGNS.len() - 1)] {
        let mut connection = Connection::open_database(instance, &postmaster, database)?.with_timeout(HANG_TIMEOUT);
        first_sign(&mut connection, database, signs)?.map_or(Ok(()), Err)?;
    }
    Ok(())
}

fn first_sign(connection: &mut Connection, database: &str, signs: usize) -> Result<Option<String>, QueryError> {
    let objects = connection.query(CATALOGS)?.concat().into_iter().map(|catalog| {
        let rows = format!("pg_catalog.\"{}\" WHERE oid >= {FIRST_USER_OID}", catalog.replace('"', "\"\""));
        (format!("{catalog} in the database {database} has new entries"), rows)
    });
    let others = SIGNS.iter().take(signs).map(|(sign, rows)| ((*sign).to_owned(), (*rows).to_owned()));
    for (sign, rows) in objects.chain(others) {
        if connection.row(&format!("SELECT EXISTS (SELECT FROM {rows})"))? != ["f"] {
            return Ok(Some(sign));
        }
    }
    Ok(None)
}
