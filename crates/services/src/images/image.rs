//! An image as `docker image inspect` and `podman image inspect` describe it, and the forms of its name.

use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The properties that make up a version. The ID is unsuitable: it depends on the engine's image store.
const CONTENT: [&str; 4] = ["/RootFS/Layers", "/Config/Entrypoint", "/Config/Cmd", "/Config/Env"];
/// The other properties that a container inherits. A build can change them and keep the version.
const SETTINGS: [&str; 7] = ["User", "WorkingDir", "Labels", "Healthcheck", "Volumes", "ExposedPorts", "StopSignal"];

/// An image in an engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The engine's ID.
    pub id: String,
    /// A short digest that is equal on hosts with the same content.
    pub version: String,
    /// A digest of the properties that are no part of the version.
    pub settings: String,
    /// The digests of its unpacked layers.
    pub layers: Vec<String>,
}

impl Image {
    pub(super) fn parse_all(output: &str) -> Result<Vec<Self>, String> {
        let all: Vec<Value> = serde_json::from_str(output).map_err(|_| "the engine's answer is no list of images")?;
        Ok(all.iter().map(Self::of).collect())
    }

    fn of(image: &Value) -> Self {
        let content = CONTENT.iter().filter_map(|pointer| image.pointer(pointer)?.as_array()).flatten();
        let settings = SETTINGS.iter().filter_map(|name| image.get("Config")?.get(name));
        // Engines differ in whether they show an empty value.
        let settings = settings.filter(|value| !matches!(value.to_string().as_str(), "null" | "\"\"" | "{}"));
        let id = image.get("Id").and_then(Value::as_str).unwrap_or_default().to_owned();
        // The containerd store describes nothing of an image whose layers it lacks. Two such images are not the same.
        let version =
            if content.clone().next().is_some() { digest(content) } else { digest(image.get("Id").into_iter()) };
        let layers = image.pointer("/RootFS/Layers").and_then(Value::as_array).into_iter().flatten();
        let layers = layers.filter_map(Value::as_str).map(str::to_owned).collect();
        Self { id, version, settings: digest(settings), layers }
    }

    /// Whether containers of both images are equal.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.version == other.version && self.settings == other.settings
    }

    /// Whether an engine can give this name to any image. A digest or an ID belongs to one.
    #[must_use]
    pub fn is_tag(name: &str) -> bool {
        let is_id = name.len() >= 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        !(name.is_empty() || name.contains('@') || name.starts_with("sha256:") || name.starts_with('-') || is_id)
    }

    /// Whether two names are spellings of one. Podman reports a name with its registry and tag.
    pub(crate) fn is_same_name(first: &str, second: &str) -> bool {
        fn short(name: &str) -> &str {
            let name = name.strip_suffix(":latest").unwrap_or(name);
            let registries = ["docker.io/library/", "docker.io/", "localhost/"];
            registries.iter().find_map(|registry| name.strip_prefix(registry)).unwrap_or(name)
        }
        short(first) == short(second)
    }
}

fn digest<'a>(values: impl Iterator<Item = &'a Value>) -> String {
    let mut digest = Sha256::new();
    values.for_each(|value| digest.update(value.to_string()));
    hastmon_config::hex(digest.finalize().into_iter().take(4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_that_of_the_last_release_and_settings_ignore_empty_values() {
        let of = |config: &str| {
            let text = format!(r#"[{{"RootFS": {{"Layers": ["a"]}}, "Config": {{"Cmd": ["/start"]{config}}}}}]"#);
            Image::parse_all(&text).unwrap().remove(0)
        };
        assert_eq!(of("").version, hastmon_config::hex(Sha256::digest(r#""a""/start""#).into_iter().take(4)));
        assert!(of("").is_like(&of(r#", "User": "", "Labels": null, "Volumes": {}"#)));
        let other = of(r#", "User": "app""#);
        assert!(other.version == of("").version && !other.is_like(&of("")));
    }

    #[test]
    fn images_without_a_description_have_different_versions() {
        let all =
            Image::parse_all(r#"[{"Id": "sha256:1", "RootFS": {}, "Config": null}, {"Id": "sha256:2"}]"#).unwrap();
        assert_ne!(all[0].version, all[1].version);
    }
}
