//! Collects from all hosts the data, the configuration, the accounts and the clients that a move of a resource would
//! leave behind.

mod clients;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{checked, json_of, op, with_json};
use hastmon_core::config::{Program, Resource};
use hastmon_core::types::Role;
use hastmon_host::helper::parts::footprint;
use hastmon_host::script::printable;
use hastmon_left_behind::sockets::listeners;
use hastmon_left_behind::{
    Entry, Inventory, OP, Order, Scope, Survey, data_of_others, is_compared, listed, needs_other_remedy, other_files,
};
use rustix::process::Pid;

use crate::{client, forward};

/// Longer than the limits of two nodes for two inventories each.
const CALL_TIMEOUT: Duration = Duration::from_secs(135);
/// The entries that are shown for a resource. They fit on a screen.
const MAX_ENTRIES: usize = 15;
/// The places without a resource that are named, all in one line.
const MAX_UNRELATED: usize = 40;
/// The usual places and the accounts are the same for all resources, so they are compared only for the first few.
const MAX_WHOLE_COMPARISONS: usize = 4;

/// The search for one resource.
#[derive(Debug, Default)]
pub(crate) struct Search {
    resource: String,
    here: String,
    is_compared: bool,
    has_secret: bool,
    entries: Vec<Entry>,
    /// The messages about hosts and places that were not compared.
    gaps: BTreeSet<String>,
    /// The standbys that were compared.
    standbys: Vec<String>,
    /// The warning about clients on this host.
    clients: Option<String>,
    /// The processes of the service on this host.
    processes: Vec<Pid>,
    /// The first node that was asked, and the replicated files that the service had open there.
    open: Option<(String, BTreeSet<String>)>,
}

/// Compares the hosts for each of these resources. The last one gets all entries that concern no resource.
pub(crate) fn compare_hosts<'a>(searches: impl IntoIterator<Item = &'a mut Search>, control: &Path) {
    let (mut all, mut whole) = (Vec::new(), 0);
    for search in searches.into_iter().filter(|search| search.is_compared) {
        search.ask(control, if whole < MAX_WHOLE_COMPARISONS { Scope::Host } else { Scope::Service });
        whole += usize::from(!search.standbys.is_empty());
        all.push(&mut search.entries);
    }
    gather_unrelated(all);
}

/// Moves the unrelated entries of all resources to the last one. Drops those that some resource has evidence for.
pub(crate) fn gather_unrelated(mut resources: Vec<&mut Vec<Entry>>) {
    let mut unrelated = Vec::new();
    for entries in &mut resources {
        unrelated.extend(entries.extract_if(.., |entry| entry.is_unrelated));
    }
    let (related, mut named): (Vec<&Entry>, _) = (resources.iter().flat_map(|it| it.iter()).collect(), BTreeSet::new());
    let is_related = |entry: &Entry| related.iter().any(|known| Path::new(&entry.subject).starts_with(&known.subject));
    unrelated.retain(|entry| !is_related(entry) && named.insert(entry.subject.clone()));
    if let Some(last) = resources.last_mut() {
        last.extend(unrelated);
    }
}

impl Search {
    /// Lists the places that the service declares or has open on this host, which is the node `here`. `all` are the
    /// resources of the configuration, one of which may move such a place.
    pub(crate) fn begin(resource: &Resource, here: &str, all: &[Resource]) -> Self {
        let mut this = Self {
            resource: resource.name.clone(),
            here: here.to_owned(),
            is_compared: is_compared(resource),
            has_secret: resource.key.is_some(),
            ..Self::default()
        };
        if let Program::Parts(parts) = &resource.exec
            && resource.nodes.len() > 1
            && resource.role_on_start != Role::Witness
        {
            let footprint = footprint(parts, here, &resource.name);
            this.clients = clients::warning(resource, parts, &footprint.processes);
            let order = Order { of_others: data_of_others(&resource.name, all), ..Order::default() };
            this.add_stores(here, Inventory::of(&footprint, parts, &resource.local_paths, &order).stores);
            this.processes = footprint.processes;
        }
        this
    }

