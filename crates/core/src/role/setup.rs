//! The start parameters of a role machine.

use alloc::boxed::Box;
use alloc::string::String;

use crate::config::{Address, Resource};
use crate::lease::holder::LeaseHolder;
use crate::lease::{AssumedVote, Voters};
use crate::pause::Pause;
use crate::role::peer_voter_sets::PeerVoterSets;
use crate::types::Role;
use crate::types::State;
use crate::worker::protocol::{WorkerActivity, WorkerRequest};
use crate::worker::setup::WorkerSetup;

/// Everything that a role machine needs from its supervisor to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleSetup {
    /// The name of this node.
    pub node: String,
    /// The resource, as configured for this node.
    pub resource: Box<Resource>,
    /// The role to take.
    pub role: Role,
    /// The previous role, if the script has not been notified of the change yet.
    pub changed_from: Option<Role>,
    /// The remote that is expected to be dead, because its failure is why this node takes over.
    pub replaces: Option<Address>,
    /// The parameters for taking part in the lease. `None` in legacy mode, which has no lease.
    pub lease: Option<LeaseSetup>,
    /// Leases are in use, so the resource must be stopped before a lease expires. This also applies if this machine
    /// only stops what another one left running.
    pub uses_lease: bool,
    /// This machine retries a `stop` whose failure has already been reported to the administrator.
    pub is_stop_retry: bool,
    /// The node has so many resources that their scripts could overload it.
    pub sheds_load: bool,
    /// Set if this daemon has adopted a waiting worker: the worker's status, and the state of the resource as the
    /// worker knows it.
    pub adopted: Option<(WorkerActivity, State)>,
}

impl RoleSetup {
    /// Whether this machine must start ahead of standbys, because it must run the resource or stop it in time.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        let must_stop = self
            .lease
            .as_ref()
            .map_or(self.uses_lease, |lease| lease.holder.may_continue_until().is_some() || lease.must_stop);
        self.role == Role::Primary || must_stop
    }

    /// Whether this machine only stops a resource that another one left running under a lease.
    #[must_use]
    pub const fn is_stop_only(&self) -> bool {
        self.uses_lease && self.lease.is_none()
    }

    /// The start parameters for this machine's worker.
    pub fn worker_setup(&self) -> WorkerSetup {
        WorkerSetup {
            node: self.node.clone(),
            resource: for_worker(&self.resource),
            role: self.role,
            uses_lease: self.uses_lease,
            is_stop_only: self.is_stop_only(),
            is_stop_retry: self.is_stop_retry,
            is_urgent: self.is_urgent(),
            first_request: WorkerRequest::default(),
        }
    }
}

/// What a role machine needs to take part in the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseSetup {
    /// The resource's lease, which the role machine borrows for as long as it exists.
    pub holder: LeaseHolder,
    /// This node has already held the lease in its current role, so it does not ask for it back from a node that has
    /// taken over since.
    pub has_held: bool,
    /// The voter set with which the inherited lease was won, while the configured set is not active yet.
    pub previous_voters: Option<Voters>,
    /// An operator takes responsibility for starting without a quorum.
    pub force: bool,
    /// A random seed, different for each role machine, so that candidates that have split the votes retry at different
    /// times.
    pub seed: u64,
    /// Whether the resource is paused.
    pub pause: Pause,
    /// A `stop` has failed or was never carried out, so the resource must be stopped even if it is paused.
    pub must_stop: bool,
    /// With two nodes: the peer whose vote is assumed and need not be requested.
    pub assumed_vote: Option<AssumedVote>,
    /// The voter sets that the peers have confirmed.
    pub peer_voter_sets: PeerVoterSets,
}

/// The resource's configuration without what a worker does not need. A worker has no keys and no connections, and each
/// message to it must fit in one packet.
pub(super) fn for_worker(resource: &Resource) -> Box<Resource> {
    Box::new(Resource { key: None, friends: Default::default(), shared: Default::default(), ..resource.clone() })
}
