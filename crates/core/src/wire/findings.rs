//! The one field that carries findings, in heartbeats and status replies.

use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;

use super::nv::{Fields, List};

pub(super) fn append(list: List, field: &str, findings: &[Finding]) -> List {
    match serde_json::to_string(findings) {
        Ok(json) if !findings.is_empty() => list.with_str(field, &json),
        _ => list,
    }
}

/// Findings that cannot be read are a finding themselves.
pub(super) fn decode(fields: Fields<'_>, field: &str) -> Vec<Finding> {
    let Some(json) = fields.str(field) else { return Vec::new() };
    serde_json::from_str(json).unwrap_or_else(|_| {
        [Finding::new(CauseName::Unnamed, false, "a node reports a problem that cannot be read")].into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_findings_are_never_taken_for_none() {
        assert_eq!(decode(List::new().with_str("findings", "{").fields(), "findings").len(), 1);
    }
}
