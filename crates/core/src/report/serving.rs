//! The answers for load balancers: whether clients should be sent to this node, and whether it is in a quorum.

use crate::config::{CheckFailure, Program};
use crate::health::{ProbeKind, ProbeReport, ProbeState};
use crate::lease::FOREVER;
use crate::report::redundancy::votes_needed;
use crate::resource::Supervisor;
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::types::{Role, State};

/// Why clients of the primary must not be sent to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, strum::FromRepr)]
#[repr(u8)]
pub enum NotServing {
    /// The role is init, or the resource is being removed.
    #[error("this node does not manage the resource now")]
    Unmanaged,
    /// The role is secondary.
    #[error("this node is a standby")]
    Standby,
    /// The role is witness.
    #[error("this node is a witness")]
    Witness,
    /// Without a lease, two nodes could answer at once.
    #[error("there is no lease with --legacy-peers")]
    Legacy,
    /// The lease has not been won yet, or has expired.
    #[error("this node does not hold the lease")]
    NoLease,
    /// `start` is running, or the checks have not passed yet.
    #[error("the resource is starting")]
    Starting,
    /// A stop has been decided.
    #[error("the resource is stopping")]
    Stopping,
    /// `status` does not report the resource as running.
    #[error("the resource is not known to run")]
    NotRunning,
    /// A probe of the service fails.
    #[error("a health check fails")]
    CheckFails,
}

/// Until when this node may receive the clients of the primary, unless its lease is renewed.
///
/// # Errors
/// Says why it must not receive them now.
pub fn primary_until(supervisor: &Supervisor) -> Result<Instant, NotServing> {
    match supervisor.role() {
        Role::Init => return Err(NotServing::Unmanaged),
        Role::Secondary => return Err(NotServing::Standby),
        Role::Witness => return Err(NotServing::Witness),
        Role::Primary if supervisor.is_legacy() => return Err(NotServing::Legacy),
        Role::Primary => {}
    }
    let forced = supervisor.runs_by_force().then_some(FOREVER);
    let until = forced.or_else(|| supervisor.held_until()).ok_or(NotServing::NoLease)?;
    match supervisor.state() {
        Some(State::Run) if supervisor.role_machine().is_some_and(RoleMachine::has_parts_up) => {}
        Some(State::Run | State::Stopping) => return Err(NotServing::Stopping),
        Some(State::Starting) => return Err(NotServing::Starting),
        _ => return Err(NotServing::NotRunning),
    }
    // A resource stays in service when no node meets a requirement, such as a ping to a gateway. Without parts, however,
    // the requirements are the only test of the service.
    let has_no_parts = matches!(supervisor.program(), Program::Parts(parts) if parts.is_empty());
    // A check that is only logged moves nothing, so the load balancer would be left without any node.
    let checks_count = supervisor.settings().on_check_failure != CheckFailure::Log;
    let counts = |kind| if kind == ProbeKind::Check { checks_count } else { has_no_parts };
    let mut probes = supervisor.health().probes().filter(|(report, _)| counts(report.kind));
    if probes.any(|(report, _)| fails(report)) { Err(NotServing::CheckFails) } else { Ok(until) }
}

/// Whether a scheduled job may run on this node now. A failed health check does not matter: no other node runs the job.
pub fn is_primary(now: Instant, supervisor: &Supervisor) -> bool {
    supervisor.runs_here() && (supervisor.holds_lease(now) || supervisor.is_legacy())
}

/// A probe without any result, as after a reload, does not take a running service out of the load balancer.
fn fails(report: &ProbeReport) -> bool {
    report.state == ProbeState::Failing || (report.state == ProbeState::Pending && report.last_attempt_failed)
}

/// Whether this node is in contact with enough voters of the resource for a lease.
pub fn is_in_quorum(now: Instant, supervisor: &Supervisor) -> bool {
    let (settings, needed) = (supervisor.settings(), votes_needed(supervisor));
    match supervisor.quorum() {
        _ if supervisor.is_legacy() => false,
        Some(quorum) if quorum.reachable_voters() >= needed => true,
        Some(quorum) if now.since(quorum.began()) >= settings.lease => false,
        // Each role opens its own sessions. Until they are up, count the peers that this node hears.
        _ => {
            let peers = supervisor.inbound().peer_statuses(now, settings);
            let heard = peers.values().filter(|peer| peer.silent_for.is_none()).count();
            u32::try_from(heard + 1).is_ok_and(|votes| votes >= needed)
        }
    }
}
