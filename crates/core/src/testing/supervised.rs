//! A daemon with the lease whose one resource has a role, and a worker that has reported.

use super::{DaemonBench, s};
use crate::tenure::LeaseReport;
use crate::types::{Role, State};

pub(crate) fn held(bench: &DaemonBench) -> LeaseReport {
    LeaseReport {
        epoch: Some(1),
        until: Some(bench.now + s(3)),
        in_reach: 3,
        votes: 3,
        voters: 3,
        runs_until: Some(bench.now + s(3)),
        others: crate::fence::Testimony::default(),
        ..LeaseReport::default()
    }
}

pub(crate) fn of(role: Role, here: &str, inside: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease(here, inside);
    bench.set_role(role);
    let state = match role {
        Role::Primary => State::Run,
        _ => State::Stopped,
    };
    let lease = (role == Role::Primary).then(|| held(&bench));
    bench.reports(state, lease);
    bench.take();
    bench
}

/// Time passes, and the worker reports at every heartbeat.
pub(crate) fn wait(bench: &mut DaemonBench, heartbeats: u32, state: State) {
    for _ in 0..heartbeats {
        bench.wait(s(1));
        let lease = (bench.role() == Role::Primary).then(|| held(bench));
        bench.reports(state, lease);
    }
}
