//! The container images of a resource. hastmon records each image that runs, keeps a copy of it outside the engine, and
//! sends it to the other data nodes. A start then uses the recorded version, whatever its name refers to by now.
//!
//! A *version* is a digest of an image's content. The *plan* has the versions for a node's next start, and the *manifest*
//! those that the last primary runs, with their names and networks. In a *rehearsal*, a standby creates a stack's
//! containers without mounts, and removes them.
//!
//! - `keeper`: the helper that does this on each data node; `goal`: its messages; `decide`: its decisions
//! - `survey`: what the parts tell the helper; `plan`: what the helper tells their next start
//! - `client`, `catalog`, `image`: an engine; `kept`: hastmon's images in it; `store`, `layers`: their copies on disk
//! - `peers`, `transfer`: send them; `rehearsal`: keeps a rehearsal and a start apart

mod catalog;
mod client;
mod decide;
mod goal;
#[cfg(test)]
mod golden_tests;
mod image;
mod keeper;
mod kept;
mod layers;
mod peers;
mod plan;
pub mod rehearsal;
mod store;
mod surroundings;
mod survey;
mod transfer;

pub use self::client::Client;
pub use self::goal::{Answer, Goal, Report, Request, RequestKind};
pub use self::image::Image;
pub use self::keeper::{Event, run};
pub use self::plan::Plan;
pub use self::surroundings::{Network, Surroundings};
pub use self::survey::{Containers, Source, Survey, Workload};
