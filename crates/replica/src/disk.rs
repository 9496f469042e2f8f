//! The condition and the size of the disks that hold a copy.

use alloc::format;
use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

/// Formats a number of bytes for people, such as "1.5 MB".
pub fn human_bytes(bytes: u64) -> String {
    match [(1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "kB")].into_iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{}.{} {unit}", bytes / size, bytes % size * 10 / size),
        None => format!("{bytes} B"),
    }
}

/// A fault of a copy's disks, from the mildest to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskFault {
    /// So little space is left that a new primary would fill it at once.
    Low,
    /// A write is overdue. The disk may be busy, or may have begun to hang.
    Slow,
    /// No space is left.
    Full,
    /// Writes end with an error, for example on a read-only file system.
    Unwritable,
    /// The disk completes no writes.
    Hung,
}

impl DiskFault {
    /// Whether a primary with this fault cannot store its clients' writes.
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Full | Self::Unwritable | Self::Hung)
    }

    /// The name in messages between nodes.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Slow => "slow",
            Self::Full => "full",
            Self::Unwritable => "unwritable",
            Self::Hung => "hung",
        }
    }

    /// The fault with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Low, Self::Slow, Self::Full, Self::Unwritable, Self::Hung].into_iter().find(|one| one.as_str() == name)
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Low => "its data disk is nearly full: free some space",
            Self::Slow => "its data disk is slow: check the storage",
            Self::Full => "its data disk is full: free some space",
            Self::Unwritable => "it cannot save to its data disk: see the server's log and dmesg",
            Self::Hung => "its data disk hangs: check the storage, and see dmesg",
        })
    }
}
