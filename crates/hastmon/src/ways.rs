//! A link to another node over several network paths, one connection for each of its addresses. Sends every message
//! over all paths, and reconnects lost ones. [`Link`] decides which copy counts and which path is given up.
//!
//! A link to a node with one address, or with an earlier version, is a single session.

mod call;
mod joined;
mod kept;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{MAX_WAYS, Theirs};
use hastmon_core::link::{Link, MAX_UNHEARD};
use hastmon_core::ways::Report;
use hastmon_core::wire::nv::List;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use self::call::Calls;
pub(crate) use self::call::{Call, CallError};
pub(crate) use self::joined::Joined;
pub(crate) use self::kept::{Closing, Kept};
use crate::os::alarm::sleep_until;
use crate::os::clock;
use crate::outbox::{Outbox, Unsent, outbox};
use crate::session::{Session, SessionError};

/// The capacity of the path event queue. A path that finds it full waits.
const MAX_NEWS: usize = 16;
/// The maximum number of messages queued for a path: all that it must resend, and as many new ones. A path that is
/// further behind is dropped.
const MAX_UNSENT: usize = 2 * MAX_UNHEARD;
/// The delay before a lost path is reconnected. An exiting node has closed all paths by then, and is not mistaken for
/// one that has lost a network.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The limit of the doubling reconnect delay. A network that is down for weeks costs little, and is used soon after it
/// returns.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// How long a closing connection waits for the peer to read the last messages. A dead peer delays an exit by no more
/// than this.
const LINGER: Duration = Duration::from_millis(200);

/// An event received on a link.
#[derive(Debug)]
pub(crate) enum Heard {
    Message(List),
    /// A path of the link was lost or is back.
    Way(Report),
}

/// An established link.
#[derive(Debug)]
pub(crate) enum Line {
    One(Session),
    Several(Box<Bundle>),
}

impl Line {
    /// Receives the next event. Cancel safe.
    ///
    /// # Errors
    /// Fails if the link is lost.
    pub(crate) async fn recv(&mut self) -> Result<Heard, SessionError> {
        match self {
            Self::One(session) => session.recv().await.map(Heard::Message),
            Self::Several(bundle) => bundle.recv().await,
        }
    }

    /// Sends a message.
    ///
    /// # Errors
    /// Fails if the link is lost.
    pub(crate) async fn send(&mut self, message: &List) -> Result<(), SessionError> {
        match self {
            Self::One(session) => session.send(message).await,
            Self::Several(bundle) => bundle.send(message),
        }
    }

    /// Sends the queued messages and passes received events to `hear`. Returns the error when the link breaks, or
    /// `None` once the queue has ended and everything has been sent.
    pub(crate) async fn converse(
        mut self,
        mut unsent: Unsent<List>,
        mut hear: impl AsyncFnMut(Heard) -> Result<(), SessionError>,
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
                heard = self.recv() => match heard {
                    Ok(heard) => hear(heard).await,
                    Err(error) => Err(error),
                },
            };
            if let Err(error) = step {
                return Some(error);
            }
        }
    }

    /// On the server side: which secret the client has.
    pub(crate) const fn theirs(&self) -> Theirs {
        match self {
            Self::One(session) => session.theirs(),
            Self::Several(bundle) => bundle.theirs,
        }
    }

    /// Closes the link after all messages have been sent.
    pub(crate) async fn close(self) {
        match self {
            // Wait for the peer: its reply to a closed socket would reset the connection, and lose what it has not read
            // yet.
            Self::One(session) => _ = tokio::time::timeout(LINGER, session.close()).await,
            Self::Several(bundle) => bundle.close().await,
        }
    }
}

/// An event of a path, which is identified by its index.
pub(crate) enum News {
    /// The path is up. The boxed value is dropped together with it.
    Joined(usize, Session, Box<dyn Any>),
    /// The path could not be established.
    NotReached(usize, CallError),
    /// A message has arrived on a connection.
    Heard(usize, u64, List),
    /// A connection is gone.
    Lost(usize, u64, SessionError),
}

/// The sender through which the paths' tasks report their events.
pub(crate) type Door = mpsc::Sender<News>;

