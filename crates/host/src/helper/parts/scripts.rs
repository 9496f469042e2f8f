//! Starts a script in its [`ScriptGroup`], and ends the processes of that group.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_core::config::{Part, hex};
use hastmon_part::script_group::ScriptGroup;
use hastmon_sys::poll;
use hastmon_sys::program::now;
use rustix::process::Signal;
use sha2::{Digest as _, Sha256};

use crate::os::process::{marked, signal_process};
use crate::script::file::why_not_started;

/// Killed processes are gone within this time, unless they hang in the kernel.
pub const KILL_TIME: Duration = Duration::from_millis(250);
const SCAN_INTERVAL: Duration = Duration::from_millis(5);

/// The group of a resource's scripts. The lock of its worker tells the resources of all daemons on a host apart.
pub fn group(node: &str, lock: &Path) -> ScriptGroup {
    let hash = Sha256::new_with_prefix(node).chain_update(lock.as_os_str().as_encoded_bytes()).finalize();
    ScriptGroup(format!("scripts-{}", hex(hash.into_iter().take(8))))
}

/// The requested group for the part at this index. A part that may provide a disk gets none, because the disk must be
/// unmounted first.
pub(super) fn group_at(parts: &[Part], at: usize) -> Option<ScriptGroup> {
    let is_disk = |part: &Part| match part.plain() {
        Part::Filesystem { .. } => true,
        Part::Ocf { agent, .. } => agent.ends_with(":Filesystem"),
        other => other.drbd().is_some(),
    };
    if parts.iter().skip(at).any(is_disk) { None } else { ScriptGroup::requested() }
}

/// Replaces this process with the script in the arguments, within the requested group. Returns why that has failed.
pub(super) fn enter(mut args: impl Iterator<Item = String>) -> String {
    let path = args.next().unwrap_or_default();
    let _ = ScriptGroup::requested().and_then(|group| group.enter());
    why_not_started(&path, &Command::new(&path).args(args).env_remove(ScriptGroup::REQUEST).exec())
}

/// Kills the control group, and does not wait.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has control groups"))]
pub fn kill_group(group: &ScriptGroup) {
    #[cfg(target_os = "linux")]
    hastmon_sys::control_group::path_below_own(&group.0).iter().for_each(|it| hastmon_sys::control_group::kill_in(it));
}

/// Removes the control group if it is empty.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has control groups"))]
pub fn remove_group(group: &ScriptGroup) {
    #[cfg(target_os = "linux")]
    hastmon_sys::control_group::path_below_own(&group.0).iter().for_each(|it| hastmon_sys::control_group::remove(it));
}

/// Kills the processes that have the group's variable. This reads much of /proc, and may hang on a hung process.
pub fn kill_marked(group: &ScriptGroup) {
    let entry = [format!("{}={}", ScriptGroup::MARK, group.0)];
    poll::until(now() + KILL_TIME, SCAN_INTERVAL, || {
        let found = marked(&entry, None).unwrap_or_default();
        found.iter().for_each(|it| _ = signal_process(it.process, Signal::KILL));
        found.is_empty()
    });
}
