//! The typed status of a resource beyond the legacy fields, for programs and for display.
//!
//! This module defines only the encoding. Legacy nodes ignore all of these fields.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::time::Duration;

use hastmon_replica::Act;
use hastmon_replica::finding::Finding;
use hastmon_replica::message::Message;

use super::audit::{verdicts, with_verdicts};
use super::nv::{Fields, List};
use super::probes::{probe, with_probe};
use super::routes::{route, with_route};
use super::sentences::NOT_LISTENING;
use super::{findings, replication};
use crate::health::ProbeReport;
use crate::pause::PauseDetails;
use crate::readiness::Verdict;
use crate::replication::ReplicationDetail;
use crate::restriction::Restrictions;
use crate::route::RouteReport;
use crate::types::{Role, State};

/// Maximum number of items read from one list in a message. There are never this many nodes or settings.
const MAX_ITEMS: usize = 4096;

/// The mechanism that prevents two nodes from running the resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protection {
    /// No protection: legacy nodes are allowed, or an operator has declared the other nodes to be off (`is_forced`).
    #[default]
    None,
    /// The lease.
    Lease,
    /// The lease and a fence script.
    LeaseAndFencing,
}

impl Protection {
    /// Returns the name used on the wire and in `status`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lease => "lease",
            Self::LeaseAndFencing => "lease+fencing",
        }
    }

    const ALL: [Self; 3] = [Self::None, Self::Lease, Self::LeaseAndFencing];
}

/// A setting that has a different value in a peer's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigDifference {
    /// The peer's name.
    pub node: String,
    /// The name of the setting.
    pub setting: String,
    /// The value on this node.
    pub here: String,
    /// The value on the peer.
    pub there: String,
}

/// One of several addresses of a peer, at which the peer is unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostPath {
    /// The peer's name.
    pub node: String,
    /// The address, as configured.
    pub address: String,
    /// How long the address has been unreachable.
    pub lost_for: Duration,
    /// Why the path failed.
    pub why: String,
}

/// The status of one node of the resource: this node, or a peer as it reports itself. A peer without a role is not
/// connected or is silent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeDetail {
    /// The node's name.
    pub node: String,
    /// The node's role.
    pub role: Option<Role>,
    /// The state of the resource on that node. A witness reports the state of the resource in the whole cluster.
    pub state: Option<State>,
    /// The node's priority. The node with the lowest number takes over first.
    pub priority: Option<i32>,
    /// How long the peer has been connected to this node; `None` for this node itself.
    pub connected_for: Option<Duration>,
    /// For a silent peer: its last reported role and state, and the age of that report.
    pub last_report: Option<(Role, State, Duration)>,
}

impl NodeDetail {
    /// Describes a silent peer and its last report.
    pub fn describe_silence(&self) -> Option<String> {
        let (role, state, silent_for) = self.last_report?;
        let ago = silent_for.as_secs_f64();
        Some(format!("{} for {ago:.1} s; before that it was {role}, state {state}", self.node))
    }
}

