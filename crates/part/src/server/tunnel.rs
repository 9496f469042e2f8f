//! Leads a standby's server to its primary through the encrypted [`Channel`]. The server replicates from an *entrance*, a
//! port on the loopback interface. At the *exit*, the primary's replica helper connects to its server's Unix socket.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_replica::{CopyState, Goal, Report};
use hastmon_sys::account::Account;
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::program::sleep;
use hastmon_sys::sync::lock;

use crate::job::Job;
use crate::store::channel::{Channel, Exit};
use crate::store::replica::ReplicaSetup;

/// The address of all entrances.
const ENTRANCE: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// The time after which a stream gives up a silent network, and tries all networks again.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// The file with the port of each entrance. With the same port, a server notices no restart of the replica helper.
const PORTS: &str = "tunnel-ports";
/// The delay after a failure to accept a connection, as for lack of descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// Returns the one user whose connections an entrance accepts, and how long such a connection bears a silent network.
pub(crate) type Caller = Arc<dyn Fn() -> Result<(u32, Duration), String> + Send + Sync>;

/// The entrances of one copy. Each leads to one peer for good, because a server that is attached reconnects by itself.
pub struct Tunnels {
    channel: Channel,
    ports_file: PathBuf,
    caller: Caller,
    entrances: BTreeMap<String, Entrance>,
    /// The administrator has made the servers replicate with TLS, so they connect to each other directly.
    pub has_own_tls: bool,
}

struct Entrance {
    port: u16,
    /// Why the last connection was not carried.
    error: Arc<Mutex<Option<String>>>,
}

impl Tunnels {
    /// Opens no tunnel yet.
    pub fn new(setup: &ReplicaSetup, caller: Caller) -> Self {
        let (channel, ports_file) = (setup.channel.clone(), setup.state_dir.join(PORTS));
        Self { channel, ports_file, caller, entrances: BTreeMap::new(), has_own_tls: false }
    }

    /// The goal, with an entrance as the address of its primary.
    pub fn route(&mut self, goal: &Goal) -> Result<Goal, String> {
        let mut goal = goal.clone();
        if let Goal::Follow { primary, .. } = &mut goal
            && !self.has_own_tls
        {
            let port = match self.entrances.get(&primary.member.node) {
                Some(entrance) => entrance.port,
                None => self.open(&primary.member.node).map_err(|why| format!("cannot listen on {ENTRANCE}: {why}"))?,
            };
            (primary.hosts, primary.port) = (vec![ENTRANCE.to_string()], Some(port));
        }
        Ok(goal)
    }

    /// Lets the other data nodes reach this node's server.
    pub fn set_exit(&self, socket: PathBuf, account: Account, replacement: Option<[String; 2]>) {
        let connect = Arc::new(move || connect_anonymously(&account, &socket));
        self.channel.set_exit(Exit { connect, replacement });
    }

    /// Gives the reason why a server has not reached its primary. The server itself sees only a closed connection.
    pub fn explain(&self, goal: &Goal, report: &mut Report) {
        if let Goal::Follow { primary, .. } = goal
            && matches!(report.state, CopyState::Standby | CopyState::Empty)
            && report.refused.is_none()
            && let Some(entrance) = self.entrances.get(&primary.member.node)
            && let Some(why) = &*lock(&entrance.error)
        {
            report.detail = Some(format!("cannot replicate from {}: {why}", primary.member.node).into());
        }
    }

