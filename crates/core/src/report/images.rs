//! Compares the container images of a standby with those that run on the primary.

use alloc::vec::Vec;

use crate::config::part_output::MISSING_IMAGE;
use crate::images::has_version;
use crate::readiness::Readiness;
use crate::reason::message::{Message, public};

/// How a standby differs from the primary with this name. A standby whose parts cannot work has a better reason.
pub(super) fn difference(standby: &Readiness, name: &str, primary: &Readiness) -> Option<Message> {
    let differing = primary.images.iter().filter(|image| !standby.images.contains(image));
    let services: Vec<&str> = differing.filter_map(|image| Some(image.rsplit_once('=')?.0)).collect();
    if services.is_empty() || standby.parts.is_some() {
        return None;
    }
    if standby.images.is_empty() {
        return Some(public!(
            "its images are not known yet: it needs a running engine, and any Compose file while it is a standby"
        ));
    }
    if standby.images.iter().any(|image| has_version(image, MISSING_IMAGE)) {
        return Some(public!("it lacks an image of {}: load the one that {name} runs", services.join(", ")));
    }
    Some(public!(
        "it has another version of the image of {} than {name} runs: load the same image on both, or finish the upgrade",
        services.join(", ")
    ))
}
