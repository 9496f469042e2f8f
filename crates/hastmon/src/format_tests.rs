//! Checks that the formats of the releases are still read and still written. The samples are in `tests/golden`.
//!
//! Many formats are derived from Rust names, so a rename can break them without any compiler error. Additions pass
//! these tests. The files of the parts are pinned by the tests of the modules that write them.

mod files;
mod json;
mod names;
mod wire;

#[path = "../tests/golden/golden.rs"]
mod golden;

use serde_json::Value;

/// Passes each sample of a golden file (`NAME JSON` on each line) through `rewrite`, and checks that nothing of it is
/// lost or changed.
pub(crate) fn assert_rewritten(file: &str, rewrite: impl Fn(&str, &Value) -> Result<Value, String>) {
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
    golden::record(file, &written);
    assert!(faults.is_empty(), "formats of {file} have changed:\n{}", faults.join("\n"));
}

fn samples(file: &str) -> Vec<(String, Value)> {
    let sample = |line: &String| {
        let (name, json) = line.split_once(' ').unwrap();
        (name.to_owned(), serde_json::from_str(json).unwrap())
    };
    golden::lines(file).iter().map(sample).collect()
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
