//! Protocol 0, for nodes of hastmon 0.3: a primary's connections to its secondaries, a secondary's from its primary,
//! and a witness's polls and complaints. There is no lease. This file can be removed together with protocol 0.

use std::cell::Cell;
use std::collections::HashMap;
use std::convert::Infallible;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Address, Key, Resource};
use hastmon_core::node::{Input, WorkerId};
use hastmon_core::role::{LegacyAction, LegacyInput, SessionEvent, SessionId};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::frame::NETWORK_LIMIT;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::Request;
use hastmon_core::wire::v0_session::{Heartbeat, LegacyReply};
use hastmon_host::net::multipath::LinkTask;
use hastmon_host::net::outbox::{OutboxError, OutboxReceiver, outbox};
use hastmon_host::net::secure::SessionError;
use hastmon_host::net::{Dialer, MessageReader, NetError, send, send_request};
use hastmon_host::os::task::spawn_local;
use rustix::net::{Shutdown, shutdown};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::LoopEvent;
use super::outbound::OutboundConnections;

/// The maximum number of unsent messages to a peer. There is one per heartbeat, so a peer this far behind is lost
/// anyway.
const MAX_UNSENT: usize = 4;
/// The maximum number of complaints in flight per resource. There is one per remote, and a slow remote must not pile
/// them up.
const MAX_COMPLAINTS: usize = 64;

/// The connections of all resources.
#[derive(Debug)]
pub(super) struct LegacyConnections {
    to_loop: mpsc::Sender<LoopEvent>,
    of: HashMap<WorkerId, LegacySessions>,
}

impl LegacyConnections {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>) -> Self {
        Self { to_loop, of: HashMap::new() }
    }

    /// The connections of a worker's resource.
    pub(super) fn of(&mut self, worker: WorkerId) -> &mut LegacySessions {
        let to_loop = LegacyReporter { worker, to_loop: self.to_loop.clone() };
        self.of.entry(worker).or_insert_with(|| LegacySessions {
            reporter: to_loop,
            open: HashMap::new(),
            complaints: Rc::default(),
        })
    }

    /// Closes the connections of a worker that has exited.
    pub(super) fn forget(&mut self, worker: WorkerId) {
        self.of.remove(&worker);
    }
}

/// Sends the events of one resource's tasks to the main loop.
#[derive(Clone, Debug)]
struct LegacyReporter {
    worker: WorkerId,
    to_loop: mpsc::Sender<LoopEvent>,
}

impl LegacyReporter {
    /// Gives the worker copies of the connections to a secondary.
    async fn lend(&self, both: [&TcpStream; 2]) {
        if let [Ok(asks), Ok(answers)] = both.map(|stream| stream.as_fd().try_clone_to_owned()) {
            let _ = self.to_loop.send(LoopEvent::LegacySockets(self.worker, [asks, answers])).await;
        }
    }

    async fn report(&self, input: LegacyInput) {
        // The main loop ends only with the process.
        let _ = self.to_loop.send(LoopEvent::Input(Input::Legacy(self.worker, input))).await;
    }
}

/// The connections of one resource, a task for each.
#[derive(Debug)]
pub(super) struct LegacySessions {
    reporter: LegacyReporter,
    open: HashMap<SessionId, LinkTask>,
    /// Each complaint in flight holds a clone of this counter.
    complaints: Rc<()>,
}

impl LegacySessions {
    /// Executes a legacy action.
    pub(super) fn execute(&mut self, links: &OutboundConnections, resource: &Resource, action: LegacyAction) {
        let client = |address| LegacyClient {
            dialer: links.dialer(&resource.own_addresses),
            address,
            resource: resource.name.clone(),
            key: resource.key.clone(),
            timeout: resource.timeout,
        };
        match action {
            LegacyAction::Connect(link, address) => self.connect(link, client(address), resource.priority),
            LegacyAction::Disconnect(link) => _ = self.open.remove(&link),
            LegacyAction::SendHeartbeat { link, state, seq } => {
                let lost = || LegacyInput::Link(link, SessionEvent::Failed(SessionError::Behind.to_string()));
                self.send(link, Heartbeat { state, seq }.encode(), lost);
            }
            LegacyAction::AnswerHeartbeat { link, seq, state } => {
                let why = "it does not read the answers to its heartbeats";
                let lost = || LegacyInput::PrimaryLost { link, why: why.to_string() };
                self.send(link, LegacyReply::Heartbeat { seq, state: Ok(state) }.encode(), lost);
            }
            LegacyAction::Poll(link, address) => {
                let client = client(address);
                self.spawn(link, async move |_, _| LegacyInput::Polled {
                    link,
                    answer: client.poll().await.map_err(|error| error.to_string()),
                });
            }
            LegacyAction::Complain(address) => self.complain(client(address)),
        }
    }

