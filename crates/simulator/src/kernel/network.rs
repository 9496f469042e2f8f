//! A simulated network that behaves like TCP. Delivery is ordered, and packets are held while a path is cut. A dead
//! host is silent, whereas a dead process causes a reset. Messages travel as decoded lists; each send asserts that
//! encoding and decoding returns the same list.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use hastmon_core::config::{Address, Host as Name};
use hastmon_core::wire::frame::{self, HEADER_SIZE, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;

use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::{Kernel, ProcessEvent, SimEvent};

/// Identifies one endpoint of a connection; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EndpointId(pub(crate) u64);

#[derive(Debug)]
pub(crate) enum Packet {
    Syn,
    SynAck,
    Ack,
    Data(Version, List),
    Fin,
    Reset,
    /// Triggers the retransmission of held packets. Packets that arrived in the meantime stay behind them.
    Retransmit,
}

#[derive(Debug)]
pub(crate) struct Endpoint {
    pub(crate) host: HostId,
    /// The process that reads from this endpoint; `None` until the connection is accepted.
    owner: Option<Pid>,
    peer: EndpointId,
    pub(crate) peer_host: HostId,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    inbox: VecDeque<(Version, List)>,
    /// Why the connection was closed, if it was.
    closed: Option<&'static str>,
    /// The earliest arrival time for further packets to this endpoint. This keeps them in order.
    last_arrival: Time,
    /// Packets for this endpoint that are held because the path is cut.
    held: Vec<Packet>,
    /// A packet was sent from this endpoint to a host without power.
    sent_to_dead_host: bool,
    /// The connection was silently dropped: nothing arrives here any more.
    is_dropped: bool,
}

/// Held packets are retransmitted within this time after the path is restored.
const RETRANSMIT_DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(1));
const FIRST_EPHEMERAL_PORT: u64 = 20_000;

impl Kernel {
    /// Starts connecting. The resulting events are delivered to `owner`.
    pub(crate) fn connect(&mut self, owner: Pid, host: HostId, to: &Address) -> EndpointId {
        let Name::Ip(ip) = to.host else { panic!("{to}: the simulated network has no names") };
        let (near, far) = (EndpointId(self.new_id()), EndpointId(self.new_id()));
        let port = u16::try_from(FIRST_EPHEMERAL_PORT + near.0 % 40_000).unwrap();
        let local = SocketAddr::new(host.address(), port);
        let remote = SocketAddr::new(ip, to.port);
        let peer_host = HostId::of_address(ip);
        let end = Endpoint {
            host,
            owner: Some(owner),
            peer: far,
            peer_host,
            local,
            remote,
            inbox: VecDeque::new(),
            closed: None,
            last_arrival: self.now,
            held: Vec::new(),
            sent_to_dead_host: false,
            is_dropped: false,
        };
        let other = Endpoint {
            host: peer_host,
            owner: None,
            peer: near,
            peer_host: host,
            local: remote,
            remote: local,
            inbox: VecDeque::new(),
            closed: None,
            last_arrival: self.now,
            held: Vec::new(),
            sent_to_dead_host: false,
            is_dropped: false,
        };
        self.endpoints.extend([(near, end), (far, other)]);
        self.transmit(near, far, peer_host, Packet::Syn);
        near
    }

    pub(crate) fn endpoint(&self, end: EndpointId) -> Option<&Endpoint> {
        self.endpoints.get(&end)
    }

    /// Sends a protocol 0 message, unless the endpoint is closed.
    pub(crate) fn send(&mut self, end: EndpointId, message: List) {
        self.send_as(Version::V0, end, message);
    }

    /// Sends a message of protocol 1.
    pub(crate) fn send_v1(&mut self, end: EndpointId, message: List) {
        self.send_as(Version::V1, end, message);
    }

    fn send_as(&mut self, version: Version, end: EndpointId, message: List) {
        assert!(round_trips(version, &message), "{message:?}");
        if let Some(Endpoint { peer, peer_host, .. }) = self.endpoints.get(&end) {
            let (peer, peer_host) = (*peer, *peer_host);
            self.transmit(end, peer, peer_host, Packet::Data(version, message));
        }
    }

    pub(crate) fn close(&mut self, end: EndpointId) {
        if let Some(Endpoint { peer, peer_host, .. }) = self.endpoints.remove(&end) {
            self.transmit(end, peer, peer_host, Packet::Fin);
        }
    }

    pub(crate) fn set_owner(&mut self, end: EndpointId, owner: Pid) {
        if let Some(end) = self.endpoints.get_mut(&end) {
            end.owner = Some(owner);
        }
    }

    /// Closes all connections of a process that has exited.
    pub(crate) fn close_all_of(&mut self, pid: Pid) {
        let own: Vec<_> = self.endpoints.iter().filter(|(_, end)| end.owner == Some(pid)).map(|(id, _)| *id).collect();
        own.into_iter().for_each(|end| self.close(end));
    }

    #[cfg(test)]
    pub(crate) fn open_endpoints(&self) -> usize {
        self.endpoints.len()
    }

    /// The next message that has arrived.
    pub(crate) fn take_message(&mut self, end: EndpointId) -> Option<(Version, List)> {
        self.endpoints.get_mut(&end)?.inbox.pop_front()
    }

