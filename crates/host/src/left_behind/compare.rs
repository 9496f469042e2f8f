//! Decides from the inventories of two hosts what the primary has and a standby lacks. Does no I/O.

use std::collections::BTreeMap;
use std::path::Path;

use hastmon_core::config::word;
use serde::{Deserialize, Serialize};

use super::entry::{Entry, Rank, listed};
use super::inventory::{Inventory, Place};
use super::usual::{self, SITES, is_configuration};
use super::{Shape, accounts, remedy};

/// If more entries than this lie directly in one of the [`SITES`], one entry for that directory replaces them.
const MAX_SIBLINGS: usize = 3;

/// The result of comparing a primary with its standbys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    /// The differences.
    pub entries: Vec<Entry>,
    /// The places in which no difference was found, but not all files were read. A second comparison reads further.
    pub unfinished: Vec<String>,
    /// The standbys that were compared.
    pub standbys: Vec<String>,
    /// For each standby that could not be compared, a message that says why.
    pub gaps: Vec<String>,
}

/// Lists the files and accounts that the primary has and the standby lacks. Each host is given as its name and its
/// inventory.
pub fn compare((primary, own): (&str, &Inventory), (standby, theirs): (&str, &Inventory)) -> Comparison {
    let mut found = Comparison { standbys: vec![standby.to_owned()], ..Comparison::default() };
    let pair = Pair { primary, standby, places: &own.places, skipped: &theirs.skipped };
    let absent = Place { is_complete: true, ..Place::default() };
    for (name, place) in &own.places {
        let other = theirs.places.get(name).unwrap_or(&absent);
        if pair.is_skipped(Path::new(name)) || (place.identity.is_some() && place.identity == other.identity) {
            continue;
        }
        let entries = pair.entries(name, place, other);
        if entries.is_empty() && !(place.is_complete && (other.is_complete || has_all(place, other))) {
            found.unfinished.push(name.clone());
        }
        found.entries.extend(entries);
    }
    for top in SITES {
        let is_inside = |entry: &&Entry| Path::new(&entry.subject).parent() == Some(Path::new(top));
        let inner: Vec<String> = found.entries.iter().filter(is_inside).map(|entry| entry.subject.clone()).collect();
        if inner.len() > MAX_SIBLINGS {
            found.entries.push(stays_behind(Rank::DATA, top, &format!("it has {}", listed(&inner)), &Place::default()));
        }
    }
    let all: Vec<String> = found.entries.iter().map(|entry| entry.subject.clone()).collect();
    let is_inner = |entry: &Entry| {
        let is_around = |outer: &String| *outer != entry.subject && Path::new(&entry.subject).starts_with(outer);
        // An entry within another is dropped, except for ssh keys: the line that is advised for the outer directory
        // excludes them.
        all.iter().any(is_around) && !entry.subject.contains("/.ssh/")
    };
    found.entries.retain(|entry| !is_inner(entry));
    found.entries.extend(accounts::compare(&own.accounts, (standby, &theirs.accounts), own.needs_numbers));
    found.entries.sort_by_key(|entry| entry.rank);
    found
}

/// Whether the standby's inventory lists every file of the primary's, so that its unread rest does not matter. In a
/// service's configuration it does matter, because a further file changes the service.
fn has_all(own: &Place, other: &Place) -> bool {
    !own.configures && own.files.keys().all(|file| other.files.contains_key(file))
}

/// The two hosts of one comparison.
struct Pair<'a> {
    primary: &'a str,
    standby: &'a str,
    places: &'a BTreeMap<String, Place>,
    /// The paths that the standby has not read, because it warns of them as stores. Their absence from its inventory is
    /// no difference.
    skipped: &'a [String],
}

