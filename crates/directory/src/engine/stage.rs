//! Collects the frames of a moment outside the trees. Only a missing top directory is created at once.

mod finish;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use hastmon_sys::program::now;
use rustix::fs::{Advice, OFlags, fadvise};
use rustix::io::Errno;

use super::blocks::{Cache, Chunk, Hashes, MIN_CHUNK};
use super::content::number_of;
use super::dir::{Dir, Stat, if_present};
use super::held::{Held, HeldHashes};
use super::index::{Entry, Kind, State, Version};
use super::key::Key;
use super::lock;
use super::meta::{Meta, Owners};
use super::roots::Access;
use super::shared::Shared;
use super::side::Stagings;
use super::staged::Staged;
use super::store::Cause;
use super::trouble::{Failure, at};
use super::upstream::{Common, store_to_install};
use super::wire::{Body, End, Frame, Header, Label, Link, Origin, Peer};

/// An interrupted transfer of a new file above this size resumes.
const RESUMED_BYTES: u64 = 8 << 20;

/// The disk gets a large file in steps of this size while it arrives, so that its sync has little left to do, and does
/// not hold up the votes on the same disk.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// The start of the staged name of such a file.
fn resumed_name(key: &Key) -> Vec<u8> {
    format!("part-{:016x}", number_of(key.bytes())).into_bytes()
}

/// A file of the tree from which a new version takes its unchanged blocks.
struct Base {
    key: Key,
    entry: Entry,
}

/// The content of one of the primary's files.
#[derive(Default)]
struct Content {
    /// The version of this content. It is the default until a digest has confirmed the content.
    version: Version,
    size: u64,
    base: Option<Base>,
    /// A staged file with the received blocks, each at the offset that it has in the primary's file. Without a base,
    /// this is the whole file.
    data: Option<Staged>,
    /// The size of a block in `changed`.
    block: u64,
    /// For each block, whether it is in `data` and not in the base. Empty without a base.
    changed: Vec<bool>,
}

/// The state that a name has on the primary.
enum Name {
    Gone,
    Directory(Label, Meta),
    Special(Label, Staged),
    /// A regular file. The number is its key in [`Stage::contents`].
    File(Label, Meta, u64),
}

/// The connection and the shared state, for the duration of one request.
struct Context<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    link: &'a mut Link,
    common: &'a Common,
    access: Access,
    is_piece: bool,
}

/// The frames that a standby has received since its last installation.
pub(super) struct Stage {
    seed: u64,
    names: BTreeMap<Key, Name>,
    contents: BTreeMap<u64, Content>,
    /// The hashes of staged or installed contents, each with its version.
    hashes: Cache<Version>,
    /// The same for tracked files.
    held: Arc<Mutex<HeldHashes>>,
    /// The names that must be sent again before a moment is complete.
    again: BTreeMap<Key, Option<Version>>,
    /// The staged files that interrupted transfers have left. The key is the start of each name, which identifies the
    /// file in the tree; see [`resumed_name`].
    leftovers: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The staging directories have not been cleared since this connection began.
    has_leftovers: bool,
    stagings: Stagings,
    chunk: Chunk,
    pub(super) owners: Owners,
    /// The set-aside names, once the primary has been asked which of them it has deleted. Its frames show the later
    /// deletions.
    pub(super) set_aside: Option<BTreeSet<Key>>,
}

impl Stage {
    pub(super) fn new(seed: u64, shared: &Shared) -> Self {
        let (names, contents, hashes, again, leftovers, stagings, chunk, owners, set_aside) = Default::default();
        Self {
            seed,
            names,
            contents,
            hashes,
            held: Arc::clone(&shared.held),
            again,
            leftovers,
            has_leftovers: true,
            stagings,
            chunk,
            owners,
            set_aside,
        }
    }

    /// Moves all that is staged to a stage of its own, so that it can be installed while this one receives more.
    pub(super) fn split_off(&mut self, shared: &Shared) -> Self {
        let (names, contents) = (std::mem::take(&mut self.names), std::mem::take(&mut self.contents));
        Self { names, contents, has_leftovers: false, ..Self::new(self.seed, shared) }
    }

    /// Whether the file that is staged for this name has an earlier time than `own`.
    pub(super) fn has_older_file(&self, key: &Key, own: &Stat) -> bool {
        matches!(self.names.get(key), Some(Name::File(_, meta, _)) if meta.is_older_than(own))
    }

    /// Whether the primary has changed or removed this name after it made the version `own`.
    pub(super) fn has_later_change(&self, key: &Key, own: &Entry) -> bool {
        match self.names.get(key) {
            Some(Name::File(label, ..) | Name::Special(label, _) | Name::Directory(label, _)) => {
                label.offset > own.offset
            }
            Some(Name::Gone) => true,
            None => false,
        }
    }

