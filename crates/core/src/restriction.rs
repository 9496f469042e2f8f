//! The restrictions that operators put on where a resource runs: nowhere (`stop`), or not on some node (`drain`).
//!
//! Each restriction is a versioned value of its own, so commands about different nodes never undo each other. The values
//! are sent and stored with the [pause](crate::pause). Every vote reply carries them, so a node cannot win the lease
//! without learning of a restriction that a quorum has recorded.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use hastmon_replica::{Diagnosis, Remedy};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::config::{MAX_NAME_LEN, MAX_NODES};
use crate::time::Duration;

/// A node that has been drained for this long may have been forgotten.
pub const LONG_DRAIN: Duration = Duration::from_secs(24 * 3600);
/// The author of the drains that precede a detach. No user has this name, and it is short enough to be recorded whole.
pub const DETACH_AUTHOR: &str = "detach command";
/// The author that turns such a drain into an ordinary one.
pub const UNDO_AUTHOR: &str = "detach --undo";
/// The author of the values with which a takeover ends the earlier stops and drains.
pub(crate) const TAKEOVER_AUTHOR: &str = "takeover";

/// The most values of one resource: one for each node, and the stop.
const MAX_VALUES: usize = MAX_NODES + 1;
/// The maximum size of the text form in bytes. A line has three names, two numbers and a task.
pub const MAX_TEXT_LEN: usize = MAX_VALUES * (3 * MAX_NAME_LEN + 72);
/// The highest valid version. Some version must be able to follow any that normal use reaches.
const MAX_VERSION: u64 = u64::MAX / 2;
/// The first field of each line of the text form.
const KEYWORD: &str = "restriction";

/// Where a restriction keeps the resource from running.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// The resource is stopped.
    Everywhere,
    /// This node is drained.
    Node(String),
}

/// A task of `hastmonctl postgresql`. Its node alone may have the right data until it has ended.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Maintenance {
    /// The data is replaced with a backup.
    Restore,
    /// The data is converted for another major version.
    Upgrade,
    /// The server runs without hastmon. This lasts until it is undone.
    Detach,
}

/// The last command about one scope. Of two values, the greater one wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Restriction {
    /// Increases whenever the restriction is imposed, and with a takeover. Lifting keeps the version, so a `start` that no quorum has seen
    /// cannot undo a later `stop`.
    pub version: u64,
    /// Whether `start` or `undrain` has ended the restriction.
    pub is_lifted: bool,
    /// The time of the command in seconds since 1970.
    pub since_unix_s: u64,
    /// The node on which the command was run.
    pub node: String,
    /// The operator.
    pub by: String,
    /// The task that has imposed the restriction, and alone lifts it.
    pub maintenance: Option<Maintenance>,
}

impl Restriction {
    /// Whether this drain precedes a detach. The resource may then run on [`node`](Self::node) without a lease, even
    /// before the detach is recorded.
    pub fn is_for_detach(&self) -> bool {
        self.by == DETACH_AUTHOR
    }
}

impl fmt::Display for Restriction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "by {} on {}", self.by, self.node)
    }
}

/// All restrictions of one resource, including lifted ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Restrictions(BTreeMap<Scope, Restriction>);

impl Restrictions {
    /// The value of a resource that was never restricted.
    pub const NONE: Self = Self(BTreeMap::new());

    /// Whether the resource was never restricted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The last command about a scope.
    pub fn get(&self, scope: &Scope) -> Option<&Restriction> {
        self.0.get(scope)
    }

    /// The last command about each scope.
    pub fn iter(&self) -> impl Iterator<Item = (&Scope, &Restriction)> {
        self.0.iter()
    }

    /// The stop that is in effect.
    pub fn stop(&self) -> Option<&Restriction> {
        self.get(&Scope::Everywhere).filter(|stop| !stop.is_lifted)
    }

    /// The drained nodes.
    pub fn drains(&self) -> impl Iterator<Item = (&str, &Restriction)> {
        self.iter().filter_map(|(scope, drain)| match scope {
            Scope::Node(node) if !drain.is_lifted => Some((node.as_str(), drain)),
            _ => None,
        })
    }

