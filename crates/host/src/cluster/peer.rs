//! Sends a request to another node's daemon, over a connection of its own that is authenticated like any link.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{CallError, checked};
use hastmon_core::config::{Address, Config, Host, Key, Resource};
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::wire::CONTROL_LIMIT;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::remote_status::Inquiry;
use tokio::task::JoinSet;

use super::transfer::{self, CONTROL};
use crate::net::multipath::{DialRequest, PeerLink};
use crate::net::resolver::Resolver;
use crate::net::{Dialer, literal_ips};

/// The most addresses that are tried for a node whose address the configuration does not name.
const MAX_ADDRESSES: usize = 16;

/// Another node, with everything needed to connect to it.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Peer {
    pub name: String,
    /// The addresses at which the node may be.
    pub addresses: Vec<Address>,
    inquiry: Inquiry,
    key: Option<Key>,
    source: Option<IpAddr>,
    own_addresses: Vec<Address>,
    connect_timeout: Duration,
}

impl Peer {
    /// The other nodes in the configuration that is in effect.
    pub fn of_daemon(daemon: &Daemon) -> Vec<Self> {
        Self::all(daemon.config(), daemon.resources().iter().map(Supervisor::settings))
    }

    /// The other nodes of these resources. Each is called with the key of its first resource that has one.
    pub fn all<'a>(config: &Config, resources: impl IntoIterator<Item = &'a Resource>) -> Vec<Self> {
        let mut resources: Vec<&Resource> = resources.into_iter().collect();
        resources.sort_by_key(|resource| resource.key.is_none());
        let mut peers: Vec<Self> = Vec::new();
        for resource in resources {
            for name in resource.nodes.iter().filter(|name| *name != resource.own_name(&config.node)) {
                if peers.iter().all(|peer| peer.name != *name) {
                    peers.push(Self::new(config, resource, name));
                }
            }
        }
        peers
    }

    fn new(config: &Config, resource: &Resource, name: &str) -> Self {
        let named = resource.peer_names.iter().filter(|(_, node)| node == name);
        let mut found: Vec<&Address> = named.map(|(address, _)| address).collect();
        if found.is_empty() {
            found.extend(resource.addresses().filter(|address| resource.node_at(address).is_none()));
        }
        let mut addresses: Vec<Address> =
            found.into_iter().flat_map(Address::paths).take(MAX_ADDRESSES).cloned().collect();
        addresses.iter_mut().for_each(|address| address.alternates = Default::default());
        Self {
            name: name.to_string(),
            addresses,
            inquiry: Inquiry {
                version: env!("CARGO_PKG_VERSION").to_string(),
                node: resource.own_name(&config.node).to_string(),
                resource: resource.name.clone(),
            },
            key: resource.key.clone(),
            source: match config.listen.host {
                Host::Ip(ip) if !ip.is_unspecified() => Some(ip),
                _ => None,
            },
            own_addresses: resource.own_addresses.clone(),
            connect_timeout: resource.timeout,
        }
    }

    /// Sends a request for the operator `by`, and returns the reply.
    pub async fn call(
        &self,
        resolver: &Resolver,
        by: &str,
        message: &List,
        timeout: Duration,
    ) -> Result<List, CallError> {
        let link = self.connect(resolver, timeout).await?;
        self.exchange(link, by, message, timeout).await
    }

    async fn exchange(&self, mut link: PeerLink, by: &str, message: &List, limit: Duration) -> Result<List, CallError> {
        let exchange = async {
            let request = List::new().with_str("by", by).with_u8s("message", &message.encode());
            transfer::send(&mut link, &request).await?;
            transfer::receive(&mut link, CONTROL_LIMIT).await
        };
        let reply =
            tokio::time::timeout(limit, exchange).await.unwrap_or_else(|_| Err(format!("{limit:?} have passed")));
        let reply = reply.map_err(|why| {
            CallError::Lost(format!("{} was sent the request, but has not replied: {why}", self.name))
        })?;
        CallError::decode(&reply).map_or(Ok(reply), Err)
    }

    /// Connects at all addresses at once, and keeps the first connection on which the right node answers.
    async fn connect(&self, resolver: &Resolver, limit: Duration) -> Result<PeerLink, CallError> {
        let name = &self.name;
        let mut attempts = JoinSet::new();
        for address in &self.addresses {
            let request = DialRequest {
                dialer: Dialer {
                    source: self.source,
                    own: literal_ips(&self.own_addresses),
                    resolver: resolver.clone(),
                },
                address: address.clone(),
                not_there: Vec::new(),
                key: self.key.clone(),
                hello: self.inquiry.encode().with_flag(CONTROL, true),
                timeout: limit.min(self.connect_timeout),
            };
            attempts.spawn_local(Box::new(request).open());
        }
        let mut why = "no configured address leads to it".to_string();
        while let Some(Ok(attempt)) = attempts.join_next().await {
            match attempt {
                Ok((link, answer)) if answer.flag(CONTROL) && answer.str("node") == Some(name) => return Ok(link),
                Ok((_, status)) if status.str("node0") == Some(name) => return Err(CallError::too_old(name)),
                Ok(_) => {}
                Err(error) => why = error.to_string(),
            }
        }
        let tried = self.addresses.iter().map(Address::endpoint).collect::<Vec<_>>().join(", ");
        let tried = if tried.is_empty() { tried } else { format!(" (tried {tried})") };
        Err(CallError::Unreachable(format!("{name} cannot be reached: {why}{tried}")))
    }
}

/// A node that has accepted the connection is alive, and has this long for a large reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a read-only call to all peers at once. `wait` is the time within which a node must accept the connection.
pub async fn ask_all(
    peers: Vec<Peer>,
    resolver: &Resolver,
    message: List,
    wait: Duration,
) -> Vec<(Peer, Result<List, CallError>)> {
    let (message, mut calls) = (Rc::new(message), JoinSet::new());
    for (index, peer) in peers.into_iter().enumerate() {
        let (message, resolver) = (Rc::clone(&message), resolver.clone());
        calls.spawn_local(async move {
            let reply = match peer.connect(&resolver, wait).await {
                Ok(link) => peer.exchange(link, "hastmon", &message, REPLY_TIMEOUT).await.and_then(checked),
                Err(error) => Err(error),
            };
            (index, (peer, reply))
        });
    }
    let mut replies = calls.join_all().await;
    replies.sort_by_key(|(index, _)| *index);
    replies.into_iter().map(|(_, reply)| reply).collect()
}