    pub(super) fn has_leftover(&self, key: &Key) -> bool {
        !self.leftovers.is_empty() && self.leftovers.contains_key(&resumed_name(key))
    }

    /// Notes the large files whose transfers can resume, and removes all other staged files. It does nothing while a
    /// request or a redo record still needs those.
    pub(super) fn find_leftovers(&mut self, shared: &Shared) {
        if !self.names.is_empty() || !self.contents.is_empty() || shared.store().may_repeat_redo() {
            return;
        }
        let (mut access, length) = (shared.store().access(), resumed_name(&Key::default()).len());
        for root in shared.roots.0.iter() {
            let Ok(staging) = self.stagings.of(&mut access, &root.key, &shared.setup.state_dir) else { continue };
            for name in staging.names().into_iter().flatten().map_while(Result::ok) {
                let is_alone =
                    matches!(staging.stat(&name), Ok(Some(stat)) if stat.kind().is_file() && stat.0.stx_nlink == 1);
                let unused = match name.get(..length) {
                    Some(start) if is_alone && name.starts_with(b"part-") => {
                        self.leftovers.insert(start.to_vec(), name.clone()).filter(|earlier| *earlier != name)
                    }
                    _ => Some(name),
                };
                unused.iter().for_each(|name| _ = staging.unlink(name));
            }
        }
    }

    /// Ends a request: removes the staged contents that no name refers to any more, and returns the names to ask for
    /// again.
    pub(super) fn end_request(&mut self) -> BTreeMap<Key, Option<Version>> {
        if self.again.is_empty() {
            let used: BTreeSet<u64> = self.names.values().filter_map(Name::content).collect();
            for id in self.contents.keys().copied().filter(|id| !used.contains(id)).collect::<Vec<_>>() {
                self.discard(id);
            }
        }
        // The staging directories are closed when nothing is staged, because an open directory would prevent an
        // unmount.
        if self.names.is_empty() {
            (self.stagings, self.chunk) = Default::default();
        }
        std::mem::take(&mut self.again)
    }

    fn take_hashes(&mut self, id: u64) -> Option<(Hashes, Version)> {
        let held = lock(&self.held).cache.take(id).map(|(hashes, held)| (hashes, held.version));
        self.hashes.take(id).or(held)
    }

    /// Drops a content, and removes its staged file.
    fn discard(&mut self, id: u64) {
        self.take_hashes(id);
        if let Some(mut data) = self.contents.remove(&id).and_then(|content| content.data) {
            data.stays = false;
        }
    }

    /// Drops the staged state of a name, and asks for it again. The primary then assumes nothing about this node's
    /// content.
    fn doubt(&mut self, key: &Key) {
        self.names.remove(key);
        self.again.insert(key.clone(), Some(Version::default()));
    }

    /// Stages the frames that answer one request, and returns their end. After an error, the link is unusable.
    pub(super) fn receive(
        &mut self,
        shared: &Shared,
        peer: &Peer,
        link: &mut Link,
        common: &Common,
        is_piece: bool,
    ) -> Result<End, Failure> {
        let mut cx = Context { shared, peer, link, common, access: shared.store().access(), is_piece };
        loop {
            match cx.link.receive()? {
                Frame::Gone(key) => self.remove(&cx, key),
                Frame::Other(key, label, meta, body) => {
                    self.other(&mut cx, &key, label, meta, &body).map_err(at(&key))?
                }
                Frame::Hashes { key, id, block } => {
                    let hashes = self.hash(&mut cx, &key, id, block).map_err(at(&key))?;
                    cx.link.reply(&hashes.size())?;
                    hashes.send(&mut cx.link.output)?;
                    self.hashes.put(id, hashes, Version::default());
                }
                Frame::File(header) => self.file(&mut cx, header)?,
                Frame::Paused(key, length) => shared.store().last_pause = Some((key, length, now())),
                Frame::End(end) => return Ok(end),
                Frame::Run(..) | Frame::Done(_) | Frame::Unreadable => {
                    return Err(io::Error::from(ErrorKind::InvalidData).into());
                }
            }
        }
    }

