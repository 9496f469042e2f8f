//! Decides from the facts of all hosts what `setup --deploy` does, and in which order. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use hastmon_core::lease::unseen::{cannot_remove, require_off};
use hastmon_left_behind::compare;

use super::members::Member;
use super::protocol::{Database, Facts, VERSION};
use super::trees::{self, Replacement};
use crate::left_behind::{gather_unrelated, warnings};

/// A member with its facts. The data nodes come first, in order of preference.
pub(super) struct Host {
    pub(super) member: Member,
    pub(super) facts: Facts,
}

impl Host {
    pub(super) fn name(&self) -> &str {
        &self.member.host.name
    }

    const fn runs(&self) -> bool {
        self.facts.daemon.is_some()
    }

    /// Whether its daemon runs this database.
    const fn manages(&self, database: &Database) -> bool {
        self.runs() && !database.is_added
    }

    /// Whether its daemon uses another configuration than the new one.
    fn is_outdated(&self) -> bool {
        self.facts.daemon.as_ref().is_some_and(|daemon| daemon.is_edited || self.facts.diff.as_deref() != Some(""))
    }
}

/// The changes, each by the name of its host.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The hosts without a daemon, in the order in which they start.
    pub(super) start: Vec<String>,
    /// The directories of unused databases.
    pub(super) set_aside: BTreeMap<String, Vec<String>>,
    /// The databases that the other nodes copy: the host and the directory.
    pub(super) keep: Vec<(String, String)>,
    pub(super) replacements: Vec<Replacement>,
    /// The host that runs `apply`, after the new nodes have started.
    pub(super) apply_on: Option<String>,
    pub(super) removed: BTreeSet<String>,
}

/// The plan, or all reasons against one.
pub(super) fn plan(hosts: &[Host]) -> Result<Plan, Vec<String>> {
    let is_serving = hosts.iter().any(|host| host.runs() && !host.member.is_witness);
    let mut faults: Vec<String> = hosts.iter().flat_map(|host| faults_of(host, hosts, is_serving)).collect();
    let mut plan = Plan::default();
    match removed(hosts) {
        Ok(removed) => plan.removed = removed,
        Err(why) => faults.push(why),
    }
    let resources: BTreeSet<&str> = databases(hosts).map(|(_, database)| database.resource.as_str()).collect();
    // A wrong version also causes other faults, so it comes first.
    faults.splice(..0, resources.into_iter().filter_map(|name| choose_database(hosts, name, &mut plan).err()));
    let named: Vec<_> = hosts.iter().map(|host| (host.name(), &host.facts)).collect();
    match trees::choose(&named, &plan.keep) {
        Ok(replacements) => plan.replacements = replacements,
        Err(why) => faults.push(why),
    }
    plan.start = start_order(hosts, &plan);
    if hosts.iter().any(Host::is_outdated) {
        // A new node that an earlier run has started is not yet accepted by the others, and is not outdated.
        let data_nodes = hosts.iter().filter(|host| !host.member.is_witness && (host.runs() || !is_serving));
        plan.apply_on = data_nodes.min_by_key(|host| !host.is_outdated()).map(|host| host.name().to_string());
    }
    if faults.is_empty() { Ok(plan) } else { Err(faults) }
}

/// The resources that a node may still be serving according to any daemon, each with that node.
fn unseen_primaries(hosts: &[Host]) -> BTreeSet<&(String, String)> {
    hosts.iter().flat_map(|host| &host.facts.daemon).flat_map(|daemon| &daemon.unseen_primaries).collect()
}

/// Refuses to replace or remove a host that may still be serving. The operator has stated that those in `off` are off.
pub(super) fn check_primaries(hosts: &[Host], off: &[String]) -> Result<(), Vec<String>> {
    let mut faults = Vec::new();
    for (resource, node) in unseen_primaries(hosts) {
        match hosts.iter().find(|host| host.name() == node) {
            None => faults.push(cannot_remove(resource, node)),
            // The host has voted before, and its address stays, so it is the missing one itself.
            Some(host) if host.facts.voters.is_some() && !hosts.iter().any(Host::is_outdated) => {}
            Some(_) => faults.extend(require_off(resource, std::slice::from_ref(node), off).err()),
        }
    }
    if faults.is_empty() { Ok(()) } else { Err(faults) }
}

