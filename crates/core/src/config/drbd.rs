//! The `drbd` line, and the rules for a resource that has one.

use alloc::borrow::{Cow, ToOwned as _};
use alloc::format;

use super::diagnostic::Problems;
use super::limits::MAX_PATH_LEN;
use super::params::Name;
use super::problem::Problem;
use super::program::{Part, pairs, usage};
use super::replication::Replication;
use super::syntax::{PartLine, Section};

/// The port of minor 0. Each further minor uses the next port, so that a second resource needs only `minor=`.
const FIRST_PORT: u16 = 7788;
/// The path of a DRBD device, before its minor number.
const DEVICE_PREFIX: &str = "/dev/drbd";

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

impl Part {
    /// The values of a `drbd` part, with their defaults.
    pub fn drbd(&self) -> Option<DrbdLine<'_>> {
        let Self::Drbd { disk, options } = self else { return None };
        if !disk.starts_with('/') {
            return Some(DrbdLine::Existing(disk));
        }
        let option = |wanted| options.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
        let minor = option("minor").and_then(|text| text.parse().ok()).unwrap_or(0);
        let port = option("port").and_then(|text| text.parse().ok()).unwrap_or(FIRST_PORT + u16::from(minor));
        Some(DrbdLine::Device { disk, minor, port, meta: option("meta") })
    }

    /// Whether the part mounts a DRBD device.
    pub fn mounts_drbd(&self) -> bool {
        matches!(self, Self::Filesystem { device, .. } if device.starts_with(DEVICE_PREFIX))
    }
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
pub(super) fn parse<'t>(words: &'t [Cow<'t, str>]) -> Result<Part, (usize, Problem<'t>)> {
    let (disk, rest) = words.split_first().ok_or((0, Problem::IncompletePart { form: usage(Name::Drbd) }))?;
    let is_name = is_plain(disk, "_.-") && !disk.starts_with(['-', '.']) && disk != "all";
    if !is_name && !is_backing_device(disk) {
        return Err((0, Problem::NotADrbdDisk(disk)));
    }
    if is_name && !rest.is_empty() {
        return Err((
            1,
            Problem::InvalidDrbd("an existing DRBD resource has its options in its own file: remove these"),
        ));
    }
    let options = pairs(rest, 1, Problem::NotAnOption)?;
    for (at, (name, value)) in (1..).zip(&options) {
        let (is_valid, why) = match name.as_str() {
            "minor" => (value.parse::<u8>().is_ok(), "`minor` must be a number from 0 to 255"),
            "port" => (value.parse::<u16>().is_ok_and(|port| port > 0), "`port` must be a number from 1 to 65535"),
            "meta" => (is_backing_device(value) && value != disk, "`meta` must be the path of another block device"),
            _ => (false, "the options of `drbd` are minor, port and meta"),
        };
        if !is_valid {
            return Err((at, Problem::InvalidDrbd(why)));
        }
    }
    Ok(Part::Drbd { disk: disk.as_ref().to_owned(), options })
}

/// Reports what does not fit the `drbd` line `first` of a resource.
pub(super) fn check(section: &Section, first: &PartLine, replication: &Replication, problems: &mut Problems) {
    let Some(line) = first.part.drbd() else { return };
    if replication.data_nodes.len() != 2 {
        problems.report(first.keyword.clone(), &Problem::DrbdNeedsTwoNodes(replication.data_nodes.len()));
    }
    if let Some(setting) = section.setting(Name::ReplicaOnly) {
        problems
            .report(setting.span.clone(), &Problem::InvalidDrbd("both copies of DRBD can take over: remove this line"));
    }
    for other in &section.parts {
        let Part::Filesystem { device, .. } = &other.part else { continue };
        let is_other_minor = |minor| {
            device.strip_prefix(DEVICE_PREFIX).is_some_and(|rest| rest.parse::<u32>().is_ok())
                && *device != format!("{DEVICE_PREFIX}{minor}")
        };
        let problem = match line {
            DrbdLine::Device { disk, minor, .. } if device == disk || is_other_minor(minor) => {
                Problem::NotTheDrbdDevice(minor)
            }
            _ if other.part.mounts_drbd() && other.keyword.start < first.keyword.start => {
                Problem::InvalidDrbd("parts start in their order: move this line below the `drbd` line")
            }
            _ => continue,
        };
        problems.report(other.value.clone(), &problem);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NodeName, load};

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
            assert_eq!(crate::config::Program::from_lines(&exec.lines().unwrap()), Some(exec));
        }
    }
}