/// The status of a resource beyond the legacy fields. Durations have microsecond precision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusDetail {
    /// The name of this node.
    pub node: String,
    /// The mechanism that prevents two nodes from running the resource.
    pub protection: Protection,
    /// The epoch of the lease held here, or else the highest epoch that this node has voted for.
    pub epoch: u64,
    /// Whether an operator forced the lease held here.
    pub is_forced: bool,
    /// The remaining time of the lease held here, unless it is renewed.
    pub lease_left: Option<Duration>,
    /// The number of votes that this node has.
    pub votes: Option<u32>,
    /// The number of reachable nodes, including this one.
    pub reachable: Option<u32>,
    /// The number of voters.
    pub voters: u32,
    /// The number of votes in a quorum.
    pub needed: u32,
    /// The node to which this node's vote is bound, and the remaining time.
    pub bound: Option<(String, Duration)>,
    /// The node that runs the resource, as far as this one knows.
    pub runs_on: Option<String>,
    /// For a secondary that can take over: the approximate failover time.
    pub takeover_time: Option<Duration>,
    /// For a secondary: a description of what it would do if the primary failed now, or why it could not take over.
    pub takeover_outlook: Option<Message>,
    /// Why this node does not vote.
    pub why_no_votes: Option<String>,
    /// What a primary, or a secondary that wants to take over, is waiting for.
    pub waiting_for: Option<Message>,
    /// Why this node has not finished an operator's command, which hastmonctl prints while it waits.
    pub command_waits_for: Option<String>,
    /// The failed hooks that are still relevant, each with its last line of output.
    pub script_failures: Vec<Message>,
    /// The worst wake-up delay in the last minute.
    pub lateness: Option<Duration>,
    /// If the resource is paused: the node on which the pause was requested, by whom, since when and for how long.
    pub pause: Option<(String, PauseDetails)>,
    /// The stop of the resource and the drained nodes.
    pub restrictions: Restrictions,
    /// The node on which the paused resource must be renamed first.
    pub renames_first: Option<String>,
    /// The primary to which votes are pinned, and their number.
    pub pinned_votes: Option<(String, u32)>,
    /// Whether the lease held here has no end because a quorum of votes is pinned.
    pub is_lease_pinned: bool,
    /// Whether this node's vote is pinned without a time limit.
    pub is_vote_pinned: bool,
    /// Whether that pin lasts only while the holder has the only in-sync copy.
    pub is_pinned_to_only_copy: bool,
    /// Whether `allow_address_on_both` is in effect.
    pub may_be_on_both: bool,
    /// Whether the primary of two nodes continues without the other, and without fencing it.
    pub continues_alone: bool,
    /// Whether this standby is not ready, but tries to run the resource if no other node can.
    pub is_last_resort: bool,
    /// Whether the service is down after a failure, so that a start in progress is only another attempt.
    pub is_retrying: bool,
    /// Whether the service has just exited on this primary, or a container keeps exiting while its stack starts.
    pub is_unsteady: bool,
    /// Whether this node's vote is bound only by the record from before the daemon started, because the holder has been
    /// silent since then.
    pub is_vote_recovered: bool,
    /// Whether the resource may be running although no primary reports it.
    pub is_location_uncertain: bool,
    /// Whether this node cannot start the resource until a missing node or copy returns, or an operator takes over.
    pub needs_takeover: bool,
    /// Whether this node's database or one of its directories has vanished, or has never arrived.
    pub lacks_data: bool,
    /// Whether `start` would use a standby's files, which lack any changes made on the last primary during the stop.
    pub starts_earlier_files: bool,
    /// The nodes that do not answer, and [may still be serving](crate::lease::unseen) the replicated data.
    pub unseen_primaries: Vec<String>,
    /// The loss of data on this node that waits for `replica confirm`.
    pub pending_loss: Option<Act>,
    /// All findings: a pause first, then the severe ones, then the rest.
    pub findings: Vec<Finding>,
    /// The nodes of the resource, in the order of the configuration.
    pub nodes: Vec<NodeDetail>,
    /// The settings that differ in a peer's configuration.
    pub differences: Vec<ConfigDifference>,
    /// The addresses at which peers with several addresses are unreachable.
    pub lost_paths: Vec<LostPath>,
    /// The timeout after which the hardware watchdog resets a frozen host, or why it is not armed; `None` if none is
    /// configured.
    pub hardware_watchdog: Option<Result<Duration, String>>,
    /// How many nodes may fail now while the resource keeps running or fails over; `None` if this node does not know.
    pub may_fail: Option<u32>,
    /// The nodes that currently do not contribute to redundancy, each with a description of its problem.
    pub node_problems: Vec<(String, Message)>,
    /// Those of `node_problems` whose host is up while nothing listens on the daemon's port.
    pub not_listening: Vec<String>,
    /// The number of recent unexpected exits, if the resource is in a crash loop on this node.
    pub recent_exits: Option<u32>,
    /// The probes of this node and of the nodes that it reaches, each with its node.
    pub probes: Vec<(String, ProbeReport)>,
    /// The routes as this node and the nodes that it reaches know them, each with its node.
    pub routes: Vec<(String, RouteReport)>,
    /// The verdict on each standby.
    pub standbys: Vec<Verdict>,
    /// The copies of the data, if the resource is replicated.
    pub replication: Option<ReplicationDetail>,
}

