//! The protocol 0 connections of a simulated daemon for the resource of one worker. Makes only the decisions that the
//! protocol dictates.

use std::collections::{BTreeMap, VecDeque};

use hastmon_core::config::{Address, Key, Resource};
use hastmon_core::tenure::{OriginalAction, OriginalInput, SessionEvent, SessionId};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::{Request, Token, Via};
use hastmon_core::wire::session::{Answer, Heartbeat};
use hastmon_core::wire::signature::Signature;

use super::UNIX_TIME_S;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::network::EndId;
use crate::kernel::{Happening, Kernel};

#[derive(Debug)]
pub(super) struct Originals {
    pid: Pid,
    host: HostId,
    pub(super) resource: Resource,
    links: BTreeMap<SessionId, Talk>,
    complaints: Vec<EndId>,
    /// Inputs that have not been passed to the core yet.
    pub(super) news: VecDeque<OriginalInput>,
}

/// One protocol 0 exchange with another node.
#[derive(Debug)]
enum Talk {
    /// A handshake: the token arrives on the first connection and is sent back on the second.
    Shaking { asks: EndId, joins: Option<(EndId, Token)>, to: Address },
    /// A primary's connection to a secondary.
    Holding { asks: EndId, answers: EndId },
    /// A secondary's connection from a primary.
    Serving { asks: EndId, answers: EndId },
    /// A witness's status request.
    Polling(EndId),
}

impl Originals {
    pub(super) const fn new(pid: Pid, host: HostId, resource: Resource) -> Self {
        Self { pid, host, resource, links: BTreeMap::new(), complaints: Vec::new(), news: VecDeque::new() }
    }

    pub(super) fn carry_out(&mut self, kernel: &mut Kernel, action: OriginalAction) {
        match action {
            OriginalAction::Connect(link, to) => {
                let asks = self.connect(kernel, &to);
                self.links.insert(link, Talk::Shaking { asks, joins: None, to });
            }
            OriginalAction::Disconnect(link) => _ = self.drop_link(kernel, link),
            OriginalAction::SendHeartbeat { link, state, seq } => {
                if let Some(Talk::Holding { asks, .. }) = self.links.get(&link) {
                    kernel.send(*asks, Heartbeat { state, seq }.encode());
                }
            }
            OriginalAction::AnswerHeartbeat { link, seq, state } => {
                if let Some(Talk::Serving { answers, .. }) = self.links.get(&link) {
                    kernel.send(*answers, Answer::Heartbeat { seq, state: Ok(state) }.encode());
                }
            }
            OriginalAction::Poll(link, to) => _ = self.links.insert(link, Talk::Polling(self.connect(kernel, &to))),
            OriginalAction::Complain(to) => self.complaints.push(self.connect(kernel, &to)),
        }
    }

    /// Starts serving a primary on these connections.
    pub(super) fn serve(
        &mut self,
        kernel: &mut Kernel,
        link: SessionId,
        from: &Address,
        (asks, answers): (EndId, EndId),
    ) {
        self.links.insert(link, Talk::Serving { asks, answers });
        self.news.push_back(OriginalInput::PrimaryConnected { link, from: from.to_string() });
        self.read(kernel, link);
    }

    /// Handles an event on a connection. Events of other connections are ignored.
    pub(super) fn handle(&mut self, kernel: &mut Kernel, what: &Happening) {
        match *what {
            Happening::Established(end) => self.established(kernel, end),
            Happening::Readable(end) | Happening::Closed(end) => {
                self.link_of(end).into_iter().for_each(|link| self.read(kernel, link))
            }
            Happening::CallDeadline(end) => {
                self.complaints.extract_if(.., |open| *open == end).for_each(|end| kernel.close(end));
                if let Some(link) = self.link_of(end)
                    && matches!(self.links[&link], Talk::Shaking { .. } | Talk::Polling(_))
                {
                    let news = self.fail(kernel, link, format!("no answer within {:?}", self.resource.timeout));
                    self.news.extend(news);
                }
            }
            _ => {}
        }
    }

