//! The images of a stack on this host.

use std::time::Duration;

use super::engine::Engine;
use crate::container::{Container, Image};

/// Looks up images by name or ID, and returns them in the same order. Downloads nothing.
pub(super) fn find(engine: &Engine, names: &[String], until: Option<Duration>) -> Result<Vec<Image>, String> {
    let output = engine.run(&["image", "inspect", "--"], names, until).map_err(|why| {
        let name = engine.name();
        format!("{why}. To get an image: {name} pull, or {name} save on another node and {name} load here")
    })?;
    Image::parse_all(&output)
}

/// Whether a container has another image than its service. `images` are by service.
pub(super) fn has_other_image(container: &Container, images: &[(String, Image)]) -> bool {
    let differs = |(service, image): &(String, Image)| *service == container.service && image.id != container.image_id;
    !container.is_one_off && images.iter().any(differs)
}
