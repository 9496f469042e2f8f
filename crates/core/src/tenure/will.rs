//! Decides in advance what the worker does if its daemon is lost: wait for the next daemon, stop the resource, or leave
//! it as it is.

use super::members::Members;
use super::{Duty, Tenure};
use crate::guardian::words::Will;
use crate::hooks::Hook;
use crate::types::State;

impl Tenure {
    pub(super) fn will(&self) -> Will {
        let (base, members) = (&self.base, self.members.as_deref());
        let (state, is_ending) = (base.state, base.ending.is_some());
        let is_busy = base.is_calling(Hook::Start) || base.is_calling(Hook::Stop);
        let is_paused = base.is_paused() && !is_ending && !is_busy;
        let is_left = base.leaves_running && base.secures_until.is_none();
        let will = Will { state, is_ending, ..Will::default() };
        match self.duty {
            Duty::Primary(_) => {
                let kept = members.filter(|members| members.is_kept());
                // A paused resource with a pinned quorum keeps running even without a worker. That does not apply if
                // the vote of the other of two nodes is assumed, because the assumption is not on disk.
                let is_left = is_left || (is_paused && kept.is_some_and(|members| members.stands_for().is_none()));
                let waits = members.filter(|_| !is_left).map(Members::heritage);
                Will { waits, stops: !is_left, kept: kept.map(Members::kept_of), ..will }
            }
            Duty::Secondary(_) => {
                Will { stops: state != State::Stopped && !is_left && (!is_paused || base.must_stop), ..will }
            }
            Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => will,
        }
    }
}