impl NodeDetail {
    /// Reads node number `j` of resource number `i`.
    fn decode(fields: Fields<'_>, i: usize, j: usize) -> Option<Self> {
        let name = |field: &str| format!("{field}{i}.{j}");
        Some(Self {
            node: fields.str(&name("peer"))?.to_owned(),
            role: fields.u8(&name("peer_role")).and_then(Role::from_wire),
            state: fields.u8(&name("peer_state")).map(State::from_wire),
            priority: fields.i32(&name("peer_priority")),
            connected_for: fields.u64(&name("peer_us")).map(Duration::from_micros),
            last_report: fields.u8(&name("peer_was")).and_then(Role::from_wire).and_then(|role| {
                let state = State::from_wire(fields.u8(&name("peer_was_state"))?);
                Some((role, state, Duration::from_micros(fields.u64(&name("peer_silent_us"))?)))
            }),
        })
    }
}

/// The losses that `replica confirm` can accept, with their names in a reply.
const LOSSES: [(Act, &str); 3] =
    [(Act::DropUnreplicated, "unreplicated"), (Act::DropDamaged, "damaged"), (Act::EndServer, "unsaved")];

impl StatusDetail {
    /// Returns the node on which the resource was left during a pause: the resource last ran there, hastmon is off
    /// there, and this node's vote has not been released.
    pub fn left_on(&self) -> Option<&str> {
        let (holder, _) = self.bound.as_ref().filter(|(holder, _)| *holder != self.node && self.runs_on.is_none())?;
        (self.pause.is_some() && self.not_listening.contains(holder)).then_some(holder)
    }

    /// Whether this node reaches too few voters. One of two nodes may do without the other, so that does not count.
    pub fn lacks_quorum(&self) -> bool {
        self.voters > 2 && self.reachable.is_some_and(|votes| votes < self.needed)
    }

    /// The other nodes that this node does not hear.
    pub fn missing_nodes(&self) -> Vec<String> {
        let missing = self.nodes.iter().filter(|of| of.node != self.node && of.role.is_none());
        missing.map(|of| of.node.clone()).collect()
    }

    /// Appends the facts that a task checks before it changes data.
    fn append_risks(&self, list: List, i: usize) -> List {
        let loss = LOSSES.iter().find(|(act, _)| self.pending_loss == Some(*act));
        let list = list.with_some(loss, |list, (_, word)| list.with_str(&format!("pending_loss{i}"), word));
        let unseen = self.unseen_primaries.iter().enumerate();
        unseen
            .fold(list, |list, (j, node)| list.with_str(&format!("unseen{i}.{j}"), node))
            .with_flag(&format!("lacks_data{i}"), self.lacks_data)
            .with_flag(&format!("earlier_files{i}"), self.starts_earlier_files)
    }