    /// The search for a resource whose lines cannot be read on this host. `check` reports the reason.
    pub(crate) fn unreadable(resource: &str) -> Self {
        Self { resource: resource.to_owned(), ..Self::default() }
    }

    /// Asks the primary, or else any data node. Beyond [`Scope::Stores`], that node compares itself with the others.
    pub(crate) fn ask(&mut self, control: &Path, scope: Scope) {
        if !self.is_compared {
            return;
        }
        if !self.has_secret {
            return self.skip("that needs a `secret`");
        }
        let Some(detail) = forward::detail_of(control, &self.resource) else {
            return self.skip("the daemon does not know the resource");
        };
        let mut data_nodes = detail.nodes.iter().filter(|it| matches!(it.role, Some(Role::Primary | Role::Secondary)));
        let Some(node) = forward::holder(&detail).or_else(|| data_nodes.next().map(|it| it.node.as_str())) else {
            return self.skip("no node is the primary or a standby");
        };
        let request = with_json(op(OP).with_str("resource0", &self.resource), &Order { scope, ..Order::default() });
        let reply = client::call(control, Some(node).filter(|node| *node != self.here), &request, CALL_TIMEOUT);
        match reply.and_then(checked).and_then(|reply| json_of::<Survey>(&reply)) {
            Ok(survey) => self.add(node, survey),
            Err(error) => self.skip(&error.to_string()),
        }
    }

    /// Records why the hosts are not compared, if they should be.
    pub(crate) fn skip(&mut self, why: &str) {
        self.gaps
            .extend(self.is_compared.then(|| format!("the files and accounts of the hosts were not compared: {why}")));
    }

    fn add(&mut self, node: &str, survey: Survey) {
        self.add_stores(node, survey.data);
        let (first, before) = self.open.get_or_insert_with(|| (node.to_owned(), survey.open.clone()));
        if first != node
            && let Some(entry) = other_files((first, before), (node, &survey.open))
            && !self.entries.iter().any(|known| Path::new(&entry.subject).starts_with(&known.subject))
        {
            self.entries.push(entry);
        }
        let mut found = survey.comparison;
        found.entries.into_iter().for_each(|entry| self.add_entry(entry));
        self.gaps.extend(found.gaps);
        self.standbys.extend(found.standbys);
        found.unfinished.sort_unstable();
        found.unfinished.dedup();
        let late: Vec<String> = found.unfinished.extract_if(.., |name| found.late.contains(name)).collect();
        if !late.is_empty() {
            let places = listed(&late);
            self.gaps.insert(format!(
                "some places were not compared in time ({places}): repeat this when the hosts are less busy"
            ));
        }
        if !found.unfinished.is_empty() {
            self.gaps.insert(format!(
                "too many files to compare in {}: add a `directory` line for each that the service changes, and a \
                 `local_path` line for the others",
                listed(&found.unfinished)
            ));
        }
    }

    fn add_stores(&mut self, node: &str, stores: impl IntoIterator<Item = (String, String)>) {
        for (subject, text) in stores {
            let entry = Entry::of_store(subject, text);
            self.add_entry(if node == self.here { entry } else { entry.on(node) });
        }
    }

    fn add_entry(&mut self, entry: Entry) {
        match self.entries.iter_mut().find(|known| known.subject == entry.subject) {
            None => self.entries.push(entry),
            Some(known) if known.is_unrelated && !entry.is_unrelated => *known = entry,
            Some(_) => {}
        }
    }

    /// The TCP ports on which the service listens on this host, until it moves.
    pub(crate) fn ports(&self) -> Vec<u16> {
        listeners(&self.processes).iter().filter(|it| !it.is_udp).map(|it| it.address.port()).collect()
    }

