//! One round of mirroring on a standby. It blocks, so it runs in a thread.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use hastmon_replica::{Finding, Topic, Upstream};

use super::plan::{self, Change, Log, Slot};
use super::{FEEDBACK, NOT_SYNCHRONIZED, of_users};
use crate::cluster::SLOT_PREFIX;
use crate::compare::ask;
use crate::connection::Connection;
use crate::files;
use crate::instance::Instance;
use crate::local_wal::LocalWal;
use crate::processes::Postmaster;
use crate::side::Entry;
use crate::wal::parse_lsn;

/// The time limit of each statement. Advancing a logical slot reads all WAL since its oldest open transaction.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Round {
    pub(super) files: Vec<SlotFile>,
    pub(super) warnings: Vec<Finding>,
    /// The first mirror that PostgreSQL maintains and that is behind its slot, with its position.
    pub(super) behind: Option<(String, Option<u64>)>,
}

/// The state file of a logical slot of the primary.
pub(super) struct SlotFile {
    name: String,
    state: Vec<u8>,
    /// The standby does not start with more slots than this.
    max_slots: usize,
}

impl SlotFile {
    pub(super) fn install(&self, instance: &Instance) -> Result<(), String> {
        // The server removes directories with this extension when it starts.
        let path = directory(instance).join(&self.name);
        let staged = path.with_extension("tmp");
        if !path.exists() {
            if files::entries(&directory(instance)).count() >= self.max_slots {
                return Err(format!("there is no room for {}: raise max_replication_slots on this node", self.name));
            }
            fs::create_dir_all(&staged).map_err(files::cannot("create", &staged))?;
            files::replace(&staged.join("state"), &self.state)?;
            fs::rename(&staged, &path).map_err(files::cannot("create", &path))?;
        }
        let _ = writeln!(io::stderr(), "the standby restarts to load the logical replication slot {}", self.name);
        Ok(())
    }
}

fn directory(instance: &Instance) -> PathBuf {
    instance.data.join("pg_replslot")
}

/// Records all slots of a former primary as mirrors.
pub(super) fn claim_all(instance: &Instance) -> Result<(), String> {
    let names: String = files::entries(&directory(instance)).map(|path| files::name(&path).to_owned() + "\n").collect();
    files::replace_unsynced(&instance.path(Entry::Slots), &names).map(drop)
}

/// The query for all [`Slot`]s. Some columns exist only in later versions.
fn listing() -> String {
    format!(
        "SELECT coalesce(json_agg(slot), '[]') FROM (SELECT slot_name AS name, database,
            concat(plugin, two_phase, j->'failover') AS kind, restart_lsn - '0/0' AS restart,
            confirmed_flush_lsn - '0/0' AS confirmed, active AS is_active, xmin IS NOT NULL AS holds_rows,
            j @> '{{\"wal_status\": \"lost\"}}' AS is_lost, j @> '{{\"failover\": true}}' AS has_failover,
            j @> '{{\"synced\": true}}' AS is_synced
         FROM pg_replication_slots s, to_jsonb(s) j WHERE {}) slot",
        of_users()
    )
}

/// Names become paths and parts of queries.
fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn parse(json: &str) -> Result<Vec<Slot>, String> {
    serde_json::from_str(json).map_err(|error| format!("invalid list of slots: {error}"))
}