    /// Serves a primary on the two connections that it has opened. `both` is `None` if one of them is gone.
    pub(super) fn serve(&mut self, link: SessionId, from: String, both: Option<[TcpStream; 2]>, resuid: u64) {
        self.spawn(link, async move |unsent, to_loop| {
            let Some(both) = both else {
                return LegacyInput::PrimaryLost { link, why: NetError::Closed.to_string() };
            };
            to_loop.report(LegacyInput::PrimaryConnected { link, from }).await;
            let Err(error) = serve(link, both, resuid, unsent, to_loop).await;
            LegacyInput::PrimaryLost { link, why: error.to_string() }
        });
    }

    /// Makes a primary's two connections to a secondary.
    fn connect(&mut self, link: SessionId, client: LegacyClient, priority: i32) {
        self.spawn(link, async move |unsent, to_loop| {
            let event = match Box::pin(client.handshake(priority)).await {
                Ok(HandshakeResult::Connected(asks, answers)) => {
                    let mut lent = SharedSockets { both: [asks, answers], reporter: to_loop };

                    to_loop.report(LegacyInput::Link(link, SessionEvent::Up)).await;
                    SessionEvent::Failed(run_primary_side(link, &mut lent.both, unsent, to_loop).await.to_string())
                }
                Ok(HandshakeResult::Refused { message, priority }) => SessionEvent::Refused { message, priority },
                Ok(HandshakeResult::Silent(error)) => SessionEvent::HandshakeTimeout(error.to_string()),
                Err(error) => SessionEvent::Failed(error.to_string()),
            };
            LegacyInput::Link(link, event)
        });
    }

    /// Starts the task of a connection, and reports its result.
    fn spawn(
        &mut self,
        link: SessionId,
        work: impl AsyncFnOnce(OutboxReceiver<List>, &LegacyReporter) -> LegacyInput + 'static,
    ) {
        let ((outbox, unsent), to_loop) = (outbox(MAX_UNSENT), self.reporter.clone());
        let task = spawn_local(async move { to_loop.report(work(unsent, &to_loop).await).await });
        self.open.retain(|_, open| !open.is_finished());
        self.open.insert(link, LinkTask::new(task, outbox));
    }

    fn send(&mut self, link: SessionId, message: List, lost: impl FnOnce() -> LegacyInput) {
        if self.open.get(&link).is_some_and(|open| open.outbox.put(message) == Err(OutboxError::Full)) {
            let lost = lost();
            self.spawn(link, async move |_, _| lost);
        }
    }

    /// Sends a complaint to a remote. There is no reply.
    fn complain(&self, client: LegacyClient) {
        if Rc::strong_count(&self.complaints) > MAX_COMPLAINTS {
            return;
        }
        let counted = Rc::clone(&self.complaints);
        spawn_local(async move {
            if let Err(error) = client.complain().await {
                log::warn!(target: &client.resource, "cannot complain to {}: {error}", client.address);
            }
            drop(counted);
        });
    }
}

/// Connections to a secondary of which the worker has copies (`worker/legacy.rs`), so that closing alone does not end
/// them.
struct SharedSockets<'a> {
    both: [TcpStream; 2],
    reporter: &'a LegacyReporter,
}

impl Drop for SharedSockets<'_> {
    fn drop(&mut self) {
        // A daemon that exits leaves them to its worker.
        if !self.reporter.to_loop.is_closed() {
            self.both.iter().for_each(|stream| _ = shutdown(stream, Shutdown::Both));
        }
    }
}

/// What one task needs to talk to a remote.
struct LegacyClient {
    dialer: Dialer,
    address: Address,
    resource: String,
    key: Option<Key>,
    timeout: Duration,
}

/// The result of a handshake.
enum HandshakeResult {
    /// The primary sends on the first connection and receives replies on the second.
    Connected(TcpStream, TcpStream),
    /// The remote accepted the connection but did not reply in time.
    Silent(NetError),
    Refused {
        message: String,
        priority: Option<i32>,
    },
}

