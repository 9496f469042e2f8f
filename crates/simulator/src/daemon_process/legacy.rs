//! The protocol 0 connections of a simulated daemon for the resource of one worker. Makes only the decisions that the
//! protocol dictates.

use std::collections::{BTreeMap, VecDeque};

use hastmon_core::config::{Address, Key, Resource};
use hastmon_core::role::{LegacyAction, LegacyInput, SessionEvent, SessionId};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::{Request, Token, Via};
use hastmon_core::wire::v0_session::{Heartbeat, LegacyReply};
use hastmon_core::wire::v0_signature::Signature;

use super::UNIX_TIME_S;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::network::EndpointId;
use crate::kernel::{Kernel, ProcessEvent};

#[derive(Debug)]
pub(super) struct LegacyConnections {
    pid: Pid,
    host: HostId,
    pub(super) resource: Resource,
    links: BTreeMap<SessionId, Exchange>,
    complaints: Vec<EndpointId>,
    /// Inputs that have not been passed to the core yet.
    pub(super) pending_inputs: VecDeque<LegacyInput>,
}

/// One protocol 0 exchange with another node.
#[derive(Debug)]
enum Exchange {
    /// A handshake: the token arrives on the first connection and is sent back on the second.
    Handshake { asks: EndpointId, joins: Option<(EndpointId, Token)>, to: Address },
    /// A primary's connection to a secondary.
    ToSecondary { asks: EndpointId, answers: EndpointId },
    /// A secondary's connection from a primary.
    FromPrimary { asks: EndpointId, answers: EndpointId },
    /// A witness's status request.
    Polling(EndpointId),
}

impl LegacyConnections {
    pub(super) const fn new(pid: Pid, host: HostId, resource: Resource) -> Self {
        Self { pid, host, resource, links: BTreeMap::new(), complaints: Vec::new(), pending_inputs: VecDeque::new() }
    }

    pub(super) fn execute(&mut self, kernel: &mut Kernel, action: LegacyAction) {
        match action {
            LegacyAction::Connect(link, to) => {
                let asks = self.connect(kernel, &to);
                self.links.insert(link, Exchange::Handshake { asks, joins: None, to });
            }
            LegacyAction::Disconnect(link) => _ = self.drop_link(kernel, link),
            LegacyAction::SendHeartbeat { link, state, seq } => {
                if let Some(Exchange::ToSecondary { asks, .. }) = self.links.get(&link) {
                    kernel.send(*asks, Heartbeat { state, seq }.encode());
                }
            }
            LegacyAction::AnswerHeartbeat { link, seq, state } => {
                if let Some(Exchange::FromPrimary { answers, .. }) = self.links.get(&link) {
                    kernel.send(*answers, LegacyReply::Heartbeat { seq, state: Ok(state) }.encode());
                }
            }
            LegacyAction::Poll(link, to) => _ = self.links.insert(link, Exchange::Polling(self.connect(kernel, &to))),
            LegacyAction::Complain(to) => self.complaints.push(self.connect(kernel, &to)),
        }
    }

    /// Starts serving a primary on these connections.
    pub(super) fn serve(
        &mut self,
        kernel: &mut Kernel,
        link: SessionId,
        from: &Address,
        (asks, answers): (EndpointId, EndpointId),
    ) {
        self.links.insert(link, Exchange::FromPrimary { asks, answers });
        self.pending_inputs.push_back(LegacyInput::PrimaryConnected { link, from: from.to_string() });
        self.read(kernel, link);
    }

    /// Handles an event on a connection. Events of other connections are ignored.
    pub(super) fn handle(&mut self, kernel: &mut Kernel, event: &ProcessEvent) {
        match *event {
            ProcessEvent::Established(end) => self.established(kernel, end),
            ProcessEvent::Readable(end) | ProcessEvent::Closed(end) => {
                self.link_of(end).into_iter().for_each(|link| self.read(kernel, link))
            }
            ProcessEvent::ConnectTimeout(end) => {
                self.complaints.extract_if(.., |open| *open == end).for_each(|end| kernel.close(end));
                if let Some(link) = self.link_of(end)
                    && matches!(self.links[&link], Exchange::Handshake { .. } | Exchange::Polling(_))
                {
                    let input = self.fail(kernel, link, format!("no answer within {:?}", self.resource.timeout));
                    self.pending_inputs.extend(input);
                }
            }
            _ => {}
        }
    }

