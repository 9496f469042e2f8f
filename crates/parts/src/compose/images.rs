//! The images of a stack on this host.

use std::time::Duration;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::engine::Engine;
use crate::shared::container::{Container, text};

/// The properties that make up a version. The ID is unsuitable: it depends on the engine's image store.
const CONTENT: [&str; 4] = ["/RootFS/Layers", "/Config/Entrypoint", "/Config/Cmd", "/Config/Env"];

#[derive(Clone)]
pub(super) struct Image {
    pub(super) id: String,
    /// A short digest that is equal on hosts with the same content.
    pub(super) version: String,
}

/// Looks up images by name or ID, and returns them in the same order. Downloads nothing.
pub(super) fn find(engine: &Engine, names: &[String], until: Option<Duration>) -> Result<Vec<Image>, String> {
    let output = engine.run(&["image", "inspect", "--"], names, until).map_err(|why| {
        let name = engine.name();
        format!("{why}. To get an image: {name} pull, or {name} save on another node and {name} load here")
    })?;
    let all: Vec<Value> = serde_json::from_str(&output).map_err(|_| "the engine's answer is no list of images")?;
    Ok(all.iter().map(|image| Image { id: text(image, "/Id").to_owned(), version: version(image) }).collect())
}

/// Whether a container has another image than its service. `images` are by service.
pub(super) fn has_other_image(container: &Container, images: &[(String, Image)]) -> bool {
    let differs = |(service, image): &(String, Image)| *service == container.service && image.id != container.image_id;
    !container.is_one_off && images.iter().any(differs)
}

fn version(image: &Value) -> String {
    let mut digest = Sha256::new();
    for word in CONTENT.iter().filter_map(|pointer| image.pointer(pointer)?.as_array()).flatten() {
        digest.update(word.to_string());
    }
    digest.finalize().iter().take(4).map(|byte| format!("{byte:02x}")).collect()
}
