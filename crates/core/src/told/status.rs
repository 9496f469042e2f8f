//! Builds the part of a resource's `status` that goes beyond the legacy fields, as typed values and as text lines. All
//! data comes from the state machines.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{DIGEST, PARTS};
use crate::eligibility::is_eligible_peer;
use crate::failures::Failure;
use crate::fitness::NoTakeover;
use crate::hooks::Hook;
use crate::lease::voter::Voter;
use crate::lease::{FOR_EVER, Voters};
use crate::supervisor::Supervisor;
use crate::supervisor::standby::{self, Standby};
use crate::time::{Duration, Instant};
use crate::told::reserve::{self, Lack, needed, reserve};
use crate::told::whereabouts::{Whereabouts, whereabouts};
use crate::types::{Role, State};
use crate::ways;
use crate::wire::detail::{Detail, Difference, LostWay, NodeDetail, Protection, Trouble, TroubleKind};

/// The suffix of the protection line of a forced primary.
const UNASKED: &str =
    ": forced by an operator, nobody was asked; the lease protects it again when a majority votes for it";

impl Difference {
    /// Returns a description of the setting if its values would mean nothing to a reader. Long values are sent only as
    /// a digest.
    pub fn unreadable(&self) -> Option<String> {
        let is_digest = |value: &str| value.starts_with(DIGEST);
        match self.setting.as_str() {
            PARTS => Some("what the resource is made of".to_string()),
            setting => (is_digest(&self.here) || is_digest(&self.there)).then(|| setting.to_string()),
        }
    }

    /// Describes the difference for `status` and `check`, with both values or with advice.
    pub fn in_words(&self) -> String {
        let Self { node, setting, here, there } = self;
        let lines = if setting == PARTS { " (the lines address, filesystem, unit, ocf and process)" } else { "" };
        match self.unreadable() {
            Some(what) => format!(
                "{what}{lines} is not the same here and on {node}: copy the right file to the other node, and type there: hastmonctl reload"
            ),
            None => format!("{setting} is {here} here and {there} on {node}"),
        }
    }

    /// Describes the difference briefly, for the list of problems.
    fn in_short(&self) -> String {
        let Self { node, setting, here, there } = self;
        match self.unreadable() {
            Some(what) => format!("{what} differs on {node}"),
            None => format!("{setting} is {here} here, {there} on {node}"),
        }
    }
}

/// Collects the detailed status of a resource. `no_turn` says why a queued resource has not started.
pub(crate) fn detail(now: Instant, supervisor: &Supervisor, no_turn: Option<String>) -> Detail {
    let settings = supervisor.settings();
    let peers = supervisor.peers();

    let runs_on = if supervisor.runs_here() { Some(peers.me()) } else { peers.runs_on_now(now, settings) };
    let mut detail = Detail {
        node: peers.me().to_string(),
        runs_on: runs_on.map(ToString::to_string),
        lateness: supervisor.lateness(now),
        ended: supervisor.tenure().and_then(|tenure| tenure.ended_often()),
        ..Detail::default()
    };
    if !supervisor.is_legacy() {
        add_lease(&mut detail, now, supervisor);
    }
    detail.waits = no_turn.or(detail.waits).or_else(|| supervisor.why_primary_deferred(now));
    detail.nodes = nodes(now, supervisor);
    detail.script = supervisor.failures(now).map(Failure::with_last_line).collect();
    detail.around = around(now, supervisor);
    detail.differences = peers.differences(now, settings);
    let whereabouts = whereabouts(now, supervisor, &detail);
    detail.is_unsure = whereabouts.is_unsure() && !is_watched(supervisor);
    detail.troubles = troubles(now, supervisor, &detail, &whereabouts);
    detail
}

/// Adds the addresses at which peers are unreachable. A lost path reduces only the redundancy.
pub(crate) fn add_ways(detail: &mut Detail, lost: Vec<LostWay>) {
    let told = lost.iter().map(|way| format!("{} not reached at {}", way.node, way.address));
    detail.troubles.extend(told.map(|text| Trouble::new(false, text)));
    detail.lost_ways = lost;
}

