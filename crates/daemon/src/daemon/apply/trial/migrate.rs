//! Converts the trials that releases up to 1.0.0-rc.2 have stored. The file is only read, so a crash changes nothing.

use serde_json::Value;

/// Takes the nodes in `earlier` out of the trial. They kept no record of it, and a node without one would look as if it
/// had ended the trial.
pub(super) fn header(stored: &str) -> Option<Vec<u8>> {
    let mut header: Value = serde_json::from_slice(stored.as_bytes()).ok()?;
    if let Some(Value::Array(earlier)) = header.pointer("/record/terms/earlier").cloned() {
        header.pointer_mut("/record/terms/nodes")?.as_array_mut()?.retain(|node| !earlier.contains(node));
    }
    serde_json::to_vec(&header).ok()
}
