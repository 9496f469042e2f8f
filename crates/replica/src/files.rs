//! The additions for a copy that consists of directories. All directories of a resource form one copy.
//!
//! The offset of such a copy counts the batches of changes that its primaries have noticed, and stands still while
//! nothing changes. A standby has on disk the primary's files as they were at its position.
//! The daemon derives the lag in seconds.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// The daemon's requests to a copy of files. Each number identifies one request, and is repeated in the answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FilesEvidence {
    /// A planned move needs a full pass over the primary's trees that begins after this request.
    pub full_pass: Option<u64>,
    /// An operator wants the files that this node has set aside brought back to the primary.
    pub recover: Option<u64>,
    /// An operator wants to see which files a recovery would bring back.
    /// An empty answer means that no file would come back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview_recovery: Option<u64>,
    /// The requested recovery puts one incident's files in place of the last primary's. The service must be stopped.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub recovery_replaces: bool,
    /// An operator wants to list or discard the set-aside data. The answer is in [`FilesReport::recovered`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard: Option<(u64, Discard)>,
    /// Before the first start: the nodes with other files. The report's detail names the differences.
    pub rivals: Vec<String>,
    /// A standby's copy must not become the writer yet, because the start of the service may still fail.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub awaits_service: bool,
    /// The paths that other parts of the resource move, or that `local_path` marks. A link may lead there without a warning.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settled_paths: Vec<String>,
}

/// An order to list or discard the files and data directories that are set aside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discard {
    /// The only node to act on. Without it, all data nodes are meant.
    pub node: Option<String>,
    /// The list that the operator has seen. Only the folders that still match it are discarded. If it is empty, the
    /// answer is that list, which is empty if nothing is set aside.
    pub listed: String,
}

/// The state of a copy of files, besides that of any copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FilesReport {
    /// The last [`FilesEvidence::full_pass`] whose findings the position includes.
    pub full_pass: Option<u64>,
    /// The last [`FilesEvidence::recover`] or preview that has ended, with the message for the operator.
    pub recovered: Option<(u64, Result<String, String>)>,
    /// Some directory has not been copied completely yet, so only an operator may promote this copy.
    pub is_partial: bool,
    /// This copy has been the primary's, and has followed no other since.
    pub is_writer: bool,
    /// This standby lacks only the last changes of files that never hold still. It may be partial or far behind, but it
    /// becomes current soon after the service stops, so a planned move can choose it.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub awaits_moment: bool,
    /// This standby is far behind, so a switchover must not stop the service yet.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_far_behind: bool,
}

impl FilesReport {
    /// The subject of the warning about a transfer that keeps a standby behind.
    pub const TRANSFER: &str = "transfer";
}
