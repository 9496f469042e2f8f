//! The name-value codec: an ordered list of typed, named values.
//!
//! This module validates the encoding but does not interpret the names. Padding is written as zeros and ignored when
//! read, because legacy nodes send uninitialized memory there. Everything else is strict: one malformed pair
//! invalidates the whole list.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use compact_str::ToCompactString;

use super::CONTROL_LIMIT;

/// An inline string. Each heartbeat has a dozen short names and texts, and this type stores them without allocating.
type Name = compact_str::CompactString;
/// Initial capacity of a list: enough for a heartbeat or its reply.
const USUAL_PAIRS: usize = 16;

/// The size of a pair header: `type: u8`, `namesize: u8`, `dsize: u32`.
const PAIR_HEADER_SIZE: usize = 6;
/// The name and the value are each padded to a multiple of this size.
const ALIGNMENT: usize = 8;
/// Maximum number of pairs in a list: as many minimal pairs as fit into the largest frame. A longer list cannot have
/// come from a valid frame.
pub const MAX_PAIRS: usize = CONTROL_LIMIT / (PAIR_HEADER_SIZE + 2 * ALIGNMENT);

/// The type byte that marks the end of the list.
const TYPE_END: u8 = 0;
const TYPE_STRING: u8 = 17;

/// Error: the bytes are not a valid list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: pair {pair}: {fault}")]
pub struct DecodeError {
    /// The index of the malformed pair, counted from 0.
    pub pair: usize,
    /// What is wrong with the pair.
    pub fault: PairError,
}

/// The ways in which a pair can be malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PairError {
    /// The sizes in the pair header extend beyond the end of the message.
    #[error("it does not fit into the message")]
    Truncated,
    /// The type is unknown. This includes every type with bit 0x80 set.
    #[error("its type {0} is unknown")]
    Type(u8),
    /// The name is empty, lacks its terminating NUL, contains another NUL, or is not UTF-8.
    #[error("its name is not a NUL-terminated UTF-8 text")]
    Name,
    /// The value is empty (`dsize` is 0).
    #[error("it has no value")]
    NoValue,
    /// The size of the value does not match its type.
    #[error("a value of {size} bytes cannot have type {kind}")]
    Size {
        /// The type number.
        kind: u8,
        /// The size of the value in bytes.
        size: usize,
    },
    /// The string lacks its terminating NUL, contains another NUL, or is not UTF-8.
    #[error("its string is not a NUL-terminated UTF-8 text")]
    Text,
    /// Only zeros may follow the end of the list.
    #[error("it comes after the end of the list")]
    AfterEnd,
    /// The list has more than [`MAX_PAIRS`] pairs.
    #[error("there are more than {MAX_PAIRS} pairs")]
    TooMany,
}

/// An ordered list of named values. It holds only pairs that can be encoded, so `decode(encode(list)) == list`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    pairs: Vec<(Name, Value)>,
}

/// A view for looking up the pairs of a list, or of a part of it, by name. Each lookup scans from the first pair.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(&'a [(Name, Value)]);