    /// The drain of a node, if it is in effect.
    pub fn drain_of(&self, node: &str) -> Option<&Restriction> {
        self.drains().find(|(drained, _)| *drained == node).map(|(_, drain)| drain)
    }

    /// The restrictions of a task that has not ended.
    pub fn of_maintenance(&self) -> impl Iterator<Item = (&Scope, &Restriction)> {
        self.iter().filter(|(_, value)| value.maintenance.is_some() && !value.is_lifted)
    }

    /// The task that has not ended, and one of its restrictions, which names its node.
    pub fn maintenance(&self) -> Option<(Maintenance, &Restriction)> {
        self.of_maintenance().find_map(|(_, value)| Some((value.maintenance?, value)))
    }

    /// Describes the task that has not ended, and the ways out of it.
    pub fn describe_maintenance(&self, resource: &str) -> Option<Diagnosis> {
        let (task, Restriction { node, by, .. }) = self.maintenance()?;
        let (text, purpose, command) = match task {
            Maintenance::Detach => (
                format!("detached by {by}: it runs on {node} without hastmon"),
                "Remove the resource or hastmon. Or to take it back",
                "detach --undo",
            ),
            _ => (format!("the {task} by {by} has not ended"), "If it was interrupted", "postgresql continue"),
        };
        Some(Diagnosis::new(text, [Remedy::on(purpose, node, format!("hastmonctl {command} {resource}"))]))
    }

    /// Whether `other` has the same last command about a scope, whatever its release.
    pub fn agrees_with(&self, other: &Self, scope: &Scope) -> bool {
        let plain = |of: &Self| of.get(scope).map(|value| Restriction { maintenance: None, ..value.clone() });
        plain(self) == plain(other)
    }

    /// Whether the resource must not run on `node`.
    pub fn bars(&self, node: &str) -> bool {
        self.stop().is_some() || self.drain_of(node).is_some()
    }

    /// Why the resource must not run on `node`.
    pub fn why_barred(&self, node: &str) -> Option<String> {
        let drained = || self.drain_of(node).map(|drain| format!("{node} is drained {drain}"));
        self.stop().map(|stop| format!("the resource is stopped {stop}")).or_else(drained)
    }

    /// The value for a new command. The version follows the clock, which orders commands that have not seen each other.
    pub fn next(&self, scope: &Scope, is_lifted: bool, by: &str, node: &str, unix_now_s: u64) -> Restriction {
        let known = self.get(scope).map_or(0, |known| known.version);
        let version = if is_lifted { known } else { (known + 1).max(unix_now_s).min(MAX_VERSION) };
        Restriction {
            version,
            is_lifted,
            since_unix_s: unix_now_s,
            node: node.to_string(),
            by: by.to_string(),
            maintenance: None,
        }
    }

    /// The value with which a takeover on `node` ends a restriction. Its version is that of a new restriction, so it also
    /// ends an earlier one that only a missing node has.
    pub(crate) fn for_takeover(&self, scope: &Scope, node: &str, unix_now_s: u64) -> Restriction {
        Restriction { is_lifted: true, ..self.next(scope, false, TAKEOVER_AUTHOR, node, unix_now_s) }
    }

    /// The latest takeover, unless a `stop` has followed.
    pub(crate) fn last_takeover(&self) -> Option<&Restriction> {
        self.get(&Scope::Everywhere).filter(|value| value.is_lifted && value.by == TAKEOVER_AUTHOR)
    }

    /// Imposes the stop of a detach on `node` again, if `self` has replaced it with a takeover that did not know of it.
    /// That host runs the service without hastmon, so only the other node can end the second instance.
    pub(crate) fn keep_detach(&mut self, before: &Self, node: &str) {
        let Some(stop) = before.stop().filter(|stop| stop.node == node) else { return };
        let Some(takeover) = self.last_takeover().filter(|takeover| takeover.node != node) else { return };
        if stop.maintenance == Some(Maintenance::Detach) && takeover.version > stop.version {
            let version = (takeover.version + 1).min(MAX_VERSION);
            self.insert(Scope::Everywhere, Restriction { version, ..stop.clone() });
        }
    }

