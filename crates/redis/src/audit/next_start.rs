//! Tests whether the server would start with its present configuration. A second server starts on other ports and
//! without the data files, and is killed once it has shown whether other hosts could use it.

use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use hastmon_part::server::audit::{
    Handshake, Inputs, NextStart, START_TIMEOUT, TRY_TIMEOUT, connect_through, free_port, not_listening,
};
use hastmon_part::server::listening::Expected;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Check, FailedCheck};
use hastmon_sys::account::Account;
use hastmon_sys::program::now;
use hastmon_sys::{files, poll};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use crate::client::{Client, Error};
use crate::instance::{Instance, configuration_error, last_errors};
use crate::settings::{Settings, WITHOUT_FILES, quote};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) fn test(instance: &Instance, setup: &ReplicaSetup, last: &mut NextStart) -> Option<FailedCheck> {
    // On other systems, acting as the server's user would affect all threads.
    if !cfg!(target_os = "linux") || !last.is_due() {
        return None;
    }
    let loaded = instance.line.load().and_then(|loaded| Ok((loaded, instance.line.program()?)));
    let ((settings, account), program) = match loaded {
        Ok(loaded) => loaded,
        Err(why) => return last.test(Inputs::default(), || Ok(Some(why))),
    };
    let paths = settings.named_files().chain(settings.files.clone()).chain([program.clone().into()]).collect();
    let test = || account.act(|| start((&instance.line.config, &settings), (&program, &account), setup));
    last.test(Inputs { paths, listed: Vec::new() }, test)
}

/// Whether the next server would load append-only files, although the running one writes none.
pub(super) fn outdated_log(instance: &Instance) -> Option<FailedCheck> {
    let text =
        "it would load old data or none, because only its file has appendonly yes: run CONFIG SET appendonly yes";
    instance.configured_storage().ok()?.has_log.then(|| FailedCheck::new(Check::Start, "appendonly", text))
}

/// Returns the error of a server that exits, or that other hosts cannot use.
fn start(
    (config, settings): (&str, &Settings),
    (program, account): (&str, &Account),
    setup: &ReplicaSetup,
) -> Result<Option<String>, String> {
    if let Some(log) = settings.path("logfile").filter(|log| !can_write(log)) {
        return Ok(Some(format!("it cannot write to its logfile {}", log.display())));
    }
    let socket = Path::new(&settings.socket()).with_file_name(format!("hm{}.test", settings.port()));
    let random = hastmon_sys::random::token().map_err(|error| format!("cannot create a password: {error}"))?;
    let mut text = settings.launch_text(config, &random, None) + WITHOUT_FILES;
    let added = settings.missing_addresses(&Expected::of(setup));
    text += &settings.bind_line(&added);
    text +=
        &format!("unixsocket {}\npidfile \"\"\nlogfile \"\"\nsyslog-enabled no\n", quote(&socket.to_string_lossy()));
    let other_port = |name, default| (settings.get(name).unwrap_or(default) != "0").then(free_port).transpose();
    let (port, tls_port) = (other_port("port", "6379")?, other_port("tls-port", "0")?);
    text.extend(port.map(|port| format!("port {port}\n")));
    text.extend(tls_port.map(|port| format!("tls-port {port}\n")));
    let mut command = account.command(Path::new(program));
    let spawned = command.arg("-").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut server = spawned.map_err(|error| format!("cannot run {program}: {error}"))?;
    // A server that exits without reading this gives its reason below.
    let _ = server.stdin.take().map(|mut input| input.write_all(text.as_bytes()));
    let until = now() + START_TIMEOUT;
    let attempt = || match server.try_wait() {
        Ok(None) if answers(&socket, until) => Ok(true),
        Ok(None) => Err(format!("it takes over {START_TIMEOUT:?}")),
        Ok(Some(_)) | Err(_) => Ok(false),
    };
    let outcome = poll::repeat(until, POLL_INTERVAL, attempt, Result::is_ok);
    let obstacle = if outcome == Ok(true) { why_unusable(setup, &added, port, tls_port) } else { None };
    // The server may have exited.
    let _ = server.kill();
    let output = server.wait_with_output().map_err(|error| error.to_string())?;
    files::remove(&socket).map_err(|error| format!("cannot remove {}: {error}", socket.display()))?;
    let output = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let reason = || configuration_error(&output).or_else(|| last_errors(&output)).unwrap_or("it exits".to_owned());
    Ok(if outcome? { obstacle } else { Some(reason()) })
}

/// Why the server on these ports would not serve other hosts. Only the real server can listen on all `added` addresses.
fn why_unusable(setup: &ReplicaSetup, added: &[IpAddr], port: Option<u16>, tls_port: Option<u16>) -> Option<String> {
    if let Some(address) = not_listening(&setup.addresses, port.or(tls_port)?).find(|ip| !added.contains(ip)) {
        return Some(format!("nothing would listen on {address}: set requirepass"));
    }
    // A name is not looked up, because that can take long.
    let mut addresses = setup.own_hosts.iter().filter_map(|host| host.parse().ok()).chain(setup.addresses.clone());
    let stream = addresses.find_map(|address| connect_through(address, port?, Handshake::Whole).ok()?)?;
    let reply = Client::new(stream, now() + TRY_TIMEOUT).ok()?.call(&["PING"]);
    let text = "its protected mode would refuse all other hosts: set requirepass, or protected-mode no";
    reply.is_err_and(|error| error.is_protected()).then(|| text.to_owned())
}

/// The server listens before it loads its modules and users, and replies only afterwards.
fn answers(socket: &Path, until: Duration) -> bool {
    let client = files::connect(socket).and_then(|stream| Client::new(stream, until));
    client.is_ok_and(|mut client| !matches!(client.call(&["PING"]), Err(Error::Io(_))))
}

fn can_write(file: &Path) -> bool {
    let path = if file.exists() { Some(file) } else { file.parent() };
    path.is_some_and(|path| accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS).is_ok())
}