/// The paths of one multipath link.
pub(crate) struct Bundle {
    link: Link,
    ways: Vec<Way>,
    news: Door,
    inbox: mpsc::Receiver<News>,
    /// The tasks of the paths that are up.
    carriers: JoinSet<()>,
    /// Reconnects lost paths; `None` on the server side, which never does.
    call: Option<Rc<Calls>>,
    callers: JoinSet<()>,
    /// The last connection number that was assigned.
    last: u64,
    /// The path reports not yet delivered, at most one per path.
    reports: VecDeque<Report>,
    /// Which secret the client has.
    theirs: Theirs,
}

#[derive(Debug)]
struct Way {
    open: Option<Open>,
    /// The delay before the next reconnect.
    pause: Duration,
}

/// A connection.
#[derive(Debug)]
struct Open {
    number: u64,
    outbox: Outbox<List>,
    task: AbortHandle,
}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bundle").field("ways", &self.ways).finish_non_exhaustive()
    }
}

impl Bundle {
    fn new(call: Option<Rc<Calls>>, callers: JoinSet<()>, news: Door, inbox: mpsc::Receiver<News>) -> Self {
        let ways = (0..MAX_WAYS).map(|_| Way { open: None, pause: FIRST_PAUSE }).collect();
        let (link, carriers) = (Link::new(MAX_WAYS), JoinSet::new());
        Self {
            link,
            ways,
            news,
            inbox,
            carriers,
            call,
            callers,
            last: 0,
            reports: VecDeque::new(),
            theirs: Theirs::Same,
        }
    }

    /// Creates the server side, before any path is up. All paths arrive through the returned sender.
    pub(crate) fn answering() -> (Self, Door) {
        let (news, inbox) = mpsc::channel(MAX_NEWS);
        (Self::new(None, JoinSet::new(), news.clone(), inbox), news)
    }

    /// Waits for the first path.
    ///
    /// # Errors
    /// Fails if that path cannot be established.
    pub(crate) async fn first(mut self) -> Result<Line, CallError> {
        loop {
            match self.inbox.recv().await {
                Some(News::Joined(way, session, held)) => {
                    self.theirs = session.theirs();
                    self.join(way, session, held);
                    return Ok(Line::Several(Box::new(self)));
                }
                Some(News::NotReached(_, error)) => return Err(error),
                Some(News::Heard(..) | News::Lost(..)) => {}
                None => return Err(SessionError::Over.into()),
            }
        }
    }

    async fn recv(&mut self) -> Result<Heard, SessionError> {
        loop {
            if let Some(report) = self.reports.pop_front() {
                return Ok(Heard::Way(report));
            }
            if !self.link.is_up() {
                return Err(SessionError::Over);
            }
            let deadline = self.link.next_deadline();
            let news = tokio::select! {
                Some(news) = self.inbox.recv() => news,
                () = sleep_until(deadline) => {
                    self.give_up_late();
                    continue;
                }
            };
            if let Some(message) = self.take(news)? {
                return Ok(Heard::Message(message));
            }
        }
    }

    /// Handles a path event. Returns its message if it is the first copy.
    fn take(&mut self, news: News) -> Result<Option<List>, SessionError> {
        match news {
            News::Joined(way, session, held) => self.join(way, session, held),
            News::NotReached(way, error) => self.on_not_reached(way, &error),
            News::Heard(way, number, message) if self.is(way, number) => {
                let heard = self.link.hear(clock::now(), way, message);
                if let Some(receipt) = self.link.receipt() {
                    self.say(&receipt)?;
                }
                match heard {
                    Ok(message) => return Ok(message),
                    Err(fault) => self.lose(way, SessionError::Fault(fault))?,
                }
            }
            News::Lost(way, number, error) if self.is(way, number) => self.lose(way, error)?,
            News::Heard(..) | News::Lost(..) => {}
        }
        Ok(None)
    }

    /// Whether `number` is the path's current connection.
    fn is(&self, way: usize, number: u64) -> bool {
        let open = self.ways.get(way).and_then(|way| way.open.as_ref());
        open.is_some_and(|open| open.number == number)
    }

