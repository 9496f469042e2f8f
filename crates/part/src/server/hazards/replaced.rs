//! Finds a program or library that a server still runs although its file was replaced or removed. Only Linux shows that.

use std::path::Path;

use hastmon_replica::{Finding, Remedy, Topic};
use hastmon_sys::proc;

/// The child processes that one round examines, so that its cost does not grow with the number of sessions.
const CHILDREN_PER_ROUND: usize = 2;
/// Shared memory, and the places in which programs create code and remove its file at once. A restart would not help.
const TEMPORARY: [&str; 7] = ["/memfd:", "/SYSV", "/anon_hugepage", "/dev/", "/run/", "/tmp/", "/var/tmp/"];

/// The search among the processes of one server.
#[derive(Clone, Default)]
pub struct Replaced {
    /// The child that is examined first. The search stays at a child with a replaced file.
    next_child: u32,
    warning: Option<Finding>,
}

impl Replaced {
    /// Examines the main process and some of its children, which load libraries of their own.
    pub fn test(&mut self, pid: &str, resource: &str, node: &str, is_primary: bool) {
        self.warning = used_by(pid).or_else(|| self.used_by_children(pid)).map(|file| {
            Finding::of_copy(Topic::Replaced, "the server needs a restart after an upgrade")
                .because(format!("the server still uses the replaced file {file}, and needs a restart"))
                .with([Remedy::restart(resource, node, is_primary)])
        });
    }

    pub(super) fn warning(&self) -> Option<Finding> {
        self.warning.clone()
    }

    fn used_by_children(&mut self, pid: &str) -> Option<String> {
        let mut children: Vec<u32> =
            proc::children(pid).iter().map(|child| child.as_raw_pid().unsigned_abs()).collect();
        // Downward, so that new sessions cannot keep the search from the old ones.
        children.sort_unstable_by_key(|child| self.next_child.wrapping_sub(*child));
        for child in children.into_iter().take(CHILDREN_PER_ROUND) {
            if let Some(file) = used_by(&child.to_string()) {
                self.next_child = child;
                return Some(file);
            }
            self.next_child = child.saturating_sub(1);
        }
        None
    }
}

/// A program or library that the process runs, and whose file has been replaced or removed.
pub fn used_by(pid: &str) -> Option<String> {
    proc::text(pid, "maps").lines().find_map(replaced_code).map(str::to_owned)
}

/// The path in a line of `/proc/PID/maps`, if the line maps code whose file is gone.
fn replaced_code(line: &str) -> Option<&str> {
    let line = line.strip_suffix(" (deleted)")?;
    let path = line.get(line.find('/')?..)?;
    if line.split(' ').nth(1) != Some("r-xp") {
        return None;
    }
    let is_temporary = TEMPORARY.iter().any(|place| path.starts_with(place)) && !Path::new(path).is_file();
    if is_temporary { None } else { Some(path) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_of_a_lasting_file_counts() {
        for (access, name, expected) in [
            ("r-xp", "/opt/my libs/libz.so.1.2 (deleted)", Some("/opt/my libs/libz.so.1.2")),
            ("r-xp", "/usr/lib/libz.so.1.2", None),
            ("r--p", "/usr/lib/locale/locale-archive (deleted)", None),
            ("rw-s", "/SYSV009ac60f (deleted)", None),
            ("r-xp", "/memfd:jit (deleted)", None),
            ("r-xp", "/tmp/unpacked-4711.so (deleted)", None),
        ] {
            let line = format!("7fc7d41f9000-7fc7d41fa000 {access} 00001000 fe:00 10143559     {name}");
            assert_eq!(replaced_code(&line), expected, "{line}");
        }
    }
}