    /// Stores a value if it wins over the known one.
    pub fn insert(&mut self, scope: Scope, value: Restriction) {
        if self.get(&scope).map_or(self.0.len() < MAX_VALUES, |known| *known < value) {
            self.0.insert(scope, value);
        }
    }

    /// Takes over the newer values of `other`.
    pub fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(scope, value)| self.insert(scope.clone(), value.clone()));
    }

    /// Drops the values about nodes that are not listed.
    pub fn retain_nodes(&mut self, nodes: &[String]) {
        self.0.retain(|scope, _| !matches!(scope, Scope::Node(node) if !nodes.contains(node)));
    }

    /// A number that is equal for equal values, and 0 if there are none.
    pub fn digest(&self) -> u64 {
        if self.is_empty() {
            return 0;
        }
        let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(self.to_text()));
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }

    /// The form for messages and files: a line for each value, with tabs between its fields.
    pub fn to_text(&self) -> String {
        let line = |(scope, value): (&Scope, &Restriction)| {
            let Restriction { version, is_lifted, since_unix_s, node, by, maintenance } = value;
            let task = maintenance.map(|task| format!("\t{task}")).unwrap_or_default();
            let drained = if let Scope::Node(drained) = scope { drained.as_str() } else { "" };
            format!("{KEYWORD}\t{drained}\t{version}\t{is_lifted}\t{since_unix_s}\t{node}\t{by}{task}\n")
        };
        self.iter().map(line).collect()
    }

    /// Reads the lines of [`to_text`](Self::to_text), and ignores all others.
    pub fn from_text(text: &str) -> Self {
        let mut all = Self::NONE;
        text.lines().filter_map(parse_line).for_each(|(scope, value)| all.insert(scope, value));
        all
    }
}

fn parse_line(line: &str) -> Option<(Scope, Restriction)> {
    let mut fields = line.split('\t');
    let mut next = || fields.next().filter(|field| field.len() <= MAX_NAME_LEN && !field.contains(char::is_control));
    next().filter(|keyword| *keyword == KEYWORD)?;
    let scope = match next()? {
        "" => Scope::Everywhere,
        node => Scope::Node(node.to_string()),
    };
    let value = Restriction {
        version: next()?.parse().ok().filter(|version| *version <= MAX_VERSION)?,
        is_lifted: next()?.parse().ok()?,
        since_unix_s: next()?.parse().ok()?,
        node: next()?.to_string(),
        by: next()?.to_string(),
        maintenance: next().and_then(|task| task.parse().ok()),
    };
    Some((scope, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(before: &Restrictions, scope: Scope, is_lifted: bool, node: &str, unix_s: u64) -> Restrictions {
        let mut all = before.clone();
        all.insert(scope.clone(), before.next(&scope, is_lifted, "uid 7", node, unix_s));
        all
    }

    #[test]
    fn unseen_start_does_not_undo_a_later_stop_whatever_the_clocks_show() {
        let stopped = after(&Restrictions::NONE, Scope::Everywhere, false, "a", 100);
        let mut isolated = after(&stopped, Scope::Everywhere, true, "z", 9000);
        assert_eq!(isolated.stop(), None);
        isolated.merge(&after(&stopped, Scope::Everywhere, false, "a", 5));
        assert!(isolated.stop().is_some());
    }

    #[test]
    fn concurrent_drains_of_two_nodes_both_hold_and_survive_the_text_form() {
        let [mut one, other] =
            ["a", "b"].map(|node| after(&Restrictions::NONE, Scope::Node(node.into()), false, node, 1));
        one.merge(&other);
        assert_eq!(["a", "b", "c"].map(|node| one.why_barred(node).is_some()), [true, true, false]);
        let invalid =
            format!("other\n{KEYWORD}\t\t{}\tfalse\t1\ta\tx\n{KEYWORD}\t\t1\tfalse\t1\ta\t\u{1b}\n", u64::MAX);
        assert_eq!(Restrictions::from_text(&(one.to_text() + &invalid)), one);
    }
}
