//! Compares the container images of a standby with those that run on the primary.

use alloc::vec::Vec;

use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::readiness::Readiness;

/// How a standby differs from the primary with this name. A standby whose parts cannot work has a better reason.
pub(super) fn difference(standby: &Readiness, name: &str, primary: &Readiness) -> Option<Message> {
    let differing = primary.images.iter().filter(|image| !standby.images.contains(image));
    let services: Vec<&str> = differing.filter_map(|image| Some(image.rsplit_once('=')?.0)).collect();
    if standby.parts.is_some() {
        return None;
    }
    if services.is_empty() {
        return standby.awaits_rehearsal.then(|| public!("it has not rehearsed a start yet"));
    }
    if standby.images.is_empty() {
        return Some(public!(
            "its images are not known yet: it needs a running engine, and any Compose file while it is a standby"
        ));
    }
    let is_listed = |service: &&str| {
        standby.images.iter().any(|image| image.rsplit_once('=').is_some_and(|(own, _)| own == *service))
    };
    Some(match services.iter().find(|service| !is_listed(service)) {
        Some(service) => public!("its files lack {service}, which {name} runs"),
        None => public!("it lacks the image of {} that {name} runs", services.join(", ")),
    })
}
