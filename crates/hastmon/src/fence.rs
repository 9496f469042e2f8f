//! A call of the fence script, by the main daemon for another node or by a worker for its own. Decides nothing; it ends in time, and what it says
//! is read whatever it is, so that no full pipe keeps it from its work.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Stdio;

use hastmon_core::config::{Address, Host, Resource};
use hastmon_core::hooks::Exit;
use hastmon_parts::address;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::oneshot;

use crate::net::source_to;
use crate::os::thread;
use crate::resolver::Resolver;
use crate::script::{how_ended, why_not_started};

/// Bytes of what it says on standard error that are told with its failure.
const MAX_SAID: usize = 1024;

/// The call of `path` for a node, in a process group of its own that outlives who has started it.
pub(crate) fn command(path: &str, resource: &Resource, me: &str, node: &str) -> Command {
    let mut command = Command::new(path);
    command
        .args(["fence", &resource.name, node])
        .env("HASTMON_RESOURCE", &resource.name)
        .env("HASTMON_NODE", me)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    command
}

/// Addresses of nobody, beyond every network of a host. Nothing is sent there.
const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const FAR6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// Why this host is the one that is cut off, and not the other one: its own interface has no link, on each way to that node and on that to the clients.
/// Whoever is missed then may be well, and can go on. The clients' way counts, too: a cable from host to host has no link when the other one is off.
pub(crate) async fn why_cut_off(ways: &[Address], resolver: &Resolver) -> Option<String> {
    let mut ips = Vec::new();
    for way in ways {
        match &way.host {
            Host::Ip(ip) => ips.push(*ip),
            // There is no name service behind a cable that is out.
            Host::Name(name) if resolver.knows(name) => ips.extend(resolver.lookup(name).await.ok()?),
            Host::Name(_) => return None,
        }
    }
    // A host without a way out is reached in its own networks.
    let trouble = |ip: IpAddr| source_to(ip).map_or_else(|_| address::trouble_of_all(ip), address::trouble_of);
    let look = move || {
        let far = if ips.first()?.is_ipv4() { FAR } else { FAR6 };
        ips.into_iter().chain([far]).map(trouble).collect::<Option<Vec<_>>>()?.into_iter().next()
    };
    thread::run("interfaces", look).await.ok()?
}

/// Waits for its end, for as long as it may take: how it ended, and what it said on standard error. `stop`: it is to go on no longer.
pub(crate) async fn end(
    path: &str,
    resource: &Resource,
    started: io::Result<Child>,
    stop: oneshot::Receiver<()>,
) -> (Exit, Vec<String>) {
    let mut child = match started {
        Ok(child) => child,
        Err(error) => return (Exit::NotStarted(why_not_started(path, &error)), Vec::new()),
    };
    let group = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    let (mut errors, mut said) = (child.stderr.take(), Vec::new());
    let limit = resource.fence_timeout;
    let ended = tokio::select! {
        ended = tokio::time::timeout(limit, child.wait()) => ended.map_err(|_| format!("it took longer than {limit:?} and was killed")),
        Ok(()) = stop => Err("that node is heard again, and the script was ended".to_string()),
        never = read(errors.as_mut(), &mut said) => match never {},
    };
    let exit = match ended {
        Ok(ended) => how_ended(ended),
        Err(why) => {
            // Fails only when the group is gone.
            group.into_iter().for_each(|group| _ = kill_process_group(group, Signal::KILL));
            // One that is dropped has the runtime listen for CHLD, which would wake all workers (`guardian::prepare`).
            tokio::spawn(async move { child.wait().await });
            Exit::NotStarted(why)
        }
    };
    // What it said last may not have been looked at yet.
    let mut last = [0; MAX_SAID];
    let read = errors.map_or(0, |errors| rustix::io::read(&errors, &mut last).unwrap_or(0));
    said.extend_from_slice(last.get(..read).unwrap_or_default());
    said.truncate(MAX_SAID);
    (exit, String::from_utf8_lossy(&said).lines().map(ToString::to_string).collect())
}

/// Reads all that it says, and keeps the beginning.
async fn read(errors: Option<&mut ChildStderr>, said: &mut Vec<u8>) -> Infallible {
    if let Some(errors) = errors {
        let mut chunk = [0; MAX_SAID];
        while let Ok(read @ 1..) = errors.read(&mut chunk).await {
            let room = MAX_SAID.saturating_sub(said.len()).min(read);
            said.extend_from_slice(chunk.get(..room).unwrap_or_default());
        }
    }
    std::future::pending().await
}
