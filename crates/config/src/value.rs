//! Parses the value of one parameter and checks its kind and range. Never looks at other parameters.

use alloc::borrow::Cow;
use alloc::borrow::ToOwned as _;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use zeroize::Zeroizing;

use super::StopFailure;
use super::address::{Address, Host};
use super::diagnostic::Problems;
use super::format::{format_duration, format_size};
use super::key::{Algorithm, Secret};
use super::limits::{
    HARDWARE_WATCHDOG, MAX_DURATION, MAX_INSTANCE_LEN, MAX_NODE_ADDRESSES, MAX_PATH_LEN, MAX_SOCKET_PATH_LEN,
    MAX_WEIGHT,
};
use super::params::{self, Name, Parameter, ValueKind};
use super::probe::CheckFailure;
use super::problem::Problem;
use super::replication_mode::ReplicationMode;
use crate::time::Duration;
use crate::types::Role;

/// `node NAME ADDRESS...` or `witness NAME ADDRESS...`.
#[derive(Debug)]
pub(super) struct NodeLine {
    pub(super) is_witness: bool,
    pub(super) name: String,
    pub(super) name_span: Range<usize>,
    pub(super) address: Address,
    /// The span of each address.
    pub(super) address_spans: Vec<Range<usize>>,
}

/// A word or a string of the file.
#[derive(Debug)]
pub(super) struct Word<'t> {
    pub(super) text: Cow<'t, str>,
    pub(super) span: Range<usize>,
}

/// A value that is valid by itself.
#[derive(Clone, Debug, strum::EnumTryAs)]
pub(super) enum Value {
    /// The path of a script, a directory or the control socket.
    Path(String),
    Address(Address),
    Addresses(Vec<Address>),
    Duration(Duration),
    Size(u64),
    Replication(ReplicationMode),
    Group(String),
    PublicKey(String),
    Count(u32),
    Priority(i32),
    Weight(i32),
    Role(Role),
    Switch(bool),
    /// `None`: off.
    Device(Option<String>),
    StopFailure(StopFailure),
    CheckFailure(CheckFailure),
    Algorithm(Algorithm),
    Secret(Secret),
    /// The path as written, and the content.
    SecretFile(String, Secret),
    Instance(String),
    /// Node names with their spans.
    Names(Vec<(String, Range<usize>)>),
}

/// Parses the value of a parameter. Reports the problem and returns `None` if it is invalid.
pub(super) fn parse(parameter: &'static Parameter, words: Vec<Word<'_>>, problems: &mut Problems) -> Option<Value> {
    if let ValueKind::Addresses { max } = parameter.kind {
        return addresses(parameter.keyword, max, &words, problems).map(Value::Addresses);
    }
    if parameter.kind == ValueKind::Names {
        return Some(Value::Names(words.into_iter().map(|word| (word.text.into_owned(), word.span)).collect()));
    }
    let Word { text, span } = words.into_iter().next()?;
    let text_ref: &str = &text;
    let value = match parameter.kind {
        ValueKind::Path => path(text_ref, MAX_PATH_LEN).map(Value::Path),
        ValueKind::Control => control(text_ref).map(Value::Path),
        ValueKind::Address => single_address(text_ref).map(Value::Address),
        ValueKind::MetricsAddress if parameter.name == Name::Http => http_address(text_ref).map(Value::Address),
        ValueKind::Instance => instance(text_ref).map(Value::Instance),
        ValueKind::Lag => parse_size(text_ref).map(Value::Size).ok_or(Problem::NotASize(text_ref)),
        ValueKind::Replication => {
            text_ref.parse().map(Value::Replication).map_err(|_| Problem::NotAReplicationMode(text_ref))
        }
        ValueKind::PublicKey => public_key(text_ref),
        ValueKind::Group if text.is_empty() => Err(Problem::EmptyName),
        ValueKind::Group => Ok(Value::Group(text_ref.to_owned())),
        ValueKind::MetricsAddress => Address::parse_metrics(text_ref)
            .map(Value::Address)
            .map_err(|error| Problem::MetricsAddress { word: text_ref, error }),
        ValueKind::Size { min, max } => size(parameter.keyword, text_ref, min, max).map(Value::Size),
        ValueKind::Duration { min } => duration(parameter.keyword, text_ref, min).map(Value::Duration),
        ValueKind::Count { min, max } => count(parameter.keyword, text_ref, min, max).map(Value::Count),
        ValueKind::Priority => priority(parameter.keyword, text_ref).map(Value::Priority),
        ValueKind::Weight => weight(parameter.keyword, text_ref).map(Value::Weight),
        ValueKind::Role => text_ref.parse().map(Value::Role).map_err(|_| Problem::NotARole(text_ref)),
        ValueKind::Switch => switch(text_ref).map(Value::Switch),
        ValueKind::Device => device(text_ref).map(Value::Device),
        ValueKind::StopFailure => {
            text_ref.parse().map(Value::StopFailure).map_err(|_| Problem::NotAStopFailure(text_ref))
        }
        ValueKind::CheckFailure => {
            text_ref.parse().map(Value::CheckFailure).map_err(|_| Problem::NotACheckFailure(text_ref))
        }
        ValueKind::Algorithm => text_ref.parse().map(Value::Algorithm).map_err(|_| Problem::Algorithm(text_ref)),
        ValueKind::Secret if text.is_empty() => Err(Problem::EmptySecret),
        ValueKind::Secret => return Some(Value::Secret(Secret::new(Zeroizing::new(text.into_owned())))),
        ValueKind::Addresses { .. } | ValueKind::Names | ValueKind::Node | ValueKind::Part | ValueKind::Include => {
            return None;
        }
        ValueKind::Alert | ValueKind::ClientProxy | ValueKind::Route => return None,
        ValueKind::Section { .. } | ValueKind::Probe | ValueKind::FenceAgent | ValueKind::SecretFile => return None,
    };
    if let Ok(Value::Path(path)) = &value
        && !path.starts_with('/')
    {
        problems.report(span.clone(), &Problem::RelativePath);
    }
    value.map_err(|problem| problems.report(span, &problem)).ok()
}