/// Adds the state of the hardware watchdog.
pub(crate) fn add_hardware_watchdog(detail: &mut Detail, armed: Option<&Result<Duration, String>>) {
    detail.hardware_watchdog = armed.cloned();
    if let Some(Err(_)) = armed {
        detail.troubles.push(Trouble::new(false, "the hardware watchdog is not armed".to_string()));
    }
}

/// Returns the problems that parts report while the resource is running, on this node or on a peer.
fn around(now: Instant, supervisor: &Supervisor) -> Vec<String> {
    let lease = supervisor.members();
    let others = lease.into_iter().flat_map(|lease| lease.unfit());
    let others = others.filter_map(|(node, unfit)| Some(format!("on {node}: {}", unfit.trouble.as_ref()?)));
    let network = supervisor.network_fault().filter(|_| supervisor.role() == Role::Primary);
    supervisor.troubles_of_parts(now).chain(network).map(ToString::to_string).chain(others).collect()
}

/// Standbys that pass the eligibility test although their `status` cannot tell whether the resource runs.
fn unknown_standbys(now: Instant, supervisor: &Supervisor, detail: &Detail) -> Vec<String> {
    let is_unknown = detail.standby.is_some() && supervisor.state() == Some(State::Unknown);
    let here = supervisor.failures(now).find(|failure| is_unknown && failure.is_of_status());
    let here = here.map(|failure| (detail.node.as_str(), failure.to_string()));
    let others = supervisor.members().into_iter().flat_map(|lease| lease.answers());
    let others = others.filter(|(_, heard)| heard.state == State::Unknown && is_eligible_peer(heard));
    let others = others.filter_map(|(node, heard)| Some((node, heard.unfit.script.clone()?)));
    let describe = |(node, why)| format!("state unknown on standby {node}, so a switchover to it is refused ({why})");
    here.into_iter().chain(others).map(describe).collect()
}

/// Describes all nodes of the resource: this node from its worker's reports, and the peers from their own reports. The
/// last report of a silent peer is marked as old, because that peer may be off and another node may be primary by now.
fn nodes(now: Instant, supervisor: &Supervisor) -> Vec<NodeDetail> {
    let (settings, peers) = (supervisor.settings(), supervisor.peers());
    let words = peers.words(now, settings);
    let lease = supervisor.members();
    let is_idle =
        |name: &String| lease.and_then(|lease| lease.heard_of(name)).is_some_and(|heard| heard.role == Role::Init);
    let of = |name: &String| {
        let node = NodeDetail { node: name.clone(), ..NodeDetail::default() };
        if name == peers.me() {
            let state = supervisor.state();
            return NodeDetail { role: Some(supervisor.role()), state, priority: Some(settings.priority), ..node };
        }
        let Some(word) = words.get(name.as_str()) else {
            // A peer in the role `init` replies to this node but opens no session to it.
            return NodeDetail { role: is_idle(name).then_some(Role::Init), ..node };
        };
        if let Some(silent_for) = word.silent_for {
            return NodeDetail { was: Some((word.role, word.state, silent_for)), ..node };
        }
        NodeDetail {
            role: Some(word.role),
            state: Some(word.state),
            priority: Some(word.priority),
            connected_for: Some(word.connected_for),
            ..node
        }
    };
    settings.nodes.iter().map(of).collect()
}

