//! The `drbd` line.

use alloc::borrow::{Cow, ToOwned as _};
use alloc::string::{String, ToString as _};

use super::limits::MAX_PATH_LEN;
use super::problem::Problem;
use super::value;
use super::words::{PathAndOptions, pairs};
use crate::time::Duration;

/// The port of minor 0. Each further minor uses the next port, so that a second resource needs only `minor=`.
const FIRST_PORT: u16 = 7788;
/// A sound disk can pause for several seconds, and nobody waits for longer than the maximum.
const MIN_DETACH_TIME: Duration = Duration::from_secs(10);
const MAX_DETACH_TIME: Duration = Duration::from_secs(3600);
/// The path of a DRBD device, before its minor number.
pub(super) const DEVICE_PREFIX: &str = "/dev/drbd";

/// The values of a `drbd` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrbdLine<'a> {
    /// The name of a resource in DRBD's own configuration.
    Existing(&'a str),
    /// A backing device, for which hastmon writes that configuration.
    Device {
        /// The path of the device.
        disk: &'a str,
        /// The number in `/dev/drbdN`.
        minor: u8,
        /// The TCP port of both nodes.
        port: u16,
        /// The device for the metadata. `None` keeps them at the end of `disk`.
        meta: Option<&'a str>,
    },
}

/// The options that both forms of the line have, and the network of a backing device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrbdOptions {
    /// A copy that may have been restored is compared with the primary before it counts as in sync.
    pub compares: bool,
    /// A primary gives up a disk that hangs for this long.
    pub detach_after: Option<Duration>,
    /// The index of the nodes' addresses that DRBD uses.
    pub network: usize,
    /// The operator has stated that nobody else can read that network.
    pub is_protected: bool,
}

impl DrbdOptions {
    /// Reads the options of a `drbd` part, with their defaults.
    pub fn of(options: &[(String, String)]) -> Self {
        let option = |wanted| options.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
        Self {
            compares: option("compare").is_none_or(|text| value::switch(text).unwrap_or(true)),
            detach_after: option("detach_after").and_then(detach_time),
            network: option("network").and_then(|text| text.parse::<usize>().ok()?.checked_sub(1)).unwrap_or(0),
            is_protected: option("protected").is_some_and(|text| value::switch(text).unwrap_or(false)),
        }
    }
}

impl<'a> DrbdLine<'a> {
    /// Reads the values of a `drbd` part, with their defaults.
    pub fn of(disk: &'a str, options: &'a [(String, String)]) -> Self {
        if !disk.starts_with('/') {
            return Self::Existing(disk);
        }
        let option = |wanted| options.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
        let minor = option("minor").and_then(|text| text.parse().ok()).unwrap_or(0);
        let port = option("port").and_then(|text| text.parse().ok()).unwrap_or(FIRST_PORT + u16::from(minor));
        Self::Device { disk, minor, port, meta: option("meta") }
    }
}

/// The minor or the DRBD resource, which only one resource may own.
pub(super) fn exclusive_key(disk: &str, options: &[(String, String)]) -> (&'static str, String) {
    match DrbdLine::of(disk, options) {
        DrbdLine::Device { minor, .. } => ("this DRBD minor", minor.to_string()),
        DrbdLine::Existing(name) => ("this DRBD resource", name.to_owned()),
    }
}

fn detach_time(text: &str) -> Option<Duration> {
    value::duration_within("detach_after", text, MIN_DETACH_TIME, MAX_DETACH_TIME).ok()
}

/// Paths and names are written into DRBD's configuration and passed to its tools, so they are limited to plain text.
fn is_plain(word: &str, punctuation: &str) -> bool {
    (1..=MAX_PATH_LEN).contains(&word.len())
        && word.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn is_backing_device(word: &str) -> bool {
    word.starts_with('/') && !word.starts_with(DEVICE_PREFIX) && is_plain(word, "/_.:+@=,-")
}

/// Parses the words after the keyword.
pub(super) fn parse<'t>(disk: &'t str, rest: &'t [Cow<'t, str>]) -> PathAndOptions<'t> {
    let is_name = is_plain(disk, "_.-") && !disk.starts_with(['-', '.']) && disk != "all";
    if !is_name && !is_backing_device(disk) {
        return Err((0, Problem::NotADrbdDisk(disk)));
    }
    let options = pairs(rest, 1, Problem::NotAnOption)?;
    for (at, (name, value)) in (1..).zip(&options) {
        let (is_valid, why) = match name.as_str() {
            "compare" => (value::switch(value).is_ok(), "`compare` must be on or off"),
            "detach_after" => (detach_time(value).is_some(), "`detach_after` must be a time from 10s to 1h"),
            _ if is_name => (false, "an existing DRBD resource has this option in its own file: remove it here"),
            "network" => (
                value.parse::<u8>().is_ok_and(|at| at > 0),
                "`network` must be 1 for the nodes' first addresses, 2 for their second, and so on",
            ),
            "protected" => (value::switch(value).is_ok(), "`protected` must be on or off"),
            "minor" => (value.parse::<u8>().is_ok(), "`minor` must be a number from 0 to 255"),
            "port" => (value.parse::<u16>().is_ok_and(|port| port > 0), "`port` must be a number from 1 to 65535"),
            "meta" => (is_backing_device(value) && value != disk, "`meta` must be the path of another block device"),
            _ => (false, "the options of `drbd` are minor, port, meta, network, protected, compare and detach_after"),
        };
        if !is_valid {
            return Err((at, Problem::InvalidDrbd(why)));
        }
    }
    Ok((disk.to_owned(), options))
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::{NodeName, load};

    #[test]
    fn two_resources_cannot_share_a_port_and_a_network_must_exist() {
        let is_valid = |first: &str, second: &str| {
            let nodes = "secret x\nnode a 192.0.2.1 198.51.100.1\nnode b 192.0.2.2 198.51.100.2";
            let text = format!("{nodes}\nresource r {{\ndrbd /dev/a {first}\n}}\nresource s {{\ndrbd {second}\n}}");
            load(&text, &NodeName::new("a").unwrap()).config.is_some()
        };
        assert!(is_valid("network=2", "/dev/b minor=1") && is_valid("", "r0 compare=off detach_after=2m"));
        assert!(!is_valid("", "/dev/b minor=1 port=7788") && !is_valid("port=7789", "/dev/b minor=1"));
        assert!(!is_valid("network=3", "r0") && !is_valid("", "r0 network=1") && !is_valid("detach_after=1s", "r0"));
    }

    #[test]
    fn port_follows_the_minor_unless_it_is_given() {
        let device = |minor, port, meta| DrbdLine::Device { disk: "/dev/a", minor, port, meta };
        for (line, expected) in [
            ("drbd /dev/a", device(0, 7788, None)),
            ("drbd /dev/a minor=2 meta=/dev/b", device(2, 7790, Some("/dev/b"))),
            ("drbd /dev/a port=9", device(0, 9, None)),
            ("drbd r0", DrbdLine::Existing("r0")),
        ] {
            let text = format!("secret x\nnode a 192.0.2.1\nnode b 192.0.2.2\nresource r {{\n{line}\n}}");
            let exec = load(&text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0).exec;
            assert_eq!(exec.replicated_part().unwrap().drbd(), Some(expected));
            assert_eq!(crate::Program::from_lines(&exec.lines().unwrap()), Some(exec));
        }
    }
}
