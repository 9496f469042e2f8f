//! The reasons why files are not copied, each with its remedy.

use std::io::{self, ErrorKind};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::key::Key;

/// A trouble is reported when it has lasted this long. Shorter spells are normal.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

/// The reason why a file is not copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Trouble {
    /// The standby's disk is full.
    Full,
    Error(String),
    /// The file changes again before it has been read.
    NoMoment,
    /// The kernel drops notifications, or new directories appear faster than they are read.
    Overrun,
}

impl Trouble {
    pub(super) fn of(error: &io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full,
            _ => Self::Error(error.to_string()),
        }
    }

    /// Whether the trouble ends when the service stops.
    pub(super) const fn is_busy(&self) -> bool {
        !matches!(self, Self::Full | Self::Error(_))
    }

    pub(super) fn explain(&self, path: &str) -> String {
        let waits = "A switchover works, but a failover may have to wait for an operator";
        match self {
            Self::Full => format!("cannot copy {path}: the disk of the standby is full. Free some space"),
            Self::Error(why) => format!("cannot copy {path}: {why}"),
            Self::NoMoment => format!(
                "the standby falls behind, because {path} never holds still. {waits}. For SQLite, use \
                 journal_mode=WAL. Otherwise exclude the file, or use drbd"
            ),
            Self::Overrun => format!(
                "the standby falls behind, because too many files change in {path}. {waits}. Exclude caches and \
                 temporary files, raise the sysctl fs.inotify.max_queued_events, or use drbd"
            ),
        }
    }
}

/// An error, and the file that has caused it. Without a file, the connection has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) key: Option<Key>,
    pub(super) error: io::Error,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self { key: None, error }
    }
}

/// Names the file of an error, as in `.map_err(at(&key))`.
pub(super) fn at(key: &Key) -> impl FnOnce(io::Error) -> Failure {
    |error| Failure { key: Some(key.clone()), error }
}
