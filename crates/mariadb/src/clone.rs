//! Replaces a copy with a backup of the primary, which `mariadb-backup` streams through the encrypted channel.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::channel::Channel;
use hastmon_part::store::kept::{KeptData, Worth};
use hastmon_replica::Approval;
use hastmon_sys::program::{last_lines, now, run};
use hastmon_sys::{files, poll};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::gtid::History;
use super::instance::{Instance, Mark, OWN_DIRECTORY, POLL_INTERVAL, TIMEOUT, data_entries, names, read_record};
use super::link::{receive, send};
use super::observe::Observation;
use super::record::{Record, Stage};
use super::{launch, seal, unit};

pub(super) const SERVICE: &str = "mariadb backup";
/// The most bytes after one header.
const CHUNK_BYTES: u64 = 1 << 20;
/// A transfer that makes no progress for this long is given up. A backup may wait for a lock meanwhile.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The same on the primary. It is shorter, so that the standby learns the reason.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(540);
/// The same for a standby that reads nothing. Near its end, a backup blocks the primary's commits.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
enum Header {
    /// The backup has begun. Only this series of MariaDB can prepare it.
    Series(u32, u32),
    /// This many bytes of the backup follow.
    Bytes(u64),
    /// The backup is complete. The primary had this history afterwards.
    Done(History),
    Failed(String),
}

/// The state of a clone that its thread shares with the steps.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) bytes: AtomicU64,
    pub(super) is_cancelled: AtomicBool,
}

pub(super) fn kept_data(data: &Path) -> KeptData {
    KeptData::new(data.join(OWN_DIRECTORY).join("kept"))
}

/// A program that is killed when it is dropped.
struct Tool {
    child: Child,
    errors: Job<String>,
}

impl Tool {
    fn spawn(command: &mut Command, output: Stdio) -> io::Result<Self> {
        let mut child = command.stdin(Stdio::piped()).stdout(output).stderr(Stdio::piped()).spawn()?;
        // The command would hold the output open.
        command.stdout(Stdio::null());
        let errors = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let errors = Job::start(move || io::read_to_string(errors).map_err(|error| error.to_string()));
        Ok(Self { child, errors })
    }

    fn finish(&mut self) -> io::Result<()> {
        if self.child.wait()?.success() {
            return Ok(());
        }
        Err(io::Error::other(self.last_errors()))
    }

    fn give_up(&mut self) -> io::Error {
        let _ = self.child.kill();
        io::Error::other(format!("it has stalled after: {}", self.last_errors()))
    }

