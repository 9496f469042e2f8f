//! Builds the output of `explain`: why a resource runs where it does or not at all, what protects it, and what would
//! change that. The sentences use what the state machines report; this module makes no decisions and recomputes
//! nothing.

mod change;
mod data_remedy;
mod paused;
mod protection;
mod why;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::finding::Relation;

use crate::config::part_output::texts;
use crate::event::RoleReason;
use crate::hosts::Dismissal;
use crate::pause::TimeOfDay;
use crate::report::redundancy::{self, NodeProblem, ProblemKind};
use crate::resource::Supervisor;
use crate::resource::inbound::PeerStatus;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::detail::{LostPath, Protection, StatusDetail};

/// The heading of the sentences that repeat the findings.
pub const PROBLEMS: &str = "Problems";

/// The sentences of an explanation, by section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Explanation {
    /// Whether the resource is paused, and the consequences.
    pub(crate) paused: Vec<String>,
    /// Why the resource runs where it does.
    pub(crate) why: Vec<String>,
    /// The unreachable nodes, failed checks of servers and standbys that are not ready, each with its remedy.
    pub(crate) problems: Vec<String>,
    /// What prevents the resource from running twice.
    pub(crate) protection: Vec<String>,
    /// What would move or start the resource.
    pub(crate) change: Vec<String>,
    /// The script's failures, with its last output.
    pub(crate) script: Vec<String>,
    /// The states of the health probes, and what a failure leads to.
    pub(crate) probes: Vec<String>,
    /// The copies of replicated data, and which of them may take over.
    pub(crate) data: Vec<String>,
    /// The standbys that are ready.
    pub(crate) standbys: Vec<String>,
    /// The resource is not known to run, so the reader needs the remedy first.
    pub(crate) is_down: bool,
}

impl Explanation {
    /// Adds the lost network paths to other nodes. hastmon works without them, but the clients of the resource may need
    /// them.
    pub(crate) fn with_lost_paths(mut self, unix_now_s: u64, name: &str, lost: &[LostPath]) -> Self {
        self.protection.extend(lost.iter().map(|lost| {
            let LostPath { node, address, lost_for, why } = lost;
            let since = TimeOfDay(unix_now_s.saturating_sub(lost_for.as_secs()));
            format!(
                "{node} has not been reached at {address} since {since}: {why}. {node} is reachable at another address, so this alone does not move {name}. But clients in the network of {address} may not reach {name} now: check the cables and the switch of that network, \
                 here and on {node}."
            )
        }));
        self
    }

    /// Adds the state of the hardware watchdog.
    pub(crate) fn with_hardware_watchdog(mut self, armed: Option<&Result<Duration, String>>) -> Self {
        self.protection.extend(armed.map(|armed| match armed {
            Ok(after) => format!(
                "The hardware watchdog resets this host if it hangs for {after:?}, so the host cannot resume and run the resource alongside another node."
            ),
            Err(why) => format!("The hardware watchdog is not armed: {why}."),
        }));
        self
    }

    /// Returns all sentences, each with its section heading.
    pub(crate) fn into_sentences(self) -> Vec<(String, String)> {
        let (remedy, change) = if self.is_down { (self.change, Vec::new()) } else { (Vec::new(), self.change) };
        let parts = [
            ("Paused", self.paused),
            ("Why", self.why),
            ("What would change that", remedy),
            (PROBLEMS, self.problems),
            ("Health", self.probes),
            ("Data", self.data),
            ("Standbys", self.standbys),
            ("Protection", self.protection),
            ("What would change that", change),
            ("What the script said last", self.script),
        ];
        let flat = parts.into_iter().flat_map(|(heading, sentences)| sentences.into_iter().map(move |s| (heading, s)));
        flat.map(|(heading, sentence)| (heading.to_string(), sentence)).collect()
    }
}

/// The resource being explained, with the data collected for it.
struct Explainer<'a> {
    now: Instant,
    supervisor: &'a Supervisor,
    detail: StatusDetail,
    /// The secondaries connected to this node.
    secondaries: Vec<&'a str>,
    /// A primary connected to this node, if any.
    primary: Option<&'a str>,
    /// The nodes that this one does not reach.
    absent: Vec<NodeProblem>,
    /// The general rules are left out.
    is_brief: bool,
}

