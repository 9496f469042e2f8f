//! Admission control: decides, by address or by key, which clients may talk to this daemon. Also tracks the addresses
//! of the configured host names.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

use super::action::Action;
use super::ids::ConnId;
use super::{Daemon, MAX_NAMES, Pass};
use crate::config::{Address, Host, Key};
use crate::event::Event;
use crate::supervisor::Supervisor;
use crate::time::Instant;
use crate::wire::nv::List;
use crate::wire::peer::Hello;
use crate::wire::session::Answer;
use crate::wire::tag::{self, Seen, Shown};

impl Daemon {
    /// Whether a client at this address may connect at all. Other clients get no reply unless they prove that they have
    /// a key.
    pub fn knows(&self, address: IpAddr) -> bool {
        self.addresses().any(|known| self.stands_for(known, address))
    }

    /// Whether any resource has a key. If none has, nothing needs to be read from an unknown address.
    pub fn has_keys(&self) -> bool {
        self.resources.iter().any(|supervisor| supervisor.settings().key.is_some())
    }

    /// Checks the first protocol 1 message from an unknown address. Unless it proves the key, the connection must be
    /// closed without a reply.
    pub fn shown_by(&self, first: &List, seen: &mut Seen) -> Shown {
        match self.claimed(first) {
            Some(_) if tag::is_missing(first) => Shown::NoTagYet,
            Some((node, key)) if tag::verify(first, key).is_some_and(|name| seen.is_new(name)) => {
                Shown::Key(node.into())
            }
            _ => Shown::Nothing,
        }
    }

