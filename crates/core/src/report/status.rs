//! Builds the part of a resource's `status` that goes beyond the legacy fields, as typed values and as text lines. All
//! data comes from the state machines.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};
use hastmon_replica::message::Message;
use hastmon_replica::{Diagnosis, Veto, public};

use crate::config::{DIGEST, PARTS};
use crate::eligibility::is_eligible_peer;
use crate::hooks::Hook;
use crate::io::path_health;
use crate::lease::two_node::is_pair;
use crate::lease::voter::Voter;
use crate::lease::{FOREVER, Voters};
use crate::readiness::NoFailover;
use crate::report::location::{Location, locate};
use crate::report::redundancy::{self, NodeProblem, ProblemKind, lacks_quorum, redundancy, votes_needed};
use crate::report::{brief, checks, failing, parts, probes, replication, restriction, routes, standbys, standstill};
use crate::resource::Supervisor;
use crate::resource::failover::outlook::{self, FailoverOutlook};
use crate::restriction::Maintenance;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::detail::{ConfigDifference, LostPath, NodeDetail, Protection, StatusDetail};

/// The suffix of the protection line of a forced primary.
const FORCED_SUFFIX: &str =
    ": forced by an operator without a vote; the lease applies again once a quorum votes for this node";

/// The suffix of the protection line with `allow_address_on_both`.
const ON_BOTH_SUFFIX: &str = ": allow_address_on_both is on, so a partition can put the address on both hosts";
/// The risk of a forced primary, with what ends that state.
const FORCED_PROBLEM: &str = "it stops when hastmon or the host restarts, until a quorum votes for this node. \
    Repair or replace the missing nodes";

impl ConfigDifference {
    /// Returns a description of the setting if its values would mean nothing to a reader. Long values are sent only as
    /// a digest.
    pub fn opaque_setting(&self) -> Option<String> {
        let is_digest = |value: &str| value.starts_with(DIGEST);
        match self.setting.as_str() {
            PARTS => Some("the list of parts".to_string()),
            setting => (is_digest(&self.here) || is_digest(&self.there)).then(|| setting.to_string()),
        }
    }

    /// Describes the difference for `status` and `check`, with both values or with advice.
    pub fn describe(&self) -> String {
        let Self { node, setting, here, there } = self;
        let lines = if setting == PARTS { " (the lines address, filesystem, unit, ocf and process)" } else { "" };
        match self.opaque_setting() {
            Some(what) => format!(
                "{what}{lines} differs between this node and {node}: copy the correct configuration to the other node, then run hastmonctl reload there"
            ),
            None => format!("{setting} is {here} here and {there} on {node}"),
        }
    }

    /// Describes the difference briefly, for the list of problems. The caller appends the names of the peers.
    fn describe_briefly(&self, me: &str) -> Message {
        let Self { setting, here, there, .. } = self;
        match self.opaque_setting() {
            Some(what) => public!("{what} differs"),
            None => public!("{setting} is ") + here.clone() + public!(" on {me}, ") + there.clone(),
        }
    }
}

/// Collects the detailed status of a resource. `queue_reason` says why a queued resource has not started.
pub(crate) fn detail(now: Instant, supervisor: &Supervisor, queue_reason: Option<String>) -> StatusDetail {
    let settings = supervisor.settings();
    let peers = supervisor.inbound();

    let runs_on = if supervisor.runs_here() { Some(peers.me()) } else { peers.runs_on_now(now, settings) };
    let mut detail = StatusDetail {
        node: peers.me().to_string(),
        runs_on: runs_on.map(ToString::to_string),
        lateness: supervisor.lateness(now),
        recent_exits: supervisor
            .role_machine()
            .and_then(|machine| machine.crash_loop_exits().filter(|_| !machine.has_recovered())),
        is_unsteady: supervisor.is_unsteady(),
        standbys: standbys::verdicts(now, supervisor),
        ..StatusDetail::default()
    };
    if !supervisor.is_legacy() {
        add_lease(&mut detail, now, supervisor);
    }
    detail.waiting_for =
        queue_reason.map(Message::public).or(detail.waiting_for).or_else(|| supervisor.why_primary_deferred(now));
    detail.nodes = nodes(now, supervisor);
    detail.script_failures =
        supervisor.failures(now).map(|failure| failure.with_last_line(supervisor.program())).collect();
    detail.probes = probes::collect(supervisor);
    detail.routes = routes::collect(supervisor);
    detail.replication = replication::collect(now, supervisor);
    detail.unseen_primaries = supervisor.unseen_primaries(now).into_iter().map(String::from).collect();
    detail.unseen_primaries.extend(supervisor.unseen_pinned_holder(now).map(String::from));
    if let Some(hastmon_replica::Refusal::OnlyCopy(act)) = supervisor.copy_report().and_then(|report| report.refused) {
        detail.pending_loss = Some(act);
    }
    detail.differences = peers.differences(now, settings);
    let location = locate(now, supervisor, &detail);
    detail.is_location_uncertain = location.is_uncertain() && !witness_sees_primary(supervisor);
    detail.needs_takeover = standstill::needs_takeover(now, supervisor, &detail, &location);
    detail.is_retrying = failing::is_retrying(now, supervisor, &detail);
    detail.findings = collect_problems(now, supervisor, &detail, &location);
    detail
}

