//! Makes users' replication slots survive a failover. Each standby keeps a mirror of every slot of the primary, at or
//! before the consumer's position. `plan` decides, and `mirror` acts.

use std::time::{Duration, UNIX_EPOCH};

use hastmon_part::job::Job;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{CopyId, Finding, Member, Topic, Upstream};
use hastmon_sys::program::now;
use rustix::process::Signal;

use self::mirror::{Round, SlotFile};
use super::cluster::{Cluster, ROLE, SLOT_PREFIX, slot_name};
use super::connection::{Connection, QueryError};
use super::control::{Control, birth_time};
use super::files;
use super::instance::Instance;
use super::processes::{self, Postmaster};
use super::side::Entry;

mod mirror;
mod plan;
pub(super) mod room;

/// The time between two rounds. After a failover, a consumer may get the changes of this time again.
const INTERVAL: Duration = Duration::from_secs(2);
/// The least time between two restarts of a standby for new logical slots. Commits wait for each.
const RESTART_INTERVAL: Duration = Duration::from_secs(8);
/// By this age in seconds, a slot is mirrored unless a standby reports an obstacle.
const MIRRORED_AFTER: u64 = 15;
/// How long a consumer may delay a shutdown. It gets the rest from the next primary.
const CONSUMER_GRACE: Duration = Duration::from_millis(500);
/// The same with `slots=local`, where it does not.
const LOCAL_CONSUMER_GRACE: Duration = Duration::from_secs(5);
/// The first major version that can make logical consumers wait for standbys.
const FAILOVER_MAJOR: u32 = 17;
/// Makes the primary keep the catalog rows that a logical mirror needs.
const FEEDBACK: &str = "hot_standby_feedback = on\n";

/// A mirror that PostgreSQL maintains may stay behind for this long. Its worker pauses for up to 30 s.
const SYNC_TIME: Duration = Duration::from_secs(45);
/// The most slots that one check names. More would crowd out the other warnings.
const MAX_SLOTS: usize = 5;
const NOT_SYNCHRONIZED: &str =
    "PostgreSQL has not synchronized it; if this lasts, see the server's log, or turn sync_replication_slots off";

/// Selects the slots of users, without those that a subscription uses only to copy a table.
pub(super) fn of_users() -> String {
    format!("NOT temporary AND slot_name !~ '^({SLOT_PREFIX}.+_[0-9a-f]{{16}}|pg_[0-9]+_sync_[0-9_]+)$'")
}

fn are_local(instance: &Instance) -> bool {
    instance.option("slots") == Some("local")
}

/// The last result of [`Slots::step`], for the readiness verdict.
pub(super) fn problem(instance: &Instance) -> Option<String> {
    let why = Some(files::text(&instance.path(Entry::SlotsProblem))).filter(|text| !text.is_empty())?;
    processes::titled(instance, "walreceiver").map(|_| why)
}

/// Whether a user's slot is so new that a switchover could lose it.
pub(super) fn has_new(instance: &Instance) -> bool {
    let clock = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let is_of_user = |name: &str| ![SLOT_PREFIX, "pg_basebackup_"].iter().any(|prefix| name.starts_with(prefix));
    let slots = files::entries(&instance.data.join("pg_replslot")).filter(|path| is_of_user(files::name(path)));
    let mut births = slots.filter_map(|path| birth_time(&path));
    !are_local(instance) && births.any(|(birth, _)| birth.unsigned_abs().abs_diff(clock) < MIRRORED_AFTER)
}

/// Whether the primary is known to have no slots but those for the other nodes.
pub(super) fn has_only_own(instance: &Instance, cluster: &Cluster, copy: CopyId) -> bool {
    let Ok(slots) = files::list(&instance.data.join("pg_replslot")) else { return false };
    slots.iter().all(|path| cluster.peers.iter().any(|(node, _)| slot_name(node, copy) == files::name(path)))
}

/// Makes the slots of a former primary mirrors, and keeps only a standby's settings for slots.
pub(super) fn prepare_start(instance: &Instance) -> Result<(), String> {
    if Control::read(instance).is_some_and(Control::was_writable) {
        mirror::claim_all(instance)?;
    }
    files::remove(&instance.path(Entry::SlotsProblem))?;
    let path = instance.path(Entry::SlotsConfig);
    if files::text(&path) == FEEDBACK && !are_local(instance) { Ok(()) } else { files::remove(&path) }
}

