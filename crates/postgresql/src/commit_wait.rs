//! Makes commits wait for a set of standbys, and proves that they do.
//!
//! A reload reaches each process at a different time. Commits do not wait until the checkpointer has seen it, and a WAL
//! sender with the old list still releases them. So before the list grows, commits are blocked for a moment, until a
//! probe commit is seen waiting and no sender counts as synchronous.

use std::time::Duration;

use hastmon_replica::Member;
use hastmon_sys::program::{now, sleep};

use super::client_writes::OWN_TRANSACTION;
use super::cluster::standby_name;
use super::connection::{Connection, QueryError};
use super::instance::Instance;
use super::processes::Postmaster;
use super::settings::{BLOCKED, Replication};
use super::stand_in::{self, StandIn};
use super::wal::parse_lsn;

/// How long one step works on a change. Clients may be blocked meanwhile, so it does not wait for the next step.
const STEP_BUDGET: Duration = Duration::from_millis(400);
/// The first polling interval during a change. It doubles.
const FIRST_POLL: Duration = Duration::from_millis(2);
/// The checkpointer has this long to release the commits. During an ordinary checkpoint, it checks every 100 ms.
const RELEASE_TIME: Duration = Duration::from_millis(150);
/// The delay after a stand-in has failed, for example because all WAL senders are in use.
const STAND_IN_RETRY: Duration = Duration::from_secs(2);

/// Whether the checkpointer would notice a reload, and whether it is certain not to be in the middle of one.
const CHECKPOINTER: &str =
    "SELECT bool_or(wait_event = 'CheckpointerMain'), bool_or(wait_event_type IN ('IO', 'Timeout'))
    FROM pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'";

#[derive(Default)]
enum Stage {
    /// Nothing is proven.
    #[default]
    Unknown,
    /// Commits are being blocked. The connection runs the probe.
    Blocking(Connection),
    /// The list has been written. Every commit after `since` waits for these members at least.
    Loading { members: Vec<Member>, since: u64 },
    /// The list is empty, and the probe returns when the checkpointer has seen that. A proof that began earlier could
    /// be undone afterwards.
    Releasing { probe: Connection, since: u64, until: Duration },
    /// The checkpointer is too busy for that, so the list names a stand-in. `may_prove` is set once the checkpointer
    /// can no longer be about to apply the empty list.
    Bypassing { stand_in: StandIn, since: u64, may_prove: bool },
    /// The list is in effect.
    Settled { members: Vec<Member>, since: u64 },
}

/// The progress of changes to `synchronous_standby_names` on one running primary.
#[derive(Default)]
pub(super) struct CommitWait(Stage);

impl CommitWait {
    /// The offset after which all commits are proven to wait for exactly `wanted`.
    pub(super) fn proven(&self, wanted: &[Member]) -> Option<u64> {
        match &self.0 {
            Stage::Settled { members, since } if members == wanted => Some(*since),
            Stage::Bypassing { since, .. } if wanted.is_empty() => Some(*since),
            _ => None,
        }
    }

    /// Works towards commits that wait for all of `wanted`.
    pub(super) fn step(
        &mut self,
        server: (&Instance, &Postmaster),
        connection: &mut Connection,
        wanted: &[Member],
    ) -> Result<(), QueryError> {
        let (until, mut interval) = (now() + STEP_BUDGET, FIRST_POLL);
        loop {
            match self.next_stage(server, connection, wanted) {
                Ok(Some(stage)) => (self.0, interval) = (stage, FIRST_POLL),
                Ok(None) => interval *= 2,
                Err(QueryError::Timeout) => return Err(QueryError::Timeout),
                Err(error) => {
                    self.0 = Stage::Unknown;
                    return Err(error);
                }
            }
            if self.proven(wanted).is_some() || now() + interval > until {
                return Ok(());
            }
            sleep(interval);
        }
    }