impl List {
    /// An empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Iterates over all pairs in order.
    pub fn pairs(&self) -> impl ExactSizeIterator<Item = (&str, &Value)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Returns a view for looking up pairs by name.
    pub const fn fields(&self) -> Fields<'_> {
        Fields(self.pairs.as_slice())
    }

    /// Returns the string with this name, or `None` if it is absent or has another type.
    pub fn str(&self, name: &str) -> Option<&str> {
        self.fields().str(name)
    }

    /// Returns the strings `field0`, `field1` and so on, in any position, up to the first number that has no string.
    /// Takes a single pass.
    pub fn numbered(&self, field: &str) -> Vec<&str> {
        let mut found = BTreeMap::new();
        for (name, value) in &self.pairs {
            if let Some(digits) = name.strip_prefix(field)
                && let Some(number) = digits.parse::<usize>().ok().filter(|number| number.to_compact_string() == digits)
            {
                found.entry(number).or_insert(value);
            }
        }
        let texts = found.into_iter().zip(0..).map_while(|((number, value), next)| match value {
            Value::Str(text) if number == next => Some(text.as_str()),
            _ => None,
        });
        texts.collect()
    }

    /// Splits the list into sections that begin at the names `field0`, `field1` and so on, for as long as the numbers
    /// are consecutive. Takes a single pass, however many sections there are.
    pub fn parts(&self, field: &str) -> impl Iterator<Item = Fields<'_>> {
        let from = move |pairs: &[(Name, Value)], number: usize| {
            let name = nth(field, number);
            pairs.iter().position(|(known, _)| *known == name)
        };
        let mut rest = from(&self.pairs, 0).and_then(|at| self.pairs.get(at..));
        (1..).map_while(move |next| {
            let pairs = rest.take()?;
            let end = from(pairs, next);
            rest = end.and_then(|at| pairs.get(at..));
            pairs.get(..end.unwrap_or(pairs.len())).map(Fields)
        })
    }

    /// Calls `append` with the value if there is one.
    #[must_use]
    pub fn with_some<T>(self, value: Option<T>, append: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => append(self, value),
            None => self,
        }
    }

    /// Whether the flag is set. A missing flag is false.
    pub fn flag(&self, name: &str) -> bool {
        self.fields().flag(name)
    }

    /// Appends the flag if it is true. A false flag is omitted.
    #[must_use]
    pub fn with_flag(self, name: &str, is_set: bool) -> Self {
        if is_set { self.with_u8(name, 1) } else { self }
    }

    /// Appends a string. The wire cannot carry a NUL, so that is replaced: a missing text could hide a failure from the
    /// receiver.
    #[must_use]
    pub fn with_str(self, name: &str, text: &str) -> Self {
        let text = if text.contains('\0') { text.replace('\0', "\u{fffd}").into() } else { text.into() };
        self.with(name, Value::Str(text))
    }

    /// Appends a pair. A pair that cannot be encoded (a name of more than 254 bytes, a NUL in a string, an empty array)
    /// is omitted, so the receiver sees a missing field instead of a wrong one.
    #[must_use]
    pub fn with(mut self, name: &str, value: Value) -> Self {
        if is_encodable(name, &value) {
            if self.pairs.is_empty() {
                self.pairs.reserve(USUAL_PAIRS);
            }
            self.pairs.push((Name::new(name), value));
        }
        self
    }

    /// Encodes the list, without a frame.
    pub fn encode(&self) -> Vec<u8> {
        let size = |(name, value): &(Name, Value)| PAIR_HEADER_SIZE + padded(name.len() + 1) + padded(value.size());
        let mut out = vec![0; self.pairs.iter().map(size).sum()];
        let mut rest = out.as_mut_slice();
        for (name, value) in &self.pairs {
            encode_pair(&mut rest, name, value);
        }
        out
    }

    /// Decodes a list. It must fill all of `bytes`, except for trailing zeros.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut list = Self { pairs: Vec::with_capacity(USUAL_PAIRS) };
        let mut input = bytes;
        while let Some(&kind) = input.first() {
            let error = |fault| DecodeError { pair: list.pairs.len(), fault };
            if kind == TYPE_END {
                if input.iter().any(|&byte| byte != 0) {
                    return Err(error(PairError::AfterEnd));
                }
                break;
            }
            if list.pairs.len() == MAX_PAIRS {
                return Err(error(PairError::TooMany));
            }
            let (name, value) = decode_pair(&mut input).map_err(error)?;
            list.pairs.push((name, value));
        }
        Ok(list)
    }
}

impl<'a> Fields<'a> {
    /// Returns the value of the first pair with this name.
    pub fn get(self, name: &str) -> Option<&'a Value> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Whether the flag is set. A missing flag is false.
    pub fn flag(self, name: &str) -> bool {
        self.u8(name).is_some_and(|flag| flag != 0)
    }

    /// Returns the string with this name, or `None` if it is absent or has another type.
    pub fn str(self, name: &str) -> Option<&'a str> {
        match self.get(name) {
            Some(Value::Str(text)) => Some(text),
            _ => None,
        }
    }
}

/// Builds a numbered name such as `field0` or `field1`.
pub(super) fn nth(field: &str, number: usize) -> Name {
    Name::new(field) + &number.to_compact_string()
}

/// Whether the pair can be encoded.
fn is_encodable(name: &str, value: &Value) -> bool {
    let has_nul = |text: &str| text.as_bytes().contains(&0);
    let fits = u8::try_from(name.len() + 1).is_ok() && u32::try_from(value.size()).is_ok_and(|size| size != 0);
    fits && !has_nul(name) && !matches!(value, Value::Str(text) if has_nul(text))
}

