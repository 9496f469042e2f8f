//! The fields of a probe's report, in heartbeat replies and in status replies.

use alloc::format;

use super::nv::{Fields, List};
use crate::health::ProbeReport;
use crate::reason::sanitize::sanitize;

/// Appends a report. `suffix` makes its field names unique in the message.
pub(super) fn with_probe(list: List, suffix: &str, report: &ProbeReport) -> List {
    list.with_str(&format!("probe{suffix}"), &report.name)
        .with_str(&format!("probe_kind{suffix}"), report.kind.into())
        .with_str(&format!("probe_state{suffix}"), report.state.into())
        .with_flag(&format!("probe_failed{suffix}"), report.last_attempt_failed)
        .with_some(report.error.as_ref(), |list, error| list.with_message(&format!("probe_error{suffix}"), error))
}

/// Reads a report. The texts end up in logs and on terminals, so they are sanitized.
pub(super) fn probe(fields: Fields<'_>, suffix: &str) -> Option<ProbeReport> {
    Some(ProbeReport {
        name: sanitize(fields.str(&format!("probe{suffix}"))?),
        kind: fields.str(&format!("probe_kind{suffix}"))?.parse().ok()?,
        state: fields.str(&format!("probe_state{suffix}"))?.parse().ok()?,
        last_attempt_failed: fields.flag(&format!("probe_failed{suffix}")),
        error: fields.message(&format!("probe_error{suffix}")).map(|error| error.map(sanitize)),
    })
}
