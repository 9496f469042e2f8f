//! The server on this node, and the files under /run through which the hooks and the replica helper share it. They
//! describe the server as it was launched, so a later edit of its configuration does not lock hastmon out.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use rustix::fs::{FlockOperation, OFlags, flock};

use super::client::{Client, Error};
use super::settings::{RedisLine, Settings, quote, split};
use crate::names::{file_name, resource_directory, run_directory};
use crate::process::{Account, Launcher, Owner, Server};
use crate::program::{last_lines, now};
use crate::replica::ReplicaSetup;
use crate::unit;

/// The file with the server's socket, user, password and replication port.
const ACCESS: &str = "access";
/// The file that exists from before a promotion until the server is known to be read-only again.
pub(super) const PROMOTED: &str = "promoted";
/// The file that exists while a promoted server still delays writes.
pub(super) const BLOCKED: &str = "blocked";
/// The file that exists once the server is known to hang, or has had its one chance to obey a `kill`.
pub(super) const HUNG: &str = "hung";
/// The children of a dead server, which write its data files, exit within this time after SIGKILL.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of bytes read from the end of the server's log for an error message.
const LOG_TAIL: usize = 600;

pub(super) struct Instance {
    pub(super) line: RedisLine,
    pub(super) server: Server,
    directory: PathBuf,
}

impl Instance {
    pub(super) fn new(line: RedisLine, resource: &str, node: &str, launcher: Launcher) -> Self {
        let directory = resource_directory(run_directory(), resource).join(format!("redis@{}", file_name(node)));
        Self { line, server: Server::new(Owner { resource, node, number: 1 }, launcher), directory }
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("{}: {error}", self.directory.display())
    }

    pub(super) fn has(&self, file: &str) -> bool {
        self.directory.join(file).exists()
    }

    pub(super) fn write(&self, file: &str, text: &str) -> Result<(), String> {
        fs::write(self.directory.join(file), text).map_err(|error| self.failed(&error))
    }

    pub(super) fn remove(&self, file: &str) {
        // The file may not exist.
        let _ = fs::remove_file(self.directory.join(file));
    }

    /// Whether a server that does not answer must be taken for a primary.
    pub(super) fn may_be_writable(&self) -> bool {
        self.has(PROMOTED) || !self.has(ACCESS)
    }

    /// Keeps a promotion and a change of the upstream apart, until the file is closed.
    pub(super) fn lock(&self) -> Result<File, String> {
        let file = File::open(&self.directory).map_err(|error| self.failed(&error))?;
        flock(&file, FlockOperation::LockExclusive).map_err(|error| self.failed(&error.into()))?;
        Ok(file)
    }

    fn access(&self) -> io::Result<[String; 4]> {
        split(&fs::read_to_string(self.directory.join(ACCESS))?).try_into().map_err(|_| ErrorKind::InvalidData.into())
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.access().ok().and_then(|[.., port]| port.parse().ok())
    }

    /// Opens a connection on which all commands together may take `within`.
    pub(super) fn connect(&self, within: Duration) -> Result<Client, Error> {
        let [socket, user, password, _] = self.access()?;
        let mut client = Client::connect(&socket, now() + within)?;
        client.call(&["AUTH", &user, &password])?;
        Ok(client)
    }

    /// Launches the server as a replica of nothing. Its configuration has passwords, so it is passed as its input.
    pub(super) fn launch(&self, setup: &ReplicaSetup) -> Result<Child, String> {
        let settings = Settings::read(&self.line.config)?;
        let (program, account) = (self.line.program()?, self.line.account(&settings)?);
        self.line.stopped_units()?.iter().try_for_each(|unit| unit::keep_off(unit, &setup.resource))?;
        self.server.kill(CLEANUP_TIMEOUT)?;
        for file in ["pidfile", "unixsocket"].into_iter().filter_map(|name| settings.path(name)) {
            create_runtime_directory(&file, &account).map_err(|error| format!("{}: {error}", file.display()))?;
        }
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| format!("cannot create a password: {error}"))?;
        let random = format!("{:032x}", u128::from_le_bytes(random));
        let (user, password) = settings.login(&random);
        let parent = self.directory.parent().map_or(Ok(()), fs::create_dir_all);
        let created = parent.and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(&self.directory));
        created.map_err(|error| self.failed(&error))?;
        self.write(ACCESS, &[&settings.socket(), user, password, &settings.port().to_string()].map(quote).join(" "))?;
        self.write("config", &settings.launch_text(&self.line.config, &random, setup.password.as_deref()))?;
        self.remove(PROMOTED);
        self.remove(BLOCKED);
        let input = File::open(self.directory.join("config")).map_err(|error| self.failed(&error))?;
        self.server.launch(&[program, "-".to_owned()], Some(&account), |command| _ = command.stdin(input))
    }

    /// The last messages of a server that has exited, without the quoted configuration line, which may have a password.
    pub(super) fn last_messages(&self) -> String {
        let output = self.server.last_output();
        match output.split_once(">>> ") {
            Some((before, line)) => format!("{before}{}", line.rsplit_once("'; ").map_or("", |(_, after)| after)),
            None if output.is_empty() => self.log_tail().unwrap_or_else(|| "no output".to_owned()),
            None => output,
        }
    }

    fn log_tail(&self) -> Option<String> {
        let settings = Settings::read(&self.line.config).ok()?;
        let (path, account) = (settings.path("logfile")?, self.line.account(&settings).ok()?);
        let file = File::options().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path).ok()?;
        let length = file.metadata().ok().filter(|file| file.uid() == account.uid)?.len();
        let mut tail = [0; LOG_TAIL];
        let read = file.read_at(&mut tail, length.saturating_sub(LOG_TAIL as u64)).ok()?;
        Some(last_lines(String::from_utf8_lossy(tail.get(..read)?).lines().last()?))
    }
}

/// Creates the directory of a file like /run/redis/redis.sock, as the distribution's unit would.
fn create_runtime_directory(file: &Path, account: &Account) -> io::Result<()> {
    let is_in_run = |path: &Path| ["/run", "/var/run"].iter().any(|run| path.parent() == Some(Path::new(run)));
    let Some(directory) = file.parent().filter(|path| is_in_run(path) && !path.exists()) else { return Ok(()) };
    fs::create_dir(directory)?;
    lchown(directory, Some(account.uid), Some(account.gid))
}
