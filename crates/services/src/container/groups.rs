//! Finds and kills containers without their engine, which may hang. Every engine puts the ID of a container into the
//! name of its control group.

use std::time::Duration;

use hastmon_sys::control_group;
use hastmon_sys::poll;
use rustix::process::Pid;

/// The number of hexadecimal digits in the ID of a container or of an anonymous volume.
const ID_LEN: usize = 64;
/// A killed process exits within a few of these.
const KILL_INTERVAL: Duration = Duration::from_millis(2);

pub(super) fn is_id(text: &str) -> bool {
    text.len() == ID_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The container in a group with this name. Podman's monitor and the service of its health check are no part of it.
fn id_in(name: &str) -> Option<&str> {
    name.split(['-', '.']).find(|word| is_id(word)).filter(|_| !name.contains("conmon") && !name.ends_with(".service"))
}

/// The groups of those containers that have processes. A group that cannot be read counts too.
pub(crate) fn of(ids: &[String]) -> Vec<String> {
    if ids.is_empty() {
        return Vec::new();
    }
    let mut groups = control_group::search(&|name| id_in(name).is_some_and(|id| ids.iter().any(|known| known == id)));
    groups.retain(|group| control_group::any_process(group) != Ok(None));
    groups
}

/// Whether the host has the group of any container.
pub(crate) fn any_exists() -> bool {
    !control_group::search(&|name| id_in(name).is_some()).is_empty()
}

pub(crate) fn processes(ids: &[String]) -> Vec<Pid> {
    of(ids).iter().flat_map(|group| control_group::processes(group)).collect()
}

/// Kills the containers, and does not wait.
pub(crate) fn kill(ids: &[String]) {
    of(ids).iter().for_each(|group| control_group::kill_all_of(group));
}

/// Kills the containers. Returns whether their processes are gone by `until`.
pub(crate) fn kill_until(ids: &[String], until: Duration) -> bool {
    poll::until(until, KILL_INTERVAL, || {
        kill(ids);
        of(ids).is_empty()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_group_of_a_container_has_its_id() {
        let id = "0a".repeat(ID_LEN / 2);
        for name in ["ID", "docker-ID.scope", "libpod-ID.scope", "libpod-ID"] {
            assert_eq!(id_in(&name.replace("ID", &id)), Some(id.as_str()));
        }
        for name in ["libpod-conmon-ID.scope", "machine-libpod_pod_ID.slice", "ID-1f.service"] {
            assert_eq!(id_in(&name.replace("ID", &id)), None);
        }
    }
}