fn faults_of(host: &Host, hosts: &[Host], is_serving: bool) -> Vec<String> {
    let (name, facts) = (host.name(), &host.facts);
    let daemons = || hosts.iter().filter_map(|other| other.facts.daemon.as_ref());
    let mut faults = facts.errors.clone();
    // A running cluster has its own addresses.
    if !is_serving {
        faults.extend(facts.taken.iter().cloned());
    }
    for (resource, part) in &facts.running {
        let primary = facts.daemon.as_ref().and_then(|daemon| daemon.primaries.get(resource));
        if let Some(primary) = primary.filter(|primary| *primary != name) {
            faults.push(format!(
                "{part} runs here, but {resource} runs on {primary}. First run: hastmonctl switchover {resource} {name}"
            ));
        }
    }
    match &facts.daemon {
        Some(daemon) if daemon.version != VERSION => {
            faults.push(format!("hastmon {} runs there: upgrade it to {VERSION} first", daemon.version));
        }
        None if daemons().any(|daemon| daemon.up.iter().any(|node| node == name)) => {
            faults.push(format!("the cluster is in contact with another host called {name}: switch that one off"));
        }
        // A new host does not know to which node its predecessor had pinned its vote.
        None if facts.voters.is_none() => {
            let paused = daemons().flat_map(|daemon| &daemon.paused).next();
            faults.extend(paused.map(|of| format!("no host can join during a pause. Next: hastmonctl resume {of}")));
        }
        _ => {}
    }
    faults.into_iter().map(|fault| format!("{name}: {fault}")).collect()
}

/// The nodes that leave. Fails if more than one node changes, because two new nodes can form a second quorum.
fn removed(hosts: &[Host]) -> Result<BTreeSet<String>, String> {
    let wanted: BTreeSet<&str> = hosts.iter().map(Host::name).collect();
    let mut removed = BTreeSet::new();
    for voters in hosts.iter().filter_map(|host| host.facts.voters.as_ref()) {
        let voters: BTreeSet<&str> = voters.iter().map(String::as_str).collect();
        let changed: Vec<&str> = voters.symmetric_difference(&wanted).copied().collect();
        if changed.len() > 1 {
            return Err(format!(
                "{} would join or leave together: list all hosts of the cluster, and add or remove one in each run",
                changed.join(" and ")
            ));
        }
        removed.extend(voters.difference(&wanted).map(ToString::to_string));
    }
    Ok(removed)
}

fn databases(hosts: &[Host]) -> impl Iterator<Item = (&Host, &Database)> {
    hosts.iter().flat_map(|host| host.facts.databases.iter().map(move |database| (host, database)))
}

/// Keeps the one database that may be in use, or else the first. Every other one must be a replica of it, or unused.
/// An equal ID shows no replica, because hosts from one image have it too, and each has gone its own way since.
fn choose_database(hosts: &[Host], resource: &str, plan: &mut Plan) -> Result<(), String> {
    let all = || databases(hosts).filter(|(_, database)| database.resource == resource);
    if all().any(|(_, database)| database.is_replaced_if_unused) {
        return find_used_database(&all().collect::<Vec<_>>(), plan);
    }
    let is_used = |(host, database): &(&Host, &Database)| host.manages(database) || database.use_sign.is_some();
    let (keeper, kept) = all().filter(|(_, it)| it.id.is_some()).min_by_key(|it| !is_used(it)).ok_or_else(|| {
        format!("{resource}: no node has a database in its data directory: correct the path, or create one")
    })?;
    let sign = |database: &Database| database.use_sign.clone().unwrap_or_else(|| "hastmon runs there".to_string());
    for (host, database) in all() {
        let (name, directory) = (host.name(), &database.directory);
        let versions = database.programs.last().zip(kept.major);
        if let Some((major, needed)) = versions.filter(|(_, needed)| !database.programs.contains(needed)) {
            return Err(format!("{name} has PostgreSQL {major}, but {} has {needed}: install that", keeper.name()));
        }
        let lacks_config = !host.manages(database) && database.id.is_none() && database.outer_config.is_none();
        if let Some(path) = kept.outer_config.as_ref().filter(|_| lacks_config) {
            let directory = path.parent().unwrap_or(path).display();
            return Err(format!("{name} has no configuration for PostgreSQL: copy {directory} from {}", keeper.name()));
        }
        let replicates = [(keeper, kept), (host, database)].iter().any(|(host, it)| host.manages(it) || it.is_replica);
        let is_copy = database.id == kept.id && replicates && is_used(&(host, database));
        if database.id.is_none() || name == keeper.name() || is_copy {
            continue;
        }
        if is_used(&(host, database)) {
            return Err(format!(
                "{0} and {name} have different databases in {directory}, and both may be in use ({0}: {1}; {name}: \
                 {2}). Stop the unwanted server, and move its directory away",
                keeper.name(),
                sign(kept),
                sign(database)
            ));
        }
        plan.set_aside.entry(name.to_string()).or_default().push(directory.clone());
    }
    plan.keep.push((keeper.name().to_string(), kept.directory.clone()));
    Ok(())
}

