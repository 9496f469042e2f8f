//! An image as `docker image inspect` and `podman image inspect` describe it.

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::inspect::text;

/// The properties that make up a version. The ID is unsuitable: it depends on the engine's image store.
const CONTENT: [&str; 4] = ["/RootFS/Layers", "/Config/Entrypoint", "/Config/Cmd", "/Config/Env"];

#[derive(Clone)]
pub(crate) struct Image {
    pub(crate) id: String,
    /// A short digest that is equal on hosts with the same content.
    pub(crate) version: String,
}

impl Image {
    pub(crate) fn parse_all(output: &str) -> Result<Vec<Self>, String> {
        let all: Vec<Value> = serde_json::from_str(output).map_err(|_| "the engine's answer is no list of images")?;
        Ok(all.iter().map(|image| Self { id: text(image, "/Id").to_owned(), version: version(image) }).collect())
    }
}

fn version(image: &Value) -> String {
    let mut digest = Sha256::new();
    for word in CONTENT.iter().filter_map(|pointer| image.pointer(pointer)?.as_array()).flatten() {
        digest.update(word.to_string());
    }
    hastmon_config::hex(digest.finalize().into_iter().take(4))
}
