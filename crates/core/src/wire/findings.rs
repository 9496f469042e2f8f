//! The one field that carries findings, in heartbeats and status replies.

use alloc::format;
use alloc::vec::Vec;

use super::nv::{Fields, List};
use crate::cause::CauseName;
use crate::finding::Finding;
use crate::reason::message::public;

pub(super) fn append(list: List, field: &str, findings: &[Finding]) -> List {
    match serde_json::to_string(findings) {
        Ok(json) if !findings.is_empty() => list.with_str(field, &json),
        _ => list,
    }
}

/// Findings that cannot be read are a finding themselves.
fn decode(fields: Fields<'_>, field: &str) -> Vec<Finding> {
    let Some(json) = fields.str(field) else { return Vec::new() };
    serde_json::from_str(json).unwrap_or_else(|_| {
        [Finding::new(CauseName::Unnamed, false, "a node reports a problem that cannot be read")].into()
    })
}

/// The findings in a peer's reply to a heartbeat. 1.0.0-rc.2 has only one, in a field of its own.
pub(super) fn of_peer(fields: Fields<'_>, field: &str) -> Vec<Finding> {
    let mut findings = decode(fields, field);
    if fields.str("next_start").is_some() {
        let summary = "hastmon would not start again on a node of an earlier release";
        findings.push(Finding::new(CauseName::NextStartFails, false, summary));
    }
    findings
}

/// Appends the findings of resource number `i`. A reader of 1.0.0-rc.2 learns of the first, so that it does not say OK.
pub(super) fn append_to_status(list: List, i: usize, findings: &[Finding]) -> List {
    let Some(first) = findings.first() else { return list };
    append(list, &format!("findings{i}"), findings)
        .with_message(&format!("trouble{i}.0"), &first.text())
        .with_u8(&format!("is_grave{i}.0"), findings.iter().any(Finding::is_severe).into())
}

/// The findings of resource number `i` on `node`. Of 1.0.0-rc.2, only the first is read.
pub(super) fn of_status(fields: Fields<'_>, i: usize, node: &str) -> Vec<Finding> {
    let mut findings = decode(fields, &format!("findings{i}"));
    if findings.is_empty()
        && let Some(text) = fields.message(&format!("trouble{i}.0"))
    {
        let finding = Finding::new(CauseName::Unnamed, fields.flag(&format!("is_grave{i}.0")), text);
        findings.push(finding.because(public!("{node} has an earlier release, so only its first problem is known")));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_of_another_release_is_never_taken_for_none() {
        let old = List::new().with_str("trouble0.0", "no primary").with_u8("is_grave0.0", 1);
        let [found] = &of_status(old.fields(), 0, "b")[..] else { panic!() };
        assert!(found.is_severe() && found.summary == "no primary");
        assert_eq!(of_peer(List::new().with_str("next_start", "bad file").fields(), "findings").len(), 1);
        assert_eq!(of_status(List::new().with_str("findings0", "{").fields(), 0, "b").len(), 1);

        let new = append_to_status(List::new(), 0, &[Finding::new(CauseName::Paused, false, "paused")]);
        assert_eq!((new.str("trouble0.0"), new.u8("is_grave0.0")), (Some("paused"), Some(0)));
    }
}
