//! Finds out from the files what the binary log really contains. The server's own position can be wrong after a crash
//! recovery, and says nothing about a log that was closed or about a transaction that was skipped.

use std::io::{self, ErrorKind};
use std::path::Path;

use hastmon_sys::files;

use super::gtid::History;
use super::log_file::{Reader, mark_in_use};

pub(super) const INDEX: &str = "hastmon-bin.index";
/// The transactions that are not committed yet can begin in the file before the last one.
const UNCOMMITTED_FILES: usize = 2;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LogEnd {
    /// The history up to the last transaction in the files.
    pub(super) history: History,
    /// The number of the last recent transaction that a rollback cannot undo, or zero.
    pub(super) last_irreversible: u64,
    /// The last file is finished. Unless the server was shut down, it has then gone on without a log.
    pub(super) is_finished: bool,
}

/// The files of the log, newest first. A failed rotation can leave a further file behind, which the index does not list.
pub(super) fn listed_files(data: &Path) -> io::Result<Vec<String>> {
    let index = match files::read_text(&data.join(INDEX)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        index => index?,
    };
    let names = index.lines().rev().filter_map(|line| line.rsplit('/').next());
    Ok(names.filter(|name| data.join(name).is_file()).map(str::to_owned).collect())
}

pub(super) fn read(data: &Path) -> io::Result<LogEnd> {
    let (mut end, mut has_transactions) = (LogEnd::default(), false);
    for (age, name) in listed_files(data)?.iter().enumerate() {
        if has_transactions && age >= UNCOMMITTED_FILES {
            break;
        }
        let mut own = History::default();
        let outline = Reader::default().read(data, name, |transaction| {
            own.add(transaction.gtid);
            if !transaction.is_reversible {
                end.last_irreversible = end.last_irreversible.max(transaction.gtid.number);
            }
        })?;
        end.is_finished |= age == 0 && outline.is_finished;
        // The head of a later file only repeats the server's position.
        if !has_transactions {
            has_transactions = own != History::default();
            end.history = outline.earlier.joined(&own);
        }
    }
    Ok(end)
}

/// Makes the next server recover from a log that was closed before a crash. It would otherwise refuse to start if commits
/// were under way.
pub(super) fn reopen(data: &Path) -> io::Result<()> {
    listed_files(data)?.first().map_or(Ok(()), |name| mark_in_use(&data.join(name)))
}

/// The number of transactions in the log that follow the one with this number.
pub(super) fn count_after(data: &Path, number: u64) -> io::Result<u64> {
    let mut count = 0;
    for name in listed_files(data)? {
        let outline = Reader::default().read(data, &name, |found| count += u64::from(found.gtid.number > number))?;
        if outline.earlier.end() <= number {
            break;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_file::build::{head, rotation, transaction};

    fn log(contents: &[&[Vec<u8>]]) -> tempfile::TempDir {
        let (data, mut index) = (tempfile::tempdir().unwrap(), String::new());
        for (at, events) in contents.iter().enumerate() {
            let name = format!("./hastmon-bin.00000{at}");
            std::fs::write(data.path().join(&name), events.concat()).unwrap();
            index += &(name + "\n");
        }
        std::fs::write(data.path().join(INDEX), index).unwrap();
        data
    }

    #[test]
    fn end_is_the_last_transaction_whatever_later_files_claim() {
        let first = [head(4, false), transaction(1, 5, true, 0), transaction(1, 6, false, 0)];
        let data = log(&[&first, &[head(8, false)], &[head(8, true)]]);
        let history = History::parse("0-1-6").unwrap();
        assert_eq!(read(data.path()).unwrap(), LogEnd { history, last_irreversible: 5, is_finished: false });
        assert_eq!(read(log(&[&[head(4, false)], &[head(8, true)]]).path()).unwrap().history.end(), 4);
    }

    #[test]
    fn log_is_finished_if_no_listed_file_follows_a_closed_or_rotated_one() {
        for last in [vec![head(4, false)], vec![head(4, true), rotation()]] {
            let data = log(&[&last]);
            std::fs::write(data.path().join("hastmon-bin.000001"), head(4, true)).unwrap();
            assert!(read(data.path()).unwrap().is_finished);
        }
        assert!(!read(tempfile::tempdir().unwrap().path()).unwrap().is_finished);
    }

    #[test]
    fn transactions_are_counted_across_files() {
        let first = [head(4, false), transaction(1, 5, false, 0), transaction(1, 6, false, 0)];
        let data = log(&[&first, &[head(6, true), transaction(1, 8, false, 0)]]);
        assert_eq!([4, 5, 8].map(|number| count_after(data.path(), number).unwrap()), [3, 2, 0]);
    }
}