fn add_lease(detail: &mut Detail, now: Instant, supervisor: &Supervisor) {
    let settings = supervisor.settings();
    let lease = supervisor.members();
    let held = lease.filter(|lease| supervisor.role() == Role::Primary && lease.epoch().is_some());
    let voters = Voters::of(settings);
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let known = supervisor.peers().voter().map_or(0, Voter::highest);
    detail.epoch = held.and_then(|lease| lease.epoch()).unwrap_or(known);
    detail.is_forced = held.is_some_and(|lease| lease.is_forced());
    detail.protection = match (detail.is_forced, &settings.fence) {
        // No votes were obtained, so another node may hold the lease.
        (true, _) => Protection::None,
        (false, Some(_)) => Protection::LeaseAndFencing,
        (false, None) => Protection::Lease,
    };
    let until = held.and(supervisor.held_until()).filter(|until| now < *until);
    detail.is_kept = until == Some(FOR_EVER);
    detail.lease_left = until.filter(|until| *until != FOR_EVER).map(|until| until.since(now));
    detail.votes = lease.map(|lease| lease.votes());
    let kept = supervisor.kept_for().map(|(node, votes)| (node.to_string(), votes));
    detail.kept = kept.filter(|(_, votes)| *votes > 0 || supervisor.is_paused());
    let pause = supervisor.pause_told(now);
    detail.pause = pause.paused.map(|paused| (pause.node, paused));
    detail.in_reach = lease.map(|lease| lease.in_reach());
    detail.voters = lease.map_or(count(voters.len()), |lease| lease.voters());
    detail.needed = count(voters.majority());
    let bound = supervisor.peers().bound(now);
    detail.bound = bound.map(|bound| (bound.holder.to_string(), bound.left));
    detail.is_bound_kept = bound.is_some_and(|bound| bound.kept);
    detail.is_bound_old = bound.is_some_and(|bound| supervisor.peers().is_from_before(&bound));
    detail.renames_first = supervisor.renames_first(now).map(ToString::to_string);
    detail.no_votes = supervisor.peers().no_votes().map(ToString::to_string);
    detail.waits = supervisor.tenure().and_then(|tenure| tenure.waits(now));
    if let Some(reserve) = reserve(now, supervisor) {
        detail.not_listening = reserve.not_listening().cloned().collect();
        detail.may_fail = Some(reserve.may_fail);
        detail.lacking = reserve.lacking.iter().map(|lacking| (lacking.node.clone(), lacking.in_words())).collect();
    }
    let standby = standby::standby(now, supervisor);
    detail.standby_told = standby.as_ref().map(Standby::in_words);
    detail.standby = standby.and_then(|standby| match standby {
        Standby::Takes(after) => Some(after),
        Standby::Fences(..) => Some(Duration::ZERO),
        Standby::Paused | Standby::Waits(..) | Standby::LacksVotes(_) | Standby::Cannot(_) => None,
    });
}

/// Whether this node is a witness that learned within the last heartbeat that a primary runs the resource.
fn is_watched(supervisor: &Supervisor) -> bool {
    supervisor.role() == Role::Watchdog && supervisor.state() == Some(State::Run)
}

/// If the resource is not running anywhere, returns the nodes on which `start` failed, each with its error. These
/// failures must be fixed first.
pub(crate) fn failed_starts(now: Instant, supervisor: &Supervisor, detail: &Detail) -> Vec<String> {
    if detail.runs_on.is_some() || supervisor.role() == Role::Init {
        return Vec::new();
    }
    let here = supervisor.failures(now).filter(|failure| failure.hook == Hook::Start);
    let here = here.map(|failure| format!("on {}: {}", detail.node, failure.with_last_line()));
    let lease = supervisor.members();
    let others = lease.into_iter().flat_map(|lease| lease.unfit());
    let others = others.filter_map(|(node, unfit)| {
        let why = unfit.takeover.filter(|why| why.kind == NoTakeover::StartsFailed)?;
        let said = if why.detail.is_empty() { "its start has failed" } else { &why.detail };
        Some(format!("on {node}: {said}"))
    });
    here.chain(others).collect()
}

fn paused_by(detail: &Detail) -> Option<Trouble> {
    let (node, paused) = detail.pause.as_ref()?;
    let left = paused.left.map(|left| format!("for another {} s", left.as_secs()));
    let until = left.unwrap_or_else(|| "until it is resumed".to_string());
    Some(Trouble::new(false, format!("paused by {} on {node} {until}", paused.by)))
}