    /// Why the connection was closed, if it was. Call this after reading all messages.
    pub(crate) fn close_reason(&self, end: EndpointId) -> Option<&'static str> {
        self.endpoints.get(&end).map_or(Some("closed here"), |end| end.closed)
    }

    fn transmit(&mut self, from: EndpointId, to: EndpointId, host: HostId, packet: Packet) {
        let mut at = self.now + self.rng.between(self.delay);
        if let Some(end) = self.endpoints.get_mut(&to) {
            if let Some(extra) = self.slow.get(&(end.peer_host, host)) {
                at += self.rng.between((Duration::ZERO, *extra));
            }
            end.last_arrival = end.last_arrival.max(at);
            at = end.last_arrival;
        }
        self.events.add(at, SimEvent::Packet { from, to, host, packet });
    }

    pub(crate) fn packet_arrives(&mut self, from: EndpointId, to: EndpointId, host: HostId, packet: Packet) {
        let power = self.host(host).up;
        let Some(end) = self.endpoints.get_mut(&to) else {
            self.handle_unknown_connection(from, host, &packet);
            return;
        };
        if end.is_dropped {
            return;
        }
        if matches!(packet, Packet::Retransmit) {
            return std::mem::take(&mut end.held)
                .into_iter()
                .for_each(|held| self.packet_arrives(from, to, host, held));
        }
        let is_cut = self.cuts.contains(&(end.peer_host, host));
        if is_cut || !end.held.is_empty() || !power {
            end.held.push(packet);
            return;
        }
        let (owner, peer_host) = (end.owner, end.peer_host);
        let event = match packet {
            Packet::Syn => {
                let listens = self.host(host).daemon.is_some();
                if !listens {
                    self.endpoints.remove(&to);
                }
                let answer = if listens { Packet::SynAck } else { Packet::Reset };
                self.transmit(to, from, peer_host, answer);
                return;
            }
            Packet::SynAck => {
                self.transmit(to, from, peer_host, Packet::Ack);
                ProcessEvent::Established(to)
            }
            Packet::Ack => {
                let Some(daemon) = self.host(host).daemon else {
                    self.endpoints.remove(&to);
                    self.transmit(to, from, peer_host, Packet::Reset);
                    return;
                };
                self.set_owner(to, daemon);
                self.deliver_now(daemon, ProcessEvent::Accepted(to));
                return;
            }
            Packet::Data(version, message) => {
                end.inbox.push_back((version, message));
                ProcessEvent::Readable(to)
            }
            Packet::Fin => {
                end.closed = Some("the other side closed the connection");
                ProcessEvent::Closed(to)
            }
            Packet::Reset => {
                end.closed = Some("connection reset or refused");
                ProcessEvent::Closed(to)
            }
            Packet::Retransmit => unreachable!("it is never held"),
        };
        if let Some(owner) = owner {
            self.deliver_now(owner, event);
        }
    }

    /// Handles a packet for a connection that the host does not know. The host replies with a reset if it has power.
    fn handle_unknown_connection(&mut self, from: EndpointId, host: HostId, packet: &Packet) {
        let power = self.host(host).up;
        let Some(sender) = self.endpoints.get_mut(&from).filter(|sender| !sender.is_dropped) else { return };
        if !power {
            sender.sent_to_dead_host = true;
        } else if !matches!(packet, Packet::Reset | Packet::Fin) {
            let back = sender.host;
            self.transmit(EndpointId(0), from, back, Packet::Reset);
        }
    }

    pub(crate) fn cut(&mut self, from: HostId, to: HostId) {
        self.cuts.insert((from, to));
    }

    /// Silently drops all established connections of a host. New connections work.
    pub(crate) fn drop_connections(&mut self, host: HostId) {
        let is_made = |end: &Endpoint| self.endpoints.get(&end.peer).is_some_and(|peer| peer.owner.is_some());
        let of_host = self.endpoints.iter().filter(|(_, end)| end.host == host || end.peer_host == host);
        let made: Vec<EndpointId> =
            of_host.filter(|(_, end)| end.owner.is_some() && is_made(end)).map(|(id, _)| *id).collect();
        for id in made {
            self.endpoints.entry(id).and_modify(|end| end.is_dropped = true);
        }
    }

    /// Delays further packets on this path by up to `extra`.
    pub(crate) fn slow_down(&mut self, from: HostId, to: HostId, extra: Duration) {
        self.slow.insert((from, to), extra);
    }

    /// Restores a path. Held packets arrive in order.
    pub(crate) fn heal(&mut self, from: HostId, to: HostId) {
        self.cuts.remove(&(from, to));
        self.release(|end| end.peer_host == from && end.host == to);
    }

    /// Discards the endpoints of a host that has lost power, without notifying their peers.
    pub(crate) fn lose_power(&mut self, host: HostId) {
        self.endpoints.retain(|_, end| end.host != host);
    }

    /// Handles the return of power: the host resets the connections that it no longer knows.
    pub(crate) fn gain_power(&mut self, host: HostId) {
        let unheard: Vec<_> = self
            .endpoints
            .iter()
            .filter(|(_, end)| end.sent_to_dead_host && end.peer_host == host)
            .map(|(id, _)| *id)
            .collect();
        for end in unheard {
            let at = self.now + self.rng.between(RETRANSMIT_DELAY);
            let to = self.endpoints[&end].host;
            self.events.add(at, SimEvent::Packet { from: EndpointId(0), to: end, host: to, packet: Packet::Reset });
        }
        self.release(|end| end.host == host);
    }

    fn release(&mut self, which: impl Fn(&Endpoint) -> bool) {
        let now = self.now;
        for (id, end) in &mut self.endpoints {
            if end.held.is_empty() || !which(end) {
                continue;
            }
            let again = now + self.rng.between(RETRANSMIT_DELAY);
            self.events
                .add(again, SimEvent::Packet { from: end.peer, to: *id, host: end.host, packet: Packet::Retransmit });
        }
    }
}

fn round_trips(version: Version, message: &List) -> bool {
    let bytes = frame::encode(version, message, NETWORK_LIMIT).expect("our messages are small");
    List::decode(&bytes[HEADER_SIZE..]).as_ref() == Ok(message)
}
