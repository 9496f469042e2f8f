//! Finds fence scripts that plainly cannot switch a host off. Runs none of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use hastmon_core::config::{Config, Resource};

use super::Findings;

/// Programs and shell commands that have no effect on another host.
const HARMLESS: [&str; 10] = [":", "true", "false", "echo", "printf", "logger", "sleep", "test", "exit", "set"];
/// A longer file is no placeholder, and is not read.
const MAX_PLACEHOLDER_BYTES: u64 = 4096;

pub(super) fn check(config: &Config, found: &mut Findings) {
    let scripts: BTreeSet<&str> = config.resources.iter().filter_map(Resource::fence_script).collect();
    for script in scripts.into_iter().filter(|script| cannot_fence(Path::new(script))) {
        found.warning(format!(
            "fence {script} cannot switch a host off. If it reports success, a partition can run the service on two \
             hosts. Use a real fence or a witness; for two hosts, see primary_needs_peer in hastmon.conf(5)"
        ));
    }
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
    use super::*;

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
