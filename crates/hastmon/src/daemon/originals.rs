//! Protocol 0, for nodes of hastmon 0.3: a primary's connections to its secondaries, a secondary's from its primary,
//! and a witness's polls and complaints. There is no lease. This file can be removed together with protocol 0.

use std::cell::Cell;
use std::collections::HashMap;
use std::convert::Infallible;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Address, Key, Resource};
use hastmon_core::daemon::{Input, WorkerId};
use hastmon_core::tenure::{OriginalAction, OriginalInput, SessionEvent, SessionId};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::frame::NETWORK_LIMIT;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::Request;
use hastmon_core::wire::session::{Answer, Heartbeat};
use rustix::net::{Shutdown, shutdown};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::News;
use super::links::Links;
use crate::net::{Dialer, MessageReader, NetError, ask, send};
use crate::outbox::{Refused, Unsent, outbox};
use crate::session::SessionError;
use crate::ways::Kept;

/// The maximum number of unsent messages to a peer. There is one per heartbeat, so a peer this far behind is lost
/// anyway.
const MAX_UNSENT: usize = 4;
/// The maximum number of complaints in flight per resource. There is one per remote, and a slow remote must not pile
/// them up.
const MAX_COMPLAINTS: usize = 64;

/// The connections of all resources.
#[derive(Debug)]
pub(super) struct Originals {
    news: mpsc::Sender<News>,
    of: HashMap<WorkerId, Sessions>,
}

impl Originals {
    pub(super) fn new(news: mpsc::Sender<News>) -> Self {
        Self { news, of: HashMap::new() }
    }

    /// The connections of a worker's resource.
    pub(super) fn of(&mut self, worker: WorkerId) -> &mut Sessions {
        let news = Teller { worker, news: self.news.clone() };
        self.of.entry(worker).or_insert_with(|| Sessions { news, open: HashMap::new(), complaints: Rc::default() })
    }

    /// Closes the connections of a worker that has exited.
    pub(super) fn forget(&mut self, worker: WorkerId) {
        self.of.remove(&worker);
    }
}

/// Sends the events of one resource's tasks to the main loop.
#[derive(Clone, Debug)]
struct Teller {
    worker: WorkerId,
    news: mpsc::Sender<News>,
}

impl Teller {
    /// Gives the worker copies of the connections to a secondary.
    async fn lend(&self, both: [&TcpStream; 2]) {
        if let [Ok(asks), Ok(answers)] = both.map(|stream| stream.as_fd().try_clone_to_owned()) {
            let _ = self.news.send(News::Lent(self.worker, [asks, answers])).await;
        }
    }

    async fn tell(&self, input: OriginalInput) {
        // The main loop ends only with the process.
        let _ = self.news.send(News::Input(Input::Original(self.worker, input))).await;
    }
}

/// The connections of one resource, a task for each.
#[derive(Debug)]
pub(super) struct Sessions {
    news: Teller,
    open: HashMap<SessionId, Kept>,
    /// Each complaint in flight holds a clone of this counter.
    complaints: Rc<()>,
}

impl Sessions {
    /// Executes a legacy action.
    pub(super) fn carry_out(&mut self, links: &Links, resource: &Resource, action: OriginalAction) {
        let caller = |address| Caller {
            dialer: links.dialer(&resource.called),
            address,
            resource: resource.name.clone(),
            key: resource.key.clone(),
            timeout: resource.timeout,
        };
        match action {
            OriginalAction::Connect(link, address) => self.connect(link, caller(address), resource.priority),
            OriginalAction::Disconnect(link) => _ = self.open.remove(&link),
            OriginalAction::SendHeartbeat { link, state, seq } => {
                let lost = || OriginalInput::Link(link, SessionEvent::Failed(SessionError::Behind.to_string()));
                self.say(link, Heartbeat { state, seq }.encode(), lost);
            }
            OriginalAction::AnswerHeartbeat { link, seq, state } => {
                let why = "it does not read the answers to its heartbeats";
                let lost = || OriginalInput::PrimaryLost { link, why: why.to_string() };
                self.say(link, Answer::Heartbeat { seq, state: Ok(state) }.encode(), lost);
            }
            OriginalAction::Poll(link, address) => {
                let caller = caller(address);
                self.keep(link, async move |_, _| OriginalInput::Polled {
                    link,
                    answer: caller.poll().await.map_err(|error| error.to_string()),
                });
            }
            OriginalAction::Complain(address) => self.complain(caller(address)),
        }
    }

    /// Serves a primary on the two connections that it has opened. `both` is `None` if one of them is gone.
    pub(super) fn serve(&mut self, link: SessionId, from: String, both: Option<[TcpStream; 2]>, resuid: u64) {
        self.keep(link, async move |unsent, news| {
            let Some(both) = both else {
                return OriginalInput::PrimaryLost { link, why: NetError::Closed.to_string() };
            };
            news.tell(OriginalInput::PrimaryConnected { link, from }).await;
            let Err(error) = serve(link, both, resuid, unsent, news).await;
            OriginalInput::PrimaryLost { link, why: error.to_string() }
        });
    }

