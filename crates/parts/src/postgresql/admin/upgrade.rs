//! Upgrades the data to another major version with `pg_upgrade`, into a new directory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::{private_settings, run};
use crate::kept::KeptData;
use crate::postgresql::archive::shell::quote;
use crate::postgresql::connection::Connection;
use crate::postgresql::debian::MANUAL_START;
use crate::postgresql::instance::{DEBIAN_CONFIG, Instance, output};
use crate::postgresql::processes::Postmaster;
use crate::postgresql::rebuild::{self, Contents};
use crate::postgresql::session::HANG_TIMEOUT;
use crate::postgresql::side::Entry;
use crate::postgresql::{Postgresql, check, files};

/// From this version on, `initdb` enables checksums by default.
const CHECKSUMS_BY_DEFAULT: u32 = 18;
/// The properties that `pg_upgrade` needs to be the same in both directories. The first superuser has the OID 10.
const PROPERTIES: &str = "SELECT pg_get_userbyid(10), pg_encoding_to_char(encoding), datcollate, datctype,
    data_page_checksum_version, bytes_per_wal_segment >> 20 FROM pg_database, pg_control_init() WHERE datname = 'template0'";
/// `pg_upgrade` takes a table with a low OID for part of the system, and silently leaves its rows behind.
const SKIPPED_TABLES: &str = "SELECT oid::regclass FROM pg_class WHERE oid < 16384 AND relkind IN ('r', 'm')
    AND relnamespace::regnamespace::text NOT IN ('pg_catalog', 'information_schema')";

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
    files::replace(&own, files::text(&own).split_inclusive('\n').map(convert).collect::<String>())?;
    // Without this file, the server logs beside its data.
    let _ = files::create(Path::new(&format!("/var/log/postgresql/postgresql-{major}-{name}.log")));
    Ok(())
}

fn copy(instance: &Instance, paths: &[PathBuf], to: &Path) -> Result<(), String> {
    output(instance.account.command(Path::new("cp")).args(["-RL", "--preserve=mode"]).args(paths).arg(to)).map(drop)
}

pub(super) fn prepare(old: &Instance, new: &Instance, link: bool) -> Result<String, String> {
    create_directories(old, new)?;
    check_upgrade(old, new, link).inspect_err(|_| _ = abandon(new))?;
    let [from, to] = [old, new].map(|of| of.major().unwrap_or_default());
    let rest = if link { "The standbys keep the old data" } else { "All nodes keep the old data" };
    Ok(format!(
        "The database will be DOWN while it is upgraded from PostgreSQL {from} to {to}. Unlogged tables are emptied. {rest}."
    ))
}

fn check_upgrade(old: &Instance, new: &Instance, link: bool) -> Result<(), String> {
    let (postmaster, contents) = (Postmaster::find(old).ok_or("the server is not running")?, Contents::read(old)?);
    if !link && !KeptData::new(&new.data).has_room(contents.bytes()) {
        return Err(format!("{} has no room for a copy of the database: use --link", new.data.display()));
    }
    let [user, encoding, collate, ctype, checksums, segment] =
        Connection::open(old, &postmaster)?.with_timeout(HANG_TIMEOUT).row(PROPERTIES)?;
    for name in Connection::open(old, &postmaster)?
        .with_timeout(HANG_TIMEOUT)
        .query("SELECT datname FROM pg_database WHERE datallowconn")?
        .concat()
    {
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
    run("initdb", initdb.args(is_shared.then_some("--allow-group-access")).stdout(std::process::Stdio::null()))?;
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
    run("pg_upgrade --check", check.arg("--check").args(postmaster.port.map(|port| format!("--old-port={port}"))))
}

fn pg_upgrade(old: &Instance, new: &Instance, link: bool) -> Result<std::process::Command, String> {
    let mut command = new.tool("pg_upgrade")?;
    for (of, [bin, data, options]) in [(old, ["-b", "-d", "-o"]), (new, ["-B", "-D", "-O"])] {
        let places = [
            format!("--config_file={}", of.config_file().display()),
            format!("--data_directory={}", of.data.display()),
        ];
        let settings: Vec<_> =
            private_settings(old, of.major())?.iter().chain(&places).map(|word| quote(word)).collect();
        command.arg(bin).arg(of.bin(of.major())?).arg(data).arg(&of.data).arg(options).arg(settings.join(" "));
    }
    command
        .args(["-U", &files::text(&old.path(Entry::UpgradeUser))])
        .args(link.then_some("--link"))
        .current_dir(&old.side);
    command.envs(old.option("passfile").map(|path| ("PGPASSFILE", path)));
    Ok(command)
}

pub(super) fn convert(old: &Instance, new: &Instance, link: bool) -> Result<(), String> {
    let mut command = pg_upgrade(old, new, link)?;
    // No client writes to the old data, so the record of its origin stays true.
    let origin = files::text(&old.standby_signal());
    files::remove(&old.standby_signal())?;
    let result = run("pg_upgrade", &mut command);
    files::replace(&old.standby_signal(), origin).and(result).and_then(|()| files::create(&new.standby_signal()))
}

/// Removes the new directories, which were empty before. The reports of `pg_upgrade` are printed first.
pub(super) fn abandon(new: &Instance) -> Result<(), String> {
    let reports = files::entries(&new.data.join("pg_upgrade_output.d")).flat_map(|run| files::entries(&run));
    reports.filter(|path| path.is_file()).for_each(|path| eprintln!("{}:\n{}", files::name(&path), files::text(&path)));
    let inside = [Some(new.data.clone()), new.option("waldir").map(PathBuf::from)].into_iter().flatten();
    let mut all = new.debian_directory().into_iter().chain(inside.flat_map(|path| files::entries(&path)));
    all.try_for_each(|path| rebuild::remove_unused(&path))
}
