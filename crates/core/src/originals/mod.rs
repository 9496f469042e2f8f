//! Nodes of hastmon 0.3 (`--legacy-peers`; the code calls them originals), spoken with by protocol 0, without the lease. `primaries.rs` is the part of the
//! supervisor; in the tenure each role has a part that takes the place of [`Members`](crate::tenure). Nothing of the lease comes in.
//!
//! To drop protocol 0, remove this folder and its doors: `daemon/originals.rs`, `supervisor/originals.rs`, and `daemon/originals.rs` of the crate
//! hastmon. The compiler then names what is left: each question `is_legacy`, whose answer is no from then on.

pub(crate) mod action;
pub(crate) mod input;
pub(crate) mod polls;
pub(crate) mod primaries;
pub(crate) mod secondaries;
pub(crate) mod served;

pub use action::OriginalAction;
pub use input::OriginalInput;
