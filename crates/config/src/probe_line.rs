//! Parses the words of a `check` or `require` line into a [`Probe`]. Errors never quote a URL.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

use super::limits::{
    MAX_INTERFACE_LEN, MAX_PATH_LEN, MAX_PING_HOSTS, MAX_PROBE_COUNT, MAX_PROBE_TIME, MAX_UNIT_LEN, MAX_URL_LEN,
    MIN_PROBE_TIME,
};
use super::probe::{HTTP_OPTIONS, HttpProbe, Probe, ProbeTarget, WEIGHT, option_name};
use super::problem::Problem;
use super::url::{self, Url};
use super::value;

/// The status codes of a final HTTP response.
const STATUS_CODES: RangeInclusive<u16> = 200..=599;

/// One word of the line.
pub(super) struct Word {
    pub(super) text: String,
    pub(super) span: Range<usize>,
    /// The word begins with a quote, so it is not the name of an option.
    pub(super) is_quoted: bool,
}

/// A result whose error has a source span.
type Parsed<'w, T> = Result<T, (Range<usize>, Problem<'w>)>;

/// An option with its value.
struct ProbeOption<'w> {
    name: &'static str,
    name_span: Range<usize>,
    /// The value, or the words of a list of status codes.
    values: Vec<&'w str>,
    /// The span of the last word.
    span: Range<usize>,
}

impl Word {
    /// The option that this word begins, and the value after its `=`.
    fn option(&self) -> Option<(&'static str, Option<&str>)> {
        let (name, value) = self.text.split_once('=').map_or((&*self.text, None), |(name, value)| (name, Some(value)));
        option_name(name).filter(|_| !self.is_quoted).map(|name| (name, value))
    }

    fn fail<'w, T>(&self, problem: Problem<'w>) -> Parsed<'w, T> {
        Err((self.span.clone(), problem))
    }
}

/// Parses `[OPTIONS] PROBE [OPTIONS]`.
pub(super) fn parse(words: &[Word]) -> Parsed<'_, Probe> {
    let mut options = Vec::new();
    let Some((first, rest)) = take_options(words, &mut options)?.split_first() else {
        return Err((words.last().map(|last| last.span.clone()).unwrap_or_default(), Problem::NoProbe));
    };
    let (target, rest) = target(first, rest)?;
    let mut probe = Probe::new(target);
    if let Some(stray) = take_options(rest, &mut options)?.first() {
        let is_http = matches!(probe.target, ProbeTarget::Http(_));
        return stray.fail(Problem::UnknownProbeOption { word: &stray.text, is_http });
    }
    let mut seen = BTreeSet::new();
    for option in &options {
        if !seen.insert(option.name) {
            return Err((option.name_span.clone(), Problem::ParameterTwice { name: option.name }));
        }
        apply(&mut probe, option)?;
    }
    Ok(probe)
}

/// Moves the options at the start of `words` to `options`, and returns the remaining words.
fn take_options<'w>(mut words: &'w [Word], options: &mut Vec<ProbeOption<'w>>) -> Parsed<'w, &'w [Word]> {
    while let Some((first, rest)) = words.split_first()
        && let Some((name, joined)) = first.option()
    {
        let wanted = usize::from(joined.is_none());
        let count = match name {
            WEIGHT => return first.fail(Problem::ProbeWeight),
            "insecure" => rest.iter().take(wanted).filter(|next| matches!(&*next.text, "on" | "off")).count(),
            "status" => {
                rest.iter().take_while(|next| next.text.starts_with(|c: char| c.is_ascii_digit())).count().max(wanted)
            }
            _ => wanted,
        };
        let Some((values, rest)) = rest.split_at_checked(count) else {
            return first.fail(Problem::NoOptionValue(name));
        };
        let span = values.last().unwrap_or(first).span.clone();
        let values = joined.into_iter().chain(values.iter().map(|word| word.text.as_str())).collect();
        options.push(ProbeOption { name, name_span: first.span.clone(), values, span });
        words = rest;
    }
    Ok(words)
}

