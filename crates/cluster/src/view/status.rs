//! The status of a node's resources as JSON, for `status --json` and /status.json.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use hastmon_core::health::ProbeReport;
use hastmon_core::replication::{CopyState, ReplicationDetail};
use hastmon_core::report::routes::{self, RouteState};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::reply::{Entry, ResourceStatus};
use hastmon_replica::finding::Finding;
use hastmon_replica::message::{HIDDEN, Message};
use serde_json::{Value, json};

use super::{Order, StandbyView};

/// The schema version of `status --json`, described in docs/status.schema.json. It is incremented when a field is
/// removed or changes its meaning.
const SCHEMA: u32 = 1;

/// Whether the resource runs on some node, as far as this node knows.
pub fn runs(status: &ResourceStatus) -> bool {
    let is_known = status.detail.as_ref().is_some_and(|detail| detail.runs_on.is_some());
    let is_run = |worker: &hastmon_core::wire::reply::WorkerStatus| worker.state == State::Run;
    is_known || status.worker.as_ref().is_some_and(is_run)
}

/// Reduces the statuses to what may be served without authentication. Fields that are not named here hold only names,
/// numbers, and errors of hastmon's own connections and files.
pub fn hide(entries: &mut [Entry<ResourceStatus>]) {
    for status in entries.iter_mut().flat_map(|entry| &mut entry.outcome) {
        (status.exec, status.lines) = (HIDDEN.into(), Vec::new());
        let Some(detail) = &mut status.detail else { continue };
        detail.findings.iter_mut().for_each(Finding::hide);
        (detail.node_problems.iter_mut().map(|(_, text)| text))
            .chain(detail.probes.iter_mut().flat_map(|(_, report)| &mut report.error))
            .chain(detail.standbys.iter_mut().flat_map(|verdict| &mut verdict.causes).map(|(_, text)| text))
            .chain(detail.routes.iter_mut().flat_map(|(_, report)| &mut report.fault).map(|(_, text)| text))
            .chain(&mut detail.script_failures)
            .chain(&mut detail.takeover_outlook)
            .chain(&mut detail.waiting_for)
            .for_each(Message::hide);
        let values = detail.differences.iter_mut().flat_map(|other| [&mut other.here, &mut other.there]);
        let copies = detail.replication.iter_mut().flat_map(|data| data.copies.iter_mut().chain(&mut data.files));
        for copy in copies {
            for kept in &mut copy.kept {
                (kept.path, kept.what) = (HIDDEN.into(), HIDDEN.into());
            }
            for warning in &mut copy.warnings {
                (warning.subject, warning.detail, warning.remedies) = (HIDDEN.into(), HIDDEN.into(), Vec::new());
            }
            copy.detail = copy.detail.as_ref().and(Some(HIDDEN.into()));
        }
        values.for_each(|text| *text = HIDDEN.into());
    }
}

/// The status as JSON.
pub fn json(entries: &[Entry<ResourceStatus>]) -> Value {
    let resources: Vec<Value> = entries.iter().map(json_of).collect();
    json!({ "schema": SCHEMA, "resources": resources })
}

/// One resource's entry in [`json()`].
pub fn json_of(entry: &Entry<ResourceStatus>) -> Value {
    let status = match &entry.outcome {
        Err(error) => return json!({ "name": entry.resource, "error": error }),
        Ok(status) => status,
    };
    let remotes: Vec<Value> = status
        .remotes
        .iter()
        .map(|remote| json!({ "address": remote.addr, "role": remote.role, "state": remote.state }))
        .collect();
    let mut value = json!({
        "name": entry.resource,
        "role": status.role.as_str(),
        "state": status.worker.as_ref().map(|worker| worker.state.as_str()),
        "runs": runs(status),
        "worker_pid": (status.workerpid != 0).then_some(status.workerpid),
        "exec": status.exec,
        "attempts": status.worker.as_ref().map(|worker| worker.attempts),
        "max_attempts": status.attempts_max,
        "complaints": status.complaints,
        "complaint_count": status.complaints_critical,
        "complaint_interval_seconds": status.complaints_interval.as_secs_f64(),
        "heartbeat_interval_seconds": status.heartbeat.as_secs_f64(),
        "silent_for_seconds": status.stuck_for.as_ref().map(Duration::as_secs_f64),
        "remotes": remotes,
    });
    if let (Some(detail), Some(fields)) = (&status.detail, value.as_object_mut()) {
        fields.extend(detail_fields(detail));
        fields.insert("standbys".into(), detail.standbys.iter().map(|of| json!(StandbyView::from(of))).collect());
        fields.extend((!detail.routes.is_empty()).then(|| ("routes".to_string(), routes_json(detail))));
        fields.extend(detail.replication.iter().map(|data| ("replication".to_string(), replication_json(data))));
    }
    value
}