/// Reports a standby that this primary has failed to fence.
fn not_fenced(supervisor: &Supervisor) -> Option<String> {
    let node = supervisor.peers().fence.fails().filter(|_| supervisor.role() == Role::Primary)?;
    let name = &supervisor.settings().name;
    Some(format!("{node} could not be turned off, and that is tried again (hastmonctl history --resource {name})"))
}

/// Reports that the configuration no longer allows this primary to run the resource.
pub(crate) fn to_be_moved(supervisor: &Supervisor) -> Option<String> {
    let (name, me) = (&supervisor.settings().name, supervisor.peers().me());
    let told =
        || format!("by the file {me} is not to run it, and keeps it until it is moved: hastmonctl switchover {name}");
    supervisor.is_to_be_moved().then(told)
}

/// Reports the consequence of a failed `stop` on this node.
fn not_stopped(supervisor: &Supervisor) -> Option<String> {
    if supervisor.may_still_run() {
        return Some("stop has failed, it may still run here".to_string());
    }
    let is_old = "so this node goes on with the script or parts of before: mend that, and type hastmonctl reload again";
    supervisor.could_not_exchange().then(|| format!("stop has failed, {is_old}"))
}

/// Returns all problems: a pause first, then the severe ones, then the rest.
fn troubles(now: Instant, supervisor: &Supervisor, detail: &Detail, whereabouts: &Whereabouts) -> Vec<Trouble> {
    let role = supervisor.role();
    let paused = paused_by(detail);
    let mut troubles = Vec::from_iter(not_stopped(supervisor).map(|text| Trouble {
        is_grave: true,
        kind: TroubleKind::StopFailed,
        text,
    }));
    if role == Role::Init {
        return paused.into_iter().chain(troubles).collect();
    }
    let state = supervisor.state();
    let mut add = |is_grave: bool, text: String| troubles.push(Trouble::new(is_grave, text));
    let failed_starts = failed_starts(now, supervisor, detail);
    failed_starts.iter().for_each(|failed| add(true, failed.clone()));
    if detail.runs_on.is_none() && role == Role::Primary {
        add(true, format!("primary, state {}", state.unwrap_or(State::Unknown)));
    }
    match whereabouts {
        _ if is_watched(supervisor) => {}
        Whereabouts::Runs(_) => {}
        Whereabouts::Down(node, state) => add(true, format!("primary {node}, state {state}")),
        Whereabouts::Left(node) => add(false, format!("may still run on {node}, where hastmon is off")),
        Whereabouts::MayRun(node) => {
            add(true, format!("may run on {node}, which had the lease last and is not heard here"))
        }
        Whereabouts::Unknown => add(true, "not known here whether it runs elsewhere".to_string()),
        Whereabouts::Nowhere if role == Role::Primary => {}
        Whereabouts::Nowhere if !supervisor.settings().auto_takeover && detail.voters > 0 => {
            add(true, "no primary: auto_takeover is off, an operator has to take over".to_string());
        }
        Whereabouts::Nowhere => add(true, "no primary".to_string()),
    }
    if let Some(times) = detail.ended {
        add(true, format!("does not stay up, it has ended by itself {times} times of late"));
    }
    detail.around.iter().for_each(|around| add(true, around.clone()));
    not_fenced(supervisor).into_iter().for_each(|not_fenced| add(false, not_fenced));
    if let Some(why) = &supervisor.peers().fence.cut_off {
        add(true, format!("this host is cut off: {why}"));
    }
    for Trouble { is_grave, text, .. } in redundancy_troubles(now, supervisor, detail, !failed_starts.is_empty()) {
        add(is_grave, text);
    }
    if let Some(silent_for) = supervisor.stuck_for(now) {
        add(true, format!("worker silent for {} s", silent_for.as_secs()));
    }
    if detail.no_votes.is_some() {
        add(false, "this node gives no votes".to_string());
    }
    to_be_moved(supervisor).into_iter().for_each(|move_it| add(false, move_it));
    if detail.is_forced {
        add(true, "forced by an operator".to_string());
    }
    let complaints = supervisor.complaints(now);
    if complaints > 0 && detail.runs_on.is_none() {
        add(false, format!("{complaints} complaint{}", if complaints == 1 { "" } else { "s" }));
    }
    for other in &detail.differences {
        add(false, other.in_short());
    }
    troubles.sort_by_key(|trouble| !trouble.is_grave);
    paused.into_iter().chain(troubles).collect()
}

