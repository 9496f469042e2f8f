//! A `start` that stops and starts some parts, and leaves the others running.

use std::time::Duration;

use hastmon_core::worker::PartRestart;
use hastmon_part::sequence::{self, Named};

/// The environment variable with the [`PartRestart`].
const VARIABLE: &str = "HASTMON_PART_RESTART";

/// The name and value of the environment variable.
pub fn variable(restart: &PartRestart) -> (&'static str, String) {
    (VARIABLE, serde_json::to_string(restart).unwrap_or_default())
}

/// The restart that the worker has requested from this process, if any.
pub(super) fn requested() -> Option<PartRestart> {
    serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()
}

/// Carries out the restart. `all` are the parts of the resource.
pub(super) fn run(
    PartRestart { parts, stop_timeout }: PartRestart,
    all: &[Named],
    within: Duration,
) -> Result<(), String> {
    let parts = all.get(parts).ok_or("the resource no longer has this part")?;
    sequence::stop(parts, stop_timeout).map_err(|why| why.join("\n"))?;
    sequence::start(parts, within.saturating_sub(stop_timeout))
}
