//! Names the unlogged rows of a primary before a command stops or moves it.

use hastmon_core::replication::WarningKind;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_host::script::printable;

/// The line about the rows that the resource would lose, if it has any.
pub(crate) fn describe(resource: &str, detail: Option<&StatusDetail>) -> Option<String> {
    let mut warnings = detail?.replication.as_ref()?.copies.iter().flat_map(|copy| &copy.warnings);
    let warning = warnings.find(|warning| warning.kind == WarningKind::Unlogged)?;
    Some(printable::line(&format!("{resource}: {}", warning.text)))
}

pub(crate) fn warn(resource: &str, detail: Option<&StatusDetail>) {
    if let Some(line) = describe(resource, detail) {
        log::warn!("{line}");
    }
}
