//! Counts the transactions of clients in a part of the WAL. The layouts are those of `xlogrecord.h`, `xact.h`,
//! `message.h` and `standbydefs.h`.
//!
//! A change of a table takes effect only with a commit record, so those are counted. Two kinds of commit are left out:
//! hastmon's own, which it marks with a message, and that of an `ANALYZE`, which autovacuum runs on an idle server too.

use std::collections::HashMap;
use std::rc::Rc;

use hastmon_part::server::write_counter::MAX_COUNTED_BYTES;
use hastmon_replica::ClientWrites;

use super::instance::Instance;
use super::local_wal::LocalWal;
use super::records::{Records, field};
use super::wal::PAGE_BYTES;

/// Marks a transaction as hastmon's own. Alone, it is a commit that writes WAL and changes no data.
pub(super) const OWN_TRANSACTION: &str = "SELECT pg_logical_emit_message(true, 'hastmon', '')";
/// The prefix and the empty content of that message.
const OWN_MESSAGE: &[u8] = b"hastmon\0";

/// Resource managers.
const XLOG: u8 = 0;
const TRANSACTION: u8 = 1;
const STANDBY: u8 = 8;
const HEAP2: u8 = 9;
const HEAP: u8 = 10;
const MESSAGE: u8 = 21;
/// The other managers whose records change nothing that a client sees without a commit: storage, commit log, multixacts,
/// relation map, the kinds of index, and commit times. Sequences, databases and extensions are not among them.
const TRANSACTIONAL: [u8; 11] = [2, 3, 6, 7, 11, 12, 13, 14, 16, 17, 18];
/// The bits of a record's kind, and the kinds of the managers `TRANSACTION`, `STANDBY` and `HEAP`.
const KIND: u8 = 0x70;
const COMMIT: u8 = 0x00;
const PREPARE: u8 = 0x10;
const ABORT: u8 = 0x20;
const COMMIT_PREPARED: u8 = 0x30;
const ABORT_PREPARED: u8 = 0x40;
const RUNNING_TRANSACTIONS: u8 = 0x10;
const UPDATE_IN_PLACE: u8 = 0x70;
/// A commit record has flags. Two of them say that it has subtransactions, and that it drops files.
const HAS_FLAGS: u8 = 0x80;
const HAS_SUBTRANSACTIONS_OR_FILES: u32 = 0b110;
/// The files of `pg_statistic`, its index, its TOAST table and the index of that. No other relation ever has them.
const STATISTICS: [u32; 4] = [2619, 2696, 2840, 2841];
/// The start of the year 2000, from which PostgreSQL counts microseconds, in seconds since 1970.
const EPOCH: u64 = 946_684_800;
/// The most open transactions that are tracked. Subtransactions never end in the WAL.
const MAX_OPEN: usize = 100_000;

/// Completes `writes` from the WAL. Blocks.
pub(super) fn count(instance: &Instance, writes: ClientWrites) -> Result<ClientWrites, String> {
    let wal = LocalWal::find(instance);
    let (history, mut page) = (wal.history(writes.until)?, None::<(u64, Rc<[u8]>)>);
    let mut read = |at: u64| {
        if page.as_ref().is_none_or(|page| page.0 != at) {
            page = Some((at, wal.bytes(&history, (at, PAGE_BYTES)).ok()??.into()));
        }
        page.as_ref().map(|page| Rc::clone(&page.1))
    };
    let mut tally = Tally::new(writes, instance.major().ok_or("the version of the data is unknown")?);
    let mut records = Records::new(writes.after, wal.segment_size);
    let limit = writes.until.offset.min(writes.after.saturating_add(MAX_COUNTED_BYTES));
    while records.end < limit && records.advance(&mut read).is_some() {
        tally.add(&records.head);
    }
    Ok(tally.finish(records.end >= writes.until.offset))
}

/// The first block of a record, or else the beginning of its main data.
#[derive(Clone, Copy)]
enum Content<'a> {
    /// The number of the relation's file.
    Block(u32),
    Data(&'a [u8]),
}

impl<'a> Content<'a> {
    /// `body` follows the record's header.
    fn parse(mut body: &'a [u8], major: u32) -> Option<Self> {
        const HAS_IMAGE: u8 = 0x10;
        const HAS_HOLE: u8 = 1;
        let is_compressed = if major >= 15 { 0x1C } else { 0x02 };
        loop {
            body = match *body {
                [255, _, ref data @ ..] | [254, _, _, _, _, ref data @ ..] => return Some(Self::Data(data)),
                // The replication origin, and the ID of the top transaction.
                [253, _, _, ref rest @ ..] | [252, _, _, _, _, ref rest @ ..] => rest,
                [..=32, flags, _, _, ref rest @ ..] => {
                    let image = match rest.get(4) {
                        _ if flags & HAS_IMAGE == 0 => 0,
                        Some(image) if image & HAS_HOLE != 0 && image & is_compressed != 0 => 7,
                        _ => 5,
                    };
                    // The tablespace and the database come first.
                    return Some(Self::Block(u32::from_ne_bytes(field(rest, image + 8)?)));
                }
                _ => return None,
            };
        }
    }
}

