//! The messages between `hastmonctl apply` and the daemons. They may only gain optional fields.

use hastmon_core::rollout::Preview;
use hastmon_core::wire::nv::List;
use serde::{Deserialize, Serialize};

use super::call::{op, with_json};
use crate::config_file::snapshot::Snapshot;

/// The name of the operation.
pub(crate) const OP: &str = "apply";
const FILES: &str = "files";

/// One request to one node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    /// Returns the files to which a rollback leads. Only for the local node.
    Previous,
    /// Validates the attached files, or else those on disk, and returns a [`Report`]. Changes nothing.
    Validate {
        salt: u64,
    },
    /// Takes the lock, unless the node has reloaded since the report with this [`Report::generation`].
    Lock {
        generation: u64,
    },
    Renew,
    /// Writes the attached files. An ordinary reload follows.
    Write,
    /// Writes back the files that are in effect.
    Undo,
    Unlock,
}

/// The result of a successful validation.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) preview: Preview,
    /// The changes against the configuration in effect, with secrets masked.
    pub(crate) diff: String,
    pub(crate) warnings: Vec<String>,
    /// The files are already on disk and in effect.
    pub(crate) is_current: bool,
    /// Changes with each reload and restart.
    pub(crate) generation: u64,
}

pub(crate) fn request(step: Step, files: Option<&Snapshot>) -> List {
    with_json(op(OP), &step).with_some(files, with_files)
}

pub(crate) fn with_files(list: List, files: &Snapshot) -> List {
    list.with_u8s(FILES, files.text().as_bytes())
}

pub(crate) fn files(list: &List) -> Option<Snapshot> {
    str::from_utf8(list.u8s(FILES)?).ok().map(Snapshot::from_text)
}