/// Adds the addresses at which peers are unreachable. A lost path reduces only the redundancy.
pub(crate) fn add_lost_paths(detail: &mut StatusDetail, lost: Vec<LostPath>) {
    for LostPath { node, address, why, .. } in &lost {
        let summary = public!("{node} not reached at {address} from {}", detail.node);
        detail.findings.push(Finding::new(CauseName::NetworkFault, false, summary).because(Message::public(why)));
    }
    detail.lost_paths = lost;
}

/// Adds the state of the hardware watchdog.
pub(crate) fn add_hardware_watchdog(detail: &mut StatusDetail, armed: Option<&Result<Duration, String>>) {
    detail.hardware_watchdog = armed.cloned();
    if let Some(Err(why)) = armed {
        let summary = public!("the hardware watchdog is not armed on {}", detail.node);
        detail.findings.push(Finding::new(CauseName::FencingFails, false, summary).because(why.clone()));
    }
}

/// Standbys that pass the eligibility test although their `status` cannot tell whether the resource runs.
fn unknown_standbys(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> Vec<Finding> {
    let is_unknown = detail.takeover_time.is_some() && supervisor.state() == Some(State::Unknown);
    let here = supervisor.failures(now).find(|failure| is_unknown && failure.is_status_unknown());
    let here = here.map(|failure| (detail.node.as_str(), failure.message(supervisor.program())));
    let others = supervisor.quorum().into_iter().flat_map(|quorum| quorum.replies());
    let others = others.filter(|(_, reply)| reply.state == State::Unknown && is_eligible_peer(reply));
    let others = others.filter_map(|(node, reply)| Some((node, reply.readiness.script.clone()?)));
    let describe = |(node, why): (&str, Message)| {
        Finding::new(CauseName::ServiceFails, false, public!("state unknown on standby {node}"))
            .because(public!("a switchover to it is refused (") + why + ")")
    };
    here.into_iter().chain(others).map(describe).collect()
}

/// Describes all nodes of the resource: this node from its worker's reports, and the peers from their own reports. The
/// last report of a silent peer is marked as old, because that peer may be off and another node may be primary by now.
fn nodes(now: Instant, supervisor: &Supervisor) -> Vec<NodeDetail> {
    let (settings, peers) = (supervisor.settings(), supervisor.inbound());
    let statuses = peers.peer_statuses(now, settings);
    let quorum = supervisor.quorum();
    let is_idle =
        |name: &String| quorum.and_then(|quorum| quorum.reply_of(name)).is_some_and(|reply| reply.role == Role::Init);
    let of = |name: &String| {
        let node = NodeDetail { node: name.clone(), ..NodeDetail::default() };
        if name == peers.me() {
            let state = supervisor.state();
            return NodeDetail { role: Some(supervisor.role()), state, priority: Some(settings.priority), ..node };
        }
        let Some(status) = statuses.get(name.as_str()) else {
            // A peer in the role `init` replies to this node but opens no session to it.
            return NodeDetail { role: is_idle(name).then_some(Role::Init), ..node };
        };
        if let Some(silent_for) = status.silent_for {
            return NodeDetail { last_report: Some((status.role, status.state, silent_for)), ..node };
        }
        NodeDetail {
            role: Some(status.role),
            state: Some(status.state),
            priority: Some(status.priority),
            connected_for: Some(status.connected_for),
            ..node
        }
    };
    settings.nodes.iter().map(of).collect()
}

fn add_lease(detail: &mut StatusDetail, now: Instant, supervisor: &Supervisor) {
    let settings = supervisor.settings();
    let quorum = supervisor.quorum();
    let held = quorum.filter(|quorum| supervisor.role() == Role::Primary && quorum.epoch().is_some());
    let voters = Voters::of(settings);
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let known = supervisor.inbound().voter().map_or(0, Voter::highest_epoch);
    detail.epoch = held.and_then(|quorum| quorum.epoch()).unwrap_or(known);
    detail.is_forced = held.is_some_and(|quorum| quorum.is_forced());
    detail.continues_alone = supervisor.pair_mode().is_some();
    detail.may_be_on_both = settings.may_be_on_both();
    detail.protection = match (detail.is_forced || detail.may_be_on_both, &settings.fence) {
        // No quorum is needed, so another node may hold the lease.
        (true, _) => Protection::None,
        (false, Some(_)) => Protection::LeaseAndFencing,
        (false, None) => Protection::Lease,
    };
    let until = held.and(supervisor.held_until()).filter(|until| now < *until);
    detail.is_lease_pinned = until == Some(FOREVER);
    detail.lease_left = until.filter(|until| *until != FOREVER).map(|until| until.since(now));
    detail.votes = quorum.map(|quorum| quorum.votes());
    let pinned = supervisor.pinned_votes().map(|(node, votes)| (node.to_string(), votes));
    detail.pinned_votes = pinned.filter(|(_, votes)| *votes > 0 || supervisor.is_paused());
    let pause = supervisor.current_pause(now);
    detail.restrictions = pause.restrictions;
    detail.restrictions.retain_nodes(&settings.nodes);
    detail.pause = pause.paused.map(|paused| (pause.node, paused));
    detail.reachable = quorum.map(|quorum| quorum.reachable_voters().max(redundancy::callers(now, supervisor)));
    detail.voters = quorum.map_or(count(voters.len()), |quorum| quorum.voters());
    detail.needed = count(voters.quorum());
    let bound = supervisor.inbound().bound(now);
    detail.bound = bound.map(|bound| (bound.holder.to_string(), bound.left));
    detail.is_vote_pinned = bound.is_some_and(|bound| bound.pinned);
    detail.is_pinned_to_only_copy = bound.is_some_and(|bound| bound.is_only_copy);
    detail.is_vote_recovered = bound.is_some_and(|bound| supervisor.inbound().is_from_startup(&bound));
    detail.renames_first = supervisor.node_to_rename_first(now).map(ToString::to_string);
    detail.why_no_votes = supervisor.inbound().storage_error().map(ToString::to_string);
    detail.waiting_for = supervisor.role_machine().and_then(|machine| machine.why_waiting(now)).map(Message::public);
    if let Some(redundancy) = redundancy(now, supervisor) {
        detail.not_listening = redundancy.not_listening().cloned().collect();
        detail.may_fail = Some(redundancy.may_fail);
        detail.node_problems =
            redundancy.problems.iter().map(|problem| (problem.node.clone(), problem.describe())).collect();
    }
    let standby = outlook::failover_outlook(now, supervisor);
    detail.is_last_resort = standby.as_ref().is_some_and(|standby| outlook::is_last_resort(now, supervisor, standby));
    let exception = if detail.is_last_resort { outlook::STILL_TRIES } else { "" };
    detail.takeover_outlook = standby.as_ref().map(|standby| standby.describe() + exception);
    detail.takeover_time = standby.and_then(|standby| match standby {
        FailoverOutlook::TakesOver(after) => Some(after),
        FailoverOutlook::Fencing(..) => Some(Duration::ZERO),
        FailoverOutlook::Paused
        | FailoverOutlook::HoldsOff(..)
        | FailoverOutlook::LacksVotes(_)
        | FailoverOutlook::Cannot(_) => None,
    });
}

/// Whether this node is a witness that learned within the last heartbeat that a primary runs the resource.
fn witness_sees_primary(supervisor: &Supervisor) -> bool {
    supervisor.role() == Role::Witness && supervisor.state() == Some(State::Run)
}

/// If the resource is not running anywhere, returns the nodes on which `start` failed, each with its error. These
/// failures must be fixed first.
pub(crate) fn failed_starts(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> Vec<Message> {
    group_by_text(failing::starts(now, supervisor, detail).into_iter())
        .into_iter()
        .map(|(nodes, why)| public!("on {}: ", nodes.join(", ")) + why)
        .collect()
}

/// Groups pairs of node and text by their text, in the order of first appearance.
fn group_by_text(reports: impl Iterator<Item = (String, Message)>) -> Vec<(Vec<String>, Message)> {
    let mut groups: Vec<(Vec<String>, Message)> = Vec::new();
    for (node, text) in reports {
        match groups.iter_mut().find(|(_, known)| *known == text) {
            Some((nodes, _)) => nodes.push(node),
            None => groups.push((Vec::from([node]), text)),
        }
    }
    groups
}

fn paused_by(detail: &StatusDetail) -> Option<Finding> {
    let (node, paused) = detail.pause.as_ref()?;
    let left = paused.left.map(|left| format!("for another {} s", left.as_secs()));
    let until = left.unwrap_or_else(|| "until it is resumed".to_string());
    Some(Finding::new(CauseName::Paused, false, public!("paused by {} on {node} {until}", paused.by)))
}

/// Makes the pause the cause of an outage that has no other cause, because only the pause prevents the recovery.
fn blame_pause(pause: Finding, others: &[Finding]) -> Finding {
    let mut severe = others.iter().filter(|problem| problem.is_severe()).peekable();
    let is_cause = severe.peek().is_some() && severe.all(|problem| problem.relation == Relation::Effect);
    if is_cause { Finding::new(CauseName::Paused, true, pause.summary + ", so nobody starts it") } else { pause }
}

/// Reports a task of `hastmonctl postgresql` with its progress.
fn maintenance(supervisor: &Supervisor, detail: &StatusDetail) -> Option<Finding> {
    let Diagnosis { text, remedies } = supervisor.diagnose_maintenance()?;
    let (task, of) = detail.restrictions.maintenance()?;
    let mut copies = detail.replication.iter().flat_map(|data| &data.copies);
    let copy = copies.find(|copy| copy.node == of.node && copy.is_held);
    let is_detached = task == Maintenance::Detach && !supervisor.is_detach_overtaken();
    let summary = if is_detached {
        public!("it runs on {} without hastmon", of.node)
    } else {
        public!("the {task} on {} has not ended", of.node)
    };
    let finding = Finding::new(CauseName::TaskUnfinished, !is_detached && detail.runs_on.is_none(), summary)
        .because(Message::public(text))
        .with(remedies);
    if supervisor.is_detach_overtaken() {
        return Some(finding);
    }
    let origin = public!("{} by {}", if is_detached { "detached" } else { "begun" }, of.by);
    Some(match copy.and_then(|copy| copy.summary()) {
        Some(progress) => finding.because(origin + " (" + progress + ")"),
        None => finding.because(origin),
    })
}

/// Reports a standby that this primary has failed to fence.
fn fence_failure(supervisor: &Supervisor) -> Option<Finding> {
    let node = supervisor.inbound().fence.failing_node().filter(|_| supervisor.role() == Role::Primary)?;
    let history = format!("hastmonctl history --resource {}", supervisor.settings().name);
    let finding = Finding::new(CauseName::FencingFails, false, public!("fencing of {node} failed"));
    Some(finding.because("retrying").run(supervisor.inbound().me(), history))
}

/// Reports that the configuration no longer allows this primary to run the resource.
pub(crate) fn move_advice(supervisor: &Supervisor) -> Option<String> {
    let (name, me) = (&supervisor.settings().name, supervisor.inbound().me());
    let message = || {
        format!(
            "the configuration no longer allows {me} to run the resource; {me} keeps it until it is moved: hastmonctl switchover {name}"
        )
    };
    supervisor.must_move_away().then(message)
}

/// Reports the consequence of a failed `stop` on this node.
fn stop_failure(now: Instant, supervisor: &Supervisor) -> Option<Finding> {
    let me = supervisor.inbound().me();
    let failed = |summary| Finding::new(CauseName::StopFailed, true, summary).related(Relation::Local, true);
    if supervisor.may_still_run() {
        let failure = supervisor.failures(now).find(|failure| failure.hook == Hook::Stop);
        let error = failure.map(|failure| failure.with_last_line(supervisor.program())).unwrap_or_default();
        let finding = failed(brief::state(me, State::Failed)).because(error);
        if !supervisor.keeps_lease() {
            return Some(finding);
        }
        let advice = public!("remove the cause, or power {me} off; {me} keeps the lease until a stop succeeds");
        return Some(finding.advise(advice, None));
    }
    supervisor.is_stuck_on_old_program().then(|| {
        failed(public!("stop has failed on {me}, so the reload has not finished"))
            .because("the previous script or parts stay in use")
            .advise(public!("fix `stop`, then run on {me}:"), Some("hastmonctl reload".into()))
    })
}

/// Reports failed optional parts, and why a failing resource is not moved.
fn failures_without_move(supervisor: &Supervisor) -> Vec<Finding> {
    let (name, me) = (&supervisor.settings().name, supervisor.inbound().me());
    let optional = |node: &str, text: Message| {
        let brief = brief::part(supervisor.program(), &text) + public!(" has a problem on {node}");
        Finding::new(CauseName::ServiceFails, false, brief).because(text)
    };
    let mut problems = Vec::new();
    if let Some(machine) = supervisor.role_machine() {
        problems.extend(machine.optional_problem().map(|text| optional(me, text)));
        problems.extend(machine.also_failed_on().map(|node| {
            Finding::new(CauseName::ServiceFails, false, public!("stays on {me}, because it failed on {node} too"))
                .advise(public!("If {node} is repaired:"), Some(format!("hastmonctl switchover {name} {node}")))
                .related(Relation::Effect, true)
        }));
    }
    let replies = supervisor.quorum().into_iter().flat_map(|quorum| quorum.replies());
    problems.extend(replies.filter_map(|(node, reply)| Some(optional(node, reply.readiness.optional.clone()?))));
    problems
}

/// Reports that this primary acknowledges no writes, because it cannot do without a lost replica.
fn hanging_commits(now: Instant, supervisor: &Supervisor) -> Option<Finding> {
    if !supervisor.do_commits_hang(now) {
        return None;
    }
    let me = supervisor.inbound().me();
    let mut voters = supervisor.quorum()?.readiness();
    let refusal = voters.find_map(|(node, readiness)| Some((node, readiness.vote?)));
    let (name, why) = match refusal {
        _ if supervisor.inbound().storage_error().is_some() => {
            (CauseName::DiskProblem, public!("{me} cannot record which copies are in sync. Repair its state directory"))
        }
        Some((node, _)) if is_pair(supervisor.settings().nodes.len()) => {
            (CauseName::NoVote, public!("{node} does not record which copies are in sync. Stop hastmon on {node}"))
        }
        _ => (CauseName::StandbyNotInSync, "a lost replica has not been removed from the in-sync copies".into()),
    };
    Some(Finding::new(name, true, public!("commits hang on {me}")).because(why))
}

/// The problems of this node's worker, vote and configuration.
fn own_problems(now: Instant, supervisor: &Supervisor, detail: &StatusDetail) -> Vec<Finding> {
    let (me, mut problems) = (&detail.node, Vec::new());
    if let Some(silent_for) = supervisor.stuck_for(now) {
        let finding = Finding::new(CauseName::WorkerHangs, true, public!("the worker on {me} does not respond"));
        problems.push(finding.because(public!("silent for {} s", silent_for.as_secs())));
    }
    if supervisor.inbound().votes_from_memory(now) {
        let summary = public!("{me} cannot write its state directory");
        let finding = Finding::new(CauseName::DiskProblem, detail.runs_on.is_none(), summary);
        problems.push(finding.because("it cannot start the resource until that is repaired"));
    } else if let Some(why) = &detail.why_no_votes {
        problems
            .push(Finding::new(CauseName::NoVote, false, public!("{me} gives no vote")).because(Message::public(why)));
    }
    if supervisor.must_move_away() {
        let summary = public!("the configuration no longer allows {me} to run it");
        let finding = Finding::new(CauseName::ConfigurationDiffers, false, summary);
        let command = format!("hastmonctl switchover {}", supervisor.settings().name);
        problems.push(finding.because(public!("{me} keeps it until it is moved")).run(me, command));
    }
    let differences = detail.differences.iter().map(|other| (other.node.clone(), other.describe_briefly(me)));
    for (nodes, text) in group_by_text(differences) {
        let nodes = nodes.join(", ");
        let summary = public!("the configurations of {me} and {nodes} differ");
        let finding = Finding::new(CauseName::ConfigurationDiffers, false, summary);
        let advice = public!("copy the correct file to the other node, and run there:");
        problems.push(finding.because(text + public!(" on {nodes}")).advise(advice, Some("hastmonctl reload".into())));
    }
    problems
}

/// Returns all problems, each once: a pause first, then the severe ones, then the rest.
fn collect_problems(now: Instant, supervisor: &Supervisor, detail: &StatusDetail, location: &Location) -> Vec<Finding> {
    let (role, me) = (supervisor.role(), &detail.node);
    let paused = paused_by(detail);
    let mut problems = unfinished_work(now, supervisor);
    let maintenance = maintenance(supervisor, detail);
    let stopped =
        detail.restrictions.stop().map(|stop| Finding::new(CauseName::Stopped, false, public!("stopped {stop}")));
    if role == Role::Init || stopped.is_some() {
        return paused
            .into_iter()
            .chain(problems)
            .chain(maintenance.or(stopped))
            .chain(standbys::of_nodes(now, supervisor))
            .collect();
    }
    if let Some(problem) = replication::awaited_initialization(supervisor, detail) {
        return paused.into_iter().chain(problems).chain([problem]).collect();
    }
    problems.extend(maintenance);
    problems.extend(
        detail
            .is_forced
            .then(|| Finding::new(CauseName::Forced, true, "forced by an operator").because(FORCED_PROBLEM)),
    );
    let failed_starts = failed_starts(now, supervisor, detail);
    // A service that starts nowhere is one problem, although its error differs between the hosts.
    if let Some((first, others)) = failed_starts.split_first() {
        let brief = failing::start_brief(now, supervisor, first, &failing::starts(now, supervisor, detail));
        let errors = others.iter().fold(first.clone(), |errors, other| errors + "; " + other.clone());
        problems.push(Finding::new(failing::name_of_start(supervisor, first), true, brief).because(errors));
    }
    problems.extend(probes::problems(detail).into_iter().chain(routes::problems(detail)));
    problems.extend(checks::of_servers(detail));
    problems.extend(standbys::problems(now, supervisor, detail));
    problems.extend(replication::problems(supervisor, detail));
    if !problems.iter().any(|problem| problem.is_severe()) {
        problems.extend(hanging_commits(now, supervisor));
    }
    let has_cause = problems.iter().any(|problem| problem.is_severe());
    let exits =
        failing::exits(supervisor, detail).filter(|_| failed_starts.is_empty() || detail.recent_exits.is_some());
    problems.extend(exits.map(|exits| exits.related(Relation::Effect, has_cause)));
    let is_silent = matches!(location, Location::MayRun(_) | Location::Unseen(_) | Location::Unknown)
        || lacks_quorum(supervisor, detail);
    let is_effect = !matches!(location, Location::LeftPaused(_)) && supervisor.settings().auto_takeover;
    let of_parts = [parts::own(now, supervisor), parts::of_peers(supervisor)].concat();
    let outages = location_problems(now, supervisor, detail, location, !of_parts.is_empty());
    problems.extend(
        outages
            .into_iter()
            .map(|outage| outage.related(Relation::Effect, is_effect).related(Relation::Absence, is_silent)),
    );
    problems.extend(failures_without_move(supervisor));
    problems.extend(of_parts.into_iter().chain(fence_failure(supervisor)));
    if let Some(why) = &supervisor.inbound().fence.cut_off {
        let summary = public!("{me} is cut off from the network");
        problems.push(Finding::new(CauseName::NetworkFault, true, summary).because(public!("{why}")));
    }
    problems.extend(redundancy_problems(now, supervisor, detail, !failed_starts.is_empty()));
    problems.extend(own_problems(now, supervisor, detail));
    // Complaints only result from an outage, so they add nothing to a severe problem.
    let complaints = supervisor.complaints(now);
    if complaints > 0 && detail.runs_on.is_none() && !problems.iter().any(|problem| problem.is_severe()) {
        let text = public!("{complaints} complaint{}", if complaints == 1 { "" } else { "s" });
        problems.push(Finding::new(CauseName::NotRunning, false, text));
    }
    problems.extend(standbys::of_nodes(now, supervisor).chain(checks::local(supervisor)));
    problems.sort_by_key(|problem| !problem.is_severe());
    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert(problem.text().to_string()));
    paused.map(|pause| blame_pause(pause, &problems)).into_iter().chain(problems).collect()
}

/// A failed stop, and clients that were not released. Both matter in every role.
fn unfinished_work(now: Instant, supervisor: &Supervisor) -> Vec<Finding> {
    let mut problems = Vec::from_iter(stop_failure(now, supervisor));
    for (proxy, why) in supervisor.clients.unreleased_proxies() {
        let finding = Finding::new(CauseName::ClientsHeld, false, public!("{proxy} may still hold its clients"));
        problems.push(finding.because(public!("retrying: ") + why.clone()));
    }
    problems
}

/// Whether the lack of a quorum is the reason why this node cannot locate the resource.
fn is_unknown_without_quorum(supervisor: &Supervisor, detail: &StatusDetail, location: &Location) -> bool {
    lacks_quorum(supervisor, detail) && detail.is_location_uncertain && matches!(location, Location::Unknown)
}

/// Reports that the resource is not known to run, unless another problem already gives the cause.
fn location_problems(
    now: Instant,
    supervisor: &Supervisor,
    detail: &StatusDetail,
    location: &Location,
    has_part_problem: bool,
) -> Vec<Finding> {
    let mut problems = Vec::new();
    if is_unknown_without_quorum(supervisor, detail, location) {
        // `describe_votes` states both the cause and the effect.
        return problems;
    }
    let is_primary = supervisor.role() == Role::Primary;
    let start_failed = supervisor.failures(now).any(|failure| failure.hook == Hook::Start);
    if detail.runs_on.is_none() && is_primary && !start_failed {
        let state = supervisor.state().unwrap_or(State::Unknown);
        let (name, brief) = match failing::awaited_check(now, supervisor) {
            Some(check) => (CauseName::CheckFails, check),
            None => (CauseName::NotRunning, brief::state(&detail.node, state)),
        };
        problems.push(Finding::new(name, true, brief));
    }
    let name = match location {
        Location::NotRunning(_, State::Failed) => CauseName::StopFailed,
        Location::LeftPaused(_) => CauseName::DaemonDown,
        Location::MayRun(_) | Location::Unseen(_) | Location::Unknown => CauseName::NodeUnreachable,
        Location::Running(_) | Location::NotRunning(..) | Location::Nowhere => CauseName::NotRunning,
    };
    let mut add = |is_severe: bool, text: Message| problems.push(Finding::new(name, is_severe, text));
    match location {
        _ if witness_sees_primary(supervisor) => {}
        Location::Running(_) => {}
        // The primary's own report of the failed stop says more.
        Location::NotRunning(_, State::Failed) if has_part_problem => {}
        Location::NotRunning(node, state) => add(true, brief::state(node, *state)),
        Location::LeftPaused(node) => add(false, public!("may still run on {node}, where hastmon is off")),
        Location::MayRun(node) if supervisor.inbound().pinned_only_copy(now) == Some(node) => {
            add(true, public!("may still be serving on {node}, which is unreachable and has the only in-sync copy"))
        }
        Location::Unseen(node) => add(true, public!("may run on {node}, which is silent and may need no quorum")),
        Location::MayRun(node) => add(true, public!("may run on {node}, which last held the lease and is now silent")),
        Location::Unknown => add(true, "may be running elsewhere".into()),
        Location::Nowhere if is_primary => {}
        Location::Nowhere if !supervisor.settings().auto_takeover && detail.voters > 0 => {
            add(true, "no primary: auto_takeover is off, an operator has to take over".into());
        }
        Location::Nowhere => add(true, "no primary".into()),
    }
    problems
}

/// Missing votes, and standbys that cannot be counted on. `has_failed_starts`: failed starts are listed already.
fn redundancy_problems(
    now: Instant,
    supervisor: &Supervisor,
    detail: &StatusDetail,
    has_failed_starts: bool,
) -> Vec<Finding> {
    let mut problems = Vec::new();
    let standby = outlook::failover_outlook(now, supervisor);
    let obstacle = standby.as_ref().and_then(FailoverOutlook::obstacle).map(|why| why.kind);
    let has_given_up_here = detail.is_retrying && matches!(standby, Some(FailoverOutlook::HoldsOff(..)));
    let own_outlook = |is_severe| {
        let (text, readiness) = (detail.takeover_outlook.clone()?, outlook::readiness(now, supervisor));
        if let Some(veto) = readiness.veto.as_ref().filter(|veto| veto.bars(false)) {
            return veto_during_outage(supervisor, detail, (&detail.node, veto), is_severe);
        }
        let is_effect =
            obstacle.is_some_and(NoFailover::is_about_data) || has_given_up_here || readiness.unstopped_peer.is_some();
        let finding = brief::obstacle(supervisor.program(), &detail.node, &readiness, is_severe);
        Some(finding.because(public!("{} ", detail.node) + text).related(Relation::Effect, is_effect))
    };
    if detail.runs_on.is_none() && obstacle.is_some_and(|kind| causes_outage(supervisor, detail, kind)) {
        problems.extend(own_outlook(true));
    }
    if let Some(reachable) = detail.reachable.filter(|reachable| *reachable < detail.voters) {
        let is_severe = reachable < votes_needed(supervisor) && !supervisor.is_pinned_as_only_copy();
        let (summary, effect) = describe_votes(now, supervisor, detail, reachable);
        let finding = Finding::new(CauseName::NodeUnreachable, is_severe, summary);
        problems.push(finding.because(effect).related(Relation::Absence, true));
    }
    if let Some(advice) = supervisor.takeover_advice(now) {
        let finding =
            Finding::new(CauseName::TakeoverNeeded, true, public!("{} needs an operator for a takeover", detail.node));
        problems
            .push(finding.because(Message::public(advice.text)).with(advice.remedies).related(Relation::Absence, true));
    }
    problems.extend(supervisor.reboot_warning(now));
    let is_new = |kind: Option<NoFailover>| match kind {
        Some(NoFailover::StartsFailed) => !has_failed_starts,
        // A drain is planned, so it is a problem only if the resource is down.
        Some(NoFailover::Restricted) => detail.runs_on.is_none(),
        _ => true,
    };
    // With all nodes reachable, nothing else would reveal this problem before a failover is needed.
    let is_complete = detail.reachable.is_some_and(|reachable| reachable >= detail.voters);
    if is_complete
        && !supervisor.settings().is_replica_only(&detail.node)
        && !supervisor.is_reserve(now, &detail.node)
        && !outlook::takes_over_by_command(now, supervisor, &detail.node)
        && detail.takeover_time.is_none()
        && detail.pause.is_none()
    {
        problems.extend(own_outlook(false).filter(|_| is_new(obstacle)));
    }
    // During a pause, the votes are pinned on purpose.
    if is_complete && detail.pause.is_none() {
        let kind_on = |node: &str| Some(supervisor.quorum()?.why_no_failover(node)?.kind);
        let node_problems = redundancy(now, supervisor).unwrap_or_default().problems;
        let others = node_problems
            .iter()
            .filter(|of| of.node != detail.node && (of.what != ProblemKind::NoFailover || is_new(kind_on(&of.node))));
        let mut found: Vec<_> = others.filter_map(|of| Some((of, peer_problem(supervisor, detail, of)?))).collect();
        found.sort_by_key(|(_, problem)| problem.relation == Relation::Effect);
        for (nodes, text) in group_by_text(found.iter().map(|(of, _)| (of.node.clone(), of.describe()))) {
            let Some((_, first)) = found.iter().find(|(of, _)| of.describe() == text) else { continue };
            problems.push(match nodes.get(1..) {
                Some(others @ [_, ..]) => Finding {
                    summary: first.summary.clone() + public!(" (also {})", others.join(", ")),
                    ..first.clone()
                },
                _ => first.clone(),
            });
        }
    }
    problems.extend(unknown_standbys(now, supervisor, detail));
    problems
}

/// Whether this standby's own obstacle is a reason why the resource runs nowhere. While all nodes are reachable, the
/// primary's failure says more than a part that cannot run here.
fn causes_outage(supervisor: &Supervisor, detail: &StatusDetail, obstacle: NoFailover) -> bool {
    let lacks_a_node = detail.reachable.is_some_and(|reachable| reachable < detail.voters);
    match obstacle {
        NoFailover::NotReady | NoFailover::Data | NoFailover::AwaitsMoment => true,
        NoFailover::Vetoed | NoFailover::BrokenScript | NoFailover::Restricted => lacks_a_node,
        NoFailover::Other => lacks_a_node && supervisor.parts_fault().is_some(),
        NoFailover::StartsFailed | NoFailover::FailedBefore | NoFailover::WorkerSilent => false,
    }
}

/// While the resource runs, the verdict on the standby has the finding of its veto.
fn veto_during_outage(
    supervisor: &Supervisor,
    detail: &StatusDetail,
    (node, veto): (&str, &Veto),
    is_severe: bool,
) -> Option<Finding> {
    detail.runs_on.is_none().then(|| veto.finding(&supervisor.settings().name, node, is_severe))
}

fn peer_problem(supervisor: &Supervisor, detail: &StatusDetail, of: &NodeProblem) -> Option<Finding> {
    let reply = supervisor.quorum().and_then(|quorum| quorum.reply_of(&of.node));
    let Some(readiness) = reply.map(|reply| &reply.readiness).filter(|_| of.what == ProblemKind::NoFailover) else {
        let name = match of.what {
            ProblemKind::Unreachable => CauseName::NodeUnreachable,
            ProblemKind::NoReply | ProblemKind::CannotConnect => CauseName::NetworkFault,
            ProblemKind::DifferentSecret => CauseName::ConfigurationDiffers,
            ProblemKind::NoVote => CauseName::NoVote,
            ProblemKind::NoFailover | ProblemKind::RoleInit => CauseName::StandbyNotReady,
        };
        let finding = Finding::new(name, false, public!("{} {}", of.node, of.predicate()));
        return Some(match of.what {
            ProblemKind::DifferentSecret => finding.advise(of.why.clone(), None),
            _ => finding.because(of.why.clone()),
        });
    };
    if let Some(veto) = readiness.veto.as_ref().filter(|veto| veto.bars(false)) {
        return veto_during_outage(supervisor, detail, (&of.node, veto), false);
    }
    let text = match &readiness.takeover {
        Some(why) if readiness.is_last_resort => public!("would take over only as a last resort: ") + why.message(),
        _ => of.describe(),
    };
    let is_effect = readiness.has(NoFailover::Data)
        || readiness.has(NoFailover::AwaitsMoment)
        || readiness.unstopped_peer.is_some()
        || (readiness.has_given_up && detail.is_retrying);
    let finding = brief::obstacle(supervisor.program(), &of.node, readiness, false);
    Some(finding.because(public!("{} ", of.node) + text).related(Relation::Effect, is_effect))
}

/// Describes the reachable votes, as in "b reaches only 2 of 3 votes, without a", and what follows from that.
fn describe_votes(now: Instant, supervisor: &Supervisor, detail: &StatusDetail, reachable: u32) -> (Message, Message) {
    let redundancy = redundancy(now, supervisor).unwrap_or_default();
    let away = redundancy
        .problems
        .iter()
        .filter(|problem| matches!(problem.what, ProblemKind::Unreachable | ProblemKind::NoReply));
    let mut away: Vec<&str> = away.map(|problem| problem.node.as_str()).collect();
    away.sort_unstable();
    let without = if away.is_empty() { String::new() } else { format!(", without {}", away.join(" and ")) };
    let is_unknown = is_unknown_without_quorum(supervisor, detail, &locate(now, supervisor, detail));
    let is_isolated = redundancy.is_isolated(detail.voters);
    let advice = if is_isolated { "; check this host's network first" } else { "" };
    let follows = match redundancy.may_fail {
        _ if is_unknown => "no quorum; the resource may be running elsewhere",
        _ if reachable < votes_needed(supervisor) && supervisor.is_pinned_as_only_copy() => {
            "no quorum, but the only in-sync copy needs none"
        }
        _ if is_isolated || reachable < votes_needed(supervisor) => "no quorum",
        0 if detail.runs_on.is_some() && detail.pause.is_none() && !supervisor.inbound().votes_for_only_copy(now) => {
            "no other node may fail now"
        }
        _ => "",
    };
    let votes = public!("{} reaches only {reachable} of {} votes", detail.node, detail.voters);
    match redundancy::offline_peer(supervisor) {
        Some(off) => (votes + public!(", without {off}, which is off"), follows.into()),
        None => (votes + Message::public(without), public!("{follows}{advice}")),
    }
}

/// Describes the peers that do not contribute to redundancy. This node's problems are reported elsewhere.
fn peer_problems(detail: &StatusDetail) -> impl Iterator<Item = String> {
    let others = detail.node_problems.iter().filter(|(node, _)| *node != detail.node);
    others.map(|(node, what)| format!("{node} {what}"))
}

/// Returns the text lines of `status` about the lease, as pairs of name and value.
pub(crate) fn lines(resource: &str, role: Role, detail: &StatusDetail) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let mut line = |name: &str, value: String| lines.push((name.to_string(), value));
    if let Some(paused) = paused(role, detail) {
        line("paused", paused);
    }
    restriction::lines(&detail.restrictions).for_each(|(name, value)| line(name, value));
    // Nodes do not vote in legacy mode.
    let is_legacy = detail.voters == 0;
    if is_legacy {
        line("protection", "none: legacy peers are allowed (--legacy-peers), two primaries are possible".to_string());
    } else {
        line("epoch", detail.epoch.to_string());
        line("lease", lease_line(detail));
        if let Some(why) = &detail.why_no_votes {
            line("votes", format!("none are given: {why}"));
        }
        let suffix = if detail.is_forced {
            FORCED_SUFFIX
        } else if detail.may_be_on_both {
            ON_BOTH_SUFFIX
        } else {
            ""
        };
        line("protection", format!("{}{suffix}", detail.protection.as_str()));
        match &detail.hardware_watchdog {
            Some(Ok(after)) => {
                line("hardware", format!("watchdog armed: it resets this host if the host hangs for {after:?}"));
            }
            Some(Err(why)) => line("hardware", format!("watchdog NOT ARMED: {why}")),
            None => {}
        }
        if let Some(standby) = &detail.takeover_outlook {
            line("standby", standby.to_string());
        }
        peer_problems(detail).for_each(|problem| line("lacks", problem));
        detail.standbys.iter().for_each(|verdict| line("readiness", verdict.describe().to_string()));
    }
    if let Some(why) = &detail.waiting_for {
        line("waits", why.to_string());
    }
    if let Some(data) = &detail.replication {
        data.copies.iter().for_each(|copy| line("copy", copy.describe(data.is_synchronous)));
        data.files.iter().for_each(|copy| line("files", copy.describe(false)));
        let kept = data.copies.iter().chain(&data.files).flat_map(|copy| copy.describe_kept(resource));
        kept.for_each(|kept| line("kept", kept));
    }
    detail.probes.iter().for_each(|(node, report)| line(report.kind.into(), report.describe(node)));
    routes::states(detail).iter().for_each(|route| line("route", route.describe()));
    detail.script_failures.iter().for_each(|failure| line("script", failure.to_string()));
    if let Some(worst) = detail.lateness.filter(|_| !is_legacy) {
        line("lateness", format!("{} ms at worst in the last minute", worst.as_millis()));
    }
    for node in &detail.nodes {
        if let Some(silent) = node.describe_silence() {
            line("silent", silent);
        }
    }
    detail.lost_paths.iter().for_each(|lost| line("network", path_health::describe_lost_path(lost)));
    for other in &detail.differences {
        line("configuration", other.describe());
    }
    lines
}

