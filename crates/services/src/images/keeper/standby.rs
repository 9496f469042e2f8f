//! Rehearses a start on a standby: creates the containers and networks of all parts in their order, tests the host, and
//! removes them again.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use hastmon_config::part_output::fault_line;
use hastmon_part::sequence::Named;
use hastmon_sys::program::now;

use super::super::goal::Goal;
use super::super::plan::Plan;
use super::super::rehearsal;
use super::super::surroundings::Network;
use super::super::survey::{Containers, Survey};
use crate::containers_of;

/// An unchanged resource is rehearsed again after this time, because the host may have changed.
const INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The same after a failure, so that a repair is seen soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Rehearsal {
    /// Identifies the files and images. `None` unless this node is a standby.
    wanted: Option<u64>,
    /// The same for the last rehearsal, and when the next is due.
    done: Option<(u64, Duration)>,
    /// The networks and the containers of the last look. A change makes a rehearsal due, but the last one still counts.
    networks: BTreeMap<String, Network>,
    containers: Vec<String>,
    fault: Option<String>,
    /// The result of [`Containers::test_host`], which is cheap enough for each look.
    host_fault: Option<String>,
    /// No part runs on this node.
    is_idle: bool,
}

impl Rehearsal {
    /// `is_possible`: this node has the files and the images.
    pub(super) fn prepare(&mut self, goal: &Goal, surveys: &[Survey], plan: &Plan, is_possible: bool) {
        let mut hasher = DefaultHasher::new();
        let definitions: Vec<u64> = surveys.iter().map(|survey| survey.definition).collect();
        (definitions, &plan.versions, is_possible).hash(&mut hasher);
        // Containers that somebody has created on a standby must go.
        let containers: Vec<String> = surveys.iter().flat_map(|survey| survey.containers.clone()).collect();
        if let Some((_, due)) = &mut self.done
            && (self.networks != plan.surroundings.networks
                || containers.iter().any(|id| !self.containers.contains(id)))
        {
            *due = Duration::ZERO;
        }
        (self.networks, self.containers) = (plan.surroundings.networks.clone(), containers);
        self.is_idle = !goal.is_primary && !goal.is_paused && surveys.iter().all(|survey| !survey.is_started);
        self.wanted = goal.is_standby().then(|| hasher.finish());
        if self.wanted.is_none() {
            (self.done, self.fault) = (None, None);
        }
        if !self.is_idle {
            self.host_fault = None;
        }
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.wanted.is_some() && self.wanted != self.done.map(|(done, _)| done)
    }

    pub(super) fn fault(&self) -> Option<String> {
        self.fault.clone().or_else(|| self.host_fault.clone())
    }

    /// The last primary keeps its containers, as one host does across a reboot.
    pub(super) fn run(&mut self, goal: &Goal, parts: &[Named], plan: &Plan) {
        if !self.is_idle {
            return;
        }
        let _lock = match rehearsal::begin(&goal.resource) {
            Ok(lock) => lock,
            Err(why) => return self.fault = Some(why),
        };
        if parts.iter().filter_map(|named| containers_of(&*named.part)).any(Containers::is_claimed) {
            return;
        }
        if let Some(wanted) = self.wanted
            && self.done.is_none_or(|(done, due)| done != wanted || now() >= due)
        {
            let logs = goal.directory.join("logs");
            // A stack may use the network of an earlier one.
            let clear = || each(parts.iter().rev(), |part| part.clear(&logs));
            let rehearsed = clear().and_then(|()| each(parts.iter(), |part| part.rehearse(plan)));
            self.fault = rehearsed.and(clear()).err();
            self.done = Some((wanted, now() + if self.fault.is_some() { RETRY_INTERVAL } else { INTERVAL }));
        }
        self.host_fault = each(parts.iter(), |part| part.test_host()).err();
    }
}

/// Calls all parts with containers, and returns the first fault.
fn each<'a>(
    parts: impl Iterator<Item = &'a Named>,
    call: impl Fn(&dyn Containers) -> Result<(), String>,
) -> Result<(), String> {
    let result =
        |named: &Named| containers_of(&*named.part).map_or(Ok(()), &call).map_err(|why| fault_line(&named.name, &why));
    parts.map(result).fold(Ok(()), Result::and)
}
