//! Spreads work over time, so that starting or checking many resources does not delay lease renewals.

pub(crate) mod lateness;
pub(crate) mod start_queue;
mod status_backlog;
pub(crate) mod status_backoff;
pub(crate) mod steady_timers;
pub(crate) mod throttle;
