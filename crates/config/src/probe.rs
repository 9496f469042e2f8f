//! The probes of `check` and `require` lines, and how they are displayed. This module never runs a probe.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::format::{format_duration, in_quotes, quote};
use super::limits::{DEFAULT_PROBE_FALL, DEFAULT_PROBE_INTERVAL, DEFAULT_PROBE_RISE, DEFAULT_PROBE_TIMEOUT};
use super::mask::output::masked_output;
use super::mask::{masked_arguments, remove_arguments, short_options};
use super::url::Url;
use crate::time::Duration;

/// The words that begin a probe other than a URL.
pub(super) const KINDS: [&str; 5] = ["unit", "process", "link", "ping", "command"];
/// The options of every probe.
pub(super) const TIMING_OPTIONS: [&str; 4] = ["interval", "timeout", "fall", "rise"];
/// The further options of HTTP probes.
pub(super) const HTTP_OPTIONS: [&str; 5] = ["status", "body", "host", "ca", "insecure"];
/// An option of keepalived. It is recognized only to be rejected.
pub(super) const WEIGHT: &str = "weight";

/// One `check` or `require` line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The thing to test.
    pub target: ProbeTarget,
    /// The time from the start of one attempt to the start of the next.
    pub interval: Duration,
    /// The time limit of one attempt.
    pub timeout: Duration,
    /// Number of failed attempts in a row after which the probe has failed; at least 1.
    pub fall: u32,
    /// Number of successful attempts in a row after which a failed probe passes again; at least 1.
    pub rise: u32,
    /// The line sets `interval` or `fall` itself.
    pub is_paced: bool,
}

impl Probe {
    /// The requirement that stands for all links of the system container that `unit` runs. Their changes cause events, so
    /// it needs few attempts.
    pub fn links_of(unit: &str) -> Self {
        let (interval, timeout) = (DEFAULT_PROBE_INTERVAL * 5, DEFAULT_PROBE_TIMEOUT * 5);
        let (target, fall, rise) = (ProbeTarget::Link(unit.into()), DEFAULT_PROBE_FALL, DEFAULT_PROBE_RISE);
        Self { target, interval, timeout, fall, rise, is_paced: false }
    }
}

/// The thing that a probe tests.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeTarget {
    /// A GET request gets the expected response.
    Http(HttpProbe),
    /// A connection is accepted.
    Tcp {
        /// A name or an IP address, without brackets.
        host: String,
        /// The port to connect to.
        port: u16,
    },
    /// A unit of the service manager is running.
    Unit(String),
    /// A process with this name is running.
    Process(String),
    /// A network interface is up and has a carrier.
    Link(String),
    /// Any one of these hosts answers an echo request.
    Ping(Vec<String>),
    /// A program, run with these arguments and no shell, exits with 0.
    Command(Vec<String>),
}

/// An HTTP request and the response that it must get.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpProbe {
    /// The `http://` or `https://` URL as written. It may hold credentials.
    pub url: String,
    /// The status codes that pass, in ascending order. Empty: 2xx and 3xx.
    pub status: Vec<u16>,
    /// Text that the body must contain.
    pub body: Option<String>,
    /// The Host header, which is also the name that the certificate must have.
    pub host: Option<String>,
    /// A file of certificates to trust instead of the system's.
    pub ca_file: Option<String>,
    /// Accept any certificate.
    pub insecure: bool,
}

/// The reaction to a failed `check`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr, strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum CheckFailure {
    /// Move the resource to another node if one is ready, otherwise restart it in place.
    #[default]
    Move,
    /// Restart the resource in place first.
    Restart,
    /// Only report the failure.
    Log,
}

impl CheckFailure {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Move, Self::Restart, Self::Log];

    /// The keyword in the configuration.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The name of the probe in status, logs and metrics. It has no options, credentials, query string or program
/// arguments, so two probes may have the same name.
impl fmt::Display for ProbeTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(http) => f.write_str(&http.name()),
            Self::Tcp { host, port } if host.contains(':') => write!(f, "tcp://[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "tcp://{host}:{port}"),
            Self::Unit(name) => write!(f, "unit {name}"),
            Self::Process(name) => write!(f, "process {name}"),
            Self::Link(name) => write!(f, "link {name}"),
            Self::Ping(hosts) => write!(f, "ping {}", hosts.join(" ")),
            Self::Command(words) => write!(f, "command {}", words.first().map_or("", String::as_str)),
        }
    }
}

/// Leaves out the arguments of a command, which may hold credentials.
impl fmt::Debug for ProbeTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(http) => http.fmt(f),
            _ => write!(f, "{self}"),
        }
    }
}

