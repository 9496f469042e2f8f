//! Encodes the messages between `hastmonctl apply` and the daemons.

pub(crate) use hastmon_core::rollout::{Report, Step};
use hastmon_core::wire::nv::List;

use super::call::{op, with_json};
use crate::config_file::snapshot::Snapshot;

/// The name of the operation.
pub(crate) const OP: &str = "apply";
/// The field of a lock request with the hash of the new configuration.
pub(crate) const IDENTITY: &str = "identity";
const FILES: &str = "files";

pub(crate) fn request(step: Step, files: Option<&Snapshot>) -> List {
    with_json(op(OP), &step).with_some(files, with_files)
}

pub(crate) fn with_files(list: List, files: &Snapshot) -> List {
    list.with_u8s(FILES, files.text().as_bytes())
}

pub(crate) fn files(list: &List) -> Option<Snapshot> {
    str::from_utf8(list.u8s(FILES)?).ok().map(Snapshot::from_text)
}
