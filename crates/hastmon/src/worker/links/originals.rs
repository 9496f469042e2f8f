//! Protocol 0, with nodes of hastmon 0.3: a primary's connections to its secondaries, a secondary's from its primary, a watchdog's polls and complaints.
//! Without the lease; where protocol 0 goes one day, this file does.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::TcpStream as StdTcpStream;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use hastmon_core::config::{Address, Resource};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::frame::NETWORK_LIMIT;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::Request;
use hastmon_core::wire::session::{Answer, Heartbeat};
use hastmon_core::worker::{Input, LinkEvent, LinkId, OriginalAction, OriginalInput};
use tokio::net::TcpStream;

use super::{Caller, DOES_NOT_READ, Links, News, Open};
use crate::net::{MessageReader, NetError, ask, send};
use crate::outbox::{Unsent, outbox};

/// Messages that may wait for a peer to read them: one for each heartbeat, and a peer that is so far behind is lost anyway.
const MAX_UNSENT: usize = 4;

impl Links {
    /// Does what is wanted of originals.
    #[inline(never)]
    pub(in crate::worker) fn tell_original(&mut self, resource: &Resource, action: OriginalAction) {
        match action {
            OriginalAction::SendHeartbeat { link, state, seq } => self.send_heartbeat(link, state, seq),
            OriginalAction::AnswerHeartbeat { link, seq, state } => self.answer(link, seq, state),
            OriginalAction::Poll(link, address) => self.poll(link, address, resource),
            OriginalAction::Complain(address) => self.complain(address, resource),
        }
    }

    /// Makes a primary's two connections to a secondary.
    #[inline(never)]
    pub(super) fn connect_to_secondary(&mut self, link: LinkId, address: Address, resource: &Resource) {
        let (outbox, unsent) = outbox(MAX_UNSENT);
        let caller = Caller::new(&self.dialer, address, resource);
        let priority = resource.priority;
        let news = self.news.clone();
        let task = tokio::task::spawn_local(async move {
            let event = match caller.shake_hands(priority).await {
                Ok(Shaken::Connected(asks, answers)) => {
                    // The loop that hears the news ends only with the process.
                    let _ = news.send(Input::Link(link, LinkEvent::Up).into()).await;
                    LinkEvent::Failed(hold(link, asks, answers, unsent, &news).await.to_string())
                }
                Ok(Shaken::Refused { message, priority }) => LinkEvent::Refused { message, priority },
                Ok(Shaken::Silent(error)) => LinkEvent::Silent(error.to_string()),
                Err(error) => LinkEvent::Failed(error.to_string()),
            };
            let _ = news.send(Input::Link(link, event).into()).await;
        });
        self.open.insert(link, Open { task: Some(task.abort_handle()), outbox: Some(outbox), last_words: None });
        self.forget_ended();
    }

    /// Serves a primary on the two connections that it has made.
    #[inline(never)]
    pub(in crate::worker) fn serve(&mut self, link: LinkId, descriptors: Vec<OwnedFd>, resuid: u64) {
        let (outbox, unsent) = outbox(MAX_UNSENT);
        let news = self.news.clone();
        let task = tokio::task::spawn_local(async move {
            let why = match serve(link, descriptors, resuid, unsent, &news).await {
                Ok(never) => match never {},
                Err(error) => error.to_string(),
            };
            let _ = news.send(Input::Original(OriginalInput::PrimaryLost { link, why }).into()).await;
        });
        self.open.insert(link, Open { task: Some(task.abort_handle()), outbox: Some(outbox), last_words: None });
        self.forget_ended();
    }

    fn send_heartbeat(&mut self, link: LinkId, state: State, seq: u64) {
        let message = Heartbeat { state, seq }.encode();
        if !self.push(link, message) {
            self.disconnect(link);
            self.tell(Input::Link(link, LinkEvent::Failed(DOES_NOT_READ.to_string())));
        }
    }

    fn answer(&mut self, link: LinkId, seq: u64, state: State) {
        let message = Answer::Heartbeat { seq, state: Ok(state) }.encode();
        if !self.push(link, message) {
            self.disconnect(link);
            self.tell(Input::Original(OriginalInput::PrimaryLost {
                link,
                why: "it does not read the answers to its heartbeats".to_string(),
            }));
        }
    }

    /// Asks a remote for its role and state.
    fn poll(&mut self, link: LinkId, address: Address, resource: &Resource) {
        let caller = Caller::new(&self.dialer, address, resource);
        let news = self.news.clone();
        let task = tokio::task::spawn_local(async move {
            let answer = caller.poll().await.map_err(|error| error.to_string());
            let _ = news.send(Input::Original(OriginalInput::Polled { link, answer }).into()).await;
        });
        self.open.insert(link, Open { task: Some(task.abort_handle()), outbox: None, last_words: None });
        self.forget_ended();
    }

    /// Complains to a remote, which does not answer.
    fn complain(&self, address: Address, resource: &Resource) {
        let Ok(permit) = Arc::clone(&self.complaints).try_acquire_owned() else { return };
        let caller = Caller::new(&self.dialer, address, resource);
        tokio::task::spawn_local(async move {
            if let Err(error) = caller.complain().await {
                log::warn!(target: &caller.resource, "cannot complain to {}: {error}", caller.address);
            }
            drop(permit);
        });
    }
}

/// What a handshake comes to.
enum Shaken {
    /// The primary asks on the first connection and is answered on the second.
    Connected(TcpStream, TcpStream),
    /// It takes the connection and does not answer in time.
    Silent(NetError),
    Refused {
        message: String,
        priority: Option<i32>,
    },
}

impl Caller {
    async fn ask(&self, request: Request) -> Result<TcpStream, NetError> {
        ask(&self.dialer, &self.address, self.key.as_ref(), &request).await
    }

