//! Checks whether the server can be managed, and lists what hastmon will change. Changes nothing.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rustix::fs::OFlags;

use super::cluster::ROLE;
use super::connection::{Connection, QueryError};
use super::control::{self, Control};
use super::instance::{Instance, OLDEST_MAJOR};
use super::processes::{Phase, Postmaster};
use super::side::Marks;
use super::subscriptions::Subscription;
use super::{debian, files, local_commits, permissions, settings, slots, tls, unlogged};

/// The programs that are needed beside `postgres`.
const TOOLS: [&str; 4] = ["psql", "pg_basebackup", "pg_rewind", "pg_controldata"];
/// The minor releases of May 2025. Earlier ones can skip the wait for standbys just after a start.
const ADVISED_MINORS: [(u32, u32); 4] = [(14, 18), (15, 13), (16, 9), (17, 5)];
/// Values with which replication cannot work.
const UNUSABLE: [(&str, &str); 4] = [
    ("wal_level", "minimal"),
    ("max_wal_senders", "0"),
    ("max_replication_slots", "0"),
    ("unix_socket_directories", ""),
];
/// Values with which acknowledged commits can be lost.
const UNSAFE: [(&str, &[&str]); 2] = [("fsync", &["off"]), ("synchronous_commit", &["off"])];

/// The roles and databases whose commits wait for no disk.
const UNSAFE_OVERRIDES: &str =
    "SELECT concat_ws(' in ', 'role ' || nullif(setrole, 0)::regrole, 'database ' || datname)
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) setting
    WHERE setting ~* '^synchronous_commit=(?!on|true|yes|1|remote|local)'";

/// Fails if the directory belongs to another user.
pub(super) fn owner(instance: &Instance) -> Result<(), String> {
    let (data, user) = (instance.data.display(), &instance.account.name);
    if fs::metadata(&instance.data).is_ok_and(|directory| directory.uid() != instance.account.uid) {
        return Err(format!("{data} does not belong to the user {user}: run chown {user}: {data}"));
    }
    Ok(())
}

/// Whether a directory without a readable control file has held a database.
pub(super) fn was_database(instance: &Instance, marks: &Marks) -> bool {
    marks.managed.is_present() || instance.major().is_some()
}

/// Fails if the directory holds anything but a database or the remains of a rebuild.
pub(super) fn contents(instance: &Instance) -> Result<(), String> {
    owner(instance)?;
    let marks = instance.marks();
    if files::is_empty(&instance.data) || marks.rebuilding.is_present() || Control::read(instance).is_some() {
        return Ok(());
    }
    let advice = if was_database(instance, &marks) {
        "restore that file, or replace the data with hastmonctl replica rebuild"
    } else {
        "name a data directory or an empty directory (on a mount point, use a subdirectory)"
    };
    Err(format!("{} is not empty, and has no readable global/pg_control: {advice}", instance.data.display()))
}

/// Fails if the data must not be started as a standby.
pub(super) fn startable(instance: &Instance) -> Result<(), String> {
    if let Some(major) = instance.major().filter(|major| *major < OLDEST_MAJOR) {
        return Err(format!("the data is of PostgreSQL {major}: upgrade it to {OLDEST_MAJOR} or later"));
    }
    let (signal, config) = (instance.data.join("recovery.signal"), instance.config_file());
    if signal.exists() {
        return Err(format!("{} exists: finish the restore while this node has the role init", signal.display()));
    }
    hastmon_sys::files::open(&config, OFlags::RDONLY)
        .map(drop)
        .map_err(|error| files::cannot("read", &config)(error) + "; create it, or set config=FILE")
}

/// Fails if the programs are missing.
pub(super) fn programs(instance: &Instance) -> Result<(), String> {
    let bin = instance.bin(instance.major())?;
    let missing = TOOLS.iter().map(|tool| bin.join(tool)).find(|path| !path.is_file());
    missing.map_or(Ok(()), |path| Err(format!("{} is missing: install it", path.display())))
}

