//! Observes and steers a writable server.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{CopyId, CopyState, Finding, LeaderReport, Member, Position, Report, Topic};
use hastmon_sys::program::now;

use super::cluster::{ROLE, copy_of};
use super::commit_wait::CommitWait;
use super::connection::{Connection, QueryError, Row};
use super::instance::Instance;
use super::processes::Postmaster;
use super::subscriptions::Subscriptions;
use super::wal::{PAGE_BYTES, parse_lsn, timeline_of};

/// A standby replies every second. After this long without a reply it no longer counts as a follower.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// A reply that is older than this may be the last one, so the primary is not idle.
const REPLY_INTERVAL: Duration = Duration::from_secs(1);
/// A server whose write to the WAL takes this long has a hanging disk, or a frozen process with a lock on the WAL.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between two steps while all is well. A fault may be this old when it is first seen.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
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

/// The last reply that a WAL sender has received.
#[derive(Clone, Copy)]
struct Reply {
    /// The time on the standby's clock, so only a difference means something.
    sent_at: Duration,
    seen_at: Duration,
    arrived_at: Duration,
}

impl Reply {
    /// The last reply at a step. A new one has arrived since the `earlier` step, and the standby's clock shows when.
    fn after(last: Option<Self>, sent_at: Duration, earlier: Duration, now: Duration) -> Self {
        let arrived_at = match last {
            Some(last) if last.sent_at == sent_at => return last,
            Some(last) if last.sent_at < sent_at => (last.seen_at + (sent_at - last.sent_at)).max(earlier).min(now),
            _ => now,
        };
        Self { sent_at, seen_at: now, arrived_at }
    }
}

/// The state kept about one promoted server.
#[derive(Default)]
pub(super) struct Leader {
    commit_wait: CommitWait,
    is_settled: Unchanged<bool>,
    replies: BTreeMap<String, Reply>,
    /// The time of the last step, and the offset that the server had flushed then.
    last_step: (Duration, u64),
    disk: Unchanged<(u64, bool)>,
    floor: Option<u64>,
    /// The end of a record, which becomes the floor when all members have it on disk.
    next_floor: Option<u64>,
    checkpoint: Option<Connection>,
    has_checkpoint: bool,
    subscriptions: Subscriptions,
    /// The WAL senders of the standbys that had replied in time and kept up, unless the last step left work undone.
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
        let ([file, inserted, flushed, is_writing], senders) = read_positions(connection)?;
        let (Some(generation), Some(inserted), Some(offset)) =
            (timeline_of(&file), parse_lsn(&inserted), parse_lsn(&flushed))
        else {
            return Err(format!("the server reports the invalid position {flushed} in {file}").into());
        };
        if self.disk.age((offset, is_writing == "t")) + STEP_INTERVAL > DISK_TIMEOUT && is_writing == "t" {
            let detail = Some(format!("a write to the WAL has hung for {DISK_TIMEOUT:?}: check the disk"));
            return Ok(Report { state: CopyState::Failed, detail: detail.map(Into::into), ..Report::default() });
        }
        if waits_since.is_some() && age > CHECKPOINT_DELAY && self.checkpoint(server, connection, generation).is_err() {
            self.checkpoint = None;
        }
        let (earlier, earlier_offset) = std::mem::replace(&mut self.last_step, (now(), offset));
        let followers = self.followers(senders, earlier);
        let is_replicated = (is_writing != "t" || offset > earlier_offset)
            && followers.iter().all(|(_, flushed)| *flushed >= earlier_offset);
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
        report.warn(
            wait_fault
                .map(|why| Finding::of_copy(Topic::CommitWait, "a failover could lose commits made").because(why)),
        );
        // Clients are waiting for the first settled report, so it does without this.
        if was_settled && is_settled && wait_for.is_some_and(|members| !members.is_empty()) {
            self.subscriptions.step(server, connection);
            let warning = Finding::of_copy(Topic::Subscription, "a failover could lose rows of a subscription");
            report.warn(self.subscriptions.problem.clone().map(|why| warning.because(why)));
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

    fn followers(&mut self, rows: Vec<Row>, earlier: Duration) -> Vec<(CopyId, u64)> {
        self.replies.retain(|sender, _| rows.iter().any(|row| row.first() == Some(sender)));
        self.idle_senders.clear();
        let follower = |row: Vec<String>| {
            let [sender, name, flushed, replied_ms] = <[String; 4]>::try_from(row).ok()?;
            let sent_at = Duration::from_millis(replied_ms.parse().unwrap_or_default());
            let reply = Reply::after(self.replies.get(&sender).copied(), sent_at, earlier, now());
            self.replies.insert(sender.clone(), reply);
            let age = now() - reply.arrived_at;
            let found = (copy_of(&name)?, parse_lsn(&flushed)?);
            if age < REPLY_INTERVAL {
                self.idle_senders.extend(sender.parse::<i32>().ok());
            }
            (age < REPLY_TIMEOUT).then_some(found)
        };
        rows.into_iter().filter_map(follower).collect()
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

/// The server's own positions, and a row for each WAL sender of a standby. The role is looked up even without a sender,
/// so that the session also meets a lock on `pg_authid` then.
fn read_positions(connection: &mut Connection) -> Result<([String; 4], Vec<Row>), QueryError> {
    let sql = format!(
        "{POSITIONS}, {WAITS_FOR_WAL};
         SELECT s.pid, application_name, flush_lsn, (extract(epoch FROM reply_time) * 1000)::bigint
         FROM pg_stat_get_wal_senders() s, pg_stat_get_activity(s.pid)
         WHERE to_regrole('{ROLE}') IS NOT NULL AND s.state = 'streaming' AND usesysid = to_regrole('{ROLE}')"
    );
    let mut rows = connection.routine(&sql)?.into_iter();
    // The caller rejects empty positions.
    Ok((rows.next().and_then(|row| row.try_into().ok()).unwrap_or_default(), rows.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_of_a_standby_counts_from_its_last_reply_and_not_from_the_next_step() {
        let ms = Duration::from_millis;
        let first = Reply::after(None, ms(70_000), ms(0), ms(1000));
        let arrival = |sent, earlier, now| Reply::after(Some(first), ms(sent), ms(earlier), ms(now)).arrived_at;
        assert_eq!(arrival(70_100, 1000, 2000), ms(1100));
        assert_eq!(arrival(70_000, 2000, 3000), ms(1000), "no new reply");
        assert_eq!(arrival(70_100, 2700, 2800), ms(2700), "the network has delayed the reply");
        assert_eq!([arrival(5, 1000, 2000), arrival(99_000, 1000, 2000)], [ms(2000); 2], "the standby's clock was set");
    }

    #[test]
    fn floor_is_a_record_end_that_all_members_have() {
        let mut leader = Leader::default();
        assert_eq!(leader.raise_floor(1000, 900), None);
        assert_eq!(leader.raise_floor(2000, 1500), Some(1000));
        assert_eq!(leader.raise_floor(3000, 3000), Some(3000));
        assert_eq!(leader.raise_floor(3000, 2500), None);
    }
}
