//! From one daemon to the next: what the next one finds when it starts.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::guardian::words::Waiting;
use crate::names::Names;
use crate::pause::PauseRecord;
use crate::roles::{Kept, Roles};
use crate::started::Started;

/// What a guardian has noted as running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// What has started it.
    pub runs: Started,
    /// That guardian is still there, and stops it. If that works, nothing is left to do.
    pub is_in_hand: bool,
}

/// What a daemon finds when it starts.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// What is on disk of pauses.
    pub pauses: Vec<PauseRecord>,
    /// The primaries that wait for it, by resource.
    pub waiting: BTreeMap<String, Waiting>,
    /// What may run with no guardian that waits, by resource.
    pub left: BTreeMap<String, Left>,
    /// The roles that the daemon before had when it left.
    pub roles: Roles,
    /// What names stood for, as the daemon before has found it.
    pub names: Names,
}

/// The same of one resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Earlier {
    pub(crate) pause: Option<PauseRecord>,
    pub(crate) waiting: Option<Waiting>,
    pub(crate) left: Option<Left>,
    pub(crate) role: Option<Kept>,
}

impl Found {
    /// By resource.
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
