//! The order of the steps of a rebuild. No I/O. A crash may interrupt any step.

use crate::need::Method;

/// How far a rebuild has come. It is recorded before the steps that it describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// The data is whole. The node's own files are being moved out of the reach of `pg_rewind`.
    Saving,
    Rewinding,
    /// The node's own files are being moved back.
    Restoring,
    /// The rewind has failed. The data may be whole, but cannot be trusted.
    Damaged,
    /// The old data is being set aside or deleted.
    Clearing,
    /// The old data is gone, and the clone is written to a subdirectory.
    Cloning,
    /// The complete clone is being moved into place.
    Installing,
}

/// A step that needs an approval. After an interruption, the gate is asked again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Change {
    Begin(Stage),
    Enter(Stage),
    KeepWal,
    Recover,
    SaveOwnFiles,
    Rewind,
    Clear,
    Clone,
}

/// A step that discards none of this node's data, and needs no primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Cleanup {
    Enter(Stage),
    /// Removes the primary's versions of the node's own files.
    DropCopiedFiles,
    RestoreOwnFiles,
    Install,
    Finish,
}

pub(super) const fn changes(method: Method) -> &'static [Change] {
    use Change::{Begin, Clear, Clone, Enter, KeepWal, Recover, Rewind, SaveOwnFiles};
    match method {
        Method::Rewind => &[Begin(Stage::Saving), KeepWal, Recover, SaveOwnFiles, Enter(Stage::Rewinding), Rewind],
        Method::Clone => &[Begin(Stage::Clearing), Clear, Enter(Stage::Cloning), Clone],
    }
}

/// The steps that are left when the changes have ended. `has_succeeded` is the result of PostgreSQL's tool.
pub(super) fn cleanup(stage: Stage, has_succeeded: bool, has_saved_files: bool) -> Vec<Cleanup> {
    use Cleanup::{DropCopiedFiles, Enter, Finish, Install, RestoreOwnFiles};
    let last = if has_succeeded { Finish } else { Enter(Stage::Damaged) };
    match stage {
        Stage::Saving if has_saved_files => vec![RestoreOwnFiles],
        Stage::Rewinding => vec![DropCopiedFiles, Enter(Stage::Restoring), RestoreOwnFiles, last],
        Stage::Restoring => vec![RestoreOwnFiles, last],
        Stage::Cloning if has_succeeded => vec![Enter(Stage::Installing), Install, Finish],
        Stage::Installing => vec![Install, Finish],
        Stage::Saving | Stage::Damaged | Stage::Clearing | Stage::Cloning => Vec::new(),
    }
}