    /// Appends the fields of resource number `i`.
    pub fn append_to(&self, list: List, i: usize) -> List {
        let name = |field: &str| format!("{field}{i}");
        let mut list = self
            .append_risks(list, i)
            .with_str(&name("node"), &self.node)
            .with_str(&name("protection"), self.protection.as_str())
            .with_u64(&name("epoch"), self.epoch)
            .with_u8(&name("is_forced"), u8::from(self.is_forced))
            .with_u64(&name("voters"), self.voters.into())
            .with_u64(&name("needed"), self.needed.into());
        let bound = self.bound.as_ref().map(|(_, left)| *left);
        for (field, span) in [
            ("lease_left_us", self.lease_left),
            ("bound_us", bound),
            ("standby_us", self.takeover_time),
            ("lateness_us", self.lateness),
            ("paused_left_us", self.pause.as_ref().and_then(|(_, paused)| paused.left)),
            ("reset_us", self.hardware_watchdog.as_ref().and_then(|armed| armed.as_ref().ok()).copied()),
        ] {
            list = list.with_some(span, |list, span| list.with_u64(&name(field), micros(span)));
        }
        let pinned = self.pinned_votes.as_ref().map(|(_, votes)| *votes);
        for (field, count) in [
            ("votes", self.votes),
            ("in_reach", self.reachable),
            ("kept", pinned),
            ("may_fail", self.may_fail),
            ("ended", self.recent_exits),
        ] {
            list = list.with_some(count, |list, count| list.with_u64(&name(field), count.into()));
        }
        let bound = self.bound.as_ref().map(|(holder, _)| holder);
        for (field, text) in [
            ("bound", bound),
            ("runs_on", self.runs_on.as_ref()),
            ("no_votes", self.why_no_votes.as_ref()),
            ("command_waits", self.command_waits_for.as_ref()),
            ("renames_first", self.renames_first.as_ref()),
            ("kept_for", self.pinned_votes.as_ref().map(|(node, _)| node)),
            ("paused_on", self.pause.as_ref().map(|(node, _)| node)),
            ("paused_by", self.pause.as_ref().map(|(_, paused)| &paused.by)),
            ("no_reset", self.hardware_watchdog.as_ref().and_then(|armed| armed.as_ref().err())),
        ] {
            list = list.with_some(text, |list, text| list.with_str(&name(field), text));
        }
        for (field, text) in [("waits", &self.waiting_for), ("standby_told", &self.takeover_outlook)] {
            list = list.with_some(text.as_ref(), |list, text| list.with_message(&name(field), text));
        }
        if !self.restrictions.is_empty() {
            list = list.with_str(&name("restrictions"), &self.restrictions.to_text());
        }
        if let Some((_, paused)) = &self.pause {
            list = list.with_u64(&name("paused_since"), paused.since_unix_s);
        }
        for (field, flag) in [
            ("is_kept", self.is_lease_pinned),
            ("is_bound_kept", self.is_vote_pinned),
            ("is_bound_only_copy", self.is_pinned_to_only_copy),
            ("is_bound_old", self.is_vote_recovered),
            ("is_unsure", self.is_location_uncertain),
        ] {
            list = list.with_u8(&name(field), u8::from(flag));
        }
        self.append_lists(with_verdicts(list, i, &self.standbys), i)
            .with_flag(&name("may_be_on_both"), self.may_be_on_both)
            .with_flag(&name("continues_alone"), self.continues_alone)
            .with_flag(&name("last_resort"), self.is_last_resort)
            .with_flag(&name("retrying"), self.is_retrying)
            .with_flag(&name("unsteady"), self.is_unsteady)
            .with_flag(&name("needs_takeover"), self.needs_takeover)
            .with_some(self.replication.as_ref(), |list, copies| replication::with_detail(list, i, copies))
    }

    fn append_lists(&self, mut list: List, i: usize) -> List {
        for (j, failure) in self.script_failures.iter().enumerate() {
            list = list.with_message(&format!("script{i}.{j}"), failure);
        }
        for (j, (node, what)) in self.node_problems.iter().enumerate() {
            // A node's first entry says why it is not reached.
            let is_first = self.node_problems.iter().position(|(other, _)| other == node) == Some(j);
            list = list.with_public_form(&format!("lacks{i}.{j}"), what);
            let is_not_listening = is_first && self.not_listening.contains(node);
            list = list.with_flag(&format!("not_listening{i}.{j}"), is_not_listening);
            let what = if is_not_listening { NOT_LISTENING.add_to(what) } else { what.to_string() };
            list = list.with_str(&format!("lacking{i}.{j}"), node).with_str(&format!("lacks{i}.{j}"), &what);
        }
        list = findings::append(list, &format!("findings{i}"), &self.findings);
        for (j, node) in self.nodes.iter().enumerate() {
            let name = |field: &str| format!("{field}{i}.{j}");
            list = list
                .with_str(&name("peer"), &node.node)
                .with_some(node.role, |list, role| list.with_u8(&name("peer_role"), role.to_wire()))
                .with_some(node.state, |list, state| list.with_u8(&name("peer_state"), state.to_wire()))
                .with_some(node.priority, |list, priority| list.with_i32(&name("peer_priority"), priority))
                .with_some(node.connected_for, |list, span| list.with_u64(&name("peer_us"), micros(span)))
                .with_some(node.last_report, |list, (role, state, silent_for)| {
                    list.with_u8(&name("peer_was"), role.to_wire())
                        .with_u8(&name("peer_was_state"), state.to_wire())
                        .with_u64(&name("peer_silent_us"), micros(silent_for))
                });
        }
        for (j, other) in self.differences.iter().enumerate() {
            list = list
                .with_str(&format!("differs{i}.{j}"), &other.setting)
                .with_str(&format!("differs_on{i}.{j}"), &other.node)
                .with_str(&format!("differs_here{i}.{j}"), &other.here)
                .with_str(&format!("differs_there{i}.{j}"), &other.there);
        }
        for (j, (node, report)) in self.probes.iter().enumerate() {
            list = with_probe(list.with_str(&format!("probe_on{i}.{j}"), node), &format!("{i}.{j}"), report);
        }
        for (j, (node, report)) in self.routes.iter().enumerate() {
            list = with_route(list.with_str(&format!("route_on{i}.{j}"), node), &format!("{i}.{j}"), report);
        }
        for (j, path) in self.lost_paths.iter().enumerate() {
            list = list
                .with_str(&format!("lost_way{i}.{j}"), &path.address)
                .with_str(&format!("lost_way_to{i}.{j}"), &path.node)
                .with_u64(&format!("lost_way_us{i}.{j}"), micros(path.lost_for))
                .with_str(&format!("lost_way_why{i}.{j}"), &path.why);
        }
        list
    }