/// For a server whose first start chooses the data itself: refuses whatever that start would refuse, because the service
/// is stopped by then.
fn find_used_database(all: &[(&Host, &Database)], plan: &mut Plan) -> Result<(), String> {
    let Some((keeper, kept)) = all.iter().min_by_key(|(_, database)| database.use_sign.is_none()) else {
        return Ok(());
    };
    for (host, database) in all {
        let (first, name) = (keeper.name(), host.name());
        if let (Some(ours), Some(theirs)) = (&kept.use_sign, &database.use_sign) {
            if database.id != kept.id {
                return Err(format!(
                    "{first} and {name} have different databases in {}, and both may be in use ({first}: {ours}; {name}: \
                     {theirs}). Stop the unwanted server, and move its data away",
                    database.directory
                ));
            }
        } else if let (Some(needed), Some(found)) = (&kept.series, &database.series)
            && needed != found
        {
            return Err(format!("{name} has {found}, but {first} has {needed}: install the same series on both"));
        }
    }
    if kept.id.is_some() {
        plan.keep.push((keeper.name().to_string(), kept.directory.clone()));
    }
    Ok(())
}

/// Whether the services stay down or disabled if a deployment fails after it has started this many daemons. The first start
/// of replicated data needs all of them, and any other a majority.
pub(super) fn needs_undo(hosts: &[Host], started: usize) -> bool {
    let replicates = hosts.iter().any(|host| host.facts.replicates);
    let needed = if replicates { hosts.len() } else { hosts.len() / 2 + 1 };
    !hosts.iter().any(Host::runs) && started < needed
}

/// Whether a deployment can be undone after its services have been started. Replicated data may have changed on any host
/// by then, and a stack has lost its restart policies.
pub(super) fn can_undo_started(hosts: &[Host]) -> bool {
    hosts.iter().all(|Host { facts, .. }| facts.voters.is_none() && !facts.replicates && facts.stacks.is_empty())
}

/// The first start of replicated data waits for all nodes, so the node with the data starts last, which keeps its
/// outage short. Otherwise the preferred node starts first and gets its quorum from the witnesses, so that it wins.
fn start_order(hosts: &[Host], plan: &Plan) -> Vec<String> {
    let replicates = hosts.iter().any(|host| host.facts.replicates);
    let first = plan.keep.first().map(|(name, _)| name.as_str()).or_else(|| hosts.first().map(Host::name));
    let mut order: Vec<&Host> = hosts.iter().filter(|host| !host.runs()).collect();
    order.sort_by_key(|host| (Some(host.name()) == first) == replicates);
    order.sort_by_key(|host| !host.member.is_witness && (replicates || Some(host.name()) != first));
    order.into_iter().map(|host| host.name().to_string()).collect()
}

impl Plan {
    /// The resources whose files on this host give way. `is_added`: its daemon learns of them only from `apply`.
    pub(super) fn yielded_by(&self, host: &str, is_added: bool) -> BTreeSet<String> {
        self.replacements
            .iter()
            .filter(|it| it.host == host && it.is_added == is_added)
            .map(|it| it.resource.clone())
            .collect()
    }

