//! The one verdict on each standby: whether a failover to it would work, or else the causes and their remedies.
//!
//! Every node forms it from the facts that the nodes send each other, so all agree within a few heartbeats. No
//! decision depends on it.

use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};
use hastmon_replica::message::Message;
use hastmon_replica::veto::{Hazard, Veto};
use hastmon_replica::{DiskFault, public};

use super::{brief, checks};
use crate::config::{Part, Program};
use crate::readiness::{Cause, Readiness, Verdict};
use crate::reason::sanitize::sanitize;
use crate::replication::{Check, CopyState, Report};
use crate::resource::Supervisor;
use crate::resource::failover::{outlook, veto};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::detail::StatusDetail;

/// More differing settings are only counted, because an alert shows one line.
const MAX_NAMES: usize = 5;

/// A node that is heard, as it describes itself.
struct Node<'a> {
    name: &'a str,
    role: Role,
    readiness: Readiness,
    copy: Option<&'a Report>,
    files: Option<&'a Report>,
}

fn heard_nodes(now: Instant, supervisor: &Supervisor) -> Vec<Node<'_>> {
    let (settings, peers) = (supervisor.settings(), supervisor.inbound());
    let statuses = peers.peer_statuses(now, settings);
    let nodes = settings.nodes.iter().map(String::as_str).filter_map(|name| {
        if name == peers.me() {
            let readiness = outlook::readiness(now, supervisor);
            return Some(Node {
                name,
                role: supervisor.role(),
                readiness,
                copy: supervisor.copy_report(),
                files: supervisor.files_report(),
            });
        }
        let is_silent = statuses.get(name).is_some_and(|status| status.silent_for.is_some());
        let reply = supervisor.quorum()?.reply_of(name).filter(|_| !is_silent)?;
        let copy = supervisor.shown_status(now, name).and_then(|status| status.report.as_ref());
        let files = supervisor.shown_status(now, name).and_then(|status| status.of_files()?.report.as_ref());
        Some(Node { name, role: reply.role, readiness: reply.readiness.clone(), copy, files })
    });
    nodes.collect()
}

/// The verdicts, in the configured order of the nodes. A node that does not monitor the others has none.
pub fn verdicts(now: Instant, supervisor: &Supervisor) -> Vec<Verdict> {
    if supervisor.quorum().is_none() {
        return Vec::new();
    }
    let (settings, nodes) = (supervisor.settings(), heard_nodes(now, supervisor));
    let verdict = |name: &String| {
        let causes = match nodes.iter().find(|node| node.name == name) {
            None => {
                // A witness is no other node's remote.
                let mut remotes = settings.peer_names.iter().filter(|(address, _)| settings.remotes.contains(address));
                let (address, _) = remotes.find(|(_, known)| known == name)?;
                let known = supervisor.quorum()?.unreachable(settings).find(|(node, _)| node == name);
                let why = known.map_or_else(|| "check that host and the network".into(), |(_, why)| public!("{why}"));
                [(Cause::Unreachable, public!("it does not answer at {}: ", address.endpoint()) + why)].into()
            }
            Some(Node { role: Role::Primary | Role::Witness, .. }) => return None,
            Some(node) => causes(now, supervisor, node, &nodes),
        };
        let allows_moves =
            nodes.iter().any(|node| node.name == name && !causes.iter().any(|(cause, _)| stops_moves(node, *cause)));
        Some(Verdict { node: name.clone(), causes, allows_moves })
    };
    settings
        .nodes
        .iter()
        .filter(|name| !settings.is_replica_only(name) && !supervisor.is_reserve(now, name))
        .filter_map(verdict)
        .collect()
}

/// Whether this cause stops a failover or a planned move to the standby.
fn stops_moves(node: &Node<'_>, cause: Cause) -> bool {
    match cause {
        Cause::Unreachable | Cause::Takeover | Cause::Replication | Cause::Sorting | Cause::Route => true,
        Cause::Space => node.copy.and_then(|copy| copy.disk).is_some_and(DiskFault::is_failure),
        Cause::Replay => node.copy.is_some_and(|copy| copy.backlog.is_some() || copy.state != CopyState::Streaming),
        Cause::Port => node.copy.is_some_and(|copy| copy.state != CopyState::Streaming),
        Cause::Image => node.readiness.takeover.is_some(),
        Cause::Settings | Cause::Clients | Cause::SlowVoter | Cause::Unknown => false,
    }
}

