//! Admission control: decides, by address or by key, which clients may talk to this daemon. Also tracks the addresses
//! of the configured host names.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

use super::{Daemon, DaemonStep, MAX_NAMES};
use crate::config::{Address, Host, Key};
use crate::event::Event;
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::wire::nv::List;
use crate::wire::peer::Hello;
use crate::wire::tag::{self, ReplayCache, TagCheck};
use crate::wire::v0_session::LegacyReply;

impl Daemon {
    /// Whether a client at this address may connect at all. Other clients get no reply unless they prove that they have
    /// a key.
    pub fn is_known_address(&self, address: IpAddr) -> bool {
        self.addresses().any(|known| self.matches_address(known, address)) || self.is_former_address(address)
    }

    /// Whether any resource has a key. If none has, nothing needs to be read from an unknown address.
    pub fn has_keys(&self) -> bool {
        self.resources.iter().any(|supervisor| supervisor.settings().key.is_some())
    }

    /// Checks the first protocol 1 message from an unknown address. Unless it proves the key, the connection must be
    /// closed without a reply.
    pub fn check_tag(&self, first: &List, seen: &mut ReplayCache) -> TagCheck {
        match self.claimed_peer(first) {
            Some(_) if tag::is_missing(first) => TagCheck::NoTagYet,
            Some((node, key)) if tag::verify(first, key).is_some_and(|name| seen.insert_if_new(name)) => {
                TagCheck::Authenticated(node.into())
            }
            _ => TagCheck::Unauthenticated,
        }
    }

