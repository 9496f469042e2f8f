//! The server on this node, and the files under /run through which the hooks and the replica helper share it. They
//! describe the server as it was launched, so a later edit of its configuration does not lock hastmon out.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use hastmon_part::process::{Launcher, Owner, Server};
use hastmon_part::server::listening::{Expected, NonlocalBind};
use hastmon_part::server::marks::{self, failed};
use hastmon_part::server::role_signal::RoleSignal;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Approval, Report};
use hastmon_sys::account::Account;
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::poll;
use hastmon_sys::program::{last_lines, now};
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::client::{Client, DETACH, Error};
use super::settings::{RedisLine, Settings, WITHOUT_FILES, quote, split};
use super::storage::Storage;
use super::unit;

/// The file with the server's socket, user, password and replication port.
const ACCESS: &str = "access";
/// The file that exists from before a promotion until the server is known to be read-only again.
pub(super) const PROMOTED: &str = "promoted";
/// The file that exists while a promoted server still delays writes.
pub(super) const BLOCKED: &str = "blocked";
/// The file that exists from the first step of a demotion until its end. The server may delay writes meanwhile.
pub(super) const DEMOTING: &str = "demoting";
/// The file that exists once the server has had its one chance to obey a `kill`.
pub(super) const HUNG: &str = "hung";
/// The file that exists while a writable server is suspended. Only `start` may resume it.
pub(super) const SUSPENDED: &str = "suspended";
/// The file that exists from the demotion of a server that somebody else promoted, until the replica helper has seen it.
pub(super) const BY_HAND: &str = "promoted-by-hand";
/// The file that exists if the latest server was launched without its data files.
pub(super) const TRIAL: &str = "trial";
/// The file with the latest [`Observation`].
pub(super) const OBSERVED: &str = "observed";
/// The file with the server's [`Storage`].
const STORAGE: &str = "storage";
/// An older observation is from a replica helper that has ended. A running one writes one each second.
const MAX_OBSERVATION_AGE: Duration = Duration::from_secs(3);
/// A server that neither answers nor works for this time hangs. The server reports a script as busy after the same time.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The children of a dead server, which write its data files, exit within this time after SIGKILL.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between two tests of whether a new server listens.
const LISTEN_POLL: Duration = Duration::from_millis(5);

/// The replica helper's knowledge, for the hooks and the next helper. They may be unable to ask the server.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Observation {
    pub(super) at: Duration,
    pub(super) report: Report,
    pub(super) has_spare: bool,
    /// The error of the last query, if the server is busy or frozen. Further connections would only pile up then.
    pub(super) stall: Option<String>,
    /// When the server was last found busy or frozen.
    pub(super) stalled_at: Duration,
    /// A timeout of `status` would only mean that the server is busy, and still within `busy_timeout`.
    pub(super) may_be_busy: bool,
    /// The eviction limits of the last primary. A new helper needs them when that primary is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) primary_limits: Option<(u64, u64)>,
}

pub(super) struct Instance {
    pub(super) line: RedisLine,
    pub(super) server: Server,
    pub(super) resource: String,
    pub(super) directory: PathBuf,
}

impl Instance {
    pub(super) fn new(line: RedisLine, resource: &str, node: &str, launcher: Launcher) -> Self {
        let directory = marks::directory("redis", resource, node);
        Self {
            line,
            server: Server::new(Owner { resource, node, number: 1 }, launcher),
            resource: resource.to_owned(),
            directory,
        }
    }

    pub(super) fn role_signal(&self) -> RoleSignal {
        RoleSignal::new(&self.directory)
    }

    pub(super) fn has(&self, file: &str) -> bool {
        self.directory.join(file).exists()
    }

    pub(super) fn write(&self, file: &str, text: &str) -> Result<(), String> {
        fs::write(self.directory.join(file), text).map_err(failed(&self.directory))
    }

    pub(super) fn read_json<T: DeserializeOwned>(&self, file: &str) -> Option<T> {
        serde_json::from_slice(&files::read(&self.directory.join(file)).ok()?).ok()
    }

    pub(super) fn write_json(&self, file: &str, value: &impl Serialize) -> Result<(), String> {
        let how = Replace { concurrent: true, ..Replace::UNSYNCED };
        let bytes = serde_json::to_vec(value).map_err(io::Error::from);
        bytes.and_then(|bytes| replace_file(&self.directory.join(file), bytes, how)).map_err(failed(&self.directory))
    }

    /// The observation of a replica helper that is running.
    pub(super) fn observation(&self) -> Option<Observation> {
        self.read_json::<Observation>(OBSERVED).filter(|seen| now() < seen.at + MAX_OBSERVATION_AGE)
    }

    /// The user and the files of the latest server. Without a record of one, they are those of the configuration.
    pub(super) fn storage(&self) -> Result<Storage, String> {
        let configured = || {
            let storage = self.configured_storage()?;
            let _ = self.write_json(STORAGE, &storage);
            Ok(storage)
        };
        self.read_json(STORAGE).map_or_else(configured, Ok)
    }