fn public_key(text: &str) -> Result<Value, Problem<'_>> {
    /// The length of a key of Curve25519.
    const DIGITS: usize = 64;
    let is_key = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_key.then(|| Value::PublicKey(text.to_ascii_lowercase())).ok_or(Problem::NotAPublicKey)
}

/// Parses the values of a `node` or `witness` line. Reports the problem and returns `None` if they are invalid.
pub(super) fn node_line(
    parameter: &'static Parameter,
    span: Range<usize>,
    words: Vec<Word<'_>>,
    problems: &mut Problems,
) -> Option<NodeLine> {
    let mut words = words.into_iter();
    let Some(name) = words.next() else {
        problems.report(span, &Problem::NoValue { parameter, next: None });
        return None;
    };
    if name.text.is_empty() {
        problems.report(name.span, &Problem::EmptyName);
        return None;
    }
    // A literal IP address cannot be the node's name.
    if name.text.parse::<Address>().is_ok_and(|address| matches!(address.host, Host::Ip(_))) {
        problems.report(name.span, &Problem::AddressFirst { parameter });
        return None;
    }
    let rest: Vec<Word<'_>> = words.collect();
    // Files of 0.3 may use words such as `check` and `http` as host names.
    let is_keyword = |word: &&Word<'_>| {
        params::find(&word.text).is_some_and(|found| found.kind != ValueKind::Probe && !found.is_likely_host())
    };
    if let Some(stray) = rest.iter().skip(1).find(is_keyword) {
        problems.report(stray.span.clone(), &Problem::TextAfterNodeLine { name: &name.text });
        return None;
    }
    let (address, address_spans) = node_addresses(&name, rest, problems)?;
    Some(NodeLine {
        is_witness: parameter.name == Name::Witness,
        name: name.text.clone().into_owned(),
        name_span: name.span,
        address,
        address_spans,
    })
}

/// Parses the addresses of a node and returns them with their spans.
fn node_addresses(
    name: &Word<'_>,
    words: Vec<Word<'_>>,
    problems: &mut Problems,
) -> Option<(Address, Vec<Range<usize>>)> {
    let mut found: Option<Address> = None;
    let mut spans = Vec::new();
    for Word { text, span } in words {
        if spans.len() == MAX_NODE_ADDRESSES {
            problems.report(span, &Problem::TooManyNodeAddresses { name: &name.text });
            return None;
        }
        let parsed = match &found {
            None => single_address(&text),
            Some(first) => first.parse_alternate(&text).map_err(|error| Problem::Address { word: &text, error }),
        };
        let parsed = parsed.and_then(|parsed| match parsed.host {
            Host::Ip(ip) if ip.is_unspecified() => Err(Problem::NotAHostAddress(&text)),
            _ => Ok(parsed),
        });
        let parsed = parsed.map_err(|problem| problems.report(span.clone(), &problem)).ok()?;
        match &mut found {
            None => found = Some(parsed),
            Some(first) if first.paths().any(|known| known.is_same_host(&parsed)) => {
                problems.report(span, &Problem::AddressTwice(&text));
                continue;
            }
            Some(first) => {
                if parsed.port != first.port {
                    problems.report(span.clone(), &Problem::TwoPorts { first: first.port, port: parsed.port });
                }
                first.alternates.push(parsed);
            }
        }
        spans.push(span);
    }
    if found.is_none() {
        problems.report(name.span.clone(), &Problem::NoAddress { name: &name.text });
    }
    found.map(|found| (found, spans))
}