    /// Whether a move is known to leave something behind.
    pub(crate) const fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// The standbys whose files and accounts were compared with the primary's.
    pub(crate) fn standbys(&self) -> &[String] {
        &self.standbys
    }

    /// A sentence that says how much of the hosts a verdict covers.
    pub(crate) fn coverage(&self) -> String {
        self.line(&match self.standbys.as_slice() {
            [] if self.is_compared => "the hosts were not compared.".to_owned(),
            [] => "only its parts were checked. The hosts' other files and accounts were not compared.".to_owned(),
            all => format!("the usual places for data, /etc and the accounts were compared with {}.", all.join(", ")),
        })
    }

    /// The warnings about files and accounts, and about anything that was not compared.
    pub(crate) fn file_warnings(&self) -> Vec<String> {
        let gaps = self.gaps.iter().map(|text| self.line(text));
        gaps.chain(warnings(&self.resource, self.entries.clone())).collect()
    }

    /// All warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.file_warnings().into_iter().chain(self.clients.iter().map(|text| self.line(text))).collect()
    }

    fn line(&self, text: &str) -> String {
        printable::line(&format!("{}: {text}", self.resource))
    }
}

/// The warnings for the entries of a resource. Those that nothing ties to it come last, and not under its name.
pub(crate) fn warnings(resource: &str, mut entries: Vec<Entry>) -> Vec<String> {
    entries.sort_by_key(|entry| entry.rank);
    let (unrelated, related): (Vec<Entry>, _) = entries.into_iter().partition(|entry| entry.is_unrelated);
    let (others, places): (Vec<Entry>, _) = unrelated.into_iter().partition(needs_other_remedy);
    let mut lines: Vec<String> = ranked(related).iter().map(|text| format!("{resource}: {text}")).collect();
    lines.extend(others.into_iter().map(|entry| entry.text));
    if !places.is_empty() {
        let names: Vec<&str> = places.iter().take(MAX_UNRELATED).map(|entry| entry.subject.as_str()).collect();
        lines.push(format!(
            "these places differ between the hosts, but no resource is known to use them: {}{}. Give each a `directory` \
             line in the resource that uses it, or else a `local_path` line",
            names.join(", "),
            if places.len() > MAX_UNRELATED { ", and more" } else { "" }
        ));
    }
    lines.iter().map(|line| printable::line(line)).collect()
}

/// The texts of the most important entries, and one that names the others.
fn ranked(mut entries: Vec<Entry>) -> Vec<String> {
    let rest: Vec<String> =
        entries.split_off(entries.len().min(MAX_ENTRIES)).into_iter().map(|it| it.subject).collect();
    let more = (!rest.is_empty())
        .then(|| format!("more would stay behind in a move: {}. Settle the entries above first", listed(&rest)));
    entries.into_iter().map(|entry| entry.text).chain(more).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_goes_to_the_resource_with_evidence_and_the_others_share_one_line() {
        let used = |name: &str| Entry::of_store(name.into(), format!("{name} would stay behind"));
        let unrelated = |name: &str| Entry { is_used: false, is_unrelated: true, ..used(name) };
        let mut alpha = vec![unrelated("/srv/chat"), unrelated("/srv/old"), used("/srv/both")];
        let mut omega = vec![used("/srv/chat"), unrelated("/srv/old"), unrelated("/etc/cups"), used("/srv/both")];
        gather_unrelated(vec![&mut alpha, &mut omega]);
        assert_eq!(warnings("alpha", alpha), ["alpha: /srv/both would stay behind"]);
        let lines = warnings("omega", omega);
        assert_eq!(lines[..2], ["omega: /srv/chat would stay behind", "omega: /srv/both would stay behind"]);
        assert!(lines.len() == 3 && lines[2].contains("to use them: /srv/old, /etc/cups. "), "{lines:?}");
        assert!(!lines[2].contains("omega"));
        assert_eq!(warnings("omega", vec![unrelated("/etc/crontab")]), ["/etc/crontab would stay behind"]);
    }
}
