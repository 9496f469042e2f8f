//! A resource that comes with a reload while another one of the same script or parts leaves may be that one by a new name. Votes are counted by names, so
//! it would be started beside the old one. Decides when this node begins to vote for it: when the old one has ended here, and the vote for it is free.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Daemon;
use super::pass::Pass;
use crate::config::Resource;
use crate::supervisor::Supervisor;

/// The names of those that leave, by what they are made of.
#[derive(Debug)]
pub(super) struct Leavers(BTreeMap<String, String>);

impl Leavers {
    pub(super) fn of<'a>(leaving: impl Iterator<Item = &'a Supervisor>) -> Self {
        Self(leaving.map(|old| (old.program().to_string(), old.settings().name.clone())).collect())
    }

    /// One that this may be by a new name.
    pub(super) fn like(&self, new: &Resource) -> Option<String> {
        self.0.get(&new.exec.to_string()).cloned()
    }
}

impl Daemon {
    /// These have ended, or some are in the file again.
    pub(super) fn mind_renames(&mut self, pass: &mut Pass<'_>, gone: &[Supervisor]) {
        let waits = |at: &usize| self.resources.get(*at).is_some_and(|new| new.peers().follows().is_some());
        let waiting: Vec<usize> = (0..self.resources.len()).filter(waits).collect();
        if waiting.is_empty() {
            return;
        }
        let leavers = Leavers::of(self.resources.iter().filter(|old| old.is_leaving()));
        for at in waiting {
            let Some(new) = self.resources.prolong(at) else { continue };
            let like = gone.iter().filter(|old| *old.program() == new.settings().exec);
            let left = like.filter_map(|old| Some(old.peers().bound(pass.now)?.left)).max();
            new.inherit_vote(left.map(|left| pass.now + left));
            let old = leavers.like(new.settings());
            if old.as_deref() != new.peers().follows() {
                self.on(pass, at, |new, cx| new.vote_after(cx, old));
            }
        }
    }
}