pub(super) fn path(text: &str, max_len: usize) -> Result<String, Problem<'_>> {
    if text.is_empty() {
        Err(Problem::EmptyPath)
    } else if text.len() > max_len {
        Err(Problem::LongPath(max_len))
    } else {
        Ok(text.to_owned())
    }
}

fn control(text: &str) -> Result<String, Problem<'_>> {
    match text.strip_prefix("uds://").or_else(|| text.strip_prefix("unix://")) {
        Some(socket) => path(socket, MAX_SOCKET_PATH_LEN),
        None if text.starts_with('/') => path(text, MAX_SOCKET_PATH_LEN),
        None => Err(Problem::NotASocket(text)),
    }
}

/// Parses the addresses of one node, joined with `+`.
fn address(text: &str) -> Result<Address, Problem<'_>> {
    text.parse().map_err(|error| Problem::Address { word: text, error })
}

/// Parses exactly one address.
fn single_address(text: &str) -> Result<Address, Problem<'_>> {
    Address::parse_single(text).map_err(|error| Problem::Address { word: text, error })
}

/// Parses the address of the web server, which has no default port.
fn http_address(text: &str) -> Result<Address, Problem<'_>> {
    Address::parse_metrics(text).ok().filter(|_| Address::has_port(text)).ok_or(Problem::HttpAddress(text))
}

fn instance(text: &str) -> Result<String, Problem<'_>> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    (is_plain && (1..=MAX_INSTANCE_LEN).contains(&text.len())).then(|| text.to_owned()).ok_or(Problem::NotAnInstance)
}

pub(super) fn switch(text: &str) -> Result<bool, Problem<'_>> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(Problem::NotASwitch(text)),
    }
}

fn device(text: &str) -> Result<Option<String>, Problem<'_>> {
    if text.starts_with('/') {
        return path(text, MAX_PATH_LEN).map(Some);
    }
    let is_on = switch(text).map_err(|_| Problem::NotADevice(text))?;
    Ok(is_on.then(|| HARDWARE_WATCHDOG.to_owned()))
}

/// Parses a list of addresses and drops duplicates. `remote none` is the empty list.
fn addresses(word: &'static str, max: usize, words: &[Word<'_>], problems: &mut Problems) -> Option<Vec<Address>> {
    let is_none = |item: &Word<'_>| word == "remote" && item.text == "none";
    if let Some(none) = words.iter().find(|item| is_none(item)) {
        if words.len() > 1 {
            problems.report(none.span.clone(), &Problem::NoneAmongOthers);
        }
        return (words.len() == 1).then(Vec::new);
    }
    if let Some(first_too_many) = words.get(max) {
        problems.report(first_too_many.span.clone(), &Problem::TooManyAddresses { word, max });
        return None;
    }
    let mut list: Vec<Address> = Vec::with_capacity(words.len());
    let mut all_valid = true;
    for item in words {
        match address(&item.text) {
            Ok(address) if list.iter().any(|known| known.shares_endpoint(&address)) => {
                problems.report(item.span.clone(), &Problem::AddressTwice(&item.text));
            }
            Ok(address) => list.push(address),
            Err(problem) => {
                all_valid = false;
                problems.report(item.span.clone(), &problem);
            }
        }
    }
    all_valid.then_some(list)
}

fn out_of_range<'t>(word: &'static str, min: impl ToString, max: impl ToString) -> Problem<'t> {
    Problem::OutOfRange { word, min: min.to_string(), max: max.to_string() }
}

/// Parses an integer; `Ok(None)` if it does not fit in 64 bits.
fn whole_number(text: &str) -> Result<Option<i64>, Problem<'_>> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Problem::NotANumber(text));
    }
    Ok(text.parse().ok())
}

