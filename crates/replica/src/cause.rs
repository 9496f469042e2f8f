//! The stable names of causes. A message may be reworded, but its name leads to the same heading of
//! docs/troubleshooting.md in every release.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr, VariantArray};

/// The name of a cause, as `cluster`, alerts and the status page show it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Display, EnumString, IntoStaticStr, VariantArray, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
#[expect(missing_docs, reason = "docs/troubleshooting.md describes each")]
pub enum CauseName {
    NodeUnreachable,
    DaemonDown,
    NetworkFault,
    TakeoverNeeded,
    NotRunning,
    Paused,
    Stopped,
    Drained,
    TaskUnfinished,
    Forced,
    RunsTwice,
    HostRemoved,
    ServiceFails,
    CheckFails,
    StopFailed,
    StackCannotStart,
    RouteFails,
    ClientsHeld,
    NoData,
    NoInSyncCopy,
    StandbyNotInSync,
    CopyFailed,
    CopyNeedsDecision,
    FilesNeedDecision,
    CopyWarning,
    ServerCheckFails,
    DiskProblem,
    StandbyNotReady,
    NoVote,
    FencingFails,
    ConfigurationDiffers,
    NextStartFails,
    LeftBehind,
    WorkerHangs,
    AlertNotDelivered,
    /// The problem comes from a later release, with a name that this one does not know.
    #[default]
    #[serde(other)]
    Unnamed,
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_the_headings_of_the_troubleshooting_page() {
        let page = include_str!("../../../docs/troubleshooting.md");
        let headings: BTreeSet<&str> = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();
        let names: BTreeSet<&str> = CauseName::VARIANTS.iter().map(Into::into).collect();
        assert_eq!(headings, names);
    }
}
