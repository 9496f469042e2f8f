//! Receives files into the staging directory. Nothing here changes a tree.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::sync::{Arc, Mutex};

use rustix::fs::{FlockOperation, OFlags, flock};

use super::backlog::Outcome;
use super::rsync;
use crate::directory::engine::content::{self, Digest, FEW_FILES};
use crate::directory::engine::dir::{Dir, Stat};
use crate::directory::engine::key::Key;
use crate::directory::engine::lock;
use crate::directory::engine::meta::{Meta, Owners};
use crate::directory::engine::roots::Access;
use crate::directory::engine::shared::Shared;
use crate::directory::engine::side::Stagings;
use crate::directory::engine::staged::Staged;
use crate::directory::engine::trouble::Trouble;
use crate::directory::engine::wire::{Answer, Ask, Body, Label, Lane, Link, Peer, Request};

pub(super) enum Content {
    Directory(Meta),
    /// New attributes for the file that is there.
    Same(Meta),
    /// A complete file that is on disk.
    New(Staged),
}

/// A file that is ready to be installed, or why there is none.
pub(super) type Fetched = Result<(Label, Content), Outcome>;

/// Fetches files from one primary. Each background transfer has a clone.
#[derive(Clone)]
pub(super) struct Fetcher {
    pub(super) shared: Arc<Shared>,
    pub(super) peer: Arc<Peer>,
    pub(super) source: Option<u64>,
    pub(super) owners: Arc<Mutex<Owners>>,
}

/// The open directories of one request.
struct Places {
    access: Access,
    stagings: Stagings,
}

impl Fetcher {
    fn staging(&self, places: &mut Places, key: &Key) -> io::Result<Dir> {
        places.stagings.of(&mut places.access, key, &self.shared.setup.state_dir)
    }

    /// Returns one result for each file. After an error, the link is unusable.
    pub(super) fn fetch(&self, link: &mut Link, lane: Lane, asks: &[Ask]) -> io::Result<Vec<Fetched>> {
        link.send(&Request::Fetch { source: self.source, lane, asks: asks.to_vec() })?;
        let mut places = Places { access: self.shared.store().access(), stagings: Stagings::default() };
        let (mut all, is_few) = (Vec::new(), asks.len() <= FEW_FILES);
        for Ask { key, .. } in asks {
            all.push(match link.receive()? {
                Answer::Absent => Err(Outcome::Absent),
                Answer::Deferred(lane) => Err(Outcome::Deferred(lane)),
                Answer::Failed(trouble) => Err(Outcome::Failed(trouble)),
                Answer::Found(mut label, mut meta, Body::Rsync { ticket, bytes, is_sparse }) => {
                    label.localize(&mut meta, &mut lock(&self.owners))?;
                    let part = self.rsync(&mut places, key, ticket, bytes, is_sparse)?;
                    let staged = part.complete(link, &meta)?.ok_or(Outcome::Failed(Trouble::Restless));
                    staged.map(|staged| (label, Content::New(staged)))
                }
                Answer::Found(mut label, mut meta, body) => {
                    let mut data = (&mut link.input).take(if let Body::Inline(it) = &body { it.bytes() } else { 0 });
                    let localized = label.localize(&mut meta, &mut lock(&self.owners));
                    let content = localized.and_then(|()| match body {
                        Body::Directory => Ok(Content::Directory(meta)),
                        Body::Same => Ok(Content::Same(meta)),
                        _ => Staged::create(self.staging(&mut places, key)?, &meta, &body, &mut data, is_few)
                            .map(Content::New),
                    });
                    if data.limit() > 0 {
                        io::copy(&mut data, &mut io::sink())?;
                    }
                    content.map(|content| (label, content)).map_err(|error| Outcome::Failed(Trouble::of(&error)))
                }
            });
        }
        if !is_few {
            places.stagings.sync_disks()?;
        }
        Ok(all)
    }

    /// rsync begins with what an interrupted transfer has left, or else with a copy of the standby's present file.
    fn rsync(&self, places: &mut Places, key: &Key, ticket: u64, bytes: u64, is_sparse: bool) -> io::Result<Partial> {
        let (dir, name) =
            (self.staging(places, key)?, format!("part-{:016x}", content::number_of(key.bytes())).into_bytes());
        if dir.stat(&name)?.is_some_and(|found| !found.kind().is_file() || found.0.stx_nlink > 1) {
            dir.unlink(&name)?;
        }
        let file = dir.open(&name, OFlags::RDWR | OFlags::CREATE)?;
        // A transfer that was abandoned may not have ended yet, and may have renamed the file.
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let stat = Stat::of(&file)?;
        dir.stat(&name)?.filter(|named| named.inode() == stat.inode()).ok_or(ErrorKind::WouldBlock)?;
        dir.check_room(bytes.saturating_sub(stat.allocated())).inspect_err(|_| _ = dir.unlink(&name))?;
        if stat.size() == 0
            && let Ok(old) = places.access.locate(key).and_then(|(dir, name)| dir.read(name))
        {
            content::copy(&old, &file, &|| {
                self.peer.is_open() && Stat::of(&file).is_ok_and(|it| it.allocated() < bytes)
            })?;
        }
        let mut stream = self.peer.connect()?;
        stream.call::<()>(&Request::Rsync { ticket, is_sparse })?;
        rsync::receive(&stream, &dir, &name, is_sparse)?;
        Ok(Partial { dir, name, file })
    }
}

/// A file that rsync has written. If it cannot be confirmed, it stays, and the next attempt begins with it.
struct Partial {
    dir: Dir,
    name: Vec<u8>,
    file: File,
}

impl Partial {
    /// `None` if the original has changed while rsync read it.
    fn complete(self, link: &mut Link, meta: &Meta) -> io::Result<Option<Staged>> {
        let length = Stat::of(&self.file)?.size();
        if let Some(wanted) = link.call::<Option<Digest>>(&Request::Verify { length })?
            && wanted != content::digest(&self.file, length)?
        {
            return Ok(None);
        }
        let staged = Staged::reserve(self.dir);
        staged.dir.rename(&self.name, &staged.dir, &staged.name)?;
        meta.apply(&self.file)?;
        self.file.sync_all()?;
        Ok(Some(staged))
    }
}