/// Parses `65536`, `512k`, `16M` or `1G`, in either case. 0 is always allowed and means none.
fn size<'t>(word: &'static str, text: &'t str, min: u64, max: u64) -> Result<u64, Problem<'t>> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let shift = match unit {
        "" => 0,
        "k" | "K" => 10,
        "m" | "M" => 20,
        "g" | "G" => 30,
        _ => return Err(Problem::NotASize(text)),
    };
    if number.is_empty() {
        return Err(Problem::NotASize(text));
    }
    let bytes = number.parse::<u64>().ok().and_then(|number| number.checked_mul(1 << shift));
    let bytes = bytes.filter(|bytes| *bytes == 0 || (min..=max).contains(bytes));
    bytes.ok_or_else(|| out_of_range(word, format_size(min), format_size(max)))
}

/// Parses a number of bytes such as `4096`, `512k`, `1MB` or `2GiB`, in either case. All units are powers of 1024.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let binary = text.strip_suffix("ib").filter(|rest| rest.ends_with(['k', 'm', 'g']));
    size("", binary.or_else(|| text.strip_suffix('b')).unwrap_or(&text), 0, u64::MAX).ok()
}

/// Parses a duration such as `30`, `1.5s`, `2m`, `1h` or `7d`, for an option of a part.
pub fn parse_duration(text: &str) -> Option<Duration> {
    parse_duration_up_to(text, MAX_DURATION)
}

/// The same with another limit, for an option of a command.
pub fn parse_duration_up_to(text: &str, max: Duration) -> Option<Duration> {
    duration_within("", text, Duration::ZERO, max).ok()
}

pub(super) fn count<'t>(word: &'static str, text: &'t str, min: u32, max: u32) -> Result<u32, Problem<'t>> {
    whole_number(text)?
        .and_then(|number| u32::try_from(number).ok())
        .filter(|number| (min..=max).contains(number))
        .ok_or_else(|| out_of_range(word, min, max))
}

fn priority<'t>(word: &'static str, text: &'t str) -> Result<i32, Problem<'t>> {
    let number = whole_number(text)?;
    if text.starts_with('-') {
        return Err(Problem::NegativePriority);
    }
    number.and_then(|number| i32::try_from(number).ok()).ok_or_else(|| out_of_range(word, 0, i32::MAX))
}

fn weight<'t>(word: &'static str, text: &'t str) -> Result<i32, Problem<'t>> {
    let number = whole_number(text)?.and_then(|number| i32::try_from(number).ok());
    let number = number.filter(|number| (-MAX_WEIGHT..=MAX_WEIGHT).contains(number));
    number.ok_or_else(|| out_of_range(word, -MAX_WEIGHT, MAX_WEIGHT))
}

fn duration<'t>(word: &'static str, text: &'t str, min: Duration) -> Result<Duration, Problem<'t>> {
    duration_within(word, text, min, MAX_DURATION)
}

