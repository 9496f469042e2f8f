//! Takes a data directory over, and launches its server as a standby.

pub(super) mod upgrade;

use std::fs;
use std::os::unix::fs::lchown;
use std::path::Path;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::server::listening::{Expected, NonlocalBind};
use hastmon_part::store::data_disk::is_mount_point;
use hastmon_replica::Approval;
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::poll;
use hastmon_sys::program::run;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

use super::instance::{
    Instance, Mark, TIMEOUT, data_entries, first_errors, has_closed_log, has_no_data, log_files, process_in,
    read_record, remove_files,
};
use super::proof::row::time_of_day;
use super::record::{Gap, Record, Stage, TRUNCATION_GIVEN_UP, new_server_id, random};
use super::relay::RELAY_LOG;
use super::seal::{is_sealed, seal};
use super::settings::{Line, Settings};
use super::tables::{SEARCH_TIMEOUT, Tables};
use super::{accounts, log_end, unit};

/// The limit of open files in MariaDB's own unit.
const OPEN_FILES: u64 = 32768;
/// The options with paths that must exist, and those with files that the server creates.
const READ_PATHS: &str = "ssl_cert ssl_key ssl_ca ssl_capath ssl_crl ssl_crlpath init_file tmpdir slave_load_tmpdir secure_file_priv plugin_dir";
const CREATED_FILES: [&str; 3] = ["pid_file", "log_error", "socket"];
/// The statements that a server runs before it accepts connections. The file is in the data directory.
pub(super) const INIT_FILE: &str = ".hastmon-init.sql";
/// The interval for polling a server that starts or exits.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

/// Fails unless hastmon can run and clone this server. Changes nothing.
pub(super) fn check(line: &Line) -> Result<Settings, String> {
    let settings = line.load()?;
    settings.check(&line.data)?;
    for name in ["mariadb", "mariadb-backup", "mbstream"] {
        line.program(name)?;
    }
    let (shown, configured) = (line.data.display(), settings.datadir().display());
    if !line.data.is_dir() && !settings.has_datadir(&line.data) {
        return Err(format!("{shown} does not exist, and MariaDB's datadir is {configured}: correct the path"));
    }
    let (entries, record, process) =
        line.act(|data| Ok((data_entries(data)?, read_record(data)?, process_in(data))))?;
    if entries.iter().any(|name| name == "mysql.ibd") {
        return Err(format!("{shown} has the data of MySQL, which hastmon cannot replicate: put it on DRBD instead"));
    }
    if record.is_none()
        && !has_no_data(&entries)
        && !entries.iter().any(|name| name == "ibdata1" || name == "aria_log_control")
    {
        return Err(format!("{shown} is neither empty nor a data directory of MariaDB: correct the path"));
    }
    if record.is_none() {
        check_movable(line)?;
        if unit::serves(line, &settings) {
            unit::check_socket()?;
        }
    }
    if record.is_none() && process.is_some() {
        let mut session = line.log_in(settings.socket(), TIMEOUT)?;
        session.timeout = SEARCH_TIMEOUT;
        Tables::read(&mut session)?.loss().map_or(Ok(()), |loss| Err(loss.explanation().to_string()))?;
        if session.rows("SHOW ALL SLAVES STATUS")?.iter().any(|source| source.text("Slave_IO_Running") != "No") {
            return Err(
                "the server is a replica, and hastmon would end that. Run in MariaDB: STOP ALL SLAVES".to_owned()
            );
        }
        test_options(line, &settings)?.map_or(Ok(()), Err)?;
    }
    Ok(settings)
}

/// Fails if a clone could set only a part of the data aside.
pub(super) fn check_movable(line: &Line) -> Result<(), String> {
    let obstacle = line.act(|data| {
        let paths = data_entries(data)?.into_iter().map(|name| data.join(name));
        for path in paths.filter(|path| path.is_dir() && !path.is_symlink()) {
            let shown = path.display();
            if is_mount_point(&path.canonicalize()?) {
                return Ok(Some(format!("the mount point {shown}: move its files to the disk of the data directory")));
            }
            if rustix::fs::access(&path, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS) {
                return Ok(Some(format!("{shown}: move it elsewhere, or let the user {} write there", line.user())));
            }
        }
        Ok(None)
    })?;
    obstacle.map_or(Ok(()), |what| Err(format!("a clone cannot replace {what}")))
}