const fn padded(size: usize) -> usize {
    size.next_multiple_of(ALIGNMENT)
}

/// Writes an encodable pair to the zeroed start of `out`, and advances `out` past it.
fn encode_pair(out: &mut &mut [u8], name: &str, value: &Value) {
    let mut take = |size| out.split_off_mut(..size).unwrap_or_default();
    let ([name_size, ..], [a, b, c, d, ..]) = ((name.len() + 1).to_le_bytes(), value.size().to_le_bytes());
    put(take(PAIR_HEADER_SIZE), &[value.type_number(), name_size, a, b, c, d]);
    put(take(padded(name.len() + 1)), name.as_bytes());
    value.write(take(padded(value.size())));
}

fn put(target: &mut [u8], bytes: &[u8]) {
    target.get_mut(..bytes.len()).into_iter().for_each(|target| target.copy_from_slice(bytes));
}

/// Decodes one pair and advances `input` past it. Sizes stated by the sender are checked against the available bytes
/// before use.
fn decode_pair(input: &mut &[u8]) -> Result<(Name, Value), PairError> {
    let (&[kind, name_size, ref value_size @ ..], rest) =
        input.split_first_chunk::<PAIR_HEADER_SIZE>().ok_or(PairError::Truncated)?;
    *input = rest;
    let value_size = usize::try_from(u32::from_le_bytes(*value_size)).map_err(|_| PairError::Truncated)?;
    let name = text(take_padded(input, name_size.into())?).ok_or(PairError::Name)?;
    let value = take_padded(input, value_size)?;
    if value.is_empty() {
        return Err(PairError::NoValue);
    }
    Ok((name, Value::from_bytes(kind, value)?))
}

/// Returns the next `size` bytes, and advances `input` past them and their padding.
fn take_padded<'a>(input: &mut &'a [u8], size: usize) -> Result<&'a [u8], PairError> {
    let (padded, rest) = size
        .checked_next_multiple_of(ALIGNMENT)
        .and_then(|padded_size| input.split_at_checked(padded_size))
        .ok_or(PairError::Truncated)?;
    *input = rest;
    padded.get(..size).ok_or(PairError::Truncated)
}

/// Decodes a UTF-8 string that ends with its only NUL.
fn text(bytes: &[u8]) -> Option<Name> {
    let text = bytes.strip_suffix(&[0]).filter(|text| !text.contains(&0))?;
    str::from_utf8(text).ok().map(Name::new)
}

fn number<T, const N: usize>(kind: u8, bytes: &[u8], from: fn([u8; N]) -> T) -> Result<T, PairError> {
    bytes.try_into().map(from).map_err(|_| PairError::Size { kind, size: bytes.len() })
}

fn numbers<T, const N: usize>(kind: u8, bytes: &[u8], from: fn([u8; N]) -> T) -> Result<Vec<T>, PairError> {
    match bytes.as_chunks() {
        (chunks, []) => Ok(chunks.iter().copied().map(from).collect()),
        _ => Err(PairError::Size { kind, size: bytes.len() }),
    }
}

