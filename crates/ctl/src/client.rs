//! hastmonctl's client for the daemon's control socket, and helpers for output and confirmation prompts.

mod pending;

use std::io::{self, BufRead as _, IsTerminal as _, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use hastmon_cluster::call::{CallError, DENIED, Relay};
use hastmon_core::config::{Config, DEFAULT_CONTROL};
use hastmon_core::types::ErrorCode;
use hastmon_core::wire::MissingField;
use hastmon_core::wire::frame::{self, CONTROL_LIMIT, HEADER_SIZE, Header, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{AboutReply, Entry, Reply, ResourceStatus, StatusReply};
use hastmon_core::wire::request::{Request, Via};
use hastmon_host::cluster::peer::Peer;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::history::since;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::{clock, sysexits};
use tokio::task::LocalSet;

use crate::cli::CtlArgs;
use crate::upgrade::service::how_to_start;
use crate::waiting::Wait;

/// A daemon that has not replied within this time is stuck, because it never blocks.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A shorter timeout for `About`, because commands such as `history` also work without a daemon.
const ABOUT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a dead daemon to be restarted. The service manager or the fork server restarts it within a
/// second, and it needs a moment before it replies. A longer silent wait would annoy the user.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between connection attempts while waiting for a restart.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of sockets tried from a configuration with errors. Each hanging daemon costs a timeout.
const MAX_SOCKETS_TRIED: usize = 16;

/// Why a hastmonctl command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("Cannot reach hastmon on its control socket {}: {why}", path.display())]
    Unreachable { path: PathBuf, why: String },
    #[error("hastmon does not answer on its control socket {}: {why}", path.display())]
    NoAnswer { path: PathBuf, why: String },
    #[error("hastmon exited before reading the request on its control socket {}", path.display())]
    Unread { path: PathBuf },
    #[error("{0:?} is not a valid time; use {forms}", forms = since::FORMS)]
    InvalidTime(String),
    #[error("Cannot read the history in {}: {source}. It is in the state directory of the daemon (statedir, or -s)", path.display())]
    History { path: PathBuf, source: io::Error },
    #[error(
        "watch needs a terminal that can move its cursor, as standard input and output. Without one: hastmonctl status, hastmonctl history -f"
    )]
    NoTerminal,
    #[error(
        "{} already exists and was not changed. To check it: hastmonctl check. To write a different file: hastmonctl setup -c FILE", path.display()
    )]
    Exists { path: PathBuf },
    #[error(
        "no hosts are named, and there is no terminal to ask on: hastmonctl setup a=192.0.2.1 b=192.0.2.2 --witness w=192.0.2.3"
    )]
    NoHosts,
    #[error(
        "No shorter form was found that means the same. Nothing was written. This is a fault of hastmon: please report it."
    )]
    NotEquivalent,
    #[error("{} is the input file and would lose its comments: write to a different file, review that, then move it into place", path.display())]
    SameFile { path: PathBuf },
    #[error("Cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    System(#[from] io::Error),
}

impl ControlError {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Load(error) => error.exit_code(),
            Self::Exists { .. } | Self::SameFile { .. } | Self::Refused(_) => sysexits::REFUSED,
            Self::InvalidTime(_) | Self::NoTerminal | Self::NoHosts => sysexits::USAGE,
            Self::Call(CallError::TooOld(_) | CallError::Refused(_)) => sysexits::REFUSED,
            Self::Call(CallError::Unreachable(_) | CallError::Lost(_)) => sysexits::OSERR,
            Self::NotEquivalent => sysexits::SOFTWARE,
            Self::Write { .. } => sysexits::CANTCREAT,
            Self::History { .. } => sysexits::NOINPUT,
            Self::Unreachable { .. } | Self::NoAnswer { .. } | Self::Unread { .. } | Self::System(_) => sysexits::OSERR,
        }
    }
}

/// The options that start the daemon this process talks to. Set once at startup and used only in messages.
pub(super) static OPTIONS: OnceLock<String> = OnceLock::new();