/// Parses the probe that begins with `first`, and returns the words after it.
fn target<'w>(first: &'w Word, rest: &'w [Word]) -> Parsed<'w, (ProbeTarget, &'w [Word])> {
    let (form, count) = match first.text.as_str() {
        "unit" => ("unit NAME", 1),
        "process" => ("process NAME", 1),
        "link" => ("link INTERFACE", 1),
        "ping" => ("ping HOST ...", rest.iter().take_while(|word| word.option().is_none()).count()),
        "command" => ("command PROGRAM [ARGUMENT ...]", command_len(rest)),
        _ => return url_target(&first.text).map(|target| (target, rest)).or_else(|problem| first.fail(problem)),
    };
    let Some((values @ [value, ..], rest)) = rest.split_at_checked(count) else {
        return first.fail(Problem::IncompletePart { form });
    };
    let name = value.text.as_str();
    let target = match first.text.as_str() {
        "unit" if name.len() <= MAX_UNIT_LEN && url::is_name(name, ":-_.\\@") => ProbeTarget::Unit(name.to_owned()),
        "unit" => return value.fail(Problem::NotAUnit(name)),
        "link" if name.len() <= MAX_INTERFACE_LEN && url::is_name(name, "_.-+@#=") => {
            ProbeTarget::Link(name.to_owned())
        }
        "link" => return value.fail(Problem::NotALink(name)),
        "process" if name.is_empty() => return value.fail(Problem::EmptyName),
        _ if name.len() > MAX_PATH_LEN => return value.fail(Problem::LongPath(MAX_PATH_LEN)),
        "process" => ProbeTarget::Process(name.to_owned()),
        "ping" => ping(values)?,
        _ if is_program(name) => ProbeTarget::Command(values.iter().map(|word| word.text.clone()).collect()),
        _ => return value.fail(Problem::NotACommand),
    };
    Ok((target, rest))
}

/// The number of words of a command, without the options at its end.
fn command_len(words: &[Word]) -> usize {
    let has_value = |word: &Word| {
        word.option().filter(|(name, _)| !HTTP_OPTIONS.contains(name)).map(|(_, joined)| joined.is_some())
    };
    let mut command = words;
    loop {
        let option_len = match command {
            [_, .., last] if has_value(last) == Some(true) => 1,
            [_, .., name, _] if has_value(name) == Some(false) => 2,
            _ => return command.len(),
        };
        command = command.get(..command.len() - option_len).unwrap_or_default();
    }
}

/// Whether a word is an absolute path or a name to look up in `PATH`, and not a whole command line in quotes.
fn is_program(word: &str) -> bool {
    if word.starts_with('/') { !word.contains(" -") } else { url::is_name(word, "-_.+") }
}

fn ping(words: &[Word]) -> Parsed<'_, ProbeTarget> {
    if let Some(extra) = words.get(MAX_PING_HOSTS) {
        return extra.fail(Problem::TooManyAddresses { word: "ping", max: MAX_PING_HOSTS });
    }
    let hosts = words.iter().map(|word| {
        let host = word.text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&word.text);
        if url::is_host(host) { Ok(host.to_owned()) } else { word.fail(Problem::NotAPingHost(&word.text)) }
    });
    hosts.collect::<Result<_, _>>().map(ProbeTarget::Ping)
}

