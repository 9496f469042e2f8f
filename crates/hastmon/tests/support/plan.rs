//! What a laboratory shall be: its nodes, its resources and its settings.

use std::collections::BTreeMap;

/// True for the nodes that the standard configuration takes as watchdogs.
pub(super) fn is_watchdog(node: &str) -> bool {
    matches!(node, "w" | "v")
}

/// The standard is: heartbeat 1 s, complaint_count 3, timeout 2 s; every node but `w` and `v`
/// runs the resource, priority by its place; those two watch.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(super) nodes: Vec<String>,
    pub(super) globals: BTreeMap<String, String>,
    pub(super) of_resource: String,
    pub(super) on: BTreeMap<String, String>,
    pub(super) priorities: BTreeMap<String, i32>,
    pub(super) resources: Vec<String>,
    pub(super) files: bool,
    pub(super) own_names: bool,
    pub(super) lease: bool,
}

impl Plan {
    pub(crate) fn new(nodes: &[&str]) -> Plan {
        let standard = [
            ("timeout", "2"),
            ("heartbeat_interval", "1"),
            ("complaint_count", "3"),
            ("complaint_interval", "60"),
            // It means nothing to protocol 0.
            ("lease", "1h"),
        ];
        let runners = nodes.iter().filter(|node| !is_watchdog(node));
        Plan {
            nodes: nodes.iter().map(ToString::to_string).collect(),
            globals: standard.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            of_resource: String::new(),
            on: BTreeMap::new(),
            priorities: runners.zip(0..).map(|(node, at)| ((*node).to_owned(), at)).collect(),
            resources: vec!["res".to_owned()],
            files: false,
            own_names: false,
            lease: false,
        }
    }

    /// The daemons speak protocol 1, and a primary needs a majority. Otherwise they speak protocol 0, as beside originals.
    pub(crate) fn lease(mut self) -> Plan {
        self.lease = true;
        self.globals.remove("lease");
        self
    }

    /// Sets a parameter of the whole file.
    pub(crate) fn set(mut self, name: &str, value: &str) -> Plan {
        self.globals.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Adds lines to every resource.
    pub(crate) fn in_resource(mut self, lines: &str) -> Plan {
        self.of_resource += lines;
        self.of_resource += "\n";
        self
    }

    /// Adds lines to the global section of a node.
    pub(crate) fn on(mut self, node: &str, lines: &str) -> Plan {
        *self.on.entry(node.to_owned()).or_default() += lines;
        self
    }

    /// Sets the priority of a node (the lower number is preferred).
    pub(crate) fn priority(mut self, node: &str, number: i32) -> Plan {
        self.priorities.insert(node.to_owned(), number);
        self
    }

    /// Names the resources, instead of the one `res`.
    pub(crate) fn resources(mut self, names: impl IntoIterator<Item = String>) -> Plan {
        self.resources = names.into_iter().collect();
        self
    }

    /// The resources are files and not processes, and calls of `status` are not logged: for hundreds of them.
    pub(crate) fn files(mut self) -> Plan {
        self.files = true;
        self
    }

    /// The daemons know the names that stand in the laboratory's files `hosts` and `resolv.conf` alone (`Lab::write_names`); needs root.
    /// `None` when such tests are to be skipped.
    pub(crate) fn own_names(mut self) -> Option<Plan> {
        self.own_names = true;
        (!super::hosts::are_skipped()).then_some(self)
    }
}
