//! Tests whether the server would start with its present files, which a successful reload does not prove.
//!
//! A second postmaster starts on another port, in a directory that has the node's own files but no data. It reads the
//! settings, libraries, keys and access rules, opens its sockets and its log, and exits when it finds no WAL.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use hastmon_part::server::audit::{Inputs, NextStart, START_TIMEOUT, free_port};
use hastmon_replica::FailedCheck;
use hastmon_sys::poll;
use hastmon_sys::program::now;
use rustix::process::{Pid, Signal};

use crate::connection::Connection;
use crate::instance::{Instance, output};
use crate::rebuild::Created;
use crate::side::Entry;
use crate::{check, files, launch, processes, rebuild};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The name of the second server's log, both in its directory and among the files of the logging collector.
const LOG: &str = "hastmon-start-test.log";

/// Each line of the files, and whether a restart would change the setting. Then the files that need no such line.
const SETTINGS: &str = "SELECT lower(name), setting, error IS NOT NULL, sourcefile FROM pg_file_settings ORDER BY seqno;
    SELECT '', setting, false, '' FROM pg_settings WHERE name IN ('hba_file', 'ident_file', 'ssl_cert_file', 'ssl_key_file')";
/// The directories in which a package installs libraries, programs and locales.
const PACKAGES: &str =
    "SELECT setting FROM pg_config() WHERE name IN ('PKGLIBDIR', 'BINDIR') UNION SELECT '/usr/lib/locale'";

/// The first major version that rejects a command with an unknown placeholder, when it comes to run it.
const STRICT_PLACEHOLDERS: u32 = 16;
/// Looks for a program as the shell would.
const IS_RUNNABLE: &str =
    r#"if case $0 in */*) test -x "$0" ;; *) command -v -- "$0" >/dev/null ;; esac; then echo yes; fi"#;

/// The last value of each setting in the files, and whether it differs from that of the running server.
type Values = BTreeMap<String, (String, bool)>;

pub(super) fn test(
    instance: &Instance,
    connection: &mut Connection,
    last: &mut NextStart,
) -> Result<Option<FailedCheck>, String> {
    if !last.is_due() {
        return Ok(None);
    }
    let (config, mut values) = (instance.config_file(), Values::new());
    let mut paths = vec![instance.path(Entry::ClusterConfig), instance.data.join("postgresql.auto.conf")];
    let mut listed: Vec<_> = connection.query(PACKAGES)?.concat().into_iter().map(PathBuf::from).collect();
    listed.push(config.with_file_name("conf.d"));
    paths.push(config);
    for [name, value, is_changed, file] in connection.query(SETTINGS)?.into_iter().flat_map(<[String; 4]>::try_from) {
        // hastmon's own files change at each failover, and contain no mistakes.
        if !Path::new(&file).starts_with(&instance.side) || Path::new(&file) == instance.path(Entry::ClusterConfig) {
            let words = value.split(',').chain(program(&value));
            let named = words.map(|path| instance.data.join(path.trim())).filter(|path| path.exists());
            paths.extend(named.chain([PathBuf::from(file)]));
            if !name.is_empty() {
                values.insert(name, (value, is_changed == "t"));
            }
        }
    }
    paths.sort();
    paths.dedup();
    Ok(last.test(Inputs { paths, listed }, || {
        if let Some(why) = values.iter().find_map(|(name, (value, _))| check::usable(name, value).err()) {
            return Ok(Some(why));
        }
        if let Some(why) = why_promotion_fails(instance, &values)? {
            return Ok(Some(why));
        }
        let directory = instance.path(Entry::StartTest);
        let result = create_directory(instance, &directory).and_then(|()| start(instance, &directory, &values));
        Created::by_start_test(instance).remove().and(result)
    }))
}

/// The program at the beginning of a command, unless only a shell can tell.
fn program(command: &str) -> Option<&str> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-".contains(letter);
    command.split_whitespace().next().filter(|word| word.chars().all(is_plain))
}

