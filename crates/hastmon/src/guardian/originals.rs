//! Protocol 0 has no lease: a secondary takes over when its primary is silent. With each heartbeat the daemon gives the guardian a copy of the
//! connections. When the next one stays out, because the daemon is dead or hangs, the guardian beats in its place until the resource is stopped.
//! It makes no connection, and heeds no answer.

use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::guardian::Guardian;
use hastmon_core::time::Instant;
use hastmon_core::types::State;
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, Version};
use hastmon_core::wire::session::Heartbeat;
use rustix::net::{RecvFlags, SendFlags, getpeername, getsockname, recv, send};

use crate::os::clock;

/// Answers are thrown away in pieces of this size, one for each heartbeat: it holds several.
const ANSWER_BYTES: usize = 512;
const AT_ONCE: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// A heartbeat of the daemon may be late by this part of the interval. A secondary bears a whole one.
const LATE_PARTS: u32 = 4;

/// The secondaries that the daemon has beaten to.
#[derive(Default)]
pub(super) struct Secondaries(Vec<Secondary>);

struct Secondary {
    asks: OwnedFd,
    answers: OwnedFd,
    due: Instant,
}

impl Secondaries {
    /// The daemon has just beaten over these. Drops the copies before, and what it has shut down.
    pub(super) fn keep(&mut self, both: Vec<OwnedFd>, interval: Duration) {
        let Ok([asks, answers]) = <[OwnedFd; 2]>::try_from(both) else { return };
        let ends = |socket: &OwnedFd| (getsockname(socket), getpeername(socket));
        self.0.retain(|old| ends(&old.asks) != ends(&asks) && send(&old.asks, &[], AT_ONCE).is_ok());
        self.0.push(Secondary { asks, answers, due: clock::now() + interval + interval / LATE_PARTS });
    }

    /// Beats where that is due, and says when it is next. Without `is_alone` the answers are left for the daemon.
    #[inline(never)]
    pub(super) fn beat(&mut self, guardian: &Guardian, is_alone: bool) -> Option<Instant> {
        // When no `stop` is tried any more, another node has to go on.
        if guardian.has_stopped() || guardian.permit_ends().or(guardian.next_deadline()).is_none() {
            return None;
        }
        let now = clock::now();
        let state = if is_alone || guardian.permit_ends().is_none() { State::Stopping } else { State::Run };
        for secondary in self.0.iter_mut().filter(|secondary| now >= secondary.due) {
            secondary.due = now + guardian.resource().heartbeat_interval;
            if is_alone {
                let _ = recv(&secondary.answers, &mut [0; ANSWER_BYTES], RecvFlags::DONTWAIT);
            }
            // A daemon that wakes takes no answer to a number that it has not sent.
            let beat = frame::encode(Version::V0, &Heartbeat { state, seq: 1 }.encode(), NETWORK_LIMIT);
            let _ = beat.map(|bytes| send(&secondary.asks, &bytes, AT_ONCE));
        }
        self.0.iter().map(|secondary| secondary.due).min()
    }
}