    pub(super) fn pass_to(&self, kernel: &mut Kernel, worker: Pid) {
        for exchange in self.links.values() {
            if let Exchange::ToSecondary { asks, answers } = *exchange {
                kernel.set_owner(asks, worker);
                kernel.set_owner(answers, worker);
                kernel.deliver_now(worker, ProcessEvent::Beat(asks));
            }
        }
    }

    /// Closes all connections after the worker has exited.
    pub(super) fn close(mut self, kernel: &mut Kernel) {
        while let Some(link) = self.links.keys().next() {
            self.drop_link(kernel, *link);
        }
        self.complaints.into_iter().for_each(|end| kernel.close(end));
    }

    fn connect(&self, kernel: &mut Kernel, to: &Address) -> EndpointId {
        let end = kernel.connect(self.pid, self.host, to);
        kernel.deliver_after(self.resource.timeout, self.pid, ProcessEvent::ConnectTimeout(end));
        end
    }

    fn link_of(&self, end: EndpointId) -> Option<SessionId> {
        let uses = |exchange: &Exchange| match exchange {
            Exchange::Handshake { asks, joins, .. } => *asks == end || joins.is_some_and(|(answers, _)| answers == end),
            Exchange::ToSecondary { asks, answers } | Exchange::FromPrimary { asks, answers } => {
                *asks == end || *answers == end
            }
            Exchange::Polling(poll) => *poll == end,
        };
        self.links.iter().find(|(_, exchange)| uses(exchange)).map(|(link, _)| *link)
    }

    fn send_request(&self, kernel: &mut Kernel, end: EndpointId, request: &Request) {
        let Some(known) = kernel.endpoint(end) else { return };
        let (client, server) = (known.local, known.remote);
        let now_s = UNIX_TIME_S + kernel.now.as_secs();
        let sign = |key: &Key| Signature::new(key.algorithm, key.secret.as_bytes(), now_s, client, server);
        let signature = self.resource.key.as_ref().map(sign);
        kernel.send(end, request.encode(Via::Network(signature.as_ref())));
    }

    /// Sends the request for which a newly established connection was opened.
    fn established(&mut self, kernel: &mut Kernel, end: EndpointId) {
        let resource = self.resource.name.clone();
        if self.complaints.contains(&end) {
            self.complaints.retain(|open| *open != end);
            self.send_request(kernel, end, &Request::Complaint { resource });
            return kernel.close(end);
        }
        let Some(exchange) = self.link_of(end).and_then(|link| self.links.get(&link)) else { return };
        match exchange {
            Exchange::Polling(_) => self.send_request(kernel, end, &Request::Status { resources: vec![resource] }),
            Exchange::Handshake { joins: None, .. } => {
                let priority = self.resource.priority;
                self.send_request(kernel, end, &Request::Handshake { resource, priority });
            }
            Exchange::Handshake { joins: Some((_, token)), .. } => {
                let token = *token;
                self.send_request(kernel, end, &Request::HandshakeToken { resource, token, resuid: 0 });
            }
            Exchange::ToSecondary { .. } | Exchange::FromPrimary { .. } => {}
        }
    }

    /// Reads all messages that have arrived on a link.
    fn read(&mut self, kernel: &mut Kernel, link: SessionId) {
        loop {
            let (first, second) = match self.links.get(&link) {
                None => return,
                Some(Exchange::Handshake { asks, joins, .. }) => (*asks, joins.map(|(answers, _)| answers)),
                // A primary only detects that the first connection is closed. A secondary does not read the second one.
                Some(Exchange::ToSecondary { asks, answers }) => (*asks, Some(*answers)),
                Some(Exchange::FromPrimary { asks, .. }) => (*asks, None),
                Some(Exchange::Polling(end)) => (*end, None),
            };
            let received = kernel.take_message(first).map(|message| (true, message)).or_else(|| {
                let second = second?;
                kernel.take_message(second).map(|message| (false, message))
            });
            match received {
                Some((on_first, (_, message))) => self.receive(kernel, link, on_first, &message),
                None => {
                    let why = kernel.close_reason(first).or_else(|| kernel.close_reason(second?));
                    if let Some(why) = why {
                        let input = self.fail(kernel, link, why.to_string());
                        self.pending_inputs.extend(input);
                    }
                    return;
                }
            }
        }
    }