/// The mirroring on one node.
#[derive(Default)]
pub(super) struct Slots {
    /// The primary reports that it has no slots of users.
    pub(super) primary_has_none: bool,
    task: Option<(Upstream, Job<Round>)>,
    due: Duration,
    next_restart: Duration,
    behind: Unchanged<Option<(String, Option<u64>)>>,
    warnings: Vec<Finding>,
}

impl Slots {
    /// A step of a standby that streams from `primary`. Returns why slots would not survive a failover.
    pub(super) fn step(
        &mut self,
        (instance, postmaster): (&Instance, &Postmaster),
        primary: &Upstream,
    ) -> Vec<Finding> {
        self.task.take_if(|(source, _)| source != primary);
        if let Some(result) = self.task.as_ref().and_then(|(_, task)| task.result(Duration::ZERO)) {
            (self.task, self.due) = (None, now() + INTERVAL);
            let found = result.and_then(|mut round| {
                let is_stuck = self.behind.age(round.behind.clone()) > SYNC_TIME;
                if let Some((name, _)) = round.behind.filter(|_| is_stuck) {
                    let text = format!("the replication slot {name} falls behind: {NOT_SYNCHRONIZED}");
                    round.warnings.push(mirror::warning(text).about(name));
                }
                round.warnings.truncate(MAX_SLOTS);
                self.install((instance, postmaster), &round.files).map(|()| round.warnings)
            });
            let failed = |why| vec![mirror::warning(format!("cannot mirror the replication slots: {why}"))];
            self.warnings = found.unwrap_or_else(failed);
            // On a full disk, the report still has it.
            let _ = files::replace_unsynced(
                &instance.path(Entry::SlotsProblem),
                self.warnings.first().map_or("", |first| first.detail.as_str()),
            );
        }
        if self.task.is_none() && now() >= self.due && !are_local(instance) && self.needs_round(instance) {
            let (instance, postmaster, source) = (instance.clone(), postmaster.clone(), primary.clone());
            self.task = Some((primary.clone(), Job::start(move || mirror::round(&instance, &postmaster, &source))));
        }
        self.warnings.clone()
    }

    /// A round starts psql and logs in to the primary, so there is none without slots or mirrors. The first round clears the
    /// problem that an earlier helper has recorded.
    fn needs_round(&self, instance: &Instance) -> bool {
        if !self.primary_has_none || self.due.is_zero() || !self.warnings.is_empty() {
            return true;
        }
        !files::read_text(&instance.path(Entry::Slots)).is_ok_and(|mirrors| mirrors.is_empty())
    }

    /// The server loads slots only when it starts.
    fn install(&mut self, (instance, postmaster): (&Instance, &Postmaster), new: &[SlotFile]) -> Result<(), String> {
        let may_restart = now() >= self.next_restart;
        for file in new.iter().filter(|_| may_restart) {
            file.install(instance)?;
            (self.next_restart, self.due) = (now() + RESTART_INTERVAL, now());
            postmaster.shut_down();
        }
        Ok(())
    }
}

/// Keeps logical slots with the `failover` option from sending changes that an in-sync standby lacks.
pub(super) fn wait_for_standbys(
    (instance, postmaster): (&Instance, &Postmaster),
    own: CopyId,
    members: &[Member],
) -> Result<(), String> {
    if instance.major() < Some(FAILOVER_MAJOR) || are_local(instance) {
        return Ok(());
    }
    // Some releases reject the whole list if one slot is missing.
    let exists = |name: &String| instance.data.join("pg_replslot").join(name).exists();
    let names: Vec<_> = members.iter().map(|member| slot_name(&member.node, own)).filter(exists).collect();
    let line = format!("synchronized_standby_slots = '{}'\n", names.join(","));
    if files::replace_unsynced(&instance.path(Entry::SlotsConfig), &line)? {
        postmaster.reload();
    }
    Ok(())
}

/// Leaves a gap of at least one segment after a promotion. A logical consumer may have received WAL that this copy never
/// did. It resumes after that position, and would silently skip new commits before it.
pub(super) fn skip_lost_positions(connection: &mut Connection) -> Result<(), String> {
    connection.query(
        "SELECT pg_switch_wal(), pg_logical_emit_message(false, 'hastmon', ''), pg_switch_wal()
         WHERE EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'logical')",
    )?;
    Ok(())
}

