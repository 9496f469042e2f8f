//! What the main daemon tells a worker when it begins.

use alloc::boxed::Box;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::order::Order;
use crate::config::{Address, Resource};
use crate::lease::counts::Counts;
use crate::lease::{Budget, Grant, Unasked, Voters};
use crate::names::Names;
use crate::pause::Pause;
use crate::time::Instant;
use crate::types::Role;

/// What the main daemon tells a worker first: all that it needs to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The name of this node.
    pub node: String,
    /// The resource, as configured for this node. Boxed: each copy on the stack takes pages that a worker keeps.
    pub resource: Box<Resource>,
    /// The role to play.
    pub role: Role,
    /// The role before, when the script has not been told of the change yet.
    pub changed_from: Option<Role>,
    /// The remote that is expected to be dead, because its failure is why this node takes over.
    pub replaces: Option<Address>,
    /// How it takes part in the lease; `None` among originals, which know none.
    pub lease: Option<LeasePart>,
    /// What may run must be stopped before a lease is over, whether this worker has a part in it or only stops what another has left running.
    pub in_haste: bool,
    /// It tries a `stop` again of which the administrator knows that it fails.
    pub is_again: bool,
    /// The node has so many resources that their scripts could be what keeps it busy.
    pub is_one_of_many: bool,
    /// What the names of the other nodes stand for, as far as that is known: a lease does not wait for a name service.
    pub names: Names,
}

impl Assignment {
    /// Whether this worker must not wait behind those that stand by: it is to run the resource, or has to stop in time what runs here.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        let must_stop = self.lease.as_ref().map_or(self.in_haste, |part| part.keep_until.is_some() || part.must_stop);
        self.role == Role::Primary || must_stop
    }

    /// Whether it is to stop what another worker has left running under a lease, and to do nothing else.
    #[must_use]
    pub const fn only_stops(&self) -> bool {
        self.in_haste && self.lease.is_none()
    }

    /// An order for a worker that has not begun, because another one of this resource still runs on this node; false: it shall not begin at all.
    pub fn hear(&mut self, order: Order) -> bool {
        match (order, &mut self.lease) {
            (Order::Reconfigure(resource), _) => self.resource = resource,
            (Order::OneOfMany(is), _) => self.is_one_of_many = is,
            (Order::Pause(pause), Some(part)) => part.pause = pause,
            (Order::MustStop, Some(part)) => part.must_stop = true,
            (Order::Fenced { node, .. }, Some(part)) => part.unasked = Some(Unasked::Off(node)),
            (Order::HandOver(to), Some(part)) => part.hand_over = Some(HandOver(to)),
            (Order::LastWord { highest }, Some(part)) => {
                (part.has_last_word, part.highest) = (true, part.highest.max(highest))
            }
            (Order::End { .. } | Order::Leave { .. }, part) => {
                part.iter_mut().for_each(|part| (part.hand_over, part.is_to_end) = (None, true));
                return false;
            }
            // They speak of what a worker does that has begun; what matters comes again.
            (
                Order::Pause(_)
                | Order::LastWord { .. }
                | Order::MustStop
                | Order::Polled
                | Order::Complaint
                | Order::CallAgain(_)
                | Order::Verdict(_)
                | Order::Stand { .. }
                | Order::StandDown
                | Order::ServedBy(_)
                | Order::PrimaryRuns
                | Order::Complain { .. }
                | Order::HandOver(_)
                | Order::Force
                | Order::Fenced { .. }
                | Order::Rest { .. }
                | Order::Wake { .. },
                _,
            ) => {}
        }
        true
    }
}

/// What a worker needs to take part in the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePart {
    /// The lease has been won for the primary that this worker is to be.
    pub grant: Option<Grant>,
    /// Until when the lease runs that a worker held which has died: what runs may go on until then, but nothing is started under it, because it
    /// may have been given back.
    pub keep_until: Option<Instant>,
    /// Its end then, as the voters were promised.
    pub promised: Option<Budget>,
    /// That worker has not died: it was seen to wait for this one.
    pub has_met: bool,
    /// This node has had the lease in the role that it has: it does not ask for it back from a node that has taken over since.
    pub has_held: bool,
    /// The voters by which that lease was won, while those of the file are not in force yet.
    pub voters_before: Option<Voters>,
    /// An operator answers for starting without a majority.
    pub force: bool,
    /// Any number, another one for each worker: candidates that have split the votes go apart by it.
    pub seed: u64,
    /// Whether the resource is paused.
    pub pause: Pause,
    /// A `stop` has failed or was never carried out: what runs is stopped whether it is paused or not.
    pub must_stop: bool,
    /// Of two nodes the other one, where its vote need not be asked for.
    pub unasked: Option<Unasked>,
    /// Which voters the other nodes count.
    pub counts: Counts,
    /// The highest epoch that the workers before have heard of: a node that is cut off now may have held it.
    pub highest: u64,
    /// Before it began it was told to end.
    pub is_to_end: bool,
    /// It was told then that its daemon ends, and that the other one of two nodes shall know.
    pub has_last_word: bool,
    /// What an operator has asked for before it began.
    pub hand_over: Option<HandOver>,
}

/// A switchover; to this node, or to the best one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver(pub(super) Option<String>);