    /// Stages the removal of a name, if this node has it and both nodes replicate it.
    fn remove(&mut self, cx: &Context<'_>, key: Key) {
        self.again.remove(&key);
        lock(&cx.shared.progress).remove(&key);
        let mut store = cx.shared.store();
        let own = store.index.get(&key);
        // The primary also answers in this way for a file that was created on this node.
        if own.is_none_or(|own| own.state == State::Clean) && self.set_aside.iter().any(|names| names.contains(&key)) {
            store.note_deletion(&key);
        }
        match own {
            Some(own) if cx.common.includes(&key, own.kind == Kind::Directory) => {
                _ = self.names.insert(key, Name::Gone)
            }
            _ => _ = self.names.remove(&key),
        }
    }

    fn staging(&mut self, cx: &mut Context<'_>, key: &Key) -> io::Result<Dir> {
        self.stagings.of(&mut cx.access, key, &cx.shared.setup.state_dir)
    }

    /// Stages a directory or a special file.
    fn other(
        &mut self,
        cx: &mut Context<'_>,
        key: &Key,
        mut label: Label,
        mut meta: Meta,
        body: &Body,
    ) -> io::Result<()> {
        if !cx.common.includes(key, matches!(body, Body::Directory)) {
            return Ok(());
        }
        let is_new_root = key.is_root() && cx.access.stat(key)?.is_none();
        let is_parent_of_single = cx.shared.roots.is_parent_of_single(key);
        if is_new_root || !is_parent_of_single {
            label.localize(&mut meta, &mut self.owners)?;
        }
        let name = match body {
            Body::Directory => {
                if is_new_root {
                    let mut store = store_to_install(cx.shared, cx.peer)?;
                    store.create_root(key)?;
                    cx.access = store.access();
                }
                if is_new_root && is_parent_of_single {
                    // No installation sets these attributes, and they may be all that keeps the file secret.
                    meta.apply(cx.access.directory(key)?.file())?;
                }
                Name::Directory(label, meta)
            }
            Body::Special { .. } => {
                Name::Special(label, Staged::create(self.staging(cx, key)?, &meta, body, &mut io::empty())?)
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        self.again.remove(key);
        self.names.insert(key.clone(), name);
        Ok(())
    }

    /// The regular file that the tree has under this name.
    fn base(cx: &mut Context<'_>, key: &Key) -> io::Result<Option<Base>> {
        if !cx.common.includes(key, false) {
            return Ok(None);
        }
        let entry = cx.shared.store().examine(&mut cx.access, key, Cause::default())?;
        let entry = entry.filter(|entry| matches!(entry.kind, Kind::File | Kind::Database));
        Ok(entry.map(|entry| Base { key: key.clone(), entry }))
    }

    /// Chooses the local content to which the primary's changes for a file will apply, and returns its hashes. The
    /// first of these that exists is chosen: the file's own staged content, the tree's file of that name, an earlier
    /// file that was staged under that name, or the rest of an interrupted transfer.
    fn hash(&mut self, cx: &mut Context<'_>, key: &Key, id: u64, block: u64) -> io::Result<Hashes> {
        let mut hashes = Hashes::new(self.seed, block)?;
        let mut content = self.contents.remove(&id).filter(|it| it.base.is_none()).unwrap_or_default();
        if content.data.is_none() {
            content.base = Self::base(cx, key)?;
        }
        if content.data.is_none() && content.base.is_none() {
            content.data = self.take_staged_file(key);
        }
        if content.data.is_none()
            && content.base.is_none()
            && let Some(name) = self.leftovers.remove(&resumed_name(key))
        {
            content.data = Some(Staged { dir: self.staging(cx, key)?, name, stays: true });
        }
        let held = content.base.as_ref().and_then(|base| lock(&self.held).take_installed(key, &base.entry, &hashes));
        self.take_hashes(id);
        if let Some(hashes) = held {
            self.contents.insert(id, Content { size: hashes.size(), block, base: content.base, ..Content::default() });
            return Ok(hashes);
        }
        let file = match (&content.data, &content.base) {
            (Some(data), _) => if_present(data.dir.read(&data.name))?,
            (None, Some(_)) => if_present(cx.access.locate(key).and_then(|(dir, name)| dir.read(name)))?,
            (None, None) => None,
        };
        match file {
            Some(file) => {
                let stat = Stat::of(&file)?;
                content = Content { version: Version::default(), size: stat.size(), block, ..content };
                match hashes.read(&file, stat.size(), stat.allocated() < stat.size(), &|| cx.peer.is_open()) {
                    // The disk has lost a part of the file, which is therefore fetched whole.
                    Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
                        (hashes, content) = (Hashes::new(self.seed, block)?, Content::default());
                    }
                    other => other?,
                }
            }
            None => content = Content::default(),
        }
        self.contents.insert(id, content);
        Ok(hashes)
    }

    /// Takes the whole file that is staged for this name, unless another name needs it too.
    fn take_staged_file(&mut self, key: &Key) -> Option<Staged> {
        let id = self.names.get(key)?.content()?;
        let is_shared = self.names.iter().any(|(other, name)| other != key && name.content() == Some(id));
        if is_shared || self.contents.get(&id)?.base.is_some() {
            return None;
        }
        self.take_hashes(id);
        self.contents.remove(&id)?.data
    }

    /// The content that a header names, with its hashes if those are known. `None` if this node does not have it.
    fn origin(&mut self, cx: &mut Context<'_>, header: &Header) -> io::Result<Option<(Content, Option<Hashes>)>> {
        let (key, version) = match &header.origin {
            Origin::Nothing => {
                self.discard(header.id);
                return Ok(Some((Content::default(), Some(Hashes::new(self.seed, header.block)?))));
            }
            Origin::Hashed => {
                let hashes = self.hashes.take(header.id).map(|(hashes, _)| hashes);
                return Ok(self.contents.remove(&header.id).map(|content| (content, hashes)));
            }
            Origin::Version(key, version) => (key, *version),
        };
        let hashes = self.take_hashes(header.id).filter(|(_, known)| known.has_content_of(version)).map(|(it, _)| it);
        if self.contents.get(&header.id).is_some_and(|staged| staged.version.has_content_of(version)) {
            return Ok(self.contents.remove(&header.id).map(|content| (content, hashes)));
        }
        let has_it = |Base { key, entry }: &Base| {
            matches!(entry.state, State::Clean | State::Unsent)
                && entry.version.has_content_of(version)
                && key.in_tree().0 == header.key.in_tree().0
        };
        let (Some(base), Some(stat)) = (Self::base(cx, key)?.filter(has_it), cx.access.stat(key)?) else {
            return Ok(None);
        };
        // Without cached hashes, the content cannot be checked against a digest, so at least the size and the time must
        // match.
        if hashes.is_none() && !(stat.size() == header.size && header.meta.has_time_of(&stat)) {
            return Ok(None);
        }
        self.discard(header.id);
        Ok(Some((Content { size: stat.size(), base: Some(base), ..Content::default() }, hashes)))
    }

    /// Receives the runs of a regular file, and stages them. If the result cannot be confirmed, the file is asked for
    /// again.
    fn file(&mut self, cx: &mut Context<'_>, mut header: Header) -> Result<(), Failure> {
        let (key, is_common) = (header.key.clone(), cx.common.includes(&header.key, false));
        self.names.remove(&key);
        self.again.remove(&key);
        lock(&cx.shared.progress).begin_file(&key, header.size, header.queued, now());
        let mut assembly = None;
        if is_common && let Some((content, hashes)) = self.origin(cx, &header).map_err(at(&key))? {
            header.label.localize(&mut header.meta, &mut self.owners).map_err(at(&key))?;
            let staging = self.staging(cx, &key).map_err(at(&key))?;
            assembly = Some(Assembly::begin(content, hashes, staging, &header).map_err(at(&key))?);
        }
        let digest = loop {
            match cx.link.receive()? {
                Frame::Run(run, places) => {
                    self.chunk.receive(run.clone(), &places, &mut cx.link.input)?;
                    let bytes = places.iter().map(|place| place.end - place.start).sum();
                    lock(&cx.shared.progress).add_run(run.end, bytes);
                    assembly.iter_mut().try_for_each(|it| it.write(&self.chunk, &run)).map_err(at(&key))?;
                }
                Frame::Done(digest) => break digest,
                // The primary sends the name again. The received part is removed, because its file may be gone for good.
                Frame::Unreadable => {
                    lock(&cx.shared.progress).end_file(false, now());
                    if let Some(mut data) = assembly.and_then(|it| it.content.data) {
                        data.stays = false;
                    }
                    return Ok(());
                }
                _ => return Err(io::Error::from(ErrorKind::InvalidData).into()),
            }
        };
        lock(&cx.shared.progress).end_file(true, now());
        let finished = assembly.map(|it| it.finish(digest)).transpose().map_err(at(&key))?;
        let Some((content, hashes)) = finished else {
            self.doubt_origin(&header, is_common);
            return Ok(());
        };
        let version = content.version;
        self.contents.insert(header.id, content);
        if version == Version::default() {
            self.doubt_origin(&header, is_common);
            return Ok(());
        }
        match hashes {
            Some(hashes) if header.is_tracked => {
                lock(&self.held).cache.put(header.id, hashes, Held { key: key.clone(), version, stamp: None });
            }
            Some(hashes) if !cx.is_piece && header.size > MIN_CHUNK => self.hashes.put(header.id, hashes, version),
            _ => {}
        }
        self.names.insert(key, Name::File(header.label, header.meta, header.id));
        Ok(())
    }

    /// Asks again for a file, and for the name whose content the primary wrongly assumed this node to have.
    fn doubt_origin(&mut self, header: &Header, is_common: bool) {
        if is_common {
            self.doubt(&header.key);
            if let Origin::Version(holder, _) = &header.origin {
                self.again.insert(holder.clone(), Some(Version::default()));
            }
        }
    }
}

impl Name {
    const fn content(&self) -> Option<u64> {
        if let Self::File(_, _, id) = self { Some(*id) } else { None }
    }
}

/// Applies the runs of one file to its content.
struct Assembly<'a> {
    header: &'a Header,
    content: Content,
    hashes: Option<Hashes>,
    staging: Dir,
    file: Option<File>,
    /// The length of the staged file before this transfer.
    old_size: u64,
}

