//! Answers the requests of the other data nodes, in one thread for each stream.

use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};
use std::{io, thread};

use hastmon_part::store::channel::Stream;

use super::index::Entry;
use super::key::Key;
use super::replace::Replacement;
use super::send::Sender;
use super::shared::Shared;
use super::store::{Feed, PAGE, superseded};
use super::wire::{Hello, Link, Listed, Request};
use super::{compare, discard, lock, random, recover, restore};

pub(super) fn accept(streams: &Receiver<Stream>, shared: &Weak<Shared>) {
    for stream in streams {
        let Some(shared) = shared.upgrade() else { return };
        // Without a thread the stream ends, and the peer tries again.
        let _ = spawn(shared, stream.socket);
    }
}

pub(super) fn spawn(shared: Arc<Shared>, socket: UnixStream) -> io::Result<()> {
    let mut session = Session { shared, link: Link::new(socket)?, feed: random() };
    let work = move || {
        let mut sender = Sender::new(&session.shared, session.feed);
        if let Err(error) = session.run(&mut sender) {
            let _ = session.link.send(&Err::<(), _>(error.to_string()));
        }
        sender.close(&session.shared);
    };
    thread::Builder::new().spawn(work).map(drop)
}

struct Session {
    shared: Arc<Shared>,
    link: Link,
    feed: u64,
}

impl Session {
    /// Answers requests until the stream ends, or becomes a signal.
    fn run(&mut self, sender: &mut Sender) -> io::Result<()> {
        let (shared, mut replacement) = (&*self.shared, Replacement::default());
        loop {
            let Ok(request) = serde_json::from_slice(&self.link.line()?) else {
                return Err(io::Error::other("it does not know a request of this node. Upgrade the older node"));
            };
            match request {
                Request::Hello => self.link.reply(&self.hello()?)?,
                Request::ChangeSignal(feed) => {
                    let signal = self.link.socket.try_clone()?;
                    signal.set_nonblocking(true)?;
                    let mut store = shared.writer()?;
                    store.feeds.get_mut(&feed).ok_or_else(superseded)?.signal = Some(signal);
                    store.wake_standbys();
                    return Ok(());
                }
                Request::Names(cursor) => self.link.reply(&self.names(cursor.as_ref())?)?,
                Request::Moment(request) => sender.answer(shared, &mut self.link, request)?,
                Request::Compare { files, is_exact } => self.link.reply(&compare::answer(shared, &files, is_exact)?)?,
                Request::Add(groups) => restore::add(shared, &mut self.link, groups)?,
                Request::Stage(groups) => replacement.stage(shared, &mut self.link, groups)?,
                Request::Replace(moment) => {
                    std::mem::take(&mut replacement).install(shared, moment)?;
                    self.link.reply(&())?;
                }
                Request::Deletions(keys) => {
                    if let Some(feed) = shared.store().feeds.get_mut(&self.feed) {
                        feed.watched.extend(keys.iter().cloned());
                    }
                    self.link.reply(&recover::own_deletions(shared, &keys)?)?;
                }
                Request::Checksum { replaced, bytes } => {
                    self.link.reply(&recover::checksum(shared, &replaced, bytes)?)?
                }
                Request::Discard(listed) => self.link.reply(&discard::here(shared, &listed)?)?,
            }
        }
    }

    fn hello(&self) -> io::Result<Hello> {
        let mut store = self.shared.writer()?;
        store.feeds.insert(self.feed, Feed::default());
        let (roots, access) = (store.roots.0.iter(), store.access());
        Ok(Hello {
            record: store.record.clone(),
            feed: self.feed,
            files: store.index.files(),
            excludes: roots.clone().map(|root| (root.key.clone(), root.tree.options.excludes.clone())).collect(),
            sends_moments: true,
            seed: Some(lock(&self.shared.held).seed),
            lost: roots.map(|root| root.key.clone()).filter(|tree| access.is_lost(tree)).collect(),
        })
    }

    fn names(&self, cursor: Option<&Key>) -> io::Result<Vec<Listed>> {
        let store = self.shared.writer()?;
        let page = store.index.after(cursor, &Entry::has_version).take(PAGE);
        Ok(page.map(|(key, entry)| Listed::of(key, Some(entry))).collect())
    }
}
