//! Reads choices from the front of the fuzzer's bytes. Never fails: once the bytes are used up, every value is 0.

use hastmon_core::wire::nv::{List, Value};

/// Field names of protocol messages, without their numeric suffixes.
const FIELD_NAMES: [&str; 30] = [
    "resource",
    "priority",
    "token",
    "resuid",
    "now",
    "auth_hash",
    "type",
    "cmd",
    "role",
    "state",
    "seq",
    "error",
    "errmsg",
    "exec",
    "attempts_max",
    "remoteaddr",
    "workerpid",
    "complaints",
    "complaints_critical",
    "complaints_interval",
    "heartbeat",
    "remotestate",
    "remoterole",
    "attempts",
    "complaints_interval_ms",
    "heartbeat_ms",
    "all",
    "",
    "changes",
    "stuck_ms",
];
/// Field names of protocol 1. They have their own list, because the corpus indexes into `FIELD_NAMES`.
const PEER_FIELD_NAMES: [&str; 27] = [
    "protocol_least",
    "protocol_most",
    "protocol",
    "version",
    "node",
    "voter",
    "configured",
    "ask",
    "epoch",
    "hold_us",
    "round",
    "voters",
    "successor",
    "reserve_us",
    "was_held",
    "holder",
    "released",
    "bound",
    "bound_us",
    "verdict",
    "highest",
    "left_us",
    "cmd",
    "seq",
    "role",
    "state",
    "priority",
];
/// Numeric suffixes of field names.
const SUFFIXES: [&str; 8] = ["", "0", "1", "2", "10", "0.0", "0.1", "1.0"];
/// Maximum number of pairs in a generated list.
const MAX_PAIRS: u8 = 40;

/// The remaining fuzzer bytes.
pub(super) struct FuzzInput<'a>(&'a [u8]);

impl<'a> FuzzInput<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Up to `count` bytes.
    pub(super) fn bytes(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }

    pub(super) fn array<const N: usize>(&mut self) -> [u8; N] {
        let mut array = [0; N];
        array.iter_mut().zip(self.bytes(N)).for_each(|(to, from)| *to = *from);
        array
    }

    pub(super) fn byte(&mut self) -> u8 {
        let [byte] = self.array();
        byte
    }

    pub(super) fn flag(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// A number in `0..end`; 0 if `end` is 0.
    pub(super) fn below(&mut self, end: usize) -> usize {
        usize::from(self.byte()).checked_rem(end).unwrap_or(0)
    }

    /// One element of `choices`; `None` if it is empty.
    pub(super) fn one_of<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        let at = self.below(choices.len());
        choices.get(at).copied()
    }

    pub(super) fn int32(&mut self) -> i32 {
        i32::from_le_bytes(self.array())
    }

    pub(super) fn int64(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }

    /// A length-prefixed text.
    pub(super) fn text(&mut self) -> String {
        let size = usize::from(self.byte());
        String::from_utf8_lossy(self.bytes(size)).into_owned()
    }

    /// A list with real field names and values of any type. Mutating the bytes of a whole message rarely produces this.
    pub(super) fn list(&mut self) -> List {
        let mut list = List::new();
        for _ in 0..self.byte() % MAX_PAIRS {
            let name = self.one_of(&FIELD_NAMES).unwrap_or_default();
            let number = self.one_of(&SUFFIXES).unwrap_or_default();
            let value = self.value();
            list = list.with(&format!("{name}{number}"), value);
        }
        list
    }

    /// Like `list`, with the field names of protocol 1.
    pub(super) fn peer_list(&mut self) -> List {
        let mut list = List::new();
        for _ in 0..self.byte() % MAX_PAIRS {
            let name = self.one_of(&PEER_FIELD_NAMES).unwrap_or_default();
            let number = if name == "voter" { self.one_of(&SUFFIXES).unwrap_or_default() } else { "" };
            let value = self.value();
            list = list.with(&format!("{name}{number}"), value);
        }
        list
    }

    fn value(&mut self) -> Value {
        match self.byte() % 12 {
            0 | 1 => Value::U8(self.byte()),
            2 | 3 => Value::I32(self.int32()),
            4 => Value::U64(self.int64()),
            5 => Value::I16(i16::from_le_bytes(self.array())),
            6 => Value::U8s(self.array::<16>().to_vec()),
            7 => {
                let size = self.below(70);
                Value::U8s(self.bytes(size).to_vec())
            }
            8 => Value::Str(["init", "primary", "all", "web"][self.below(4)].into()),
            9 => Value::I8(i8::from_le_bytes(self.array())),
            10 => Value::U16s(vec![u16::from_le_bytes(self.array())]),
            _ => Value::Str(self.text().into()),
        }
    }
}
