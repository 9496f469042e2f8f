//! Reads the command lines of clients such as `docker`. A container is not a child of its client: it runs in a control
//! group of the engine, and keeps running when the client is killed.

/// Clients with the same subcommands.
const CLIENTS: [&str; 5] = ["docker", "podman", "nerdctl", "docker-compose", "podman-compose"];
/// Subcommands that start a container.
const START_COMMANDS: [&str; 4] = ["run", "start", "up", "play"];
/// Values of podman's `--cgroups` that leave the container in the control group of its client. `no-conmon` does not:
/// it leaves only podman's monitor there.
const CGROUPS_INSIDE: [&str; 2] = ["split", "disabled"];

/// The client, if the command line starts a container that outlives that client. The line may be a shell command.
pub fn detached_client(line: &str) -> Option<&'static str> {
    let (client, rest) = after_client(line)?;
    (rest.iter().any(|word| START_COMMANDS.contains(word)) && !stays_inside(line)).then_some(client)
}

/// Whether a command line keeps its container in the control group of the client.
pub fn stays_inside(line: &str) -> bool {
    let Some((_, rest)) = after_client(line) else { return false };
    let mut options = rest.iter().flat_map(|word| word.splitn(2, '=')).skip_while(|word| *word != "--cgroups");
    options.nth(1).is_some_and(|mode| CGROUPS_INSIDE.contains(&mode))
}

/// Whether a command line names a client.
#[cfg(target_os = "linux")]
pub fn has_client(line: &str) -> bool {
    after_client(line).is_some()
}

/// The first client in a command line, and the words after it.
pub fn after_client(line: &str) -> Option<(&'static str, Vec<&str>)> {
    let mut words = line.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
    Some((words.find_map(client)?, words.collect()))
}

/// The client that a word names, with or without its path.
pub fn client(word: &str) -> Option<&'static str> {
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
