//! The description of a lab: its nodes, resources and settings.

use std::collections::BTreeMap;

/// Whether the standard configuration makes this node a witness.
pub(crate) fn is_witness(node: &str) -> bool {
    matches!(node, "w" | "v")
}

/// Describes a lab. The defaults are the lease, a heartbeat of 1 s, `complaint_count` 3 and a timeout of 2 s. `w` and `v` are
/// witnesses. All other nodes can run the resource, with priorities in list order.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(crate) nodes: Vec<String>,
    pub(crate) globals: BTreeMap<String, String>,
    pub(crate) resource_lines: String,
    pub(crate) on: BTreeMap<String, String>,
    pub(crate) priorities: BTreeMap<String, i32>,
    pub(crate) resources: Vec<String>,
    pub(crate) files: bool,
    pub(crate) private_dns: bool,
    pub(crate) lease: bool,
}

impl Plan {
    pub fn new(nodes: &[&str]) -> Plan {
        let standard =
            [("timeout", "2"), ("heartbeat_interval", "1"), ("complaint_count", "3"), ("complaint_interval", "60")];
        let runners = nodes.iter().filter(|node| !is_witness(node));
        Plan {
            nodes: nodes.iter().map(ToString::to_string).collect(),
            globals: standard.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            resource_lines: String::new(),
            on: BTreeMap::new(),
            priorities: runners.zip(0..).map(|(node, at)| ((*node).to_owned(), at)).collect(),
            resources: vec!["res".to_owned()],
            files: false,
            private_dns: false,
            lease: true,
        }
    }

    /// Starts the daemons with `--legacy-peers`, so that they use protocol 0 and no lease. This is only for the tests in
    /// system/legacy, and for those of mixed clusters.
    pub fn legacy(mut self) -> Plan {
        self.lease = false;
        self
    }

    /// Sets a global parameter.
    pub fn set(mut self, name: &str, value: &str) -> Plan {
        self.globals.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Adds lines to every resource.
    pub fn in_resource(mut self, lines: &str) -> Plan {
        self.resource_lines += lines;
        self.resource_lines += "\n";
        self
    }

    /// Adds lines to the global section of a node.
    pub fn on(mut self, node: &str, lines: &str) -> Plan {
        *self.on.entry(node.to_owned()).or_default() += lines;
        self
    }

    /// Sets the priority of a node (the lower number is preferred).
    pub fn priority(mut self, node: &str, number: i32) -> Plan {
        self.priorities.insert(node.to_owned(), number);
        self
    }

    /// Names the resources, instead of the one `res`.
    pub fn resources(mut self, names: impl IntoIterator<Item = String>) -> Plan {
        self.resources = names.into_iter().collect();
        self
    }

    /// Uses files instead of processes as resources, and does not log `status` runs. This is for tests with hundreds of
    /// resources.
    pub fn files(mut self) -> Plan {
        self.files = true;
        self
    }

    /// Makes the daemons resolve names only through the lab's `hosts` and `resolv.conf` (`Lab::write_names`). Needs
    /// root. Returns `None` if such tests are skipped.
    pub fn private_dns(mut self) -> Option<Plan> {
        self.private_dns = true;
        (!crate::hosts::are_skipped()).then_some(self)
    }
}
