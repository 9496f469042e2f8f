//! Decides from the inventories of two hosts what the primary has and a standby lacks. Does no I/O.

use std::collections::BTreeMap;
use std::path::Path;

use hastmon_config::word;
use serde::{Deserialize, Serialize};

use super::entry::{Entry, Rank, listed};
use super::inventory::{AUTHORIZED_KEYS, Inventory, Place};
use super::usual::{self, SITES, is_configuration};
use super::{Shape, accounts, jobs, remedy};

/// If more entries than this lie directly in one of the [`SITES`], one entry for that directory replaces them.
const MAX_SIBLINGS: usize = 3;
/// A directory that many packages share has an entry for each of its first files that differ.
const MAX_FILES: usize = 5;

/// The result of comparing a primary with its standbys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    /// The differences.
    pub entries: Vec<Entry>,
    /// The places in which no difference was found, but not all files were read. A second comparison reads further.
    pub unfinished: Vec<String>,
    /// Those `unfinished` places for which a host had no time left.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub late: Vec<String>,
    /// The standbys that were compared.
    pub standbys: Vec<String>,
    /// For each standby that could not be compared, a message that says why.
    pub gaps: Vec<String>,
}

/// Lists the files and accounts that the primary has and the standby lacks. Each host is given as its name and its
/// inventory.
pub fn compare((primary, own): (&str, &Inventory), (standby, theirs): (&str, &Inventory)) -> Comparison {
    let mut found = Comparison { standbys: vec![standby.to_owned()], ..Comparison::default() };
    let pair = Pair { primary, standby, places: &own.places, theirs };
    let absent = Place { is_complete: true, ..Place::default() };
    for (name, place) in &own.places {
        let other = theirs.places.get(name).unwrap_or(&absent);
        if pair.is_skipped(Path::new(name)) || (place.identity.is_some() && place.identity == other.identity) {
            continue;
        }
        let mut entries = pair.entries(name, place, other);
        if entries.iter().all(|entry| !entry.is_used) {
            entries.splice(..0, pair.other_access(name, place, other));
        }
        if entries.is_empty() && !(place.is_complete && (other.is_complete || has_all(place, other))) {
            found.unfinished.push(name.clone());
            found.late.extend((place.is_late || other.is_late).then(|| name.clone()));
        }
        // Each user's keys are compared, whether or not the service has to do with that user.
        let is_unrelated = !place.concerns_service() || name.ends_with(AUTHORIZED_KEYS);
        entries.iter_mut().for_each(|entry| entry.is_unrelated = is_unrelated && !entry.is_used);
        found.entries.extend(entries);
    }
    for top in SITES {
        let is_inside = |entry: &&Entry| Path::new(&entry.subject).parent() == Some(Path::new(top));
        let inner: Vec<String> = found.entries.iter().filter(is_inside).map(|entry| entry.subject.clone()).collect();
        if inner.len() > MAX_SIBLINGS {
            let is_used = found.entries.iter().filter(is_inside).all(|entry| entry.is_used);
            let why = format!("it has {}", listed(&inner));
            let is_unrelated = found.entries.iter().filter(is_inside).any(|entry| entry.is_unrelated);
            let entry = stays_behind((Rank::DATA, is_used), top, &why, &Place::default());
            found.entries.push(Entry { is_unrelated, ..entry });
        }
    }
    let all = found.entries.clone();
    let is_inner = |entry: &Entry| {
        let is_around = |outer: &Entry| {
            let is_as_urgent = (outer.is_used || !entry.is_used) && (entry.is_unrelated || !outer.is_unrelated);
            is_as_urgent && outer.subject != entry.subject && Path::new(&entry.subject).starts_with(&outer.subject)
        };
        // An entry within another is dropped, except for ssh keys: the line that is advised for the outer directory
        // excludes them.
        all.iter().any(is_around) && !entry.subject.contains("/.ssh/")
    };
    found.entries.retain(|entry| !is_inner(entry));
    found.entries.extend(accounts::compare(&own.accounts, (standby, &theirs.accounts), own.needs_numbers));
    let lacking = own.jobs.iter().filter(|(sum, _)| !theirs.jobs.contains_key(sum));
    found.entries.extend(lacking.map(|(_, file)| pair.missing_job(file)));
    found.entries.extend(own.findings.iter().cloned());
    found.entries.extend(theirs.findings.iter().map(|entry| entry.clone().on(standby)));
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
    theirs: &'a Inventory,
}