    fn last_errors(&self) -> String {
        last_lines(&self.errors.result(TIMEOUT).and_then(Result::ok).unwrap_or_default())
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The primary's side.
pub(super) fn serve(instance: &Instance, socket: &UnixStream) -> Result<(), String> {
    let last = send_backup(instance, socket).map_or_else(Header::Failed, Header::Done);
    send(socket, &last).map_err(|error| error.to_string())
}

fn send_backup(instance: &Instance, mut socket: &UnixStream) -> Result<History, String> {
    let line = &instance.line;
    if instance.has(Mark::LogClosed) {
        return Err("its binary log is closed, so a backup would have no position".to_owned());
    }
    let [major, minor, _] = line.load()?.version;
    let mut command = line.tool("mariadb-backup")?;
    command.args(line.defaults()).args(["--backup", "--stream=xbstream", "--target-dir=/tmp", "--host=localhost"]);
    command.args([format!("--user={}", line.user()), format!("--socket={}", instance.read(Mark::Socket))]);
    command.args([
        format!("--datadir={}", line.data.display()),
        format!("--databases-exclude={OWN_DIRECTORY} lost+found"),
    ]);
    let mut transfer = || {
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        let (output, far) = UnixStream::pair()?;
        output.set_read_timeout(Some(BACKUP_TIMEOUT))?;
        let (mut tool, mut chunk) = (Tool::spawn(&mut command, OwnedFd::from(far).into())?, Vec::new());
        // The standby keeps its data until the backup has produced something.
        let mut first = Some(Header::Series(major, minor));
        while (&output).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(|_| tool.give_up())? > 0 {
            first.take().map_or(Ok(()), |header| send(socket, &header))?;
            send(socket, &Header::Bytes(chunk.len() as u64))?;
            socket.write_all(&chunk)?;
            chunk.clear();
        }
        tool.finish()
    };
    transfer().map_err(|error| format!("mariadb-backup: {error}"))?;
    Ok(Observation::read(&mut instance.connect(TIMEOUT)?, true)?.applied)
}

/// The standby's side.
pub(super) fn fetch(
    instance: &Instance,
    (channel, primary): (&Channel, &str),
    approval: Approval,
    progress: &Progress,
) -> Result<(), String> {
    let line = &instance.line;
    let settings = launch::check(line)?;
    launch::check_movable(line)?;
    line.account()?.create_directory(&line.data)?;
    let socket = channel.connect(primary, SERVICE).map_err(|error| error.to_string())?.socket;
    let mut input = BufReader::new(&socket);
    match socket
        .set_read_timeout(Some(STALL_TIMEOUT))
        .and_then(|()| receive(&mut input))
        .map_err(|error| error.to_string())?
    {
        _ if progress.is_cancelled.load(Ordering::Relaxed) => return Err("it is no longer the primary".to_owned()),
        Header::Series(major, minor) if settings.version.starts_with(&[major, minor]) => {}
        Header::Series(major, minor) => {
            return Err(format!("it runs MariaDB {major}.{minor}: install the same series on both nodes"));
        }
        Header::Failed(why) => return Err(why),
        _ => return Err("its answer is invalid".to_owned()),
    }
    if unit::serves(line, &settings) {
        unit::take_over(instance)?;
    }
    clear(instance, approval)?;
    let history = unpack(line.tool("mbstream")?.arg("-x").arg("-C").arg(&line.data), &mut input, progress);
    let history = history.map_err(|error| error.to_string())?;
    let mut prepare = line.tool("mariadb-backup")?;
    // This reads only the backup's own option file, which has the page size and the plugins.
    prepare.arg("--prepare").arg(format!("--target-dir={}", line.data.display()));
    let prepared = run(&mut prepare, None).map_err(|error| error.to_string())?;
    if !prepared.succeeded() {
        return Err(format!("mariadb-backup --prepare: {}", prepared.reason()));
    }
    let info = line.act(|data| {
        remove_links(data)?;
        sync_tree(data)?;
        files::read_text(&data.join("mariadb_backup_binlog_info"))
            .or_else(|_| files::read_text(&data.join("xtrabackup_binlog_info")))
    })?;
    let position = History::parse(info.split_whitespace().nth(2).ok_or("the backup has no GTID position")?)?;
    seal::seal(line, &settings)?;
    instance.save(&Record::new(&instance.node, Stage::Cloned(history.until(&position)))?)?;
    line.act(|data| kept_data(data).finish().map_err(io::Error::other))
}

/// Ends the server, and empties the data directory. Only the remains of an unfinished clone are deleted here. Other data
/// is moved, and goes when the bound on kept data needs its room.
fn clear(instance: &Instance, approval: Approval) -> Result<(), String> {
    let (line, server, until) = (&instance.line, instance.server(), now() + TIMEOUT);
    instance.write(Mark::Ending, "")?;
    server.signal(Signal::TERM);
    poll::try_until(until, POLL_INTERVAL, || server.main().map(|main| main.is_none()))?;
    server.kill(TIMEOUT)?;
    let (record, entries) = line.act(|data| Ok((read_record(data)?, data_entries(data)?)))?;
    let stage = record.map(|record| record.stage);
    if stage != Some(Stage::Cloning) && !entries.is_empty() {
        let worth = if approval.ground.is_lossless() { Worth::Redundant } else { Worth::MaybeUnique };
        let what = if stage == Some(Stage::Unused) {
            "an unused MariaDB database"
        } else {
            "MariaDB data from before a clone"
        };
        let aside = line.act(|data| match kept_data(data).unfinished().pop() {
            Some(begun) if stage == Some(Stage::Leaving) => Ok(begun),
            _ => kept_data(data).create(worth, what, 0).map_err(io::Error::other),
        })?;
        instance.save(&Record::new(&instance.node, Stage::Leaving)?)?;
        line.act(|data| {
            entries.iter().try_for_each(|name| fs::rename(data.join(name), aside.join(name)))?;
            files::sync_directory(&aside)
        })?;
    }
    let remove_remains = |data: &Path| {
        let mut paths = data_entries(data)?.into_iter().map(|name| data.join(name));
        paths.try_for_each(|path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
    };
    if stage == Some(Stage::Cloning) {
        line.act(remove_remains)
    } else {
        instance.save(&Record::new(&instance.node, Stage::Cloning)?)
    }
}

fn unpack(command: &mut Command, input: &mut BufReader<&UnixStream>, progress: &Progress) -> io::Result<History> {
    let mut tool = Tool::spawn(command, Stdio::null())?;
    while !progress.is_cancelled.load(Ordering::Relaxed) {
        match receive(input)? {
            Header::Bytes(count) => {
                let output = tool.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
                if let Err(error) = io::copy(&mut input.take(count), output) {
                    return tool.finish().and(Err(error));
                }
                progress.bytes.fetch_add(count, Ordering::Relaxed);
            }
            Header::Done(history) => return tool.finish().map(|()| history),
            Header::Failed(why) => return Err(io::Error::other(why)),
            Header::Series(..) => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
    Err(io::Error::other("the clone was cancelled"))
}

/// A backup has the file of a table with `DATA DIRECTORY` beside a link to its former place. InnoDB would refuse the table
/// if an old file is still there.
fn remove_links(data: &Path) -> io::Result<()> {
    for database in data_entries(data)?.iter().map(|name| data.join(name)).filter(|path| path.is_dir()) {
        let paths = names(&database)?.into_iter().map(|name| database.join(name));
        for link in paths.filter(|path| path.extension().is_some_and(|extension| extension == "isl")) {
            fs::remove_file(link)?;
        }
    }
    Ok(())
}

/// Syncs the files of a clone, which are at most one directory deep.
fn sync_tree(data: &Path) -> io::Result<()> {
    for path in data_entries(data)?.iter().map(|name| data.join(name)) {
        if path.is_dir() {
            names(&path)?.iter().try_for_each(|name| File::open(path.join(name))?.sync_all())?;
        }
        File::open(path)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_0014a6ba_are_read_and_written() {
        for old in [
            r#"{"Series":[1,2]}"#,
            r#"{"Bytes":4096}"#,
            r#"{"Done":[{"domain":0,"number":40,"server":70000}]}"#,
            r#"{"Failed":"why"}"#,
        ] {
            let header: Header = serde_json::from_str(old).unwrap();
            hastmon_testing::golden::assert_kept(old, &serde_json::json!(header));
        }
    }
}