/// The state directory of the running daemon, which may differ from the configured one. Without a daemon, the
/// configured one. `control` overrides the configured control socket.
///
/// # Errors
/// If no daemon replies and the configuration cannot be loaded.
pub(crate) fn statedir(control: Option<&Path>, config: Result<Config, LoadError>) -> Result<PathBuf, LoadError> {
    let of_file = config.as_ref().ok().map(|config| Path::new(&config.control));
    let default = config.is_err().then_some(Path::new(DEFAULT_CONTROL));
    match control.or(of_file).or(default).and_then(about) {
        Some(about) => Ok(about.statedir.into()),
        None => Ok(config?.statedir.into()),
    }
}

/// The state directory when the configuration has errors, summarized in `summary`. Without a running daemon, it is
/// guessed from the file and a warning is logged.
///
/// # Errors
/// If the file cannot be read.
pub(crate) fn statedir_despite_errors(args: &CtlArgs, summary: &str) -> Result<PathBuf, LoadError> {
    let control = args.control.clone().or_else(|| find_running_daemon(args));
    if let Some(about) = control.as_deref().and_then(about) {
        return Ok(about.statedir.into());
    }
    let statedir = ConfigSource::new(&args.common)?.statedir()?;
    log::warn!(
        "{summary}. No daemon answers, so the state directory is taken to be {statedir}; to name another one: -s DIR"
    );
    Ok(statedir.into())
}

/// The daemon's information about itself, or `None` if no daemon replies.
pub(crate) fn about(control: &Path) -> Option<AboutReply> {
    read_reply(send(control, &Request::About, Some(ABOUT_TIMEOUT)), control, AboutReply::decode).ok()
}

/// Queries the status of resources without waiting for a restart, for callers that can work without a daemon.
pub(crate) fn status(control: &Path, names: &[String]) -> Result<Vec<Entry<ResourceStatus>>, String> {
    entries_of(status_now(control, names, StatusReply::decode))
}

/// Requests the status without waiting for a daemon that is being restarted.
pub(crate) fn status_now<T>(
    control: &Path,
    names: &[String],
    decode: fn(&List) -> Result<T, MissingField>,
) -> Result<T, ControlError> {
    let (request, _wait) = (Request::Status { resources: names.to_vec() }, pending::wait_for_daemon(None));
    read_reply(send(control, &request, Some(REPLY_TIMEOUT)), control, decode)
}

pub(crate) fn entries_of(reply: Result<StatusReply, ControlError>) -> Result<Vec<Entry<ResourceStatus>>, String> {
    match reply.map_err(|error| error.to_string())? {
        Reply::Entries(entries) => Ok(entries),
        Reply::Failed(error) => Err(format!("Received error {error} from hastmon.")),
    }
}

pub(crate) fn control_path(args: &CtlArgs) -> Result<PathBuf, ControlError> {
    match &args.control {
        Some(path) => Ok(path.clone()),
        None => Ok(ConfigSource::new(&args.common)?.load()?.control.into()),
    }
}

/// The control socket of the running daemon. Errors in the configuration file are only a warning if a daemon is found.
pub(crate) fn control_in_use(args: &CtlArgs) -> Result<PathBuf, ControlError> {
    match control_path(args) {
        Err(ControlError::Load(LoadError::Invalid { summary, report })) => match find_running_daemon(args) {
            // This user may be unable to read an included file or the `secret_file`.
            Some(found) if is_of_another_user(&found) => Ok(found),
            Some(found) => {
                log::warn!("The file has errors. The daemon keeps its previous configuration. Next: hastmonctl check");
                Ok(found)
            }
            None => Err(LoadError::Invalid { summary, report: report + &no_daemon_advice() }.into()),
        },
        // Members of `control_group` need not be able to read the configuration.
        Err(ControlError::Load(error)) if error.is_denied() && args.common.config.is_none() => {
            Ok(DEFAULT_CONTROL.into())
        }
        found => found,
    }
}

/// Whether this user is neither root nor the owner of the control socket.
pub(crate) fn is_of_another_user(control: &Path) -> bool {
    let user = rustix::process::geteuid();
    !user.is_root() && rustix::fs::stat(control).is_ok_and(|socket| socket.st_uid != user.as_raw())
}

