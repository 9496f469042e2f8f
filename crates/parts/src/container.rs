//! Containers. A container is not a child of its client: it runs in a control group of the engine, and keeps running
//! when the client is killed. This file reads the command lines of clients such as `docker`.
//!
//! - `compose`: a Compose stack as a part; `machine`: a system container as a part
//! - `of_unit`: the containers that a systemd unit starts; `images`: the images of both
//! - `inspect`: what an engine reports; `groups`: what is known without the engine

#[cfg(target_os = "linux")]
mod call;
pub mod compose;
#[cfg(target_os = "linux")]
pub(crate) mod groups;
pub mod images;
#[cfg(target_os = "linux")]
mod inspect;
pub mod machine;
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
/// Clients with the same subcommands.
const CLIENTS: [&str; 5] = ["docker", "podman", "nerdctl", "docker-compose", "podman-compose"];
/// Subcommands that start a container.
const START_COMMANDS: [&str; 4] = ["run", "start", "up", "play"];
/// Values of podman's `--cgroups` that leave the container in the control group of its client. `no-conmon` does not:
/// it leaves only podman's monitor there.
const CGROUPS_INSIDE: [&str; 2] = ["split", "disabled"];

/// The client, if the command line starts a container that outlives that client. The line may be a shell command.
pub(crate) fn detached_client(line: &str) -> Option<&'static str> {
    let (client, rest) = after_client(line)?;
    (rest.iter().any(|word| START_COMMANDS.contains(word)) && !stays_inside(line)).then_some(client)
}

/// Whether a command line keeps its container in the control group of the client.
pub(crate) fn stays_inside(line: &str) -> bool {
    let Some((_, rest)) = after_client(line) else { return false };
    let mut options = rest.iter().flat_map(|word| word.splitn(2, '=')).skip_while(|word| *word != "--cgroups");
    options.nth(1).is_some_and(|mode| CGROUPS_INSIDE.contains(&mode))
}

/// Whether a command line names a client.
#[cfg(target_os = "linux")]
pub(crate) fn has_client(line: &str) -> bool {
    after_client(line).is_some()
}

/// The first client in a command line, and the words after it.
fn after_client(line: &str) -> Option<(&'static str, Vec<&str>)> {
    let mut words = line.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
    Some((words.find_map(client)?, words.collect()))
}

fn client(word: &str) -> Option<&'static str> {
    let name = word.rsplit('/').next();
    CLIENTS.into_iter().find(|client| Some(*client) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_that_starts_a_detached_container_is_recognized() {
        for (line, expected) in [
            ("/usr/bin/docker run --rm --name web nginx", Some("docker")),
            ("/bin/sh -c 'exec podman --log-level=info start -a web'", Some("podman")),
            ("/usr/bin/docker compose -f /srv/web.yml up", Some("docker")),
            ("/usr/local/bin/docker-compose up -d", Some("docker-compose")),
            ("/usr/bin/podman kube play /srv/web.yml", Some("podman")),
            ("/usr/bin/podman run --cgroups=no-conmon -d web", Some("podman")),
            ("/usr/bin/podman run --cgroups=split web", None),
            ("/usr/bin/podman run --cgroups disabled web", None),
            ("/usr/bin/gitlab-runner run --executor docker", None),
            ("/usr/sbin/dockerd", None),
            ("", None),
        ] {
            assert_eq!(detached_client(line), expected, "{line}");
        }
    }
}
