//! The decisions of `hastmonctl apply`. Each node contributes a [`Preview`](hastmon_core::preview::Preview).

mod ask;
pub mod give_back;
pub mod guard;
mod lineage;
mod lock;
mod message;
mod outdated;
pub(crate) mod overview;
mod reload_order;
mod rename;
mod roll;
pub mod sequence;
pub(crate) mod terms;
mod trial;
mod trouble;

pub use lineage::Lineage;
pub use lock::{ApplyLock, LOCK_TIME};
pub use message::{Report, Step};
pub use outdated::{Lineages, LostUpdates};
pub use reload_order::{Plan, plan, replacement_faults};
pub use terms::{GRACE, Order, Phase, Standing, Standings, Terms};
