//! The resource's event log: one line for each run of the exec script and for each change in what really runs. All
//! nodes of a lab append to one file, so the lines are in the order of the events.

use std::collections::{BTreeMap, BTreeSet};

use crate::time::seconds;

/// One line: `<ns since boot> <node> <what> <arguments...> pid=<pid>`.
///
/// `what` is the hook that the script was run for, or one of: `up` (the resource is about to run), `down` (it has
/// certainly stopped), `died` (it was killed, or the whole node if no resource is named), `frozen` (all of the node's
/// processes are suspended), `thawed` (they continue, including the resource).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The time, with a resolution of 10 ms. A shell cannot read the clock more precisely without starting a process.
    pub at_ns: u64,
    pub node: String,
    pub what: String,
    pub args: Vec<String>,
    pub pid: i32,
}

impl Event {
    /// The event and its arguments, such as `role res init primary`.
    pub fn call(&self) -> String {
        std::iter::once(&self.what).chain(&self.args).map(String::as_str).collect::<Vec<_>>().join(" ")
    }
}

/// Parses a log. An incomplete last line, left by a killed writer, is skipped.
pub fn parse(text: &str) -> Vec<Event> {
    text.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Event> {
    let mut words: Vec<&str> = line.split_whitespace().collect();
    let pid = words.pop()?.strip_prefix("pid=")?.parse().ok()?;
    let (head, args) = words.split_at_checked(3)?;
    let [at, node, what] = head else { return None };
    Some(Event {
        at_ns: at.parse().ok()?,
        node: (*node).to_owned(),
        what: (*what).to_owned(),
        args: args.iter().map(|word| (*word).to_owned()).collect(),
        pid,
    })
}

/// An interval in which one resource ran on more than one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    pub resource: String,
    pub nodes: Vec<String>,
    pub from_ns: u64,
    /// `None` if the overlap lasts until the end of the log.
    pub until_ns: Option<u64>,
}

impl std::fmt::Display for Overlap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Overlap { resource, nodes, from_ns, until_ns } = self;
        let length = match until_ns {
            Some(until) => format!("for {:.2} s", seconds(until.saturating_sub(*from_ns))),
            None => "until the end of the test".to_owned(),
        };
        write!(f, "{resource} ran on {} at {:.2} s, {length}", nodes.join(" and "), seconds(*from_ns))
    }
}

/// All intervals in which a resource ran on two or more nodes.
pub fn overlaps(events: &[Event]) -> Vec<Overlap> {
    let mut running: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut frozen: BTreeSet<(&str, &str)> = BTreeSet::new();
    let mut open: BTreeMap<&str, Overlap> = BTreeMap::new();
    let mut found = Vec::new();
    for event in events {
        let resource = event.args.first().map(String::as_str);
        match (event.what.as_str(), resource) {
            ("up", Some(resource)) => {
                running.entry(resource).or_default().insert(&event.node);
            }
            ("down" | "died", Some(resource)) => {
                running.entry(resource).or_default().remove(event.node.as_str());
            }
            ("died", None) => {
                running.values_mut().for_each(|nodes| _ = nodes.remove(event.node.as_str()));
                frozen.retain(|(_, node)| *node != event.node);
            }
            ("frozen", None) => {
                for (resource, nodes) in &mut running {
                    if nodes.remove(event.node.as_str()) {
                        frozen.insert((*resource, &event.node));
                    }
                }
            }
            ("thawed", None) => {
                for (resource, nodes) in &mut running {
                    if frozen.remove(&(*resource, event.node.as_str())) {
                        nodes.insert(&event.node);
                    }
                }
            }
            _ => continue,
        }
        for (resource, nodes) in &running {
            if nodes.len() < 2 {
                found.extend(open.remove(resource).map(|overlap| Overlap { until_ns: Some(event.at_ns), ..overlap }));
            } else if !open.contains_key(resource) {
                let nodes = nodes.iter().map(ToString::to_string).collect();
                let resource_name = (*resource).to_owned();
                let overlap = Overlap { resource: resource_name, nodes, from_ns: event.at_ns, until_ns: None };
                open.insert(resource, overlap);
            }
        }
    }
    found.extend(open.into_values());
    found
}
