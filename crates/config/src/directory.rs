//! The `directory` line.

use alloc::borrow::{Cow, ToOwned as _};
use alloc::string::String;
use alloc::vec::Vec;

use super::limits::{MAX_DURATION, MAX_PATH_LEN};
use super::problem::Problem;
use super::value::duration_within;
use super::words::{PathAndOptions, path_and_options};
use crate::time::Duration;

/// Long enough to copy a large upload or database, so that a standby stays ready meanwhile.
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(60);
/// A deletion by mistake is usually noticed by the next morning.
const DEFAULT_KEEP: Duration = Duration::from_secs(24 * 3600);
/// A smaller `keep` without a unit was probably meant as hours or days.
const LEAST_LIKELY_KEEP_S: u64 = 600;
/// The lag is known only to about a heartbeat.
const MIN_TIME: Duration = Duration::from_secs(1);
/// The prefixes that name a volume of a container engine instead of a path.
pub(super) const VOLUME_PREFIXES: [&str; 2] = ["docker:", "podman:"];
/// These hold the identity or the running system of a host, which a copy of another host would destroy.
pub const HOST_DIRECTORIES: [&str; 9] = ["/boot", "/dev", "/etc", "/proc", "/run", "/sys", "/usr", "/var", "/var/lib"];

/// The options of a `directory` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryOptions {
    /// The patterns of the files that stay on their host.
    pub excludes: Vec<String>,
    /// A standby that lacks an older change is not promoted automatically.
    pub max_lag: Duration,
    /// How long a standby keeps deleted files.
    pub keep: Duration,
    /// Owners keep their numbers, even if these have other names on the standby.
    pub numeric_owners: bool,
    /// The data directories of database servers are accepted.
    pub allows_databases: bool,
}

impl Default for DirectoryOptions {
    fn default() -> Self {
        Self {
            excludes: Vec::new(),
            max_lag: DEFAULT_MAX_LAG,
            keep: DEFAULT_KEEP,
            numeric_owners: false,
            allows_databases: false,
        }
    }
}

impl DirectoryOptions {
    /// Reads the options of a `directory` part, with their defaults.
    pub fn of(options: &[(String, String)]) -> Self {
        let mut found = Self::default();
        for (name, value) in options {
            // The parser has accepted each option.
            let _ = found.set(name, value);
        }
        found
    }

    fn set<'t>(&mut self, name: &str, value: &'t str) -> Result<(), Problem<'t>> {
        let invalid = |why| Err(Problem::InvalidDirectory(why));
        match name {
            "exclude" if value.trim_matches('/').is_empty() || value.len() > MAX_PATH_LEN => {
                return invalid("`exclude` needs a pattern, such as exclude=/cache or exclude=*.tmp");
            }
            "exclude" => self.excludes.push(value.to_owned()),
            "max_lag" => self.max_lag = duration_within("max_lag", value, MIN_TIME, MAX_DURATION)?,
            "keep" => self.keep = duration_within("keep", value, MIN_TIME, MAX_DURATION)?,
            "owners" if matches!(value, "names" | "numbers") => self.numeric_owners = value == "numbers",
            "owners" => return invalid("`owners` must be names or numbers"),
            "databases" if matches!(value, "allow" | "refuse") => self.allows_databases = value == "allow",
            "databases" => return invalid("`databases` must be allow or refuse"),
            _ => return invalid("the options of `directory` are exclude, max_lag, keep, owners and databases"),
        }
        Ok(())
    }
}

/// Whether `path` is `directory`, or lies below it. Neither may end with a slash.
pub(super) fn contains(directory: &str, path: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn exclusive_key(path: &str, _: &[(String, String)]) -> (&'static str, String) {
    ("this directory", path.into())
}

fn parse_path(text: &str) -> Result<String, (usize, Problem<'_>)> {
    let invalid = |why| Err((0, Problem::InvalidDirectory(why)));
    if let Some(name) = VOLUME_PREFIXES.iter().find_map(|prefix| text.strip_prefix(prefix)) {
        let is_name = name.len() <= MAX_PATH_LEN
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        return if is_name { Ok(text.to_owned()) } else { invalid("this is not the name of a volume") };
    }
    if text == "/" || HOST_DIRECTORIES.contains(&text.trim_end_matches('/')) {
        return invalid("each host needs its own files here: name the service's directory below it");
    }
    let (path, _) = path_and_options(text, &[])?;
    if path.split('/').skip(1).any(|name| matches!(name, "" | "." | "..")) {
        return invalid("write this path without `.`, `..` or `//`");
    }
    Ok(path)
}

/// The warning about a valid word of the line that probably does not mean what its author thinks.
pub(super) fn doubt(word: &str) -> Option<Problem<'static>> {
    let seconds: u64 = word.strip_prefix("keep=")?.parse().ok()?;
    (seconds < LEAST_LIKELY_KEEP_S).then_some(Problem::KeepWithoutUnit(seconds))
}

