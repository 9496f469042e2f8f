//! Tests of one resource's supervisor on a virtual clock: heartbeat 1 s, complaint_count 3, timeout 2 s, priority 100.

use super::worker::exit::RESTART_DELAY;
use super::*;
use crate::event::{StaysSecondary, WorkerRecovery};
use crate::node::Action;
use crate::node::Input;
use crate::testing::{B, C, DaemonBench, RESOURCE, WITNESS, address, config, config_of, ms, s};
use crate::time::Duration;
use crate::types::State;
use crate::wire::v0_session::HandshakeRefusal;
use crate::wire::v0_session::LegacyReply;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

mod handshakes;
mod reload;
mod roles;
mod takeover;
mod workers;

const IS_INIT: &str = "Remote node acts as init for the resource and not as secondary.";
const IS_WATCHDOG: &str = "Remote node acts as watchdog for the resource and not as secondary.";
const IS_BETTER: &str = "Remote node acts as primary with higher priority (prioty number 100).";

/// A daemon in `role`, whose worker runs and has announced the role to the script.
fn daemon(role: Role) -> DaemonBench {
    daemon_with(role, "")
}

fn daemon_with(role: Role, settings: &str) -> DaemonBench {
    let mut bench = DaemonBench::new(settings);
    if role != Role::Init {
        bench.set_role(role);
    }
    bench.take();
    bench
}

/// A daemon that has changed from the role `previous` to `role`.
fn daemon_after(previous: Role, role: Role) -> DaemonBench {
    let mut bench = daemon(previous);
    bench.set_role(role);
    if previous != Role::Init {
        bench.worker_ends();
    }
    bench.take();
    bench
}

fn complain(bench: &mut DaemonBench, times: u32) {
    for _ in 0..times {
        bench.complain(WITNESS);
    }
}

fn stays(bench: &DaemonBench) -> Option<StaysSecondary> {
    bench.events().into_iter().rev().find_map(|event| match event {
        Event::ComplaintHeard { stays, .. } => Some(stays),
        _ => None,
    })?
}
