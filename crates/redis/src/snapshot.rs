//! Reads the header of a snapshot. A server with an append-only file does not load its snapshot, but only the snapshot
//! records the data's place in the replication stream. No I/O.

use std::collections::BTreeMap;

/// The bytes that contain the header. It has about ten short fields.
pub(super) const HEADER_BYTES: usize = 1024;
/// The length of the format's name and version, such as `REDIS0010`.
const MAGIC_BYTES: usize = 9;
const FIELD: u8 = 0xfa;
const DATABASE_SIZE: u8 = 0xfb;
const DATABASE: u8 = 0xfe;

/// The header of a snapshot that a replicating server has written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Combines the replication ID and the offset. Two snapshots with the same value have the same data.
    pub(super) place: u64,
    /// When the save began, in seconds since 1970.
    pub(super) created: u64,
    /// The first database that has keys.
    pub(super) database: u64,
    /// The number of keys in that database.
    pub(super) keys: u64,
}

impl Header {
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let (fields, database, keys) = read_start(bytes)?;
        let number = |name: &str| fields.get(name)?.parse::<u64>().ok();
        let id = u64::from_str_radix(fields.get("repl-id")?.get(..16)?, 16).ok()?;
        Some(Self { place: id.wrapping_add(number("repl-offset")?), created: number("ctime")?, database, keys })
    }
}

/// Returns the fields, the first database that has keys, and the number of its keys.
fn read_start(bytes: &[u8]) -> Option<(BTreeMap<String, String>, u64, u64)> {
    let (mut rest, mut fields) = (bytes.get(MAGIC_BYTES..)?, BTreeMap::new());
    while let Some(field) = rest.strip_prefix(&[FIELD]) {
        rest = field;
        fields.insert(string(&mut rest)?, string(&mut rest)?);
    }
    rest = rest.strip_prefix(&[DATABASE])?;
    let database = length(&mut rest)?;
    Some((fields, database, length(&mut rest.strip_prefix(&[DATABASE_SIZE])?)?))
}

/// Whether a snapshot has keys, and is from a server that has never replicated.
pub(super) fn has_unshared_keys(bytes: &[u8]) -> bool {
    read_start(bytes).is_some_and(|(fields, ..)| !fields.contains_key("repl-id"))
}

fn number<'a>(high: u8, lower: impl Iterator<Item = &'a u8>) -> u64 {
    lower.fold(high.into(), |number, byte| number << 8 | u64::from(*byte))
}

fn length(rest: &mut &[u8]) -> Option<u64> {
    let (high, count) = match *rest.split_off_first()? {
        first @ ..0x80 => (first & 0x3f, usize::from(first >> 6)),
        0x80 => (0, 4),
        _ => return None,
    };
    Some(number(high, rest.split_off(..count)?.iter()))
}

/// A string that is a small number is stored as 1, 2 or 4 bytes, the lowest first.
fn string(rest: &mut &[u8]) -> Option<String> {
    if let Some((first @ 0xc0..=0xc2, after)) = rest.split_first() {
        *rest = after;
        return Some(number(0, rest.split_off(..1_usize << (first & 3))?.iter().rev()).to_string());
    }
    let count = usize::try_from(length(rest)?).ok()?;
    Some(String::from_utf8_lossy(rest.split_off(..count)?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_header_with_a_replication_id_is_read() {
        let (time, id) = (&b"REDIS0010\xfa\x05ctime\xc2\x01\x00\x00\x70"[..], b"\xfa\x07repl-id\x100000000000000001");
        for (size, keys) in [(&b"\x09"[..], 9), (b"\x41\x00", 256), (b"\x80\x00\x01\x00\x00", 65536)] {
            let end = b"\xfa\x0brepl-offset\x0a5000000000\xfe\x02\xfb";
            let whole = [time, id, end, size].concat();
            let expected = Header { place: 5_000_000_001, created: 0x7000_0001, database: 2, keys };
            assert_eq!(Header::parse(&whole), Some(expected));
            assert!((0..whole.len()).all(|length| Header::parse(&whole[..length]).is_none()));
            assert_eq!(Header::parse(&[time, end, size].concat()), None);
            assert!(has_unshared_keys(&[time, end, size].concat()));
            assert!(!has_unshared_keys(&whole) && !has_unshared_keys(&[time, b"\xff"].concat()));
        }
    }
}
