//! Compares this copy with the primary, to decide whether it can stream, or needs a rewind or a new clone.
//!
//! Timeline numbers are not enough. Two nodes that were promoted without seeing each other use the same number, and
//! neither PostgreSQL nor `pg_rewind` notices that. So the last WAL that both should share is compared too.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use hastmon_replica::{Position, Upstream};

use super::cluster::{conninfo, slot_name};
use super::files;
use super::instance::{Instance, output};
use super::torn_record::TornRecord;
use super::wal::{History, Span, parse_lsn, timeline_of};

/// How much WAL is compared. Each record has a checksum and the position of the one before it.
const COMPARED_BYTES: u64 = 8192;
/// `server_version_num` divided by this is the major version.
const VERSION_DIVISOR: u32 = 10_000;
/// Separates the values in the output of psql.
const SEPARATOR: &str = "\u{1f}";

/// How a copy is made to match the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Rewind,
    Clone,
}

/// The result of a comparison. It also shows that the primary can be reached and is ready to be copied.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// The rebuild that the copy needs, and why. `None` if it can stream.
    pub(super) need: Option<(Method, &'static str)>,
    /// The primary has finished a checkpoint on its timeline. Before that, `pg_rewind` succeeds and does nothing.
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
    timeline: u64,
    history: History,
    segment_size: u64,
}

/// Compares a copy that ends at `local`, or has no data, with the primary. It blocks while it waits for the network.
pub(super) fn compare(
    instance: &Instance,
    node: &str,
    primary: &Upstream,
    local: Option<Position>,
) -> Result<Comparison, String> {
    let sql = format!(
        "SELECT system_identifier, timeline_id, file, pg_current_wal_flush_lsn(), bytes_per_wal_segment,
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
    let log = RemoteLog { instance, primary, timeline, history, segment_size };
    Ok(Comparison {
        need: local.map_or(Ok(Some((Method::Clone, "it has no usable data"))), |local| log.need(local))?,
        can_rewind: checkpointed == timeline.to_string(),
        torn_record: local.and_then(|local| log.torn_record(local)),
        database: database.to_owned(),
        major: version / VERSION_DIVISOR,
        tablespaces: tablespaces.lines().map(PathBuf::from).filter(|path| path.is_absolute()).collect(),
    })
}

impl RemoteLog<'_> {
    fn need(&self, local: Position) -> Result<Option<(Method, &'static str)>, String> {
        const CONFLICT: Option<(Method, &str)> = Some((Method::Clone, "its timeline conflicts with the primary's"));
        let history = self.local_history(local);
        let Some(shared) = history.last_shared(&self.history) else { return Ok(CONFLICT) };
        let (start, length) = self.window(shared);
        let Some(theirs) = self.remote_bytes(start, length)? else {
            return Ok(Some((Method::Clone, "the primary no longer has the WAL that it needs")));
        };
        if self.local_bytes(&history, start, length).is_some_and(|ours| ours != theirs) {
            return Ok(CONFLICT);
        }
        Ok(if (shared.timeline, shared.end) == (local.generation, local.offset) {
            CONFLICT.filter(|_| self.awaits_other_timeline(local))
        } else if local.generation == self.timeline {
            CONFLICT
        } else {
            Some((Method::Rewind, "it has WAL that the primary lacks"))
        })
    }

    fn torn_record(&self, local: Position) -> Option<TornRecord> {
        let file = self
            .local_history(local)
            .segment_file(local.offset, self.segment_size)
            .filter(|_| self.history.forks_at(local))?;
        TornRecord::find(self.instance.data.join("pg_wal").join(file), local.offset, self.segment_size)
    }

    fn local_history(&self, last: Position) -> History {
        let file = self.instance.data.join(format!("pg_wal/{:08X}.history", last.generation));
        History::parse(&files::text(&file), last)
    }

    /// Whether the standby has fetched the history of an abandoned timeline, and would wait for its WAL for ever.
    fn awaits_other_timeline(&self, local: Position) -> bool {
        let known = files::entries(&self.instance.data.join("pg_wal"))
            .filter_map(|path| timeline_of(path.file_name()?.to_str()?.strip_suffix(".history")?));
        known.max().filter(|newest| *newest > local.generation).is_some_and(|generation| {
            let shared = self.local_history(Position { generation, offset: u64::MAX }).last_shared(&self.history);
            shared.is_none_or(|span| span.timeline != generation)
        })
    }

    /// The start and length of the bytes to compare, within one segment.
    fn window(&self, shared: Span) -> (u64, u64) {
        let segment = shared.end.saturating_sub(1) / self.segment_size * self.segment_size;
        let first = segment.max(shared.begin).min(shared.end);
        let length = (shared.end - first).min(COMPARED_BYTES);
        // A segment that was closed early ends in zeros.
        (if shared.end - segment == self.segment_size { first } else { shared.end - length }, length)
    }

    /// The primary's WAL in hexadecimal; `None` if it has been removed.
    fn remote_bytes(&self, start: u64, length: u64) -> Result<Option<String>, String> {
        let file = self.history.segment_file(start, self.segment_size).unwrap_or_default();
        let at = start % self.segment_size;
        let sql = format!("SELECT 'x' || encode(pg_read_binary_file('pg_wal/{file}', {at}, {length}, true), 'hex')");
        Ok(ask(self.instance, self.primary, &sql)?.strip_prefix('x').map(str::to_owned))
    }

    fn local_bytes(&self, history: &History, start: u64, length: u64) -> Option<String> {
        let path = self.instance.data.join("pg_wal").join(history.segment_file(start, self.segment_size)?);
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        File::open(path).ok()?.read_exact_at(&mut bytes, start % self.segment_size).ok()?;
        Some(format!("{:x}", bytes::Bytes::from(bytes)))
    }
}

/// Runs a query on the primary. psql does that with the same TLS and authentication as the server's own connection.
fn ask(instance: &Instance, primary: &Upstream, sql: &str) -> Result<String, String> {
    let mut psql = instance.tool("psql")?;
    psql.env("PGOPTIONS", "-c search_path=pg_catalog");
    psql.args(["-XAtw", "-F", SEPARATOR, "-d", &conninfo(instance, primary), "-c", sql]);
    output(&mut psql).map_err(|why| {
        format!("cannot query the server on {}: {}", primary.member.node, why.trim_start_matches("psql: error: "))
    })
}