/// The veto that the standby or its copy reports, or else the one that a comparison with the primary shows.
fn veto_against(node: &Node<'_>, nodes: &[Node<'_>]) -> Option<Veto> {
    if let Some(veto) = node.readiness.veto.as_ref() {
        return Some(veto.clone());
    }
    let mut others = nodes.iter().filter(|other| other.name != node.name).filter_map(|other| other.copy);
    let (primary, copy) = (others.find(|other| other.state == CopyState::Writable)?, node.copy?);
    copy.veto.clone().or_else(|| veto::between(primary, copy))
}

/// The most specific cause comes first, because a headline shows only that one.
fn causes(now: Instant, supervisor: &Supervisor, node: &Node<'_>, nodes: &[Node<'_>]) -> Vec<(Cause, Message)> {
    let resource = &supervisor.settings().name;
    if node.role == Role::Init {
        return [(Cause::Takeover, public!("its role is init: run hastmonctl role secondary {resource} there"))].into();
    }
    if supervisor.is_paused() {
        return [(Cause::Takeover, public!("the resource is paused: run hastmonctl resume {resource}"))].into();
    }
    let mut causes = Vec::new();
    if let Some(copy) = node.copy {
        let mut copies = nodes.iter().filter_map(|other| Some((other.name, other.copy?)));
        let primary = copies.find(|(name, other)| *name != node.name && other.state == CopyState::Writable);
        causes.extend(closed_ports(node, nodes).map(|text| (Cause::Port, text)));
        causes.extend(faults(copy, primary.is_some() && copy.files.is_none()));
        let files = node.files.filter(|_| primary.is_some());
        causes.extend(files.and_then(super::files::why_detached).map(|text| (Cause::Replication, text)));
        causes.extend(checks::of_clients(node.name, false, &copy.audit.findings).map(|text| (Cause::Clients, text)));
        let difference = primary.and_then(|primary| difference(supervisor.program(), copy, primary));
        causes.extend(difference.map(|text| (Cause::Settings, text)));
        if let Some(veto) = veto_against(node, nodes).filter(|veto| veto.hazard == Hazard::OtherSorting) {
            causes.push((Cause::Sorting, veto.describe()));
        }
        if let Some((name, why)) = primary.and_then(|(name, theirs)| Some((name, theirs.audit.error.as_ref()?))) {
            let head = public!("its settings cannot be compared, because a test session on {name} fails: ");
            causes.push((Cause::Unknown, head + sanitize(why)));
        }
    }
    for primary in nodes.iter().filter(|other| other.role == Role::Primary) {
        let difference = super::images::difference(&node.readiness, primary.name, &primary.readiness);
        causes.extend(difference.map(|text| (Cause::Image, text)));
    }
    // A denied route is a reason not to take over.
    let routes = node.readiness.routes.iter().filter(|route| !route.is_denied());
    causes.extend(routes.filter_map(|route| Some((Cause::Route, route.why_unusable()?))));
    if let Some(why) = &node.readiness.takeover
        && !outlook::takes_over_by_command(now, supervisor, node.name)
    {
        let text = match &node.readiness.veto {
            Some(veto) if veto.hazard == Hazard::OtherSorting => "it takes over only by your order".into(),
            Some(veto) if veto.bars(false) => veto.explain(resource, node.name),
            _ => why.message() + see_explain(resource, node.name),
        };
        causes.push((Cause::Takeover, text));
    }
    let voters = nodes.iter().filter(|voter| voter.role != Role::Primary);
    causes.extend(voters.filter_map(slow_disk).map(|text| (Cause::SlowVoter, text)));
    causes
}

/// The advice that follows a standby's reason not to take over.
pub(super) fn see_explain(resource: &str, node: &str) -> Message {
    public!("; see hastmonctl explain {resource} on {node}")
}

/// The failed connections to this standby's server, which its clients would get too. A port that is closed on all nodes
/// counts as closed on purpose. The primary's port matters only to a standby that does not replicate.
fn closed_ports<'a>(standby: &'a Node<'_>, nodes: &'a [Node<'_>]) -> impl Iterator<Item = Message> {
    let closed = |from: &Node<'_>, to: &str| {
        let (_, why) = from.copy?.audit.unreached.iter().find(|(node, _)| node == to)?;
        Some(public!(
            "{} cannot reach the server on {to} at {why}: check the firewall, and the addresses that the server listens on",
            from.name
        ))
    };
    let is_streaming = standby.copy.is_some_and(|copy| copy.state == CopyState::Streaming);
    let primaries = nodes.iter().filter(move |node| node.role == Role::Primary && !is_streaming);
    let one_way = move |from: &Node<'_>, to: &Node<'_>| closed(to, from.name).map_or(closed(from, to.name), |_| None);
    let outbound = primaries.filter_map(move |primary| one_way(standby, primary));
    outbound.chain(nodes.iter().filter_map(move |from| one_way(from, standby)))
}

