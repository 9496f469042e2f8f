//! A `start` that stops and starts some parts, and leaves the others running.

use std::time::Duration;

use hastmon_core::worker::PartRestart;
use hastmon_part::sequence::{self, Named};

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
