//! The state that a starting daemon recovers from its predecessor.

mod hosts;
pub mod saved_roles;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::hooks::started_by::StartedBy;
use crate::hosts::HostRecords;
use crate::images::LastStart;
use crate::pause::PauseRecord;
use crate::resource::recovery::saved_roles::{SavedRole, SavedRoles};
use crate::transport::dns_cache::DnsCache;
use crate::worker::protocol::WaitingWorker;

/// A resource that a worker has recorded as running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftoverResource {
    /// The script or parts that started the resource.
    pub started_by: StartedBy,
    /// Whether that worker is still alive and stopping the resource. If it succeeds, nothing remains to be done.
    pub is_being_stopped: bool,
}

/// Everything that a daemon recovers at startup.
#[derive(Clone, Debug, Default)]
pub struct RecoveredState {
    /// The pause records on disk.
    pub pauses: Vec<PauseRecord>,
    /// The primaries' workers that are waiting for adoption, by resource.
    pub waiting: BTreeMap<String, WaitingWorker>,
    /// The resources that may be running without a waiting worker, by name.
    pub leftovers: BTreeMap<String, LeftoverResource>,
    /// The roles saved by the previous daemon.
    pub roles: SavedRoles,
    /// The host name addresses cached by the previous daemon.
    pub names: DnsCache,
    /// The present and former hosts, as the previous daemon knew them.
    pub hosts: HostRecords,
    /// The container images that have last begun to start, by resource.
    pub images: BTreeMap<String, LastStart>,
    /// Why the last start on this node has failed, by resource.
    pub failed_starts: BTreeMap<String, String>,
}

/// The recovered state of one resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecoveredResource {
    pub(crate) pause: Option<PauseRecord>,
    pub(crate) waiting: Option<WaitingWorker>,
    pub(crate) leftover: Option<LeftoverResource>,
    pub(crate) role: Option<SavedRole>,
    pub(crate) images: LastStart,
    pub(crate) failed_start: Option<String>,
}

impl RecoveredState {
    /// Groups the recovered state by resource.
    pub(crate) fn by_resource(self) -> BTreeMap<String, RecoveredResource> {
        let mut all: BTreeMap<String, RecoveredResource> = BTreeMap::new();
        for record in self.pauses {
            let earlier = all.entry(record.resource.clone()).or_default();
            earlier.pause = Some(record);
        }
        self.waiting.into_iter().for_each(|(name, waiting)| all.entry(name).or_default().waiting = Some(waiting));
        self.leftovers.into_iter().for_each(|(name, leftover)| all.entry(name).or_default().leftover = Some(leftover));
        self.roles.0.into_iter().for_each(|(name, role)| all.entry(name).or_default().role = Some(role));
        self.images.into_iter().for_each(|(name, start)| all.entry(name).or_default().images = start);
        self.failed_starts.into_iter().for_each(|(name, why)| all.entry(name).or_default().failed_start = Some(why));
        all
    }
}