    fn open(&mut self, peer: &str) -> io::Result<u16> {
        let stored = files::read(&self.ports_file).unwrap_or_default();
        let mut ports: BTreeMap<String, u16> = serde_json::from_slice(&stored).unwrap_or_default();
        let listener = listen(ports.remove(peer), &ports)?;
        let (port, error) = (listener.local_addr()?.port(), Arc::new(Mutex::new(None)));
        ports.insert(peer.to_owned(), port);
        // Without the file, the server only has to reconnect after the next restart of the helper.
        let _ = replace_file(&self.ports_file, serde_json::to_vec(&ports)?, Replace::UNSYNCED);
        let shared = (self.channel.clone(), peer.to_owned(), Arc::clone(&self.caller), Arc::clone(&error));
        let accept_all = move || -> Result<(), String> {
            loop {
                let Ok((local, _)) = listener.accept() else {
                    sleep(ACCEPT_DELAY);
                    continue;
                };
                let (channel, peer, caller, error) = shared.clone();
                Job::start(move || {
                    let (user, patience) = caller()?;
                    // Another user must not appear on the primary as one of its local clients.
                    if is_from(&local, user) {
                        let outcome = channel.carry(&peer, local, patience);
                        *lock(&error) = outcome.err().map(|why| why.to_string());
                    }
                    Ok(())
                });
            }
        };
        Job::try_start(accept_all).map_err(io::Error::other)?;
        self.entrances.insert(peer.to_owned(), Entrance { port, error });
        Ok(port)
    }
}

/// Listens on the `earlier` port if that is free, and otherwise on one that has not led to another peer.
fn listen(earlier: Option<u16>, others: &BTreeMap<String, u16>) -> io::Result<TcpListener> {
    if let Some(Ok(listener)) = earlier.map(|port| TcpListener::bind((ENTRANCE, port))) {
        return Ok(listener);
    }
    // The rejected ports stay in use, so that each attempt gets another.
    let mut rejected = Vec::new();
    loop {
        let listener = TcpListener::bind((ENTRANCE, 0))?;
        let port = listener.local_addr()?.port();
        if others.values().all(|other| *other != port) {
            return Ok(listener);
        }
        rejected.push(listener);
    }
}

/// Whether this user has opened the other end of a local connection.
#[cfg(target_os = "linux")]
fn is_from(local: &TcpStream, user: u32) -> bool {
    let (Ok(from), Ok(to)) = (local.peer_addr(), local.local_addr()) else { return false };
    crate::address::connections::owner(from, to).is_ok_and(|owner| owner == user)
}

/// Other systems do not tell. Only Redis runs there, which admits a local client by its password alone.
#[cfg(not(target_os = "linux"))]
const fn is_from(_: &TcpStream, _: u32) -> bool {
    true
}

/// Connects with the rights of the server's user to files, but as `nobody` to the server. PostgreSQL and MariaDB would
/// admit their own user as a superuser without a password.
#[cfg(target_os = "linux")]
fn connect_anonymously(account: &Account, socket: &std::path::Path) -> io::Result<UnixStream> {
    use rustix::thread::{Uid, set_thread_res_uid};
    const NOBODY: u32 = 65_534;
    if !rustix::process::geteuid().is_root() {
        return files::connect(socket);
    }
    let connect = || {
        set_thread_res_uid(Uid::from_raw(account.uid), Uid::from_raw(NOBODY), Uid::from_raw(account.uid))?;
        nix::unistd::setfsuid(account.uid.into());
        files::connect(socket)
    };
    // The change of the user lasts as long as the thread.
    let outcome =
        std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, connect).map(|it| it.join()));
    outcome?.map_err(|_| io::ErrorKind::Other)?
}

#[cfg(not(target_os = "linux"))]
fn connect_anonymously(account: &Account, socket: &std::path::Path) -> io::Result<UnixStream> {
    account.act(|| Ok(files::connect(socket))).map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_of_9f09a7a0_are_used_again() {
        let (directory, port) = (tempfile::tempdir().unwrap(), hastmon_testing::ports::reserve());
        let (path, old) = (directory.path().join("tunnel-ports"), format!(r#"{{"b":{port},"c":40001}}"#));
        std::fs::write(&path, &old).unwrap();
        let caller: Caller = Arc::new(|| Err("no server runs".to_owned()));
        let (channel, ports_file) = (Channel::default(), directory.path().join(PORTS));
        let mut tunnels = Tunnels { channel, ports_file, caller, entrances: BTreeMap::new(), has_own_tls: false };
        assert_eq!(tunnels.open("b").unwrap(), port);
        assert_eq!(std::fs::read_to_string(path).unwrap(), old);
    }
}