/// The faults that a standby's copy has by itself.
fn faults(copy: &Report, has_primary: bool) -> impl Iterator<Item = (Cause, Message)> {
    let audit = &copy.audit;
    let disk = copy.disk.filter(|fault| fault.is_failure()).map(|fault| public!("{fault}"));
    let stream = (has_primary && copy.state != CopyState::Streaming && audit.replay.is_none()).then(|| {
        let why = match (copy.summary(), copy.state) {
            (Some(detail), _) => Message::from(detail),
            (None, CopyState::Preparing) => "it is starting".into(),
            (None, CopyState::Empty) => "it has no data yet, and waits for a clone".into(),
            (None, _) => "if this lasts, see the server's log, and check the network's MTU".into(),
        };
        match copy.state {
            // A server with an error in its files may still be streaming.
            CopyState::Failed => public!("its copy has failed: ") + why,
            state => public!("its copy does not replicate ({state}): ") + why,
        }
    });
    let untested = audit.findings.iter().find(|finding| finding.check == Check::Unknown).map(|finding| &finding.text);
    let error =
        audit.error.as_ref().or(untested).map(|why| public!("a test session on its server fails: ") + sanitize(why));
    let all = [
        (Cause::Space, disk.or_else(|| audit.space.as_ref().map(Message::public))),
        (Cause::Replay, audit.replay.as_ref().map(Message::public)),
        (Cause::Replication, stream),
        (Cause::Unknown, error),
    ];
    all.into_iter().filter_map(|(cause, text)| Some((cause, text?)))
}

fn difference(program: &Program, copy: &Report, (primary, theirs): (&str, &Report)) -> Option<Message> {
    let (all, of_sorting) = (copy.audit.differences(&theirs.audit), copy.audit.sorting_differences(&theirs.audit));
    let mut names = Vec::from_iter(all.difference(&of_sorting).copied());
    // A load balancer can use a port for each node. Clients of a floating address cannot.
    let has_address = matches!(program, Program::Parts(parts) if parts.iter().any(Part::is_address));
    if has_address && copy.port.zip(theirs.port).is_some_and(|(here, there)| here != there) {
        names.insert(0, "port");
    }
    let names = match names.split_at(names.len().min(MAX_NAMES)) {
        ([], _) => return None,
        (all, []) => public!("{}", all.join(", ")),
        (first, rest) => public!("{} and {} more", first.join(", "), rest.len()),
    };
    Some(
        public!("its server differs from that on {primary} in ")
            + names
            + ": configure both alike, and reload or restart the changed one",
    )
}

fn slow_disk(node: &Node<'_>) -> Option<Message> {
    node.readiness.has_slow_disk.then(|| {
        public!(
            "the disk of the state directory on {} is slow, which delays an election: repair or replace it",
            node.name
        )
    })
}

/// The findings about the nodes as a whole.
pub(super) fn of_nodes(now: Instant, supervisor: &Supervisor) -> impl Iterator<Item = Finding> {
    heard_nodes(now, supervisor).into_iter().flat_map(|node| node.readiness.findings)
}

