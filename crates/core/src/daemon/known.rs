//! Who is known, by address or by key: who may speak to this daemon at all, and what the names of the configuration stand for.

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
    /// Whether anybody with this address may speak at all. Others are not answered, unless they show a key.
    pub fn knows(&self, address: IpAddr) -> bool {
        self.addresses().any(|known| self.stands_for(known, address))
    }

    /// Whether a caller at another address could show a key. Otherwise not a byte of it is worth reading.
    pub fn has_keys(&self) -> bool {
        self.resources.iter().any(|supervisor| supervisor.settings().key.is_some())
    }

    /// What such a caller shows by its first message of protocol 1. It is to be closed without a word unless that is the key.
    pub fn shown_by(&self, first: &List, seen: &mut Seen) -> Shown {
        match self.claimed(first) {
            Some(_) if tag::is_missing(first) => Shown::NoTagYet,
            Some((node, key)) if tag::verify(first, key).is_some_and(|name| seen.is_new(name)) => {
                Shown::Key(node.into())
            }
            _ => Shown::Nothing,
        }
    }

    /// The other node that a first message names, if it is one of its resource, and the key that it has to show.
    fn claimed<'a>(&'a self, first: &'a List) -> Option<(&'a str, &'a Key)> {
        let (node, (_, supervisor)) = (first.str("node")?, self.find(first.str("resource")?)?);
        supervisor.peers().may_call(supervisor.settings(), node).ok()?;
        Some((node, supervisor.settings().key.as_ref()?))
    }

    /// All addresses of the configuration.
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

    /// Who is not known may be one of ours nevertheless: this daemon has forgotten resources, because it is being stopped, or has just been
    /// started, and is looking up names.
    pub(super) fn may_be_known(&self) -> bool {
        let is_open = |name: &String| self.common.names.get(name).is_none() && !self.unknown.contains(name);
        self.common.stopping || self.names_to_resolve().iter().any(is_open)
    }

    /// The addresses that may call, for who wonders about another one.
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

    /// Names of the configuration that must be looked up, so that their callers are known, and the next daemon knows where to listen.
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

    /// What they stand for, as far as that is known.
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

    /// The place of a resource, and the address by which it knows this caller.
    pub(super) fn known_caller(&self, name: &str, caller: IpAddr) -> Option<(usize, Address)> {
        let (at, supervisor) = self.find(name)?;
        // Those of the file are friends of each resource, also of one that has its own, as in 0.3.
        let mut known = supervisor.settings().addresses().chain(&self.config.friends);
        Some((at, known.find(|known| self.stands_for(known, caller))?.clone()))
    }

    /// Whether a first message shows the key of its resource.
    pub(super) fn has_tag(&self, first: &List) -> bool {
        self.claimed(first).is_some_and(|(_, key)| tag::verify(first, key).is_some())
    }

    /// The place of a resource for a node that has shown its key: the address is that which it calls from.
    fn known_by_key(&self, name: &str, caller: IpAddr) -> Option<(usize, Address)> {
        let address = match caller.to_canonical() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => alloc::format!("[{ip}]"),
        };
        Some((self.find(name)?.0, address.parse().ok()?))
    }

    /// The same for a session, which may be given votes. One that only its key lets in must have its node where the file here has it: a host that was
    /// replaced has the name and the key still, and two hosts would get the votes of one node. A copy of a host has its file, too, and is told by the
    /// original being heard.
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

    /// The resource for which the daemon of a node calls, if it may.
    pub(super) fn greeted(&self, name: &str, node: &str, caller: IpAddr, first: &List) -> Result<&Supervisor, String> {
        let known =
            self.known_caller(name, caller).or_else(|| self.known_by_key(name, caller).filter(|_| self.has_tag(first)));
        let supervisor =
            known.and_then(|(at, _)| self.resources.get(at)).ok_or_else(|| self.not_known(name, caller))?;
        supervisor.may_greet(node).map(|()| supervisor)
    }

    /// Asks for the tag of a node at an address that is known for other resources alone, as that of a gateway may be; says whether it has.
    /// The log here says nothing of it: each of its connections begins like that, and a node of a version without tags tells of it itself.
    pub(super) fn asks_for_tag(&self, pass: &mut Pass<'_>, conn: ConnId, caller: SocketAddr, first: &List) -> bool {
        let is_elsewhere = |name: &&str| self.known_caller(name, caller.ip()).is_none();
        let lacks_it = tag::is_missing(first) && self.claimed(first).is_some();
        let Some(name) = first.str("resource").filter(|_| lacks_it).filter(is_elsewhere) else { return false };
        let refusal = Answer::Refused { errmsg: self.not_known(name, caller.ip()), priority: None };
        pass.reply(conn, tag::ask_for(refusal.encode()));
        true
    }

    /// A node has proved to have the key: it is told if nothing else has let it in.
    pub(super) fn tell_if_elsewhere(&self, pass: &mut Pass<'_>, node: &str, from: IpAddr, resource: &str) {
        if self.known_caller(resource, from).is_none() && !self.may_be_known() {
            let (node, address) = (node.to_string(), from.to_canonical().to_string());
            pass.out.push(Action::Event(None, Event::AcceptedByKey { node, address }));
        }
    }

    /// The same words whether there is such a resource or not: who has no business with it learns nothing.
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

    /// A caller that may ask about the resource.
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
            // Once: it is looked up again and again.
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

    /// For the next daemon, which may start while nobody answers. Only what is new is written.
    fn record_names(&mut self, pass: &mut Pass<'_>) {
        let text = self.common.names.to_text();
        if text != self.recorded_names {
            self.recorded_names.clone_from(&text);
            pass.out.push(Action::RecordNames(text));
        }
    }

    /// What could not be written is written at the next answer of the name service. That the disk is full is told because of the votes.
    pub(super) fn on_names_recorded(&mut self, result: &Result<(), String>) {
        if result.is_err() {
            self.recorded_names.clear();
        }
    }
}
