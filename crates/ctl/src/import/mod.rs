//! `hastmonctl import keepalived`: converts the keepalived.conf of one or several hosts to a configuration. Runs nothing
//! that the files name, and writes a comment for everything that it leaves out.

mod advice;
mod blocks;
mod commands;
mod host;
mod remarks;
mod resources;
mod syntax;
mod tracking;

use std::collections::BTreeSet;
use std::net::IpAddr;

use hastmon_core::config::{self, NodeName, word};
use hastmon_host::config_file::LoadError;
use hastmon_host::os::sysexits;
use zeroize::Zeroizing;

use self::host::Host;
use self::remarks::{LOSS, Remarks, TO_DO};
use crate::cli::{HostSpec, ImportArgs};
use crate::client::{ControlError, print};
use crate::setup;

/// Prints or writes the configuration, and returns the exit code.
///
/// # Errors
/// If a file cannot be read or has no instance, or if the result cannot be written or has errors.
pub(crate) fn import(args: &ImportArgs) -> Result<u8, ControlError> {
    let mut remarks = Remarks::default();
    let mut hosts = Vec::new();
    for (at, path) in args.files.iter().enumerate() {
        let name = args.hosts.get(at).map(|host| host.name.as_str());
        let file = syntax::read(path, name, &mut remarks)
            .and_then(|file| blocks::resolve(file, &mut remarks))
            .map_err(|source| LoadError::Unreadable { path: path.clone(), source })?;
        if file.find("vrrp_instance").is_none() {
            let found: String = remarks.lines().into_iter().map(|line| line + "\n").collect();
            return Err(invalid(format!(
                "{found}{} has no vrrp_instance, so there is nothing to import.\n",
                path.display()
            )));
        }
        hosts.push(Host::of(&file, &mut remarks));
    }
    let nodes = nodes(args, &hosts, &mut remarks);
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    let mut text =
        Zeroizing::new("# Imported from keepalived. The same file on all nodes, readable by root alone.\n".to_owned());
    text.extend(remarks.lines().into_iter().map(|line| line + "\n"));
    text.extend(["secret  \"", &setup::secret()?, "\"\n", &setup::cluster_lines(&nodes, &args.witnesses)]);
    let key = args.output.as_deref().map(setup::key::KeyFile::beside).transpose()?;
    text.extend(key.as_ref().map(|key| [setup::REMOTE_APPLY, &key.line()].concat()));
    text.push_str(&resources::text(&hosts, &names));
    match &args.output {
        Some(path) => setup::write(path, &text)?,
        None => print(&text)?,
    }
    key.iter().try_for_each(setup::key::KeyFile::write)?;
    for mark in [LOSS, TO_DO] {
        let count = text.lines().filter(|line| line.trim_start().starts_with(mark)).count();
        if count > 0 {
            log::warn!("read the comments that begin with \"{mark}\": {count} in all");
        }
    }
    validate(&text, names.first().copied().unwrap_or_default())
}

fn invalid(report: String) -> ControlError {
    LoadError::Invalid { summary: report.clone(), report }.into()
}

fn validate(text: &str, node: &str) -> Result<u8, ControlError> {
    let outcome = config::load(text, &NodeName::new(node).map_err(|_| LoadError::InvalidNodeName(node.to_owned()))?);
    if outcome.config.is_some() {
        return Ok(sysexits::OK);
    }
    let messages: String = outcome.diagnostics.iter().map(|found| found.render("the result", text) + "\n").collect();
    Err(invalid(messages + "Correct these errors in the result before you use it.\n"))
}

/// The nodes: first one for each file, then those that are only known as peers. Unknown values are placeholders.
fn nodes(args: &ImportArgs, hosts: &[Host], remarks: &mut Remarks) -> Vec<HostSpec> {
    let peers: BTreeSet<IpAddr> = hosts.iter().flat_map(|host| host.peers.iter().copied()).collect();
    let own = |host: &Host| {
        let unlisted: Vec<_> = peers.difference(&host.peers).copied().collect();
        host.source.or(unlisted.first().copied().filter(|_| unlisted.len() == 1))
    };
    let mut addresses: Vec<Option<IpAddr>> = hosts.iter().map(own).collect();
    let others: Vec<_> = peers.iter().copied().map(Some).filter(|peer| !addresses.contains(peer)).collect();
    addresses.extend(others);
    // VRRP implies a second host. Hosts that the user has named replace the peers.
    let count = if args.hosts.is_empty() { addresses.len() } else { args.hosts.len() };
    addresses.resize(count.max(hosts.len()).max(2), None);
    let guessed = (1..).zip(addresses).skip(args.hosts.len()).map(|(number, address)| HostSpec {
        name: format!("host{number}"),
        address: match address {
            Some(IpAddr::V6(ip)) => format!("[{ip}]"),
            Some(ip) => ip.to_string(),
            None => format!("host{number}.invalid"),
        },
    });
    let nodes: Vec<HostSpec> = args.hosts.iter().cloned().chain(guessed).collect();
    if nodes.len() > args.hosts.len() {
        remarks
            .add_task("fill in the name (uname -n) and address of each host, or import again with --host NAME=ADDR.");
    }
    if nodes.len() + args.witnesses.len() == 2 {
        remarks.add_task(
            "two hosts alone cannot fail over safely. Add `witness NAME ADDRESS`, or a `fence_agent` line for each.",
        );
        remarks.note("Or add `allow_address_on_both on` to each resource that has only addresses and conditions.");
        remarks.note("It then fails over as with keepalived, and a partition can put its addresses on both hosts.");
        let mut services = hosts.iter().flat_map(|host| &host.services);
        if services.any(|service| !service.on_master.is_empty() || !service.on_backup.is_empty()) {
            remarks.note("That mode refuses `ocf hastmon:transition`. Move commands that only alert to `notify`.");
        }
    }
    for node in nodes.iter().skip(hosts.len()) {
        remarks.note(&format!(
            "The file of {} was not read: check its interface names and the order of the nodes.",
            word(&node.name)
        ));
    }
    for peer in peers.iter().filter(|peer| !nodes.iter().any(|node| node.address.contains(&peer.to_string()))) {
        remarks.note(&format!("The unicast peer {peer} is in no `node` line."));
    }
    nodes
}