    /// The user and the files of the next server.
    pub(super) fn configured_storage(&self) -> Result<Storage, String> {
        self.line.load().map(|(settings, account)| Storage::new(&settings, account))
    }

    /// Sends the server a signal that ends it.
    pub(super) fn end(&self, signal: Signal, _: Approval) {
        self.server.signal(signal);
    }

    pub(super) fn remove(&self, file: &str) {
        // The file may not exist.
        let _ = fs::remove_file(self.directory.join(file));
    }

    /// Whether a server that does not answer must be taken for a primary.
    pub(super) fn may_be_writable(&self) -> bool {
        self.has(PROMOTED) || !self.has(ACCESS)
    }

    /// The server's socket, hastmon's user and password, and the port for replicas.
    pub(super) fn access(&self) -> io::Result<[String; 4]> {
        split(&fs::read_to_string(self.directory.join(ACCESS))?).try_into().map_err(|_| ErrorKind::InvalidData.into())
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.access().ok().and_then(|[.., port]| port.parse().ok())
    }

    /// Opens a connection on which all commands together may take `within`.
    pub(super) fn connect(&self, within: Duration) -> Result<Client, Error> {
        let (mut client, [user, password]) = self.open(within)?;
        client.call(&["AUTH", &user, &password])?;
        Ok(client)
    }

    /// Logs in as hastmon on another connection.
    pub(super) fn log_in(&self, client: &mut Client) -> Result<(), Error> {
        let [_, user, password, _] = self.access()?;
        client.call(&["AUTH", &user, &password]).map(drop)
    }

    /// Follows a change of the password in the configuration of a server with an ACL file, once the server accepts it.
    pub(super) fn update_login(&self, within: Duration) -> Result<(), String> {
        if files::read_text(&self.directory.join("config")).is_ok_and(|text| text.contains("\nuser ")) {
            // The server was launched with a user for hastmon alone.
            return Ok(());
        }
        let [socket, user, password, port] = self.access().map_err(failed(&self.directory))?;
        let settings = self.line.load()?.0;
        let (new_user, new_password) = settings.login("");
        if settings.takes_users() || (new_user, new_password) == (user.as_str(), password.as_str()) {
            return Ok(());
        }
        let (mut client, _) = self.open(within)?;
        client.call(&["AUTH", new_user, new_password])?;
        // This fails for a user without the rights of an administrator.
        client.call(&["CLIENT", "LIST", "TYPE", "master"])?;
        let text = [socket.as_str(), new_user, new_password, port.as_str()].map(quote).join(" ");
        replace_file(&self.directory.join(ACCESS), text, Replace::UNSYNCED).map_err(failed(&self.directory))
    }

    /// Leaves a demotion on the socket of a suspended server, which reads it when it continues.
    pub(super) fn queue_demotion(&self, within: Duration) -> Result<(), Error> {
        let (mut client, [user, password]) = self.open(within)?;
        Ok(client.send(&["AUTH", &user, &password]).and_then(|()| client.send(DETACH))?)
    }

    /// A new connection, and the user and password for it.
    pub(super) fn open(&self, within: Duration) -> Result<(Client, [String; 2]), Error> {
        // The socket may be on a disk that hangs.
        if within.is_zero() {
            return Err(Error::Io(ErrorKind::WouldBlock.into()));
        }
        let [socket, user, password, _] = self.access()?;
        let deadline = now() + within;
        let stream = self.storage().and_then(|storage| storage.act(|| Ok(files::connect(&socket))));
        Ok((Client::new(stream.map_err(io::Error::other)??, deadline)?, [user, password]))
    }

