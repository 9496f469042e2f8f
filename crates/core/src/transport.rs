//! The state of the links between nodes. All resources share one link in each direction. No socket is opened here.

pub mod dns_cache;
pub(crate) mod inbound;
pub mod multipath;
pub(crate) mod outbound;