    pub(super) fn leave_to(&self, kernel: &mut Kernel, worker: Pid) {
        for talk in self.links.values() {
            if let Talk::Holding { asks, answers } = *talk {
                kernel.set_owner(asks, worker);
                kernel.set_owner(answers, worker);
                kernel.soon(worker, Happening::Beat(asks));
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

    fn connect(&self, kernel: &mut Kernel, to: &Address) -> EndId {
        let end = kernel.connect(self.pid, self.host, to);
        kernel.after(self.resource.timeout, self.pid, Happening::CallDeadline(end));
        end
    }

    fn link_of(&self, end: EndId) -> Option<SessionId> {
        let uses = |talk: &Talk| match talk {
            Talk::Shaking { asks, joins, .. } => *asks == end || joins.is_some_and(|(answers, _)| answers == end),
            Talk::Holding { asks, answers } | Talk::Serving { asks, answers } => *asks == end || *answers == end,
            Talk::Polling(poll) => *poll == end,
        };
        self.links.iter().find(|(_, talk)| uses(talk)).map(|(link, _)| *link)
    }

    fn ask(&self, kernel: &mut Kernel, end: EndId, request: &Request) {
        let Some(known) = kernel.end(end) else { return };
        let (client, server) = (known.local, known.remote);
        let now_s = UNIX_TIME_S + kernel.now.as_secs();
        let sign = |key: &Key| Signature::new(key.algorithm, key.secret.as_bytes(), now_s, client, server);
        let signature = self.resource.key.as_ref().map(sign);
        kernel.send(end, request.encode(Via::Network(signature.as_ref())));
    }

    /// Sends the request for which a newly established connection was opened.
    fn established(&mut self, kernel: &mut Kernel, end: EndId) {
        let resource = self.resource.name.clone();
        if self.complaints.contains(&end) {
            self.complaints.retain(|open| *open != end);
            self.ask(kernel, end, &Request::Complaint { resource });
            return kernel.close(end);
        }
        let Some(talk) = self.link_of(end).and_then(|link| self.links.get(&link)) else { return };
        match talk {
            Talk::Polling(_) => self.ask(kernel, end, &Request::Status { resources: vec![resource] }),
            Talk::Shaking { joins: None, .. } => {
                let priority = self.resource.priority;
                self.ask(kernel, end, &Request::Handshake { resource, priority });
            }
            Talk::Shaking { joins: Some((_, token)), .. } => {
                let token = *token;
                self.ask(kernel, end, &Request::HandshakeToken { resource, token, resuid: 0 });
            }
            Talk::Holding { .. } | Talk::Serving { .. } => {}
        }
    }

    /// Reads all messages that have arrived on a link.
    fn read(&mut self, kernel: &mut Kernel, link: SessionId) {
        loop {
            let (first, second) = match self.links.get(&link) {
                None => return,
                Some(Talk::Shaking { asks, joins, .. }) => (*asks, joins.map(|(answers, _)| answers)),
                // A primary only detects that the first connection is closed. A secondary does not read the second one.
                Some(Talk::Holding { asks, answers }) => (*asks, Some(*answers)),
                Some(Talk::Serving { asks, .. }) => (*asks, None),
                Some(Talk::Polling(end)) => (*end, None),
            };
            let said = kernel.take_message(first).map(|message| (true, message)).or_else(|| {
                let second = second?;
                kernel.take_message(second).map(|message| (false, message))
            });
            match said {
                Some((on_first, (_, message))) => self.hear(kernel, link, on_first, &message),
                None => {
                    let why = kernel.is_closed(first).or_else(|| kernel.is_closed(second?));
                    if let Some(why) = why {
                        let news = self.fail(kernel, link, why.to_string());
                        self.news.extend(news);
                    }
                    return;
                }
            }
        }
    }

    fn hear(&mut self, kernel: &mut Kernel, link: SessionId, on_first: bool, message: &List) {
        let input = match self.links.get(&link) {
            Some(Talk::Shaking { .. }) => self.hear_shaking(kernel, link, message),
            Some(Talk::Holding { .. }) if !on_first => match Answer::decode(message) {
                Ok(Answer::Heartbeat { seq, state }) => {
                    Some(OriginalInput::Link(link, SessionEvent::Answer { seq, state }))
                }
                other => self.fail(kernel, link, format!("out of turn: {other:?}")),
            },
            Some(Talk::Serving { .. }) => match Heartbeat::decode(message) {
                Ok(Heartbeat { seq, .. }) => Some(OriginalInput::Heartbeat { link, seq }),
                Err(why) => self.fail(kernel, link, why.to_string()),
            },
            Some(Talk::Polling(end)) => {
                kernel.close(*end);
                self.links.remove(&link);
                let answer = judge(&self.resource.name, message);
                kernel.whisper(self.host, "daemon", || format!("poll answered: {answer:?}"));
                Some(OriginalInput::Polled { link, answer })
            }
            Some(Talk::Holding { .. }) | None => self.fail(kernel, link, "a message out of turn".to_string()),
        };
        self.news.extend(input);
    }

    fn hear_shaking(&mut self, kernel: &mut Kernel, link: SessionId, message: &List) -> Option<OriginalInput> {
        let Some(Talk::Shaking { asks, joins, to, .. }) = self.links.get(&link) else { return None };
        let (asks, joins, to) = (*asks, *joins, to.clone());
        match (Answer::decode(message), joins) {
            (Ok(Answer::Token(token)), None) => {
                let answers = kernel.connect(self.pid, self.host, &to);
                self.links.insert(link, Talk::Shaking { asks, joins: Some((answers, token)), to });
                None
            }
            (Ok(Answer::Resuid(_)), Some((answers, _))) => {
                self.links.insert(link, Talk::Holding { asks, answers });
                Some(OriginalInput::Link(link, SessionEvent::Up))
            }
            (Ok(Answer::Refused { errmsg: message, priority }), _) => {
                self.drop_link(kernel, link);
                Some(OriginalInput::Link(link, SessionEvent::Refused { message, priority }))
            }
            (other, _) => self.fail(kernel, link, format!("out of turn: {other:?}")),
        }
    }

    /// Closes a failed exchange and returns the input that reports the failure.
    fn fail(&mut self, kernel: &mut Kernel, link: SessionId, why: String) -> Option<OriginalInput> {
        let talk = self.drop_link(kernel, link)?;
        kernel.whisper(self.host, "daemon", || format!("{talk:?} fails: {why}"));
        Some(match talk {
            Talk::Shaking { .. } | Talk::Holding { .. } => OriginalInput::Link(link, SessionEvent::Failed(why)),
            Talk::Serving { .. } => OriginalInput::PrimaryLost { link, why },
            Talk::Polling(_) => OriginalInput::Polled { link, answer: Err(why) },
        })
    }

    fn drop_link(&mut self, kernel: &mut Kernel, link: SessionId) -> Option<Talk> {
        let talk = self.links.remove(&link)?;
        match &talk {
            Talk::Shaking { asks, joins, .. } => {
                kernel.close(*asks);
                joins.iter().for_each(|(end, _)| kernel.close(*end));
            }
            Talk::Holding { asks, answers } | Talk::Serving { asks, answers } => {
                kernel.close(*asks);
                kernel.close(*answers);
            }
            Talk::Polling(end) => kernel.close(*end),
        }
        Some(talk)
    }
}

/// Extracts the role and state of `resource` from the reply to a poll.
fn judge(resource: &str, message: &List) -> Result<(Role, State), String> {
    match StatusReply::decode(message).map_err(|error| error.to_string())? {
        StatusReply::Failed(number) => Err(format!("error {number}")),
        StatusReply::Entries(entries) => {
            let entry = entries.into_iter().find(|entry| entry.resource == resource).ok_or("it did not answer")?;
            let status = entry.outcome.map_err(|number| format!("error {number}"))?;
            Ok((status.role, status.worker.map_or(State::Unknown, |worker| worker.state)))
        }
    }
}