    /// All that `timeout` promises to bound, from the look-up of the name to the last answer.
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, NetError>>) -> Result<T, NetError> {
        tokio::time::timeout(self.timeout, work)
            .await
            .unwrap_or_else(|_| Err(self.dialer.late(&self.address, self.timeout)))
    }

    /// Both steps, on two connections. The key that this has is not needed after that, and wiped.
    async fn shake_hands(self, priority: i32) -> Result<Shaken, NetError> {
        let connected = Cell::new(false);
        let shaken = self.in_time(async {
            let resource = self.resource.clone();
            let mut asks = self.ask(Request::Handshake { resource: resource.clone(), priority }).await?;
            connected.set(true);
            let token = match receive_answer(&mut asks).await? {
                Answer::Token(token) => token,
                Answer::Refused { errmsg: message, priority } => return Ok(Shaken::Refused { message, priority }),
                other => return Err(unexpected(&other)),
            };
            let mut answers = self.ask(Request::HandshakeToken { resource, token, resuid: 0 }).await?;
            // Success is told on the first connection, a refusal on the second.
            let answer = tokio::select! {
                answer = receive_answer(&mut asks) => answer?,
                answer = receive_answer(&mut answers) => answer?,
            };
            match answer {
                Answer::Resuid(_) => Ok(Shaken::Connected(asks, answers)),
                Answer::Refused { errmsg: message, priority } => Ok(Shaken::Refused { message, priority }),
                other => Err(unexpected(&other)),
            }
        });
        match shaken.await {
            Err(error @ NetError::Timeout(_)) if connected.get() => Ok(Shaken::Silent(error)),
            shaken => shaken,
        }
    }

    async fn poll(&self) -> Result<(Role, State), NetError> {
        self.in_time(async {
            let mut stream = self.ask(Request::Status { resources: vec![self.resource.clone()] }).await?;
            let reply = match MessageReader::new(NETWORK_LIMIT).next(&mut stream).await {
                Err(NetError::Closed) => return Err(NetError::Unanswered),
                reply => StatusReply::decode(&reply?)?,
            };
            let entries = match reply {
                StatusReply::Entries(entries) => entries,
                StatusReply::Failed(number) => return Err(NetError::Peer(number)),
            };
            let entry =
                entries.into_iter().find(|entry| entry.resource == self.resource).ok_or(NetError::Unanswered)?;
            let status = entry.outcome.map_err(NetError::Peer)?;
            Ok((status.role, status.worker.map_or(State::Unknown, |worker| worker.state)))
        })
        .await
    }

    async fn complain(&self) -> Result<(), NetError> {
        self.in_time(async {
            let stream = self.ask(Request::Complaint { resource: self.resource.clone() }).await?;
            drop(stream);
            Ok(())
        })
        .await
    }
}

async fn receive_answer(stream: &mut TcpStream) -> Result<Answer, NetError> {
    Ok(Answer::decode(&MessageReader::new(NETWORK_LIMIT).next(stream).await?)?)
}

fn unexpected(answer: &Answer) -> NetError {
    NetError::OutOfTurn(match answer {
        Answer::Token(_) => "a token",
        Answer::Resuid(_) => "the end of a handshake",
        Answer::Heartbeat { .. } => "the answer to a heartbeat",
        Answer::Refused { .. } => "a refusal",
    })
}

/// A primary's side of a connection that is up, until it breaks.
async fn hold(
    link: LinkId,
    mut asks: TcpStream,
    mut answers: TcpStream,
    mut unsent: Unsent<List>,
    news: &News,
) -> NetError {
    let (mut asks_read, mut asks_write) = asks.split();
    let mut reader = MessageReader::new(NETWORK_LIMIT);
    let mut listener = MessageReader::new(NETWORK_LIMIT);
    loop {
        let step = tokio::select! {
            Some(message) = unsent.recv() => send(&mut asks_write, &message, NETWORK_LIMIT).await,
            answer = reader.next(&mut answers) => match answer.and_then(|list| Ok(Answer::decode(&list)?)) {
                Ok(Answer::Heartbeat { seq, state }) => {
                    let _ = news.send(Input::Link(link, LinkEvent::Answer { seq, state }).into()).await;
                    Ok(())
                }
                Ok(other) => Err(unexpected(&other)),
                Err(error) => Err(error),
            },
            // Nothing is due here: this only notices at once that the other side has closed it.
            said = listener.next(&mut asks_read) => Err(said.map_or_else(|error| error, |_| NetError::OutOfTurn("a message"))),
        };
        if let Err(error) = step {
            return error;
        }
    }
}

/// A secondary's side of a connection, until it breaks.
async fn serve(
    link: LinkId,
    descriptors: Vec<OwnedFd>,
    resuid: u64,
    mut unsent: Unsent<List>,
    news: &News,
) -> Result<Infallible, NetError> {
    let mut streams = descriptors.into_iter().map(|fd| TcpStream::from_std(StdTcpStream::from(fd)));
    let (Some(asks), Some(answers)) = (streams.next(), streams.next()) else { return Err(NetError::Closed) };
    let (mut asks, mut answers) = (asks?, answers?);
    send(&mut asks, &Answer::Resuid(resuid).encode(), NETWORK_LIMIT).await?;
    let mut reader = MessageReader::new(NETWORK_LIMIT);
    loop {
        tokio::select! {
            Some(message) = unsent.recv() => send(&mut answers, &message, NETWORK_LIMIT).await?,
            message = reader.next(&mut asks) => {
                let Heartbeat { seq, .. } = Heartbeat::decode(&message?)?;
                let _ = news.send(Input::Original(OriginalInput::Heartbeat { link, seq }).into()).await;
            }
        }
    }
}
