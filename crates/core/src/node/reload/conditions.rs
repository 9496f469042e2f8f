//! Reports the state of each resource to `apply`.

use alloc::format;
use alloc::string::ToString as _;
use alloc::vec::Vec;

use hastmon_replica::finding::Finding;
use hastmon_replica::veto::Order;

use crate::condition::fault::{Fault, FaultKind};
use crate::condition::{Condition, Conditions};
use crate::config::DEFAULT_START_TIMEOUT;
use crate::hooks::Hook;
use crate::hooks::failures::subject_of;
use crate::node::Daemon;
use crate::report::parts;
use crate::report::status::detail;
use crate::resource::Supervisor;
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::wire::detail::StatusDetail;

impl Daemon {
    /// The state of each resource in the configuration.
    pub fn conditions(&self, now: Instant) -> Conditions {
        self.resources
            .iter()
            .filter(|of| !of.is_leaving())
            .map(|of| (of.settings().name.clone(), condition(now, of)))
            .collect()
    }
}

fn condition(now: Instant, of: &Supervisor) -> Condition {
    let detail = detail(now, of, None);
    let faults = faults(now, of, &detail);
    let basic = Condition::of(&detail);
    Condition {
        // The switchover of a rolling change names its target, which would then start its own version.
        may_run: basic.may_run && of.veto(now).is_none_or(|veto| veto.order != Order::Switchover),
        is_busy: of.role_machine().is_some_and(RoleMachine::is_starting_or_stopping),
        failure: faults.iter().find(|fault| fault.kind == FaultKind::Hook).map(|fault| fault.text.clone()),
        faults,
        heartbeat: of.settings().heartbeat_interval,
        start_time: Some(of.settings().start_timeout).filter(|time| *time != DEFAULT_START_TIMEOUT),
        ..basic
    }
}

fn faults(now: Instant, of: &Supervisor, detail: &StatusDetail) -> Vec<Fault> {
    let (me, mut faults) = (&detail.node, Vec::new());
    for failure in of.failures(now) {
        if failure.is_unexpected_exit || (failure.hook != Hook::Status && !failure.outcome.is_success()) {
            let (hook, text) = (failure.hook, failure.with_last_line(of.program()));
            if failure.parts.is_empty() {
                faults.push(Fault::new(FaultKind::Hook, format!("{hook} {}", failure.outcome), &text));
            }
            for report in &failure.parts {
                let subject = report.part_in(of.program()).map(|part| format!("{hook} {}", subject_of(part)));
                faults.push(Fault { kind: FaultKind::Hook, subject, text: text.to_string() });
            }
        }
    }
    faults
        .extend(of.health().failed_probes().map(|probe| Fault::new(FaultKind::Probe, probe.subject(), probe.report())));
    // A stack that is still starting has no fault, however long a busy host needs for it.
    let own = parts::own(now, of).into_iter().filter(Finding::is_severe).map(|it| (it.detail, it.subject));
    let of_peers = parts::of_peers(of).into_iter().filter(Finding::is_severe).map(|it| (it.text(), it.subject));
    for (text, subject) in own.chain(of_peers) {
        let subject = (!subject.is_empty()).then_some(subject);
        faults.push(Fault { kind: FaultKind::Part, subject, text: text.to_string() });
    }
    for (_, route) in detail.routes.iter().filter(|(node, route)| node == me && route.is_primary) {
        faults.extend(route.why_not_arrived(me).map(|why| Fault::new(FaultKind::Part, route.name.clone(), &why)));
    }
    faults
}