/// The server's complaint about its options, if any. The test reads no data.
pub(super) fn test_options(line: &Line, settings: &Settings) -> Result<Option<String>, String> {
    if let Some(fault) = settings.fault() {
        return Ok(Some(fault));
    }
    for name in CREATED_FILES {
        let file = line.data.join(settings.values.text(name));
        if file.parent().is_some_and(|directory| !directory.is_dir()) {
            return Ok(Some(format!("{name}: the directory of {} does not exist", file.display())));
        }
    }
    for name in READ_PATHS.split(' ') {
        for path in settings.values.text(name).split(':').filter(|path| !path.is_empty()) {
            if let Err(error) = line.act(|data| Ok(rustix::fs::access(data.join(path), rustix::fs::Access::READ_OK)))? {
                return Ok(Some(format!("{name}: cannot read {path}: {error}")));
            }
        }
    }
    let mut command = line.tool("mariadbd")?;
    command
        .args(line.defaults())
        .args(["--help", "--verbose", "--skip-log-bin", "--skip-log-error", "--datadir"])
        .arg(&line.data);
    let ran = run(&mut command, Some(hastmon_part::server::audit::START_TIMEOUT)).map_err(|error| error.to_string())?;
    ran.status.ok_or("mariadbd --help has not ended in time")?;
    Ok((!ran.succeeded()).then(|| first_errors(&ran.errors)))
}

/// Shuts down a server that hastmon has not launched. One that it has never managed must pass the checks first.
pub(super) fn end_foreign(line: &Line) -> Result<(), String> {
    if line.act(read_record)?.is_none() {
        check(line).map_err(|why| format!("the server is left running outside hastmon: {why}"))?;
    }
    let find = || line.act(|data| Ok(process_in(data)));
    let Some(process) = find()? else { return Ok(()) };
    kill_process(process, Signal::TERM).map_err(|error| format!("cannot stop the server: {error}"))?;
    poll::try_until(poll::NEVER, WAIT_INTERVAL, || find().map(|found| found != Some(process)))?;
    Ok(())
}

/// Raises the limit that the server and `mariadb-backup` inherit. A backup opens all tables at once.
pub(super) fn allow_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = OPEN_FILES.min(limit.maximum.unwrap_or(u64::MAX));
    // The server adapts to a lower limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.current.map(|soft| soft.max(wanted)), ..limit });
}

/// Launches the server, and waits until it accepts connections. With `truncation`, its crash recovery drops the
/// transactions that were not committed yet.
pub(super) fn launch(instance: &Instance, expected: &Expected, truncation: Option<Approval>) -> Result<(), String> {
    let (line, server) = (&instance.line, instance.server());
    let settings = if line.act(read_record)?.is_some() { line.load()? } else { check(line)? };
    settings.check(&line.data)?;
    server.kill(TIMEOUT)?;
    if unit::serves(line, &settings) {
        unit::take_over(instance)?;
    }
    let (id, truncates) = record_launch(instance, &settings, truncation)?;
    instance.remove_marks()?;
    instance.write(Mark::Socket, settings.socket())?;
    instance.write(Mark::ErrorLog, settings.values.text("log_error"))?;
    instance.write(Mark::ParallelMode, settings.get("slave_parallel_mode").unwrap_or("optimistic"))?;
    if settings.values.is_on("event_scheduler") {
        instance.write(Mark::RunsEvents, "")?;
    }
    if !line.syncs_relay_log() {
        instance.write(Mark::UnsyncedRelayLog, "")?;
    }
    write_init_file(line, &settings, id)?;
    let account = line.account()?;
    if settings.socket().starts_with("/run/mysqld/") && fs::create_dir("/run/mysqld").is_ok() {
        lchown("/run/mysqld", Some(account.uid), Some(account.gid)).map_err(|error| format!("/run/mysqld: {error}"))?;
    }
    let mut argv = vec![line.program("mariadbd")?.display().to_string()];
    argv.extend(settings.arguments(line));
    let added = expected.missing_in(&settings.bind_addresses());
    if !added.is_empty() {
        let more: Vec<String> = added.iter().map(ToString::to_string).collect();
        argv.push(format!("--bind-address={},{}", settings.bind_addresses().join(","), more.join(",")));
    }
    let _permit = NonlocalBind::allow(&added);
    argv.extend([
        // Crash recovery may log a change of a table that it completes. With the final ID, that would count as a write
        // of a client to a replica.
        format!("--server-id={}", new_server_id()?),
        format!("--init-file={}", line.data.join(INIT_FILE).display()),
        format!("--init-rpl-role={}", if truncates { "SLAVE" } else { "MASTER" }),
    ]);
    let mut child = server.launch(&argv, Some(&account), |command| _ = command.env_remove("NOTIFY_SOCKET"))?;
    let process = child.id();
    let exit = Job::start(move || child.wait().map_err(|error| error.to_string()));
    instance.write(Mark::Process, &process.to_string())?;
    while exit.result(WAIT_INTERVAL).is_none() {
        if Path::new(settings.socket()).exists()
            && instance.connect(TIMEOUT).err().is_none_or(|error| error.is_answer())
        {
            return Ok(());
        }
    }
    Err(format!("the server does not start: {}", instance.last_errors()))
}

