//! The resources of a daemon, indexed by name, by worker and by deadline. All mutable access goes through this module,
//! so that only resources that have changed or are due are re-evaluated: one per message, even if there are a thousand.
//! This module makes no decisions about them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Deref;

use crate::io::ids::WorkerId;
use crate::resource::Supervisor;
use crate::scheduler::start_queue::{QueueState, StartQueue};
use crate::time::{Duration, Instant};
use hashbrown::HashMap;

/// The resources in configuration order, followed by those that are being removed.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    list: Vec<Supervisor>,
    /// The cached state of each resource, from when it was last indexed.
    cached: Vec<CachedState>,
    names: BTreeMap<String, usize>,
    workers: HashMap<WorkerId, usize>,
    deadlines: BTreeSet<(Instant, usize)>,
    shortest_heartbeat: Option<Duration>,
    start_queue: StartQueue,
    /// The resources that may have changed since they were last indexed.
    changed: BTreeSet<usize>,
}

#[derive(Clone, Debug, Default)]
struct CachedState {
    deadline: Option<Instant>,
    worker: Option<WorkerId>,
    stage: QueueState,
}

impl Deref for Resources {
    type Target = [Supervisor];

    fn deref(&self) -> &[Supervisor] {
        &self.list
    }
}

impl Resources {
    pub(crate) fn new(list: Vec<Supervisor>) -> Self {
        let names = list.iter().enumerate().map(|(at, supervisor)| (supervisor.settings().name.clone(), at)).collect();
        let cached = alloc::vec![CachedState::default(); list.len()];
        let changed = (0..list.len()).collect();
        let shortest_heartbeat = list.iter().map(|supervisor| supervisor.settings().heartbeat_interval).min();
        let mut resources = Self { list, cached, names, changed, shortest_heartbeat, ..Self::default() };
        (0..resources.list.len()).for_each(|at| resources.reindex(at));
        resources
    }

    /// Takes all resources out, so that the list can be rebuilt.
    pub(crate) fn take(&mut self) -> Vec<Supervisor> {
        core::mem::take(self).list
    }

    pub(crate) fn find(&self, name: &str) -> Option<(usize, &Supervisor)> {
        let at = *self.names.get(name)?;
        Some((at, self.list.get(at)?))
    }

    /// Returns a resource for modification and marks it as changed.
    pub(crate) fn touch(&mut self, at: usize) -> Option<&mut Supervisor> {
        let supervisor = self.list.get_mut(at)?;
        self.changed.insert(at);
        Some(supervisor)
    }

    /// Returns a resource for a change that can only postpone its deadlines, without marking it as changed. The cached
    /// deadline stays valid, because at worst it is too early.
    pub(crate) fn get_untracked(&mut self, at: usize) -> Option<&mut Supervisor> {
        self.list.get_mut(at)
    }

    /// Like `get_untracked`, for the resource of this worker.
    pub(crate) fn worker_untracked(&mut self, id: WorkerId) -> Option<&mut Supervisor> {
        self.get_untracked(*self.workers.get(&id)?)
    }

    /// Returns the resource of this worker for modification and marks it as changed.
    pub(crate) fn touch_worker(&mut self, id: WorkerId) -> Option<&mut Supervisor> {
        let at = *self.workers.get(&id)?;
        self.touch(at).filter(|supervisor| supervisor.worker() == Some(id))
    }

    /// Returns the resource of this worker, read-only.
    pub(crate) fn of_worker(&self, id: WorkerId) -> Option<&Supervisor> {
        self.list.get(*self.workers.get(&id)?)
    }

    pub(crate) fn touch_all(&mut self) -> impl Iterator<Item = &mut Supervisor> {
        self.changed = (0..self.list.len()).collect();
        self.list.iter_mut()
    }

    /// Returns the resources that have changed or whose deadline has passed.
    pub(crate) fn due(&mut self, now: Instant) -> impl Iterator<Item = &mut Supervisor> {
        let cached: Vec<usize> = self.deadlines.range(..=(now, usize::MAX)).map(|(_, at)| *at).collect();
        for at in cached {
            // The real deadline may have been postponed since it was cached.
            if !self.changed.contains(&at) {
                self.reindex(at);
            }
            if self.cached.get(at).and_then(|cached| cached.deadline).is_some_and(|deadline| deadline <= now) {
                self.changed.insert(at);
            }
        }
        // `nth` skips the other resources in constant time, so only the changed ones are visited.
        let mut list = self.list.iter_mut();
        let mut passed = 0;
        self.changed.iter().filter_map(move |at| {
            let supervisor = list.nth(at - passed);
            passed = at + 1;
            supervisor
        })
    }

    /// Reindexes the changed resources. Removes and returns those that are gone.
    pub(crate) fn settle(&mut self) -> Vec<Supervisor> {
        let is_gone = |at: &usize| self.list.get(*at).is_some_and(Supervisor::is_gone);
        if self.changed.iter().any(is_gone) {
            let (gone, list) = self.take().into_iter().partition(Supervisor::is_gone);
            *self = Self::new(list);
            self.changed.clear();
            return gone;
        }
        while let Some(at) = self.changed.pop_first() {
            self.reindex(at);
        }
        Vec::new()
    }

    fn reindex(&mut self, at: usize) {
        let (Some(supervisor), Some(cached)) = (self.list.get(at), self.cached.get_mut(at)) else { return };
        let new = CachedState {
            deadline: supervisor.next_deadline(),
            worker: supervisor.worker(),
            stage: supervisor.start_slot.queue_state(supervisor.settings()),
        };
        let old = core::mem::replace(cached, new.clone());
        self.start_queue.update(at, old.stage, new.stage);
        if old.deadline != new.deadline {
            old.deadline.map(|deadline| self.deadlines.remove(&(deadline, at)));
            new.deadline.map(|deadline| self.deadlines.insert((deadline, at)));
        }
        if old.worker != new.worker {
            old.worker.map(|id| self.workers.remove(&id));
            new.worker.map(|id| self.workers.insert(id, at));
        }
    }

    /// Returns the next queued resource if fewer than `limit` start slots are taken.
    pub(crate) fn touch_next(&mut self, limit: u32) -> Option<&mut Supervisor> {
        let at = self.start_queue.next(limit)?;
        self.touch(at)
    }

    /// Returns a queued resource that has not been notified that it must wait.
    pub(crate) fn take_unnotified(&mut self) -> Option<usize> {
        self.start_queue.take_unnotified()
    }

    pub(crate) const fn start_queue(&self) -> &StartQueue {
        &self.start_queue
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The shortest of all heartbeat intervals; `None` without resources.
    pub(crate) const fn shortest_heartbeat(&self) -> Option<Duration> {
        self.shortest_heartbeat
    }
}
