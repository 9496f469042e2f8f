//! Ends the processes that a resource's scripts have started, when another node may start the resource.

use std::cell::Cell;
use std::path::Path;

use hastmon_core::config::{Part, Program};
use hastmon_core::worker::{CutOff, Worker};
use hastmon_host::helper::parts::launcher;
use hastmon_host::helper::parts::scripts::{self, KILL_TIME};
use hastmon_host::os::thread;
use hastmon_part::detached::DetachMark;
use hastmon_part::process::{Owner, Server};
use hastmon_part::script_group::ScriptGroup;

/// The processes of one resource's scripts and agents.
#[derive(Debug)]
pub(super) struct Started {
    group: ScriptGroup,
    resource: String,
    node: String,
    /// A script replicates, so its server keeps running after a stop.
    keeps_server: bool,
    /// The resource has been cut off since its last start.
    is_cut_off: Cell<bool>,
}

impl Started {
    /// `None` if the resource has no script or no lease, and on systems other than Linux.
    pub(super) fn of(worker: &Worker, node: &str, lock: &Path) -> Option<Self> {
        let resource = worker.resource();
        let parts: &[Part] = if let Program::Parts(parts) = &resource.exec { parts } else { &[] };
        let has_agent = parts.iter().any(|part| matches!(part.plain(), Part::Ocf { .. }));
        let has_script = has_agent || resource.exec.scripts().next().is_some();
        (cfg!(target_os = "linux") && worker.uses_lease() && has_script).then(|| Self {
            group: scripts::group(node, lock),
            resource: resource.name.clone(),
            node: node.to_owned(),
            keeps_server: parts.iter().any(|part| matches!(part, Part::ReplicatedExec(_))),
            is_cut_off: Cell::new(false),
        })
    }

    /// The group for a start that begins now.
    pub(super) fn begin(&self) -> &ScriptGroup {
        self.is_cut_off.set(false);
        &self.group
    }

    pub(super) fn cut_off(&self, how: CutOff) {
        if DetachMark::new(&self.resource, &self.node).is_set() {
            return;
        }
        self.is_cut_off.set(true);
        if how == CutOff::Everything {
            log::warn!(target: &self.resource, "the time for the stop is over: killing what its scripts have started");
            // Without a thread, the control group must suffice.
            let _ = thread::spawn("cut off", self.kill());
        }
    }

    /// Follows a successful stop. A script that only sends a signal has left its service running.
    pub(super) async fn on_stopped(&self) {
        if self.is_cut_off.get() && !self.keeps_server {
            let _ = tokio::time::timeout(KILL_TIME, thread::run("cut off", self.kill())).await;
        }
        scripts::remove_group(&self.group);
    }

    /// Kills the control group, and returns the rest of the work, which may block.
    fn kill(&self) -> impl FnOnce() + Send + 'static {
        scripts::kill_group(&self.group);
        let (group, resource, node) = (self.group.clone(), self.resource.clone(), self.node.clone());
        let keeps_server = self.keeps_server;
        move || {
            scripts::kill_marked(&group);
            if keeps_server {
                // The script's `follow` has started that server. The hook reports whether it is gone.
                let _ = Server::new(Owner { resource: &resource, node: &node, number: 1 }, launcher).kill(KILL_TIME);
            }
        }
    }
}
