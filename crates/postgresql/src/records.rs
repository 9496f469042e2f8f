//! Finds the end of the WAL by checking its records as recovery does. No I/O. The layout is that of `xlogrecord.h` and
//! `xlog_internal.h`, and is the same in all supported versions.

use super::wal::PAGE_BYTES;

/// The sizes of a page's header, usually and at the start of a segment.
const SHORT_HEADER: u64 = 24;
const LONG_HEADER: u64 = 40;
/// Flags of a page: it continues a record; it replaces the lost continuation of a record.
const CONTINUES: u16 = 1;
const OVERWRITES: u16 = 8;
/// The size of a record's header, and the place of the checksum in it.
const RECORD_HEADER: usize = 24;
const CHECKSUM_AT: usize = 20;
/// The kind of record that ends its segment.
const SWITCH: u8 = 0x40;
/// Records begin at multiples of this.
const ALIGNMENT: u64 = 8;
/// How much of a record is kept. It covers the first block's header, and the fixed fields of the main data.
const HEAD_BYTES: usize = 96;

/// Reads records one after the other.
pub(super) struct Records {
    /// The end of the last valid record.
    pub(super) end: u64,
    /// Its start.
    pub(super) last: Option<u64>,
    /// Its first bytes.
    pub(super) head: Vec<u8>,
    segment_size: u64,
    crc_table: Vec<u32>,
}

pub(super) fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

impl Records {
    /// A record must begin at `start`.
    pub(super) fn new(start: u64, segment_size: u64) -> Self {
        /// The polynomial of CRC-32C.
        const POLYNOMIAL: u32 = 0x82F6_3B78;
        let entry = |byte: u32| (0..8).fold(byte, |sum, _| (sum >> 1) ^ ((sum & 1) * POLYNOMIAL));
        Self { end: start, last: None, head: Vec::new(), segment_size, crc_table: (0..256).map(entry).collect() }
    }

    /// Passes the next record; `None` if there is no valid one. `read` returns the page at an offset.
    pub(super) fn advance<P: AsRef<[u8]>>(&mut self, mut read: impl FnMut(u64) -> Option<P>) -> Option<()> {
        let (mut at, mut start, mut left, mut header, mut sum) = (self.end, None, 0, Vec::new(), u32::MAX);
        while start.is_none() || left > 0 {
            let begin = at - at % PAGE_BYTES;
            let page = read(begin).filter(|page| field(page.as_ref(), 8) == Some(begin.to_ne_bytes()))?;
            let flags = u16::from_ne_bytes(field(page.as_ref(), 2)?);
            if at == begin {
                start = start.filter(|_| flags & OVERWRITES == 0);
                (start.is_some() == (flags & CONTINUES != 0)).then_some(())?;
                at += if at.checked_rem(self.segment_size)? == 0 { LONG_HEADER } else { SHORT_HEADER };
            }
            let bytes = page.as_ref().get(usize::try_from(at - begin).ok()?..).filter(|rest| !rest.is_empty())?;
            if start.is_none() {
                left = usize::try_from(u32::from_ne_bytes(field(bytes, 0)?)).ok()?;
                (start, header, sum) = (Some(at), Vec::new(), u32::MAX);
            }
            let bytes = bytes.get(..left).unwrap_or(bytes);
            let (of_header, data) = bytes.split_at(bytes.len().min(RECORD_HEADER.saturating_sub(header.len())));
            header.extend(of_header);
            header.extend(data.iter().take(HEAD_BYTES.saturating_sub(header.len())));
            (sum, left, at) = (self.checksum(sum, data), left - bytes.len(), at + bytes.len() as u64);
        }
        let is_intact = (!self.checksum(sum, header.get(..CHECKSUM_AT)?)).to_ne_bytes() == field(&header, CHECKSUM_AT)?;
        (is_intact && self.last.is_none_or(|last| field(&header, 8) == Some(last.to_ne_bytes()))).then_some(())?;
        let [kind, manager] = field(&header, 16)?;
        let unit = if manager == 0 && kind & 0xF0 == SWITCH { self.segment_size } else { ALIGNMENT };
        (self.last, self.end, self.head) = (start, at.checked_next_multiple_of(unit)?, header);
        Some(())
    }

    /// Continues a CRC-32C, which the control file has too.
    pub(super) fn checksum(&self, sum: u32, bytes: &[u8]) -> u32 {
        let entry = |index: u8| self.crc_table.get(usize::from(index)).copied().unwrap_or_default();
        bytes.iter().fold(sum, |sum, byte| entry(sum.to_le_bytes()[0] ^ byte) ^ (sum >> 8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two pages, with a record of 40 bytes whose header lies on both.
    fn log() -> Vec<u8> {
        let (mut log, mut record, records) = (vec![0; 16384], [7; 40], Records::new(0, 0));
        record[..4].copy_from_slice(&40_u32.to_ne_bytes());
        let sum = !records.checksum(records.checksum(u32::MAX, &record[24..]), &record[..20]);
        record[20..24].copy_from_slice(&sum.to_ne_bytes());
        log[8184..8192].copy_from_slice(&record[..8]);
        log[8194..8196].copy_from_slice(&CONTINUES.to_ne_bytes());
        log[8200..8208].copy_from_slice(&8192_u64.to_ne_bytes());
        log[8216..8248].copy_from_slice(&record[8..]);
        log
    }

    #[test]
    fn only_a_whole_record_on_current_pages_counts() {
        assert_eq!(!Records::new(0, 0).checksum(u32::MAX, b"123456789"), 0xE306_9283);
        for (damaged, end) in [(0, 8248), (8247, 8184), (8201, 8184), (8186, 8184)] {
            let (mut log, mut records) = (log(), Records::new(8184, 1 << 20));
            log[damaged] ^= 1;
            while records.advance(|at| log.chunks(8192).nth(usize::try_from(at / PAGE_BYTES).unwrap())).is_some() {}
            assert_eq!(records.end, end, "{damaged}");
        }
    }
}
