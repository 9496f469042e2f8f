//! The parts that a service manager or a container engine runs: units, Compose stacks and machines, with their images.

pub mod compose;
mod container;
pub mod images;
pub mod machine;
pub mod unit;

use hastmon_part::Part;

use crate::images::Containers;

/// The part's side of the work on container images, if it can run containers.
#[cfg(target_os = "linux")]
pub fn containers_of(part: &dyn Part) -> Option<&dyn Containers> {
    let part: &dyn std::any::Any = part;
    if let Some(stack) = part.downcast_ref::<compose::stack::Stack>() {
        return Some(stack);
    }
    Some(part.downcast_ref::<unit::systemd::Systemd>()?)
}

/// Only Linux has containers.
#[cfg(not(target_os = "linux"))]
pub fn containers_of(_part: &dyn Part) -> Option<&dyn Containers> {
    None
}
