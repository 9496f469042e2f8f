//! Collects from all hosts the data, the configuration and the clients that a move of a resource would leave behind.

mod clients;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use hastmon_core::config::{Part, Program, Resource};
use hastmon_core::types::Role;
use hastmon_host::cluster::call::{CallError, checked, json_of, op};
use hastmon_host::helper::parts::footprint;
use hastmon_host::left_behind::{OP, Settings, Survey, differences};
use hastmon_host::script::printable;

use crate::{client, forward};

/// Longer than a node's own limit for its search.
const CALL_TIMEOUT: Duration = Duration::from_secs(35);

/// The search for one resource.
#[derive(Debug, Default)]
pub(crate) struct Search {
    resource: String,
    /// The resource has a unit, a stack or a process, and the secret that a search of other hosts needs.
    asks_others: bool,
    /// Each with its node. A node can have several, because a service shows more while it runs.
    surveys: Vec<(String, Survey)>,
    /// The warning about clients on this host.
    clients: Option<String>,
    failures: BTreeSet<String>,
    here: String,
}

impl Search {
    /// Searches this host, which is the node `here`.
    pub(crate) fn begin(resource: &Resource, here: &str) -> Self {
        let mut this = Self { resource: resource.name.clone(), here: here.to_owned(), ..Self::default() };
        if let Program::Parts(parts) = &resource.exec
            && resource.nodes.len() > 1
        {
            this.asks_others = resource.key.is_some()
                && parts.iter().any(|it| matches!(it.plain(), Part::Unit(_) | Part::Compose(_) | Part::Process(_)));
            if resource.role_on_start != Role::Witness {
                let footprint = footprint(parts, here, &resource.name);
                this.clients = clients::warning(resource, parts, &footprint.processes);
                this.surveys.push((here.to_owned(), Survey::of(&footprint, parts, &resource.local_paths)));
            }
        }
        this
    }

    /// The configuration on this host.
    pub(crate) fn settings(&self) -> Option<&Settings> {
        self.surveys.iter().find(|(node, _)| *node == self.here).map(|(_, survey)| &survey.settings)
    }

    /// Searches the other data nodes that are connected. The absence of a node has its own warning.
    pub(crate) fn ask_others(&mut self, control: &Path) {
        let Some(detail) = self.asks_others.then(|| forward::detail_of(control, &self.resource)).flatten() else {
            return;
        };
        let request = op(OP).with_str("resource0", &self.resource);
        for other in detail.nodes {
            let node = other.node;
            if node == self.here || !matches!(other.role, Some(Role::Primary | Role::Secondary)) {
                continue;
            }
            let reply = client::call(control, Some(&node), &request, CALL_TIMEOUT).and_then(checked);
            match reply.and_then(|reply| json_of(&reply)) {
                Ok(survey) => self.surveys.push((node, survey)),
                // `cluster` shows an unfinished upgrade.
                Err(CallError::TooOld(_)) => {}
                Err(error) => _ = self.failures.insert(format!("the files on {node} were not examined: {error}")),
            }
        }
    }

    /// The warnings about data and configuration. A place is named only once.
    pub(crate) fn file_warnings(&self) -> Vec<String> {
        let (mut lines, mut places, mut settings) = (Vec::new(), BTreeSet::new(), Vec::<(&str, &Settings)>::new());
        for (node, survey) in &self.surveys {
            for (_, text) in survey.data.iter().filter(|(place, _)| places.insert(*place)) {
                lines.push(if *node == self.here { text.clone() } else { format!("on {node}: {text}") });
            }
            if settings.iter().all(|(known, _)| known != node) {
                settings.push((node, &survey.settings));
            }
        }
        lines.extend(differences(&settings));
        lines.iter().chain(&self.failures).map(|text| self.line(text)).collect()
    }

    /// All warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.file_warnings().into_iter().chain(self.clients.iter().map(|text| self.line(text))).collect()
    }

    fn line(&self, text: &str) -> String {
        printable::line(&format!("{}: {text}", self.resource))
    }
}
