//! Collects the facts from which `need` compares this copy with the primary.

use std::path::PathBuf;
use std::time::Duration;

use hastmon_replica::{Position, Relation, Upstream};
use hastmon_sys::program::now;

use super::archive::restore;
use super::cluster::{CONNECT_TIMEOUT, conninfo, slot_name};
use super::instance::{Instance, TOOL_TIMEOUT, output_within};
use super::local_wal::LocalWal;
use super::need::{self, CONFLICT, End, Logs, Need, SharedWal};
use super::torn_record::TornRecord;
use super::wal::{History, parse_lsn, timeline_of};

/// `server_version_num` divided by this is the major version.
const VERSION_DIVISOR: u32 = 10_000;
/// The limits for a login and for a whole query, after a slow attempt has failed. A dead host is noticed sooner.
const SLOW_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const SLOW_QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Separates the values in the output of psql.
const SEPARATOR: &str = "\u{1f}";

/// The result of a comparison. It also shows that the primary can be reached and is ready to be copied.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// The rebuild that the copy needs, and why. `None` if it can stream.
    pub(super) need: Option<Need>,
    pub(super) relation: Relation,
    /// The copy's end is exact, and both servers still had the WAL before the fork. Otherwise either may be farther away.
    pub(super) is_exact: bool,
    /// The primary has finished a checkpoint on its timeline. Before that, `pg_rewind` succeeds and does nothing.
    /// `pg_rewind` also needs an ordinary connection.
    pub(super) can_rewind: bool,
    pub(super) torn_record: Option<TornRecord>,
    pub(super) database: String,
    pub(super) major: u32,
    pub(super) tablespaces: Vec<PathBuf>,
}

/// The primary's log.
struct RemoteLog<'a> {
    instance: &'a Instance,
    primary: &'a Upstream,
    local: LocalWal,
    history: History,
    segment_size: u64,
}

/// Compares a copy that ends at `local`, if that is known, with the primary. It blocks while it waits for the network.
pub(super) fn compare(
    instance: &Instance,
    node: &str,
    primary: &Upstream,
    local: Option<End>,
) -> Result<Comparison, String> {
    let sql = format!(
        "SELECT system_identifier,
            CASE WHEN pg_backend_pid() NOT IN (SELECT pid FROM pg_stat_replication) THEN timeline_id END,
            file, pg_current_wal_flush_lsn(), bytes_per_wal_segment,
            encode(pg_read_binary_file('pg_wal/' || left(file, 8) || '.history', 0, 500000, true), 'escape'),
            (SELECT string_agg(pg_tablespace_location(oid), chr(10)) FROM pg_tablespace),
            current_setting('server_version_num')
         FROM pg_control_system(), pg_control_checkpoint(), pg_control_init(), pg_walfile_name(pg_current_wal_lsn()) file
         WHERE EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{}')",
        slot_name(node, primary.member.copy)
    );
    let (answer, name) = (ask(instance, primary, &sql)?, &primary.member.node);
    let values: Vec<&str> = answer.split(SEPARATOR).collect();
    let Ok([database, checkpointed, file, flushed, size, history, tablespaces, version]) =
        <[&str; 8]>::try_from(values)
    else {
        return Err(format!("waiting for {name} to create a replication slot for this node"));
    };
    let (Some(timeline), Some(offset), Ok(segment_size @ 1..), Ok(version)) =
        (timeline_of(file), parse_lsn(flushed), size.parse::<u64>(), version.parse::<u32>())
    else {
        return Err(format!("the server on {name} reports an invalid position or version"));
    };
    let history = History::parse(history, Position { generation: timeline, offset });
    let log = RemoteLog { instance, primary, local: LocalWal::new(instance, segment_size), history, segment_size };
    let (relation, need, is_exact) = local.map_or(Ok((Relation::Unknown, None, false)), |local| log.judge(local))?;
    Ok(Comparison {
        need,
        relation,
        is_exact,
        can_rewind: checkpointed == timeline.to_string(),
        torn_record: local.and_then(|local| log.torn_record(local.position)),
        database: database.to_owned(),
        major: version / VERSION_DIVISOR,
        tablespaces: tablespaces.lines().map(PathBuf::from).filter(|path| path.is_absolute()).collect(),
    })
}

