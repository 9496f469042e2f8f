//! Classifies each event: its severity, whether it triggers `notify`, and its rate-limit category.

use hastmon_replica::CopyState;

use super::Event;
use super::classes::{FloodKind, Level};
use super::reasons::{GiveUpReason, RoleReason};
use crate::hooks::{Exit, Hook, HookOutcome};

impl Event {
    /// Returns the rate-limit category if peers can trigger this event arbitrarily often.
    pub const fn flood_kind(&self) -> Option<FloodKind> {
        match self {
            Self::StrangerRefused { .. } => Some(FloodKind::UnknownClients),
            Self::CallerRefused { .. } | Self::AcceptedByKey { .. } => Some(FloodKind::Refusals),
            Self::ComplaintHeard { .. } => Some(FloodKind::Complaints),
            Self::Connected { .. } | Self::Disconnected { .. } => Some(FloodKind::Connections),
            Self::PeerConnected { .. } | Self::PeerGone { .. } => Some(FloodKind::Peers),
            Self::VoteRefused { .. } => Some(FloodKind::Votes),
            Self::HookDropped(_) | Self::HookEnded { hook: Hook::Connect | Hook::Disconnect | Hook::Complain, .. } => {
                Some(FloodKind::Hooks)
            }
            Self::WokeLate { .. } => Some(FloodKind::Lateness),
            _ => None,
        }
    }

    /// Whether the event triggers the `notify` script: the resource has moved, may not be running, or may be running
    /// twice.
    pub const fn triggers_notify(&self) -> bool {
        // The resource kept running, so nothing has changed for its users.
        if matches!(self, Self::RoleChanged { reason: RoleReason::RunsOn, .. }) {
            return false;
        }
        matches!(
            self,
            Self::RoleChanged { .. }
                | Self::LeaseLost { .. }
                | Self::MayStillRun
                | Self::LeftBehind { .. }
                | Self::LeftAlone
                | Self::EndsOften { .. }
                | Self::OptionalPartFailed { .. }
                | Self::ProbeFailed { .. }
                | Self::ProbePassed { .. }
                | Self::RouteLost { .. }
                | Self::RouteFailed { .. }
                | Self::RouteRecovered { .. }
                | Self::CheckRestart { .. }
                | Self::MoveDelayed { .. }
                | Self::CopyChanged { state: CopyState::Failed, .. }
                | Self::FilesChanged { state: CopyState::Failed, .. }
                | Self::CopyRestart { .. }
                | Self::DiscardRefused { .. }
                | Self::WritesLost { .. }
                | Self::InSyncChanged { ends_warning: true, .. }
                | Self::OnlyCopy { .. }
                | Self::StartsInVain { .. }
                | Self::CannotTakeOver { .. }
                | Self::RunsNowhere { .. }
                | Self::RanTwice { .. }
                | Self::PausedTooLong(_)
                | Self::NodeMissed { .. }
                | Self::StandbyNotReady { .. }
                | Self::Fencing { is_again: false, .. }
                | Self::FenceFailed { is_again: false, .. }
                | Self::FenceSlow { .. }
                | Self::FenceAgentFailed { .. }
                | Self::ProxyFailed { .. }
                | Self::FenceAgentRecovered { .. }
                | Self::Forced
                | Self::HostDismissed { .. }
                | Self::Rebooting
        )
    }