impl Pair<'_> {
    /// The standby has not read the paths that it warns of as stores. Their absence from its inventory is no difference.
    fn is_skipped(&self, path: &Path) -> bool {
        self.theirs.skipped.iter().any(|top| path.starts_with(top))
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
        if own.configures || own.is_file || is_configuration(path) || jobs::is_of_cron(path) {
            return self.configuration(name, own, other, lacking);
        }
        let lacks_used = lacking.iter().any(|file| own.uses(&path.join(file)));
        let is_state = path.starts_with("/var/lib") || path.starts_with("/opt") || path.starts_with("/usr");
        let is_written = |file: &&str| own.written.keys().any(|top| path.join(file).starts_with(top));
        // A missing directory counts even if it is empty, because an administrator has created it for a purpose. A
        // package's directory counts only if the service is known to use it, because packages create theirs when they
        // first run.
        let is_missing = own.exists && !other.exists && (own.evidence.is_some() || !is_state);
        if own.written.contains_key(name) || (lacking.iter().all(is_written) && !is_missing) {
            let weight = |top| (Rank::USED_DATA, lacks_used || !own.guessed.contains(top));
            return own.written.iter().map(|(top, why)| stays_behind(weight(top), top, why, own)).collect();
        }
        let standby = self.standby;
        let mut why = match lacking.iter().find(|file| own.uses(&path.join(file))).or(lacking.first()) {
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
        let is_used = lacks_used
            || (is_missing && !own.used.is_empty())
            || own.written.keys().any(|top| !own.guessed.contains(top));
        vec![stays_behind((rank, is_used), name, &why, own)]
    }

    /// The entries for a file or directory of configuration. `differing` are the files that the standby lacks.
    fn configuration<'p>(
        &self,
        name: &str,
        own: &'p Place,
        other: &'p Place,
        mut differing: Vec<&'p str>,
    ) -> Vec<Entry> {
        if own.configures {
            // A file that only the standby has also counts, because a further drop-in changes the service too.
            differing.extend(self.lacking(name, other, own).into_iter().filter(|it| !own.files.contains_key(*it)));
        }
        differing.sort_by_key(|file| !own.uses(&Path::new(name).join(file)));
        let Some(first) = differing.first() else { return Vec::new() };
        let is_used = own.uses(&Path::new(name).join(first));
        let is_file = own.is_file || other.is_file;
        if !is_file && usual::is_shared(name) {
            let entry = |file: &&str| {
                let has = [own, other].map(|place| place.files.contains_key(*file));
                self.difference(&format!("{name}/{file}"), (true, is_used), has, None, own)
            };
            return differing.iter().take(MAX_FILES).map(entry).collect();
        }
        let has = [own, other].map(|place| !place.files.is_empty());
        let example = (!is_file && has == [true, true]).then_some(*first);
        vec![self.difference(name, (is_file, is_used), has, example, own)]
    }

    /// The entry for `name`, which is `place` or a file in it. `has` says whether the primary and the standby have it.
    fn difference(
        &self,
        name: &str,
        kind: (bool, bool),
        has: [bool; 2],
        example: Option<&str>,
        place: &Place,
    ) -> Entry {
        let (Self { primary, standby, .. }, (is_file, is_used), path) = (self, kind, Path::new(name));
        let mut around = path.ancestors().map(|path| path.to_string_lossy());
        let was_read = place.configures
            || usual::place_of(path) == Some(path)
            || around.any(|name| self.theirs.places.contains_key(&*name));
        let state = match has {
            [false, _] => format!("is missing on {primary}"),
            [_, false] if was_read => format!("is missing on {standby}"),
            [_, false] => format!("is not named by the configuration on {standby}"),
            _ => format!("differs between {primary} and {standby}"),
        };
        let details: Vec<String> =
            example.map(|it| format!("such as {it}")).into_iter().chain(place.evidence.clone()).collect();
        let evidence = if details.is_empty() { String::new() } else { format!(" ({})", details.join("; ")) };
        let line = remedy(name, &Shape { has_keys: place.has_keys, database: None });
        let remedy = match has {
            [false, _] => format!("remove it on {standby}, or create it on {primary}"),
            _ if jobs::is_of_cron(path) => {
                "cron runs on each host, so give each the service's jobs, with `hastmonctl is-primary` before them"
                    .into()
            }
            _ if path.starts_with("/etc/ssh") => format!("make it equal on {standby} ({})", accounts::GUIDE),
            // A node refuses a configuration with a unit that it lacks.
            [_, false] if path.parent() == Some(Path::new("/etc/systemd/system")) => {
                format!("install it on {standby}, and then {line}")
            }
            _ => line,
        };
        let what = if is_file { "the file" } else { "the configuration in" };
        let rank =
            if place.configures || place.evidence.is_some() { Rank::USED_CONFIGURATION } else { Rank::CONFIGURATION };
        let text = or_local(&format!("{what} {} {state}{evidence}: {remedy}", word(name)), name);
        Entry::new(rank, name.to_owned(), text, is_used)
    }

    /// The entry for the first path that the service uses, and that has another owner or mode on the standby.
    fn other_access(&self, name: &str, own: &Place, other: &Place) -> Option<Entry> {
        let (Self { primary, standby, .. }, is_shared) = (self, usual::is_shared(name));
        own.access.iter().find_map(|(file, ours)| {
            let path = if file.is_empty() { name.to_owned() } else { format!("{name}/{file}") };
            let (theirs, is_file) = (other.access.get(file)?, own.files.contains_key(file));
            let is_inner_place = !file.is_empty() && self.places.contains_key(&path);
            if theirs == ours || !own.uses(path.as_ref()) || is_inner_place || (is_shared && !is_file) {
                return None;
            }
            let subject = if is_shared { &path } else { name };
            let shape = Shape { has_keys: own.has_keys, database: None };
            let text = format!(
                "the owner and mode of {} are {ours} on {primary}, but {theirs} on {standby}: {}",
                word(&path),
                remedy(subject, &shape)
            );
            let (text, subject) = (or_local(&text, subject), subject.to_owned());
            Some(Entry::new(Rank::USED_CONFIGURATION, subject, text, true))
        })
    }

    /// The entry for a guarded cron line that the standby lacks. Only a file in /etc/cron.d has no jobs of the host.
    fn missing_job(&self, file: &str) -> Entry {
        let remedy = if Path::new(file).starts_with("/etc/cron.d") {
            remedy(file, &Shape { has_keys: false, database: None })
        } else {
            "add the same line there".to_owned()
        };
        let text = format!("{} lacks a job of the service in {}: {remedy}", self.standby, word(file));
        Entry::new(Rank::BEHAVIOUR, file.to_owned(), or_local(&text, file), true)
    }
}