/// Explains a resource from this node's point of view. `unix_now_s` is `now` in seconds since 1970. `queue_reason` says
/// why a queued resource has not started. `is_brief` leaves out the general rules.
pub(crate) fn explain(
    (now, unix_now_s): (Instant, u64),
    supervisor: &Supervisor,
    queue_reason: Option<String>,
    is_brief: bool,
) -> Explanation {
    let explainer = Explainer::new(now, supervisor, queue_reason, is_brief);
    let mut why = match supervisor.role() {
        _ if supervisor.keeps_lease() => explainer.why_lease_is_kept(),
        _ if supervisor.is_left_running() => explainer.why_left_running(),
        Role::Init => explainer.why_init(),
        Role::Primary => explainer.why_primary(),
        Role::Secondary | Role::Witness => explainer.why_elsewhere(),
    };
    if supervisor.keeps_lease() || (supervisor.is_left_running() && supervisor.is_leaving()) {
        return Explanation { why, script: explainer.script_failures(), ..Explanation::default() };
    }
    why.splice(..0, crate::report::restriction::explain(supervisor));
    if supervisor.is_stopped() {
        let (change, script) = (explainer.change_stopped(), explainer.script_failures());
        return Explanation { paused: explainer.paused(), why, change, script, ..Explanation::default() };
    }
    let failed = crate::report::status::failed_starts(now, supervisor, &explainer.detail);
    why.splice(..0, failed.iter().map(|failed| format!("It cannot be started {failed}.")));
    if let Some(exit) = crate::report::failing::exit(supervisor, &explainer.detail).filter(|_| failed.is_empty()) {
        why.insert(why.len().min(1), format!("A part has failed: {}.", texts(&exit.parts).join("; ")));
    }
    why.extend(supervisor.role_since().map(|(since, reason)| {
        let time = TimeOfDay(unix_now_s.saturating_sub(now.since(*since).as_secs()));
        match reason {
            RoleReason::RunsOn => {
                format!("hastmon on {} was restarted at {time}, and the resource kept running.", explainer.me())
            }
            _ => format!("{} became {} at {time}: {reason}.", explainer.me(), supervisor.role()),
        }
    }));
    let worker_problem = supervisor.describe_worker(now).filter(|_| !supervisor.is_left_running());
    why.extend(worker_problem.map(|what| format!("On {}: {what}.", explainer.me())));
    let though = if explainer.detail.runs_on.is_some() { "Though it runs, not" } else { "Not" };
    let of_parts = explainer.detail.findings.iter().filter(|it| it.relation == Relation::OfPart).cloned();
    let around = of_parts.chain(crate::report::routes::problems(&explainer.detail));
    why.extend(around.map(|finding| format!("{though} all is well: {}.", finding.text())));
    why.extend(crate::report::status::move_advice(supervisor).map(|move_it| capitalize(&move_it) + "."));
    why.extend(explainer.describe_silent_nodes());
    let (change, script) = (explainer.change(), explainer.script_failures());
    let probes = crate::report::probes::explain(now, supervisor, &explainer.detail, is_brief);
    let data = crate::report::replication::explain(unix_now_s, supervisor, &explainer.detail, is_brief);
    let ready = explainer.detail.standbys.iter().filter(|verdict| verdict.causes.is_empty());
    let standbys = ready.map(|verdict| format!("{}.", verdict.describe())).collect();
    let (paused, protection) = (explainer.paused(), explainer.protection());
    Explanation {
        paused,
        why,
        problems: explainer.problems(),
        protection,
        change,
        script,
        probes,
        data,
        standbys,
        is_down: explainer.detail.runs_on.is_none(),
    }
}

/// Explains a resource on a host that was replaced or removed.
pub(crate) fn explain_dismissal(supervisor: &Supervisor, dismissal: &Dismissal) -> Explanation {
    let (settings, nodes) = (supervisor.settings(), dismissal.nodes());
    let name = &settings.name;
    let command = if settings.role_on_start == Role::Witness { "role watchdog" } else { "takeover" };
    let why = Vec::from([
        capitalize(&dismissal.to_string()) + ".",
        format!(
            "Its configuration is outdated, and must not be given to other nodes. On {nodes}, hastmonctl cluster shows where {name} runs."
        ),
    ]);
    let change = Vec::from([
        "If this host is no longer needed, stop and disable hastmon here. Its data has been left in place.".to_string(),
        format!(
            "To take it back, list it in the configuration on {nodes}, and give that file to all hosts. It then rejoins by itself."
        ),
        format!(
            "Only if all current hosts are off for good, and their later writes may be lost: hastmonctl {command} {name}"
        ),
    ]);
    Explanation { why, change, ..Explanation::default() }
}