impl Pair<'_> {
    fn is_skipped(&self, path: &Path) -> bool {
        self.skipped.iter().any(|top| path.starts_with(top))
    }

    /// The files of `own` that are known to be missing or different in `other`. Files that belong to another place
    /// within this one are left to that place.
    fn lacking<'p>(&self, name: &str, own: &'p Place, other: &Place) -> Vec<&'p str> {
        let lacks = |(file, sum): &(&String, &u64)| match other.files.get(*file) {
            Some(theirs) => theirs != *sum,
            None => other.is_complete && !self.is_skipped(&Path::new(name).join(file)),
        };
        let is_in_inner_place = |file: &&str| {
            let mut inner = Path::new(file).ancestors().filter(|inner| !inner.as_os_str().is_empty());
            inner.any(|inner| self.places.contains_key(&format!("{name}/{}", inner.display())))
        };
        own.files.iter().filter(lacks).map(|(file, _)| file.as_str()).filter(|file| !is_in_inner_place(file)).collect()
    }

    /// The entries for one place, which is `own` on the primary and `other` on the standby.
    fn entries(&self, name: &str, own: &Place, other: &Place) -> Vec<Entry> {
        let (path, lacking) = (Path::new(name), self.lacking(name, own, other));
        if own.configures || own.is_file || is_configuration(path) {
            // A file that only the standby has also counts, because a further drop-in changes the service too.
            let differs = !lacking.is_empty() || (own.configures && !self.lacking(name, other, own).is_empty());
            return Vec::from_iter(differs.then(|| self.configuration(name, own, other, &lacking)));
        }
        let is_state = path.starts_with("/var/lib") || path.starts_with("/opt") || path.starts_with("/usr");
        let is_written = |file: &&str| own.written.keys().any(|top| path.join(file).starts_with(top));
        // A missing directory counts even if it is empty, because an administrator has created it for a purpose. A
        // package's directory counts only if the service is known to use it, because packages create theirs when they
        // first run.
        let is_missing = own.exists && !other.exists && (own.evidence.is_some() || !is_state);
        if own.written.contains_key(name) || (lacking.iter().all(is_written) && !is_missing) {
            return own.written.iter().map(|(top, why)| stays_behind(Rank::USED_DATA, top, why, own)).collect();
        }
        let standby = self.standby;
        let mut why = match lacking.first() {
            Some(first) if other.exists => {
                let least = if own.is_complete { "" } else { "at least " };
                format!("{standby} lacks {least}{} of its files, such as {first}", lacking.len())
            }
            _ => format!("it is missing on {standby}"),
        };
        let evidence = own.evidence.as_ref().or(own.written.values().next());
        why.extend(own.evidence.iter().map(|evidence| format!("; {evidence}")));
        let rank = match evidence {
            Some(_) => Rank::USED_DATA,
            None if is_state => Rank::STATE,
            None => Rank::DATA,
        };
        vec![stays_behind(rank, name, &why, own)]
    }

    /// The entry for a file or directory of configuration that differs. `lacking` are the files that differ.
    fn configuration(&self, name: &str, own: &Place, other: &Place, lacking: &[&str]) -> Entry {
        let Self { primary, standby, .. } = self;
        let is_usual = usual::place_of(Path::new(name)) == Some(Path::new(name));
        let state = match (own.files.is_empty(), other.files.is_empty()) {
            (true, _) => format!("is missing on {primary}"),
            // The standby lists such a path only if its own configuration refers to it, so the path may exist there.
            (_, true) if !own.configures && !is_usual => format!("is missing or unused on {standby}"),
            (_, true) => format!("is missing on {standby}"),
            _ => format!("differs between {primary} and {standby}"),
        };
        let example =
            lacking.first().filter(|_| !own.is_file && !other.files.is_empty()).map(|file| format!("such as {file}"));
        let details: Vec<String> = example.into_iter().chain(own.evidence.clone()).collect();
        let evidence = if details.is_empty() { String::new() } else { format!(" ({})", details.join("; ")) };
        let what = if own.is_file || other.is_file { "the file" } else { "the configuration in" };
        let remedy = if own.is_file || other.is_file || usual::is_shared_configuration(name) {
            "copy it".to_owned()
        } else {
            remedy(name, &Shape { is_file: false, has_keys: own.has_keys, database: None })
        };
        let path = word(name);
        Entry {
            rank: if own.configures || own.evidence.is_some() { Rank::USED_CONFIGURATION } else { Rank::CONFIGURATION },
            subject: name.to_owned(),
            text: format!(
                "{what} {path} {state}{evidence}: {remedy}, or add `local_path {path}` if each host has its own"
            ),
        }
    }
}

