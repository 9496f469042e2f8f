//! The daemon state that a supervisor needs for its decisions.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::Resource;
use crate::event::Event;
use crate::fence::shared::SharedFence;
use crate::hosts::HostRecords;
use crate::io::action::Action;
use crate::io::clients::ClientOrder;
use crate::io::ids::{ConnId, WorkerId};
use crate::scheduler::steady_timers::SteadyTimers;
use crate::scheduler::throttle::Throttles;
use crate::time::Instant;
use crate::transport::dns_cache::DnsCache;
use crate::transport::outbound::OutboundLinks;
use crate::wire::v0_session::{HandshakeRefusal, LegacyReply};

/// Shed load only above this many resources. With fewer, rarer `status` runs save little and delay failure detection.
const FEW_RESOURCES: usize = 32;

/// State shared by all supervisors of a node.
#[derive(Debug, Default)]
pub(crate) struct NodeShared {
    /// A value that differs for each start of the daemon.
    pub(crate) seed: u64,
    pub(crate) next_id: u64,
    /// The number of configured resources.
    pub(crate) resources: usize,
    /// The number of their `route` lines.
    pub(crate) routes: usize,
    /// The earliest time for the first read of a further route.
    pub(crate) next_route_test: Instant,
    /// The daemon is shutting down.
    pub(crate) stopping: bool,
    pub(crate) has_hardware_watchdog: bool,
    pub(crate) throttles: Throttles,
    /// When another node was last seen to give a start slot to one of its queued resources. This shows that its queue
    /// is moving.
    pub(crate) peer_queue_moved_at: Option<Instant>,
    /// The resolved addresses of the host names in the configuration.
    pub(crate) dns: DnsCache,
    pub(crate) hosts: HostRecords,
    pub(crate) shared_fence: SharedFence,
    /// Resources of a fenced pair whose primary is this node and cannot run them.
    pub(crate) failing_primaries: BTreeSet<String>,
    pub(crate) links: OutboundLinks,
    /// For nodes with several addresses: whether each configured address worked when a link last reported on it.
    pub(crate) paths: BTreeMap<String, bool>,
    /// Refused switchovers, with the reason. `explain` adds advice to it.
    pub(crate) refusals: Vec<(WorkerId, String)>,
    pub(crate) steady_timers: SteadyTimers,
}

impl NodeShared {
    pub(crate) fn new(seed: u64, dns: DnsCache, hosts: HostRecords) -> Self {
        Self { seed, dns, hosts, ..Self::default() }
    }

    /// Whether this node has so many resources that their scripts could overload it.
    pub(crate) const fn sheds_load(&self) -> bool {
        self.resources > FEW_RESOURCES
    }
}

/// The context of one [`Supervisor`](super::Supervisor) call: the time, the state shared with other supervisors, and
/// the output list for actions.
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) common: &'a mut NodeShared,
    pub(crate) out: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(crate) fn event(&mut self, settings: &Resource, event: Event) {
        self.out.push(Action::Event(Some(settings.name.clone()), event));
    }

    /// Gives an order about the clients of a resource.
    pub(crate) fn order(&mut self, settings: &Resource, order: ClientOrder) {
        self.out.push(Action::Clients(settings.name.clone(), order));
    }

    /// Whether the hook for a complaint may run now. Complaints repeat at every heartbeat, and a thousand scripts would
    /// leave no time for the takeovers.
    pub(crate) fn may_complain(&mut self) -> bool {
        !self.common.sheds_load() || self.common.throttles.complaints.try_acquire(self.now) == self.now
    }

    pub(crate) fn new_id(&mut self) -> u64 {
        self.common.next_id += 1;
        self.common.next_id
    }

    pub(crate) fn refuse(&mut self, conn: ConnId, refusal: HandshakeRefusal) {
        self.out.push(Action::Reply { conn, message: LegacyReply::from(refusal).encode(), keep: false });
    }

    /// Logs that this host is dismissed, and returns whether it is.
    pub(in crate::resource) fn log_dismissal(&mut self, settings: &Resource) -> bool {
        let Some(why) = self.common.hosts.dismissal(&settings.name).map(ToString::to_string) else { return false };
        self.event(settings, Event::HostDismissed { why });
        true
    }

    /// Ends the dismissal of this host, if there is one. `by` is the node or the command that takes it back.
    pub(crate) fn end_dismissal(&mut self, settings: &Resource, by: &str) {
        if self.common.hosts.dismissal(&settings.name).is_some() {
            self.common.hosts.change(&settings.name).dismissal = None;
            self.event(settings, Event::HostReadmitted { by: by.to_string() });
        }
    }
}
