//! Completes the records of 1.0.0-alpha.1, which named the program that runs a resource, but not its timeouts. Nothing
//! is written here, so a crash only repeats the conversion.

use super::HookTimeouts;
use crate::config::{Program, Resource};

/// The timeouts for such a record are those that are `configured` now. A script gets no `kill`, because it may not know
/// that event.
pub(super) fn timeouts(exec: &Program, configured: &Resource) -> HookTimeouts {
    let kill = if exec.scripts().next().is_none() { configured.kill_timeout } else { None };
    HookTimeouts { kill, ..HookTimeouts::of(configured) }
}