    /// Launches the server as a replica of nothing. Its configuration has passwords, so it is passed as its input.
    pub(super) fn launch(&self, setup: &ReplicaSetup, is_trial: bool) -> Result<Child, String> {
        let ((settings, account), program) = (self.line.load()?, self.line.program()?);
        self.line.stopped_units()?.iter().try_for_each(|unit| unit::keep_off(unit, &setup.resource))?;
        self.server.kill(CLEANUP_TIMEOUT)?;
        for file in ["pidfile", "unixsocket"].into_iter().filter_map(|name| settings.path(name)) {
            create_runtime_directory(&file, &settings, &account)
                .map_err(|error| format!("{}: {error}", file.display()))?;
        }
        let random = hastmon_sys::random::token().map_err(|error| format!("cannot create a password: {error}"))?;
        let (user, password) = settings.login(&random);
        let parent = self.directory.parent().map_or(Ok(()), fs::create_dir_all);
        let created = parent.and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(&self.directory));
        created.map_err(failed(&self.directory))?;
        self.write(ACCESS, &[&settings.socket(), user, password, &settings.port().to_string()].map(quote).join(" "))?;
        let mut text = settings.launch_text(&self.line.config, &random, setup.password.as_deref());
        let added = settings.missing_addresses(&Expected::of(setup));
        text += &settings.bind_line(&added);
        if is_trial {
            text += WITHOUT_FILES;
            self.write(TRIAL, "")?;
        } else {
            files::remove(&self.directory.join(TRIAL)).map_err(failed(&self.directory))?;
        }
        self.write("config", &text)?;
        self.write_json(STORAGE, &Storage::new(&settings, account.clone()))?;
        [PROMOTED, BLOCKED, DEMOTING, SUSPENDED, BY_HAND, OBSERVED].iter().for_each(|file| self.remove(file));
        let input = File::open(self.directory.join("config")).map_err(failed(&self.directory))?;
        let _permit = NonlocalBind::allow(&added);
        let mut child =
            self.server.launch(&[program, "-".to_owned()], Some(&account), |command| _ = command.stdin(input))?;
        if !added.is_empty() {
            // The server opens its Unix socket after its ports, and before it loads any data.
            let is_over = || !matches!(child.try_wait(), Ok(None)) || self.open(CLEANUP_TIMEOUT).is_ok();
            poll::until(now() + HUNG_AFTER, LISTEN_POLL, is_over);
        }
        Ok(child)
    }

    /// The last messages of a server that has exited, without the quoted configuration line, which may have a password.
    pub(super) fn last_messages(&self) -> String {
        let text = self.server.last_text();
        let output = last_lines(&text);
        if let Some(error) = configuration_error(&text) {
            return error;
        }
        // The server prints these lines even if it has a log file.
        let is_routine =
            output.is_empty() || output.ends_with("config from stdin") || text.contains("Checking RDB file");
        let text = if is_routine { self.log_tail().unwrap_or(text) } else { text };
        last_errors(&text).unwrap_or_else(|| "no output".to_owned())
    }

    fn log_tail(&self) -> Option<String> {
        let (settings, account) = self.line.load().ok()?;
        let path = settings.path("logfile")?;
        account.act(|| Ok(files::tail(&path, 0))).ok()
    }
}

/// The server's complaint about a line of its configuration, without that line, which may have a password.
pub(super) fn configuration_error(output: &str) -> Option<String> {
    let output = last_lines(output);
    let (before, line) = output.split_once(">>> ")?;
    Some(format!("{before}{}", line.rsplit_once("'; ").map_or("", |(_, after)| after)))
}

/// The errors at the end of a server's log, or else its last lines.
pub(super) fn last_errors(log: &str) -> Option<String> {
    // Each entry begins with a process ID. The report on a damaged snapshot follows the error without one.
    let entries = log.lines().rev().filter(|line| line.starts_with(|first: char| first.is_ascii_digit()));
    // `#` marks errors, and also advice on tuning the host. The last error often only says that the server gives up.
    let errors = entries.map_while(|line| Some(line.split_once(" # ")?.1));
    let is_error =
        |text: &&str| !["WARNING", "Server initialized", "Reading config"].iter().any(|word| text.starts_with(word));
    let mut errors: Vec<&str> = errors.take_while(is_error).take(2).collect();
    errors.reverse();
    Some(last_lines(&if errors.is_empty() { log.to_owned() } else { errors.join("\n") }))
        .filter(|text| !text.is_empty())
}

/// Creates the directory of a file like /run/redis/redis.sock, as the distribution's unit would.
fn create_runtime_directory(file: &Path, settings: &Settings, account: &Account) -> io::Result<()> {
    let is_in_run = |path: &Path| ["/run", "/var/run"].iter().any(|run| path.parent() == Some(Path::new(run)));
    let Some(directory) = file.parent().filter(|path| is_in_run(path) && !path.exists()) else { return Ok(()) };
    // The server's user must not be able to obtain a directory that root trusts, such as /run/tmpfiles.d.
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    if settings.is_user_owned && name != account.name && !["redis", "valkey"].iter().any(|word| name.contains(word)) {
        // The server runs without its pidfile.
        let advice = "create its directory, or use one with redis or valkey in its name";
        return if file == Path::new(&settings.socket()) { Err(io::Error::other(advice)) } else { Ok(()) };
    }
    fs::create_dir(directory)?;
    lchown(directory, Some(account.uid), Some(account.gid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_quoted_without_the_notices_before_it_or_the_report_after_it() {
        let log = "7:S 00:45:14.491 * RDB age 3 seconds\n7:S 00:45:14.491 # Short read or OOM loading DB.\n\
                   [offset 0] Checking RDB file dump.rdb\n[info] 2 keys read\n";
        assert_eq!(last_errors(log).unwrap(), "Short read or OOM loading DB");
        assert_eq!(last_errors("redis-server: not found\n").unwrap(), "redis-server: not found");
        assert_eq!(last_errors("\n"), None);
    }

    #[test]
    fn observation_of_9f09a7a0_keeps_its_fields() {
        let old = r#"{"at":{"secs":9,"nanos":5},"report":{"state":"streaming"},"has_spare":true,"stall":"why",
            "stalled_at":{"secs":8,"nanos":5},"may_be_busy":true,"primary_limits":[1000,2000]}"#;
        hastmon_testing::golden::assert_kept(
            old,
            &serde_json::json!(serde_json::from_str::<Observation>(old).unwrap()),
        );
    }
}
