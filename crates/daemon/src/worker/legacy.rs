//! Protocol 0 has no lease, so a secondary takes over when its primary is silent. With each heartbeat, the daemon gives
//! the worker a copy of the connections. If the next copy does not come because the daemon is dead or hung, the worker
//! sends the heartbeats until the resource has stopped. It opens no connections and ignores replies.

use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_core::types::State;
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, Version};
use hastmon_core::wire::v0_session::Heartbeat;
use hastmon_core::worker::Worker;
use hastmon_host::os::clock;
use rustix::net::{RecvFlags, SendFlags, getpeername, getsockname, recv, send};

/// The size of the buffer in which replies are discarded, once per heartbeat. It holds several replies.
const ANSWER_BYTES: usize = 512;
const SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The daemon's heartbeat may be late by the interval divided by this value. A secondary tolerates a whole interval.
const LATE_DIVISOR: u32 = 4;

/// The secondaries to which the daemon has sent heartbeats.
#[derive(Default)]
pub(super) struct Secondaries(Vec<Secondary>);

struct Secondary {
    asks: OwnedFd,
    answers: OwnedFd,
    due: Instant,
}

impl Secondaries {
    /// Stores the connections on which the daemon has just sent a heartbeat. Drops their older copies and those that it
    /// has shut down.
    pub(super) fn keep(&mut self, both: Vec<OwnedFd>, interval: Duration) {
        let Ok([asks, answers]) = <[OwnedFd; 2]>::try_from(both) else { return };
        let ends = |socket: &OwnedFd| (getsockname(socket), getpeername(socket));
        self.0.retain(|old| ends(&old.asks) != ends(&asks) && send(&old.asks, &[], SEND_FLAGS).is_ok());
        self.0.push(Secondary { asks, answers, due: clock::now() + interval + interval / LATE_DIVISOR });
    }

    /// Sends the heartbeats that are due, and returns when the next one is. Unless `is_exclusive`, replies are left for
    /// the daemon.
    #[inline(never)]
    pub(super) fn beat(&mut self, worker: &Worker, is_alone: bool) -> Option<Instant> {
        // Once no `stop` is attempted any more, another node must take over.
        if worker.has_stopped() || worker.permit_expiry().or(worker.next_deadline()).is_none() {
            return None;
        }
        let now = clock::now();
        let state = if is_alone || worker.permit_expiry().is_none() { State::Stopping } else { State::Run };
        for secondary in self.0.iter_mut().filter(|secondary| now >= secondary.due) {
            secondary.due = now + worker.resource().heartbeat_interval;
            if is_alone {
                let _ = recv(&secondary.answers, &mut [0; ANSWER_BYTES], RecvFlags::DONTWAIT);
            }
            // Use sequence number 1, because a daemon that wakes up rejects a reply to a number that it has not sent.
            let beat = frame::encode(Version::V0, &Heartbeat { state, seq: 1 }.encode(), NETWORK_LIMIT);
            let _ = beat.map(|bytes| send(&secondary.asks, &bytes, SEND_FLAGS));
        }
        self.0.iter().map(|secondary| secondary.due).min()
    }
}