/// Advice shown below the configuration errors when no daemon was found. A daemon may be running on a socket that the
/// file does not name.
fn no_daemon_advice() -> String {
    format!(
        "No hastmon answers on the configured control socket or on {DEFAULT_CONTROL}, and these errors prevent it from starting.\n\
         If one runs with another control socket, it keeps its previous configuration. To reach it, pass --control PATH\n"
    )
}

/// Finds this node's running daemon: on a socket that the file seems to name, or else on the default socket.
pub(crate) fn find_running_daemon(args: &CtlArgs) -> Option<PathBuf> {
    let source = ConfigSource::new(&args.common).ok()?;
    let is_ours = |path: &String| about(Path::new(path)).is_some_and(|about| about.identity.0 == source.node());
    let named = source.control_sockets().unwrap_or_default().into_iter().take(MAX_SOCKETS_TRIED).find(is_ours);
    let default = || Some(DEFAULT_CONTROL.to_string()).filter(|path| about(Path::new(path)).is_some());
    named.or_else(default).map(PathBuf::from)
}

/// Writes to stdout. A closed pipe, as in `hastmonctl status | head -1`, is not an error.
pub(crate) fn print(text: &str) -> Result<(), ControlError> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Prints the result of a successful command and returns its exit code.
pub(crate) fn done(text: &str) -> Result<u8, ControlError> {
    print(text).map(|()| sysexits::OK)
}

/// Prints a warning and asks the operator to type yes. Returns `false` if there is no terminal.
///
/// # Errors
/// If the terminal cannot be read.
pub(crate) fn confirm(warning: &str, condition: &str, action: &str) -> io::Result<bool> {
    eprint!("{warning}");
    if !io::stdin().is_terminal() {
        log::error!("Nothing was done: there is no terminal to ask on. If {condition}, add --yes.");
        return Ok(false);
    }
    eprint!("Type yes to {action}\n> ");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    let confirmed = answer.trim() == "yes";
    if !confirmed {
        log::error!("Nothing was done.");
    }
    Ok(confirmed)
}

/// Sends a request that the daemon answers at once, and returns the reply.
pub(crate) fn query<T>(
    path: &Path,
    request: &Request,
    decode: fn(&List) -> Result<T, MissingField>,
) -> Result<T, ControlError> {
    query_within(path, request, decode, Some(REPLY_TIMEOUT))
}

/// Sends a request with a custom reply timeout. Waits for a daemon that is being restarted.
pub(crate) fn query_within<T>(
    path: &Path,
    request: &Request,
    decode: fn(&List) -> Result<T, MissingField>,
    timeout: Option<Duration>,
) -> Result<T, ControlError> {
    let _wait = pending::wait_for(path, None, request);
    exchange(path, &request.encode(Via::ControlSocket), decode, timeout)
}

/// Sends a call or an encoded request to the local daemon, or through it to the daemon of `node`.
pub(crate) fn call(control: &Path, node: Option<&str>, message: &List, timeout: Duration) -> Result<List, CallError> {
    let _wait = match Request::decode(message) {
        Ok(request) => pending::wait_for(control, node, &request),
        Err(_) => pending::wait_for_daemon(node),
    };
    let relay = node.map(|to| Relay { to: to.to_string(), by: operator(), timeout, message: message.clone() }.encode());
    // The daemon enforces the timeout of a relayed request, once for connecting and once for the reply.
    let timeout = relay.is_none().then_some(timeout);
    let reply = exchange(control, relay.as_ref().unwrap_or(message), |reply| Ok(reply.clone()), timeout);
    let reply = reply.map_err(|error| match error {
        ControlError::NoAnswer { .. } => CallError::Lost(error.to_string()),
        ControlError::Refused(why) => CallError::Refused(why),
        _ => CallError::Unreachable(error.to_string()),
    })?;
    match CallError::decode(&reply) {
        Some(error) => Err(error),
        None if reply.i16("error") == Some(ErrorCode::NotImplemented.to_wire()) => Err(CallError::too_old("this node")),
        None => Ok(reply),
    }
}