    /// Makes a primary's two connections to a secondary.
    fn connect(&mut self, link: SessionId, caller: Caller, priority: i32) {
        self.keep(link, async move |unsent, news| {
            let event = match Box::pin(caller.shake_hands(priority)).await {
                Ok(Shaken::Connected(asks, answers)) => {
                    let mut lent = Lent { both: [asks, answers], news };

                    news.tell(OriginalInput::Link(link, SessionEvent::Up)).await;
                    SessionEvent::Failed(hold(link, &mut lent.both, unsent, news).await.to_string())
                }
                Ok(Shaken::Refused { message, priority }) => SessionEvent::Refused { message, priority },
                Ok(Shaken::Silent(error)) => SessionEvent::Silent(error.to_string()),
                Err(error) => SessionEvent::Failed(error.to_string()),
            };
            OriginalInput::Link(link, event)
        });
    }

    /// Starts the task of a connection, and reports its result.
    fn keep(&mut self, link: SessionId, work: impl AsyncFnOnce(Unsent<List>, &Teller) -> OriginalInput + 'static) {
        let ((outbox, unsent), news) = (outbox(MAX_UNSENT), self.news.clone());
        let task = tokio::task::spawn_local(async move { news.tell(work(unsent, &news).await).await });
        self.open.retain(|_, open| !open.is_over());
        self.open.insert(link, Kept::new(task, outbox));
    }

    fn say(&mut self, link: SessionId, message: List, lost: impl FnOnce() -> OriginalInput) {
        if self.open.get(&link).is_some_and(|open| open.outbox.put(message) == Err(Refused::Full)) {
            let lost = lost();
            self.keep(link, async move |_, _| lost);
        }
    }

    /// Sends a complaint to a remote. There is no reply.
    fn complain(&self, caller: Caller) {
        if Rc::strong_count(&self.complaints) > MAX_COMPLAINTS {
            return;
        }
        let counted = Rc::clone(&self.complaints);
        tokio::task::spawn_local(async move {
            if let Err(error) = caller.complain().await {
                log::warn!(target: &caller.resource, "cannot complain to {}: {error}", caller.address);
            }
            drop(counted);
        });
    }
}

/// Connections to a secondary of which the worker has copies (`worker/legacy.rs`), so that closing alone does not end
/// them.
struct Lent<'a> {
    both: [TcpStream; 2],
    news: &'a Teller,
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        // A daemon that exits leaves them to its worker.
        if !self.news.news.is_closed() {
            self.both.iter().for_each(|stream| _ = shutdown(stream, Shutdown::Both));
        }
    }
}

/// What one task needs to talk to a remote.
struct Caller {
    dialer: Dialer,
    address: Address,
    resource: String,
    key: Option<Key>,
    timeout: Duration,
}

/// The result of a handshake.
enum Shaken {
    /// The primary sends on the first connection and receives replies on the second.
    Connected(TcpStream, TcpStream),
    /// The remote accepted the connection but did not reply in time.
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

    /// Applies `timeout` to all of `work`, from the name lookup to the last reply.
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, NetError>>) -> Result<T, NetError> {
        tokio::time::timeout(self.timeout, work)
            .await
            .unwrap_or_else(|_| Err(self.dialer.late(&self.address, self.timeout)))
    }

    /// Performs both handshake steps, on two connections. The key is no longer needed afterwards, and is wiped.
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
            // Success is reported on the first connection, and a refusal on the second.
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
    link: SessionId,
    [asks, answers]: &mut [TcpStream; 2],
    mut unsent: Unsent<List>,
    news: &Teller,
) -> NetError {
    let mut reader = MessageReader::new(NETWORK_LIMIT);
    let mut listener = MessageReader::new(NETWORK_LIMIT);
    loop {
        let step = tokio::select! {
            Some(message) = unsent.recv() => {
                news.lend([asks, answers]).await;
                send(asks, &message, NETWORK_LIMIT).await
            }
            answer = reader.next(answers) => match answer.and_then(|list| Ok(Answer::decode(&list)?)) {
                Ok(Answer::Heartbeat { seq, state }) => {
                    news.tell(OriginalInput::Link(link, SessionEvent::Answer { seq, state })).await;
                    Ok(())
                }
                Ok(other) => Err(unexpected(&other)),
                Err(error) => Err(error),
            },
            // No message is expected here. This only detects at once that the peer has closed the connection.
            said = listener.next(asks) => Err(said.map_or_else(|error| error, |_| NetError::OutOfTurn("a message"))),
        };
        if let Err(error) = step {
            return error;
        }
    }
}

/// A secondary's side of a connection, until it breaks.
async fn serve(
    link: SessionId,
    [mut asks, mut answers]: [TcpStream; 2],
    resuid: u64,
    mut unsent: Unsent<List>,
    news: &Teller,
) -> Result<Infallible, NetError> {
    send(&mut asks, &Answer::Resuid(resuid).encode(), NETWORK_LIMIT).await?;
    let mut reader = MessageReader::new(NETWORK_LIMIT);
    loop {
        tokio::select! {
            Some(message) = unsent.recv() => send(&mut answers, &message, NETWORK_LIMIT).await?,
            message = reader.next(&mut asks) => {
                let Heartbeat { seq, .. } = Heartbeat::decode(&message?)?;
                news.tell(OriginalInput::Heartbeat { link, seq }).await;
            }
        }
    }
}
