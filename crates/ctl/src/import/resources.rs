//! Merges the services of all hosts into resources.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use hastmon_core::config::word;

use super::host::{DEFAULT_PRIORITY, Host, Service};
use super::remarks::Remarks;

/// The definitions of one service, each with the index of its host.
type Copies<'a> = Vec<(usize, &'a Service)>;

/// The text of all resources. `nodes` has the names of `hosts`, followed by those of nodes without a file.
pub(super) fn text(hosts: &[Host], nodes: &[&str]) -> String {
    let mut names = BTreeSet::from([String::new(), "all".to_owned()]);
    let mut text = String::new();
    for mut copies in match_services(hosts) {
        copies.sort_by_key(|(_, service)| Reverse((service.priority, service.starts_as_master)));
        let Some(&(_, first)) = copies.first() else { continue };
        let mut name = first.name.clone();
        while !names.insert(name.clone()) {
            name.push('_');
        }
        let lines = [
            remarks(first, &copies).lines(),
            parts(first, &copies, nodes),
            placement(first, &copies, hosts.len(), nodes),
        ];
        text += &format!("\nresource {} {{\n", word(&name));
        text.extend(lines.iter().flatten().map(|line| format!("\t{line}\n")));
        text += "}\n";
    }
    text
}

/// Services of different hosts are the same if they share an address, or have none and the same name.
fn match_services(hosts: &[Host]) -> Vec<Copies<'_>> {
    let mut all: Vec<Copies<'_>> = Vec::new();
    for (host, service) in hosts.iter().enumerate().flat_map(|(at, host)| host.services.iter().map(move |it| (at, it)))
    {
        let is_same = |other: &Service| {
            other.addresses.iter().any(|(ip, _)| service.addresses.iter().any(|(own, _)| own == ip))
                || (service.addresses.is_empty() && other.name == service.name)
        };
        match all.iter_mut().find(|copies| copies.iter().all(|(at, other)| *at != host && is_same(other))) {
            Some(copies) => copies.push((host, service)),
            None => all.push(vec![(host, service)]),
        }
    }
    all
}

fn remarks(first: &Service, copies: &Copies<'_>) -> Remarks {
    let mut remarks = Remarks::default();
    let ips = |service: &Service| service.addresses.iter().map(|(ip, _)| *ip).collect::<BTreeSet<_>>();
    for (_, service) in copies {
        remarks.append(&service.remarks);
        if (&service.on_master, &service.on_backup, &service.heartbeat)
            != (&first.on_master, &first.on_backup, &first.heartbeat)
        {
            remarks.loss(
                &service.location,
                "the notify scripts or advert_int differ between hosts; those of the preferred host are used",
            );
        }
        if ips(service) != ips(first) {
            remarks.loss(&service.location, "the addresses differ between hosts; all of them now move together");
        }
    }
    if !first.on_backup.is_empty() {
        remarks.note("The backup command runs whenever a node gives the addresses up, also for a fault or a shutdown.");
        remarks.note("Unlike in keepalived, the backup command does not run when a node starts as a standby.");
        remarks.add_task(
            "a node that is cut off gives the backup command less than one heartbeat. If it needs longer, set `kill_timeout`; a failover then takes that much longer.",
        );
    }
    remarks
}

/// The parts and probes, with an `on` section for each node that differs from the preferred one.
fn parts(first: &Service, copies: &Copies<'_>, nodes: &[&str]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let addresses = copies.iter().flat_map(|(_, service)| &service.addresses).filter(|(ip, _)| seen.insert(*ip));
    let mut lines: Vec<String> = addresses.map(|(_, line)| line.clone()).collect();
    let scripts =
        [("master", &first.on_master), ("backup", &first.on_backup)].into_iter().filter(|(_, all)| !all.is_empty());
    let scripts: Vec<String> = scripts.map(|(name, all)| format!("{name}={}", word(&all.join("; ")))).collect();
    if !scripts.is_empty() {
        lines.push(
            "# These commands run at each start and stop. If they control a service, `unit NAME` is safer.".to_owned(),
        );
        lines.push(format!("ocf hastmon:transition {}", scripts.join(" ")));
    }
    let is_common = |line: &&String| copies.iter().all(|(_, service)| service.requirements.contains(line));
    lines.extend(first.requirements.iter().filter(is_common).cloned());
    for (node, service) in copies.iter().filter_map(|(at, service)| Some((nodes.get(*at)?, service))) {
        let own = service.addresses.iter().map(|(_, line)| line).chain(&service.requirements);
        let own: Vec<String> = own.filter(|line| !lines.contains(line)).map(|line| format!("\t{line}")).collect();
        if !own.is_empty() {
            lines.extend([format!("on {} {{", word(node))].into_iter().chain(own).chain(["}".to_owned()]));
        }
    }
    lines
}

/// The order of the nodes, failback and the heartbeat. `files` is the number of nodes whose file was read.
fn placement(first: &Service, copies: &Copies<'_>, files: usize, nodes: &[&str]) -> Vec<String> {
    let mut order: Vec<usize> = copies.iter().map(|(at, _)| *at).chain(files..nodes.len()).collect();
    if !first.starts_as_master && first.priority <= DEFAULT_PRIORITY {
        // The master is probably a node without a file.
        order.rotate_left(copies.len());
    }
    let names: Vec<_> = order.iter().filter_map(|at| nodes.get(*at)).map(|name| word(name)).collect();
    let is_tie = copies.get(1).is_some_and(|(_, second)| second.priority == first.priority);
    [
        (!order.into_iter().eq(0..nodes.len())).then(|| format!("nodes {}", names.join(" "))),
        (first.preempts && !is_tie).then(|| "failback on".to_owned()),
        first.heartbeat.as_ref().map(|interval| format!("heartbeat_interval {interval}")),
    ]
    .into_iter()
    .flatten()
    .collect()
}