/// Sends a call or an encoded request to another node without the local daemon.
pub(crate) fn call_directly(peer: &Peer, message: &List, timeout: Duration) -> Result<List, CallError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| CallError::Unreachable(format!("{} cannot be called: {error}", peer.name)))?;
    LocalSet::new().block_on(&runtime, async { peer.call(&Resolver::new(), &operator(), message, timeout).await })
}

fn exchange<T>(
    path: &Path,
    request: &List,
    decode: fn(&List) -> Result<T, MissingField>,
    timeout: Option<Duration>,
) -> Result<T, ControlError> {
    let began = clock::now();
    loop {
        let wait = RESTART_TIMEOUT.saturating_sub(clock::now().since(began));
        let stream = write_request(connect(path, wait)?, path, request, timeout.or(Some(REPLY_TIMEOUT)));
        match read_reply(
            stream.map(|stream| Awaited { stream, probe: timeout.is_none().then_some(path) }),
            path,
            decode,
        ) {
            // The daemon died before it read the request, so it is safe to retry.
            Err(ControlError::Unread { .. }) if clock::now().since(began) < RESTART_TIMEOUT => {}
            reply => return reply,
        }
    }
}

/// The connection on which a reply will arrive.
struct Awaited<'a> {
    stream: UnixStream,
    /// For a wait without a limit: the control socket. The wait lasts while the daemon answers other requests there.
    probe: Option<&'a Path>,
}

impl Read for Awaited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_stuck = |path| {
            let about = read_reply(send(path, &Request::About, Some(REPLY_TIMEOUT)), path, AboutReply::decode);
            matches!(about, Err(ControlError::NoAnswer { .. }))
        };
        loop {
            match (self.stream.read(buffer), self.probe) {
                (Err(error), Some(path)) if error.kind() == io::ErrorKind::WouldBlock && !is_stuck(path) => {}
                (result, _) => return result,
            }
        }
    }
}

fn read_reply<T>(
    stream: Result<impl Read, ControlError>,
    path: &Path,
    decode: fn(&List) -> Result<T, MissingField>,
) -> Result<T, ControlError> {
    let no_answer = |why: String| ControlError::NoAnswer { path: path.into(), why };
    let reply = receive(&mut stream?).map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionReset => ControlError::Unread { path: path.into() },
        _ => no_answer(describe_error(&error)),
    })?;
    reply.str(DENIED).map_or(Ok(()), |why| Err(ControlError::Refused(why.to_string())))?;
    decode(&reply).map_err(|error| no_answer(error.to_string()))
}

/// Asks the daemon to exit and waits for that. Returns `false` if it replies instead of exiting.
pub(crate) fn end_daemon(path: &Path, request: &Request, time: Duration) -> Result<bool, ControlError> {
    let mut stream = send(path, request, Some(time))?;
    let _wait = Wait::new("hastmon on this host has not exited yet");
    match stream.read(&mut [0]) {
        Ok(count) => Ok(count == 0),
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(true),
        Err(error) => Err(ControlError::NoAnswer { path: path.into(), why: describe_error(&error) }),
    }
}

/// Connects and sends a request, without waiting for a restart.
fn send(path: &Path, request: &Request, timeout: Option<Duration>) -> Result<UnixStream, ControlError> {
    write_request(connect(path, Duration::ZERO)?, path, &request.encode(Via::ControlSocket), timeout)
}

/// Connects to the daemon. Retries for up to `wait` if it has died, meaning that its socket exists but nobody
/// listens.
fn connect(path: &Path, wait: Duration) -> Result<UnixStream, ControlError> {
    let began = clock::now();
    let mut has_died = false;
    loop {
        let source = match UnixStream::connect(path) {
            Ok(stream) => {
                if has_died {
                    log::warn!("hastmon died and was restarted automatically. More: hastmonctl history");
                }
                return Ok(stream);
            }
            Err(error) => error,
        };
        has_died |= source.kind() == io::ErrorKind::ConnectionRefused;
        if !has_died || clock::now().since(began) >= wait {
            let why = why_unreachable(&source, || how_to_start(OPTIONS.get().map_or("", String::as_str), path));
            return Err(ControlError::Unreachable { path: path.into(), why });
        }
        crate::sleep(RETRY_INTERVAL);
    }
}

