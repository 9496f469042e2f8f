//! Finds the transactions that a replica has acknowledged but not applied. The server would discard them at its next
//! `START SLAVE` (MDEV-4698), and after a restart it does not know where they begin.

use std::io;
use std::path::Path;

use super::gtid::History;
use super::instance::log_files;
use super::log_file::{Place, Reader, Transaction};

pub(super) const RELAY_LOG: &str = "hastmon-relay";

/// The complete transactions that are only in the relay log.
pub(super) struct Backlog {
    pub(super) begin: Place,
    pub(super) end: Place,
    pub(super) transactions: History,
}

/// Searches all relay logs. The replica has not acknowledged a transaction that is incomplete there.
pub(super) fn find_backlog(data: &Path, applied: &History) -> io::Result<Option<Backlog>> {
    let (mut backlog, mut reader) = (None, Reader::default());
    for name in log_files(data, RELAY_LOG)? {
        reader.read(data, &name, |Transaction { gtid, begin, end, .. }| {
            if !applied.has_passed(gtid) {
                let found =
                    backlog.get_or_insert(Backlog { begin, end: Place::default(), transactions: History::default() });
                found.end = end;
                found.transactions.add(gtid);
            }
        })?;
    }
    Ok(backlog)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_file::build::{head, transaction};

    #[test]
    fn backlog_omits_a_passed_empty_transaction_and_has_a_padded_one() {
        let data = tempfile::tempdir().unwrap();
        let log =
            [head(4, true), transaction(1, 5, false, 0), transaction(2, 6, false, 0), transaction(2, 7, false, 4100)];
        std::fs::write(data.path().join("hastmon-relay.000001"), log.concat()).unwrap();
        let backlog = find_backlog(data.path(), &History::parse("0-1-4,0-2-6").unwrap()).unwrap().unwrap();
        assert_eq!(backlog.transactions.to_string(), "0-2-7");
    }
}
