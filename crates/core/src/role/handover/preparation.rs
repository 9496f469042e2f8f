//! The work of a switchover that is done while clients still write: the target replays its log, and then the primary
//! writes its buffers or tests its replication. Otherwise the outage would be longer, or the move would lose writes.

use alloc::format;
use alloc::string::String;

use crate::eligibility::{CopyFacts, FilesDelay};
use crate::replication::{FILES_CATCH_UP_TIME, FILES_NOTICE_TIME, Report};
use crate::time::{Duration, Instant};

/// The longest preparation, after the files have arrived. Health checks do not move the resource meanwhile.
const MAX_TIME: Duration = Duration::from_secs(120);
/// The longest wait for a target that receives no files to connect.
const CONNECT_TIME: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Preparation {
    began: Instant,
    /// The time for the steps of a database, and its end. It begins when the files have arrived.
    database_time: Duration,
    deadline: Instant,
    /// Until then, a directory may have been replaced without this node knowing it.
    earliest_stop: Instant,
    /// The target has caught up once. An earlier checkpoint would be outdated by then.
    pub(super) wants_checkpoint: bool,
    is_done: bool,
}

/// The state of a handover that is not refused.
#[derive(Debug)]
pub(super) enum Stage {
    Ready,
    /// The primary must not stop yet, for this reason.
    Waits(String),
}

/// The refusal of a switchover to a node that is still receiving files.
fn lag_refusal(to: &str, delay: Option<&FilesDelay>) -> String {
    let why = match delay {
        Some(FilesDelay::Lagging(Some(why))) => format!("It reports: {why}"),
        _ => "hastmonctl status shows what is left".into(),
    };
    format!(
        "{to} has not caught up with the files: nothing was stopped. {why}. Try again when the lag is a few seconds"
    )
}

impl Preparation {
    /// The requester's time limit has room for a part of `stop_time`.
    pub(super) fn new(now: Instant, stop_time: Duration, has_files: bool) -> Self {
        let database_time = MAX_TIME.min(stop_time / 2);
        Self {
            began: now,
            database_time,
            deadline: now + database_time,
            earliest_stop: if has_files { now + FILES_NOTICE_TIME } else { now },
            wants_checkpoint: false,
            is_done: false,
        }
    }

    /// Returns whether the primary may stop now, or why the switchover to the node `to` is refused.
    pub(super) fn step(
        &mut self,
        now: Instant,
        (to, target): (&str, Option<&Report>),
        own: &CopyFacts,
    ) -> Result<Stage, String> {
        if let Some(why) = &own.undecided_files {
            return Err(why.clone());
        }
        let files = own.files_delays.iter().find(|(node, _)| node == to).map(|(_, delay)| delay);
        let awaits_files = match files {
            Some(FilesDelay::Lagging(_)) => now < self.began + FILES_CATCH_UP_TIME,
            Some(FilesDelay::Detached) => now < self.began + CONNECT_TIME,
            None => false,
        };
        match target.map_or((None, None), |report| (report.disk, report.backlog)) {
            (Some(fault), _) if fault.is_failure() => Err(format!("{to} cannot run it: {fault}")),
            _ if self.is_done => Ok(Stage::Ready),
            _ if now < self.earliest_stop || awaits_files => {
                self.deadline = now + self.database_time;
                Ok(Stage::Waits(format!("{to} is not known to have the latest files")))
            }
            _ if files == Some(&FilesDelay::Detached) => {
                Err(format!("{to} does not receive the files: nothing was stopped. hastmonctl status shows why"))
            }
            _ if files.is_some() => Err(lag_refusal(to, files)),
            _ if own.is_busy && now < self.deadline => {
                Ok(Stage::Waits("the server is busy with a slow command".into()))
            }
            _ if own.is_busy => Err(format!(
                "the server is busy with a slow command, and {to} may lack its last writes: nothing was stopped. \
                 Try again when the command has ended"
            )),
            (_, Some(bytes)) if now < self.deadline => {
                Ok(Stage::Waits(format!("{to} still has {} MB of its log to replay", bytes.div_ceil(1 << 20))))
            }
            (_, Some(bytes)) => Err(format!(
                "{to} still has {} MB of its log to replay, and writes would wait for that: nothing was stopped. \
                 Look for long queries, a replay delay or a slow disk there, and try again",
                bytes.div_ceil(1 << 20)
            )),
            (_, None) => {
                let is_late = now >= self.deadline;
                if is_late && let Some(why) = &own.unproven {
                    return Err(format!("{why}: nothing was stopped. Try again when hastmonctl cluster says OK"));
                }
                self.wants_checkpoint = true;
                self.is_done = own.unproven.is_none() && (is_late || !own.needs_checkpoint);
                let why = own.unproven.as_deref().unwrap_or("the server writes its buffers to disk");
                Ok(if self.is_done { Stage::Ready } else { Stage::Waits(why.into()) })
            }
        }
    }
}
