//! Keeps track of the processes that a resource's scripts and agents start, so that the worker can end them with the
//! lease. They are in one control group. They also inherit a variable, for hosts on which no group can be created.

use std::fs;
use std::path::PathBuf;

/// The name of the control group, which is also the value of the variable.
#[derive(Clone, Debug)]
pub struct ScriptGroup(pub String);

impl ScriptGroup {
    /// The variable with which the worker names the group to the helper that runs `start`.
    pub const REQUEST: &str = "HASTMON_START_IN";
    /// The variable that the processes of the group have.
    pub const MARK: &str = "HASTMON_GROUP";

    /// The group that the worker has named.
    #[must_use]
    pub fn requested() -> Option<Self> {
        std::env::var(Self::REQUEST).ok().map(Self)
    }

    /// Moves this process into the control group, if the host allows that. Returns the group's directory.
    #[must_use]
    pub fn enter(&self) -> Option<PathBuf> {
        #[cfg(target_os = "linux")]
        let group = hastmon_sys::control_group::create_below_own(&self.0);
        #[cfg(not(target_os = "linux"))]
        let group: Option<PathBuf> = None;
        group.filter(|group| fs::write(group.join("cgroup.procs"), "0").is_ok())
    }
}

/// Calls `start` within the group, if there is one. It must add the variables that it gets to its program.
pub(crate) fn start_in<T>(group: Option<&ScriptGroup>, start: impl FnOnce(&[(&str, &str)]) -> T) -> T {
    let Some(group) = group else { return start(&[]) };
    let entered = group.enter();
    let result = start(&[(ScriptGroup::MARK, &group.0)]);
    if let Some(directory) = entered {
        // The worker is in the parent group, so that group takes processes.
        let _ = fs::write(directory.with_file_name("cgroup.procs"), "0");
    }
    result
}