    /// The warnings about what the first primary has and other new hosts lack.
    fn left_behind(&self, hosts: &[Host]) -> Vec<String> {
        let keeper = hosts.iter().find(|host| self.keep.iter().any(|(name, _)| name == host.name()));
        let Some(first) = keeper.or(hosts.first()) else { return Vec::new() };
        let mut all = Vec::new();
        for (resource, own) in &first.facts.inventories {
            let others = hosts.iter().filter(|host| host.name() != first.name());
            let others = others.filter_map(|host| Some((host.name(), host.facts.inventories.get(resource)?)));
            let entries = others.flat_map(|other| compare((first.name(), own), other).entries);
            let mut named = BTreeSet::new();
            all.push((resource, entries.filter(|entry| named.insert(entry.subject.clone())).collect::<Vec<_>>()));
        }
        gather_unrelated(all.iter_mut().map(|(_, entries)| entries).collect());
        let lines = all.into_iter().flat_map(|(resource, entries)| warnings(resource, entries));
        lines.map(|line| format!("warning: {line}")).collect()
    }

    fn database_steps(&self, host: &str) -> impl Iterator<Item = String> {
        let kept = self.keep.iter().filter(move |(keeper, _)| keeper == host);
        let aside = self.set_aside.get(host).into_iter().flatten();
        let aside = aside.map(|directory| {
            format!("SET ASIDE the unused database in {directory}: stop it, and add .unused to its name")
        });
        kept.map(|(_, directory)| format!("keep the database in {directory}")).chain(aside)
    }

    /// The plan for the user, with one line for each change.
    pub(super) fn text(&self, hosts: &[Host]) -> String {
        let mut lines = Vec::new();
        for host in hosts.iter().filter(|host| !host.runs()) {
            let (name, facts, mut steps) = (host.name(), &host.facts, Vec::new());
            steps.extend((!facts.is_installed).then(|| format!("install hastmon {VERSION}")));
            steps.extend(match facts.diff.as_deref() {
                None => Some("write the configuration".to_string()),
                Some("") => None,
                Some(diff) => Some(format!("change the configuration:\n{}", diff.trim_end())),
            });
            steps.extend(facts.enabled.iter().map(|unit| format!("disable {unit} in systemd")));
            steps.extend(facts.active.iter().map(|unit| format!("STOP {unit}, which hastmon then runs on one node")));
            let stacks = facts.running.iter().filter(|(_, part)| facts.stacks.contains(part));
            steps.extend(
                stacks.map(|(_, part)| format!("take over {part}, which may RESTART, and then runs on one node")),
            );
            steps.extend(self.database_steps(name));
            // The remarks would describe the database that is set aside.
            if !self.set_aside.contains_key(name) {
                steps.extend(facts.remarks.iter().cloned());
            }
            lines.extend(steps.into_iter().map(|step| format!("{name}: {step}")));
        }
        for host in hosts.iter().filter(|host| host.runs()) {
            let (name, facts) = (host.name(), &host.facts);
            lines
                .extend(facts.running.iter().map(|(_, part)| format!("{name}: take over {part}, which keeps running")));
            if facts.databases.iter().any(|database| database.is_added) {
                lines.extend(self.database_steps(name).map(|step| format!("{name}: {step}")));
            }
        }
        for host in hosts {
            let name = host.name();
            lines.extend(
                host.facts
                    .missing_tokens
                    .iter()
                    .map(|path| format!("{name}: copy the token file {path} from this host")),
            );
        }
        lines.extend(self.left_behind(hosts));
        lines.extend(self.replacements.iter().filter_map(|it| it.text.clone()));
        lines.extend((!self.start.is_empty()).then(|| format!("start hastmon on {}", self.start.join(", then "))));
        if let Some(name) = &self.apply_on {
            let diff =
                hosts.iter().filter(|host| host.runs()).flat_map(|host| &host.facts.diff).max_by_key(|it| it.len());
            let diff = diff.map_or("", String::as_str);
            lines.push(format!("{name}: apply the configuration to all nodes\n{diff}").trim_end().to_string());
        }
        lines.extend(self.removed.iter().map(|name| format!("REMOVE {name}: stop hastmon there afterwards")));
        for (resource, name) in unseen_primaries(hosts) {
            lines.push(format!(
                "WARNING: the unreachable {name} MAY STILL BE SERVING {resource}. If you replace that host, it must stay off"
            ));
        }
        lines.into_iter().map(|line| format!("  {}\n", line.replace('\n', "\n      "))).collect()
    }
}

#[cfg(test)]
mod tests;