fn write_request(
    mut stream: UnixStream,
    path: &Path,
    request: &List,
    timeout: Option<Duration>,
) -> Result<UnixStream, ControlError> {
    let no_answer = |why: String| ControlError::NoAnswer { path: path.into(), why };
    stream.set_read_timeout(timeout)?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    let message = frame::encode(Version::V0, request, CONTROL_LIMIT);
    let message = message.map_err(|error| no_answer(error.to_string()))?;
    stream.write_all(&message).map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => ControlError::Unread { path: path.into() },
        _ => no_answer(describe_error(&error)),
    })?;
    Ok(stream)
}

/// Explains a connection error and what to do about it. A killed daemon leaves its socket behind.
fn why_unreachable(error: &io::Error, how_to_start: impl Fn() -> String) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "only the socket's owner may connect: become root, or the user that hastmon runs as. For monitoring, see control_group in hastmon.conf(5)".to_string()
        }
        io::ErrorKind::ConnectionRefused => format!(
            "hastmon has died. Each resource here keeps running until its lease ends and is then stopped, unless it is paused. If its worker was killed as well, nothing stops the resource, and another node may run it too. Start hastmon: {}",
            how_to_start()
        ),
        io::ErrorKind::NotFound => format!(
            "the socket does not exist, so hastmon does not run, or uses a different configuration (-c) or node (-n). Start it with: {}",
            how_to_start()
        ),
        _ => hastmon_host::net::describe_io_error(error),
    }
}

fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => format!("no reply within {REPLY_TIMEOUT:?}"),
        io::ErrorKind::UnexpectedEof => {
            "it closed the connection, perhaps for a restart. The request may still be in progress: see hastmonctl status"
                .to_string()
        }
        _ => error.to_string(),
    }
}

fn receive(stream: &mut impl Read) -> io::Result<List> {
    let mut header = [0; HEADER_SIZE];
    stream.read_exact(&mut header)?;
    let header = Header::decode(header, &[Version::V0], CONTROL_LIMIT).map_err(io::Error::other)?;
    let mut body = vec![0; header.size];
    stream.read_exact(&mut body)?;
    List::decode(&body).map_err(io::Error::other)
}

/// The operator's user name, as far as it is known. For display only.
pub(crate) fn operator() -> String {
    let name = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    name.unwrap_or_else(|| match rustix::process::getuid().as_raw() {
        0 => "root".to_string(),
        uid => format!("uid {uid}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_waits_for_a_dead_daemon_but_not_for_a_missing_socket() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control");
        // This would hang if a missing socket were waited for.
        assert!(connect(&path, Duration::MAX).is_err());
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        // Another test's child process may hold a copy of the listener between its fork and exec.
        while connect(&path, Duration::ZERO).is_ok() {}
        std::thread::scope(|scope| {
            let asks = scope.spawn(|| connect(&path, Duration::from_secs(3600)).is_ok());
            let next = directory.path().join("next");
            let listener = std::os::unix::net::UnixListener::bind(&next).unwrap();
            std::fs::rename(&next, &path).unwrap();
            assert!(asks.join().unwrap());
            drop(listener);
        });
    }

    mod slow {
        use super::*;

        #[test]
        fn wait_without_a_limit_ends_if_the_daemon_is_frozen() {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("control");
            let _listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
            let reply = exchange(&path, &Request::About.encode(Via::ControlSocket), AboutReply::decode, None);
            assert!(matches!(reply, Err(ControlError::NoAnswer { .. })));
        }
    }

    #[test]
    fn unreachable_message_explains_the_lease_and_how_to_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control");
        let why = |path: &Path| why_unreachable(&UnixStream::connect(path).unwrap_err(), || "hastmon -c x -n a".into());
        let never = why(&path);
        assert!(never.contains("does not run") && never.ends_with(": hastmon -c x -n a"), "{never}");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let killed = why(&path);
        assert!(killed.contains("until its lease ends") && killed.ends_with(": hastmon -c x -n a"), "{killed}");
        assert_eq!(how_to_start(" -c x -n a", Path::new("/nowhere")), "hastmon -c x -n a");
    }
}