fn detail_fields(detail: &StatusDetail) -> Vec<(String, Value)> {
    let seconds = |span: &Option<Duration>| span.as_ref().map(Duration::as_secs_f64);
    let problems = |finding: &Finding| json!({ "grave": finding.is_severe(), "text": finding.text().as_str() });
    let differences = detail
        .differences
        .iter()
        .map(|other| json!({ "node": other.node, "setting": other.setting, "here": other.here, "there": other.there }));
    let lost_paths = detail.lost_paths.iter().map(|path| {
        json!({ "node": path.node, "address": path.address, "seconds": path.lost_for.as_secs_f64(), "why": path.why })
    });
    let nodes = detail.nodes.iter().map(|node| {
        json!({
            "node": node.node,
            "role": node.role.map(Role::as_str),
            "state": node.state.map(State::as_str),
            "priority": node.priority,
            "connected_seconds": seconds(&node.connected_for),
            "last_role": node.last_report.map(|(role, ..)| role.as_str()),
            "last_state": node.last_report.map(|(_, state, _)| state.as_str()),
            "silent_seconds": node.last_report.map(|(.., silent_for)| silent_for.as_secs_f64()),
        })
    });
    let bound = detail.bound.as_ref().map(|(node, left)| {
        let (left, pinned, old) = (left.as_secs_f64(), detail.is_vote_pinned, detail.is_vote_recovered);
        json!({ "node": node, "seconds_left": left, "kept": pinned, "from_before_start": old })
    });
    let pause = detail.pause.as_ref().map(|(node, paused)| {
        json!({
            "by": paused.by,
            "node": node,
            "since_unix_seconds": paused.since_unix_s,
            "seconds_left": seconds(&paused.left),
        })
    });
    let lacking = detail.node_problems.iter().map(|(node, lacks)| json!({ "node": node, "lacks": lacks.as_str() }));
    let reset = detail.hardware_watchdog.as_ref().and_then(|armed| armed.as_ref().ok()).copied();
    let pinned = detail.pinned_votes.as_ref().map(|(node, votes)| json!({ "node": node, "votes": votes }));
    let fields = [
        ("node", json!(detail.node)),
        ("pause", json!(pause)),
        ("stopped", json!(detail.restrictions.stop().map(Order::from))),
        ("drained", detail.restrictions.drains().map(|(node, drain)| (node, json!(Order::from(drain)))).collect()),
        ("votes_kept_for", json!(pinned)),
        ("runs_on", json!(detail.runs_on)),
        ("protection", json!(detail.protection.as_str())),
        ("epoch", json!(detail.epoch)),
        ("lease_seconds_left", json!(seconds(&detail.lease_left))),
        ("lease_kept", json!(detail.is_lease_pinned)),
        ("forced", json!(detail.is_forced)),
        ("votes", json!(detail.votes)),
        ("nodes_in_reach", json!(detail.reachable)),
        ("voters", json!(detail.voters)),
        ("votes_needed", json!(detail.needed)),
        ("nodes_that_may_fail_now", json!(detail.may_fail)),
        ("lacking", lacking.collect()),
        ("vote_bound_to", json!(bound)),
        ("standby_seconds", json!(seconds(&detail.takeover_time))),
        ("standby", json!(detail.takeover_outlook.as_deref())),
        ("gives_no_votes", json!(detail.why_no_votes)),
        ("ended_by_itself", json!(detail.recent_exits)),
        ("waits_for", json!(detail.waiting_for.as_deref())),
        ("script", detail.script_failures.iter().map(Message::as_str).collect()),
        ("lateness_seconds", json!(seconds(&detail.lateness))),
        ("troubles", detail.findings.iter().map(problems).collect()),
        ("nodes", nodes.collect()),
        ("differences", differences.collect()),
        ("lost_ways", lost_paths.collect()),
        ("probes", detail.probes.iter().map(probe_json).collect()),
        ("hardware_watchdog_seconds", json!(seconds(&reset))),
    ];
    fields.into_iter().map(|(name, value)| (name.to_string(), value)).collect()
}

fn warning_json(warning: &Finding) -> Value {
    json!({ "kind": warning.topic, "subject": warning.subject, "text": warning.explanation().as_str() })
}

fn replication_json(detail: &ReplicationDetail) -> Value {
    let copy_json = |copy: &hastmon_core::replication::CopyDetail| {
        let mut value = json!({
            "node": copy.node,
            "state": copy.state.map(CopyState::as_str),
            "detail": copy.summary(),
            "in_sync": copy.is_in_sync,
            "lag_bytes": copy.lag,
            "missing_writes_seconds": copy.missing_for.as_ref().map(Duration::as_secs_f64),
        });
        if let Some(fields) = value.as_object_mut() {
            fields.extend(
                copy.has_files
                    .then(|| ("lag_seconds".into(), json!(copy.lag_time.as_ref().map(Duration::as_secs_f64)))),
            );
            fields.extend(copy.lag_transactions.map(|count| ("lag_transactions".into(), count.into())));
            fields.extend(copy.is_replica_only.then(|| ("replica_only".into(), true.into())));
            fields.extend(copy.needs_operator.then(|| ("needs_operator".into(), true.into())));
            fields.extend(
                (!copy.warnings.is_empty())
                    .then(|| ("warnings".into(), copy.warnings.iter().map(warning_json).collect())),
            );
            fields.extend((!copy.kept.is_empty()).then(|| ("kept".into(), json!(copy.kept))));
        }
        value
    };
    let copies: Value = detail.copies.iter().map(copy_json).collect();
    let files: Vec<Value> = detail.file_copies().map(copy_json).collect();
    if files.is_empty() {
        return json!({ "synchronous": detail.is_synchronous, "copies": copies });
    }
    json!({ "synchronous": detail.is_synchronous, "copies": copies, "files": files })
}

fn routes_json(detail: &StatusDetail) -> Value {
    let json = |RouteState { report, points_at, .. }| {
        let (name, error) = (report.name.strip_prefix("route "), report.fault.as_ref().map(|(_, text)| text.as_str()));
        json!({ "route": name, "points_at": points_at, "arrived": report.has_arrived(), "last_error": error })
    };
    routes::states(detail).into_iter().map(json).collect()
}

fn probe_json((node, report): &(String, ProbeReport)) -> Value {
    let (keyword, state) = (report.kind.to_string(), report.state.to_string());
    json!({ "node": node, "keyword": keyword, "probe": report.name, "state": state, "last_error": report.error.as_deref() })
}
