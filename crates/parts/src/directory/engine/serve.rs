//! Answers the requests of the other data nodes, in one thread for each stream.

use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, MutexGuard, Weak};
use std::thread;

use super::index::{Entry, Kind, Version};
use super::key::Key;
use super::source::Source;
use super::store::{Feed, PAGE, Shared, Store};
use super::wire::{Changes, Hello, Link, Listed, Request};
use super::{compare, lock, random, recover, rsync};
use crate::channel::Stream;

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
        if let Err(error) = session.run() {
            let _ = session.link.send(&Err::<(), _>(error.to_string()));
        }
        session.shared.store().feeds.remove(&session.feed);
    };
    thread::Builder::new().spawn(work).map(drop)
}

fn is_published(entry: &Entry) -> bool {
    entry.version != Version::default()
}

fn listed(key: Key, entry: Option<Entry>) -> Listed {
    Listed(key, entry.filter(is_published).map(|it| it.version), entry.is_some_and(|it| it.kind == Kind::Directory))
}

fn superseded() -> io::Error {
    io::Error::other("its role has changed")
}

struct Session {
    shared: Arc<Shared>,
    link: Link,
    feed: u64,
}

impl Session {
    fn writer(&self) -> io::Result<MutexGuard<'_, Store>> {
        match self.shared.store() {
            store if !store.record.is_writer => Err(superseded()),
            store if !store.is_ready => Err(io::Error::other("its directories are not ready: see its status")),
            store => Ok(store),
        }
    }

    fn run(&mut self) -> io::Result<()> {
        loop {
            match serde_json::from_slice(&self.link.line()?)? {
                Request::Hello => self.link.reply(&self.hello()?)?,
                Request::Changes => self.link.reply(&self.changes()?)?,
                Request::List(cursor) => self.link.reply(&self.list(cursor.as_ref())?)?,
                Request::Bell(feed) => {
                    let bell = self.link.socket.try_clone()?;
                    bell.set_nonblocking(true)?;
                    let mut store = self.writer()?;
                    store.feeds.get_mut(&feed).ok_or_else(superseded)?.bell = Some(bell);
                    store.ring();
                    return Ok(());
                }
                Request::Fetch { source, lane, asks } => {
                    let store = Some(self.writer()?).filter(|it| it.record.source == source).ok_or_else(superseded)?;
                    let entries: Vec<_> =
                        asks.iter().map(|ask| store.index.get(&ask.key).filter(is_published)).collect();
                    drop(store);
                    Source::new(&self.shared, lane).send(&mut self.link, &asks, &entries)?;
                }
                Request::Rsync { ticket, is_sparse } => {
                    let file = lock(&self.shared.offers).remove(&ticket).ok_or(ErrorKind::NotFound)?;
                    return rsync::send(&mut self.link, &file, is_sparse);
                }
                Request::Compare { files, is_exact } => {
                    self.link.reply(&compare::answer(&self.shared, &files, is_exact)?)?
                }
                Request::Put(key, meta, body) => {
                    drop(self.writer()?);
                    recover::accept(&self.shared, &mut self.link, &key, meta, &body)?;
                }
                Request::Verify { .. } => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }

    fn hello(&self) -> io::Result<Hello> {
        let mut store = self.writer()?;
        store.feeds.insert(self.feed, Feed::default());
        let excludes =
            store.roots.0.iter().map(|root| (root.key.clone(), root.tree.options.excludes.clone())).collect();
        Ok(Hello { record: store.record.clone(), feed: self.feed, files: store.index.files(), excludes })
    }

    fn changes(&self) -> io::Result<Changes> {
        let mut store = self.writer()?;
        let feed = store.feeds.get_mut(&self.feed).ok_or_else(superseded)?;
        let (changed, renames) = (std::mem::take(&mut feed.changed), std::mem::take(&mut feed.renames));
        Ok(Changes {
            offset: store.record.offset,
            renames,
            names: changed.keys.iter().map(|key| listed(key.clone(), store.index.get(key))).collect(),
            has_overflowed: changed.has_overflowed,
            is_serving: self.shared.is_serving(),
            is_scanning: store.is_scanning,
        })
    }

    fn list(&self, cursor: Option<&Key>) -> io::Result<Vec<Listed>> {
        let store = self.writer()?;
        // The tops of the trees come alone, because a standby can receive no file before it has created them.
        let most = if cursor.is_none() { store.roots.0.len() } else { PAGE };
        Ok(store.index.after(cursor, &is_published).take(most).map(|(key, entry)| listed(key, Some(entry))).collect())
    }
}
