//! Protocol 0 has no lease: a secondary takes over when its primary is silent. So the guardian has copies of its daemon's connections to the
//! secondaries, and beats over them while it stops the resource without a daemon. It makes no connection, and heeds no answer.

use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::types::State;
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, Version};
use hastmon_core::wire::session::Heartbeat;
use rustix::net::{RecvFlags, SendFlags, recv, send};

/// Answers are thrown away in pieces of this size, one for each heartbeat: it holds several.
const ANSWER_BYTES: usize = 512;
const AT_ONCE: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// For each secondary the connection on which it is asked, and the one on which it answers.
#[derive(Debug, Default)]
pub(super) struct Secondaries(Vec<[OwnedFd; 2]>);

impl Secondaries {
    /// Keeps those of one more, and drops those that the daemon has shut down.
    pub(super) fn keep(&mut self, both: Vec<OwnedFd>) {
        self.0.retain(|[asks, _]| send(asks, &[], AT_ONCE).is_ok());
        self.0.extend(<[OwnedFd; 2]>::try_from(both));
    }

    /// The daemon is gone: beats from now until this process ends.
    pub(super) fn beat(&mut self, interval: Duration) {
        self.0.drain(..).for_each(|both| _ = tokio::task::spawn_local(beat(both, interval)));
    }
}

async fn beat([asks, answers]: [OwnedFd; 2], interval: Duration) {
    for seq in 1.. {
        let beat = frame::encode(Version::V0, &Heartbeat { state: State::Stopping, seq }.encode(), NETWORK_LIMIT);
        if !beat.is_ok_and(|bytes| send(&asks, &bytes, AT_ONCE) == Ok(bytes.len())) {
            return;
        }
        tokio::time::sleep(interval).await;
        let _ = recv(&answers, &mut [0; ANSWER_BYTES], RecvFlags::DONTWAIT);
    }
}
