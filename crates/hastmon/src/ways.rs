//! A link to another node over several connections, its ways: one to each address of that node. Carries messages over all of them, and calls
//! again what is lost. Which copy counts, and which way is given up, is decided by [`Link`].
//!
//! With a node that has one address, or is of an earlier version, a link is one session and nothing else.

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

/// News of the ways that wait in line; a way that finds it full waits.
const MAX_NEWS: usize = 16;
/// Messages that may wait for a way: all that it has to repeat, and as many new ones. One that is further behind is given up, not waited for.
const MAX_UNSENT: usize = 2 * MAX_UNHEARD;
/// A way that is lost is called again after this pause: a node that ends has closed all of them by then, and is not taken for one that has lost a network.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Each further pause is twice as long, up to this one: a network that is off for weeks costs little, and is soon used when it is back.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// A connection that is closed waits so long for the other side to read the last words. A node that is dead holds up an exit no longer.
const LINGER: Duration = Duration::from_millis(200);

/// What has come over a link.
#[derive(Debug)]
pub(crate) enum Heard {
    Message(List),
    /// One of its ways is lost, or back.
    Way(Report),
}

/// A link that is up.
#[derive(Debug)]
pub(crate) enum Line {
    One(Session),
    Several(Box<Bundle>),
}

impl Line {
    /// What comes next. Cancelling it loses nothing.
    ///
    /// # Errors
    /// The link is lost.
    pub(crate) async fn recv(&mut self) -> Result<Heard, SessionError> {
        match self {
            Self::One(session) => session.recv().await.map(Heard::Message),
            Self::Several(bundle) => bundle.recv().await,
        }
    }

    /// Says something.
    ///
    /// # Errors
    /// The link is lost.
    pub(crate) async fn send(&mut self, message: &List) -> Result<(), SessionError> {
        match self {
            Self::One(session) => session.send(message).await,
            Self::Several(bundle) => bundle.send(message),
        }
    }

    /// Says what waits, and has `hear` take what comes, until the link breaks: why. `None`: nothing more is to be said, and everything has left that was.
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

    /// Which secret the caller has, at the side that was called.
    pub(crate) const fn theirs(&self) -> Theirs {
        match self {
            Self::One(session) => session.theirs(),
            Self::Several(bundle) => bundle.theirs,
        }
    }

    /// Closes it when everything has left that was said.
    pub(crate) async fn close(self) {
        match self {
            // An answer to a closed socket resets the connection, and what the other side has not read by then is lost.
            Self::One(session) => _ = tokio::time::timeout(LINGER, session.close()).await,
            Self::Several(bundle) => bundle.close().await,
        }
    }
}

/// News of a way, by its number.
pub(crate) enum News {
    /// It is up. What stands beside it is dropped with it.
    Joined(usize, Session, Box<dyn Any>),
    /// It could not be had.
    NotReached(usize, CallError),
    /// Something has come over a connection.
    Heard(usize, u64, List),
    /// A connection is gone.
    Lost(usize, u64, SessionError),
}

/// Where the tasks of the ways tell their news.
pub(crate) type Door = mpsc::Sender<News>;

/// Several ways of one link.
pub(crate) struct Bundle {
    link: Link,
    ways: Vec<Way>,
    news: Door,
    inbox: mpsc::Receiver<News>,
    /// The tasks of those that are up.
    carriers: JoinSet<()>,
    /// How those are called that are lost; nobody does at the side that was called.
    call: Option<Rc<Calls>>,
    callers: JoinSet<()>,
    /// Names the connections.
    last: u64,
    /// What has not been told yet: one for each way at most.
    reports: VecDeque<Report>,
    /// Which secret the caller has.
    theirs: Theirs,
}

#[derive(Debug)]
struct Way {
    open: Option<Open>,
    /// Before it is called again.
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

    /// The side that is called, before any way is up. All of them come in by the door.
    pub(crate) fn answering() -> (Self, Door) {
        let (news, inbox) = mpsc::channel(MAX_NEWS);
        (Self::new(None, JoinSet::new(), news.clone(), inbox), news)
    }

    /// Waits for the first way.
    ///
    /// # Errors
    /// It comes to nothing.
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

    /// The message in it, if it is the first copy.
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

    /// Whether that connection is the present one of the way.
    fn is(&self, way: usize, number: u64) -> bool {
        let open = self.ways.get(way).and_then(|way| way.open.as_ref());
        open.is_some_and(|open| open.number == number)
    }

    fn join(&mut self, at: usize, session: Session, held: Box<dyn Any>) {
        let Some(way) = self.ways.get_mut(at) else { return };
        // The other side has lost it, and this one has not noticed.
        way.open.take().into_iter().for_each(|open| open.task.abort());
        self.last += 1;
        let number = self.last;
        let (outbox, unsent) = outbox(MAX_UNSENT);
        // There is room for all of it.
        self.link.join(at).into_iter().for_each(|message| _ = outbox.put(message));
        while self.carriers.try_join_next().is_some() {}
        let task = self.carriers.spawn_local(carry(session, (at, number), unsent, self.news.clone(), held));
        *way = Way { open: Some(Open { number, outbox, task }), pause: FIRST_PAUSE };
        self.report(at, None);
    }

    /// Its connection is closed at once: what was to be said over it is said over the others.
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

    /// Another one has brought what these have not, so the node is there.
    fn give_up_late(&mut self) {
        while let Some(at) = self.link.late(clock::now()) {
            self.report(at, Some(SessionError::Late.to_string()));
            if self.lose(at, SessionError::Late).is_err() {
                return;
            }
        }
    }

    fn on_not_reached(&mut self, at: usize, error: &CallError) {
        // The other side does not know the link any more: it is about to end.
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

    /// Over every way that is up. One that does not take it is given up.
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

/// Carries messages over one connection, until it breaks or nothing more is to be said over it.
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
