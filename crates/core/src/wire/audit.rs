//! The optional fields of a server's audit in heartbeats, and of the verdicts on standbys in status replies.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::{Audit, Check, FailedCheck};

use super::nv::{Fields, List, nth};
use super::warnings::{remedies, with_remedies};
use crate::config::MAX_NODES;
use crate::readiness::{Cause, Verdict};
use crate::reason::sanitize::sanitize;

pub(super) fn with_audit(mut list: List, audit: &Audit) -> List {
    if !audit.settings.is_empty() {
        let names: Vec<String> = audit.settings.keys().map(|name| sanitize(name)).collect();
        let digests: Vec<u64> = audit.settings.values().copied().collect();
        list = list
            .with_u64("audit", audit.scheme)
            .with_str("audit_names", &names.join("\n"))
            .with_u64s("audit_digests", &digests);
    }
    for (at, (node, why)) in audit.unreached.iter().enumerate() {
        list = list.with_str(&nth("audit_node", at), node).with_str(&nth("audit_port", at), why);
    }
    let list = with_findings(list, "audit", &audit.findings).with_flag("audit_pending", audit.is_pending);
    [("audit_space", &audit.space), ("audit_replay", &audit.replay), ("audit_error", &audit.error)]
        .into_iter()
        .fold(list, |list, (name, text)| {
            list.with_some(text.as_ref(), |list, text| list.with_str(name, &sanitize(text)))
        })
}

pub(super) fn audit(list: &List) -> Audit {
    let text = |name: &str| list.str(name).map(sanitize);
    let names = list.str("audit_names").unwrap_or_default().lines().map(sanitize).take(Audit::MAX_SETTINGS);
    Audit {
        scheme: list.u64("audit").unwrap_or_default(),
        settings: names.zip(list.u64s("audit_digests").unwrap_or_default().iter().copied()).collect(),
        unreached: (0..MAX_NODES)
            .map_while(|at| text(&nth("audit_node", at)).zip(text(&nth("audit_port", at))))
            .collect(),
        space: text("audit_space"),
        replay: text("audit_replay"),
        findings: findings(list.fields(), "audit"),
        is_pending: list.flag("audit_pending"),
        error: text("audit_error"),
    }
}

pub(super) fn with_findings(list: List, field: &str, findings: &[FailedCheck]) -> List {
    findings.iter().enumerate().fold(list, |list, (at, finding)| {
        with_remedies(list, &format!("{at}_{field}"), &finding.remedies)
            .with_str(&format!("check{at}_{field}"), finding.check.as_str())
            .with_str(&format!("subject{at}_{field}"), &sanitize(&finding.subject))
            .with_str(&format!("finding{at}_{field}"), &sanitize(&finding.text))
    })
}

pub(super) fn findings(fields: Fields<'_>, field: &str) -> Vec<FailedCheck> {
    let one = |at| {
        let text = |name: &str| fields.str(&format!("{name}{at}_{field}")).map(sanitize);
        let failed =
            FailedCheck::new(Check::from_name(&text("check")?), text("subject").unwrap_or_default(), text("finding")?);
        Some(FailedCheck { remedies: remedies(fields, &format!("{at}_{field}")), ..failed })
    };
    // A status reply adds one for a server that cannot be examined.
    (0..=Audit::MAX_FINDINGS).map_while(one).collect()
}

/// Appends the verdicts of resource number `i`.
pub(super) fn with_verdicts(mut list: List, i: usize, verdicts: &[Verdict]) -> List {
    for (j, verdict) in verdicts.iter().enumerate() {
        list = list
            .with_str(&format!("verdict{i}.{j}"), &verdict.node)
            .with_flag(&format!("movable{i}.{j}"), verdict.allows_moves);
        for (k, (cause, text)) in verdict.causes.iter().enumerate() {
            list = list
                .with_str(&format!("cause{i}.{j}.{k}"), cause.into())
                .with_message(&format!("unready{i}.{j}.{k}"), text);
        }
    }
    list
}

pub(super) fn verdicts(fields: Fields<'_>, i: usize) -> Vec<Verdict> {
    let verdict = |j| {
        let cause = |k: u8| {
            let cause = fields.str(&format!("cause{i}.{j}.{k}"))?.parse().unwrap_or(Cause::Unknown);
            Some((cause, fields.message(&format!("unready{i}.{j}.{k}"))?))
        };
        Some(Verdict {
            node: fields.str(&format!("verdict{i}.{j}"))?.into(),
            causes: (0..u8::MAX).map_while(cause).collect(),
            allows_moves: fields.flag(&format!("movable{i}.{j}")),
        })
    };
    (0..MAX_NODES).map_while(verdict).collect()
}