/// Missing votes, and standbys that cannot be counted on. `has_failed_starts`: failed starts are listed already.
fn redundancy_troubles(
    now: Instant,
    supervisor: &Supervisor,
    detail: &Detail,
    has_failed_starts: bool,
) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    let mut add = |is_grave: bool, text: String| troubles.push(Trouble::new(is_grave, text));
    let standby = standby::standby(now, supervisor);
    let obstacle = standby.as_ref().and_then(Standby::obstacle).map(|why| why.kind);
    if obstacle == Some(NoTakeover::NotReady) && detail.runs_on.is_none() {
        detail.standby_told.iter().for_each(|standby| add(true, standby.clone()));
    }
    if let Some(in_reach) = detail.in_reach.filter(|in_reach| *in_reach < detail.voters) {
        add(in_reach < needed(supervisor), votes_told(now, supervisor, detail, in_reach));
    }
    let is_news = |kind: Option<NoTakeover>| !has_failed_starts || kind != Some(NoTakeover::StartsFailed);
    // With all nodes reachable, nothing else would reveal this problem before a failover is needed.
    let is_complete = detail.in_reach.is_some_and(|in_reach| in_reach >= detail.voters);
    if is_complete && detail.standby.is_none() && detail.pause.is_none() {
        detail.standby_told.iter().filter(|_| is_news(obstacle)).for_each(|standby| add(false, standby.clone()));
    }
    // During a pause, the votes are pinned on purpose.
    if is_complete && detail.pause.is_none() {
        let kind_on = |node: &str| Some(supervisor.members()?.why_no_takeover(node)?.kind);
        let lacking = reserve(now, supervisor).unwrap_or_default().lacking;
        let others = lacking
            .iter()
            .filter(|of| of.node != detail.node && (of.what != Lack::Takeover || is_news(kind_on(&of.node))));
        others.for_each(|of| add(false, format!("{} {}", of.node, of.in_words())));
    }
    unknown_standbys(now, supervisor, detail).into_iter().for_each(|unknown| add(false, unknown));
    troubles
}

/// Describes the reachable votes, for example "2 of 3 votes, without a: no other node may fail now".
fn votes_told(now: Instant, supervisor: &Supervisor, detail: &Detail, in_reach: u32) -> String {
    let reserve = reserve(now, supervisor).unwrap_or_default();
    let away = reserve.lacking.iter().filter(|lacking| matches!(lacking.what, Lack::Reach | Lack::Answer));
    let mut away: Vec<&str> = away.map(|lacking| lacking.node.as_str()).collect();
    away.sort_unstable();
    let without = if away.is_empty() { String::new() } else { format!(", without {}", away.join(" and ")) };
    let follows = match reserve.may_fail {
        _ if reserve.is_alone(detail.voters) => ": too few; look at the network of this host first",
        _ if in_reach < needed(supervisor) => ": too few",
        0 if detail.runs_on.is_some() && detail.pause.is_none() => ": no other node may fail now",
        _ => "",
    };
    match reserve::off(supervisor) {
        Some(off) => format!("without {off}, which is off{follows}"),
        None => format!("{in_reach} of {} votes{without}{follows}", detail.voters),
    }
}

