//! The last phase of a random run with probes: the probes must pass again, and a cause that all nodes share must not
//! make the resource bounce.

use std::time::Duration;

use hastmon_core::config::CheckFailure;
use hastmon_core::health::ProbeKind;

use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, ResourceId};
use crate::kernel::probes::TargetBehaviour;
use crate::probe_faults::ProbeFaults;
use crate::world::World;

/// The probes must pass within this many heartbeats after the faults have ended.
const RECOVERY_BEATS: u32 = 60;
/// The longest pause between two restarts in place. A service that still hangs may have to wait for it.
const MAX_RESTART_PAUSE: Duration = Duration::from_secs(5 * 60);
/// The operator's last repairs are over after this many heartbeats. The resource must then run for as long before the
/// shared cause begins.
const SETTLE_BEATS: u32 = 20;
/// How long the shared cause lasts, in heartbeats. With the longest heartbeat this is less than the ten minutes after
/// which a node gets another try.
const SHARED_CAUSE_BEATS: u32 = 55;

/// Continues a run whose faults have ended. `candidates` are the hosts that may run the resource.
pub(crate) fn verify(
    world: &mut World,
    probes: &mut ProbeFaults,
    beat: Duration,
    candidates: &[HostId],
) -> Result<(), String> {
    if probes.policy == CheckFailure::Log {
        // Only an operator repairs a hung service then.
        candidates.iter().for_each(|host| world.kernel.site_state_mut((*host, ResourceId::FIRST)).is_hung = false);
    }
    // A failback that the earlier faults have delayed would count as a move for the shared cause.
    world.run_for(world.kernel.moves_delayed_until.saturating_sub(world.now()));
    world.run_for(beat * SETTLE_BEATS);
    wait_until_passing(world, beat, SETTLE_BEATS)?;
    let ((kind, behaviour), since) = (probes.shared_cause(), world.now());
    candidates.iter().for_each(|host| world.apply(Fault::SetTarget(*host, kind, behaviour)));
    world.run_for(beat * SHARED_CAUSE_BEATS);
    let allowed = match kind {
        ProbeKind::Check if probes.policy == CheckFailure::Log => 0,
        // After a failed check, each other node gets one try. The primary may also notice a failed requirement before a
        // standby does.
        ProbeKind::Check | ProbeKind::Require => candidates.len() - 1,
    };
    let moves = world.kernel.resources().map(|resource| world.moves_since(resource, since)).max().unwrap_or_default();
    if moves > allowed {
        let since = since.as_secs_f64();
        return Err(format!("since {since:.6}: {moves} moves, not at most {allowed}, while `{kind}` fails everywhere"));
    }
    candidates.iter().for_each(|host| world.apply(Fault::SetTarget(*host, kind, TargetBehaviour::Works)));
    wait_until_passing(world, beat, 1)
}

/// Waits until the probes pass and the resource has run for `beats` heartbeats.
fn wait_until_passing(world: &mut World, beat: Duration, beats: u32) -> Result<(), String> {
    let since = world.now().as_secs_f64();
    let is_hung = world.kernel.hosts.iter().flat_map(|host| &host.sites).any(|site| site.is_hung);
    let limit = beat * (RECOVERY_BEATS + beats) + if is_hung { MAX_RESTART_PAUSE } else { Duration::ZERO };
    let took = world.try_until(limit, |world| world.has_run_for(beat * beats) && world.passes_probes());
    took.map(drop).ok_or_else(|| format!("since {since:.6}: the resource does not run with passing probes"))
}
