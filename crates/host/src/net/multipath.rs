//! A link to another node over several network paths, one connection for each of its addresses. Sends every message
//! over all paths, and reconnects lost ones. The core decides which copy counts and which path is given up.
//!
//! A link to a node with one address is a single session.

mod dial;
mod join;
mod task;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{MAX_NODE_ADDRESSES, SecretMatch};
use hastmon_core::io::path_health::PathReport;
use hastmon_core::transport::multipath::{MAX_UNACKED, MultipathLink};
use hastmon_core::wire::nv::List;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use self::dial::MultipathDialer;
pub use self::dial::{DialError, DialRequest};
pub use self::join::MultipathAcceptor;
pub use self::task::{ClosingLinks, LinkTask};
use crate::net::outbox::{Outbox, OutboxReceiver, outbox};
use crate::net::secure::{Session, SessionError};
use crate::os::alarm::sleep_until;
use crate::os::clock;

/// The capacity of the path event queue. A path that finds it full waits.
const EVENT_QUEUE_SIZE: usize = 16;
/// The maximum number of messages queued for a path: all that it must resend, and as many new ones. A path that is
/// further behind is dropped.
const MAX_UNSENT: usize = 2 * MAX_UNACKED;
/// The delay before a lost path is reconnected. An exiting node has closed all paths by then, and is not mistaken for
/// one that has lost a network.
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// The limit of the doubling reconnect delay. A network that is down for weeks costs little, and is used soon after it
/// returns.
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// How long a closing connection waits for the peer to read the last messages. A dead peer delays an exit by no more
/// than this.
const LINGER: Duration = Duration::from_millis(200);

/// An event received on a link.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum LinkEvent {
    Message(List),
    /// A path of the link was lost or is back.
    NetPath(PathReport),
}

/// An established link.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum PeerLink {
    Single(Session),
    Multipath(Box<PathSet>),
}

impl PeerLink {
    /// Receives the next event. Cancel safe.
    ///
    /// # Errors
    /// Fails if the link is lost.
    pub async fn recv(&mut self) -> Result<LinkEvent, SessionError> {
        match self {
            Self::Single(session) => session.recv().await.map(LinkEvent::Message),
            Self::Multipath(bundle) => bundle.recv().await,
        }
    }

    /// Sends a message.
    ///
    /// # Errors
    /// Fails if the link is lost.
    pub async fn send(&mut self, message: &List) -> Result<(), SessionError> {
        match self {
            Self::Single(session) => session.send(message).await,
            Self::Multipath(bundle) => bundle.send(message),
        }
    }

    /// Sends the queued messages and passes received events to `on_receive`. Returns the error when the link breaks, or
    /// `None` once the queue has ended and everything has been sent.
    pub async fn run(
        mut self,
        mut unsent: OutboxReceiver<List>,
        mut on_receive: impl AsyncFnMut(LinkEvent) -> Result<(), SessionError>,
    ) -> Option<SessionError> {
        loop {
            let step = tokio::select! {
                message = unsent.recv() => match message {
                    Some(message) => self.send(&message).await,
                    None => {
                        self.close().await;
                        return None;
                    }
                },
                received = self.recv() => match received {
                    Ok(received) => on_receive(received).await,
                    Err(error) => Err(error),
                },
            };
            if let Err(error) = step {
                return Some(error);
            }
        }
    }

    /// On the server side: which secret the client has.
    pub const fn theirs(&self) -> SecretMatch {
        match self {
            Self::Single(session) => session.theirs(),
            Self::Multipath(bundle) => bundle.theirs,
        }
    }

    /// Closes the link after all messages have been sent.
    pub async fn close(self) {
        match self {
            // Wait for the peer: its reply to a closed socket would reset the connection, and lose what it has not read
            // yet.
            Self::Single(session) => _ = tokio::time::timeout(LINGER, session.close()).await,
            Self::Multipath(bundle) => bundle.close().await,
        }
    }
}

/// An event of a path, which is identified by its index.
pub(crate) enum PathEvent {
    /// The path is up. The boxed value is dropped together with it.
    Joined(usize, Session, Box<dyn Any>),
    /// The path could not be established.
    NotReached(usize, DialError),
    /// A message has arrived on a connection.
    Received(usize, u64, List),
    /// A connection is gone.
    Lost(usize, u64, SessionError),
}

/// The sender through which the paths' tasks report their events.
pub(crate) type PathEventSender = mpsc::Sender<PathEvent>;