/// Why a word that is no option cannot follow the path and these options.
fn why_stray(word: &str, options: &[(String, String)]) -> &'static str {
    let is_path = word.starts_with('/') || VOLUME_PREFIXES.iter().any(|prefix| word.starts_with(prefix));
    match options.last() {
        Some((name, _)) if name == "exclude" => {
            "write `exclude=` before each pattern, and put a pattern with spaces in quotes"
        }
        _ if is_path => "write one `directory` line for each directory, and options as NAME=VALUE",
        Some(_) => "write an option as NAME=VALUE, and a time without a space, such as keep=7d",
        None => "a path with spaces must be in quotes, and an option is written as NAME=VALUE",
    }
}

pub(super) fn parse<'t>(path: &'t str, rest: &'t [Cow<'t, str>]) -> PathAndOptions<'t> {
    let path = parse_path(path)?;
    let mut options: Vec<(String, String)> = Vec::new();
    for (at, word) in (1..).zip(rest) {
        let Some((name, value)) = word.split_once('=') else {
            return Err((at, Problem::InvalidDirectory(why_stray(word, &options))));
        };
        DirectoryOptions::default().set(name, value).map_err(|problem| (at, problem))?;
        if name == "exclude" && contains(&path, value) && path.matches('/').count() > 1 {
            let why = "a pattern is relative to the directory: write exclude=/cache for its subdirectory cache";
            return Err((at, Problem::InvalidDirectory(why)));
        }
        if name != "exclude" && options.iter().any(|(known, _)| known == name) {
            return Err((at, Problem::ParameterTwice { name }));
        }
        options.push((name.to_owned(), value.to_owned()));
    }
    Ok((path, options))
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::{NodeName, Part, Program, ReplicationMode, Resource, load};

    fn resource(lines: &str) -> Result<Resource, String> {
        let nodes = "secret \"a text that is long enough\"\nnode a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3";
        let outcome = load(&format!("{nodes}\nresource r {{\n{lines}\n}}"), &NodeName::new("a").unwrap());
        let messages: String = outcome.diagnostics.iter().map(|found| found.message.as_str()).collect();
        Ok(outcome.config.ok_or(messages)?.resources.remove(0))
    }

    #[test]
    fn directories_stand_alone_or_beside_a_database() {
        let files = "directory /srv/a/ exclude=*.tmp exclude=/cache max_lag=5s\ndirectory docker:shop_data";
        for (more, mode, has_database) in [
            ("unit x", ReplicationMode::Async, false),
            ("exec /x", ReplicationMode::Async, false),
            ("postgresql /db", ReplicationMode::Sync, true),
            ("exec /x\nreplication strict", ReplicationMode::Strict, true),
        ] {
            let Resource { exec, replication, .. } = resource(&format!("{files}\n{more}")).unwrap();
            assert_eq!((replication.unwrap().mode, exec.database().is_some()), (mode, has_database), "{more}");
            assert_eq!((exec.file_parts().count(), exec.max_file_lag()), (2, Some(Duration::from_secs(5))));
            assert_eq!(Program::from_lines(&exec.lines().unwrap()), Some(exec));
        }
    }

    #[test]
    fn owners_keep_their_numbers_beside_a_stack() {
        for (rest, is_numeric) in [("\ncompose /a", true), (" owners=names\ncompose /a", false), ("\nunit x", false)] {
            let parts = resource(&format!("directory /a{rest}")).unwrap().exec.copied_directories();
            let [Part::Replicated { options, .. }] = &parts[..] else { panic!("{parts:?}") };
            assert_eq!(DirectoryOptions::of(options).numeric_owners, is_numeric, "{rest}");
        }
    }

    #[test]
    fn keep_takes_days_and_a_number_alone_still_means_seconds() {
        for (time, seconds) in [("7d", 7 * 86_400), ("7", 7)] {
            let parts = resource(&format!("directory /a keep={time}")).unwrap().exec.copied_directories();
            let [Part::Replicated { options, .. }] = &parts[..] else { panic!("{parts:?}") };
            assert_eq!(DirectoryOptions::of(options).keep, Duration::from_secs(seconds));
        }
    }

    #[test]
    fn mistakes_are_refused() {
        for (lines, why) in [
            ("directory /etc/", "each host needs"),
            ("directory /srv/../etc", "without `.`"),
            ("directory /a /b", "one `directory` line"),
            ("directory /a exclude=", "needs a pattern"),
            ("directory /srv/a exclude=/srv/a/cache", "relative to"),
            ("directory /a delay=1", "the options of"),
            ("directory /a databases=yes", "allow or refuse"),
            ("directory /a databases=allow\npostgresql /a/db", "data of a database"),
            ("directory docker:../x", "name of a volume"),
            ("directory /a\nreplication sync", "only asynchronously"),
            ("directory /a\ndirectory /a/b", "lies inside"),
            ("directory /a\npostgresql /a/db", "data of a database"),
            ("filesystem /dev/x /a\ndirectory /a/b", "mounted only"),
        ] {
            let found = resource(lines).unwrap_err();
            assert!(found.contains(why), "{lines}: {found}");
        }
        assert!(resource("directory /a exclude=/db\npostgresql /a/db\ndirectory /ab").is_ok());
    }
}