/// Names each slot that has lost WAL, or that nobody reads although it holds more WAL than the server normally keeps.
pub(super) fn neglected(connection: &mut Connection) -> Result<Vec<Finding>, String> {
    let found = connection.routine(&format!(
        "SELECT slot_name, wal_status, format('SELECT pg_drop_replication_slot(%L)', slot_name)
         FROM pg_replication_slots WHERE {}
            AND (wal_status IN ('lost', 'unreserved') OR (wal_status = 'extended' AND NOT active))
         ORDER BY slot_name LIMIT {MAX_SLOTS}",
        of_users()
    ))?;
    let warning = |[name, status, drop]: [String; 3]| {
        let (problem, advice) = match status.as_str() {
            "lost" => ("is invalid, perhaps because the disk was nearly full", "Drop it on that server:"),
            "unreserved" => {
                ("is about to lose WAL", "Start its consumer, make room for WAL, or drop it on that server:")
            }
            _ => ("holds more WAL than max_wal_size", "Start its consumer, or drop it on that server:"),
        };
        Finding::of_copy(Topic::Slot, "a replication slot is neglected")
            .because(format!("the replication slot {name} {problem}"))
            .about(name)
            // The command names the slot, so it is not public.
            .advise(advice.to_owned(), Some(drop))
    };
    Ok(found.into_iter().flat_map(<[String; 3]>::try_from).map(warning).collect())
}

/// The names of the users' slots.
pub(super) fn names(connection: &mut Connection) -> Result<Vec<String>, QueryError> {
    Ok(connection.query(&format!("SELECT slot_name FROM pg_replication_slots WHERE {}", of_users()))?.concat())
}

/// The logical slots whose consumers do not wait for standbys.
pub(super) fn names_without_wait(connection: &mut Connection) -> Result<Vec<String>, QueryError> {
    let condition = "slot_type = 'logical' AND NOT to_jsonb(s) @> '{\"failover\": true}'";
    let sql = format!("SELECT slot_name FROM pg_replication_slots s WHERE {} AND {condition}", of_users());
    Ok(connection.query(&sql)?.concat())
}

/// The warnings of `check`, given the results of [`names`] and [`names_without_wait`].
pub(super) fn warnings(instance: &Instance, all: &[String], without_wait: &[String]) -> Vec<String> {
    let (mut found, names) = (Vec::new(), all.join(", "));
    if are_local(instance) {
        found.extend(all.first().map(|_| format!("with slots=local, replication slots ({names}) do not fail over")));
    } else if !without_wait.is_empty() {
        found.push(format!(
            "the consumer of a logical slot ({}) can get ahead of the standbys, and then differs after a crash: to \
             prevent that, use PostgreSQL {FAILOVER_MAJOR} or later and the slot's option failover",
            without_wait.join(", ")
        ));
    }
    found
}

/// The WAL senders of others than hastmon's standbys. A shutdown waits for each, even if its client has stopped reading.
pub(super) struct Consumers {
    pids: Vec<i32>,
    since: Duration,
}

impl Consumers {
    /// Call this just before the shutdown.
    pub(super) fn find(instance: &Instance, postmaster: &Postmaster) -> Self {
        // The standbys of a server that is being taken over may have no slot, so they must get all WAL now.
        let which = if postmaster.is_foreign { "datid IS NOT NULL".to_owned() } else { format!("usename <> '{ROLE}'") };
        let sql = format!("SELECT pid FROM pg_stat_activity WHERE backend_type = 'walsender' AND {which}");
        let rows = Connection::open(instance, postmaster).and_then(|mut connection| connection.query(&sql));
        Self { pids: rows.unwrap_or_default().iter().flatten().flat_map(|pid| pid.parse()).collect(), since: now() }
    }

    /// Ends those that have had their time.
    pub(super) fn end_late(&mut self, instance: &Instance) {
        if now() > self.since + if are_local(instance) { LOCAL_CONSUMER_GRACE } else { CONSUMER_GRACE } {
            processes::signal(&processes::among(instance, &std::mem::take(&mut self.pids)), Signal::TERM);
        }
    }
}
