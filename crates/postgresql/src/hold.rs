//! The mark with which a task of `hastmonctl postgresql` keeps this node from starting its server. It outlasts the
//! command, the daemon and the host.

use hastmon_replica::{Diagnosis, Remedy};
use serde::{Deserialize, Serialize};

use super::files;
use super::instance::Instance;
use super::side::{Entry, Found, Marks};

/// The content of the mark.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Hold {
    /// The server may still be stopped. Otherwise the task runs servers of its own on the data.
    pub(super) may_stop: bool,
    progress: String,
    /// The process of the command.
    pid: u32,
}

impl Hold {
    /// A mark whose content cannot be read keeps the server untouched.
    pub(super) fn of(marks: &Marks) -> Option<Self> {
        let Found::Present(text) = &marks.hold else { return None };
        Some(serde_json::from_str(text).unwrap_or_default())
    }

    /// Whether a task has the data to itself.
    pub(super) fn is_exclusive(marks: &Marks) -> bool {
        Self::of(marks).is_some_and(|hold| !hold.may_stop)
    }

    pub(super) fn write(instance: &Instance, may_stop: bool, progress: &str) -> Result<(), String> {
        let hold = Self { may_stop, progress: progress.to_owned(), pid: std::process::id() };
        files::replace(&instance.path(Entry::Hold), serde_json::to_vec(&hold).unwrap_or_default()).map(drop)
    }

    pub(super) fn describe(&self, resource: &str, node: &str) -> Diagnosis {
        if hastmon_sys::proc::text(self.pid, "comm").starts_with("hastmonctl") {
            return format!("now {}", self.progress).into();
        }
        let remedy = Remedy::run(node, format!("hastmonctl postgresql continue {resource}"));
        Diagnosis::new(format!("interrupted while {}", self.progress), [remedy])
    }
}