    /// Reads the fields of resource number `i`. Returns `None` if a required field is missing.
    pub fn decode(fields: Fields<'_>, i: usize) -> Option<Self> {
        let name = |field: &str| format!("{field}{i}");
        let text = |field: &str| fields.str(&name(field)).map(ToOwned::to_owned);
        let count = |field: &str| fields.u64(&name(field)).map(|number| u32::try_from(number).unwrap_or(u32::MAX));
        let span = |field: &str| fields.u64(&name(field)).map(Duration::from_micros);
        let protection_name = text("protection")?;
        let item = |field: &str, j: usize| fields.str(&format!("{field}{i}.{j}")).map(ToOwned::to_owned);
        let difference = |j: usize| {
            let (node, setting) = (item("differs_on", j)?, item("differs", j)?);
            Some(ConfigDifference { node, setting, here: item("differs_here", j)?, there: item("differs_there", j)? })
        };
        let (node_problems, not_listening) = decode_lacking(fields, i);
        Some(Self {
            node: text("node")?,
            protection: Protection::ALL.into_iter().find(|known| known.as_str() == protection_name).unwrap_or_default(),
            epoch: fields.u64(&name("epoch"))?,
            is_forced: fields.u8(&name("is_forced"))? != 0,
            lease_left: span("lease_left_us"),
            votes: count("votes"),
            reachable: count("in_reach"),
            voters: count("voters")?,
            needed: count("needed")?,
            bound: text("bound").zip(span("bound_us")),
            runs_on: text("runs_on"),
            takeover_time: span("standby_us"),
            why_no_votes: text("no_votes"),
            command_waits_for: text("command_waits"),
            renames_first: text("renames_first"),
            waiting_for: fields.message(&name("waits")),
            takeover_outlook: fields.message(&name("standby_told")),
            lateness: span("lateness_us"),
            pause: text("paused_on").zip(text("paused_by")).map(|(node, by)| {
                let since_unix_s = fields.u64(&name("paused_since")).unwrap_or_default();
                (node, PauseDetails { by, since_unix_s, left: span("paused_left_us") })
            }),
            restrictions: Restrictions::from_text(&text("restrictions").unwrap_or_default()),
            pinned_votes: text("kept_for").zip(count("kept")),
            is_lease_pinned: fields.flag(&name("is_kept")),
            is_vote_pinned: fields.flag(&name("is_bound_kept")),
            is_pinned_to_only_copy: fields.flag(&name("is_bound_only_copy")),
            may_be_on_both: fields.flag(&name("may_be_on_both")),
            is_vote_recovered: fields.flag(&name("is_bound_old")),
            continues_alone: fields.flag(&name("continues_alone")),
            is_last_resort: fields.flag(&name("last_resort")),
            is_retrying: fields.flag(&name("retrying")),
            is_unsteady: fields.flag(&name("unsteady")),
            needs_takeover: fields.flag(&name("needs_takeover")),
            lacks_data: fields.flag(&name("lacks_data")),
            starts_earlier_files: fields.flag(&name("earlier_files")),
            is_location_uncertain: fields.flag(&name("is_unsure")),
            unseen_primaries: (0..MAX_ITEMS).map_while(|j| item("unseen", j)).collect(),
            pending_loss: LOSSES.iter().find(|row| fields.str(&name("pending_loss")) == Some(row.1)).map(|row| row.0),
            hardware_watchdog: span("reset_us").map(Ok).or_else(|| text("no_reset").map(Err)),
            may_fail: count("may_fail"),
            recent_exits: count("ended"),
            replication: replication::detail(fields, i),
            standbys: verdicts(fields, i),
            node_problems,
            not_listening,
            script_failures: (0..MAX_ITEMS).map_while(|j| fields.message(&format!("script{i}.{j}"))).collect(),
            findings: findings::decode(fields, &name("findings")),
            probes: (0..MAX_ITEMS).map_while(|j| item("probe_on", j).zip(probe(fields, &format!("{i}.{j}")))).collect(),
            routes: (0..MAX_ITEMS).map_while(|j| item("route_on", j).zip(route(fields, &format!("{i}.{j}")))).collect(),
            nodes: (0..MAX_ITEMS).map_while(|j| NodeDetail::decode(fields, i, j)).collect(),
            differences: (0..MAX_ITEMS).map_while(difference).collect(),
            lost_paths: (0..MAX_ITEMS).map_while(|j| decode_lost_path(fields, i, j)).collect(),
        })
    }
}