    fn receive(&mut self, kernel: &mut Kernel, link: SessionId, on_first: bool, message: &List) {
        let input = match self.links.get(&link) {
            Some(Exchange::Handshake { .. }) => self.receive_handshake(kernel, link, message),
            Some(Exchange::ToSecondary { .. }) if !on_first => match LegacyReply::decode(message) {
                Ok(LegacyReply::Heartbeat { seq, state }) => {
                    Some(LegacyInput::Link(link, SessionEvent::LegacyReply { seq, state }))
                }
                other => self.fail(kernel, link, format!("out of turn: {other:?}")),
            },
            Some(Exchange::FromPrimary { .. }) => match Heartbeat::decode(message) {
                Ok(Heartbeat { seq, .. }) => Some(LegacyInput::Heartbeat { link, seq }),
                Err(why) => self.fail(kernel, link, why.to_string()),
            },
            Some(Exchange::Polling(end)) => {
                kernel.close(*end);
                self.links.remove(&link);
                let answer = parse_poll_reply(&self.resource.name, message);
                kernel.log_verbose(self.host, "daemon", || format!("poll answered: {answer:?}"));
                Some(LegacyInput::Polled { link, answer })
            }
            Some(Exchange::ToSecondary { .. }) | None => self.fail(kernel, link, "a message out of turn".to_string()),
        };
        self.pending_inputs.extend(input);
    }

    fn receive_handshake(&mut self, kernel: &mut Kernel, link: SessionId, message: &List) -> Option<LegacyInput> {
        let Some(Exchange::Handshake { asks, joins, to, .. }) = self.links.get(&link) else { return None };
        let (asks, joins, to) = (*asks, *joins, to.clone());
        match (LegacyReply::decode(message), joins) {
            (Ok(LegacyReply::Token(token)), None) => {
                let answers = kernel.connect(self.pid, self.host, &to);
                self.links.insert(link, Exchange::Handshake { asks, joins: Some((answers, token)), to });
                None
            }
            (Ok(LegacyReply::Resuid(_)), Some((answers, _))) => {
                self.links.insert(link, Exchange::ToSecondary { asks, answers });
                Some(LegacyInput::Link(link, SessionEvent::Up))
            }
            (Ok(LegacyReply::Refused { errmsg: message, priority }), _) => {
                self.drop_link(kernel, link);
                Some(LegacyInput::Link(link, SessionEvent::Refused { message, priority }))
            }
            (other, _) => self.fail(kernel, link, format!("out of turn: {other:?}")),
        }
    }

    /// Closes a failed exchange and returns the input that reports the failure.
    fn fail(&mut self, kernel: &mut Kernel, link: SessionId, why: String) -> Option<LegacyInput> {
        let exchange = self.drop_link(kernel, link)?;
        kernel.log_verbose(self.host, "daemon", || format!("{exchange:?} fails: {why}"));
        Some(match exchange {
            Exchange::Handshake { .. } | Exchange::ToSecondary { .. } => {
                LegacyInput::Link(link, SessionEvent::Failed(why))
            }
            Exchange::FromPrimary { .. } => LegacyInput::PrimaryLost { link, why },
            Exchange::Polling(_) => LegacyInput::Polled { link, answer: Err(why) },
        })
    }

    fn drop_link(&mut self, kernel: &mut Kernel, link: SessionId) -> Option<Exchange> {
        let exchange = self.links.remove(&link)?;
        match &exchange {
            Exchange::Handshake { asks, joins, .. } => {
                kernel.close(*asks);
                joins.iter().for_each(|(end, _)| kernel.close(*end));
            }
            Exchange::ToSecondary { asks, answers } | Exchange::FromPrimary { asks, answers } => {
                kernel.close(*asks);
                kernel.close(*answers);
            }
            Exchange::Polling(end) => kernel.close(*end),
        }
        Some(exchange)
    }
}

/// Extracts the role and state of `resource` from the reply to a poll.
fn parse_poll_reply(resource: &str, message: &List) -> Result<(Role, State), String> {
    match StatusReply::decode(message).map_err(|error| error.to_string())? {
        StatusReply::Failed(number) => Err(format!("error {number}")),
        StatusReply::Entries(entries) => {
            let entry = entries.into_iter().find(|entry| entry.resource == resource).ok_or("it did not answer")?;
            let status = entry.outcome.map_err(|number| format!("error {number}"))?;
            Ok((status.role, status.worker.map_or(State::Unknown, |worker| worker.state)))
        }
    }
}