/// Generates the code that all number types share. Each line of the table below describes one type.
macro_rules! number_types {
    ($($one:ident = $one_type:literal, $many:ident = $many_type:literal:
       $int:ident $with_one:ident, $get_many:ident $with_many:ident;)*) => {
        /// A typed value.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Value {
            $(
                #[doc = concat!("One `", stringify!($int), "`.")]
                $one($int),
                #[doc = concat!("An array of `", stringify!($int), "`, never empty on the wire.")]
                $many(Vec<$int>),
            )*
            /// A string without NUL.
            Str(Name),
        }

        impl Value {
            fn type_number(&self) -> u8 {
                match self {
                    $(Self::$one(_) => $one_type, Self::$many(_) => $many_type,)*
                    Self::Str(_) => TYPE_STRING,
                }
            }

            /// Returns the encoded size in bytes, without padding.
            fn size(&self) -> usize {
                match self {
                    $(
                        Self::$one(_) => size_of::<$int>(),
                        Self::$many(numbers) => size_of_val(numbers.as_slice()),
                    )*
                    Self::Str(text) => text.len() + 1,
                }
            }

            fn write(&self, out: &mut [u8]) {
                // Fast path: whole messages are nested as byte arrays.
                if let Self::U8s(bytes) = self {
                    return put(out, bytes);
                }
                match self {
                    $(
                        Self::$one(number) => put(out, &number.to_le_bytes()),
                        Self::$many(numbers) => {
                            let places = out.as_chunks_mut().0.iter_mut();
                            places.zip(numbers).for_each(|(place, number)| *place = number.to_le_bytes());
                        }
                    )*
                    Self::Str(text) => put(out, text.as_bytes()),
                }
            }

            fn from_bytes(kind: u8, bytes: &[u8]) -> Result<Self, PairError> {
                match kind {
                    _ if kind == Self::U8s(Vec::new()).type_number() => Ok(Self::U8s(bytes.to_vec())),
                    $(
                        $one_type => number(kind, bytes, $int::from_le_bytes).map(Self::$one),
                        $many_type => numbers(kind, bytes, $int::from_le_bytes).map(Self::$many),
                    )*
                    TYPE_STRING => text(bytes).map(Self::Str).ok_or(PairError::Text),
                    _ => Err(PairError::Type(kind)),
                }
            }
        }

        impl<'a> Fields<'a> {
            $(
                #[doc = concat!("The `", stringify!($int), "` of this name; `None` when absent or of another type.")]
                pub fn $int(self, name: &str) -> Option<$int> {
                    match self.get(name) {
                        Some(Value::$one(number)) => Some(*number),
                        _ => None,
                    }
                }

                #[doc = concat!("The `", stringify!($int), "` array of this name; `None` when absent or another type.")]
                pub fn $get_many(self, name: &str) -> Option<&'a [$int]> {
                    match self.get(name) {
                        Some(Value::$many(numbers)) => Some(numbers),
                        _ => None,
                    }
                }
            )*
        }

        impl List {
            $(
                #[doc = concat!("The `", stringify!($int), "` of this name; `None` when absent or of another type.")]
                pub fn $int(&self, name: &str) -> Option<$int> {
                    self.fields().$int(name)
                }

                #[doc = concat!("The `", stringify!($int), "` array of this name; `None` when absent or another type.")]
                pub fn $get_many(&self, name: &str) -> Option<&[$int]> {
                    self.fields().$get_many(name)
                }

                #[doc = concat!("Appends one `", stringify!($int), "`.")]
                #[must_use]
                pub fn $with_one(self, name: &str, number: $int) -> Self {
                    self.with(name, Value::$one(number))
                }

                #[doc = concat!("Appends an array of `", stringify!($int), "`.")]
                #[must_use]
                pub fn $with_many(self, name: &str, numbers: &[$int]) -> Self {
                    self.with(name, Value::$many(numbers.to_vec()))
                }
            )*
        }
    };
}