impl<'a> Assembly<'a> {
    fn begin(mut content: Content, hashes: Option<Hashes>, staging: Dir, header: &'a Header) -> io::Result<Self> {
        let mut hashes = hashes.filter(|hashes| hashes.block() == header.block);
        if let Some(hashes) = &mut hashes {
            hashes.resize(header.size)?;
            if content.base.is_some() {
                let blocks = usize::try_from(header.size.div_ceil(header.block)).map_err(io::Error::other)?;
                content.block = header.block;
                content.changed.resize(blocks, false);
            }
        }
        let old_size = if content.data.is_some() { content.size } else { 0 };
        let needs_file = content.base.is_none() || content.data.is_some();
        let mut assembly = Self { header, content, hashes, staging, file: None, old_size };
        if needs_file {
            assembly.open()?;
        }
        Ok(assembly)
    }

    /// Opens the staged file, and creates it if there is room. A large new file gets a name by which a later connection
    /// finds it.
    fn open(&mut self) -> io::Result<&File> {
        let file = match (self.file.take(), &self.content.data) {
            (Some(file), _) => file,
            (None, Some(data)) => data.dir.open(&data.name, OFlags::RDWR)?,
            (None, None) => {
                let (mut data, is_whole) = (Staged::reserve(self.staging.clone()), self.content.base.is_none());
                self.staging.check_room(if is_whole { self.header.allocated } else { 0 })?;
                if is_whole && self.header.size > RESUMED_BYTES {
                    (data.name, data.stays) = ([resumed_name(&self.header.key), data.name.clone()].join(&b'-'), true);
                }
                let file = data.dir.create(&data.name)?;
                self.content.data = Some(data);
                file
            }
        };
        Ok(self.file.insert(file))
    }

