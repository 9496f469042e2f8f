//! Finds what is worse than before a change, and how long each such state may last.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::condition::Condition;
use hastmon_core::condition::fault::{Fault, FaultKind};
use hastmon_core::replication::CopyState;
use hastmon_core::time::Duration;

use super::overview::View;
use super::terms::{GRACE, PATIENCE, Terms, WORK_TIME};
use crate::verdict::{Before, Verdict};

/// A state that only heartbeats can end may last for at least this many.
const BEATS: u32 = 4;

/// A state that keeps a change from being confirmed.
#[derive(Clone, Debug)]
pub(super) struct Trouble {
    /// The resource or the node. Time is added up for each subject and limit.
    pub(super) subject: String,
    pub(super) limit: Duration,
    pub(super) text: String,
}

impl Trouble {
    pub(super) fn new(subject: &str, limit: Duration, text: &str) -> Self {
        Self { subject: subject.into(), limit, text: format!("{subject}: {text}") }
    }
}

/// `wanted` are the resources that must run, and `starting` those that the change starts or restarts.
pub(super) fn find(
    terms: &Terms,
    view: &View,
    wanted: &BTreeSet<&String>,
    starting: &BTreeSet<String>,
) -> Vec<Trouble> {
    let (mut found, nothing) = (Vec::new(), Condition::default());
    // A resource may be queued behind the start of another.
    let is_any_busy = view.all().any(|(.., it)| it.is_busy);
    for name in wanted.iter().filter(|name| !view.of(name).any(|(_, it)| it.is_stopped)) {
        let longest = view.of(name).map(|(_, it)| it.start_time.unwrap_or_default().max(it.heartbeat * BEATS)).max();
        let grace = longest.unwrap_or_default().max(GRACE);
        let probe_time = if starting.contains(*name) { grace } else { Duration::ZERO };
        for (node, it) in view.of(name) {
            let before = terms.before.get(node, name).unwrap_or(&nothing);
            for fault in &it.faults {
                let limit = match fault.kind {
                    _ if is_old(&terms.before, node, name, fault) => continue,
                    FaultKind::Hook => Duration::ZERO,
                    FaultKind::Probe => probe_time,
                    FaultKind::Part if it.runs => GRACE,
                    FaultKind::Part => continue,
                };
                found.push(Trouble::new(name, limit, &format!("on {node}: {}", fault.text)));
            }
            if it.awaits_probe || (it.is_probing && before.failed_probe.is_none()) {
                found.push(Trouble::new(name, WORK_TIME, &format!("on {node}: a probe has not passed yet")));
            }
            let was_in_sync = before.copy.is_some() && terms.before.is_in_sync(node, name);
            found.extend(replica(view, node, name).filter(|_| was_in_sync && !it.awaits_files));
            found.extend(checks(terms, view, node, name));
        }
        if !view.of(name).any(|(_, it)| it.runs) {
            let is_working = is_any_busy || view.of(name).any(|(_, it)| it.is_primary && it.is_working());
            // A new resource must win its first election, and a server must recover before its node campaigns.
            let is_slow = terms.added.contains(*name) || view.of(name).any(|(_, it)| it.is_working());
            let limit = [(is_working, WORK_TIME), (is_slow, PATIENCE)].into_iter().find(|(applies, _)| *applies);
            found.push(Trouble::new(name, limit.map_or(grace, |(_, limit)| limit.max(grace)), "not running"));
        }
    }
    for (node, name, it) in view.all().filter(|(_, name, _)| !terms.stops.contains(*name)) {
        let Some(before) = terms.before.get(node, name) else { continue };
        // A resource that was down, perhaps only for a failover, need not run afterwards. But its servers must not break.
        if !wanted.contains(name) && before.copy.as_ref().is_some_and(|(state, _)| state.is_promotable()) {
            if let Some((CopyState::Failed, text)) = it.copy.as_ref().filter(|_| starting.contains(name)) {
                found.push(Trouble::new(name, GRACE, &format!("the copy on {text}")));
            }
            // Only a standby has earlier results to compare with. An old fault of the primary must not undo a repair.
            found.extend(checks(terms, view, node, name).filter(|_| !it.is_primary && !before.is_pending));
        }
        let lost = it.unheard.difference(&before.unheard).filter(|other| terms.nodes.contains(other));
        let limit = GRACE.max(it.heartbeat * BEATS);
        found.extend(lost.map(|other| Trouble::new(node, limit, &format!("does not hear {other}"))));
    }
    found
}

/// Whether the fault existed before the change. The problem of a part, such as a full disk, moves with the resource.
fn is_old(before: &View, node: &str, name: &str, fault: &Fault) -> bool {
    let mut places = before.of(name).filter(|(on, _)| *on == node || fault.kind == FaultKind::Part);
    places.any(|(_, it)| it.faults.iter().any(|old| old.is_same(fault)))
}

/// The trouble of a server that fails a check which it passed before, or is still being tested.
pub(super) fn checks(terms: &Terms, view: &View, node: &str, name: &str) -> Option<Trouble> {
    let it = view.get(node, name)?;
    match Before::in_view(&terms.before, name).judge(node, it.is_primary, &it.findings, it.is_pending) {
        // The primary's clients may be failing already.
        Verdict::Failed(text) => Some(Trouble::new(name, if it.is_primary { Duration::ZERO } else { GRACE }, &text)),
        Verdict::Pending(limit, text) => Some(Trouble::new(name, limit, &text)),
        Verdict::Passed | Verdict::AwaitsOperator(_) => None,
    }
}

/// The trouble of a replica that is not in sync.
pub(super) fn replica(view: &View, node: &str, name: &str) -> Option<Trouble> {
    let (state, text) = view
        .get(node, name)
        .filter(|it| !it.is_replica_only)?
        .copy
        .as_ref()
        .filter(|_| !view.is_in_sync(node, name))?;
    let limit = match state {
        CopyState::Failed => GRACE,
        CopyState::Preparing => WORK_TIME,
        // There is no primary to follow during a slow switchover, which has its own limit.
        _ if view.healthy_on(name).is_none() => WORK_TIME,
        _ => PATIENCE,
    };
    Some(Trouble::new(name, limit, &format!("the copy on {text}")))
}
