//! Containers, as stacks and units both see them.
//!
//! - `of_unit`: the containers that a systemd unit starts; `call`: runs an engine's client
//! - `inspect`: what an engine reports; `groups`: what is known without the engine

#[cfg(target_os = "linux")]
pub(crate) mod call;
#[cfg(target_os = "linux")]
pub(crate) mod groups;
#[cfg(target_os = "linux")]
pub(crate) mod inspect;
#[cfg(target_os = "linux")]
pub(crate) mod of_unit;

#[cfg(target_os = "linux")]
pub(crate) use call::{Call, Kind, shell_script};
#[cfg(target_os = "linux")]
pub(crate) use inspect::{Container, Health, Mount, State, host_address, text};

/// The time between two questions to an engine. Neither a failed health check nor a start by others causes an event,
/// and each question takes about a tenth of a second of processor time.
#[cfg(target_os = "linux")]
pub(crate) const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
/// The Compose files that podman-compose merges if they exist, in its order.
#[cfg(target_os = "linux")]
pub(crate) const DEFAULT_FILES: &str = "compose.yaml:compose.yml:compose.override.yaml:compose.override.yml:podman-compose.yaml:\
    podman-compose.yml:docker-compose.yml:docker-compose.yaml:docker-compose.override.yml:docker-compose.override.yaml:\
    container-compose.yml:container-compose.yaml:container-compose.override.yml:container-compose.override.yaml";
