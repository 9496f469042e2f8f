//! Observes and steers a writable server.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_replica::{CopyId, CopyState, LeaderReport, Member, Position, Report, WarningKind};

use super::cluster::{ROLE, copy_of};
use super::commit_wait::CommitWait;
use super::connection::{Connection, QueryError};
use super::instance::Instance;
use super::processes::Postmaster;
use super::subscriptions::Subscriptions;
use super::wal::{PAGE_BYTES, parse_lsn, timeline_of};
use crate::shared::unchanged::Unchanged;

/// A standby replies every second. After this long without a reply it no longer counts as a follower.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// A reply that is older than this may be the last one, so the primary is not idle.
const REPLY_INTERVAL: Duration = Duration::from_secs(1);
/// A server whose write to the WAL takes this long has a hanging disk, or a frozen process with a lock on the WAL.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
/// A change of the standby list that takes this long is reported.
const SLOW_CHANGE: Duration = Duration::from_secs(5);
/// The delay of the first checkpoint after the last change of the list. The checkpointer ignores reloads meanwhile.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(500);
/// The size of the longest header of a WAL page.
const PAGE_HEADER_BYTES: u64 = 40;

const POSITIONS: &str = "SELECT pg_walfile_name(pg_current_wal_lsn()), pg_current_wal_insert_lsn(),
    pg_current_wal_flush_lsn()";
/// Whether a process writes WAL to the disk, or waits for one of the locks that every commit needs.
pub(super) const WAITS_FOR_WAL: &str = "EXISTS (SELECT FROM pg_stat_get_activity(NULL)
    WHERE lower(wait_event) IN ('walwrite', 'walsync', 'walinsert', 'walbufmapping'))";

/// The state kept about one promoted server.
#[derive(Default)]
pub(super) struct Leader {
    commit_wait: CommitWait,
    is_settled: Unchanged<bool>,
    /// The last reply to each WAL sender. Its time is from the standby's clock, so only a change means something.
    replies: BTreeMap<String, Unchanged<String>>,
    disk: Unchanged<(u64, bool)>,
    floor: Option<u64>,
    /// The end of a record, which becomes the floor when all members have it on disk.
    next_floor: Option<u64>,
    checkpoint: Option<Connection>,
    has_checkpoint: bool,
    subscriptions: Subscriptions,
    /// The WAL senders of the standbys that had replied in time and had everything, unless the last step left work undone.
    pub(super) idle_senders: Vec<i32>,
}

impl Leader {
    /// Makes commits wait for `wait_for`, if it is given, and reports.
    pub(super) fn step(
        &mut self,
        server: (&Instance, &Postmaster),
        connection: &mut Connection,
        wait_for: Option<&[Member]>,
    ) -> Result<Report, QueryError> {
        let was_settled = wait_for.is_some_and(|wanted| self.commit_wait.proven(wanted).is_some());
        let mut wait_fault = match wait_for.map(|wanted| self.commit_wait.step(server, connection, wanted)) {
            Some(Err(QueryError::Failed(why))) => Some(format!("cannot set synchronous_standby_names: {why}")),
            _ => None,
        };
        let waits_since = wait_for.and_then(|wanted| self.commit_wait.proven(wanted));
        let is_settled = wait_for.is_none() || waits_since.is_some();
        let age = self.is_settled.age(is_settled);
        if !is_settled && age > SLOW_CHANGE {
            let advice = "look for a configuration error or a long checkpoint in its log";
            wait_fault.get_or_insert_with(|| format!("the server has not applied synchronous_standby_names: {advice}"));
        }
        let [file, inserted, flushed, is_writing] = connection.row(&format!("{POSITIONS}, {WAITS_FOR_WAL}"))?;
        let (Some(generation), Some(inserted), Some(offset)) =
            (timeline_of(&file), parse_lsn(&inserted), parse_lsn(&flushed))
        else {
            return Err(format!("the server reports the invalid position {flushed} in {file}").into());
        };
        if self.disk.age((offset, is_writing == "t")) > DISK_TIMEOUT && is_writing == "t" {
            let detail = Some(format!("a write to the WAL has hung for {DISK_TIMEOUT:?}: check the disk"));
            return Ok(Report { state: CopyState::Failed, detail, ..Report::default() });
        }
        if waits_since.is_some() && age > CHECKPOINT_DELAY && self.checkpoint(server, connection, generation).is_err() {
            self.checkpoint = None;
        }
        let followers = self.followers(connection)?;
        let is_replicated = is_writing != "t" && followers.iter().all(|(_, flushed)| *flushed >= offset);
        if !is_replicated || waits_since.is_none() || !self.has_checkpoint {
            self.idle_senders.clear();
        }
        let on_disk = |member: &Member| followers.iter().find(|(copy, _)| *copy == member.copy).map(|found| found.1);
        let reached = wait_for.and_then(|all| all.iter().try_fold(offset, |least, one| Some(least.min(on_disk(one)?))));
        let floor = reached.and_then(|reached| self.raise_floor(inserted, reached));
        let mut report = Report {
            state: CopyState::Writable,
            position: Some(Position { generation, offset }),
            leader: Some(LeaderReport { followers, waits_since, floor }),
            ..Report::default()
        };
        report.warn(WarningKind::CommitWait, wait_fault);
        // Clients are waiting for the first settled report, so it does without this.
        if was_settled && is_settled && wait_for.is_some_and(|members| !members.is_empty()) {
            self.subscriptions.step(server, connection);
            report.warn(WarningKind::Subscription, self.subscriptions.problem.clone());
        }
        Ok(report)
    }

