//! Names the unlogged rows of a primary, and asks before a command stops or moves it.

use std::path::Path;

use hastmon_core::wire::detail::StatusDetail;
use hastmon_host::script::printable;
use hastmon_replica::Topic;

use crate::client::{ControlError, confirm, status};

/// The line about the rows that the resource would lose, if it has any.
pub(crate) fn describe(resource: &str, detail: Option<&StatusDetail>) -> Option<String> {
    let mut warnings = detail?.replication.as_ref()?.copies.iter().flat_map(|copy| &copy.warnings);
    let warning = warnings.find(|warning| warning.topic == Topic::Unlogged)?;
    Some(printable::line(&format!("{resource}: {}", warning.explanation())))
}

pub(crate) fn warn(resource: &str, detail: Option<&StatusDetail>) {
    if let Some(line) = describe(resource, detail) {
        log::warn!("{line}");
    }
}

/// Whether the resources that `is_interrupted` selects among `names` have no such rows, or the operator gives them up.
pub(crate) fn may_drop(
    control: &Path,
    names: &[String],
    is_interrupted: impl Fn(&StatusDetail) -> bool,
    yes: bool,
) -> Result<bool, ControlError> {
    let mut text = String::new();
    // The request that follows reports a failure.
    for entry in status(control, names).unwrap_or_default() {
        let detail = entry.outcome.ok().and_then(|status| status.detail).filter(&is_interrupted);
        text.extend(describe(&entry.resource, detail.as_ref()).map(|line| line + "\n"));
    }
    if yes || text.is_empty() {
        eprint!("{text}");
        return Ok(true);
    }
    Ok(confirm(&text, "you can do without those rows", "empty the unlogged tables")?)
}