/// Describes the peers that do not contribute to redundancy. This node's problems are reported elsewhere.
fn others_lacking(detail: &Detail) -> impl Iterator<Item = String> {
    let others = detail.lacking.iter().filter(|(node, _)| *node != detail.node);
    others.map(|(node, what)| format!("{node} {what}"))
}

/// Returns the text lines of `status` about the lease, as pairs of name and value.
pub(crate) fn lines(role: Role, detail: &Detail) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let mut line = |name: &str, value: String| lines.push((name.to_string(), value));
    if let Some(paused) = paused(role, detail) {
        line("paused", paused);
    }
    // Nodes do not vote in legacy mode.
    let is_legacy = detail.voters == 0;
    if is_legacy {
        line("protection", "none: legacy peers are allowed (--legacy-peers), two primaries are possible".to_string());
    } else {
        line("epoch", detail.epoch.to_string());
        line("lease", lease_line(detail));
        if let Some(why) = &detail.no_votes {
            line("votes", format!("none are given: {why}"));
        }
        let unasked = if detail.is_forced { UNASKED } else { "" };
        line("protection", format!("{}{unasked}", detail.protection.as_str()));
        match &detail.hardware_watchdog {
            Some(Ok(after)) => {
                line("hardware", format!("watchdog armed: it resets this host when that stands still for {after:?}"));
            }
            Some(Err(why)) => line("hardware", format!("watchdog NOT ARMED: {why}")),
            None => {}
        }
        if let Some(standby) = &detail.standby_told {
            line("standby", standby.clone());
        }
        others_lacking(detail).for_each(|lacking| line("lacks", lacking));
    }
    if let Some(why) = &detail.waits {
        line("waits", why.clone());
    }
    detail.script.iter().for_each(|failure| line("script", failure.clone()));
    if let Some(worst) = detail.lateness.filter(|_| !is_legacy) {
        line("lateness", format!("{} ms at worst in the last minute", worst.as_millis()));
    }
    for node in &detail.nodes {
        if let Some(silent) = node.silent() {
            line("silent", silent);
        }
    }
    detail.lost_ways.iter().for_each(|lost| line("network", ways::sentence(lost)));
    for other in &detail.differences {
        line("configuration", other.in_words());
    }
    lines
}

/// Describes the pause: by whom, on which node, since when and for how long, and the votes known to be pinned to the
/// primary.
fn paused(role: Role, detail: &Detail) -> Option<String> {
    let (node, paused) = detail.pause.as_ref()?;
    let told = paused.describe(node);
    let kept = match &detail.kept {
        Some((_, votes)) if role == Role::Primary => format!("; kept by {votes} of {} votes", detail.voters),
        Some((primary, votes)) => format!("; kept for {primary} by {votes} of {} votes", detail.voters),
        None => String::new(),
    };
    Some(format!("{told}{kept}"))
}

fn lease_line(detail: &Detail) -> String {
    let votes = detail.votes.unwrap_or(0);
    let kept = detail.kept.as_ref().map_or(0, |(_, votes)| *votes);
    match (detail.lease_left, &detail.bound) {
        _ if detail.is_forced => format!("FORCED by an operator, {votes} of {} votes", detail.voters),
        _ if detail.is_kept => format!("held here, {kept} of {} votes are kept", detail.voters),
        (Some(left), _) => {
            format!("held here until +{:.1} s, {votes} of {} votes", left.as_secs_f64(), detail.voters)
        }
        (None, Some((holder, _))) if detail.is_bound_kept => {
            format!("held by node {holder} (its vote here is kept until {holder} gives it back or is fenced)")
        }
        (None, Some((holder, left))) if detail.is_bound_old && *holder == detail.node => {
            format!(
                "none: this node had it before its start, and its own vote is bound for {:.1} s",
                left.as_secs_f64()
            )
        }
        (None, Some((holder, left))) if detail.is_bound_old => format!(
            "not known yet: before its start this node voted for {holder}, and waits to hear of it for {:.1} s",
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
