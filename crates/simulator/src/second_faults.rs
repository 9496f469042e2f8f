//! A second fault during a maintenance operation. This module chooses the fault and its time, and computes how much
//! more disruption is allowed.

use std::time::Duration;

use hastmon_core::lease::timing;

use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::maintenance::{Admin, AllowedDisruption, MAX_RESTART_TIME};
use crate::world::World;

/// The second fault occurs within this many heartbeats after the operation begins.
const WITHIN_BEATS: u32 = 8;
/// A host that loses power stays off for up to this many heartbeats.
const OFF_BEATS: u32 = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum SecondFault {
    /// A worker or a daemon is killed and replaced.
    Process,
    /// A host loses power and boots again.
    Host(HostId),
}

impl SecondFault {
    /// Schedules a random second fault. Returns it and the time at which it ends.
    pub(crate) fn schedule(world: &mut World, admin: &mut Admin, runner: HostId) -> (Self, Duration) {
        let host = if admin.rng.percent(50) { runner } else { admin.rng.pick(&admin.voters) };
        let (at, off) = (world.now() + admin.random_beats(WITHIN_BEATS), admin.random_beats(OFF_BEATS));
        let (second_fault, fault, lasts, end) = match admin.rng.below(3) {
            0 => (Self::Process, Fault::KillWorker(host), Duration::ZERO, None),
            1 => (Self::Process, Fault::KillDaemon(host), MAX_RESTART_TIME, Some(Fault::StartDaemon(host))),
            _ => (Self::Host(host), Fault::PowerLoss(host), off, Some(Fault::Boot(host))),
        };
        world.at(at, fault);
        end.into_iter().for_each(|end| world.at(at + lasts, end));
        (second_fault, at + lasts)
    }

    /// The disruption allowed for an operation combined with this fault. `runner` ran the resource when the operation
    /// began. `was_pair` is set if the cluster has ever had only two voters.
    pub(crate) fn extend_allowance(
        self,
        world: &World,
        admin: &Admin,
        mut allowed: AllowedDisruption,
        (runner, was_pair): (HostId, bool),
    ) -> AllowedDisruption {
        let all = admin.voters.iter().map(|host| &world.kernel.host(*host).config.resources[0]);
        let takeover = all.map(timing::failover_time).max().unwrap_or_default()
            + admin.cluster.heartbeat
            + admin.max_handover_time();
        let is_pair = was_pair || admin.voters.len() == 2;
        if matches!(self, Self::Process) && !is_pair && allowed.interruptions == 0 {
            return allowed;
        }
        // The holder may be unable to release its lease.
        allowed.fenced.push(runner);
        match self {
            Self::Process if !is_pair => {
                AllowedDisruption { interruptions: 2, downtime: allowed.downtime + takeover, ..allowed }
            }
            // Together with the operation's host, a majority may be down for as long as both are away. The cluster must
            // recover afterwards.
            Self::Process => {
                AllowedDisruption { interruptions: 3, downtime: Duration::MAX, fenced: admin.voters.clone() }
            }
            Self::Host(host) => {
                allowed.fenced.extend(if is_pair { admin.voters.clone() } else { vec![host] });
                AllowedDisruption { interruptions: 3, downtime: Duration::MAX, ..allowed }
            }
        }
    }
}