/// Whether a `directory` line is no remedy: it cannot move accounts, and would make cron run a job on each host.
pub fn needs_other_remedy(entry: &Entry) -> bool {
    entry.rank == Rank::ACCOUNTS || jobs::is_of_cron(entry.subject.as_ref())
}

fn or_local(text: &str, path: &str) -> String {
    format!("{text}, or add `local_path {}` if each host has its own", word(path))
}

/// The entry that says that `name` would stay behind. `name` is the path of `place`, or of a directory in it.
fn stays_behind((rank, is_used): (Rank, bool), name: &str, evidence: &str, place: &Place) -> Entry {
    let database = place.database.clone().filter(|(_, data)| Path::new(data).starts_with(name));
    let remedy = remedy(name, &Shape { has_keys: place.has_keys, database });
    Entry::new(rank, name.to_owned(), super::warning(name, name, evidence, &remedy), is_used)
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
        let late = found([("/etc/x", Place { is_late: true, ..cut(&[]) })], [("/etc/x", place(&[]))]);
        assert!(late.late == ["/etc/x"] && found([("/etc/x", cut(&[]))], []).late.is_empty());
        let shared = |sum| [("/srv/big", Place { identity: Some(7), is_complete: false, ..place(&[("x", sum)]) })];
        let found = found(shared(1), shared(2));
        assert!(found.entries.is_empty() && found.unfinished.is_empty(), "both nodes see the same directory");
    }

    #[test]
    fn only_differences_in_files_that_the_service_uses_concern_it() {
        let evidence = || Some("the service has it open".to_owned());
        let used = |files| Place { used: ["/etc/ldap/ldap.conf".into()].into(), evidence: evidence(), ..place(files) };
        for (theirs, is_used) in [([("ldap.conf", 1), ("other", 2)], false), ([("ldap.conf", 2), ("other", 1)], true)] {
            let found =
                found([("/etc/ldap", used(&[("ldap.conf", 1), ("other", 1)]))], [("/etc/ldap", place(&theirs))]);
            assert_eq!(found.entries.iter().map(|entry| entry.is_used).collect::<Vec<_>>(), [is_used]);
            assert!(!found.entries[0].is_unrelated);
        }
        let key = |access: &str| {
            let access = [(String::new(), access.to_owned())].into();
            [("/etc/key", Place { configures: true, is_file: true, access, ..place(&[("", 1)]) })]
        };
        let entry = found(key("root:app 640"), key("root:root 640")).entries.remove(0);
        assert!(entry.is_used && entry.text.contains("root:app 640 on a, but root:root 640 on b"), "{entry:?}");
    }

    #[test]
    fn crontab_is_never_to_be_replicated() {
        let found = found([("/var/spool/cron", place(&[("crontabs/root", 1)]))], [("/var/spool/cron", place(&[]))]);
        let [Entry { text, is_used: false, is_unrelated: true, .. }] = &found.entries[..] else { panic!("{found:?}") };
        assert!(text.contains("crontabs/root is missing on b") && !text.contains("`directory"), "{text}");
    }

    #[test]
    fn further_configuration_of_the_service_counts_and_many_sites_become_one_entry() {
        let unit = |files| [("/etc/systemd/system/x.service.d", Place { configures: true, ..place(files) })];
        assert!(found(unit(&[]), unit(&[("own.conf", 1)])).entries[0].text.contains("is missing on a"));
        let sites = ["/var/www/1", "/var/www/2", "/var/www/3", "/var/www/4"].map(|name| (name, place(&[("x", 1)])));
        assert_eq!(subjects(&found(sites, [])), ["/var/www"]);
    }
}