    /// Returns the peer that a first message names and the key that it must prove, if that peer is or was a node of the
    /// named resource.
    fn claimed_peer<'a>(&'a self, first: &'a List) -> Option<(&'a str, &'a Key)> {
        let (node, (_, supervisor)) = (first.str("node")?, self.find(first.str("resource")?)?);
        let is_former = self.common.hosts.confirmed(&supervisor.settings().name).any(|former| former.host.node == node);
        if !is_former {
            supervisor.inbound().may_connect(supervisor.settings(), node).ok()?;
        }
        Some((node, supervisor.settings().key.as_ref()?))
    }

    /// Returns all addresses in the configuration.
    fn addresses(&self) -> impl Iterator<Item = &Address> {
        let of_resources = self.resources.iter().flat_map(|supervisor| supervisor.settings().addresses());
        of_resources.chain(&self.config.friends)
    }

    pub(super) fn on_unknown_client(&mut self, step: &mut DaemonStep<'_>, address: IpAddr) {
        self.note_unread_call(step.now);
        if !self.may_be_known() {
            let (address, expected) = (address.to_string(), self.describe_permitted());
            step.out.push(Action::Event(None, Event::StrangerRefused { address, expected }));
        }
    }

    /// Whether an unknown client could still be a legitimate peer. This is so during shutdown, when resources have
    /// already been dropped, and while host names are still being resolved after the start.
    pub(super) fn may_be_known(&self) -> bool {
        let is_pending = |name: &String| self.common.dns.get(name).is_none() && !self.unresolved_names.contains(name);
        self.common.stopping || self.names_to_resolve().iter().any(is_pending)
    }

    /// Lists the permitted addresses, for the log message about a refused one.
    pub(super) fn describe_permitted(&self) -> String {
        let all: BTreeSet<String> =
            self.addresses().flat_map(Address::paths).map(|known| self.describe_address(known)).collect();
        let more = if all.len() > MAX_NAMES { ", ..." } else { "" };
        let shown: Vec<String> = all.into_iter().take(MAX_NAMES).collect();
        alloc::format!("{}{more}", shown.join(", "))
    }

    fn describe_address(&self, known: &Address) -> String {
        let name = match &known.host {
            Host::Ip(ip) => return ip.to_string(),
            Host::Name(name) => name,
        };
        match self.common.dns.get(name).map(|addresses| addresses.iter().map(ToString::to_string).collect::<Vec<_>>()) {
            Some(addresses) if !addresses.is_empty() => alloc::format!("{name} ({})", addresses.join(" ")),
            _ => alloc::format!("{name} (which has no address)"),
        }
    }

    /// Returns the configured host names that must be resolved, so that their hosts are recognized and the next daemon
    /// knows where to listen.
    pub fn names_to_resolve(&self) -> BTreeSet<String> {
        let names =
            self.addresses().chain([&self.config.listen]).flat_map(Address::paths).filter_map(|address| match &address
                .host
            {
                Host::Name(name) => Some(name.clone()),
                Host::Ip(_) => None,
            });
        names.collect()
    }

    /// Returns the known addresses of the configured host names.
    pub const fn dns_cache(&self) -> &crate::transport::dns_cache::DnsCache {
        &self.common.dns
    }

    pub(super) fn matches_address(&self, item: &Address, address: IpAddr) -> bool {
        let address = address.to_canonical();
        item.paths().any(|path| match &path.host {
            Host::Ip(ip) => ip.to_canonical() == address,
            Host::Name(name) => self.common.dns.get(name).is_some_and(|known| known.contains(&address)),
        })
    }

    /// Returns the index of a resource and the configured address that matches this client.
    pub(super) fn known_by_address(&self, name: &str, client: IpAddr) -> Option<(usize, Address)> {
        let (at, supervisor) = self.find(name)?;
        // Global friends apply to every resource, even one that has its own, as in 0.3.
        let mut known = supervisor.settings().addresses().chain(&self.config.friends);
        Some((at, known.find(|known| self.matches_address(known, client))?.clone()))
    }

    /// Whether a first message has a valid tag for the key of its resource.
    pub(super) fn has_tag(&self, first: &List) -> bool {
        self.claimed_peer(first).is_some_and(|(_, key)| tag::verify(first, key).is_some())
    }

    /// Returns the index of a resource and the source address, for a peer that has proved its key.
    fn known_by_key(&self, name: &str, client: IpAddr) -> Option<(usize, Address)> {
        let address = match client.to_canonical() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => alloc::format!("[{ip}]"),
        };
        Some((self.find(name)?.0, address.parse().ok()?))
    }

    /// Authorizes a session, which may receive votes, and returns the resource index and the peer's address. A peer
    /// admitted only by its key must list itself at the same address as the local configuration does. Otherwise a
    /// replaced host, which still has the name and the key, could get the votes meant for its successor. A cloned host
    /// has the same configuration too, so it is detected only while the real node is in contact.
    pub(super) fn authorize_session(
        &self,
        now: Instant,
        hello: &Hello,
        client: IpAddr,
        first: &List,
        has_key: bool,
    ) -> Result<(usize, Address), String> {
        let Hello { node, resource, .. } = hello;
        if let Some(notice) = self.notice_for(hello, client, first, has_key) {
            return Err(notice.describe(node));
        }
        if let Some(dismissal) = self.dismissal(resource).filter(|dismissal| !dismissal.by.contains(node)) {
            let (me, fate, by) = (self.own_name(), dismissal.fate, dismissal.nodes());
            return Err(alloc::format!(
                "that host is a former {me}, which was {fate} according to {by}: see hastmonctl cluster on {by}"
            ));
        }
        if let Some(known) = self.known_by_address(resource, client) {
            return Ok(known);
        }
        let known = self.known_by_key(resource, client).filter(|_| has_key).zip(self.find(resource));
        let (known, (_, supervisor)) = known.ok_or_else(|| self.unknown_client_text(resource, client))?;
        let settings = supervisor.settings();
        if let Some(known_at) = supervisor.inbound().duplicate_node_address(now, settings, hello) {
            return Err(alloc::format!(
                "{} is connected to {node} at {known_at}, but the host at {client} uses the same node name. If \
                 that host is a copy of {node}, stop hastmon there",
                self.config.node,
                client = client.to_canonical(),
            ));
        }
        let may_be_its = |address: &&Address| settings.node_at(address).is_none_or(|named| named == node);
        if settings.addresses().filter(may_be_its).any(|address| tag::lists_own_address(first, address)) {
            return Ok(known);
        }
        Err(alloc::format!(
            "the configurations of {here} and of the host at {client} have different addresses for {node}. If that \
             host is a former {node}, stop hastmon there; if it is the right host, copy one configuration to all \
             nodes, and run on each: hastmonctl reload",
            here = self.config.node,
            client = client.to_canonical(),
        ))
    }

    /// Returns the resource that a peer's daemon asks about, if the peer is authorized.
    pub(super) fn authorize_inquiry(
        &self,
        name: &str,
        node: &str,
        client: IpAddr,
        first: &List,
    ) -> Result<&Supervisor, String> {
        let known = self
            .known_by_address(name, client)
            .or_else(|| self.known_by_key(name, client).filter(|_| self.has_tag(first)));
        let supervisor =
            known.and_then(|(at, _)| self.resources.get(at)).ok_or_else(|| self.unknown_client_text(name, client))?;
        supervisor.may_open_session(node).map(|()| supervisor)
    }

    /// Requests a tag from a peer whose address is known only for other resources, such as the address of a gateway.
    /// Returns whether it did so.
    /// Nothing is logged here: every connection of such a peer begins this way.
    pub(super) fn request_tag_if_needed(
        &self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        client: SocketAddr,
        first: &List,
    ) -> bool {
        let is_elsewhere = |name: &&str| self.known_by_address(name, client.ip()).is_none();
        let needs_tag = tag::is_missing(first) && self.claimed_peer(first).is_some();
        let Some(name) = first.str("resource").filter(|_| needs_tag).filter(is_elsewhere) else { return false };
        let refusal = LegacyReply::Refused { errmsg: self.unknown_client_text(name, client.ip()), priority: None };
        step.reply(conn, tag::request_tag(refusal.encode()));
        true
    }

    /// Logs that a peer was accepted only because it proved that it has the key.
    pub(super) fn log_if_accepted_by_key(&self, step: &mut DaemonStep<'_>, node: &str, from: IpAddr, resource: &str) {
        if self.known_by_address(resource, from).is_none() && !self.may_be_known() {
            let (node, address) = (node.to_string(), from.to_canonical().to_string());
            step.out.push(Action::Event(None, Event::AcceptedByKey { node, address }));
        }
    }

    /// Returns the refusal text for an unknown client. The text is the same whether or not the resource exists, so that
    /// the client learns nothing.
    pub(super) fn unknown_client_text(&self, name: &str, client: IpAddr) -> String {
        let (node, client) = (&self.config.node, client.to_canonical());
        if self.common.stopping {
            return alloc::format!("hastmon on {node} is being stopped");
        }
        alloc::format!(
            "on {node}, {client} is neither remote nor friend of a resource {name}; if it should be, put the same \
             configuration on both nodes, and run on the changed node: hastmonctl reload"
        )
    }

    /// Whether a client at this address may query the resource.
    pub(super) fn is_friend(&self, address: IpAddr, supervisor: &Supervisor) -> bool {
        let mut known = supervisor.settings().addresses().chain(&self.config.friends);
        known.any(|known| self.matches_address(known, address))
    }

    pub(super) fn on_resolved(&mut self, step: &mut DaemonStep<'_>, name: String, found: Result<Vec<IpAddr>, String>) {
        match found {
            Ok(addresses) => {
                if self.unresolved_names.remove(&name) {
                    let (name, addresses) = (name.clone(), addresses.clone());
                    step.out.push(Action::Event(None, Event::NameKnown { name, addresses }));
                }
                self.common.dns.insert(name, addresses);
                self.save_dns_cache(step);
            }
            // Log the failure only once, because the lookup is retried continually.
            Err(why) => {
                if self.unresolved_names.insert(name.clone()) {
                    let uses = |supervisor: &&Supervisor| {
                        let mut addresses = supervisor.settings().addresses().flat_map(Address::paths);
                        addresses.any(|address| matches!(&address.host, Host::Name(used) if *used == name))
                    };
                    let resources = self.resources.iter().filter(uses).map(|s| s.settings().name.clone()).collect();
                    let was_known = self.common.dns.get(&name).is_some();
                    step.out.push(Action::Event(None, Event::NameUnknown { why, resources, was_known }));
                }
            }
        }
    }

    /// Saves the DNS cache if it has changed. The next daemon may start while the name service is down.
    fn save_dns_cache(&mut self, step: &mut DaemonStep<'_>) {
        let text = self.common.dns.to_text();
        if text != self.saved_dns_cache {
            self.saved_dns_cache.clone_from(&text);
            step.out.push(Action::SaveDnsCache(text));
        }
    }

    /// After a failed write, the cache is saved again at the next successful lookup. A full disk is not logged here,
    /// because it is already logged for the votes.
    pub(super) fn on_dns_cache_saved(&mut self, result: &Result<(), String>) {
        if result.is_err() {
            self.saved_dns_cache.clear();
        }
    }
}
