//! Support for legacy nodes (hastmon 0.3, `--legacy-peers`), which use protocol 0 and have no lease. `primaries.rs`
//! belongs to the supervisor. In the role machine, each role has a component here that replaces
//! [`Quorum`](crate::role). This module uses nothing from the lease.
//!
//! To drop protocol 0, remove this folder and its entry points: `node/legacy.rs`, `resource/legacy.rs`, and
//! `daemon/legacy.rs` in the crate hastmon. The compiler then points to what remains: the `is_legacy` checks, which
//! become false.

pub(crate) mod action;
pub(crate) mod input;
pub(crate) mod polls;
pub(crate) mod primaries;
pub(crate) mod secondaries;
pub(crate) mod served;

pub use action::LegacyAction;
pub use input::LegacyInput;
