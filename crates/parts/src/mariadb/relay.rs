//! Finds the transactions that a replica has acknowledged but not applied. The server would discard them at its next
//! `START SLAVE` (MDEV-4698), and after a restart it does not know where they begin.

use std::io::{self, BufReader, Read as _};
use std::path::Path;

use rustix::fs::OFlags;

use super::gtid::{Gtid, History};
use super::instance::log_files;
use crate::files;

pub(super) const RELAY_LOG: &str = "hastmon-relay";
/// The sizes of a file's magic number and of an event's header.
const MAGIC_BYTES: u8 = 4;
const HEADER_BYTES: u32 = 19;
/// The events that begin or end a transaction are shorter than this, except for statements such as `CREATE TABLE`.
const MAX_READ_BYTES: u32 = 4096;
/// Types of events.
const QUERY: u8 = 2;
const XID: u8 = 16;
const XA_PREPARE: u8 = 38;
const GTID: u8 = 162;
const COMPRESSED_QUERY: u8 = 165;
/// The flag of a transaction that consists of one statement without a commit.
const STANDALONE: u8 = 1;

/// A file and an offset.
pub(super) type Place = (String, u64);

/// The complete transactions that are only in the relay log.
pub(super) struct Backlog {
    pub(super) begin: Place,
    pub(super) end: Place,
    pub(super) transactions: History,
}

/// Searches all relay logs. A file ends at an incomplete event, which the replica has not acknowledged.
pub(super) fn find_backlog(data: &Path, applied: &History) -> io::Result<Option<Backlog>> {
    let (mut backlog, mut open) = (None, None);
    for name in log_files(data, RELAY_LOG)? {
        let file = files::open(&data.join(&name), OFlags::RDONLY)?;
        let (size, mut input, mut at) = (file.metadata()?.len(), BufReader::new(file), u64::from(MAGIC_BYTES));
        input.seek_relative(MAGIC_BYTES.into())?;
        while at + u64::from(HEADER_BYTES) <= size {
            let mut header = [0; HEADER_BYTES as usize];
            input.read_exact(&mut header)?;
            let [_, _, _, _, kind, s0, s1, s2, s3, l0, l1, l2, l3, ..] = header;
            let (server, length) = (u32::from_le_bytes([s0, s1, s2, s3]), u32::from_le_bytes([l0, l1, l2, l3]));
            let next = at + u64::from(length);
            let Some(rest) = length.checked_sub(HEADER_BYTES).filter(|_| next <= size) else { break };
            let mut body = Vec::new();
            // The GTID event of a very large transaction is padded.
            if rest <= MAX_READ_BYTES || kind == GTID {
                input.by_ref().take(rest.into()).read_to_end(&mut body)?;
            } else {
                input.seek_relative(rest.into())?;
            }
            if kind == GTID {
                open = parse_gtid(server, &body).map(|(gtid, is_standalone)| (gtid, is_standalone, (name.clone(), at)));
            } else if let Some((gtid, _, begin)) =
                open.take_if(|(_, is_standalone, _)| is_end(kind, &body, *is_standalone))
                && !applied.has_passed(gtid)
            {
                let found =
                    backlog.get_or_insert(Backlog { begin, end: Place::default(), transactions: History::default() });
                found.end = (name.clone(), next);
                found.transactions.add(gtid);
            }
            at = next;
        }
    }
    Ok(backlog)
}

fn parse_gtid(server: u32, body: &[u8]) -> Option<(Gtid, bool)> {
    let (number, rest) = body.split_first_chunk()?;
    let (domain, rest) = rest.split_first_chunk()?;
    let gtid = Gtid { domain: u32::from_le_bytes(*domain), number: u64::from_le_bytes(*number), server };
    Some((gtid, rest.first()? & STANDALONE != 0))
}

fn is_end(kind: u8, body: &[u8], is_standalone: bool) -> bool {
    let is_commit = |text: &[u8]| text.ends_with(b"\0COMMIT") || text.ends_with(b"\0ROLLBACK");
    match kind {
        XID | XA_PREPARE => true,
        QUERY | COMPRESSED_QUERY if is_standalone => true,
        // The checksum is optional.
        QUERY => is_commit(body) || body.split_last_chunk::<4>().is_some_and(|(text, _)| is_commit(text)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: u8, server: u32, body: &[u8]) -> Vec<u8> {
        let length = HEADER_BYTES + u32::try_from(body.len()).unwrap();
        [&[0, 0, 0, 0, kind][..], &server.to_le_bytes(), &length.to_le_bytes(), &[0; 6], body].concat()
    }

    fn transaction(server: u32, number: u64, padding: usize) -> Vec<u8> {
        let gtid = [&number.to_le_bytes()[..], &vec![0; 5 + padding]].concat();
        [event(GTID, server, &gtid), event(XID, server, &[0; 8])].concat()
    }

    #[test]
    fn backlog_omits_a_passed_empty_transaction_and_has_a_padded_one() {
        let data = tempfile::tempdir().unwrap();
        let log = [vec![0; MAGIC_BYTES.into()], transaction(1, 5, 0), transaction(2, 6, 0), transaction(2, 7, 4100)];
        std::fs::write(data.path().join("hastmon-relay.000001"), log.concat()).unwrap();
        let backlog = find_backlog(data.path(), &History::parse("0-1-4,0-2-6").unwrap()).unwrap().unwrap();
        assert_eq!(backlog.transactions.to_string(), "0-2-7");
    }
}
