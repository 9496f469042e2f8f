//! Runs the fence script with a timeout, either in the daemon for another node or in a worker for its own node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Stdio;
use std::time::Duration;

use hastmon_core::config::{Address, Config, FenceAgent, Host, Resource, masked_output};
use hastmon_core::hooks::Exit;
use hastmon_core::types::Role;
use hastmon_part::address;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use crate::helper::fence_agent;
use crate::net::resolver::Resolver;
use crate::net::source_to;
use crate::os::thread;
use crate::script::{locale, one_shot, why_not_started};

/// The command that runs `path` for `node`. It gets its own process group, so that it outlives its parent.
pub fn command(path: &str, resource: &Resource, me: &str, node: &str) -> Command {
    let mut command = match resource.fence_script() {
        Some(_) => Command::new(path),
        None => fence_agent::command(resource.fence_agent(node)).into(),
    };
    command
        .args(["fence", &resource.name, node])
        .env("HASTMON_RESOURCE", &resource.name)
        .env("HASTMON_NODE", me)
        .envs(locale(resource.inherit_locale))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    command
}

/// Documentation addresses outside all of a host's networks, used to find the default route. Nothing is sent to them.
const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const FAR6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// Why this host, and not the peer, is cut off: its own interface has no link on every path to the peer and on the path
/// to the clients. The peer may then be healthy and able to continue. The clients' path counts too, because a direct
/// cable has no link when the peer is off.
pub async fn why_cut_off(paths: &[Address], resolver: &Resolver) -> Option<String> {
    let mut ips = Vec::new();
    for path in paths {
        match &path.host {
            Host::Ip(ip) => ips.push(*ip),
            // Use only cached names, because no name service is reachable with the cable unplugged.
            Host::Name(name) if resolver.knows(name) => ips.extend(resolver.lookup(name).await.ok()?),
            Host::Name(_) => return None,
        }
    }
    // A host without a route is reached only in its own networks.
    let trouble = |ip: IpAddr| source_to(ip).map_or_else(|_| address::network_problem(ip), address::interface_problem);
    let check = move || {
        let far = if ips.first()?.is_ipv4() { FAR } else { FAR6 };
        ips.into_iter().chain([far]).map(trouble).collect::<Option<Vec<_>>>()?.into_iter().next()
    };
    thread::run("interfaces", check).await.ok()?
}

/// Waits for the script, at most for `fence_timeout`. Returns its exit and its standard error output. `stop` aborts it.
pub async fn wait(
    path: &str,
    resource: &Resource,
    started: io::Result<Child>,
    stop: oneshot::Receiver<()>,
) -> (Exit, Vec<String>) {
    let child = match started {
        Ok(child) => child,
        Err(error) => return (Exit::NotStarted(why_not_started(path, &error)), Vec::new()),
    };
    let limit = resource.fence_timeout;
    let cut = async {
        tokio::select! {
            () = tokio::time::sleep(limit) => format!("it took longer than {limit:?} and was killed"),
            Ok(()) = stop => "that node responds again, so the script was ended".to_string(),
        }
    };
    let (ended, stderr) = one_shot::wait(child, cut).await;
    (ended.unwrap_or_else(Exit::NotStarted), stderr.iter().map(|line| masked_output(line, &[])).collect())
}

/// The agents that this node may have to call for other nodes, each with its time limit. A witness calls none.
/// The resources are passed separately, because a running daemon keeps them outside of its `config`.
pub fn agents_in_use<'a>(
    config: &'a Config,
    resources: impl Iterator<Item = &'a Resource>,
) -> impl Iterator<Item = (&'a FenceAgent, Duration)> {
    let resources: Vec<&Resource> = resources.collect();
    config.fence_agents.iter().filter_map(move |agent| {
        let uses_it = |of: &&Resource| {
            of.role_on_start != Role::Witness
                && of.fence_agents.contains(agent)
                && of.own_name(&config.node) != agent.node
        };
        Some((agent, resources.iter().copied().filter(uses_it).map(|of| of.fence_timeout).min()?))
    })
}

/// The command that tests an agent and its device. It turns nothing off.
pub fn monitor_command(agent: &FenceAgent) -> Command {
    let mut command = Command::from(fence_agent::command(Some(agent)));
    command
        .arg(fence_agent::MONITOR)
        .envs(locale(false))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    command
}

/// Waits for a [`monitor_command`]. Returns the agent's warnings, or why it failed.
pub async fn monitor_result(started: io::Result<Child>, limit: Duration) -> Result<Vec<String>, String> {
    let child = started.map_err(|error| format!("cannot start a process: {error}"))?;
    match one_shot::wait(child, tokio::time::sleep(limit)).await {
        (Ok(Exit::Code(0)), warnings) => Ok(warnings),
        (Ok(_), output) => Err(masked_output(output.last().map_or("it ended without a message", String::as_str), &[])),
        (Err(()), _) => Err(format!("no answer within {limit:?} (fence_timeout)")),
    }
}