/// Explains why this node refuses a switchover. If it does not hold the lease, the message names the holder as far as
/// known.
pub(crate) fn explain_refusal(now: Instant, supervisor: &Supervisor, why: String) -> String {
    let detail = crate::report::status::detail(now, supervisor, None);
    let holds = detail.lease_left.is_some() || detail.is_lease_pinned || detail.is_forced;
    // The holder still connects to this node, but this node no longer connects to the holder.
    let holder = detail.runs_on.as_ref().or(detail.bound.as_ref().map(|(holder, _)| holder));
    let unlisted = holder.filter(|node| !supervisor.settings().nodes.contains(node));
    if let Some(node) = unlisted.filter(|_| supervisor.role() == Role::Secondary) {
        let (name, me) = (&supervisor.settings().name, &detail.node);
        return format!(
            "{node} runs {name}, but the configuration of {me} does not list {node} for this resource, so {me} cannot request a handover. On {node}: hastmonctl \
             switchover {name} {me}"
        );
    }
    if holds || supervisor.role() != Role::Primary || supervisor.is_legacy() {
        return why;
    }
    let (name, me) = (&supervisor.settings().name, &detail.node);
    let reach = format!("{} of {} nodes are reachable", detail.reachable.unwrap_or(0), detail.voters);
    let next = match holder.filter(|holder| *holder != me) {
        Some(holder) => format!("{holder} holds the lease, as far as {me} knows: hastmonctl switchover {name} there"),
        None => format!("the lease holder is unknown: run hastmonctl explain {name} here and on another node"),
    };
    format!("{why}: {reach}; {next}")
}

impl<'a> Explainer<'a> {
    fn new(now: Instant, supervisor: &'a Supervisor, queue_reason: Option<String>, is_brief: bool) -> Self {
        let statuses = supervisor.inbound().peer_statuses(now, supervisor.settings());
        let is_connected = |role: Role, status: &PeerStatus| status.role == role && status.silent_for.is_none();
        let nodes_with =
            |role: Role| statuses.iter().filter(move |(_, status)| is_connected(role, status)).map(|(node, _)| *node);
        let mut absent = redundancy::redundancy(now, supervisor).unwrap_or_default().problems;
        absent.retain(|problem| problem.what == ProblemKind::Unreachable);
        Self {
            now,
            supervisor,
            detail: crate::report::status::detail(now, supervisor, queue_reason),
            secondaries: nodes_with(Role::Secondary).collect(),
            primary: nodes_with(Role::Primary).next(),
            absent,
            is_brief,
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut sentences: Vec<String> =
            self.absent.iter().map(|of| format!("{} {}.", of.node, of.describe())).collect();
        let hides_protection = self.is_brief && self.detail.protection != Protection::None;
        sentences.extend(self.describe_reserve().filter(|_| hides_protection && !self.absent.is_empty()));
        sentences.extend(crate::report::replication::explain_findings(&self.detail));
        let is_listed = |node: &String| self.absent.iter().any(|absent| absent.node == *node);
        let verdicts = self.detail.standbys.iter().filter(|it| !it.causes.is_empty() && !is_listed(&it.node));
        // All nodes give the same verdict, but this output must not refer to itself.
        let this_output = crate::report::standbys::see_explain(self.name(), self.me());
        sentences.extend(verdicts.map(|verdict| format!("{}.", verdict.describe()).replace(this_output.as_str(), "")));
        sentences
    }

    fn me(&self) -> &str {
        &self.detail.node
    }

    fn name(&self) -> &str {
        &self.supervisor.settings().name
    }

    fn state(&self) -> Option<State> {
        self.supervisor.state()
    }

    /// Whether a quorum is reachable; `None` if this node does not know.
    fn has_quorum(&self) -> Option<bool> {
        self.detail.reachable.map(|in_reach| in_reach >= redundancy::votes_needed(self.supervisor))
    }

    fn describe_reach(&self) -> String {
        let StatusDetail { reachable, voters, .. } = &self.detail;
        let needed = match redundancy::votes_needed(self.supervisor) {
            1 => "1 is".to_string(),
            needed => format!("{needed} are"),
        };
        format!("{} of {voters} nodes are reachable, and {needed} needed", reachable.unwrap_or(0))
    }
}

/// Capitalizes the first letter.
fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests;