    /// Returns the peer that a first message names and the key that it must prove, if that peer is a node of the named
    /// resource.
    fn claimed<'a>(&'a self, first: &'a List) -> Option<(&'a str, &'a Key)> {
        let (node, (_, supervisor)) = (first.str("node")?, self.find(first.str("resource")?)?);
        supervisor.peers().may_call(supervisor.settings(), node).ok()?;
        Some((node, supervisor.settings().key.as_ref()?))
    }

    /// Returns all addresses in the configuration.
    fn addresses(&self) -> impl Iterator<Item = &Address> {
        let of_resources = self.resources.iter().flat_map(|supervisor| supervisor.settings().addresses());
        of_resources.chain(&self.config.friends)
    }

    pub(super) fn on_stranger(&mut self, pass: &mut Pass<'_>, address: IpAddr) {
        self.note_unread_call(pass.now);
        if !self.may_be_known() {
            let (address, expected) = (address.to_string(), self.expected());
            pass.out.push(Action::Event(None, Event::StrangerRefused { address, expected }));
        }
    }

    /// Whether an unknown client could still be a legitimate peer. This is so during shutdown, when resources have
    /// already been dropped, and while host names are still being resolved after the start.
    pub(super) fn may_be_known(&self) -> bool {
        let is_open = |name: &String| self.common.names.get(name).is_none() && !self.unknown.contains(name);
        self.common.stopping || self.names_to_resolve().iter().any(is_open)
    }

    /// Lists the permitted addresses, for the log message about a refused one.
    pub(super) fn expected(&self) -> String {
        let all: BTreeSet<String> = self.addresses().flat_map(Address::ways).map(|known| self.expects(known)).collect();
        let more = if all.len() > MAX_NAMES { ", ..." } else { "" };
        let shown: Vec<String> = all.into_iter().take(MAX_NAMES).collect();
        alloc::format!("{}{more}", shown.join(", "))
    }

    fn expects(&self, known: &Address) -> String {
        let name = match &known.host {
            Host::Ip(ip) => return ip.to_string(),
            Host::Name(name) => name,
        };
        match self.common.names.get(name).map(|addresses| addresses.iter().map(ToString::to_string).collect::<Vec<_>>())
        {
            Some(addresses) if !addresses.is_empty() => alloc::format!("{name} ({})", addresses.join(" ")),
            _ => alloc::format!("{name} (which has no address)"),
        }
    }

    /// Returns the configured host names that must be resolved, so that their hosts are recognized and the next daemon
    /// knows where to listen.
    pub fn names_to_resolve(&self) -> BTreeSet<String> {
        let names =
            self.addresses().chain([&self.config.listen]).flat_map(Address::ways).filter_map(|address| match &address
                .host
            {
                Host::Name(name) => Some(name.clone()),
                Host::Ip(_) => None,
            });
        names.collect()
    }

    /// Returns the known addresses of the configured host names.
    pub const fn names(&self) -> &crate::names::Names {
        &self.common.names
    }

    pub(super) fn stands_for(&self, item: &Address, address: IpAddr) -> bool {
        let address = address.to_canonical();
        item.ways().any(|way| match &way.host {
            Host::Ip(ip) => ip.to_canonical() == address,
            Host::Name(name) => self.common.names.get(name).is_some_and(|known| known.contains(&address)),
        })
    }

    /// Returns the index of a resource and the configured address that matches this client.
    pub(super) fn known_caller(&self, name: &str, caller: IpAddr) -> Option<(usize, Address)> {
        let (at, supervisor) = self.find(name)?;
        // Global friends apply to every resource, even one that has its own, as in 0.3.
        let mut known = supervisor.settings().addresses().chain(&self.config.friends);
        Some((at, known.find(|known| self.stands_for(known, caller))?.clone()))
    }

    /// Whether a first message has a valid tag for the key of its resource.
    pub(super) fn has_tag(&self, first: &List) -> bool {
        self.claimed(first).is_some_and(|(_, key)| tag::verify(first, key).is_some())
    }

    /// Returns the index of a resource and the source address, for a peer that has proved its key.
    fn known_by_key(&self, name: &str, caller: IpAddr) -> Option<(usize, Address)> {
        let address = match caller.to_canonical() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => alloc::format!("[{ip}]"),
        };
        Some((self.find(name)?.0, address.parse().ok()?))
    }

    /// Authorizes a session, which may receive votes, and returns the resource index and the peer's address. A peer
    /// admitted only by its key must list itself at the same address as the local configuration does. Otherwise a
    /// replaced host, which still has the name and the key, could get the votes meant for its successor. A cloned host
    /// has the same configuration too, so it is detected only while the real node is in contact.
    pub(super) fn known_worker(
        &self,
        now: Instant,
        hello: &Hello,
        caller: IpAddr,
        first: &List,
        has_key: bool,
    ) -> Result<(usize, Address), String> {
        let Hello { node, resource, .. } = hello;
        if let Some(known) = self.known_caller(resource, caller) {
            return Ok(known);
        }
        let known = self.known_by_key(resource, caller).filter(|_| has_key).zip(self.find(resource));
        let (known, (_, supervisor)) = known.ok_or_else(|| self.not_known(resource, caller))?;
        let settings = supervisor.settings();
        if let Some(original) = supervisor.peers().twin_of(now, settings, hello) {
            return Err(alloc::format!(
                "{} hears {node} at {original}, and the host at {caller} has that name, too. If that is a copy of {node}, turn hastmon off there",
                self.config.node,
                caller = caller.to_canonical(),
            ));
        }
        let may_be_its = |address: &&Address| settings.node_at(address).is_none_or(|named| named == node);
        if settings.addresses().filter(may_be_its).any(|address| tag::is_called_at(first, address)) {
            return Ok(known);
        }
        Err(alloc::format!(
            "the files of {here} and of the host at {caller} have different addresses for {node}. If that host is a former {node}, turn hastmon off \
             there; if it is the right one, copy one file to all nodes, and type there: hastmonctl reload",
            here = self.config.node,
            caller = caller.to_canonical(),
        ))
    }

    /// Returns the resource that a peer's daemon asks about, if the peer is authorized.
    pub(super) fn greeted(&self, name: &str, node: &str, caller: IpAddr, first: &List) -> Result<&Supervisor, String> {
        let known =
            self.known_caller(name, caller).or_else(|| self.known_by_key(name, caller).filter(|_| self.has_tag(first)));
        let supervisor =
            known.and_then(|(at, _)| self.resources.get(at)).ok_or_else(|| self.not_known(name, caller))?;
        supervisor.may_greet(node).map(|()| supervisor)
    }

    /// Requests a tag from a peer whose address is known only for other resources, such as the address of a gateway.
    /// Returns whether it did so.
    /// Nothing is logged here: every connection of such a peer begins this way, and a peer whose version has no tags
    /// logs the refusal itself.
    pub(super) fn asks_for_tag(&self, pass: &mut Pass<'_>, conn: ConnId, caller: SocketAddr, first: &List) -> bool {
        let is_elsewhere = |name: &&str| self.known_caller(name, caller.ip()).is_none();
        let lacks_it = tag::is_missing(first) && self.claimed(first).is_some();
        let Some(name) = first.str("resource").filter(|_| lacks_it).filter(is_elsewhere) else { return false };
        let refusal = Answer::Refused { errmsg: self.not_known(name, caller.ip()), priority: None };
        pass.reply(conn, tag::ask_for(refusal.encode()));
        true
    }

    /// Logs that a peer was accepted only because it proved that it has the key.
    pub(super) fn tell_if_elsewhere(&self, pass: &mut Pass<'_>, node: &str, from: IpAddr, resource: &str) {
        if self.known_caller(resource, from).is_none() && !self.may_be_known() {
            let (node, address) = (node.to_string(), from.to_canonical().to_string());
            pass.out.push(Action::Event(None, Event::AcceptedByKey { node, address }));
        }
    }

    /// Returns the refusal text for an unknown client. The text is the same whether or not the resource exists, so that
    /// the client learns nothing.
    pub(super) fn not_known(&self, name: &str, caller: IpAddr) -> String {
        let (node, caller) = (&self.config.node, caller.to_canonical());
        if self.common.stopping {
            return alloc::format!("hastmon on {node} is being stopped");
        }
        alloc::format!(
            "on {node}, {caller} is neither remote nor friend of a resource {name}; if it should be, put the same file on both nodes, \
             and type where it has changed: hastmonctl reload"
        )
    }

    /// Whether a client at this address may query the resource.
    pub(super) fn is_friend(&self, address: IpAddr, supervisor: &Supervisor) -> bool {
        let mut known = supervisor.settings().addresses().chain(&self.config.friends);
        known.any(|known| self.stands_for(known, address))
    }

    pub(super) fn on_resolved(&mut self, pass: &mut Pass<'_>, name: String, found: Result<Vec<IpAddr>, String>) {
        match found {
            Ok(addresses) => {
                if self.unknown.remove(&name) {
                    let (name, addresses) = (name.clone(), addresses.clone());
                    pass.out.push(Action::Event(None, Event::NameKnown { name, addresses }));
                }
                self.common.names.insert(name, addresses);
                self.record_names(pass);
            }
            // Log the failure only once, because the lookup is retried continually.
            Err(why) => {
                if self.unknown.insert(name.clone()) {
                    let uses = |supervisor: &&Supervisor| {
                        let mut addresses = supervisor.settings().addresses().flat_map(Address::ways);
                        addresses.any(|address| matches!(&address.host, Host::Name(used) if *used == name))
                    };
                    let resources = self.resources.iter().filter(uses).map(|s| s.settings().name.clone()).collect();
                    let was_known = self.common.names.get(&name).is_some();
                    pass.out.push(Action::Event(None, Event::NameUnknown { why, resources, was_known }));
                }
            }
        }
    }

    /// Saves the DNS cache if it has changed. The next daemon may start while the name service is down.
    fn record_names(&mut self, pass: &mut Pass<'_>) {
        let text = self.common.names.to_text();
        if text != self.recorded_names {
            self.recorded_names.clone_from(&text);
            pass.out.push(Action::RecordNames(text));
        }
    }

    /// After a failed write, the cache is saved again at the next successful lookup. A full disk is not logged here,
    /// because it is already logged for the votes.
    pub(super) fn on_names_recorded(&mut self, result: &Result<(), String>) {
        if result.is_err() {
            self.recorded_names.clear();
        }
    }
}
