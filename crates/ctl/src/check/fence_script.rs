//! Finds fence scripts and agents that plainly cannot switch a host off. Runs none of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use hastmon_core::config::{Config, Resource};

use super::Remarks;

/// Programs and shell commands that have no effect on another host.
const HARMLESS: [&str; 10] = [":", "true", "false", "echo", "printf", "logger", "sleep", "test", "exit", "set"];
/// The agent of the package fence-agents that only writes its state to a file.
const DUMMY_AGENT: &str = "dummy";
/// A longer file is no placeholder, and is not read.
const MAX_PLACEHOLDER_BYTES: u64 = 4096;

pub(super) fn check(config: &Config, found: &mut Remarks) {
    for line in placeholders(config) {
        found.warning(format!(
            "{line} cannot switch a host off. If it reports success, a partition can run the service on two hosts. \
             Use a real fence or a witness; for two hosts, see primary_needs_peer in hastmon.conf(5)"
        ));
    }
}

/// The beginning of each line that names such a script or agent.
fn placeholders(config: &Config) -> Vec<String> {
    let scripts: BTreeSet<&str> = config.resources.iter().filter_map(Resource::fence_script).collect();
    let scripts = scripts.into_iter().filter(|script| cannot_fence(Path::new(script)));
    let agents = config.resources.iter().flat_map(|resource| &resource.fence_agents);
    let dummies = agents.filter(|agent| agent.agent.rsplit("fence_").next() == Some(DUMMY_AGENT));
    let dummies: BTreeSet<String> = dummies.map(|it| format!("fence_agent {} {}", it.node, it.agent)).collect();
    scripts.map(|script| format!("fence {script}")).chain(dummies).collect()
}

fn is_harmless(program: &Path) -> bool {
    program.file_name().is_some_and(|name| HARMLESS.iter().any(|known| name == *known))
}

fn cannot_fence(script: &Path) -> bool {
    let is_small = fs::metadata(script).is_ok_and(|file| file.is_file() && file.len() <= MAX_PLACEHOLDER_BYTES);
    if is_small && let Ok(text) = fs::read_to_string(script) {
        return does_nothing(&text);
    }
    is_harmless(script) || fs::canonicalize(script).is_ok_and(|target| is_harmless(&target))
}

/// Whether a shell script has only harmless commands. One with a pipe or a redirection may control a device.
fn does_nothing(script: &str) -> bool {
    let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| line.split(';')).all(|command| {
        !command.contains(['|', '>', '&', '`', '('])
            && command.split_whitespace().next().is_none_or(|program| is_harmless(Path::new(program)))
    })
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    #[test]
    fn dummy_agent_is_a_placeholder() {
        let agents = "fence_agent a dummy\nfence_agent b ipmilan";
        let text = format!("node a 10.0.0.1\nnode b 10.0.0.2\n{agents}\nresource r {{\nexec /r\n}}");
        let config = load(&text, &NodeName::new("a").unwrap()).config.unwrap();
        assert_eq!(placeholders(&config), ["fence_agent a dummy"]);
    }

    #[test]
    fn placeholder_is_told_from_a_script_that_may_fence() {
        assert!(cannot_fence(Path::new("/bin/true")) && !cannot_fence(Path::new("/bin/sh")));
        assert!(does_nothing("#!/bin/sh\n# to do\nlogger fencing $1; exit 0\n"));
        for script in ["echo off > /dev/ttyS0", "echo $(power off)", "true; ipmitool power off", "echo off | nc pdu 23"]
        {
            assert!(!does_nothing(script), "{script}");
        }
    }
}
