//! Observes a standby that accepts connections.

use std::time::Duration;

use hastmon_part::store::disk::MIN_FREE_BYTES;
use hastmon_part::store::kept::bound::Disk;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{CopyState, Position, Report};
use hastmon_sys::program::now;

use super::connection::{Connection, QueryError};
use super::instance::Instance;
use super::replay::ReplayRate;
use super::settings::{BLOCKED, Source};
use super::wal::parse_lsn;

/// With more received WAL than this still to replay, a promotion could exceed the default `start_timeout`.
const MAX_REPLAY_BACKLOG: u64 = 1 << 30;

const STATE: &str = "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'
        AND wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream')),
    pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), pg_is_in_recovery() AND pg_is_wal_replay_paused(),
    current_setting('primary_conninfo'), current_setting('primary_slot_name'),
    current_setting('synchronous_standby_names'), pid, status, slot_name FROM pg_stat_get_wal_receiver()";

/// One observation of a standby.
pub(super) struct Sample {
    pub(super) replayed: Position,
    received: u64,
    backlog: Option<u64>,
    /// The server has replayed all the WAL that it has.
    pub(super) awaits_wal: bool,
    pub(super) is_paused: bool,
    pub(super) blocks_commits: bool,
    /// The source in the server's settings.
    pub(super) source: Source,
    pub(super) has_receiver: bool,
    /// For how long the server has not been streaming from `source`; `None` if it is.
    pub(super) interrupted_for: Option<Duration>,
}

/// The state of a standby that accepts no connections, read from its files and processes.
#[derive(Clone, Copy)]
pub(super) struct Outside {
    pub(super) end: Position,
    pub(super) awaits_wal: bool,
    pub(super) has_receiver: bool,
    pub(super) is_streaming: bool,
}

/// The state kept about one running standby.
#[derive(Default)]
pub(super) struct Standby {
    /// Replay has reached the end of the local WAL since the start. Until then that end is unknown.
    knows_end: bool,
    last_receiver: Option<String>,
    rate: ReplayRate,
    stream: Unchanged<(bool, Source)>,
}

impl Standby {
    /// The WAL receiver of the last [`sample`](Self::sample).
    pub(super) fn receiver(&self) -> Option<i32> {
        self.last_receiver.as_ref()?.parse().ok()
    }

    /// `source` is the one in the server's files.
    pub(super) fn sample_from_outside(&mut self, seen: Outside, source: Source) -> Sample {
        let age = self.stream.age((seen.is_streaming, source.clone()));
        self.knows_end = true;
        Sample {
            replayed: seen.end,
            received: seen.end.offset,
            backlog: None,
            awaits_wal: seen.awaits_wal,
            is_paused: false,
            blocks_commits: true,
            source,
            has_receiver: seen.has_receiver,
            interrupted_for: (!seen.is_streaming).then_some(age),
        }
    }

    pub(super) fn sample(&mut self, connection: &mut Connection) -> Result<Sample, QueryError> {
        let [awaits_wal, received, replayed, is_paused, conninfo, slot, names, receiver, status, receiver_slot] =
            connection.routine_row(STATE)?;
        // No SQL function returns the timeline of replay.
        let [_, timeline, _, _] = connection.row("IDENTIFY_SYSTEM")?;
        let (Ok(generation), Some(offset)) = (timeline.parse(), parse_lsn(&replayed)) else {
            return Err(format!("the server reports the invalid position {replayed} on timeline {timeline}").into());
        };
        self.knows_end |= awaits_wal == "t" || !received.is_empty();
        // A receiver that the primary rejects also shows as streaming for a moment.
        let has_lasted = self.last_receiver.replace(receiver.clone()).is_none_or(|last| last == receiver);
        let is_streaming = has_lasted && status == "streaming" && receiver_slot == slot;
        let source = Source { conninfo, slot };
        let age = self.stream.age((is_streaming, source.clone()));
        // After a restart, the received position falls back to the start of a segment.
        let received = parse_lsn(&received).unwrap_or_default().max(offset);
        Ok(Sample {
            replayed: Position { generation, offset },
            received,
            // The rest of an incomplete record cannot be replayed.
            backlog: self.rate.backlog(now(), offset, received).filter(|_| awaits_wal != "t"),
            awaits_wal: awaits_wal == "t",
            is_paused: is_paused == "t",
            blocks_commits: names == BLOCKED,
            source,
            has_receiver: !receiver.is_empty(),
            interrupted_for: (!is_streaming).then_some(age),
        })
    }

    /// A promotion ends a pause of replay, so a paused standby is offered for one unless it `has_primary`.
    pub(super) fn report(&self, instance: &Instance, sample: &Sample, has_primary: bool) -> Report {
        let backlog = sample.received - sample.replayed.offset;
        let wal = instance.data.join("pg_wal");
        let disk = rustix::fs::statvfs(&wal);
        let (state, detail) = if disk.is_ok_and(|disk| Disk::from(&disk).free < MIN_FREE_BYTES) {
            (CopyState::Failed, Some(format!("the file system of {} is full", wal.display())))
        } else if sample.is_paused {
            let is_offered = !has_primary && self.knows_end && backlog <= MAX_REPLAY_BACKLOG;
            let state = if is_offered { CopyState::Standby } else { CopyState::Preparing };
            (state, Some("replay is paused: run SELECT pg_wal_replay_resume()".to_owned()))
        } else if !self.knows_end {
            (CopyState::Preparing, Some("replaying the local WAL".to_owned()))
        } else if backlog > MAX_REPLAY_BACKLOG {
            (CopyState::Preparing, Some(format!("{} MB of WAL are not replayed yet", backlog >> 20)))
        } else if sample.interrupted_for.is_some() {
            (CopyState::Standby, None)
        } else {
            (CopyState::Streaming, None)
        };
        let position = self.knows_end.then_some(Position { offset: sample.received, ..sample.replayed });
        Report { state, detail: detail.map(Into::into), position, backlog: sample.backlog, ..Report::default() }
    }
}
