//! Asks the engine about the volumes of a stack. The Compose file does not show how an existing volume was created.

use std::time::Duration;

use serde_json::Value;

use super::engine::Engine;
use crate::container::text;

/// Checks that the `external` volumes exist, and that the `replicated` ones are plain directories. hastmon creates a
/// replicated volume that is missing.
pub(super) fn check(
    engine: &Engine,
    external: &[String],
    replicated: &[String],
    until: Option<Duration>,
) -> Result<(), String> {
    if external.is_empty() && replicated.is_empty() {
        return Ok(());
    }
    let listed = engine.run(&["volume", "ls", "-q"], &[], until)?;
    let exists = |name: &&String| listed.lines().any(|line| line == name.as_str());
    if let Some(name) = external.iter().find(|name| !exists(name) && !replicated.contains(name)) {
        let engine = engine.name();
        return Err(format!(
            "the external volume {name} is missing: add `directory {engine}:{name}`, or create it as on the other nodes"
        ));
    }
    let present: Vec<String> = replicated.iter().filter(exists).cloned().collect();
    if present.is_empty() {
        return Ok(());
    }
    let output = engine.run(&["volume", "inspect", "--"], &present, until)?;
    let all: Vec<Value> = serde_json::from_str(&output).map_err(|_| "the engine's answer is no list of volumes")?;
    all.iter().find_map(|volume| why_not_plain(engine.name(), volume)).map_or(Ok(()), Err)
}

/// An engine mounts such a volume only while a container uses it. Its options are not quoted: they may have a password.
fn why_not_plain(engine: &str, volume: &Value) -> Option<String> {
    let (name, driver, device) = (text(volume, "/Name"), text(volume, "/Driver"), text(volume, "/Options/device"));
    let (origin, remedy) = if text(volume, "/Options/o").split(',').any(|option| option.ends_with("bind")) {
        (device.to_owned(), format!("mount {device} itself in the Compose file, and replicate that path"))
    } else if !device.is_empty() || !matches!(driver, "" | "local") {
        let remedy =
            format!("move its data to a plain volume, or if all hosts share it, write `local_path {engine}:{name}`");
        ("a disk or a server".to_owned(), remedy)
    } else {
        return None;
    };
    Some(format!(
        "volume {name} cannot be replicated, because {engine} mounts it from {origin} only while a container runs: {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_that_is_a_mount_is_refused_without_its_options() {
        for (driver, options, named) in [
            ("local", json!(null), ""),
            ("local", json!({"o": "uid=1000"}), ""),
            ("local", json!({"o": "bind", "device": "/srv/disk"}), "mount /srv/disk itself"),
            ("local", json!({"o": "password=hunter2", "device": "//nas/x"}), "local_path docker:notes"),
            ("local", json!({"type": "ext4", "device": "/dev/sdb1"}), "a plain volume"),
            ("rclone", json!({}), "local_path docker:notes"),
        ] {
            let volume = json!({"Name": "notes", "Driver": driver, "Options": options});
            let why = why_not_plain("docker", &volume).unwrap_or_default();
            assert!(why.contains(named) && why.is_empty() == named.is_empty() && !why.contains("hunter"), "{why}");
        }
    }
}
