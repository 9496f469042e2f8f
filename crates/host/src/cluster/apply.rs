//! Encodes the messages between `hastmonctl apply` and the daemons.

use hastmon_cluster::call::{op, with_json};
pub use hastmon_cluster::rollout::{Report, Step};
use hastmon_core::wire::nv::List;

use crate::config_file::snapshot::Snapshot;

/// The name of the operation.
pub const OP: &str = "apply";
/// The field of a lock request with the hash of the new configuration.
pub const IDENTITY: &str = "identity";
/// The field of [`Step::GiveBack`] with the name of the resource.
pub const RESOURCE: &str = "resource";
const FILES: &str = "files";

/// The request for one step, with the new files if the step needs them.
pub fn request(step: Step, files: Option<&Snapshot>) -> List {
    with_json(op(OP), &step).with_some(files, with_files)
}

/// Appends the configuration files to a message.
pub fn with_files(list: List, files: &Snapshot) -> List {
    list.with_u8s(FILES, files.text().as_bytes())
}

/// The configuration files in a message, if it has any.
pub fn files(list: &List) -> Option<Snapshot> {
    str::from_utf8(list.u8s(FILES)?).ok().map(Snapshot::from_text)
}
