//! A second thing that goes wrong in the midst of a chore. Decides what and when, and by how much that raises the price.

use std::time::Duration;

use hastmon_core::timing;

use crate::chores::{Admin, Price, RESTART};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::world::World;

/// It comes within so many heartbeats after the chore has begun,
const WITHIN_BEATS: u32 = 8;
/// and a host that loses its power is off for up to so many.
const OFF_BEATS: u32 = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Mishap {
    /// A worker or a daemon is killed, and replaced.
    Process,
    /// A host loses its power, and comes back.
    Host(HostId),
}

impl Mishap {
    /// One that is about to happen, and when it is over.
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

    /// What a chore may cost with it. When that began it ran on `runner`; `was_pair`: there have been two hosts alone.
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
        // It may not get to give its lease back.
        price.fenced.push(runner);
        match self {
            Self::Process if !is_pair => Price { interruptions: 2, lasting: price.lasting + takeover, ..price },
            // With the host of the chore it may be most of them, for as long as both are away. All is well again after that.
            Self::Process => Price { interruptions: 3, lasting: Duration::MAX, fenced: admin.voters.clone() },
            Self::Host(host) => {
                price.fenced.extend(if is_pair { admin.voters.clone() } else { vec![host] });
                Price { interruptions: 3, lasting: Duration::MAX, ..price }
            }
        }
    }
}
