//! Recognizes the root of an operating system inside a tree, as a system container has it.

use std::path::Path;

/// Every system has this file or link.
const SIGN: &str = "etc/os-release";
/// A running system changes these all the time, and nobody misses their last seconds.
const ALWAYS_CHANGING: [&str; 16] = [
    "etc/adjtime",
    "etc/resolv.conf",
    "run",
    "tmp",
    "var/cache",
    "var/lib/apt",
    "var/lib/dhcp",
    "var/lib/dhcpcd",
    "var/lib/lastlog",
    "var/lib/logrotate",
    "var/lib/private/systemd",
    "var/lib/systemd",
    "var/lib/wtmpdb",
    "var/log",
    "var/spool/anacron",
    "var/tmp",
];
/// BIND keeps its zones and keys among the caches.
const DATA_IN_CACHE: &str = "var/cache/bind";

/// The path of a file of `tree` from the root of its system, if it is inside one.
pub(super) fn path_in<'a>(tree: &Path, file: &'a Path) -> Option<&'a Path> {
    let mut above = file.ancestors().skip(1).take_while(|top| top.starts_with(tree));
    file.strip_prefix(above.find(|top| top.join(SIGN).symlink_metadata().is_ok())?).ok()
}

/// Whether this is a log, a cache or a similar file of a system. Each failover leaves some of them unsent.
pub(super) fn always_changes(tree: &Path, file: &Path) -> bool {
    path_in(tree, file)
        .is_some_and(|path| ALWAYS_CHANGING.iter().any(|top| path.starts_with(top)) && !path.starts_with(DATA_IN_CACHE))
}