/// The paths of one multipath link.
pub struct PathSet {
    link: MultipathLink,
    paths: Vec<NetPath>,
    events: PathEventSender,
    inbox: mpsc::Receiver<PathEvent>,
    /// The tasks of the paths that are up.
    path_tasks: JoinSet<()>,
    /// Reconnects lost paths; `None` on the server side, which never does.
    dialer: Option<Rc<MultipathDialer>>,
    dial_tasks: JoinSet<()>,
    /// The last connection number that was assigned.
    last_number: u64,
    /// The path reports not yet delivered, at most one per path.
    reports: VecDeque<PathReport>,
    /// Which secret the client has.
    theirs: SecretMatch,
}

#[derive(Debug)]
struct NetPath {
    open: Option<PathConnection>,
    /// The delay before the next reconnect.
    reconnect_delay: Duration,
}

/// A connection.
#[derive(Debug)]
struct PathConnection {
    number: u64,
    outbox: Outbox<List>,
    task: AbortHandle,
}

impl fmt::Debug for PathSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bundle").field("ways", &self.paths).finish_non_exhaustive()
    }
}

impl PathSet {
    fn new(
        dialer: Option<Rc<MultipathDialer>>,
        dial_tasks: JoinSet<()>,
        events: PathEventSender,
        inbox: mpsc::Receiver<PathEvent>,
    ) -> Self {
        let paths =
            (0..MAX_NODE_ADDRESSES).map(|_| NetPath { open: None, reconnect_delay: MIN_RECONNECT_DELAY }).collect();
        let (link, path_tasks) = (MultipathLink::new(MAX_NODE_ADDRESSES), JoinSet::new());
        Self {
            link,
            paths,
            events,
            inbox,
            path_tasks,
            dialer,
            dial_tasks,
            last_number: 0,
            reports: VecDeque::new(),
            theirs: SecretMatch::Same,
        }
    }

    /// Creates the server side, before any path is up. All paths arrive through the returned sender.
    pub(crate) fn answering() -> (Self, PathEventSender) {
        let (events, inbox) = mpsc::channel(EVENT_QUEUE_SIZE);
        (Self::new(None, JoinSet::new(), events.clone(), inbox), events)
    }

    /// Waits for the first path.
    ///
    /// # Errors
    /// Fails if that path cannot be established.
    pub async fn first(mut self) -> Result<PeerLink, DialError> {
        loop {
            match self.inbox.recv().await {
                Some(PathEvent::Joined(path, session, held)) => {
                    self.theirs = session.theirs();
                    self.join(path, session, held);
                    return Ok(PeerLink::Multipath(Box::new(self)));
                }
                Some(PathEvent::NotReached(_, error)) => return Err(error),
                Some(PathEvent::Received(..) | PathEvent::Lost(..)) => {}
                None => return Err(SessionError::Ended.into()),
            }
        }
    }

    async fn recv(&mut self) -> Result<LinkEvent, SessionError> {
        loop {
            if let Some(report) = self.reports.pop_front() {
                return Ok(LinkEvent::NetPath(report));
            }
            if !self.link.is_up() {
                return Err(SessionError::Ended);
            }
            let deadline = self.link.next_deadline();
            let event = tokio::select! {
                Some(event) = self.inbox.recv() => event,
                () = sleep_until(deadline) => {
                    self.give_up_late();
                    continue;
                }
            };
            if let Some(message) = self.on_event(event)? {
                return Ok(LinkEvent::Message(message));
            }
        }
    }

    /// Handles a path event. Returns its message if it is the first copy.
    fn on_event(&mut self, event: PathEvent) -> Result<Option<List>, SessionError> {
        match event {
            PathEvent::Joined(path, session, held) => self.join(path, session, held),
            PathEvent::NotReached(path, error) => self.on_not_reached(path, &error),
            PathEvent::Received(path, number, message) if self.is_current(path, number) => {
                let received = self.link.receive(clock::now(), path, message);
                if let Some(receipt) = self.link.take_ack() {
                    self.send_on_all(&receipt)?;
                }
                match received {
                    Ok(message) => return Ok(message),
                    Err(fault) => self.lose(path, SessionError::Fault(fault))?,
                }
            }
            PathEvent::Lost(path, number, error) if self.is_current(path, number) => self.lose(path, error)?,
            PathEvent::Received(..) | PathEvent::Lost(..) => {}
        }
        Ok(None)
    }

    /// Whether `number` is the path's current connection.
    fn is_current(&self, path: usize, number: u64) -> bool {
        let open = self.paths.get(path).and_then(|path| path.open.as_ref());
        open.is_some_and(|open| open.number == number)
    }