impl RemoteLog<'_> {
    /// The relation, the rebuild that is needed, and [`Comparison::is_exact`].
    fn judge(&self, end: End) -> Result<(Relation, Option<Need>, bool), String> {
        let history = self.local.history(end.position)?;
        let Some(shared) = history.last_shared(&self.history) else {
            return Ok((Relation::Unknown, Some(CONFLICT), false));
        };
        let window = shared.window(self.segment_size);
        let ours = self.local.bytes(&history, window)?.map(|bytes| format!("{:x}", bytes::Bytes::from(bytes)));
        let wal = match (ours, self.remote_bytes(window)?) {
            (_, None) => SharedWal::RemovedOnPrimary,
            (None, _) => SharedWal::RemovedHere,
            (ours, theirs) if ours == theirs => SharedWal::Equal,
            _ => SharedWal::Different,
        };
        let awaits_other_timeline = self.awaits_other_timeline(end.position)?;
        let (relation, need) = need::judge(&Logs { end, primary: &self.history, shared, wal, awaits_other_timeline });
        let lacks_only_wal = relation.is_contained() && wal == SharedWal::RemovedOnPrimary && !awaits_other_timeline;
        if let Some(last) = self.history.spans().last().filter(|_| lacks_only_wal)
            && restore::admit_timelines(self.instance, last.timeline, |file| self.remote_text(file))?
        {
            return Err("looking in the archive for WAL that the primary no longer has".to_owned());
        }
        Ok((relation, need, end.is_exact && matches!(wal, SharedWal::Equal | SharedWal::Different)))
    }

    /// A history file of the primary; empty if it has none of this name.
    fn remote_text(&self, file: &str) -> Result<String, String> {
        let sql = format!("SELECT encode(pg_read_binary_file('pg_wal/{file}', 0, 500000, true), 'escape')");
        ask(self.instance, self.primary, &sql)
    }

    fn torn_record(&self, local: Position) -> Option<TornRecord> {
        let history = self.local.history(local).ok().filter(|_| self.history.forks_at(local))?;
        TornRecord::find(self.local.segment(&history, local.offset)?, local.offset, self.segment_size)
    }

    fn awaits_other_timeline(&self, local: Position) -> Result<bool, String> {
        let Some(generation) = self.local.newest_timeline().filter(|newest| *newest > local.generation) else {
            return Ok(false);
        };
        let shared = self.local.history(Position { generation, offset: u64::MAX })?.last_shared(&self.history);
        Ok(shared.is_none_or(|span| span.timeline != generation))
    }

    /// The primary's WAL in hexadecimal; `None` if it has been removed.
    fn remote_bytes(&self, (start, length): (u64, u64)) -> Result<Option<String>, String> {
        let file = self.history.segment_file(start, self.segment_size).unwrap_or_default();
        let at = start % self.segment_size;
        let sql = format!("SELECT 'x' || encode(pg_read_binary_file('pg_wal/{file}', {at}, {length}, true), 'hex')");
        Ok(ask(self.instance, self.primary, &sql)?.strip_prefix('x').map(str::to_owned))
    }
}

/// The size of those databases of the primary that the replication role may measure.
pub(super) fn database_bytes(instance: &Instance, primary: &Upstream) -> Option<u64> {
    let sql = "SELECT sum(pg_database_size(oid)) FROM pg_database WHERE has_database_privilege(oid, 'CONNECT')";
    ask(instance, primary, sql).ok()?.parse().ok()
}

/// Runs a query on the primary. psql does that with the same TLS and authentication as the server's own connection.
pub(super) fn ask(instance: &Instance, primary: &Upstream, sql: &str) -> Result<String, String> {
    // The version of the data may be damaged, and any psql will do.
    let program = instance.bin(instance.major()).or_else(|why| instance.bin(None).or(Err(why)))?.join("psql");
    let run = |more: &str, limit| {
        let mut psql = instance.account.command(&program);
        psql.env("PGOPTIONS", "-c search_path=pg_catalog");
        psql.args(["-XAtw", "-F", SEPARATOR, "-d", &(conninfo(instance, primary) + more), "-c", sql]);
        output_within(&mut psql, limit)
    };
    let began = now();
    let retry = |why| {
        if now() < began + CONNECT_TIMEOUT {
            // A WAL sender also answers queries when all ordinary connections are in use.
            return run(" replication=database", TOOL_TIMEOUT).or(Err(why));
        }
        // The limits may have ended the first attempt, and would end each further one.
        let slow = format!(" connect_timeout={}", SLOW_CONNECT_TIMEOUT.as_secs());
        run(&slow, SLOW_QUERY_TIMEOUT)
            .or_else(|_| run(&(slow + " replication=database"), SLOW_QUERY_TIMEOUT))
            .or(Err(why))
    };
    run("", TOOL_TIMEOUT).or_else(retry).map_err(|why| {
        format!("cannot query the server on {}: {}", primary.member.node, why.trim_start_matches("psql: error: "))
    })
}
