//! What connects a worker with its daemon: messages in their order, and the register with the end of its permit. Carries; decides nothing.

use std::collections::VecDeque;
use std::time::Duration;

use hastmon_core::daemon::WorkerId;
use hastmon_core::guardian::{Charge, Input};
use hastmon_core::time::Instant;

use crate::agenda::Time;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::{FromWorker, Happening, Kernel, What};

/// How long a message between processes of one host takes.
const CHANNEL_DELAY: (Duration, Duration) = (Duration::from_micros(20), Duration::from_micros(300));
/// How long a process takes to begin.
const SPAWN_DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(5));

#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) daemon: Pid,
    /// What that daemon calls the worker.
    pub(crate) id: WorkerId,
    /// It is there at once, and the worker wakes a little later.
    pub(crate) unread: VecDeque<Input>,
    pub(crate) deadline: Option<Instant>,
    /// What the worker has said last arrives then.
    arrives: Time,
}

impl Kernel {
    /// Starts the process of a worker; `None` when the host has no more.
    pub(crate) fn spawn(&mut self, host: HostId, daemon: Pid, id: WorkerId, charge: Box<Charge>) -> Option<Pid> {
        if self.host(host).no_processes_left {
            return None;
        }
        let pid = Pid(self.new_id());
        let begins = self.now + self.rng.between(SPAWN_DELAY);
        self.open_channel(daemon, id, pid);
        self.beginning.insert(pid, host);
        self.agenda.add(begins, What::Spawn { pid, host, charge });
        Some(pid)
    }

    /// It takes the place of the one that the worker had.
    pub(crate) fn open_channel(&mut self, daemon: Pid, id: WorkerId, worker: Pid) {
        let channel = Channel { daemon, id, unread: VecDeque::new(), deadline: None, arrives: self.now };
        self.channels.insert(worker, channel);
    }

    pub(crate) fn channel(&mut self, worker: Pid) -> &mut Channel {
        self.channels.get_mut(&worker).expect("a worker that is there")
    }

    pub(crate) fn tell_worker(&mut self, worker: Pid, what: Input) {
        let Some(channel) = self.channels.get_mut(&worker) else { return };
        channel.unread.push_back(what);
        self.agenda.add(self.now + self.rng.between(CHANNEL_DELAY), What::Process(worker, Happening::ToWorker));
    }

    pub(crate) fn tell_daemon(&mut self, worker: Pid, what: FromWorker) {
        let Some(channel) = self.channels.get_mut(&worker) else { return };
        channel.arrives = channel.arrives.max(self.now + self.rng.between(CHANNEL_DELAY));
        self.agenda.add(channel.arrives, What::Process(channel.daemon, Happening::FromWorker(channel.id, what)));
    }

    /// Tells a daemon when it has read all that a worker has said so far.
    pub(crate) fn hear_out(&mut self, daemon: Pid, id: WorkerId, worker: Option<&Pid>) {
        let arrives = worker.and_then(|pid| self.channels.get(pid)).map_or(self.now, |channel| channel.arrives);
        self.agenda.add(arrives.max(self.now), What::Process(daemon, Happening::FromWorker(id, FromWorker::HeardOut)));
    }

    /// The daemon of a worker is still there.
    pub(crate) fn is_attended(&self, host: HostId, worker: Pid) -> bool {
        self.channels.get(&worker).is_some_and(|channel| Some(channel.daemon) == self.host(host).daemon)
    }
}
