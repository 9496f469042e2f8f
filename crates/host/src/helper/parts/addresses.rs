//! A `start` that only removes and adds addresses, because the other parts of the resource are already running.

use std::time::Duration;

use hastmon_core::config::{AddressChange, Part};
use hastmon_parts::sequence::{self, Named};

/// The environment variable with the [`AddressChange`].
const VARIABLE: &str = "HASTMON_ADDRESS_CHANGE";

/// The name and value of the environment variable.
pub fn variable(change: &AddressChange) -> (&'static str, String) {
    (VARIABLE, serde_json::to_string(change).unwrap_or_default())
}

/// The change that the worker has requested from this process, if any.
pub(super) fn requested() -> Option<AddressChange> {
    serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()
}

/// Carries out the change. `all` are the parts of the resource.
pub(super) fn change(change: &AddressChange, all: &[Named], within: Duration) -> Result<(), String> {
    let node = std::env::var(super::NODE).unwrap_or_default();
    let args: Vec<String> = std::env::args().skip(2).collect();
    let named = |parts: &[Part]| super::named(parts, &node, &args);
    sequence::stop(&named(&change.removed)?, within).map_err(|why| why.join("\n"))?;
    sequence::start(&named(&change.added)?, within)?;
    // A journal is named after the position of its part, which may have changed. The next `status` writes new ones.
    all.iter().for_each(|named| named.journal.remove());
    Ok(())
}