/// Why `recovery_end_command` would end each promotion. The server exits if it cannot run that command, which is not
/// tried here because it has effects.
fn why_promotion_fails(instance: &Instance, values: &Values) -> Result<Option<String>, String> {
    let Some((command, _)) = values.get("recovery_end_command") else { return Ok(None) };
    let advice =
        |why: &str| Some(format!("a promotion would end it, because recovery_end_command {why}: correct that"));
    if instance.major() >= Some(STRICT_PLACEHOLDERS) && command.replace("%%", " ").replace("%r", "").contains('%') {
        return Ok(advice("has a placeholder other than %r"));
    }
    let Some(program) = program(command) else { return Ok(None) };
    let mut shell = instance.account.command(Path::new("/bin/sh"));
    shell.args(["-c", IS_RUNNABLE, program]).current_dir(&instance.data);
    Ok(if output(&mut shell)? == "yes" { None } else { advice(&format!("cannot run {program}")) })
}

fn create_directory(instance: &Instance, directory: &Path) -> Result<(), String> {
    Created::by_start_test(instance).remove()?;
    let create = |path: &Path| fs::DirBuilder::new().mode(0o700).create(path).map_err(files::cannot("create", path));
    create(directory)?;
    for path in files::list(&instance.data)? {
        let (name, place) = (files::name(&path), directory.join(files::name(&path)));
        if ["PG_VERSION", "postgresql.auto.conf"].contains(&name) || (rebuild::is_own(&path) && is_only_read(name)) {
            symlink(&path, &place).map_err(files::cannot("create", &place))?;
        } else if path.is_dir() && name != "pg_wal" {
            create(&place)?;
        }
    }
    let control = "global/pg_control";
    fs::copy(instance.data.join(control), directory.join(control)).map(drop).map_err(files::cannot("create", directory))
}

/// A link to a file that a postmaster writes by itself would let the test change that of the running server.
fn is_only_read(name: &str) -> bool {
    !["postmaster", "current_logfiles", ".s.PGSQL"].iter().any(|prefix| name.starts_with(prefix))
}

/// The arguments that keep the second server out of the way of the first.
fn overrides(instance: &Instance, directory: &Path, values: &Values) -> Result<Vec<String>, String> {
    let outside = values.iter().filter(|(_, (value, _))| value.starts_with("../") && !value.contains(','));
    let mut arguments: Vec<_> =
        outside.map(|(name, (value, _))| format!("--{name}={}", instance.data.join(value).display())).collect();
    for (name, small) in [("shared_buffers", "16MB"), ("huge_pages", "off")] {
        arguments
            .extend(values.get(name).is_none_or(|(_, is_changed)| !is_changed).then(|| format!("--{name}={small}")));
    }
    let log = Path::new(values.get("log_filename").map_or("", |(name, _)| name)).with_file_name(LOG);
    arguments.extend([
        format!("--data_directory={}", directory.display()),
        format!("--port={}", free_port()?),
        format!("--external_pid_file={}", directory.join("external.pid").display()),
        format!("--log_filename={}", log.display()),
        "--log_destination=stderr".to_owned(),
        "--bonjour=off".to_owned(),
    ]);
    Ok(arguments)
}

/// Returns the error of a server that exits before its recovery begins.
fn start(instance: &Instance, directory: &Path, values: &Values) -> Result<Option<String>, String> {
    let (log, until) = (directory.join(LOG), now() + START_TIMEOUT);
    let mut command = launch::command(instance, &instance.path(Entry::MainConfig))?;
    command.args(overrides(instance, directory, values)?).stdin(Stdio::null());
    let spawned = command.stdout(Stdio::null()).stderr(files::open(&log)?).spawn();
    let mut server = match spawned {
        Ok(server) => server,
        Err(error) => return Ok(Some(format!("cannot start postgres: {error}"))),
    };
    let pid = Pid::from_child(&server);
    let has_exited = poll::until(until, POLL_INTERVAL, || launch::has_exited(pid));
    let was_recovering = directory.join("postmaster.opts").exists() && processes::has_reaped_a_child(pid);
    if !has_exited {
        processes::signal(&[pid], Signal::KILL);
    }
    server.wait().map_err(|error| error.to_string())?;
    let (reason, _) = launch::start_error::read(directory, log, 0);
    let collected = files::text(&directory.join("current_logfiles"));
    for path in collected.lines().filter_map(|line| line.strip_prefix("stderr ")).filter(|path| path.ends_with(LOG)) {
        files::remove(&directory.join(path))?;
    }
    if has_exited { Ok((!was_recovering).then_some(reason)) } else { Err(format!("it takes over {START_TIMEOUT:?}")) }
}