number_types! {
    I8 = 1, I8s = 9: i8 with_i8, i8s with_i8s;
    U8 = 2, U8s = 10: u8 with_u8, u8s with_u8s;
    I16 = 3, I16s = 11: i16 with_i16, i16s with_i16s;
    U16 = 4, U16s = 12: u16 with_u16, u16s with_u16s;
    I32 = 5, I32s = 13: i32 with_i32, i32s with_i32s;
    U32 = 6, U32s = 14: u32 with_u32, u32s with_u32s;
    I64 = 7, I64s = 15: i64 with_i64, i64s with_i64s;
    U64 = 8, U64s = 16: u64 with_u64, u64s with_u64s;
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec as many;
    use proptest::prelude::*;

    fn fault(bytes: &[u8]) -> PairError {
        List::decode(bytes).unwrap_err().fault
    }

    /// Builds a pair named `x` with the given header and value.
    fn pair(kind: u8, name_size: u8, value_size: u32, value: &[u8]) -> Vec<u8> {
        let mut bytes = vec![kind, name_size];
        bytes.extend(value_size.to_le_bytes());
        bytes.extend(b"x\0\0\0\0\0\0\0");
        bytes.extend(value);
        bytes
    }

    #[test]
    fn empty_name_is_rejected() {
        assert_eq!(fault(&pair(2, 0, 1, &[1; 8])), PairError::Name);
    }

    #[test]
    fn value_size_beyond_the_message_is_rejected() {
        for size in [u32::MAX, u32::MAX - 7, 1 << 31, 9] {
            for kind in [2, 10, 16, 17] {
                assert_eq!(fault(&pair(kind, 2, size, &[1; 8])), PairError::Truncated);
            }
        }
    }

    #[test]
    fn empty_value_is_rejected() {
        for kind in 1..=17 {
            assert_eq!(fault(&pair(kind, 2, 0, &[])), PairError::NoValue);
        }
    }

    #[test]
    fn name_or_string_with_missing_or_inner_nul_is_rejected() {
        assert_eq!(fault(&pair(2, 1, 1, &[1; 8])), PairError::Name);
        assert_eq!(fault(&pair(2, 3, 1, &[1; 8])), PairError::Name);
        assert_eq!(fault(&pair(17, 2, 8, b"abcdefgh")), PairError::Text);
        assert_eq!(fault(&pair(17, 2, 8, b"abc\0efg\0")), PairError::Text);
    }

    #[test]
    fn invalid_utf8_is_rejected() {
        assert_eq!(fault(&pair(17, 2, 2, b"\xff\0\0\0\0\0\0\0")), PairError::Text);
        assert_eq!(fault(b"\x02\x02\x01\0\0\0\xff\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0"), PairError::Name);
    }

    #[test]
    fn unknown_type_or_type_with_bit_0x80_is_rejected() {
        for kind in [18, 0x7f, 0x80, 0x82, 0xff] {
            assert_eq!(fault(&pair(kind, 2, 1, &[1; 8])), PairError::Type(kind));
        }
    }

    #[test]
    fn value_size_that_does_not_match_its_type_is_rejected() {
        assert_eq!(fault(&pair(2, 2, 2, &[1; 8])), PairError::Size { kind: 2, size: 2 });
        assert_eq!(fault(&pair(8, 2, 7, &[1; 8])), PairError::Size { kind: 8, size: 7 });
        assert_eq!(fault(&pair(12, 2, 3, &[1; 8])), PairError::Size { kind: 12, size: 3 });
    }

    #[test]
    fn value_without_padding_is_rejected() {
        assert_eq!(fault(&pair(2, 2, 1, &[1; 7])), PairError::Truncated);
    }

    #[test]
    fn padding_is_ignored_when_read() {
        let list = List::decode(b"\x02\x02\x01\0\0\0x\0garbag\x05garbage").unwrap();
        assert_eq!(list, List::new().with_u8("x", 5));
    }

    #[test]
    fn zeros_and_only_zeros_may_follow_the_list() {
        let list = List::new().with_u8("x", 5);
        for zeros in 0..20 {
            let mut bytes = list.encode();
            bytes.resize(bytes.len() + zeros, 0);
            assert_eq!(List::decode(&bytes), Ok(list.clone()));
        }
        let mut bytes = list.encode();
        bytes.extend([0, 0, 1]);
        assert_eq!(List::decode(&bytes), Err(DecodeError { pair: 1, fault: PairError::AfterEnd }));
    }

    #[test]
    fn too_many_pairs_are_refused() {
        let bytes = List::new().with_u8("x", 5).encode().repeat(MAX_PAIRS + 1);
        assert_eq!(List::decode(&bytes), Err(DecodeError { pair: MAX_PAIRS, fault: PairError::TooMany }));
    }

    #[test]
    fn the_first_pair_of_a_name_wins_and_a_wrong_type_counts_as_absent() {
        let list = List::new().with_u8("a", 1).with_u8("a", 2).with_str("b", "x").with_u8("b", 3);
        assert_eq!(list.u8("a"), Some(1));
        assert_eq!(list.u8("b"), None);
        assert_eq!(list.i8("a"), None);
        assert_eq!(list.u8s("a"), None);
        assert_eq!(list.str("b"), Some("x"));
        assert_eq!(list.str("c"), None);
    }

    #[test]
    fn numbered_strings_are_found_in_any_order_up_to_the_first_gap() {
        let texts = |names: &[&str]| {
            let list = names.iter().fold(List::new(), |list, name| list.with_str(name, name));
            list.numbered("r").into_iter().map(alloc::borrow::ToOwned::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(texts(&["r1", "x", "r0", "r3", "r0"]), ["r0", "r1"]);
        assert_eq!(texts(&["r00", "r+0", "r99999999999999999999999", "r"]), [""; 0]);
        let typed = List::new().with_str("r0", "a").with_u8("r1", 1).with_str("r1", "b").with_str("r2", "c");
        assert_eq!(typed.numbered("r"), ["a"], "of another type counts as absent");
    }

    #[test]
    fn list_is_split_at_consecutively_numbered_names() {
        let names = ["x", "r1", "r0", "x", "y", "r1", "r10", "x", "r2", "r4", "r3", "r3"];
        let list = names.iter().zip(0..).fold(List::new(), |list, (name, number)| list.with_u64(name, number));
        let parts: Vec<_> = list.parts("r").map(|part| (part.0.len(), part.u64("x"), part.u64("y"))).collect();
        assert_eq!(parts, [(3, Some(3), Some(4)), (3, Some(7), None), (2, None, None), (2, None, None)]);
        assert_eq!(list.parts("z").count(), 0);
    }

    #[test]
    fn a_text_with_a_nul_still_arrives() {
        let list = List::decode(&List::new().with_str("c", "d\0e").encode()).unwrap();
        assert_eq!(list.str("c"), Some("d\u{fffd}e"));
    }

    #[test]
    fn pairs_that_cannot_be_encoded_are_omitted() {
        let long = "n".repeat(254);
        let list = List::new()
            .with_u8(&long, 1)
            .with_u8(&(long.clone() + "n"), 2)
            .with_u8("a\0b", 3)
            .with("c", Value::Str("d\0e".into()))
            .with_u8s("f", &[]);
        assert_eq!(list.pairs().collect::<Vec<_>>(), [(long.as_str(), &Value::U8(1))]);
    }

    fn value() -> impl Strategy<Value = Value> {
        prop_oneof![
            any::<i8>().prop_map(Value::I8),
            any::<u8>().prop_map(Value::U8),
            any::<i16>().prop_map(Value::I16),
            any::<u16>().prop_map(Value::U16),
            any::<i32>().prop_map(Value::I32),
            any::<u32>().prop_map(Value::U32),
            any::<i64>().prop_map(Value::I64),
            any::<u64>().prop_map(Value::U64),
            many(any::<i8>(), 1..9).prop_map(Value::I8s),
            many(any::<u8>(), 1..40).prop_map(Value::U8s),
            many(any::<i16>(), 1..9).prop_map(Value::I16s),
            many(any::<u16>(), 1..9).prop_map(Value::U16s),
            many(any::<i32>(), 1..9).prop_map(Value::I32s),
            many(any::<u32>(), 1..9).prop_map(Value::U32s),
            many(any::<i64>(), 1..9).prop_map(Value::I64s),
            many(any::<u64>(), 1..9).prop_map(Value::U64s),
            "[^\0]{0,40}".prop_map(|text| Value::Str(text.into())),
        ]
    }

    proptest! {
        #[test]
        fn list_round_trips(pairs in many(("[^\0]{0,60}", value()), 0..12)) {
            let list = pairs.iter().fold(List::new(), |list, (name, value)| list.with(name, value.clone()));
            prop_assert_eq!(list.pairs().len(), pairs.len());
            prop_assert_eq!(List::decode(&list.encode()), Ok(list));
        }

        #[test]
        fn any_bytes_give_a_list_or_an_error(bytes in many(any::<u8>(), 0..200)) {
            if let Ok(list) = List::decode(&bytes) {
                prop_assert_eq!(List::decode(&list.encode()), Ok(list));
            }
        }

        /// Random bytes rarely get past the first header, so this test builds headers from small numbers.
        #[test]
        fn bytes_that_look_like_pairs_give_a_list_or_an_error(
            pairs in many((0..20_u8, 0..10_u8, 0..20_u32, many(0..3_u8, 0..24)), 0..6),
        ) {
            let pairs = pairs.iter().map(|(kind, name, size, value)| pair(*kind, *name, *size, value));
            let bytes = pairs.collect::<Vec<_>>().concat();
            if let Ok(list) = List::decode(&bytes) {
                prop_assert_eq!(List::decode(&list.encode()), Ok(list));
            }
        }
    }
}
