//! Recognizes a replaced or removed host when it connects, routes the notices, and saves the record of hosts.

use alloc::string::{String, ToString as _};
use core::net::IpAddr;

use super::{Action, ConnId, Daemon, DaemonStep, LinkId, PeerProtocol};
use crate::config::Resource;
use crate::hosts::{Dismissal, Fate, NodeHost};
use crate::time::{Duration, Instant};
use crate::wire::notice::Notice;
use crate::wire::nv::List;
use crate::wire::peer::Hello;
use crate::wire::tag;

/// The delay before a failed write is repeated. A full disk is checked at the same interval.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state of the writes of the record. One at a time is made, because a thousand resources change together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostsWrite {
    Idle,
    Running,
    RetryAt(Instant),
}

impl HostsWrite {
    pub(super) const fn deadline(self) -> Option<Instant> {
        if let Self::RetryAt(at) = self { Some(at) } else { None }
    }
}

impl Daemon {
    /// Why this host takes no part in a resource, if it was replaced or removed.
    pub fn dismissal(&self, resource: &str) -> Option<&Dismissal> {
        self.common.hosts.dismissal(resource)
    }

    /// The same, if that is so for all resources.
    pub fn host_dismissal(&self) -> Option<&Dismissal> {
        let mut all = self.resources.iter().map(|supervisor| self.dismissal(&supervisor.settings().name));
        all.next()?.filter(|_| all.all(|other| other.is_some()))
    }

    /// Whether this is the address of a former host that has no key with which it could identify itself.
    pub(super) fn is_former_address(&self, address: IpAddr) -> bool {
        let unkeyed = self.resources.iter().filter(|supervisor| supervisor.settings().key.is_none());
        let mut all = unkeyed.flat_map(|supervisor| self.common.hosts.confirmed(&supervisor.settings().name));
        all.any(|former| former.host.has_ip(address))
    }

    /// The notice for the sender of a hello, if that is a former host.
    pub(super) fn notice_for(&self, hello: &Hello, client: IpAddr, first: &List, has_key: bool) -> Option<Notice> {
        let supervisor = self.resource(&hello.resource)?;
        let (settings, me) = (supervisor.settings(), supervisor.inbound().me());
        let caller = NodeHost { node: hello.node.clone(), endpoints: tag::own_addresses(first).to_string() };
        let is_caller = |host: &NodeHost| match settings.key {
            Some(_) => host.may_be(&caller) && !caller.is_listed_in(settings),
            None => host.node == caller.node && host.has_ip(client),
        };
        let former = self.common.hosts.confirmed(&settings.name).find(|former| is_caller(&former.host))?;
        let is_stranger = settings.key.is_some() && !has_key && self.known_by_address(&settings.name, client).is_none();
        // The right host may have an old file, with another name for its address.
        let mut addresses = settings.peer_names.iter().filter(|(_, node)| *node == hello.node);
        let is_at_address = addresses.any(|(address, _)| self.matches_address(address, client));
        if is_stranger || is_at_address || supervisor.inbound().has_session_with(hello) {
            return None;
        }
        let others = former.confirmed_by.iter().filter(|node| *node != me && settings.nodes.contains(node));
        Some(Notice {
            node: me.to_string(),
            fate: if settings.nodes.contains(&hello.node) { Fate::Replaced } else { Fate::Removed },
            epoch: supervisor.epoch().unwrap_or_default(),
            confirmed_by: others.map(|node| NodeHost::of(settings, node)).collect(),
        })
    }

    /// Answers the hello of a former host with its notice, and returns whether it did so. No session is opened.
    pub(super) fn send_notice(
        &self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        client: IpAddr,
        hello: &Hello,
        first: &List,
    ) -> bool {
        let Some(notice) = self.notice_for(hello, client, first, self.has_tag(first)) else { return false };
        step.log_refusal(&client.to_canonical(), notice.describe(&hello.node));
        let key = self.resource(&hello.resource).and_then(|supervisor| supervisor.settings().key.clone());
        step.out.push(Action::Welcome { conn, answer: notice.encode(), key });
        true
    }

    /// Handles a peer's answer to the first message of a link.
    pub(super) fn on_link_up(&mut self, step: &mut DaemonStep<'_>, id: LinkId, answer: &List) {
        let Some(notice) = Notice::decode(answer) else { return self.common.links.on_up(id, answer, step.out) };
        let why = alloc::format!("it reports that this host was {}", notice.fate);
        if let Some(worker) = self.common.links.on_notice(step.now, id, why, step.out) {
            self.with_worker(step, worker, |supervisor, cx| supervisor.on_notice(cx, notice));
        }
    }

    /// Records the hosts of a new configuration. Legacy mode has no notices.
    pub(super) fn record_hosts(&mut self, resources: &[Resource]) {
        if self.protocol == PeerProtocol::Lease {
            self.common.hosts.configure(resources, &self.config.node);
        }
    }

    /// Writes the record if it has changed. A daemon that is about to exit does not wait for the previous write.
    pub(super) fn save_hosts(&mut self, step: &mut DaemonStep<'_>) {
        let is_due = match self.hosts_write {
            HostsWrite::Idle => true,
            HostsWrite::Running => self.common.stopping || self.leave_requested_at.is_some(),
            HostsWrite::RetryAt(at) => step.now >= at,
        };
        if is_due && core::mem::take(&mut self.common.hosts.is_unsaved) {
            self.hosts_write = HostsWrite::Running;
            step.out.push(Action::SaveHosts(self.common.hosts.to_text()));
        }
    }

    /// A full disk is not logged here, because it is already logged for the votes.
    pub(super) fn on_hosts_saved(&mut self, now: Instant, result: &Result<(), String>) {
        self.common.hosts.is_unsaved |= result.is_err();
        self.hosts_write = if result.is_ok() { HostsWrite::Idle } else { HostsWrite::RetryAt(now + RETRY_DELAY) };
    }
}
