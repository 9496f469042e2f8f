//! Helpers that read required message fields and convert durations for the wire.

use alloc::borrow::ToOwned;
use alloc::string::String;

use crate::config::MAX_DURATION;
use crate::time::Duration;
use crate::types::{Role, State};
use crate::wire::MissingField;
use crate::wire::nv::List;

/// The longest valid hold: the maximum configurable lease plus stop budget, with a margin for rounding.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(MAX_DURATION.as_secs() + 1);

/// Converts to microseconds, rounding up. A vote that is bound for less time than requested would be unsafe.
pub(super) fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX)
}

pub(super) fn text(list: &List, name: &str) -> Result<String, MissingField> {
    list.str(name).map(ToOwned::to_owned).ok_or_else(|| MissingField::field(name))
}

pub(super) fn u8_of(list: &List, name: &str) -> Result<u8, MissingField> {
    list.u8(name).ok_or_else(|| MissingField::field(name))
}

pub(super) fn u64_of(list: &List, name: &str) -> Result<u64, MissingField> {
    list.u64(name).ok_or_else(|| MissingField::field(name))
}

/// Reads the time for which a vote is to be bound. Rejects values that no configuration allows, because they would bind
/// the vote practically forever, on disk as well.
pub(super) fn span_of(list: &List, name: &str) -> Result<Duration, MissingField> {
    let span = Duration::from_micros(u64_of(list, name)?);
    (span <= MAX_HOLD).then_some(span).ok_or_else(|| MissingField::field(name))
}

pub(super) fn role(list: &List) -> Result<Role, MissingField> {
    list.u8("role").and_then(Role::from_wire).ok_or_else(|| MissingField::field("role"))
}

pub(super) fn state(list: &List) -> Result<State, MissingField> {
    list.u8("state").map(State::from_wire).ok_or_else(|| MissingField::field("state"))
}
