//! Counts the transactions of clients in a part of the binary log.

use std::io;
use std::path::Path;

use hastmon_part::server::write_counter::MAX_COUNTED_BYTES;
use hastmon_replica::ClientWrites;

use super::log_end::listed_files;
use super::log_file::Reader;

/// Completes `writes` from the files. The count is complete only if they have a transaction for each number in its
/// range: writes from outside hastmon have a number, but no log. Blocks.
pub(super) fn count(data: &Path, mut writes: ClientWrites) -> io::Result<ClientWrites> {
    let (after, end) = (writes.after, writes.until.offset);
    let (mut found, mut bytes, mut has_other_domain) = (0, 0_u64, false);
    for name in listed_files(data)? {
        let outline = Reader::default().read(data, &name, |transaction| {
            let number = transaction.gtid.number;
            if transaction.gtid.domain != 0 {
                has_other_domain = true;
            } else if after < number && number <= end {
                found += 1;
                if !transaction.is_own {
                    writes.add(1, transaction.time.into());
                }
            }
        })?;
        bytes = bytes.saturating_add(data.join(&name).metadata()?.len());
        if outline.earlier.end() <= after || bytes >= MAX_COUNTED_BYTES {
            break;
        }
    }
    Ok(ClientWrites { is_complete: end.checked_sub(after) == Some(found) && !has_other_domain, ..writes })
}

#[cfg(test)]
mod tests {
    use hastmon_replica::Position;

    use super::*;
    use crate::log_end::INDEX;
    use crate::log_file::build::{change, head, transaction};

    #[test]
    fn only_changes_of_own_tables_are_left_out_and_a_gap_proves_nothing() {
        let data = tempfile::tempdir().unwrap();
        let (own, mixed) = (["hastmon.proof"], ["hastmon.proof", "shop.proof"]);
        let first = [head(4, false), change(5, &["hastmon.orders"]), change(6, &mixed), transaction(1, 7, false, 0)];
        let second = [head(7, true), change(8, &own), change(9, &["hastmon.notes"]), change(11, &own)];
        std::fs::write(data.path().join("1"), first.concat()).unwrap();
        std::fs::write(data.path().join("2"), second.concat()).unwrap();
        std::fs::write(data.path().join(INDEX), "./1\n./2\n").unwrap();
        let found = [(4, 9), (7, 9), (7, 11), (3, 9), (10, 12)].map(|(after, offset)| {
            let range = ClientWrites { after, until: Position { generation: 0, offset }, ..ClientWrites::default() };
            count(data.path(), range).map(|writes| (writes.count, writes.is_complete)).unwrap()
        });
        assert_eq!(found, [(3, true), (0, true), (0, false), (3, false), (0, false)]);
    }
}