/// Leaves out the credentials and the query string of the URL.
impl fmt::Debug for HttpProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpProbe")
            .field("url", &self.name())
            .field("status", &self.status)
            .field("body", &self.body)
            .field("host", &self.host)
            .field("ca_file", &self.ca_file)
            .field("insecure", &self.insecure)
            .finish()
    }
}

impl HttpProbe {
    fn name(&self) -> String {
        Url::split(&self.url).map(|url| url.without_secrets()).unwrap_or_default()
    }

    fn words(&self, masked: bool) -> Vec<String> {
        let url = if masked { Url::split(&self.url).map(|url| url.masked()) } else { Some(self.url.clone()) };
        let url = url.unwrap_or_default();
        let mut words = Vec::from([if url.contains(['{', '}', '"', '\\']) { in_quotes(&url) } else { url }]);
        words.extend((!self.status.is_empty()).then(|| format!("status {}", status_ranges(&self.status))));
        for (name, value) in [("body", &self.body), ("host", &self.host), ("ca", &self.ca_file)] {
            words.extend(value.iter().map(|value| format!("{name} {}", argument(value))));
        }
        words.extend(self.insecure.then(|| "insecure".to_owned()));
        words
    }
}

impl Probe {
    /// A probe with the default options.
    pub const fn new(target: ProbeTarget) -> Self {
        Self {
            target,
            interval: DEFAULT_PROBE_INTERVAL,
            timeout: DEFAULT_PROBE_TIMEOUT,
            fall: DEFAULT_PROBE_FALL,
            rise: DEFAULT_PROBE_RISE,
            is_paced: false,
        }
    }

    /// An error of this probe, with the passwords in a command's arguments and output masked.
    pub fn without_secrets(&self, error: String) -> String {
        if let ProbeTarget::Command(words) = &self.target {
            masked_output(&remove_arguments(error, words), &[])
        } else {
            error
        }
    }

    /// The configuration text after `check` or `require`. With `masked`, possible secrets are hidden.
    pub(super) fn line(&self, masked: bool) -> String {
        match &self.target {
            ProbeTarget::Command(words) if masked => {
                Self { target: ProbeTarget::Command(short_options::masked(words)), ..*self }.compared_line(masked)
            }
            _ => self.compared_line(masked),
        }
    }

    /// The line without masks in short options. Nodes of all releases compare its digest.
    pub(super) fn compared_line(&self, masked: bool) -> String {
        let after = |kind: &str, words: &[String]| {
            [kind.to_owned()].into_iter().chain(words.iter().map(|word| argument(word))).collect::<Vec<_>>()
        };
        let mut words = match &self.target {
            ProbeTarget::Http(http) => http.words(masked),
            ProbeTarget::Tcp { .. } => Vec::from([self.target.to_string()]),
            ProbeTarget::Unit(name) => after("unit", core::slice::from_ref(name)),
            ProbeTarget::Process(name) => after("process", core::slice::from_ref(name)),
            ProbeTarget::Link(name) => after("link", core::slice::from_ref(name)),
            ProbeTarget::Ping(hosts) => after("ping", hosts),
            ProbeTarget::Command(words) if masked => after("command", &masked_arguments(words)),
            ProbeTarget::Command(words) => after("command", words),
        };
        let has_fall = self.fall != DEFAULT_PROBE_FALL;
        // Writing a default `interval` or `fall` changes the meaning of the line: see `is_paced`.
        let has_interval = self.interval != DEFAULT_PROBE_INTERVAL || (self.is_paced && !has_fall);
        let has_timeout = self.timeout != DEFAULT_PROBE_TIMEOUT;
        words.extend(has_interval.then(|| format!("interval {}", format_duration(self.interval))));
        words.extend(has_timeout.then(|| format!("timeout {}", format_duration(self.timeout))));
        words.extend(has_fall.then(|| format!("fall {}", self.fall)));
        words.extend((self.rise != DEFAULT_PROBE_RISE).then(|| format!("rise {}", self.rise)));
        words.join(" ")
    }
}

/// The name of the option that this word spells, if any.
pub(super) fn option_name(word: &str) -> Option<&'static str> {
    TIMING_OPTIONS.into_iter().chain(HTTP_OPTIONS).chain([WEIGHT]).find(|name| *name == word)
}

/// Quotes a word if it would otherwise be rejected or read as an option.
fn argument(word: &str) -> String {
    if option_name(word).is_some() || word == "//" { in_quotes(word) } else { quote(word).into_owned() }
}

/// Formats ascending status codes as `200-204,301`.
fn status_ranges(codes: &[u16]) -> String {
    let runs = codes.chunk_by(|code, next| next.checked_sub(*code) == Some(1));
    let ranges = runs.map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u16::to_string).collect(),
    });
    ranges.collect::<Vec<_>>().join(",")
}
