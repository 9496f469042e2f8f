//! Upgrades the data to another major version with `pg_upgrade`, into a new directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use hastmon_config::shell::single_quoted;
use hastmon_part::store::kept::KeptData;

use super::private::{self, run};
use crate::connection::Connection;
use crate::debian::MANUAL_START;
use crate::hold::Hold;
use crate::instance::{DEBIAN_CONFIG, Instance, output};
use crate::processes::Postmaster;
use crate::rebuild::{self, Contents, Created};
use crate::session::HANG_TIMEOUT;
use crate::side::Entry;
use crate::{Postgresql, check, files, slots};

/// From this version on, `initdb` enables checksums by default.
const CHECKSUMS_BY_DEFAULT: u32 = 18;
/// The properties that `pg_upgrade` needs to be the same in both directories. The first superuser has the OID 10.
const PROPERTIES: &str = "SELECT pg_get_userbyid(10), pg_encoding_to_char(encoding), datcollate, datctype,
    data_page_checksum_version, bytes_per_wal_segment >> 20 FROM pg_database, pg_control_init() WHERE datname = 'template0'";
/// `pg_upgrade` takes a table with a low OID for part of the system, and silently leaves its rows behind.
const SKIPPED_TABLES: &str = "SELECT oid::regclass FROM pg_class WHERE oid < 16384 AND relkind IN ('r', 'm')
    AND relnamespace::regnamespace::text NOT IN ('pg_catalog', 'information_schema')";

/// Each replication slot of a user that does not reach the new version, and the changes that its consumer has not read.
/// From PostgreSQL 17 on, `pg_upgrade` takes logical slots along, and refuses to lose their changes.
const LOST_SLOTS: &str = "SELECT format('%s (%s unread)', slot_name,
        coalesce(pg_size_pretty(pg_current_wal_lsn() - coalesce(confirmed_flush_lsn, restart_lsn)), 'nothing'))
    FROM pg_replication_slots WHERE (slot_type = 'physical' OR current_setting('server_version_num')::int < 170000)";
const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn";
const TABLESPACES: &str = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE oid >= 16384";
const EXTENSIONS: &str = "SELECT extname FROM pg_extension WHERE extname <> 'plpgsql'";
/// Before PostgreSQL 17, `pg_upgrade` leaves a subscription disabled, and without its position.
const SUBSCRIPTIONS: &str = "SELECT subname FROM pg_subscription";
const ARCHIVE: &str = "SELECT 'on' WHERE current_setting('archive_mode') <> 'off'";

pub(super) fn locate(old: &Instance, new: &Postgresql) -> Result<Instance, String> {
    let options: Vec<_> = new.options.iter().cloned().chain([("user".into(), old.account.name.clone())]).collect();
    Instance::new(&new.directory, &options)
}

/// Creates the empty data directory, and on Debian a copy of the configuration.
pub(super) fn create_directories(old: &Instance, new: &Instance) -> Result<(), String> {
    check::programs(new)?;
    let (major, _) = check::version(new).ok_or("the new programs do not run")?;
    let name = files::name(&new.data);
    let config = old.debian_directory().map(|from| (from, Path::new(DEBIAN_CONFIG).join(format!("{major}/{name}"))));
    let needed = [Some(&*new.data), new.option("waldir").map(Path::new), config.as_ref().map(|(_, to)| &**to)];
    if let Some(used) = needed.into_iter().flatten().find(|path| !files::is_empty(path)) {
        return Err(format!("{} is not empty: move it away, or name another directory", used.display()));
    }
    // A database that was in this place earlier may have left the marks of its tasks.
    for mark in [Entry::Hold, Entry::Detached, Entry::UpgradeTarget, Entry::Rebuilt] {
        files::remove(&new.path(mark))?;
    }
    // Only these directories, which were empty, are ever removed again.
    let created: Vec<_> = needed.into_iter().flatten().map(|path| path.to_string_lossy()).collect();
    files::replace(&old.path(Entry::UpgradeTarget), created.join("\n"))?;
    // Debian's tools need to enter the directories of a version as any user.
    let create = |path: &Path| fs::create_dir_all(path).map_err(files::cannot("create", path));
    new.data.parent().map_or(Ok(()), create)?;
    rebuild::create_directory(&new.data)?;
    let Some((from, to)) = config else { return Ok(()) };
    create(&to)?;
    files::replace(&to.join("start.conf"), MANUAL_START)?;
    copy(old, &[from.join(".")], &to)?;
    let (before, own) =
        (format!("{}/{}", old.major().unwrap_or_default(), files::name(&from)), to.join("postgresql.conf"));
    let convert = |line: &str| match line.trim_start() {
        text if text.starts_with("data_directory") => format!("data_directory = '{}'\n", new.data.display()),
        text if text.starts_with("stats_temp_directory") => String::new(),
        _ => line
            .replace(&before, &format!("{major}/{name}"))
            .replace(&before.replace('/', "-"), &format!("{major}-{name}")),
    };
    files::replace(&own, files::edited(&own, convert)?)?;
    // Without this file, the server logs beside its data.
    let _ = files::create(Path::new(&format!("/var/log/postgresql/postgresql-{major}-{name}.log")));
    Ok(())
}

