//! Chooses the host whose directories `setup --deploy` keeps. The others usually have only the files of a package.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _};
use std::path::Path;

use hastmon_core::report::replication::human_bytes;
use rustix::fs::{Mode, OFlags};

use super::protocol::{Facts, Tree};

/// Counting stops here, because the plan only has to show which host is in use.
const MAX_COUNTED: u64 = 10_000;
/// Only this much is read for a comparison. A package's files are far smaller.
const MAX_HASHED_BYTES: u64 = 16 << 20;

/// A directory whose files give way to those of another host.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub(super) host: String,
    pub(super) resource: String,
    /// The host's daemon does not have the directory yet.
    pub(super) is_added: bool,
    /// The line of the plan. An equal directory has none, and gives way only in case the service still changes it.
    pub(super) text: Option<String>,
}

/// Counts the files of a `directory` part on this host. It follows no link below the directory.
pub(super) fn survey(resource: &str, directory: &str) -> Tree {
    let mut tree = Tree {
        resource: resource.into(),
        directory: directory.into(),
        is_added: false,
        files: 0,
        bytes: 0,
        digest: Some(0),
    };
    let root = hastmon_part::store::volume::resolve(directory);
    if let Some(file) = fs::metadata(&root).ok().filter(fs::Metadata::is_file) {
        let digest = if file.len() <= MAX_HASHED_BYTES { hash(&root, &root).ok() } else { None };
        return Tree { files: 1, bytes: file.len(), digest, ..tree };
    }
    let mut pending = vec![root.clone()];
    while let Some(path) = pending.pop() {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            match entry.metadata() {
                _ if tree.files == MAX_COUNTED => return Tree { digest: None, ..tree },
                Ok(found) if found.is_dir() => pending.push(entry.path()),
                found => {
                    tree.files += 1;
                    tree.bytes = tree.bytes.saturating_add(found.map_or(0, |found| found.len()));
                    let sum = tree.digest.filter(|_| tree.bytes <= MAX_HASHED_BYTES);
                    tree.digest = sum.and_then(|sum| Some(sum.wrapping_add(hash(&root, &entry.path()).ok()?)));
                }
            }
        }
    }
    tree
}

fn hash(root: &Path, path: &Path) -> io::Result<u64> {
    let (mut content, mut hasher) = (Vec::new(), DefaultHasher::new());
    if path.symlink_metadata()?.is_file() {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        File::from(rustix::fs::open(path, flags, Mode::empty())?).take(MAX_HASHED_BYTES).read_to_end(&mut content)?;
    }
    (path.strip_prefix(root).ok(), fs::read_link(path).ok(), content).hash(&mut hasher);
    Ok(hasher.finish())
}

fn amount(tree: &Tree) -> String {
    match tree.files {
        MAX_COUNTED => format!("at least {MAX_COUNTED} files"),
        1 => format!("1 file, {}", human_bytes(tree.bytes)),
        files => format!("{files} files, {}", human_bytes(tree.bytes)),
    }
}

fn trees_of<'a>(facts: &'a Facts, resource: &'a str) -> impl Iterator<Item = &'a Tree> {
    facts.trees.iter().filter(move |tree| tree.resource == resource)
}