/// Fails if anything prevents the server from working under hastmon.
pub(super) fn all(instance: &Instance) -> Result<(), String> {
    programs(instance)?;
    if let Some(parent) = instance.data.parent().filter(|parent| !parent.is_dir()) {
        let user = &instance.account.name;
        return Err(format!("the user {user} finds no directory {}: create it, or correct the path", parent.display()));
    }
    contents(instance)?;
    if !has_data(instance) {
        return Ok(());
    }
    startable(instance)?;
    if let Some((data, (programs, _))) =
        instance.major().zip(version(instance)).filter(|(data, found)| *data != found.0)
    {
        return Err(format!("the data is of PostgreSQL {data}, but the programs are of {programs}: set bin=DIRECTORY"));
    }
    replicable(instance)?;
    if let Some(postmaster) = Postmaster::find(instance).filter(|found| found.is_foreign && instance.is_new()) {
        let next = instance.configured("port")?;
        if let Some(port) = postmaster.port.filter(|port| instance.option("port").is_none() && port.to_string() != next)
        {
            return Err(format!("the server listens on port {port}, but its files say {next}: set port={port}"));
        }
        permissions::check(instance, automatic_start(instance))?;
    }
    unsafe_overrides(instance).map(drop)
}

/// Fails if the settings, or those of the last run, prevent replication.
pub(super) fn replicable(instance: &Instance) -> Result<(), String> {
    if control::has_minimal_wal(instance) {
        return Err(
            "the server's last start had wal_level = minimal, which prevents replication: remove wal_level and \
                    max_wal_senders from its configuration, and restart it once yourself"
                .to_owned(),
        );
    }
    UNUSABLE.iter().try_for_each(|(setting, _)| usable(setting, &instance.configured(setting)?))
}

/// Fails if replication cannot work with this value.
pub(super) fn usable(setting: &str, value: &str) -> Result<(), String> {
    if UNUSABLE.contains(&(setting, &value.to_lowercase())) {
        return Err(format!("{setting} = '{value}' prevents replication: remove it from the server's configuration"));
    }
    Ok(())
}

/// Fails if a `pg_setting` or `pg_hba` line cannot take effect.
pub(super) fn cluster_settings(instance: &Instance) -> Result<(), String> {
    settings::validate(instance)?;
    instance.settings().try_for_each(|(setting, value)| usable(setting, value))?;
    let needs_tls = instance.access_rules().any(|rule| rule.starts_with("hostssl "));
    if needs_tls && instance.configured("ssl").is_ok_and(|ssl| ssl == "off") {
        return Err("pg_hba hostssl admits nobody while the server has ssl = off: turn that on, or use host".to_owned());
    }
    settings::check_overrides(instance)
}

/// Risks that do not prevent the server from working.
pub(super) fn warnings(instance: &Instance) -> Vec<String> {
    let mut found = Vec::new();
    if let Some((major, minor)) = version(instance)
        && let Some((_, advised)) = ADVISED_MINORS.iter().find(|advised| advised.0 == major && minor < advised.1)
    {
        found.push(format!("PostgreSQL {major}.{minor} may not wait for standbys just after a start: install {major}.{advised} or later"));
    }
    if !has_data(instance) {
        return found;
    }
    let is =
        |setting, values: &[&str]| instance.configured(setting).ok().filter(|value| values.contains(&value.as_str()));
    for (setting, values) in UNSAFE {
        found.extend(is(setting, values).map(|value| format!("with {setting} = {value}, a failover can lose commits")));
    }
    for owner in unsafe_overrides(instance).unwrap_or_default() {
        found.push(format!("a failover can lose commits of {owner}, which turns synchronous_commit off"));
    }
    if !instance.is_new() || Postmaster::find(instance).is_none() {
        found.extend(permissions::check(instance, automatic_start(instance)).err());
    }
    let [all, without_wait] =
        [slots::names, slots::names_without_wait].map(|query| ask(instance, query).unwrap_or_default());
    found.extend(slots::warnings(instance, &all, &without_wait));
    if unlogged::may_have_rows(instance) {
        found.push(
            "unlogged tables are emptied by every restart, switchover and failover, and hastmon takes such a \
             database over only after hastmonctl replica confirm: to keep their rows, use ALTER TABLE ... SET LOGGED"
                .to_owned(),
        );
    }
    found.extend(settings::overridden(instance));
    found.extend(tls::warning(instance));
    found.extend(is("full_page_writes", &["off"]).map(|_| "with full_page_writes = off, each rewind fails".to_owned()));
    found
}