    /// Returns the severity of the event.
    #[expect(clippy::too_many_lines, reason = "one table of all events")]
    pub const fn level(&self) -> Level {
        match self {
            Self::Repeated { last, .. } => last.level(),
            // The resource is running, but one of its parts reports a problem.
            Self::HookEnded { hook: Hook::Status, outcome: HookOutcome::Ended(Exit::Code(0)), parts, .. }
                if !parts.is_empty() =>
            {
                Level::Warning
            }
            Self::HookEnded { is_left_over: true, .. } => Level::Info,
            Self::HookEnded { hook, outcome, .. } => hook_level(*hook, outcome),
            Self::RoleChanged { reason, .. } => role_change_level(reason),
            Self::MayStillRun | Self::LeftAlone | Self::Rebooting | Self::WorkerKilled(_) => Level::Error,
            Self::DaemonHung | Self::DaemonDied | Self::DaemonNotStarted { .. } | Self::LeftBehind { .. } => {
                Level::Error
            }
            Self::VotersDiffer { .. } | Self::VotersUnproven { .. } | Self::FenceFailed { .. } => Level::Error,
            Self::NotRecorded { .. } | Self::RecordUnreadable { .. } | Self::RecordLost { .. } => Level::Error,
            Self::PauseNotRecorded { .. } | Self::HistoryFailed { .. } | Self::ReloadFailed { .. } => Level::Error,
            Self::ApplyFailed { .. } | Self::UndoFailed { .. } | Self::RanTwice { .. } => Level::Error,
            Self::HardwareWatchdogMissing { .. } | Self::CannotTakeOver { .. } | Self::RunsNowhere { .. } => {
                Level::Error
            }
            Self::FenceAgentFailed { .. } | Self::EndsOften { .. } | Self::StartsInVain { .. } => Level::Error,
            Self::ProxyFailed { .. } | Self::RouteLost { .. } | Self::RouteFailed { .. } => Level::Warning,
            Self::ClientsHeld { .. } | Self::ClientsReleased { .. } | Self::RouteArrived { .. } => Level::Info,
            Self::GivingUp(_) | Self::RemoteRunsToo { .. } | Self::RunsWithoutLease => Level::Warning,
            Self::LeftOver { .. } | Self::PartsFaulty { .. } | Self::DiscardRefused { .. } => Level::Warning,
            Self::HookSlow { .. } | Self::HookDropped(_) | Self::NotifyFailed { .. } | Self::EventsLost { .. } => {
                Level::Warning
            }
            Self::ProbeFailed { .. } | Self::CheckRestart { .. } | Self::MoveDelayed { .. } => Level::Warning,
            Self::FenceAgentRecovered { .. } | Self::ProbePassed { .. } | Self::RouteRecovered { .. } => Level::Info,
            Self::HostDismissed { .. } | Self::CopyChanged { state: CopyState::Failed, .. } => Level::Error,
            Self::DiscardApproved { ground, .. } if ground.is_lossless() => Level::Info,
            Self::CopyRestart { .. } | Self::OnlyCopy { .. } | Self::DiscardApproved { .. } => Level::Warning,
            Self::FilesChanged { state: CopyState::Failed, .. } => Level::Error,
            Self::CopyChanged { .. } | Self::FilesChanged { .. } | Self::InSyncChanged { .. } => Level::Info,
            Self::VotesRefused { is_expected: true, .. } | Self::Unreachable { is_expected: true, .. } => Level::Info,
            Self::LeaseLost { .. } | Self::LeaseTaken { .. } | Self::VotesRefused { .. } => Level::Warning,
            Self::Fencing { .. } | Self::Fenced { .. } | Self::Forced | Self::WritesLost { .. } => Level::Warning,
            Self::StandbyNotReady { .. } | Self::AlertFailed { .. } => Level::Warning,
            Self::AlertSent { .. } => Level::Info,
            Self::FenceSlow { .. } | Self::FenceSpared { .. } => Level::Warning,
            Self::Paused(_) | Self::PausedTooLong(_) | Self::RunsWhilePaused | Self::NotLeftRunning { .. } => {
                Level::Warning
            }
            Self::NodeMissed { .. } | Self::LeaseChangePostponed | Self::OptionalPartFailed { .. } => Level::Warning,
            Self::Disconnected { .. } | Self::Unreachable { .. } | Self::WayLost { .. } | Self::NameUnknown { .. } => {
                Level::Warning
            }
            // The witness complains at every heartbeat; one warning in the log is enough.
            Self::Complaining { count, .. } if *count > 1 => Level::Debug,
            // In lease mode, complaints trigger no takeover.
            Self::ComplaintHeard { count, is_advisory: true, .. } if *count > 1 => Level::Debug,
            Self::Complaining { is_expected: true, .. } | Self::ComplaintHeard { is_expected: true, .. } => Level::Info,
            Self::Complaining { .. } | Self::ComplaintHeard { .. } => Level::Warning,
            Self::StrangerRefused { .. } | Self::CallerRefused { .. } => Level::Warning,
            Self::WorkerDied { .. } | Self::WorkerStuck { .. } | Self::WorkerNotStarted { .. } => Level::Warning,
            Self::DaemonGone | Self::AwaitsDaemon { .. } | Self::WokeLate { .. } => Level::Warning,
            Self::DaemonStarted { .. } | Self::DaemonStopped | Self::DaemonLeft { .. } | Self::Removed => Level::Info,
            Self::Reloaded { .. } | Self::Reconfigured { .. } | Self::HistoryBack => Level::Info,
            Self::HardwareWatchdogArmed { .. } | Self::VotesAgain | Self::UnitReleased { .. } => Level::Info,
            Self::StateChanged { .. } | Self::Starting { .. } | Self::StartWaits { .. } | Self::PartsBack => {
                Level::Info
            }
            Self::StopOrdered { .. } | Self::StartOrdered { .. } => Level::Info,
            Self::PartFailed { .. } | Self::AddressLost => Level::Info,
            Self::Drained { .. } | Self::Undrained { .. } | Self::HostReadmitted { .. } => Level::Info,
            Self::Resumed { .. } | Self::PauseEnded | Self::LeftRunning { .. } => Level::Info,
            Self::Connected { .. } | Self::WayBack { .. } | Self::NameKnown { .. } => Level::Info,
            Self::LeaseWon { .. } | Self::WorkerBack | Self::AcceptedByKey { .. } => Level::Info,
            Self::Commanded { .. } | Self::WorkerStarted { .. } => Level::Debug,
            Self::PeerConnected { .. } | Self::PeerGone { .. } => Level::Debug,
            Self::LeaseReleased { .. } | Self::VoteGiven { .. } | Self::VoteRefused { .. } | Self::VoteFreed { .. } => {
                Level::Debug
            }
        }
    }
}

/// Returns the severity of a finished hook. An expected result is needed only for troubleshooting.
const fn hook_level(hook: Hook, outcome: &HookOutcome) -> Level {
    match outcome {
        // The resource was killed and may have lost unwritten data.
        outcome if matches!(hook, Hook::Kill) && outcome.is_success() => Level::Warning,
        outcome if outcome.is_expected(hook) => Level::Debug,
        // The hook was interrupted on purpose.
        HookOutcome::Interrupted => Level::Info,
        _ => Level::Warning,
    }
}

/// Returns the severity of a role change. A change caused by a failure is more severe than a requested one.
const fn role_change_level(reason: &RoleReason) -> Level {
    match reason {
        RoleReason::GaveUp(GiveUpReason::HandedOver { .. }) => Level::Info,
        RoleReason::GaveUp(_) | RoleReason::Yields { .. } | RoleReason::WorkerFailed => Level::Warning,
        _ => Level::Info,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witness_warns_only_for_the_first_complaint() {
        let levels = [1, 2, 60].map(|count| Event::Complaining { count, is_expected: false }.level());
        assert_eq!(levels, [Level::Warning, Level::Debug, Level::Debug]);
    }
}
