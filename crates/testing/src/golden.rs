//! Reads the golden files in `crates/hastmon/tests/golden`. Never edit a sample to make a test pass.
//!
//! The latest release has samples of all its names and messages. Samples of stored data stay for every release, and
//! each directory has only those that its release has added.
//!
//! With `HASTMON_TEST_RECORD=DIRECTORY` the tests also write what the current build produces into that directory. The
//! files of a release are that output at its commit, less the lines of `observed.txt` that depend on timing or on the
//! laboratory. To pin a new release, first add an input line for each new variant, field or literal.
#![expect(clippy::unwrap_used, clippy::panic, reason = "only tests run this")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::releases;

/// The lines of a golden file in all releases that have it, without comments.
pub fn lines(file: &str) -> Vec<String> {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../hastmon/tests/golden");
    let mut paths: Vec<PathBuf> = releases::commits().iter().map(|release| golden.join(release).join(file)).collect();
    paths.retain(|path| path.exists());
    assert!(!paths.is_empty(), "no release has {file}");
    let read = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert!(text.ends_with('\n'), "{} is empty or incomplete", path.display());
        text
    };
    let text: String = paths.iter().map(read).collect();
    text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

/// Writes the lines that the current build produces, if that was requested.
pub fn record<'a>(file: &str, lines: impl IntoIterator<Item = &'a String>) {
    if let Some(directory) = std::env::var_os("HASTMON_TEST_RECORD") {
        let text = lines.into_iter().fold(String::new(), |text, line| text + line + "\n");
        fs::write(Path::new(&directory).join(file), text).unwrap();
    }
}

/// The lines of a golden file that are not among `found`.
pub fn missing(file: &str, found: &BTreeSet<String>) -> Vec<String> {
    record(file, found);
    lines(file).into_iter().filter(|line| !found.contains(line)).collect()
}

/// Passes each sample of a golden file (`NAME JSON` on each line) through `rewrite`, and checks that nothing of it is
/// lost or changed.
pub fn assert_rewritten(file: &str, rewrite: impl Fn(&str, &Value) -> Result<Value, String>) {
    let (mut written, mut faults) = (Vec::new(), Vec::new());
    for (name, old) in samples(file) {
        match rewrite(&name, &old) {
            Ok(new) => {
                written.push(format!("{name} {new}"));
                if !contains(&new, &old) {
                    faults.push(format!("{name} {old}\n  is now written as {new}"));
                }
            }
            Err(why) => faults.push(format!("{name} {old}\n  cannot be read: {why}")),
        }
    }
    record(file, &written);
    assert!(faults.is_empty(), "formats of {file} have changed:\n{}", faults.join("\n"));
}

/// Checks that `new` has everything of the JSON text `old`, which a release has written.
#[track_caller]
pub fn assert_kept(old: &str, new: &Value) {
    assert!(contains(new, &serde_json::from_str(old).unwrap()), "{old}\n  is now written as {new}");
}

/// `new` with those fields of `old` that have one of these names. No supported release needs them, so they are no longer
/// written, but a sample that has them must still be read.
pub fn with_dropped(mut new: Value, old: &Value, names: &[&str]) -> Value {
    match (&mut new, old) {
        (Value::Object(new), Value::Object(old)) => {
            for (key, old) in old {
                match new.get_mut(key) {
                    Some(new) => *new = with_dropped(new.take(), old, names),
                    None if names.contains(&key.as_str()) => _ = new.insert(key.clone(), old.clone()),
                    None => {}
                }
            }
        }
        (Value::Array(new), Value::Array(old)) => {
            new.iter_mut().zip(old).for_each(|(new, old)| *new = with_dropped(new.take(), old, names));
        }
        _ => {}
    }
    new
}

/// The name and the JSON of each line of a golden file.
pub fn samples(file: &str) -> Vec<(String, Value)> {
    let sample = |line: &String| {
        let (name, json) = line.split_once(' ').unwrap();
        (name.to_owned(), serde_json::from_str(json).unwrap())
    };
    lines(file).iter().map(sample).collect()
}

/// Whether `new` equals `old`, except for added fields.
fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| contains(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn only_added_fields_are_accepted() {
    use serde_json::json;
    let old = json!({ "a": [{ "b": null }] });
    assert!(contains(&json!({ "a": [{ "b": null, "c": 1 }], "d": 2 }), &old));
    for changed in [json!({ "a": [{ "c": null }] }), json!({ "a": [{ "b": 1 }] }), json!({ "a": [] })] {
        assert!(!contains(&changed, &old), "{changed}");
    }
}