impl LegacyClient {
    async fn ask(&self, request: Request) -> Result<TcpStream, NetError> {
        send_request(&self.dialer, &self.address, self.key.as_ref(), &request).await
    }

    /// Applies `timeout` to all of `work`, from the name lookup to the last reply.
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, NetError>>) -> Result<T, NetError> {
        tokio::time::timeout(self.timeout, work)
            .await
            .unwrap_or_else(|_| Err(self.dialer.timeout_error(&self.address, self.timeout)))
    }

    /// Performs both handshake steps, on two connections. The key is no longer needed afterwards, and is wiped.
    async fn handshake(self, priority: i32) -> Result<HandshakeResult, NetError> {
        let connected = Cell::new(false);
        let result = self.in_time(async {
            let resource = self.resource.clone();
            let mut asks = self.ask(Request::Handshake { resource: resource.clone(), priority }).await?;
            connected.set(true);
            let token = match receive_answer(&mut asks).await? {
                LegacyReply::Token(token) => token,
                LegacyReply::Refused { errmsg: message, priority } => {
                    return Ok(HandshakeResult::Refused { message, priority });
                }
                other => return Err(unexpected(&other)),
            };
            let mut answers = self.ask(Request::HandshakeToken { resource, token, resuid: 0 }).await?;
            // Success is reported on the first connection, and a refusal on the second.
            let answer = tokio::select! {
                answer = receive_answer(&mut asks) => answer?,
                answer = receive_answer(&mut answers) => answer?,
            };
            match answer {
                LegacyReply::Resuid(_) => Ok(HandshakeResult::Connected(asks, answers)),
                LegacyReply::Refused { errmsg: message, priority } => {
                    Ok(HandshakeResult::Refused { message, priority })
                }
                other => Err(unexpected(&other)),
            }
        });
        match result.await {
            Err(error @ NetError::Timeout(_)) if connected.get() => Ok(HandshakeResult::Silent(error)),
            result => result,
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

async fn receive_answer(stream: &mut TcpStream) -> Result<LegacyReply, NetError> {
    Ok(LegacyReply::decode(&MessageReader::new(NETWORK_LIMIT).next(stream).await?)?)
}

fn unexpected(answer: &LegacyReply) -> NetError {
    NetError::Unexpected(match answer {
        LegacyReply::Token(_) => "a token",
        LegacyReply::Resuid(_) => "the end of a handshake",
        LegacyReply::Heartbeat { .. } => "the answer to a heartbeat",
        LegacyReply::Refused { .. } => "a refusal",
    })
}

/// A primary's side of a connection that is up, until it breaks.
async fn run_primary_side(
    link: SessionId,
    [asks, answers]: &mut [TcpStream; 2],
    mut unsent: OutboxReceiver<List>,
    to_loop: &LegacyReporter,
) -> NetError {
    let mut reader = MessageReader::new(NETWORK_LIMIT);
    let mut listener = MessageReader::new(NETWORK_LIMIT);
    loop {
        let step = tokio::select! {
            Some(message) = unsent.recv() => {
                to_loop.lend([asks, answers]).await;
                send(asks, &message, NETWORK_LIMIT).await
            }
            answer = reader.next(answers) => match answer.and_then(|list| Ok(LegacyReply::decode(&list)?)) {
                Ok(LegacyReply::Heartbeat { seq, state }) => {
                    to_loop.report(LegacyInput::Link(link, SessionEvent::LegacyReply { seq, state })).await;
                    Ok(())
                }
                Ok(other) => Err(unexpected(&other)),
                Err(error) => Err(error),
            },
            // No message is expected here. This only detects at once that the peer has closed the connection.
            received = listener.next(asks) => Err(received.map_or_else(|error| error, |_| NetError::Unexpected("a message"))),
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
    mut unsent: OutboxReceiver<List>,
    to_loop: &LegacyReporter,
) -> Result<Infallible, NetError> {
    send(&mut asks, &LegacyReply::Resuid(resuid).encode(), NETWORK_LIMIT).await?;
    let mut reader = MessageReader::new(NETWORK_LIMIT);
    loop {
        tokio::select! {
            Some(message) = unsent.recv() => send(&mut answers, &message, NETWORK_LIMIT).await?,
            message = reader.next(&mut asks) => {
                let Heartbeat { seq, .. } = Heartbeat::decode(&message?)?;
                to_loop.report(LegacyInput::Heartbeat { link, seq }).await;
            }
        }
    }
}
