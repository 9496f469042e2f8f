//! Collects from all hosts the data, the configuration, the accounts and the clients that a move of a resource would
//! leave behind.

mod clients;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use hastmon_core::config::{Program, Resource};
use hastmon_core::types::Role;
use hastmon_host::cluster::call::{checked, json_of, op, with_json};
use hastmon_host::helper::parts::footprint;
use hastmon_host::script::printable;
use hastmon_left_behind::sockets::listeners;
use hastmon_left_behind::{Entry, Inventory, OP, Order, Scope, Survey, is_compared, listed, other_files};
use rustix::process::Pid;

use crate::{client, forward};

/// Longer than the limits of two nodes for two inventories each.
const CALL_TIMEOUT: Duration = Duration::from_secs(135);
/// The entries that are shown for a resource. They fit on a screen.
const MAX_ENTRIES: usize = 15;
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

/// Compares the hosts for each of these resources. A place is named only for the first.
pub(crate) fn compare_hosts<'a>(searches: impl IntoIterator<Item = &'a mut Search>, control: &Path) {
    let (mut named, mut whole) = (BTreeSet::new(), 0);
    for search in searches.into_iter().filter(|search| search.is_compared) {
        search.ask(control, if whole < MAX_WHOLE_COMPARISONS { Scope::Host } else { Scope::Service });
        whole += usize::from(!search.standbys.is_empty());
        search.entries.retain(|entry| named.insert(entry.subject.clone()));
    }
}

impl Search {
    /// Lists the places that the service declares or has open on this host, which is the node `here`.
    pub(crate) fn begin(resource: &Resource, here: &str) -> Self {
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
            this.add_stores(here, Inventory::of(&footprint, parts, &resource.local_paths, &Order::default()).stores);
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
        if self.entries.iter().all(|known| known.subject != entry.subject) {
            self.entries.push(entry);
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
        let lines = ranked(self.entries.clone()).into_iter().chain(self.gaps.iter().cloned());
        lines.map(|text| self.line(&text)).collect()
    }

    /// All warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.file_warnings().into_iter().chain(self.clients.iter().map(|text| self.line(text))).collect()
    }

    fn line(&self, text: &str) -> String {
        printable::line(&format!("{}: {text}", self.resource))
    }
}

/// The texts of the most important entries, and one that names the others.
pub(crate) fn ranked(mut entries: Vec<Entry>) -> Vec<String> {
    entries.sort_by_key(|entry| entry.rank);
    let rest: Vec<String> =
        entries.split_off(entries.len().min(MAX_ENTRIES)).into_iter().map(|it| it.subject).collect();
    let more = (!rest.is_empty())
        .then(|| format!("more would stay behind in a move: {}. Settle the entries above first", listed(&rest)));
    entries.into_iter().map(|entry| entry.text).chain(more).collect()
}
