//! A last phase for random runs: the cluster is connected again, and a primary that must stop its resources cannot.
//! That is within the lease's guarantee, so a second instance fails the run.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::world::World;

/// The share of runs with this phase.
const PERCENT: u8 = 25;
/// The length of the phase in heartbeats: enough for the first round of `stop` and for votes to expire.
const BEATS: u32 = 60;

pub(crate) fn inject(world: &mut World, voters: &[HostId], beat: Duration) {
    let primary = voters.iter().copied().find(|host| world.runs_on(*host));
    let Some(host) = primary.filter(|_| world.kernel.rng.percent(PERCENT.into())) else { return };
    let rng = &mut world.kernel.rng;
    let stop = rng.pick(&[Behaviour::Fails(1), Behaviour::Hangs, Behaviour::Unkillable]);
    let command = match rng.below(4) {
        0 => Fault::Switchover(host, None),
        1 => Fault::SetRole(host, rng.pick(&[Role::Init, Role::Secondary, Role::Witness])),
        2 => Fault::Reload(host),
        _ => Fault::StopDaemon(host),
    };
    let profile = ScriptProfile { stop, kill: stop, ..ScriptProfile::healthy() };
    world.apply(Fault::SetScriptProfile(host, Box::new(profile)));
    world.apply(command);
    world.run_for(beat * BEATS);
}