/// Parses `5`, `500ms`, `1.5s`, `2m`, `1h` or `7d`. The value must be a whole number of milliseconds.
pub(super) fn duration_within<'t>(
    word: &'static str,
    text: &'t str,
    min: Duration,
    max: Duration,
) -> Result<Duration, Problem<'t>> {
    let out_of_range = || out_of_range(word, format_duration(min), format_duration(max));
    let (number, unit) = text.split_at(text.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(text.len()));
    if number.is_empty() {
        // A sign is not part of the number: -5 is a number, and out of range.
        let negative = text.strip_prefix('-').is_some_and(|rest| duration(word, rest, min).is_ok());
        return Err(if negative { out_of_range() } else { Problem::NotADuration(text) });
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if whole.is_empty() || fraction.is_empty() || fraction.contains('.') {
        return Err(Problem::NotADuration(text));
    }
    let unit_ms: u64 = match unit {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(Problem::Unit(unit)),
    };
    let whole_ms = whole.parse::<u64>().ok().and_then(|whole| whole.checked_mul(unit_ms)).ok_or_else(out_of_range)?;
    let fraction = fraction.trim_end_matches('0');
    // With more than nine digits, the product below could overflow.
    let scale = u32::try_from(fraction.len()).ok().filter(|digits| *digits <= 9).map(|digits| 10_u64.pow(digits));
    let parts = if fraction.is_empty() { Some(0) } else { fraction.parse::<u64>().ok() };
    let (Some(scale), Some(parts)) = (scale, parts) else { return Err(Problem::TooFine(text)) };
    if !(parts * unit_ms).is_multiple_of(scale) {
        return Err(Problem::TooFine(text));
    }
    let value = Duration::from_millis(whole_ms.saturating_add(parts * unit_ms / scale));
    if (min..=max).contains(&value) { Ok(value) } else { Err(out_of_range()) }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::super::limits::MIN_DURATION;
    use super::*;

    #[test]
    fn durations_accept_units_and_fractions() {
        for (text, ms) in [
            ("5", 5000),
            ("1.5", 1500),
            ("500ms", 500),
            ("1.5s", 1500),
            ("2m", 120_000),
            ("0.5h", 1_800_000),
            ("0.001", 1),
            ("1.0000000000000000000000", 1000),
            ("720h", 2_592_000_000),
            ("7d", 604_800_000),
            ("1.5d", 129_600_000),
        ] {
            assert_eq!(duration("timeout", text, MIN_DURATION).ok(), Some(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn invalid_duration_is_rejected_with_reason() {
        let range = "`timeout` must be from 1ms to 720h";
        for (text, message) in [
            ("soon", "`soon` is not a duration"),
            ("", "`` is not a duration"),
            ("-", "`-` is not a duration"),
            (".5", "`.5` is not a duration"),
            ("5.", "`5.` is not a duration"),
            ("1.2.3", "`1.2.3` is not a duration"),
            ("5sec", "unknown unit `sec`"),
            ("5S", "unknown unit `S`"),
            ("1.5ms", "`1.5ms` is not a whole number of milliseconds"),
            ("0.0001", "`0.0001` is not a whole number of milliseconds"),
            ("1.00000000000000000001h", "`1.00000000000000000001h` is not a whole number of milliseconds"),
            ("0", range),
            ("-5", range),
            ("721h", range),
            ("31d", range),
            ("99999999999999999999999", range),
            ("18446744073709551615h", range),
        ] {
            assert_eq!(
                duration("timeout", text, MIN_DURATION).map_err(|problem| problem.to_string()),
                Err(message.to_owned()),
                "{text}"
            );
        }
    }

    #[test]
    fn sizes_accept_units_and_zero() {
        let read = |text| size("history", text, 1 << 16, 1 << 34).map_err(|problem| problem.to_string());
        for (text, bytes) in
            [("0", 0), ("65536", 1 << 16), ("64k", 1 << 16), ("16M", 16 << 20), ("16m", 16 << 20), ("16G", 1 << 34)]
        {
            assert_eq!(read(text), Ok(bytes), "{text}");
        }
        for text in ["63k", "17G", "1", "99999999999999999999", "18446744073709551615G"] {
            assert_eq!(read(text), Err("`history` must be from 64k to 16G".to_owned()), "{text}");
        }
        for text in ["", "M", "16 M", "16MB", "-1", "1.5M"] {
            assert_eq!(read(text), Err(format!("`{text}` is not a number of bytes")), "{text}");
        }
        for text in ["0", "64k", "16M", "3G", "65537"] {
            assert_eq!(size("history", text, 1, u64::MAX).map(format_size).unwrap_or_default(), text);
        }
    }

    #[test]
    fn metrics_port_alone_means_loopback() {
        let read = |text| Address::parse_metrics(text).map(|address| (address.host, address.port));
        let ip = |text: &str| super::super::address::Host::Ip(text.parse().unwrap());
        assert_eq!(read("9458"), Ok((ip("127.0.0.1"), 9458)));
        assert_eq!(read(":80"), Ok((ip("127.0.0.1"), 80)));
        assert_eq!(read("192.0.2.1"), Ok((ip("192.0.2.1"), 9458)));
        assert_eq!(read("tcp6://[::1]:99"), Ok((ip("::1"), 99)));
        assert_eq!(read("localhost:1"), Ok((ip("127.0.0.1"), 1)));
        assert_eq!(read("host"), Err(super::super::AddressError::Name));
        assert!(read("0").is_err() && read(":").is_err() && read("65536").is_err());
    }

    #[test]
    fn formatted_duration_round_trips() {
        for text in ["1ms", "25ms", "999ms", "1.5s", "33.33s", "1.001s", "90s", "2m", "1h", "720h"] {
            assert_eq!(format_duration(duration("timeout", text, MIN_DURATION).unwrap_or_default()), text);
        }
    }
}
