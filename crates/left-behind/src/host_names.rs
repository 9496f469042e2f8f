//! Finds data that moves, but that the service would not use on another host, because it chooses the path by the host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hastmon_config::Part;
use hastmon_part::footprint::{Footprint, Sign, written_files};
use hastmon_part::store::exclude::copies;
use hastmon_sys::host::host_name;

use super::entry::Entry;
use super::places::{is_disposable, is_system_root};
use super::{moved_by, real, sees_host_files};

/// Bounds the list for a service with a file for each table or queue.
const MAX_FILES: usize = 1000;
/// Programs give these names to their files on any host, so a host of such a name may match by chance.
const COMMON_NAMES: &str = "app backup base cloud data db debian dns files git index ldap mail main master media \
                            mysql node primary redis server store web wiki www";
const REMEDY: &str = "give the service one name on all hosts and rename its data, or run it as a whole machine \
                      (/usr/share/doc/hastmon/docs/machine.md)";

/// The files that the service has open for writing and that move with it, each with the directory of its line.
pub(super) fn open_data(footprint: &Footprint, parts: &[Part], local: &[PathBuf]) -> BTreeMap<PathBuf, PathBuf> {
    let tops: Vec<(&Part, PathBuf)> = parts.iter().filter_map(|part| Some((part, real(moved_by(part)?)))).collect();
    let mounts = footprint.stores.iter().filter(|store| matches!(store.sign, Sign::Mounted(_)));
    let mut mounts: Vec<(&Path, PathBuf)> = mounts.map(|store| (store.seen_as.as_path(), real(&store.name))).collect();
    // A machine keeps its name, which may be that of the host from which it was copied.
    mounts.retain(|(_, outer)| !is_system_root(outer));
    let on_host =
        |file: &Path| mounts.iter().find_map(|(inner, outer)| Some(outer.join(file.strip_prefix(inner).ok()?)));
    let mut all = BTreeMap::new();
    for process in &footprint.processes {
        let is_of_host = sees_host_files(*process);
        for (file, _) in written_files(*process) {
            if all.len() < MAX_FILES
                && let Some(file) = if is_of_host { Some(file) } else { on_host(&file) }
                && let Some((part, top)) = tops.iter().find(|(_, top)| file.starts_with(top))
                && file.strip_prefix(top).is_ok_and(|inner| !is_disposable(inner))
                && !local.iter().any(|top| file.starts_with(top))
                && file.exists()
                && (!part.has_files() || copies(part, &file))
            {
                all.insert(file, top.clone());
            }
        }
    }
    all
}

/// Whether a file name has `host` as a word, and not as its extension.
fn has_word(name: &str, host: &str) -> bool {
    name.match_indices(host).any(|(at, _)| {
        let (before, after) = (name.get(..at).unwrap_or_default(), name.get(at + host.len()..).unwrap_or_default());
        let is_extension = before.ends_with('.') && after.is_empty();
        !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric) && !is_extension
    })
}

/// The findings about the `open` files whose paths have this host's name or machine ID.
pub(super) fn findings(open: &BTreeMap<PathBuf, PathBuf>) -> Vec<Entry> {
    let (host, id) = (host_name().to_lowercase(), std::fs::read_to_string("/etc/machine-id").unwrap_or_default());
    let mut names = vec![host.split('.').next().unwrap_or_default(), id.trim()];
    names.retain(|name| !["", "localhost"].contains(name));
    let mut found = BTreeMap::new();
    for (file, top) in open {
        for path in file.ancestors().take_while(|path| path != top) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            let Some(host) = names.iter().find(|host| has_word(&name, host)) else { continue };
            let is_certain = name.contains('@') || !COMMON_NAMES.split_whitespace().any(|common| common == *host);
            let subject = path.display().to_string();
            let text =
                format!("{subject} is named after this host, so the service would not use it on another: {REMEDY}");
            found.insert(path, Entry::finding(subject, &text, path, is_certain));
        }
    }
    found.into_values().collect()
}

/// The finding if the service has opened other files in place of its former ones after a move. Each host is given as its
/// name and its open files. Numbers are ignored, because logs count their segments.
pub fn other_files((from, before): (&str, &BTreeSet<String>), (to, after): (&str, &BTreeSet<String>)) -> Option<Entry> {
    fn without<'a>(own: &'a BTreeSet<String>, other: &BTreeSet<String>) -> Vec<&'a Path> {
        let plain = |path: &String| path.replace(|c: char| c.is_ascii_digit(), "");
        let known: BTreeSet<String> = other.iter().map(plain).collect();
        own.iter().filter(|path| !known.contains(&plain(path))).map(Path::new).collect()
    }
    let (closed, opened) = (without(before, after), without(after, before));
    closed.iter().find_map(|old| {
        let replaces = |new: &&&Path| {
            let differences = old.iter().zip(new.iter()).filter(|(old, new)| old != new).count();
            differences == 1 && old.iter().count() == new.iter().count() && old.extension() == new.extension()
        };
        let (new, subject) = (opened.iter().find(replaces)?.display(), old.display().to_string());
        let text = format!("the service writes to {subject} on {from}, but to {new} on {to}: {REMEDY}");
        Some(Entry::finding(subject, &text, old.parent()?, true))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_counts_only_as_a_whole_word() {
        for name in ["rabbit@n1", "n1", "n1.db", "data-n1", "n1.example.org-bin.001"] {
            assert!(has_word(name, "n1"), "{name}");
        }
        for name in ["n10", "bin1", "mail.n1"] {
            assert!(!has_word(name, "n1"), "{name}");
        }
    }

    #[test]
    fn file_that_replaces_another_after_a_move_is_named_but_not_the_next_segment() {
        let found = |before: &[&str], after: &[&str]| {
            let set = |files: &[&str]| files.iter().map(ToString::to_string).collect();
            other_files(("a", &set(before)), ("b", &set(after))).map(|entry| entry.subject)
        };
        assert_eq!(found(&["/d/x/db", "/d/all"], &["/d/y/db", "/d/all"]).as_deref(), Some("/d/x/db"));
        assert_eq!(found(&["/d/009.wal", "/d/rarely.db"], &["/d/010.wal"]), None);
    }
}