    fn join(&mut self, at: usize, session: Session, held: Box<dyn Any>) {
        let Some(path) = self.paths.get_mut(at) else { return };
        // An old connection that is still open here was lost by the peer.
        path.open.take().into_iter().for_each(|open| open.task.abort());
        self.last_number += 1;
        let number = self.last_number;
        let (outbox, unsent) = outbox(MAX_UNSENT);
        // The new queue has space for all of these messages.
        self.link.add_path(at).into_iter().for_each(|message| _ = outbox.put(message));
        while self.path_tasks.try_join_next().is_some() {}
        let task = self.path_tasks.spawn_local(run_path(session, (at, number), unsent, self.events.clone(), held));
        *path = NetPath { open: Some(PathConnection { number, outbox, task }), reconnect_delay: MIN_RECONNECT_DELAY };
        self.report(at, None);
    }

    /// Closes a path's connection at once. Its messages also travel over the other paths.
    fn lose(&mut self, at: usize, error: SessionError) -> Result<(), SessionError> {
        self.link.remove_path(at);
        let open = self.paths.get_mut(at).and_then(|path| path.open.take());
        open.into_iter().for_each(|open| open.task.abort());
        if !self.link.is_up() {
            return Err(error);
        }
        self.reconnect(at);
        Ok(())
    }

    /// Drops the paths that have timed out. Another path has delivered what they have not, so the node is alive.
    fn give_up_late(&mut self) {
        while let Some(at) = self.link.lagging_path(clock::now()) {
            self.report(at, Some(SessionError::PathTimeout.to_string()));
            if self.lose(at, SessionError::PathTimeout).is_err() {
                return;
            }
        }
    }

    fn on_not_reached(&mut self, at: usize, error: &DialError) {
        // A refusal is not a path failure: the peer no longer knows the link, which is about to end.
        if !matches!(error, DialError::Session(SessionError::Refused(_))) {
            self.report(at, Some(error.describe_for_path()));
        }
        self.reconnect(at);
    }

    fn reconnect(&mut self, at: usize) {
        let (Some(dialer), Some(path)) = (&self.dialer, self.paths.get_mut(at)) else { return };
        let pause = path.reconnect_delay;
        path.reconnect_delay = (pause * 2).min(MAX_RECONNECT_DELAY);
        while self.dial_tasks.try_join_next().is_some() {}
        let (dialer, events) = (Rc::clone(dialer), self.events.clone());
        self.dial_tasks.spawn_local(async move {
            tokio::time::sleep(pause).await;
            MultipathDialer::reach(dialer, at, true, events).await;
        });
    }

    fn report(&mut self, at: usize, lost: Option<String>) {
        let Some((dialer, address)) = self.dialer.as_ref().and_then(|dialer| Some((dialer, dialer.path_address(at)?)))
        else {
            return;
        };
        let report = PathReport { node: dialer.node(), address: address.to_string(), lost };
        self.reports.retain(|old| old.address != report.address);
        self.reports.push_back(report);
    }

    fn send(&mut self, message: &List) -> Result<(), SessionError> {
        let message = self.link.send(message.clone()).map_err(|_| SessionError::Behind)?;
        self.send_on_all(&message)
    }

    /// Sends a message over every path that is up, and drops any path whose queue is full.
    fn send_on_all(&mut self, message: &List) -> Result<(), SessionError> {
        for at in 0..self.paths.len() {
            let outbox = self.paths.get(at).and_then(|path| path.open.as_ref()).map(|open| &open.outbox);
            if outbox.is_some_and(|outbox| outbox.put(message.clone()).is_err()) {
                self.lose(at, SessionError::Behind)?;
            }
        }
        Ok(())
    }

    async fn close(mut self) {
        self.dial_tasks.abort_all();
        self.inbox.close();
        self.paths.clear();
        while self.path_tasks.join_next().await.is_some() {}
    }
}

/// Runs one connection until it breaks or its queue ends.
async fn run_path(
    session: Session,
    (path, number): (usize, u64),
    unsent: OutboxReceiver<List>,
    events: PathEventSender,
    _held: Box<dyn Any>,
) {
    let on_receive = async |received| {
        if let LinkEvent::Message(message) = received {
            let _ = events.send(PathEvent::Received(path, number, message)).await;
        }
        Ok(())
    };
    if let Some(error) = PeerLink::Single(session).run(unsent, on_receive).await {
        let _ = events.send(PathEvent::Lost(path, number, error)).await;
    }
}