    /// Stages one run. Without hashes, it drops the run: the file cannot be confirmed then, and is asked for again.
    fn write(&mut self, chunk: &Chunk, run: &std::ops::Range<u64>) -> io::Result<()> {
        let Some(hashes) = &mut self.hashes else { return Ok(()) };
        hashes.update(chunk)?;
        if self.header.size > MIN_CHUNK {
            self.staging.check_room(run.end - run.start)?;
        }
        let old_size = self.old_size;
        let file = self.open()?;
        chunk.write(file, old_size)?;
        if run.start / WRITEBACK_BYTES != run.end / WRITEBACK_BYTES {
            // This starts the writing without waiting for it, and frees the pages that have been written.
            let _ = fadvise(file, (run.end - 1).saturating_sub(4 * WRITEBACK_BYTES), None, Advice::DontNeed);
        }
        for block in run.start / self.header.block..run.end.div_ceil(self.header.block) {
            if let Some(changed) = usize::try_from(block).ok().and_then(|at| self.content.changed.get_mut(at)) {
                *changed = true;
            }
        }
        Ok(())
    }

    /// Sets the staged file's size and attributes. The content gets its version only if it matches `digest`, or without
    /// a digest, the size.
    fn finish(self, digest: Option<u128>) -> io::Result<(Content, Option<Hashes>)> {
        let Self { header, mut content, hashes, file, .. } = self;
        let is_confirmed = match digest {
            Some(digest) => hashes.as_ref().is_some_and(|hashes| hashes.digest() == digest),
            None => content.size == header.size,
        };
        if let Some(file) = file {
            let stat = Stat::of(&file)?;
            if stat.size() != header.size {
                file.set_len(header.size)?;
            }
            // A patch gets the attributes too, although only its blocks are used. If the file system refuses them, the
            // error so comes before any tree has changed.
            header.meta.apply_to(&file, &stat)?;
        }
        (content.size, content.version) =
            (header.size, if is_confirmed { header.label.version } else { Version::default() });
        Ok((content, hashes))
    }
}