    fn join(&mut self, at: usize, session: Session, held: Box<dyn Any>) {
        let Some(way) = self.ways.get_mut(at) else { return };
        // An old connection that is still open here was lost by the peer.
        way.open.take().into_iter().for_each(|open| open.task.abort());
        self.last += 1;
        let number = self.last;
        let (outbox, unsent) = outbox(MAX_UNSENT);
        // The new queue has space for all of these messages.
        self.link.join(at).into_iter().for_each(|message| _ = outbox.put(message));
        while self.carriers.try_join_next().is_some() {}
        let task = self.carriers.spawn_local(carry(session, (at, number), unsent, self.news.clone(), held));
        *way = Way { open: Some(Open { number, outbox, task }), pause: FIRST_PAUSE };
        self.report(at, None);
    }

    /// Closes a path's connection at once. Its messages also travel over the other paths.
    fn lose(&mut self, at: usize, error: SessionError) -> Result<(), SessionError> {
        self.link.lose(at);
        let open = self.ways.get_mut(at).and_then(|way| way.open.take());
        open.into_iter().for_each(|open| open.task.abort());
        if !self.link.is_up() {
            return Err(error);
        }
        self.call_again(at);
        Ok(())
    }

    /// Drops the paths that have timed out. Another path has delivered what they have not, so the node is alive.
    fn give_up_late(&mut self) {
        while let Some(at) = self.link.late(clock::now()) {
            self.report(at, Some(SessionError::Late.to_string()));
            if self.lose(at, SessionError::Late).is_err() {
                return;
            }
        }
    }

    fn on_not_reached(&mut self, at: usize, error: &CallError) {
        // A refusal is not a path failure: the peer no longer knows the link, which is about to end.
        if !matches!(error, CallError::Session(SessionError::Refused(_))) {
            self.report(at, Some(error.of_one_way()));
        }
        self.call_again(at);
    }

    fn call_again(&mut self, at: usize) {
        let (Some(call), Some(way)) = (&self.call, self.ways.get_mut(at)) else { return };
        let pause = way.pause;
        way.pause = (pause * 2).min(LONGEST_PAUSE);
        while self.callers.try_join_next().is_some() {}
        let (call, news) = (Rc::clone(call), self.news.clone());
        self.callers.spawn_local(async move {
            tokio::time::sleep(pause).await;
            Calls::reach(call, at, true, news).await;
        });
    }

    fn report(&mut self, at: usize, lost: Option<String>) {
        let Some((call, address)) = self.call.as_ref().and_then(|call| Some((call, call.way(at)?))) else { return };
        let report = Report { node: call.node(), address: address.to_string(), lost };
        self.reports.retain(|old| old.address != report.address);
        self.reports.push_back(report);
    }

    fn send(&mut self, message: &List) -> Result<(), SessionError> {
        let message = self.link.say(message.clone()).map_err(|_| SessionError::Behind)?;
        self.say(&message)
    }

    /// Sends a message over every path that is up, and drops any path whose queue is full.
    fn say(&mut self, message: &List) -> Result<(), SessionError> {
        for at in 0..self.ways.len() {
            let outbox = self.ways.get(at).and_then(|way| way.open.as_ref()).map(|open| &open.outbox);
            if outbox.is_some_and(|outbox| outbox.put(message.clone()).is_err()) {
                self.lose(at, SessionError::Behind)?;
            }
        }
        Ok(())
    }

    async fn close(mut self) {
        self.callers.abort_all();
        self.inbox.close();
        self.ways.clear();
        while self.carriers.join_next().await.is_some() {}
    }
}

/// Runs one connection until it breaks or its queue ends.
async fn carry(session: Session, (way, number): (usize, u64), unsent: Unsent<List>, news: Door, _held: Box<dyn Any>) {
    let hear = async |heard| {
        if let Heard::Message(message) = heard {
            let _ = news.send(News::Heard(way, number, message)).await;
        }
        Ok(())
    };
    if let Some(error) = Line::One(session).converse(unsent, hear).await {
        let _ = news.send(News::Lost(way, number, error)).await;
    }
}
