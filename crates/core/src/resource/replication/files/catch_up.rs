//! Lets the target of a switchover catch up with the files while the service still runs.
//!
//! The primary first makes a full pass, because a change without a notification is in no lag yet. The target must then
//! reach the position after that pass. Only the changes since are left for the last round, during which clients wait.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_replica::FilesReport;

use crate::eligibility::FilesDelay;
use crate::replication::{CopyState, FILES_CATCH_UP_TIME, Position, ReplicaStatus, Report};
use crate::resource::Context;
use crate::resource::replication::{Facts, Replicas};
use crate::time::{Duration, Instant};

/// The pass is awaited for this long, so that a huge tree can still be moved. The rest of the time is for the target.
const PASS_TIME: Duration = FILES_CATCH_UP_TIME.saturating_sub(Duration::from_secs(20));
/// A switchover waits for this lag, because clients would wait for the rest.
const SMALL_LAG: Duration = Duration::from_secs(2);
/// Files that change all the time may never reach that lag. After this time, the larger one is accepted. It covers the
/// longest rest between two moments with the default `max_lag`.
const SMALL_LAG_TIME: Duration = Duration::from_secs(10);
const LARGE_LAG: Duration = Duration::from_secs(20);
/// A standby that gets no moment cannot reach the position after the pass. It has this long to notice that the pass has
/// found much to send, and to report that.
const REPORT_TIME: Duration = Duration::from_secs(3);

/// The state of a switchover that has not stopped the service yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUp {
    pub(super) full_pass: u64,
    began: Instant,
    /// The position that the target must reach, and the end of the pass. `None` during the pass.
    goal: Option<(Position, Instant)>,
}

/// A standby's own words on why it is behind.
fn why_behind(report: &Report) -> Option<String> {
    let transfer = report.warnings.iter().find(|warning| warning.subject == FilesReport::TRANSFER);
    transfer.map(|warning| warning.explanation().to_string()).or_else(|| report.summary())
}

impl Replicas {
    /// Requests the pass when a switchover begins, and notes the position at its end.
    pub(in crate::resource::replication) fn check_catch_up(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) {
        let is_preparing = facts.any_machine.is_some_and(|machine| machine.why_handover_waits().is_some());
        let (true, Some(position)) = (is_preparing, self.written_position()) else {
            self.files.catch_up = None;
            return;
        };
        let ended = self.files_report().and_then(|own| own.files.as_ref()?.full_pass);
        let new = || CatchUp { full_pass: cx.new_id(), began: facts.now, goal: None };
        let catch_up = self.files.catch_up.get_or_insert_with(new);
        if ended == Some(catch_up.full_pass) || facts.now.since(catch_up.began) >= PASS_TIME {
            catch_up.goal.get_or_insert((position, facts.now));
        }
    }

    /// Whether a standby that is streaming would get the rest of the files soon after a stop.
    fn has_caught_up(&self, facts: &Facts<'_>, files: &ReplicaStatus) -> bool {
        let Some(CatchUp { goal: Some((goal, passed_at)), began, .. }) = self.files.catch_up else {
            // Without a running service, no client waits for the last round.
            return self.written_position().is_none();
        };
        match files.report.as_ref().and_then(|report| report.files.as_ref()) {
            Some(FilesReport { is_far_behind: true, .. }) => false,
            // Such a standby catches up only after the stop.
            Some(FilesReport { awaits_moment: true, .. }) => facts.now.since(passed_at) >= REPORT_TIME,
            _ => {
                let accepted = if facts.now.since(began) < SMALL_LAG_TIME { SMALL_LAG } else { LARGE_LAG };
                files.position() >= Some(goal) && files.lag_time <= Some(accepted)
            }
        }
    }

    /// The standbys for whose files a switchover must wait.
    pub(in crate::resource::replication) fn files_delays(&self, facts: &Facts<'_>) -> Vec<(String, FilesDelay)> {
        if self.lead.is_none() || self.files_report().is_none_or(|own| own.refused.is_some()) {
            return Vec::new();
        }
        let delay = |status: &ReplicaStatus| match status.of_files() {
            Some(files) if files.state() == Some(CopyState::Streaming) => {
                let lagging = || FilesDelay::Lagging(files.report.as_ref().and_then(why_behind));
                (!self.has_caught_up(facts, files)).then(lagging)
            }
            _ => Some(FilesDelay::Detached),
        };
        self.recent_copies(facts).filter_map(|(node, status)| Some((node.into(), delay(status)?))).collect()
    }
}
