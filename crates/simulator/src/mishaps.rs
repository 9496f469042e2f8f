//! A second fault during a maintenance operation. This module chooses the fault and its time, and computes how much
//! more disruption is allowed.

use std::time::Duration;

use hastmon_core::timing;

use crate::chores::{Admin, Price, RESTART};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::world::World;

/// The second fault occurs within this many heartbeats after the operation begins.
const WITHIN_BEATS: u32 = 8;
/// A host that loses power stays off for up to this many heartbeats.
const OFF_BEATS: u32 = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Mishap {
    /// A worker or a daemon is killed and replaced.
    Process,
    /// A host loses power and boots again.
    Host(HostId),
}

impl Mishap {
    /// Schedules a random second fault. Returns it and the time at which it ends.
    pub(crate) fn plan(world: &mut World, admin: &mut Admin, runner: HostId) -> (Self, Duration) {
        let host = if admin.rng.percent(50) { runner } else { admin.rng.pick(&admin.voters) };
        let (at, off) = (world.now() + admin.beats(WITHIN_BEATS), admin.beats(OFF_BEATS));
        let (mishap, fault, lasts, end) = match admin.rng.below(3) {
            0 => (Self::Process, Fault::KillWorker(host), Duration::ZERO, None),
            1 => (Self::Process, Fault::KillDaemon(host), RESTART, Some(Fault::StartDaemon(host))),
            _ => (Self::Host(host), Fault::PowerLoss(host), off, Some(Fault::Boot(host))),
        };
        world.at(at, fault);
        end.into_iter().for_each(|end| world.at(at + lasts, end));
        (mishap, at + lasts)
    }

    /// The disruption allowed for an operation combined with this fault. `runner` ran the resource when the operation
    /// began. `was_pair` is set if the cluster has ever had only two voters.
    pub(crate) fn raise(
        self,
        world: &World,
        admin: &Admin,
        mut price: Price,
        (runner, was_pair): (HostId, bool),
    ) -> Price {
        let all = admin.voters.iter().map(|host| &world.kernel.host(*host).config.resources[0]);
        let takeover =
            all.map(timing::takeover).max().unwrap_or_default() + admin.cluster.heartbeat + admin.hand_over();
        let is_pair = was_pair || admin.voters.len() == 2;
        if matches!(self, Self::Process) && !is_pair && price.interruptions == 0 {
            return price;
        }
        // The holder may be unable to release its lease.
        price.fenced.push(runner);
        match self {
            Self::Process if !is_pair => Price { interruptions: 2, lasting: price.lasting + takeover, ..price },
            // Together with the operation's host, a majority may be down for as long as both are away. The cluster must
            // recover afterwards.
            Self::Process => Price { interruptions: 3, lasting: Duration::MAX, fenced: admin.voters.clone() },
            Self::Host(host) => {
                price.fenced.extend(if is_pair { admin.voters.clone() } else { vec![host] });
                Price { interruptions: 3, lasting: Duration::MAX, ..price }
            }
        }
    }
}