pub(super) fn round(instance: &Instance, postmaster: &Postmaster, primary: &Upstream) -> Result<Round, String> {
    let recorded = files::read_text(&instance.path(Entry::Slots))?;
    // Another server may answer at that address by now. Only this copy has slots with its ID.
    let sql = format!(
        "{} HAVING NOT pg_is_in_recovery() AND EXISTS (SELECT FROM pg_replication_slots WHERE slot_name ~ '^{SLOT_PREFIX}.+_{}$')",
        listing(),
        primary.member.copy
    );
    let mut sources = match ask(instance, primary, &sql).and_then(|json| parse(&json)) {
        Ok(sources) if !sources.is_empty() || !recorded.is_empty() => sources,
        Err(why) if !recorded.is_empty() => return Err(why),
        _ => return Ok(Round::default()),
    };
    let mut connection =
        Connection::open_to_watch((instance, postmaster), None, false)?.with_timeout(STATEMENT_TIMEOUT);
    let [mirrors, replayed, is_native, delay] = connection.row(&format!(
        "SELECT ({}), pg_last_wal_replay_lsn(), current_setting('sync_replication_slots', true),
            current_setting('recovery_min_apply_delay') WHERE pg_is_in_recovery()",
        listing()
    ))?;
    // The feedback of a delayed standby would hold back vacuum for the whole delay.
    sources.retain(|_| delay == "0");
    let mirrors = parse(&mirrors)?;
    let known = mirrors.iter().filter(|slot| recorded.lines().any(|name| name == slot.name));
    let is_of_server = |slot: &Slot| is_native == "on" && slot.has_failover;
    let known = known.filter(|slot| !(is_of_server(slot) && slot.is_synced));
    let slots = sources.iter().chain(known).filter(|slot| is_name(&slot.name));
    let names: BTreeSet<_> = slots.map(|slot| slot.name.as_str()).collect();
    files::replace(&instance.path(Entry::Slots), names.iter().flat_map(|name| [name, "\n"]).collect::<String>())?;
    let feedback = if sources.iter().any(|slot| slot.database.is_some()) { FEEDBACK } else { "" };
    if files::replace_unsynced(&instance.path(Entry::SlotsConfig), feedback)? {
        postmaster.reload();
    }
    let oldest = LocalWal::find(instance).segments().map(|start| start.offset).min().unwrap_or_default();
    let log = Log { oldest, replayed: parse_lsn(&replayed).unwrap_or_default() };
    let mut work = Work { instance, postmaster, primary, connection, round: Round::default() };
    for name in names {
        let [source, mirror] = [&sources, &mirrors].map(|all| all.iter().find(|slot| slot.name == name));
        let change = match source.filter(|source| is_of_server(source)) {
            Some(source) => {
                let behind = mirror.filter(|mirror| mirror.position() < source.position());
                work.round.behind = work.round.behind.or(behind.map(|mirror| (name.to_owned(), mirror.position())));
                plan::next_for_server(source, mirror)
            }
            None => plan::next(source, mirror, log),
        };
        if let Err(why) = work.change(name, source, change) {
            let text = format!("the replication slot {name} would not survive a failover: {why}");
            work.round.warnings.push(warning(text).about(name));
        }
    }
    Ok(work.round)
}

pub(super) fn warning(text: String) -> Finding {
    Finding::of_copy(Topic::Slot, "a replication slot would not survive a failover").because(text)
}

struct Work<'a> {
    instance: &'a Instance,
    postmaster: &'a Postmaster,
    primary: &'a Upstream,
    connection: Connection,
    round: Round,
}

impl Work<'_> {
    /// Fails if the slot has no usable mirror afterwards.
    fn change(&mut self, name: &str, source: Option<&Slot>, change: Change) -> Result<(), String> {
        let call = match change {
            Change::Keep => return Ok(()),
            Change::AwaitConsumer => return Err("its consumer must first catch up with this node's oldest WAL".into()),
            Change::AwaitReplay => return Err("this node must first catch up with its consumer".into()),
            Change::AwaitServer => return Err(NOT_SYNCHRONIZED.into()),
            Change::Copy => return self.fetch(name).and(Err("this node has not loaded it yet".into())),
            Change::Drop => format!("pg_drop_replication_slot('{name}')"),
            Change::Create { reserves_wal } => format!("pg_create_physical_replication_slot('{name}', {reserves_wal})"),
            Change::Advance(to) => format!("pg_replication_slot_advance('{name}', '0/0'::pg_lsn + {to})"),
        };
        // A round may overlap a promotion.
        let sql = format!("SELECT {call} WHERE pg_is_in_recovery()");
        match source.and_then(|slot| slot.database.as_ref()).filter(|_| change != Change::Drop) {
            Some(database) => {
                let connection = Connection::open_database(self.instance, self.postmaster, database)?;
                connection.with_timeout(STATEMENT_TIMEOUT).query(&format!("SET log_min_messages = fatal; {sql}"))?
            }
            None => self.connection.query(&sql)?,
        };
        if change == Change::Drop {
            let why = if source.is_some() { "no longer matches the slot" } else { "does not exist" };
            let node = &self.primary.member.node;
            let _ = writeln!(io::stderr(), "dropped this node's replication slot {name}, which {why} on {node}");
        }
        Ok(())
    }

    fn fetch(&mut self, name: &str) -> Result<(), String> {
        // The server would not start again.
        if self.instance.configured("wal_level")? != "logical" {
            return Err("set wal_level = logical on this node".to_owned());
        }
        let max_slots = self.instance.configured("max_replication_slots")?.parse().unwrap_or_default();
        let sql = format!("SELECT encode(pg_read_binary_file('pg_replslot/{name}/state'), 'hex')");
        let hex = ask(self.instance, self.primary, &sql)?;
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
        let state = bytes.collect::<Option<Vec<_>>>().filter(|state| !state.is_empty()).ok_or("its file is invalid")?;
        self.round.files.push(SlotFile { name: name.to_owned(), state, max_slots });
        Ok(())
    }
}