/// The changes that hastmon will make when it takes control.
pub(super) fn changes(instance: &Instance) -> Vec<String> {
    let mut changes = Vec::new();
    if !has_data(instance) {
        changes.push(format!("clone the primary's database into {}", instance.data.display()));
    } else if !control::copy_file(instance).exists() {
        let hba_file = instance.configured("hba_file").unwrap_or_else(|_| "pg_hba.conf".to_owned());
        changes.extend([
            format!("create the role {ROLE}, and admit it from the other data nodes in {hba_file}"),
            "create a replication slot for each other data node".to_owned(),
            "make the server also listen on this node's address, and on those of the resource".to_owned(),
            format!(
                "keep its replication settings in {}, and standby.signal in the data directory",
                instance.side.display()
            ),
        ]);
    }
    for subscription in ask(instance, Subscription::find).unwrap_or_default() {
        changes.push(format!(
            "{}, if replication is synchronous; otherwise a failover can lose its rows",
            subscription.change()
        ));
    }
    for statement in ask(instance, local_commits::corrections).unwrap_or_default() {
        changes.push(format!("run {statement}, if replication is synchronous; otherwise a failover can lose commits"));
    }
    changes.extend(automatic_start(instance).map(|path| format!("set {} to manual", path.display())));
    if Postmaster::find(instance).is_some_and(|postmaster| postmaster.is_foreign) {
        changes.push("RESTART the running server, which is then read-only until hastmon runs on all nodes".to_owned());
    }
    changes
}

/// Debian's start.conf, if it starts the server at boot.
pub(super) fn automatic_start(instance: &Instance) -> Option<PathBuf> {
    let is_off = |line: &str| matches!(line.split('#').next().map(str::trim), Some("manual" | "disabled"));
    Some(instance.debian_directory()?.join("start.conf")).filter(|path| !files::text(path).lines().any(is_off))
}

/// Keeps Debian from starting the server at boot.
pub(super) fn end_automatic_start(instance: &Instance) -> Result<(), String> {
    automatic_start(instance).map_or(Ok(()), |path| files::replace_with_backup(&path, debian::MANUAL_START).map(drop))
}

fn has_data(instance: &Instance) -> bool {
    Control::read(instance).is_some() && instance.marks().rebuilding.is_absent()
}

/// The major and minor version of the programs.
pub(super) fn version(instance: &Instance) -> Option<(u32, u32)> {
    instance.version_in(&instance.bin(instance.major()).ok()?)
}

fn unsafe_overrides(instance: &Instance) -> Result<Vec<String>, String> {
    ask(instance, |connection| Ok(connection.query(UNSAFE_OVERRIDES)?.concat()))
}

/// Asks the server, if it runs. Fails if hastmon cannot log in.
fn ask<T>(instance: &Instance, query: fn(&mut Connection) -> Result<Vec<T>, QueryError>) -> Result<Vec<T>, String> {
    let Some(postmaster) = Postmaster::find(instance).filter(|found| found.phase == Phase::Ready) else {
        return Ok(Vec::new());
    };
    let mut connection = Connection::open(instance, &postmaster)?.with_timeout(super::session::HANG_TIMEOUT);
    Ok(query(&mut connection)?)
}
