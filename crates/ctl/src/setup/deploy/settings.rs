//! Finds the configuration of a unit that differs between the hosts. A standby with only the package's defaults starts
//! the service without an error, and serves nobody.

use std::path::Path;

use hastmon_core::config::{Resource, word};

use super::protocol::Tree;
use super::trees;

/// These directories in /etc describe the host, although units are named after them.
const OF_THE_HOST: [&str; 4] = ["docker", "network", "ssh", "systemd"];

/// The unit's directory in /etc, such as /etc/grafana for grafana-server, unless the resource has a line for it.
pub(super) fn survey(resource: &Resource, unit: &str) -> Option<Tree> {
    let name = unit.split(['.', '@']).next()?;
    let names = [name, name.split('-').next()?].into_iter().filter(|it| !it.is_empty() && !OF_THE_HOST.contains(it));
    let directory = names.map(|name| format!("/etc/{name}")).find(|path| Path::new(path).is_dir())?;
    let is_replicated = resource.exec.file_parts().any(|part| part.data_location() == Some(directory.as_str()));
    let is_local = resource.local_paths.iter().any(|path| Path::new(&directory).starts_with(path));
    (!is_replicated && !is_local).then(|| trees::survey(&resource.name, &directory))
}

/// The lines of the plan. `all` are the surveys of all hosts.
pub(super) fn warnings(all: &[&Tree]) -> Vec<String> {
    let mut lines = Vec::new();
    for tree in all {
        let (resource, directory) = (&tree.resource, word(&tree.directory));
        let line = format!(
            "warning: {resource}: the configuration in {directory} differs between the hosts: add --directory \
             {directory}, or --local-path {directory} if each host has its own"
        );
        let mut copies = all.iter().filter(|other| other.resource == *resource && other.directory == tree.directory);
        if copies.any(|other| other.digest != tree.digest) && !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_configuration_that_differs_is_named() {
        let all = [("/etc/x", 1), ("/etc/y", 2), ("/etc/x", 1), ("/etc/y", 3)].map(|(directory, digest)| Tree {
            resource: "r".into(),
            directory: directory.into(),
            files: 1,
            bytes: 1,
            digest: Some(digest),
        });
        let lines = warnings(&all.each_ref());
        assert!(matches!(&lines[..], [line] if line.contains("--directory /etc/y,")), "{lines:?}");
    }
}
