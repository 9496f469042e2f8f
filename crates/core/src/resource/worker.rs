//! The supervisor's control of the worker process: spawning it, checking that it responds, and handling its exit.

pub(super) mod current;
pub(super) mod exit;
mod liveness;
pub(super) mod spawn;