/// Writes the statements that give the server its ID and hastmon's account, and make it read-only for privileged
/// accounts. Those of the administrator's `init_file` follow, because a server reads only one such file.
fn write_init_file(line: &Line, settings: &Settings, id: u32) -> Result<(), String> {
    let own = format!(
        "SET GLOBAL server_id = {id};\nSET SESSION server_id = {id}, sql_log_bin = 0, @mode = @@sql_mode, sql_mode = '';\n\
         {};\n{};\nSET sql_log_bin = 1, sql_mode = @mode;\n",
        accounts::restore_own(line.user()),
        super::read_only::suspension(line.user())
    );
    let mut statements = own.into_bytes();
    if let Some(path) = settings.get("init_file").filter(|path| !path.is_empty()) {
        let read = line.act(|data| Ok(files::read(&data.join(path))))?;
        statements.extend(read.map_err(|error| format!("init_file: cannot read {path}: {error}"))?);
    }
    line.act(|data| replace_file(&data.join(INIT_FILE), statements, Replace::UNSYNCED))
}

/// Prepares the files for a launch. Returns the new server ID, and whether the truncation still applies.
fn record_launch(
    instance: &Instance,
    settings: &Settings,
    truncation: Option<Approval>,
) -> Result<(u32, bool), String> {
    let line = &instance.line;
    let is_sealed = line.act(|data| Ok(is_sealed(data, settings)))?;
    let mut record = match line.act(read_record)? {
        Some(record) if is_sealed || matches!(record.stage, Stage::GivenBack(_)) => record,
        old => {
            if old.is_some() {
                eprintln!(
                    "the data in {} was restored or has run without hastmon, so it counts as a new database",
                    line.data.display()
                );
            }
            Record::new(&instance.node, Stage::Outside)?
        }
    };
    let was_promoted = record.promoted.take().is_some();
    let has_crashed = !line.act(|data| Ok(has_closed_log(data)))?;
    let end = if has_crashed { line.act(log_end::read)? } else { log_end::LogEnd::default() };
    if record.stage == Stage::Logged && (end.is_finished || instance.has(Mark::LogClosed)) {
        record.gap.get_or_insert(if was_promoted { Gap::OwnWrites } else { Gap::Replicated });
    }
    record.has_crashed |= has_crashed && record.stage == Stage::Logged;
    if was_promoted {
        (record.recovery_began, record.has_undone_change) = (has_crashed.then(time_of_day), false);
    }
    let truncates = was_promoted && truncation.is_some() && record.gap.is_none();
    if truncates {
        record.must_keep = Some(end.last_irreversible);
    } else if record.must_keep.is_some() {
        // Without the truncation of the last launch, an unlogged change of a table may never be rolled back.
        record.must_keep = Some(TRUNCATION_GIVEN_UP);
    }
    let may_have_lost_commits = std::mem::take(&mut record.has_unsynced_commits) && has_crashed;
    record.may_lack_commits |= may_have_lost_commits;
    // The in-sync set lists a copy by its ID.
    if truncates || may_have_lost_commits || record.node != instance.node {
        (record.id, record.node) = (random()?, instance.node.clone());
    }
    line.act(|data| {
        if was_promoted {
            remove_files(data, RELAY_LOG)?;
        }
        // The server does not sync these files, so a power loss can leave them unreadable.
        for name in ["hastmon-source.info", "hastmon-relay.info"] {
            files::remove(&data.join(name))?;
        }
        let index: Vec<String> = log_files(data, RELAY_LOG)?.iter().map(|name| format!("./{name}\n")).collect();
        replace_file(&data.join("hastmon-relay.index"), index.concat(), Replace::UNSYNCED)
    })?;
    record.server = new_server_id()?;
    record.standbys.push(record.server);
    instance.save(&record)?;
    if end.is_finished {
        line.act(log_end::reopen)?;
    }
    if !is_sealed {
        seal(line, settings)?;
    }
    Ok((record.server, truncates))
}