/// What the records of an open transaction have shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Author {
    Hastmon,
    Analyze,
    Client,
}

/// Classifies records in their order. No I/O.
struct Tally {
    writes: ClientWrites,
    major: u32,
    open: HashMap<u32, Author>,
    /// All records of the transactions from this ID on have been seen.
    first_whole: Option<u32>,
    /// A change was seen that needs no commit, such as that of a sequence.
    has_other_change: bool,
}

impl Tally {
    fn new(writes: ClientWrites, major: u32) -> Self {
        Self { writes, major, open: HashMap::new(), first_whole: None, has_other_change: false }
    }

    /// `head` is the beginning of a valid record.
    fn add(&mut self, head: &[u8]) {
        let Some((&[_, _, _, _, x0, x1, x2, x3, .., info, manager, _, _, _, _, _, _], body)) =
            head.split_first_chunk::<24>()
        else {
            self.has_other_change = true;
            return;
        };
        let (id, content) = (u32::from_ne_bytes([x0, x1, x2, x3]), Content::parse(body, self.major));
        let data = if let Some(Content::Data(data)) = content { data } else { &[] };
        match (manager, info & KIND) {
            (TRANSACTION, COMMIT) => self.add_commit(id, info, data),
            (TRANSACTION, PREPARE) => self.add_transaction(data.get(16..).unwrap_or_default()),
            (TRANSACTION, COMMIT_PREPARED | ABORT_PREPARED) => self.add_transaction(data),
            (TRANSACTION, ABORT) => _ = self.open.remove(&id),
            (STANDBY, RUNNING_TRANSACTIONS) => {
                self.first_whole = self.first_whole.or(field(data, 12).map(u32::from_ne_bytes));
            }
            // Invalidations, images for hint bits, locks, and the sizes of tables in `pg_class`.
            (TRANSACTION | STANDBY, _) | (HEAP, UPDATE_IN_PLACE) => {}
            (XLOG, _) if info & 0xF0 == 0xA0 => {}
            // The database, a flag and two lengths come first.
            (MESSAGE, _) if data.get(8 + 2 * size_of::<usize>()..) == Some(OWN_MESSAGE) => {
                self.note(id, Author::Hastmon);
            }
            _ if [XLOG, HEAP2, HEAP].contains(&manager) || TRANSACTIONAL.contains(&manager) => {
                let is_statistic = matches!(content, Some(Content::Block(file)) if STATISTICS.contains(&file));
                // Any reader prunes pages. The inserts of `COPY` have the same manager.
                let is_pruning = manager == HEAP2 && info & KIND == 0x10;
                if !is_pruning {
                    self.note(id, if is_statistic { Author::Analyze } else { Author::Client });
                }
            }
            _ => {
                self.has_other_change = true;
                self.note(id, Author::Client);
            }
        }
    }

    fn note(&mut self, id: u32, author: Author) {
        if self.open.len() >= MAX_OPEN {
            (self.open, self.first_whole) = (HashMap::new(), None);
        }
        let known = self.open.entry(id).or_insert(author);
        if *known == Author::Analyze {
            *known = author;
        }
    }

    fn add_commit(&mut self, id: u32, info: u8, data: &[u8]) {
        let is_whole = self.first_whole.is_some_and(|first| id.wrapping_sub(first) < 1 << 31);
        let flags = if info & HAS_FLAGS == 0 { Some(0) } else { field(data, 8).map(u32::from_ne_bytes) };
        let is_simple = flags.is_some_and(|flags| flags & HAS_SUBTRANSACTIONS_OR_FILES == 0);
        match self.open.remove(&id) {
            Some(Author::Hastmon) => {}
            Some(Author::Analyze) if is_whole && is_simple => {}
            _ => self.add_transaction(data),
        }
    }

    /// `data` begins with the time.
    fn add_transaction(&mut self, data: &[u8]) {
        match field(data, 0).and_then(|time| u64::try_from(i64::from_ne_bytes(time)).ok()) {
            Some(microseconds) => self.writes.add(1, EPOCH + microseconds / 1_000_000),
            None => self.writes.count += 1,
        }
    }

    fn finish(self, is_at_end: bool) -> ClientWrites {
        if self.writes.count == 0 && self.has_other_change {
            return ClientWrites { count: 1, are_changes: true, is_complete: false, ..self.writes };
        }
        ClientWrites { is_complete: is_at_end, ..self.writes }
    }
}