    fn next_stage(
        &mut self,
        (instance, postmaster): (&Instance, &Postmaster),
        connection: &mut Connection,
        wanted: &[Member],
    ) -> Result<Option<Stage>, QueryError> {
        let set = |names: &str, in_effect| Replication::primary(names).apply(instance, postmaster, in_effect);
        let load =
            |since| set(&names(wanted), false).map(|()| Some(Stage::Loading { members: wanted.to_vec(), since }));
        let [live] = connection.row("SHOW synchronous_standby_names")?;
        Ok(match &mut self.0 {
            Stage::Unknown | Stage::Blocking(_) if wanted.is_empty() => load(flushed(connection)?)?,
            Stage::Unknown => {
                let probe = open_probe(instance, postmaster)?;
                set(BLOCKED, live == BLOCKED)?;
                Some(Stage::Blocking(probe))
            }
            Stage::Blocking(_) if live != BLOCKED => set(BLOCKED, false).map(|()| None)?,
            Stage::Blocking(probe) => {
                if is_blocked(connection, probe)? {
                    load(flushed(connection)?)?
                } else {
                    None
                }
            }
            Stage::Loading { members, .. } if live != names(members) => set(&names(members), false).map(|()| None)?,
            Stage::Loading { members, since } if members.is_empty() => {
                let mut probe = open_probe(instance, postmaster)?;
                probe.send(OWN_TRANSACTION)?;
                Some(Stage::Releasing { probe, since: *since, until: now() + RELEASE_TIME })
            }
            Stage::Loading { members, since } => {
                // Waiting commits are released only by a standby's next reply, so cause one.
                connection.send(OWN_TRANSACTION)?;
                Some(Stage::Settled { members: members.clone(), since: *since })
            }
            Stage::Releasing { probe, since, until } => {
                set("", live.is_empty())?;
                if probe.is_idle()? {
                    Some(Stage::Settled { members: Vec::new(), since: *since })
                } else if wanted.is_empty() && now() > *until {
                    *until = now() + STAND_IN_RETRY;
                    let Ok(stand_in) = StandIn::start(instance, postmaster, flushed(connection)?) else {
                        return Ok(None);
                    };
                    set(stand_in::NAME, false)?;
                    Some(Stage::Bypassing { stand_in, since: *since, may_prove: false })
                } else {
                    None
                }
            }
            Stage::Bypassing { stand_in, since, may_prove } => {
                let [is_idle, is_elsewhere] = connection.row(CHECKPOINTER)?;
                *may_prove |= is_elsewhere == "t";
                if is_idle == "t" || stand_in.has_ended() {
                    set("", false).map(|()| Some(Stage::Loading { members: Vec::new(), since: *since }))?
                } else if *may_prove && !wanted.is_empty() {
                    Some(Stage::Unknown)
                } else {
                    set(stand_in::NAME, live == stand_in::NAME).map(|()| None)?
                }
            }
            Stage::Settled { members, .. } if live != names(members) => Some(Stage::Unknown),
            // This removes an ALTER SYSTEM, usually before a reload puts it into effect.
            Stage::Settled { members, .. } if members == wanted => set(&live, true).map(|()| None)?,
            Stage::Settled { members, since } if wanted.iter().all(|member| members.contains(member)) => load(*since)?,
            Stage::Settled { .. } => Some(Stage::Unknown),
        })
    }
}

fn open_probe(instance: &Instance, postmaster: &Postmaster) -> Result<Connection, QueryError> {
    let mut probe = Connection::open(instance, postmaster)?;
    probe.query("SET synchronous_commit = on")?;
    Ok(probe)
}

/// Whether the probe's commit waits, and no WAL sender can release it.
fn is_blocked(connection: &mut Connection, probe: &mut Connection) -> Result<bool, QueryError> {
    if probe.is_idle()? {
        probe.send(OWN_TRANSACTION)?;
    }
    let [is_blocked] = connection.row(&format!(
        "SELECT EXISTS (SELECT FROM pg_stat_get_activity({}) WHERE wait_event = 'SyncRep')
            AND NOT EXISTS (SELECT FROM pg_stat_get_wal_senders() WHERE sync_priority > 0)",
        probe.backend
    ))?;
    Ok(is_blocked == "t")
}

fn flushed(connection: &mut Connection) -> Result<u64, QueryError> {
    let [lsn] = connection.row("SELECT pg_current_wal_flush_lsn()")?;
    Ok(parse_lsn(&lsn).ok_or_else(|| format!("the server reports the invalid position {lsn}"))?)
}

/// The value of `synchronous_standby_names` that waits for all members.
fn names(members: &[Member]) -> String {
    let all: Vec<_> = members.iter().map(|member| format!("\"{}\"", standby_name(&member.node, member.copy))).collect();
    if all.is_empty() { String::new() } else { format!("{} ({})", all.len(), all.join(", ")) }
}