fn decode_lost_path(fields: Fields<'_>, i: usize, j: usize) -> Option<LostPath> {
    let item = |field: &str| fields.str(&format!("{field}{i}.{j}")).map(ToOwned::to_owned);
    Some(LostPath {
        address: item("lost_way")?,
        node: item("lost_way_to")?,
        lost_for: Duration::from_micros(fields.u64(&format!("lost_way_us{i}.{j}"))?),
        why: item("lost_way_why")?,
    })
}

/// `node_problems` and `not_listening` of resource number `i`.
fn decode_lacking(fields: Fields<'_>, i: usize) -> (Vec<(String, Message)>, Vec<String>) {
    let item = |j: usize| fields.str(&format!("lacking{i}.{j}")).zip(fields.str(&format!("lacks{i}.{j}")));
    let (mut problems, mut not_listening) = (Vec::new(), Vec::new());
    for (j, (node, what)) in (0..MAX_ITEMS).map_while(item).enumerate() {
        let (is_marked, what) = NOT_LISTENING.read(what);
        if is_marked || fields.flag(&format!("not_listening{i}.{j}")) {
            not_listening.push(node.to_owned());
        }
        problems.push((node.to_owned(), fields.message_of(&format!("lacks{i}.{j}"), what)));
    }
    (problems, not_listening)
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec as many;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn text() -> impl Strategy<Value = String> {
        "[ -~]{0,20}"
    }

    fn verdicts_on_b() -> Vec<Verdict> {
        let causes = [Vec::new(), [(crate::readiness::Cause::SlowVoter, "slow".into())].into()];
        causes.map(|causes: Vec<_>| Verdict { node: "b".into(), allows_moves: causes.is_empty(), causes }).into()
    }

    fn span() -> impl Strategy<Value = Duration> {
        any::<u32>().prop_map(|us| Duration::from_micros(us.into()))
    }

    fn node() -> impl Strategy<Value = NodeDetail> {
        let node = (text(), option::of(select(&Role::ALL[..])), option::of(select(&State::ALL[..])));
        let last_report = option::of((select(&Role::ALL[..]), select(&State::ALL[..]), span()));
        let node = (node, option::of(any::<i32>()), option::of(span()), last_report);
        node.prop_map(|(texts, priority, connected_for, last_report)| NodeDetail {
            node: texts.0,
            role: texts.1,
            state: texts.2,
            priority,
            connected_for,
            last_report,
        })
    }

    fn denied_route() -> RouteReport {
        let (own_id, holder) = (Some("17".into()), Some(String::new()));
        let fault = Some((crate::route::FaultKind::Denied, "no".into()));
        RouteReport {
            name: "route /s x".into(),
            is_primary: true,
            own_id,
            holder,
            is_testing: true,
            fault,
            warning: Some("alias".into()),
            cached_holder: Some("3".into()),
            holds_clients: true,
            reach: Some(crate::route::Reach::Silent),
            primary_lacks_it: true,
        }
    }

    fn failing_probe() -> ProbeReport {
        ProbeReport {
            kind: crate::health::ProbeKind::Require,
            name: "link eth1".into(),
            state: crate::health::ProbeState::Failing,
            last_attempt_failed: true,
            error: Some("no carrier".into()),
        }
    }

    fn difference() -> impl Strategy<Value = ConfigDifference> {
        (text(), text(), text(), text()).prop_map(|(node, setting, here, there)| ConfigDifference {
            node,
            setting,
            here,
            there,
        })
    }

    fn problem() -> impl Strategy<Value = Finding> {
        (any::<bool>(), text(), text()).prop_map(|(is_critical, summary, detail)| {
            let finding =
                Finding::new(hastmon_replica::cause::CauseName::NoVote, is_critical, Message::public(summary));
            finding.because(detail.clone()).run("a", detail)
        })
    }

    fn lost_path() -> impl Strategy<Value = LostPath> {
        let fields = (text(), text(), span(), text());
        fields.prop_map(|(node, address, lost_for, why)| LostPath { node, address, lost_for, why })
    }

    fn paused() -> impl Strategy<Value = PauseDetails> {
        let fields = (text(), any::<u64>(), option::of(span()));
        fields.prop_map(|(by, since_unix_s, left)| PauseDetails { by, since_unix_s, left })
    }

    fn detail() -> impl Strategy<Value = StatusDetail> {
        let lease = (any::<u64>(), any::<bool>(), option::of(span()), option::of((text(), span())));
        let counts = (option::of(any::<u32>()), option::of(any::<u32>()), any::<u32>(), any::<u32>());
        let texts = (text(), select(&Protection::ALL[..]), many(option::of(text()), 4));
        let nodes = (many(node(), 0..4), many(lost_path(), 0..4));
        let lists = (many(problem(), 0..4), many(difference(), 0..4), option::of(span()), option::of(span()), nodes);
        let reset = option::of(prop_oneof![span().prop_map(Ok), text().prop_map(Err)]);
        let health = (
            option::of(any::<u32>()),
            many((text(), text().prop_map(Message::from)), 0..4),
            any::<bool>(),
            reset,
            option::of(any::<u32>()),
        );
        let pause = (option::of((text(), paused())), option::of((text(), any::<u32>())), any::<bool>(), any::<bool>());
        (lease, counts, texts, lists, pause, health).prop_map(|(lease, counts, texts, lists, pause, health)| {
            StatusDetail {
                may_fail: health.0,
                node_problems: health.1,
                not_listening: Vec::new(),
                is_vote_recovered: health.2,
                hardware_watchdog: health.3,
                recent_exits: health.4,
                probes: Vec::from([("b".into(), failing_probe())]),
                routes: Vec::from([("b".into(), denied_route())]),
                restrictions: Restrictions::from_text("restriction\tb\t1\tfalse\t2\ta\troot"),
                pause: pause.0,
                pinned_votes: pause.1,
                is_lease_pinned: pause.2,
                is_vote_pinned: pause.3,
                is_pinned_to_only_copy: pause.2 && pause.3,
                may_be_on_both: pause.2,
                is_location_uncertain: pause.3,
                continues_alone: pause.3,
                is_last_resort: pause.3,
                is_retrying: !pause.3,
                is_unsteady: !pause.2,
                needs_takeover: pause.2,
                lacks_data: pause.3,
                starts_earlier_files: !pause.2,
                unseen_primaries: texts.2.iter().flatten().cloned().collect(),
                pending_loss: pause.2.then_some(Act::DropUnreplicated),
                epoch: lease.0,
                is_forced: lease.1,
                lease_left: lease.2,
                bound: lease.3,
                votes: counts.0,
                reachable: counts.1,
                voters: counts.2,
                needed: counts.3,
                node: texts.0,
                protection: texts.1,
                runs_on: texts.2[0].clone(),
                waiting_for: texts.2[1].clone().map(Message::from),
                why_no_votes: texts.2[2].clone(),
                command_waits_for: texts.2[3].clone(),
                renames_first: texts.2[0].clone().or_else(|| texts.2[1].clone()),
                takeover_outlook: texts.2[3].clone().map(Message::public),
                script_failures: texts.2.iter().flatten().map(Message::public).collect(),
                findings: lists.0,
                differences: lists.1,
                takeover_time: lists.2,
                lateness: lists.3,
                nodes: lists.4.0,
                lost_paths: lists.4.1,
                replication: None,
                standbys: verdicts_on_b(),
            }
        })
    }

    proptest! {
        #[test]
        fn status_detail_round_trips(detail in detail(), other in detail()) {
            let list = other.append_to(detail.append_to(List::new(), 0), 11);
            prop_assert_eq!(StatusDetail::decode(list.fields(), 0), Some(detail));
            prop_assert_eq!(StatusDetail::decode(list.fields(), 11), Some(other));
            prop_assert_eq!(StatusDetail::decode(list.fields(), 1), None);
        }
    }
}
