//! The state that a starting daemon recovers from its predecessor.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::guardian::words::Waiting;
use crate::names::Names;
use crate::pause::PauseRecord;
use crate::roles::{Kept, Roles};
use crate::started::Started;

/// A resource that a worker has recorded as running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// The script or parts that started the resource.
    pub runs: Started,
    /// Whether that worker is still alive and stopping the resource. If it succeeds, nothing remains to be done.
    pub is_in_hand: bool,
}

/// Everything that a daemon recovers at startup.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The pause records on disk.
    pub pauses: Vec<PauseRecord>,
    /// The primaries' workers that are waiting for adoption, by resource.
    pub waiting: BTreeMap<String, Waiting>,
    /// The resources that may be running without a waiting worker, by name.
    pub left: BTreeMap<String, Left>,
    /// The roles saved by the previous daemon.
    pub roles: Roles,
    /// The host name addresses cached by the previous daemon.
    pub names: Names,
}

/// The recovered state of one resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Earlier {
    pub(crate) pause: Option<PauseRecord>,
    pub(crate) waiting: Option<Waiting>,
    pub(crate) left: Option<Left>,
    pub(crate) role: Option<Kept>,
}

impl Found {
    /// Groups the recovered state by resource.
    pub(crate) fn sorted(self) -> BTreeMap<String, Earlier> {
        let mut all: BTreeMap<String, Earlier> = BTreeMap::new();
        for record in self.pauses {
            let earlier = all.entry(record.resource.clone()).or_default();
            earlier.pause = Some(record);
        }
        self.waiting.into_iter().for_each(|(name, waiting)| all.entry(name).or_default().waiting = Some(waiting));
        self.left.into_iter().for_each(|(name, left)| all.entry(name).or_default().left = Some(left));
        self.roles.0.into_iter().for_each(|(name, role)| all.entry(name).or_default().role = Some(role));
        all
    }
}