fn url_target(text: &str) -> Result<ProbeTarget, Problem<'static>> {
    let url = Url::split(text).filter(|url| matches!(url.scheme, "http" | "https" | "tcp"));
    let url = url.ok_or(Problem::NotAProbe { is_path: text.starts_with('/') })?;
    if text.len() > MAX_URL_LEN {
        return Err(Problem::LongUrl);
    }
    if text.contains('#') {
        return Err(Problem::HashInUrl);
    }
    if text.contains(|c: char| !c.is_ascii_graphic()) {
        return Err(Problem::UrlCharacter);
    }
    let endpoint = url.endpoint();
    if url.scheme != "tcp" {
        endpoint.ok_or(Problem::UrlHost)?;
        return Ok(ProbeTarget::Http(HttpProbe { url: text.to_owned(), ..HttpProbe::default() }));
    }
    match (endpoint, url.credentials, url.path, url.query) {
        (Some((host, Some(port))), None, "" | "/", None) => Ok(ProbeTarget::Tcp { host: host.to_owned(), port }),
        _ => Err(Problem::NotATcpProbe),
    }
}

fn apply<'w>(probe: &mut Probe, option: &ProbeOption<'w>) -> Parsed<'w, ()> {
    let (name, text) = (option.name, option.values.first().copied().unwrap_or_default());
    let located = |problem| (option.span.clone(), problem);
    let time = || value::duration_within(name, text, MIN_PROBE_TIME, MAX_PROBE_TIME).map_err(located);
    let count = || value::count(name, text, 1, MAX_PROBE_COUNT).map_err(located);
    let misplaced = |scheme| Err((option.name_span.clone(), Problem::OptionNeedsScheme { name, scheme }));
    match (name, &mut probe.target) {
        ("interval", _) => (probe.interval, probe.is_paced) = (time()?, true),
        ("fall", _) => (probe.fall, probe.is_paced) = (count()?, true),
        ("timeout", _) => probe.timeout = time()?,
        ("rise", _) => probe.rise = count()?,
        ("ca" | "insecure", ProbeTarget::Http(http)) if !http.url.starts_with("https") => return misplaced("https://"),
        (_, ProbeTarget::Http(http)) => apply_http(http, option).map_err(located)?,
        ("ca" | "insecure", _) => return misplaced("https://"),
        _ => return misplaced("http:// and https://"),
    }
    Ok(())
}

fn apply_http<'w>(http: &mut HttpProbe, option: &ProbeOption<'w>) -> Result<(), Problem<'w>> {
    let Some(&text) = option.values.first() else {
        // Only `insecure` needs no value.
        http.insecure = true;
        return Ok(());
    };
    match option.name {
        name if text.is_empty() => return Err(Problem::NoOptionValue(name)),
        "status" => http.status = status_codes(&option.values)?,
        "body" => http.body = Some(text.to_owned()),
        "host" if url::endpoint(text).is_none() => return Err(Problem::NotAHostHeader(text)),
        "host" => http.host = Some(text.to_owned()),
        "ca" if !text.starts_with('/') => return Err(Problem::RelativeCaFile),
        "ca" => http.ca_file = Some(value::path(text, MAX_PATH_LEN)?),
        _ => http.insecure = value::switch(text)?,
    }
    Ok(())
}

/// Parses codes, ranges and classes, separated by commas or blanks: `200,204 300-302 4xx`.
fn status_codes<'w>(words: &[&'w str]) -> Result<Vec<u16>, Problem<'w>> {
    let mut codes = BTreeSet::new();
    for item in words.iter().flat_map(|word| word.split([',', ' '])).filter(|item| !item.is_empty()) {
        codes.extend(status_range(item).ok_or(Problem::NotAStatus(item))?);
    }
    if codes.is_empty() { Err(Problem::NoOptionValue("status")) } else { Ok(codes.into_iter().collect()) }
}

fn status_range(item: &str) -> Option<RangeInclusive<u16>> {
    let code = |text: &str| text.parse().ok().filter(|code| STATUS_CODES.contains(code));
    if let Some(class) = item.strip_suffix("xx") {
        return Some(code(&[class, "00"].concat())?..=code(&[class, "99"].concat())?);
    }
    let (first, last) = item.split_once('-').unwrap_or((item, item));
    Some(code(first)?..=code(last)?).filter(|range| !range.is_empty())
}
