//! The channel between a worker and its daemon: ordered messages, and the shared register that holds the end of the
//! permit. Makes no decisions.

use std::collections::VecDeque;
use std::time::Duration;

use hastmon_core::node::WorkerId;
use hastmon_core::time::Instant;
use hastmon_core::worker::{Input, WorkerSetup};

use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::late_starts::ProgramKind;
use crate::kernel::{FromWorker, Kernel, ProcessEvent, SimEvent};

/// How long a message between processes of one host takes.
const CHANNEL_DELAY: (Duration, Duration) = (Duration::from_micros(20), Duration::from_micros(300));
/// How long a process takes to start.
const SPAWN_DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(5));

#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) daemon: Pid,
    /// The daemon's identifier for the worker.
    pub(crate) id: WorkerId,
    /// Messages for the worker. They are readable at once, but the worker wakes slightly later.
    pub(crate) unread: VecDeque<Input>,
    pub(crate) deadline: Option<Instant>,
    /// When the worker's most recent message arrives at the daemon.
    last_arrival: Time,
}

impl Kernel {
    /// Spawns a worker process; `None` if the host cannot create more processes.
    pub(crate) fn spawn(&mut self, host: HostId, daemon: Pid, id: WorkerId, setup: Box<WorkerSetup>) -> Option<Pid> {
        if self.host(host).no_processes_left {
            return None;
        }
        let pid = Pid(self.new_id());
        let late = self.start_delay((host, ResourceId::of(&setup.resource.name)), ProgramKind::Worker);
        let begins = self.now + late + self.rng.between(SPAWN_DELAY);
        self.open_channel(daemon, id, pid);
        self.spawning.insert(pid, host);
        self.events.add(begins, SimEvent::Spawn { pid, host, setup });
        Some(pid)
    }

    /// Opens a channel to a worker, replacing its previous one.
    pub(crate) fn open_channel(&mut self, daemon: Pid, id: WorkerId, worker: Pid) {
        let channel = Channel { daemon, id, unread: VecDeque::new(), deadline: None, last_arrival: self.now };
        self.channels.insert(worker, channel);
    }

    pub(crate) fn channel(&mut self, worker: Pid) -> &mut Channel {
        self.channels.get_mut(&worker).expect("a worker that is there")
    }

    pub(crate) fn send_to_worker(&mut self, worker: Pid, message: Input) {
        let Some(channel) = self.channels.get_mut(&worker) else { return };
        channel.unread.push_back(message);
        self.events.add(self.now + self.rng.between(CHANNEL_DELAY), SimEvent::Process(worker, ProcessEvent::ToWorker));
    }

    pub(crate) fn send_to_daemon(&mut self, worker: Pid, message: FromWorker) {
        let Some(channel) = self.channels.get_mut(&worker) else { return };
        channel.last_arrival = channel.last_arrival.max(self.now + self.rng.between(CHANNEL_DELAY));
        self.events.add(
            channel.last_arrival,
            SimEvent::Process(channel.daemon, ProcessEvent::FromWorker(channel.id, message)),
        );
    }

    /// Notifies a daemon once it has read all messages that the worker has sent so far.
    pub(crate) fn drain_worker(&mut self, daemon: Pid, id: WorkerId, worker: Option<&Pid>) {
        let arrives = worker.and_then(|pid| self.channels.get(pid)).map_or(self.now, |channel| channel.last_arrival);
        self.events
            .add(arrives.max(self.now), SimEvent::Process(daemon, ProcessEvent::FromWorker(id, FromWorker::Drained)));
    }

    /// Whether the worker's daemon is still running.
    pub(crate) fn has_daemon(&self, host: HostId, worker: Pid) -> bool {
        self.channels.get(&worker).is_some_and(|channel| Some(channel.daemon) == self.host(host).daemon)
    }
}
