//! Reads the transactions in the files of a binary log or a relay log, without a server.

use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use hastmon_sys::files;
use rustix::fs::OFlags;

use super::gtid::{Gtid, History};

/// The sizes of a file's magic number and of an event's header.
const MAGIC_BYTES: u8 = 4;
const HEADER_BYTES: u32 = 19;
/// The events that begin or end a transaction are shorter than this, except for statements such as `CREATE TABLE`.
const MAX_READ_BYTES: u32 = 4096;
/// Types of events.
const QUERY: u8 = 2;
const ROTATE: u8 = 4;
const FORMAT: u8 = 15;
const XID: u8 = 16;
const TABLE_MAP: u8 = 19;
const XA_PREPARE: u8 = 38;
const GTID: u8 = 162;
const GTID_LIST: u8 = 163;
const COMPRESSED_QUERY: u8 = 165;
/// The events with rows of a mapped table: plain and compressed, in two versions. The last is the statement's text.
const ROWS: [u8; 13] = [23, 24, 25, 30, 31, 32, 166, 167, 168, 169, 170, 171, 160];
/// The database and the name of hastmon's own tables, as in a table map.
const OWN_TABLES: [&[u8]; 2] = [b"\x07hastmon\0\x05proof\0", b"\x07hastmon\0\x05notes\0"];
/// The flags of a transaction: it is one statement without a commit; it can be rolled back; it changes a definition.
const STANDALONE: u8 = 1;
const TRANSACTIONAL: u8 = 4;
const DDL: u8 = 32;
/// The flag of a file that the server has not closed.
const IN_USE: u8 = 1;

/// A file and an offset.
pub(super) type Place = (String, u64);

/// A complete transaction.
pub(super) struct Transaction {
    pub(super) gtid: Gtid,
    pub(super) begin: Place,
    pub(super) end: Place,
    /// A rollback undoes all its effects.
    pub(super) is_reversible: bool,
    /// It changes rows of hastmon's own tables, and nothing else.
    pub(super) is_own: bool,
    /// When its last statement began, in seconds since 1970.
    pub(super) time: u32,
}

/// The facts about one file, apart from its transactions.
#[derive(Default)]
pub(super) struct Outline {
    /// For a binary log: the history before this file.
    pub(super) earlier: History,
    /// The server has closed the file, or has begun to replace it with the next.
    pub(super) is_finished: bool,
}

/// Reads files in their order. A transaction can span several files of a relay log.
#[derive(Default)]
pub(super) struct Reader {
    /// The transaction that has begun, with its flags.
    open: Option<(Gtid, u8, Place)>,
    /// Whether all its events concern hastmon's own tables. `None` before the first.
    is_own: Option<bool>,
}

impl Reader {
    /// Passes each transaction that ends in this file to `visit`. A file ends at an incomplete event.
    pub(super) fn read(&mut self, data: &Path, name: &str, mut visit: impl FnMut(Transaction)) -> io::Result<Outline> {
        let file = files::open(&data.join(name), OFlags::RDONLY)?;
        let (size, mut input, mut at) = (file.metadata()?.len(), BufReader::new(file), u64::from(MAGIC_BYTES));
        input.seek_relative(MAGIC_BYTES.into())?;
        let mut outline = Outline::default();
        while at + u64::from(HEADER_BYTES) <= size {
            let mut header = [0; HEADER_BYTES as usize];
            input.read_exact(&mut header)?;
            let [t0, t1, t2, t3, kind, s0, s1, s2, s3, l0, l1, l2, l3, .., file_flags, _] = header;
            let (server, length) = (u32::from_le_bytes([s0, s1, s2, s3]), u32::from_le_bytes([l0, l1, l2, l3]));
            let next = at + u64::from(length);
            let Some(rest) = length.checked_sub(HEADER_BYTES).filter(|_| next <= size) else { break };
            let mut body = Vec::new();
            // The GTID event of a very large transaction is padded.
            if rest <= MAX_READ_BYTES || [GTID, GTID_LIST].contains(&kind) {
                input.by_ref().take(rest.into()).read_to_end(&mut body)?;
            } else {
                input.seek_relative(rest.into())?;
            }
            match kind {
                FORMAT => outline.is_finished = file_flags & IN_USE == 0,
                ROTATE => outline.is_finished = true,
                GTID_LIST => outline.earlier = parse_gtid_list(&body).unwrap_or_default(),
                GTID => {
                    self.open = parse_gtid(server, &body).map(|(gtid, flags)| (gtid, flags, (name.to_owned(), at)));
                    self.is_own = None;
                }
                _ => {
                    if kind != XID && !ROWS.contains(&kind) {
                        self.is_own = Some(self.is_own != Some(false) && kind == TABLE_MAP && is_own_table(&body));
                    }
                    if let Some((gtid, flags, begin)) = self.open.take_if(|(_, flags, _)| is_end(kind, &body, *flags)) {
                        let is_reversible = flags & (TRANSACTIONAL | DDL) == TRANSACTIONAL;
                        let (is_own, time) = (self.is_own == Some(true), u32::from_le_bytes([t0, t1, t2, t3]));
                        visit(Transaction { gtid, begin, end: (name.to_owned(), next), is_reversible, is_own, time });
                    }
                }
            }
            at = next;
        }
        Ok(outline)
    }
}

