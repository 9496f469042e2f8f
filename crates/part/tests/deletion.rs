//! Checks that only approved files delete directory trees, so that no new code destroys data without the gate.
#![cfg(test)]

use std::fs;
use std::path::{Path, PathBuf};

/// A rebuild needs an approval of the gate, and kept data has its own bound, also a data directory that was set aside whole.
/// A deployment removes only the directory that `mktemp` has just made for its package.
const APPROVED: [&str; 6] = [
    "part/src/store/kept.rs",
    "directory/src/engine/side.rs",
    "directory/src/engine/whole.rs",
    "mariadb/src/clone.rs",
    "postgresql/src/rebuild",
    "ctl/src/setup/deploy/ssh.rs",
];

/// Test code, and the crates that do no I/O but whose messages name commands.
const EXEMPT: [&str; 8] = ["harness", "simulator", "testing", "cluster", "config", "core", "lease", "replica"];

fn deletes_recursively(code: &str) -> bool {
    let lines = code.lines().filter(|line| !["//", "# "].iter().any(|mark| line.trim_start().starts_with(mark)));
    let words = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c)));
    let words: Vec<_> = words.filter(|word| !["", "arg", "args"].contains(word)).collect();
    let is_recursive = |flag: &&str| *flag == "--recursive" || !flag.starts_with("--") && flag.contains(['r', 'R']);
    words.iter().enumerate().any(|(at, word)| match *word {
        "rm" => words[at + 1..].iter().take_while(|word| word.starts_with('-')).any(is_recursive),
        word => ["remove_dir_all", "-delete", "--delete"].contains(&word),
    })
}

fn find_deleters(path: PathBuf, found: &mut Vec<PathBuf>) {
    let name = path.file_stem().unwrap().to_string_lossy();
    if name.ends_with("tests") || name == "benches" || name == "examples" {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| find_deleters(entry.unwrap().path(), found));
    } else if path.extension().is_some_and(|kind| kind == "rs" || kind == "sh") {
        let text = fs::read_to_string(&path).unwrap();
        found.extend(deletes_recursively(text.split("\nmod tests {").next().unwrap()).then_some(path));
    }
}

#[test]
fn only_approved_files_delete_recursively() {
    let (crates, mut found) = (Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap(), Vec::new());
    for folder in fs::read_dir(crates).unwrap().map(|entry| entry.unwrap().path()) {
        if !EXEMPT.iter().any(|name| folder.ends_with(name)) {
            find_deleters(folder, &mut found);
        }
    }
    assert!(found.contains(&crates.join(APPROVED[0])), "the search is broken");
    found.retain(|path| !APPROVED.iter().any(|approved| path.to_string_lossy().contains(approved)));
    assert!(found.is_empty(), "set the data aside with KeptData instead of deleting it: {found:?}");
}

#[test]
fn each_way_to_delete_is_recognized() {
    for code in ["fs::remove_dir_all(a)", "rm -f -R a", "find a -delete", "Command::new(\"rm\")\n.arg(\"-rf\")"] {
        assert!(deletes_recursively(code), "{code}");
    }
    assert!(!deletes_recursively("rm --force a\n// rm -r a\nfs::remove_dir(a)"));
}
