//! Finds programs outside a resource that reach its database through localhost. After a move they reach a read-only
//! standby. The sockets show them for every kind of server, without a login.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use hastmon_core::config::{Part, Resource, word};
use hastmon_host::plugin_of;
use hastmon_sys::proc;
use rustix::process::Pid;

/// hastmon itself connects now and then, to read the server's certificate.
const MIN_CLOSED: usize = 3;

/// One line of `ss -Htxanp`.
struct Socket<'a> {
    state: &'a str,
    /// The address and port of each end, or its inode for a Unix socket.
    local: &'a str,
    peer: &'a str,
    /// A Unix socket has a path at the server's end.
    has_path: bool,
    process: Option<i32>,
}

impl<'a> Socket<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let process = line.rsplit_once(",pid=").and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["tcp", state, _, _, local, peer, ..] => Some(Self { state, local, peer, has_path: false, process }),
            ["u_str", state, _, _, path, local, _, peer, ..] => {
                Some(Self { state, local, peer, has_path: path != "*", process })
            }
            _ => None,
        }
    }
}

fn endpoint(text: &str) -> Option<(IpAddr, &str)> {
    let (ip, port) = text.rsplit_once(':')?;
    Some((ip.trim_matches(['[', ']']).parse::<IpAddr>().ok()?.to_canonical(), port))
}

fn port(text: &str) -> Option<&str> {
    Some(text.rsplit_once(':')?.1)
}

/// The processes at the other end of the server's connections through localhost.
fn local_clients(sockets: &[Socket<'_>], is_server: impl Fn(i32) -> bool) -> BTreeSet<i32> {
    let own: Vec<&Socket<'_>> = sockets.iter().filter(|socket| socket.process.is_some_and(&is_server)).collect();
    let ports: Vec<&str> = own.iter().filter(|it| it.state == "LISTEN").filter_map(|it| port(it.local)).collect();
    let inodes: BTreeSet<&str> = own.iter().filter(|it| it.has_path).map(|it| it.local).collect();
    let leads_there = |socket: &&Socket<'_>| {
        inodes.contains(socket.peer)
            || endpoint(socket.peer).is_some_and(|(ip, port)| ip.is_loopback() && ports.contains(&port))
    };
    sockets.iter().filter(leads_there).filter_map(|socket| socket.process).filter(|pid| !is_server(*pid)).collect()
}

/// The number of connections through localhost that have ended in the last minute. A web application opens one for each
/// request, and so is rarely seen connected.
fn closed_connections(sockets: &[Socket<'_>], is_server: impl Fn(i32) -> bool) -> usize {
    let listeners = sockets.iter().filter(|it| it.state == "LISTEN" && it.process.is_some_and(&is_server));
    let ports = listeners.filter_map(|it| port(it.local));
    let ends: Vec<String> = ports.flat_map(|port| [format!("127.0.0.1:{port}"), format!("[::1]:{port}")]).collect();
    sockets
        .iter()
        .filter(|it| it.state == "TIME-WAIT" && ends.iter().any(|end| end == it.local || end == it.peer))
        .count()
}

fn is_own_program(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("hastmon"))
}

/// `own` are the processes that move with the database.
pub(super) fn warning(resource: &Resource, parts: &[Part], own: &[Pid]) -> Option<String> {
    let database = parts.iter().find(|part| part.properties().start_only_promotes)?;
    // Without an address that moves, clients must already choose among the hosts.
    let address = match resource.exec.floating_addresses().next() {
        Some(address) => address.to_string(),
        None => resource.routes.first().map(|_| "the address of the `route` line".to_owned())?,
    };
    // Only Linux has this program.
    let listing = Command::new("ss").arg("-Htxanp").output().ok()?;
    let listing = String::from_utf8_lossy(&listing.stdout);
    let sockets: Vec<Socket<'_>> = listing.lines().filter_map(Socket::parse).collect();
    let mut closed = 0;
    let clients = if let Some(data) = database.data_location() {
        // All processes of such a server work in its data directory.
        let data = Path::new(data).canonicalize().ok()?;
        let is_server = |pid: i32| proc::link(pid, "cwd").as_ref() == Some(&data);
        closed = closed_connections(&sockets, is_server);
        local_clients(&sockets, is_server)
    } else {
        let number = plugin_of(database)?.survey(true).ok()?.port?.to_string();
        let listener = sockets.iter().find(|it| it.state == "LISTEN" && port(it.local) == Some(number.as_str()))?;
        local_clients(&sockets, |pid| listener.process == Some(pid))
    };
    let mut programs = BTreeSet::new();
    for pid in clients.into_iter().filter(|pid| Pid::from_raw(*pid).is_some_and(|pid| !own.contains(&pid))) {
        let Some(program) = proc::program(pid) else { continue };
        // hastmon uses MariaDB's own client program.
        let parent = proc::status(pid, "PPid").and_then(|parent| proc::link(parent, "exe")).unwrap_or_default();
        let is_hastmon = is_own_program(Path::new(&program)) || is_own_program(&parent);
        if !is_hastmon && !resource.local_paths.iter().any(|path| Path::new(&program).starts_with(path)) {
            programs.insert(program);
        }
    }
    let first = programs.first().map_or_else(|| "PROGRAM".to_owned(), |program| word(program).to_string());
    if programs.is_empty() {
        // A closed connection has no process, so it counts only if nothing in the resource could have made it.
        let may_be_known = parts.iter().any(|part| !part.is_address() && !part.is_replicated())
            || !(resource.checks.is_empty() && resource.requirements.is_empty() && resource.local_paths.is_empty());
        if may_be_known || closed < MIN_CLOSED {
            return None;
        }
        programs.insert(format!("{closed} connections in the last minute"));
    }
    Some(format!(
        "clients on localhost cannot write while the database runs on another node ({}): point them at {address}, or add \
         their `unit` line to this resource, or add `local_path {first}` if it is meant to use each host's own server",
        programs.into_iter().collect::<Vec<_>>().join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_through_loopback_and_the_socket_are_found() {
        let listing = r#"tcp LISTEN 0 200 *:5432 *:* users:(("postgres",pid=1,fd=6))
            u_str ESTAB 0 0 /run/.s.PGSQL.5432 70 * 71 users:(("postgres",pid=1,fd=9))
            u_str ESTAB 0 0 * 71 * 70 users:(("php",pid=2,fd=3))
            tcp ESTAB 0 0 [::ffff:127.0.0.1]:4000 [::ffff:127.0.0.1]:5432 users:(("java",pid=3,fd=3))
            tcp ESTAB 0 0 192.0.2.1:4000 192.0.2.10:5432 users:(("good",pid=4,fd=3))
            tcp TIME-WAIT 0 0 127.0.0.1:4001 127.0.0.1:5432
            u_str ESTAB 0 0 * 80 * 81 users:(("postgres",pid=1,fd=1))
            u_str ESTAB 0 0 /run/journal 81 * 80 users:(("journal",pid=5,fd=3))"#;
        let sockets: Vec<_> = listing.lines().filter_map(Socket::parse).collect();
        assert_eq!(local_clients(&sockets, |pid| pid == 1), BTreeSet::from([2, 3]));
        assert_eq!(closed_connections(&sockets, |pid| pid == 1), 1);
    }
}