    /// Forces the first checkpoint on the new timeline. The old primary cannot be rewound before it.
    fn checkpoint(
        &mut self,
        (instance, postmaster): (&Instance, &Postmaster),
        connection: &mut Connection,
        timeline: u64,
    ) -> Result<(), QueryError> {
        if self.has_checkpoint || !self.checkpoint.as_mut().map_or(Ok(true), Connection::is_idle)? {
            return Ok(());
        }
        self.checkpoint = None;
        self.has_checkpoint =
            connection.row("SELECT timeline_id FROM pg_control_checkpoint()")? == [timeline.to_string()];
        if !self.has_checkpoint {
            self.checkpoint.insert(Connection::open(instance, postmaster)?).send("CHECKPOINT")?;
        }
        Ok(())
    }

    fn followers(&mut self, connection: &mut Connection) -> Result<Vec<(CopyId, u64)>, QueryError> {
        let rows = connection.query(&format!(
            "SELECT s.pid, application_name, flush_lsn, reply_time
             FROM pg_stat_get_wal_senders() s, pg_stat_get_activity(s.pid)
             WHERE s.state = 'streaming' AND usesysid = to_regrole('{ROLE}')"
        ))?;
        self.replies.retain(|sender, _| rows.iter().any(|row| row.first() == Some(sender)));
        self.idle_senders.clear();
        let follower = |row: Vec<String>| {
            let [sender, name, flushed, replied] = <[String; 4]>::try_from(row).ok()?;
            let age = self.replies.entry(sender.clone()).or_default().age(replied);
            let found = (copy_of(&name)?, parse_lsn(&flushed)?);
            if age < REPLY_INTERVAL {
                self.idle_senders.extend(sender.parse::<i32>().ok());
            }
            (age < REPLY_TIMEOUT).then_some(found)
        };
        Ok(rows.into_iter().filter_map(follower).collect())
    }

    /// A flushed position may be in the middle of a record, so the floor is an earlier insert position.
    fn raise_floor(&mut self, inserted: u64, reached: u64) -> Option<u64> {
        let passed = self.next_floor.take_if(|end| *end <= reached);
        self.floor = self.floor.max(passed).max(Some(inserted).filter(|end| *end <= reached));
        self.next_floor.get_or_insert(inserted);
        // After a record that fills its page, the insert position is behind the next page's header.
        let without_header = |end| if end % PAGE_BYTES <= PAGE_HEADER_BYTES { end - end % PAGE_BYTES } else { end };
        self.floor.filter(|end| *end <= reached).map(without_header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_is_a_record_end_that_all_members_have() {
        let mut leader = Leader::default();
        assert_eq!(leader.raise_floor(1000, 900), None);
        assert_eq!(leader.raise_floor(2000, 1500), Some(1000));
        assert_eq!(leader.raise_floor(3000, 3000), Some(3000));
        assert_eq!(leader.raise_floor(3000, 2500), None);
    }
}