fn copy(instance: &Instance, paths: &[PathBuf], to: &Path) -> Result<(), String> {
    output(instance.account.command(Path::new("cp")).args(["-RL", "--preserve=mode"]).args(paths).arg(to)).map(drop)
}

pub(super) fn prepare(old: &Instance, new: &Instance, link: bool) -> Result<String, String> {
    let checked = create_directories(old, new).and_then(|()| check_upgrade(old, new, link));
    let notes = checked.and_then(|()| consequences(old)).inspect_err(|_| _ = abandon(old))?;
    let [from, to] = [old, new].map(|of| of.major().unwrap_or_default());
    let rest = if link { "The standbys keep the old data" } else { "All nodes keep the old data" };
    let same = if from == to { "\nThat is the SAME version: install a newer one, or add bin=DIRECTORY." } else { "" };
    Ok(format!(
        "The database will be DOWN while it is upgraded from PostgreSQL {from} to {to}. Unlogged tables are emptied. {rest}.{same}{notes}"
    ))
}

/// A line for everything that is lost, or that needs the operator's work.
fn consequences(old: &Instance) -> Result<String, String> {
    let postmaster = Postmaster::find(old).ok_or("the server is not running")?;
    let ask = |database: &str, sql: &str| {
        let connection = Connection::open_database(old, &postmaster, database)?;
        Ok::<_, String>(connection.with_timeout(HANG_TIMEOUT).query(sql)?.concat())
    };
    let mut extensions = BTreeSet::new();
    for database in ask("postgres", DATABASES)? {
        extensions.extend(ask(&database, EXTENSIONS)?);
    }
    let slots = ask("postgres", &format!("{LOST_SLOTS} AND {}", slots::of_users()))?;
    let all = [
        (slots, "These replication slots are LOST, with their unread changes. Create them again afterwards"),
        (ask("postgres", SUBSCRIPTIONS)?, "These subscriptions may be disabled afterwards, and miss changes"),
        (ask("postgres", TABLESPACES)?, "These tablespaces are kept, and need room for both versions on each node"),
        (Vec::from_iter(extensions), "These extensions are kept, and each node needs them for the new version"),
    ];
    let lines = all.iter().filter(|(names, _)| !names.is_empty());
    let mut text: String =
        lines.flat_map(|(names, what)| ["\n", what, ": ", &names.join(", ")].map(str::to_owned)).collect();
    if !ask("postgres", ARCHIVE)?.is_empty() {
        text += "\nThe WAL archive continues on a new timeline, but old backups do not fit it: take a new one. A tool such as \
                 pgBackRest must first learn of the new version, for example through --before-start.";
    }
    Ok(text)
}

fn check_upgrade(old: &Instance, new: &Instance, link: bool) -> Result<(), String> {
    let (postmaster, contents) = (Postmaster::find(old).ok_or("the server is not running")?, Contents::read(old)?);
    if !link && !KeptData::new(&new.data).has_room(contents.bytes()) {
        return Err(format!("{} has no room for a copy of the database: use --link", new.data.display()));
    }
    let [user, encoding, collate, ctype, checksums, segment] =
        Connection::open(old, &postmaster)?.with_timeout(HANG_TIMEOUT).row(PROPERTIES)?;
    for name in Connection::open(old, &postmaster)?.with_timeout(HANG_TIMEOUT).query(DATABASES)?.concat() {
        let tables =
            Connection::open_database(old, &postmaster, &name)?.with_timeout(HANG_TIMEOUT).query(SKIPPED_TABLES)?;
        if let Some(table) = tables.concat().first() {
            return Err(format!(
                "pg_upgrade would empty the table {table} in {name}, which was created in single-user mode: copy it to a new table, and drop it"
            ));
        }
    }
    let mut initdb = new.tool("initdb")?;
    initdb.arg(&new.data).args(["--auth=reject", "-U", &user, "-E", &encoding, "--lc-collate", &collate]);
    initdb
        .args(["--lc-ctype", &ctype, "--wal-segsize", &segment])
        .args(new.option("waldir").map(|path| format!("--waldir={path}")));
    let has_default = check::version(new).is_some_and(|(major, _)| major >= CHECKSUMS_BY_DEFAULT);
    initdb.args(if checksums == "0" { has_default.then_some("--no-data-checksums") } else { Some("--data-checksums") });
    let is_shared = old.data.metadata().is_ok_and(|found| found.permissions().mode() & 0o040 != 0);
    run(old, "initdb", initdb.args(is_shared.then_some("--allow-group-access")).stdout(std::process::Stdio::null()))?;
    ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"]
        .iter()
        .try_for_each(|name| files::remove(&new.data.join(name)))?;
    let own: Vec<_> =
        contents.own.into_iter().filter(|path| !matches!(files::name(path), "log" | "pg_log" | "lost+found")).collect();
    if !own.is_empty() {
        copy(old, &own, &new.data)?;
    }
    new.configured("port").map_err(|why| format!("the new version rejects the configuration: {why}"))?;
    files::replace_unsynced(&old.path(Entry::UpgradeUser), &user)?;
    let mut check = pg_upgrade(old, new, link)?;
    run(old, "pg_upgrade --check", check.arg("--check").args(postmaster.port.map(|port| format!("--old-port={port}"))))
}