/// The entry that says that `name` would stay behind. `name` is the path of `place`, or of a directory in it.
fn stays_behind(rank: Rank, name: &str, evidence: &str, place: &Place) -> Entry {
    let database = place.database.clone().filter(|(_, data)| Path::new(data).starts_with(name));
    let remedy = remedy(name, &Shape { is_file: false, has_keys: place.has_keys, database });
    Entry { rank, subject: name.to_owned(), text: super::warning(name, name, evidence, &remedy) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(files: &[(&str, u64)]) -> Place {
        let files = files.iter().map(|(name, sum)| (name.to_string(), *sum)).collect();
        Place { exists: true, is_complete: true, files, ..Place::default() }
    }

    fn found<const N: usize, const M: usize>(a: [(&str, Place); N], b: [(&str, Place); M]) -> Comparison {
        let host = |places: Vec<(&str, Place)>| Inventory {
            places: places.into_iter().map(|(name, place)| (name.to_owned(), place)).collect(),
            ..Inventory::default()
        };
        compare(("a", &host(a.into())), ("b", &host(b.into())))
    }

    fn subjects(found: &Comparison) -> Vec<&str> {
        found.entries.iter().map(|entry| entry.subject.as_str()).collect()
    }

    #[test]
    fn only_what_the_standby_lacks_is_named_and_data_comes_first() {
        let queue = Place { written: [("/var/spool/q".into(), "a queue".into())].into(), ..place(&[]) };
        let a = [
            ("/etc/samba", place(&[("smb.conf", 1)])),
            ("/home", place(&[("ann/.profile", 1), ("ann/letter", 2)])),
            ("/opt/tool", place(&[("run", 1)])),
            ("/srv/empty", place(&[])),
            ("/var/lib/empty", place(&[])),
            ("/var/spool/q", queue.clone()),
        ];
        let b = [
            ("/etc/samba", place(&[("smb.conf", 2)])),
            ("/home", place(&[("ann/.profile", 1)])),
            ("/opt/tool", place(&[("run", 1), ("more", 2)])),
            ("/var/spool/q", queue),
        ];
        let found = found(a, b);
        assert_eq!(subjects(&found), ["/var/spool/q", "/home", "/srv/empty", "/etc/samba"]);
        let expected = "/home would stay behind in a move (b lacks 1 of its files, such as ann/letter): add `directory /home \
                        exclude=.ssh` before the service, or add `local_path /home` if each host has its own";
        assert_eq!(found.entries[1].text, expected);
        assert!(
            found.entries[3].text.contains("differs between a and b (such as smb.conf): add `directory /etc/samba`")
        );
        assert!(found.unfinished.is_empty());
    }

    #[test]
    fn place_that_was_not_read_in_full_is_never_taken_for_equal() {
        let cut = |files| Place { is_complete: false, ..place(files) };
        for (a, b) in [(cut(&[("x", 1)]), cut(&[("x", 1)])), (place(&[("x", 1)]), cut(&[("y", 1)]))] {
            let found = found([("/srv/big", a)], [("/srv/big", b)]);
            assert!(found.entries.is_empty() && found.unfinished == ["/srv/big"]);
        }
        assert_eq!(subjects(&found([("/srv/big", cut(&[("x", 1)]))], [("/srv/big", place(&[]))])), ["/srv/big"]);
        let shared = |sum| [("/srv/big", Place { identity: Some(7), is_complete: false, ..place(&[("x", sum)]) })];
        let found = found(shared(1), shared(2));
        assert!(found.entries.is_empty() && found.unfinished.is_empty(), "both nodes see the same directory");
    }

    #[test]
    fn further_configuration_of_the_service_counts_and_many_sites_become_one_entry() {
        let unit = |files| [("/etc/systemd/system/x.service.d", Place { configures: true, ..place(files) })];
        assert!(found(unit(&[]), unit(&[("own.conf", 1)])).entries[0].text.contains("is missing on a"));
        let sites = ["/var/www/1", "/var/www/2", "/var/www/3", "/var/www/4"].map(|name| (name, place(&[("x", 1)])));
        assert_eq!(subjects(&found(sites, [])), ["/var/www"]);
    }
}