/// Describes the pause: by whom, on which node, since when and for how long, and the votes known to be pinned to the
/// primary.
fn paused(role: Role, detail: &StatusDetail) -> Option<String> {
    let (node, paused) = detail.pause.as_ref()?;
    let message = paused.describe(node);
    let pinned = match &detail.pinned_votes {
        Some((_, votes)) if role == Role::Primary => format!("; kept by {votes} of {} votes", detail.voters),
        Some((primary, votes)) => format!("; kept for {primary} by {votes} of {} votes", detail.voters),
        None => String::new(),
    };
    Some(format!("{message}{pinned}"))
}

fn lease_line(detail: &StatusDetail) -> String {
    let votes = detail.votes.unwrap_or(0);
    let pinned = detail.pinned_votes.as_ref().map_or(0, |(_, votes)| *votes);
    match (detail.lease_left, &detail.bound) {
        _ if detail.is_forced => format!("FORCED by an operator, {votes} of {} votes", detail.voters),
        _ if detail.is_lease_pinned => format!("held here, {pinned} of {} votes are kept", detail.voters),
        (Some(left), _) => {
            format!("held here until +{:.1} s, {votes} of {} votes", left.as_secs_f64(), detail.voters)
        }
        (None, Some((holder, _))) if detail.is_pinned_to_only_copy => {
            format!("held by node {holder} (this node's vote is pinned while {holder} has the only in-sync copy)")
        }
        (None, Some((holder, _))) if detail.is_vote_pinned => {
            format!("held by node {holder} (this node's vote is pinned until {holder} releases it or is fenced)")
        }
        (None, Some((holder, left))) if detail.is_vote_recovered && *holder == detail.node => {
            format!(
                "none: this node held the lease before it restarted, and its own vote is bound for {:.1} s",
                left.as_secs_f64()
            )
        }
        (None, Some((holder, left))) if detail.is_vote_recovered => format!(
            "not known yet: this node voted for {holder} before it restarted, and waits for {holder} for another {:.1} s",
            left.as_secs_f64()
        ),
        (None, Some((holder, left))) => {
            format!("held by node {holder} (its vote here for {:.1} s)", left.as_secs_f64())
        }
        (None, None) => "none".to_string(),
    }
}

#[cfg(test)]
mod tests;