fn pg_upgrade(old: &Instance, new: &Instance, link: bool) -> Result<std::process::Command, String> {
    let mut command = new.tool("pg_upgrade")?;
    for (of, [bin, data, options]) in [(old, ["-b", "-d", "-o"]), (new, ["-B", "-D", "-O"])] {
        let places = [
            format!("--config_file={}", of.config_file().display()),
            format!("--data_directory={}", of.data.display()),
        ];
        let settings: Vec<_> =
            private::arguments(old, of.major())?.iter().chain(&places).map(|word| single_quoted(word)).collect();
        command.arg(bin).arg(of.bin(of.major())?).arg(data).arg(&of.data).arg(options).arg(settings.join(" "));
    }
    command
        .args(["-U", &files::read_text(&old.path(Entry::UpgradeUser))?])
        .args(link.then_some("--link"))
        .current_dir(&old.side);
    // If the server was killed during its shutdown, pg_upgrade starts it once before it has chosen a socket directory.
    command.env("PGHOST", &old.side);
    command.envs(old.option("passfile").map(|path| ("PGPASSFILE", path)));
    Ok(command)
}

pub(super) fn convert(old: &Instance, new: &Instance, link: bool, before_start: Option<&str>) -> Result<(), String> {
    let (mut command, aside) = (pg_upgrade(old, new, link)?, hidden_signal(old));
    if old.standby_signal().exists() {
        fs::rename(old.standby_signal(), &aside).map_err(files::cannot("rename", &old.standby_signal()))?;
    }
    run(old, "pg_upgrade", &mut command)?;
    restore_signal(old)?;
    private::begin_timeline(old, new)?;
    if let Some(script) = before_start {
        let mut shell = new.account.command(Path::new("/bin/sh"));
        run(old, "the command of --before-start", shell.args(["-c", script]).env("PGDATA", &new.data))?;
    }
    files::create(&new.standby_signal())
}

/// The place of standby.signal while `pg_upgrade` runs. No client writes to the old data, so its content stays true.
fn hidden_signal(old: &Instance) -> PathBuf {
    old.standby_signal().with_extension("signal.hastmon-old")
}

fn restore_signal(old: &Instance) -> Result<(), String> {
    let aside = hidden_signal(old);
    if aside.exists() {
        fs::rename(&aside, old.standby_signal()).map_err(files::cannot("rename", &aside))
    } else {
        Ok(())
    }
}

/// Undoes an upgrade whose new directory has had no client. The reports of `pg_upgrade` are printed first.
pub(super) fn abandon(old: &Instance) -> Result<(), String> {
    let Some(created) = Created::by_upgrade(old)? else { return files::remove(&old.path(Entry::UpgradeTarget)) };
    let data = created.data();
    let target = old.moved_to(data, &old.config_file());
    // The old directory has a server of pg_upgrade only while the real one is held down.
    let is_held = Hold::is_exclusive(&old.marks());
    private::end_leftovers(old, &if is_held { vec![&target, old] } else { vec![&target] })?;
    restore_signal(old)?;
    // With --link, pg_upgrade renames this file, because the two directories must not both be used.
    let control = old.data.join("global/pg_control");
    if !control.exists() && control.with_extension("old").exists() {
        fs::rename(control.with_extension("old"), &control).map_err(files::cannot("create", &control))?;
    }
    let reports = files::entries(&data.join("pg_upgrade_output.d")).flat_map(|run| files::entries(&run));
    reports.filter(|path| path.is_file()).for_each(|path| eprintln!("{}:\n{}", files::name(&path), files::text(&path)));
    created.remove()?;
    files::remove(&old.path(Entry::UpgradeTarget))
}