/// Marks a file as not closed. The checksum of its first event ignores that flag.
pub(super) fn mark_in_use(path: &Path) -> io::Result<()> {
    let (file, mut flags) = (files::open(path, OFlags::RDWR)?, [0]);
    let at = u64::from(MAGIC_BYTES) + u64::from(HEADER_BYTES) - 2;
    file.read_exact_at(&mut flags, at)?;
    file.write_all_at(&flags.map(|byte| byte | IN_USE), at)?;
    file.sync_data()
}

fn parse_gtid(server: u32, body: &[u8]) -> Option<(Gtid, u8)> {
    let (number, rest) = body.split_first_chunk()?;
    let (domain, rest) = rest.split_first_chunk()?;
    let gtid = Gtid { domain: u32::from_le_bytes(*domain), number: u64::from_le_bytes(*number), server };
    Some((gtid, *rest.first()?))
}

fn parse_gtid_list(body: &[u8]) -> Option<History> {
    /// The other bits of the first field are flags.
    const COUNT_MASK: u32 = (1 << 28) - 1;
    let (count, mut rest) = body.split_first_chunk()?;
    let mut history = History::default();
    for _ in 0..u32::from_le_bytes(*count) & COUNT_MASK {
        let (domain, after_domain) = rest.split_first_chunk()?;
        let (server, after_server) = after_domain.split_first_chunk()?;
        let (number, after_number) = after_server.split_first_chunk()?;
        let [domain, server] = [*domain, *server].map(u32::from_le_bytes);
        history.add(Gtid { domain, server, number: u64::from_le_bytes(*number) });
        rest = after_number;
    }
    Some(history)
}

/// The names follow the table's number and its flags.
fn is_own_table(map: &[u8]) -> bool {
    map.get(8..).is_some_and(|names| OWN_TABLES.iter().any(|own| names.starts_with(own)))
}

fn is_end(kind: u8, body: &[u8], flags: u8) -> bool {
    let is_commit = |text: &[u8]| text.ends_with(b"\0COMMIT") || text.ends_with(b"\0ROLLBACK");
    match kind {
        XID | XA_PREPARE => true,
        QUERY | COMPRESSED_QUERY if flags & STANDALONE != 0 => true,
        // The checksum is optional.
        QUERY => is_commit(body) || body.split_last_chunk::<4>().is_some_and(|(text, _)| is_commit(text)),
        _ => false,
    }
}

/// Builds files for tests.
#[cfg(test)]
pub(super) mod build {
    use super::*;

    fn event(kind: u8, server: u32, flags: u8, body: &[u8]) -> Vec<u8> {
        let length = HEADER_BYTES + u32::try_from(body.len()).unwrap();
        [&[0, 0, 0, 0, kind][..], &server.to_le_bytes(), &length.to_le_bytes(), &[0, 0, 0, 0, flags, 0], body].concat()
    }

    /// The beginning of a file that follows transaction `number` of server 1.
    pub(crate) fn head(number: u64, is_in_use: bool) -> Vec<u8> {
        let list = [[1, 0, 1].map(u32::to_le_bytes).concat(), number.to_le_bytes().to_vec()].concat();
        [vec![0; MAGIC_BYTES.into()], event(FORMAT, 1, is_in_use.into(), &[]), event(GTID_LIST, 1, 0, &list)].concat()
    }

    pub(crate) fn transaction(server: u32, number: u64, is_ddl: bool, padding: usize) -> Vec<u8> {
        let flags = TRANSACTIONAL | if is_ddl { DDL } else { 0 };
        let gtid = [&number.to_le_bytes()[..], &[0, 0, 0, 0, flags], &vec![0; padding]].concat();
        [event(GTID, server, 0, &gtid), event(XID, server, 0, &[0; 8])].concat()
    }

    /// A transaction of server 1 that changes rows of these tables.
    pub(crate) fn change(number: u64, tables: &[&str]) -> Vec<u8> {
        let mut events = event(GTID, 1, 0, &[&number.to_le_bytes()[..], &[0, 0, 0, 0, TRANSACTIONAL]].concat());
        for table in tables {
            let names =
                table.split('.').map(|name| [&[u8::try_from(name.len()).unwrap()], name.as_bytes(), &[0]].concat());
            let map: Vec<u8> = [0; 8].into_iter().chain(names.flatten()).collect();
            events.extend([event(TABLE_MAP, 1, 0, &map), event(24, 1, 0, &[])].concat());
        }
        [events, event(XID, 1, 0, &[0; 8])].concat()
    }

    pub(crate) fn rotation() -> Vec<u8> {
        event(ROTATE, 1, 0, &[])
    }
}
