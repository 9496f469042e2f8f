//! What a tenure begins with.

use alloc::boxed::Box;
use alloc::string::String;

use crate::config::{Address, Resource};
use crate::guardian::charge::Charge;
use crate::guardian::words::{Brief, Is};
use crate::lease::counts::Counts;
use crate::lease::{Budget, Grant, Unasked, Voters};
use crate::pause::Pause;
use crate::time::Instant;
use crate::types::Role;
use crate::types::State;

/// What the supervisor tells a tenure first: all that it needs to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The name of this node.
    pub node: String,
    /// The resource, as configured for this node.
    pub resource: Box<Resource>,
    /// The role to play.
    pub role: Role,
    /// The role before, when the script has not been told of the change yet.
    pub changed_from: Option<Role>,
    /// The remote that is expected to be dead, because its failure is why this node takes over.
    pub replaces: Option<Address>,
    /// How it takes part in the lease; `None` among originals, which know none.
    pub lease: Option<LeasePart>,
    /// What may run must be stopped before a lease is over, whether this tenure has a part in it or only stops what another has left running.
    pub in_haste: bool,
    /// It tries a `stop` again of which the administrator knows that it fails.
    pub is_again: bool,
    /// The node has so many resources that their scripts could be what keeps it busy.
    pub is_one_of_many: bool,
    /// The guardian has waited for this daemon, is doing this, and knows that of the resource.
    pub adopted: Option<(Is, State)>,
}

impl Assignment {
    /// Whether this tenure must not wait behind those that stand by: it is to run the resource, or has to stop in time what runs here.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        let must_stop = self.lease.as_ref().map_or(self.in_haste, |part| part.keep_until.is_some() || part.must_stop);
        self.role == Role::Primary || must_stop
    }

    /// Whether it is to stop what another tenure has left running under a lease, and to do nothing else.
    #[must_use]
    pub const fn only_stops(&self) -> bool {
        self.in_haste && self.lease.is_none()
    }

    /// What its guardian is told of it.
    pub fn charge(&self) -> Charge {
        Charge {
            node: self.node.clone(),
            resource: for_guardian(&self.resource),
            role: self.role,
            in_haste: self.in_haste,
            only_stops: self.only_stops(),
            is_again: self.is_again,
            is_urgent: self.is_urgent(),
            first: Brief::default(),
        }
    }
}

/// What a tenure needs to take part in the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasePart {
    /// The lease has been won for the primary that this tenure is to be.
    pub grant: Option<Grant>,
    /// Until when the lease runs that a tenure held which has died: what runs may go on until then, but nothing is started under it, because it
    /// may have been given back.
    pub keep_until: Option<Instant>,
    /// Its end then, as the voters were promised.
    pub promised: Option<Budget>,
    /// This node has had the lease in the role that it has: it does not ask for it back from a node that has taken over since.
    pub has_held: bool,
    /// The voters by which that lease was won, while those of the file are not in force yet.
    pub voters_before: Option<Voters>,
    /// An operator answers for starting without a majority.
    pub force: bool,
    /// Any number, another one for each tenure: candidates that have split the votes go apart by it.
    pub seed: u64,
    /// Whether the resource is paused.
    pub pause: Pause,
    /// A `stop` has failed or was never carried out: what runs is stopped whether it is paused or not.
    pub must_stop: bool,
    /// Of two nodes the other one, where its vote need not be asked for.
    pub unasked: Option<Unasked>,
    /// Which voters the other nodes count.
    pub counts: Counts,
    /// The highest epoch that the tenures before have heard of: a node that is cut off now may have held it.
    pub highest: u64,
}

/// Guardians know no keys and call nobody, and what they are told has to fit into one packet.
pub(super) fn for_guardian(resource: &Resource) -> Box<Resource> {
    Box::new(Resource { key: None, friends: Default::default(), shared: Default::default(), ..resource.clone() })
}