/// The brief form of a cause, to follow "b is not ready: ".
fn describe_briefly(cause: Cause, name: &str, nodes: &[Node<'_>]) -> Message {
    let node = nodes.iter().find(|node| node.name == name);
    let primary = nodes.iter().find(|node| node.role == Role::Primary);
    let copy = node.and_then(|node| node.copy);
    match cause {
        Cause::Unreachable => "it does not answer".into(),
        Cause::Takeover => "it would not take over".into(),
        Cause::Port => {
            let mut unreached = copy.into_iter().flat_map(|copy| &copy.audit.unreached);
            match primary.filter(|primary| unreached.any(|(to, _)| to == primary.name)) {
                Some(primary) => public!("{name} cannot reach the server on {}", primary.name),
                None => "the port of its server is not reachable".into(),
            }
        }
        Cause::Space => match copy.and_then(|copy| copy.disk).filter(|fault| fault.is_failure()) {
            Some(fault) => brief::disk(name, fault),
            None => "it is short of disk space or memory".into(),
        },
        Cause::Replay => "its replay is paused or behind".into(),
        Cause::Replication => {
            let database = copy.filter(|copy| copy.files.is_none() && copy.state != CopyState::Streaming);
            let files = node.and_then(|node| node.files);
            Message::from(match (database.map(|copy| copy.state), files.map(|files| files.state)) {
                (Some(CopyState::Empty), _) => "it has no data yet",
                (Some(CopyState::Preparing), _) => "its copy is being prepared",
                (Some(_), _) => "its copy does not replicate",
                (None, Some(CopyState::Preparing)) => "its files are being copied",
                (None, _) => "it does not receive the files",
            })
        }
        Cause::Image => match node.zip(primary) {
            Some((node, primary)) if primary.readiness.images.iter().all(|it| node.readiness.images.contains(it)) => {
                "it has not rehearsed a start yet".into()
            }
            _ => "it lacks the primary's container images".into(),
        },
        Cause::Settings => "its server's settings differ from the primary's".into(),
        Cause::Sorting => "its server may sort differently from the primary's".into(),
        Cause::Clients => copy
            .and_then(|copy| checks::brief_of_clients(name, &copy.audit.findings))
            .unwrap_or_else(|| "its server would fail clients".into()),
        Cause::Route => "the provider of a route does not answer it".into(),
        Cause::SlowVoter => "a slow disk would delay its election".into(),
        Cause::Unknown => "a server cannot be tested".into(),
    }
}

const fn name_of(cause: Cause) -> CauseName {
    match cause {
        Cause::Unreachable => CauseName::NodeUnreachable,
        Cause::Space | Cause::SlowVoter => CauseName::DiskProblem,
        Cause::Replication => CauseName::StandbyNotInSync,
        Cause::Image => CauseName::StackCannotStart,
        Cause::Clients => CauseName::ServerCheckFails,
        Cause::Route => CauseName::RouteFails,
        Cause::Takeover | Cause::Port | Cause::Replay | Cause::Settings | Cause::Sorting | Cause::Unknown => {
            CauseName::StandbyNotReady
        }
    }
}

/// The causes that no other problem reports, and the faults that would make the primary a bad standby later.
pub(super) fn problems(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> Vec<Finding> {
    let (nodes, mut problems) = (heard_nodes(now, supervisor), Vec::new());
    let mut files = detail.replication.iter().flat_map(|data| data.file_copies());
    let has_lost_source = files.any(|copy| copy.needs_operator && copy.state == Some(CopyState::Writable));
    for verdict @ Verdict { node, causes, .. } in &detail.standbys {
        let mut copies = detail.replication.iter().flat_map(|data| data.copies.iter().chain(&data.files));
        let has_failed =
            copies.any(|copy| copy.node == *node && (copy.needs_operator || copy.state == Some(CopyState::Failed)));
        let new = causes.iter().filter(|(cause, _)| match cause {
            Cause::Takeover | Cause::Sorting => false,
            // The missing vote is reported too, but only after the effect on the data.
            Cause::Unreachable => detail.replication.is_some(),
            Cause::Replication => !has_failed && !has_lost_source,
            _ => true,
        });
        let standby = nodes.iter().find(|of| of.name == node);
        // Without a primary, the veto is a reason for the outage.
        if let Some(standby) = standby
            && let Some(veto) = veto_against(standby, &nodes)
            && detail.runs_on.is_some()
            && detail.pause.is_none()
        {
            let has_cause = veto.hazard == Hazard::OtherImage && causes.iter().any(|(cause, _)| *cause == Cause::Image);
            problems.push(veto.finding(&supervisor.settings().name, node, false).related(Relation::Effect, has_cause));
        }
        for (index, (cause, text)) in new.enumerate() {
            let is_minor = standby.is_some_and(|standby| !stops_moves(standby, *cause));
            let summary = if is_minor && !verdict.allows_moves {
                public!("{node} also has a warning")
            } else {
                verdict.summary()
            };
            let relation = match cause {
                Cause::Unreachable => Relation::Absence,
                Cause::Port => Relation::ClosedPort,
                Cause::Replication if index > 0 => Relation::Effect,
                _ if is_minor => Relation::Minor,
                _ => Relation::Other,
            };
            let finding = Finding::new(name_of(*cause), false, summary).because(text.clone());
            problems.push(Finding { relation, gist: describe_briefly(*cause, node, &nodes), ..finding });
        }
    }
    for primary in nodes.iter().filter(|node| node.role == Role::Primary) {
        let name = primary.name;
        if let Some(space) = primary.copy.and_then(|copy| copy.audit.space.as_ref()) {
            let brief = public!("{name} is short of disk space or memory");
            problems.push(Finding::new(CauseName::DiskProblem, false, brief).because(Message::public(space)));
        }
        if primary.readiness.has_slow_disk {
            let summary = public!("the disk of the state directory on {name} is slow");
            let finding = Finding::new(CauseName::DiskProblem, false, summary).because("that delays an election");
            problems.push(finding.advise("repair or replace it", None));
        }
    }
    problems
}