/// Keeps the files of the host with the resource's database, or else of the first host that has any. `databases` are
/// the hosts and the directories of the databases that are kept.
pub(super) fn choose(hosts: &[(&str, &Facts)], databases: &[(String, String)]) -> Result<Vec<Replacement>, String> {
    let trees = hosts.iter().flat_map(|(_, facts)| &facts.trees);
    let mut replacements = Vec::new();
    for resource in trees.map(|tree| tree.resource.as_str()).collect::<BTreeSet<_>>() {
        let rank = |(name, facts): &(&str, &Facts)| {
            let mut own = facts.databases.iter().filter(|database| database.resource == resource);
            let has_database = own.any(|it| databases.contains(&(name.to_string(), it.directory.clone())));
            (!has_database, trees_of(facts, resource).all(|tree| tree.files == 0))
        };
        // A host that joins a running cluster gives way to it, wherever it is listed.
        let data_nodes = hosts.iter().copied().filter(|(_, facts)| trees_of(facts, resource).next().is_some());
        let has_served = |facts: &Facts, tree: &Tree| facts.has_served && !tree.is_added;
        let runs_it = |(name, facts): &(&str, &Facts)| {
            let Some(daemon) = &facts.daemon else { return false };
            daemon
                .primaries
                .get(resource)
                .map_or_else(|| facts.running.iter().any(|(of, _)| of == resource), |primary| primary == name)
        };
        let order = |host: &(&str, &Facts)| {
            (!runs_it(host), !trees_of(host.1, resource).any(|tree| has_served(host.1, tree)), rank(host))
        };
        let Some((keeper, kept)) = data_nodes.min_by_key(order) else { continue };
        for (name, facts) in hosts.iter().filter(|(name, _)| *name != keeper) {
            let pairs = trees_of(facts, resource).zip(trees_of(kept, resource));
            for (tree, wanted) in pairs.filter(|(tree, _)| tree.files > 0 && !has_served(facts, tree)) {
                let (directory, own) = (&tree.directory, amount(tree));
                if wanted.files == 0 && !has_served(kept, wanted) {
                    return Err(format!(
                        "{resource} would start on {keeper}, where {directory} is empty or missing, but {name} has files there \
                         ({own}). Copy them to {keeper}, or move them away"
                    ));
                }
                let text = format!(
                    "{name}: REPLACE {directory} ({own}) with that of {keeper} ({}), and set aside the files that differ",
                    amount(wanted)
                );
                let text = (tree.digest.is_none() || tree.digest != wanted.digest).then_some(text);
                replacements.push(Replacement {
                    host: name.to_string(),
                    resource: resource.into(),
                    is_added: tree.is_added,
                    text,
                });
            }
        }
    }
    Ok(replacements)
}

#[cfg(test)]
mod tests {
    use super::super::protocol::Database;
    use super::*;

    #[test]
    fn digest_depends_on_names_and_contents_only() {
        let digest = |name: &str, text: &str| {
            let lab = tempfile::tempdir().unwrap();
            fs::write(lab.path().join(name), text).unwrap();
            survey("r", lab.path().to_str().unwrap()).digest.unwrap()
        };
        let others = [digest("a", "1"), digest("a", "2"), digest("b", "1")];
        assert_eq!(others.map(|other| other == digest("a", "1")), [true, false, false]);
    }

    #[test]
    fn single_file_counts_as_one() {
        let lab = tempfile::tempdir().unwrap();
        let of = |text: &str| {
            fs::write(lab.path().join("f"), text).unwrap();
            survey("r", lab.path().join("f").to_str().unwrap())
        };
        assert_eq!((of("ab").files, of("ab").bytes), (1, 2));
        assert!(of("ab").digest == of("ab").digest && of("ab").digest != of("ac").digest);
    }

    #[test]
    fn files_of_the_cluster_or_the_database_or_the_first_host_are_kept() {
        let host = |files, has_served| Facts {
            trees: vec![Tree {
                resource: "r".into(),
                directory: "/d".into(),
                is_added: false,
                files,
                bytes: 0,
                digest: None,
            }],
            databases: vec![Database { resource: "r".into(), directory: "/db".into(), ..Database::default() }],
            has_served,
            ..Facts::default()
        };
        for (a, b, database, replaced) in [
            (host(9, false), host(2, false), "", Some("b")),
            (host(0, false), host(2, false), "", Some("")),
            (host(2, false), host(9, false), "b", Some("a")),
            (host(2, false), host(0, true), "", Some("a")),
            (host(9, true), host(9, true), "a", Some("")),
            (host(0, false), host(9, false), "a", None),
        ] {
            let found = choose(&[("a", &a), ("b", &b)], &[(database.into(), "/db".into())]).ok();
            let hosts: Option<String> = found.map(|all| all.into_iter().map(|one| one.host).collect());
            assert_eq!(hosts.as_deref(), replaced, "{a:?} {b:?}");
        }
    }
}
