//! Brings set-aside files back to the primary. A database and its journals come back together or not at all.
//!
//! A file stays if the primary has its name, or if a primary has deleted that name or a directory above it since
//! the file's term began. Such a file is an outdated part of a store, such as an old log segment, and would damage it.
//!
//! Neither rule applies if an operator has chosen to replace the primary's files. The result must then be a moment that
//! this node has had, because only the changed files were set aside, and those need not fit any others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use super::compare::Examples;
use super::content::Layout;
use super::deletions::Event;
use super::dir::{Dir, Stat, if_present};
use super::index::checksum_of;
use super::key::Key;
use super::meta::{Meta, Owners};
use super::restore::related;
use super::shared::Shared;
use super::side::{KeptCategory, MAX_DEPTH, Side, batches, has_files};
use super::store::{MAX_CHANGED, PAGE};
use super::whole;
use super::wire::{Body, Group, Link, Peer, Request, bytes_of, describe};
use crate::servers;

/// A preview names this many of the files that would come back.
const MAX_PREVIEWED: usize = 20;
/// One request offers this many groups, which share the primary's syncs. Their directories stay open on both nodes.
const MAX_OFFERS: usize = 1000;
const MAX_OFFERED_DIRECTORIES: usize = 100;
/// A larger group has its own request. The primary needs room for a whole request, and an interruption loses it.
const MAX_OFFERED_BYTES: u64 = 16 << 20;

/// The operator's order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Lists the files that `Add` would bring back, and changes nothing.
    Preview,
    /// Brings back the files that no primary has had since.
    Add,
    /// Puts the files of one incident in place of the last primary's.
    Replace,
}

/// The reply to [`Request::Deletions`].
pub(super) fn own_deletions(shared: &Shared, keys: &[Key]) -> io::Result<Vec<Option<u64>>> {
    Ok(own_events(shared, keys)?.into_iter().map(|event| event?.deleted_in()).collect())
}

fn own_events(shared: &Shared, keys: &[Key]) -> io::Result<Vec<Option<Event>>> {
    if let Ok(mut store) = shared.writer() {
        shared.catch_up(&mut store);
    }
    let deletions = shared.store().log.deletions.clone();
    deletions.find(keys)
}

/// The reply to [`Request::Checksum`].
pub(super) fn checksum(shared: &Shared, replaced: &BTreeSet<Key>, bytes: u64) -> io::Result<u64> {
    let mut store = shared.writer()?;
    shared.catch_up(&mut store);
    for root in shared.roots.0.iter().filter(|root| replaced.iter().any(|key| key.is_within(&root.key))) {
        if_present(store.access().directory(&root.key))?.iter().try_for_each(|top| top.check_room(bytes))?;
    }
    Ok(store.index.checksum(replaced))
}

/// Calls `each` for everything in a folder's directory `dir`, which was the tree's directory `key`.
pub(super) fn visit(dir: &Dir, key: &Key, each: &mut dyn FnMut(&Key, &Stat)) -> io::Result<()> {
    let mut names = dir.names()?.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    for name in names {
        let (key, Some(stat)) = (key.join(&name), dir.stat(&name)?) else { continue };
        each(&key, &stat);
        if stat.kind().is_dir() && key.names().count() <= MAX_DEPTH {
            visit(&dir.enter(&name)?, &key, each)?;
        }
    }
    Ok(())
}

/// The keys of everything in these folders, and the names related to them.
fn keys_of(folders: &[Folder]) -> io::Result<Vec<Key>> {
    let mut keys = BTreeSet::new();
    for folder in folders {
        keys.insert(folder.tree.clone());
        visit(&folder.open()?, &folder.tree, &mut |key, _| keys.extend(related(key).into_iter().chain([key.clone()])))?;
    }
    Ok(Vec::from_iter(keys))
}

/// Whether this is a tablespace or log file of a database server, which stays in every mode.
fn is_of_server(shared: &Shared, key: &Key) -> bool {
    shared.roots.of(key).is_ok_and(|root| root.tree.options.allows_databases) && key.names().any(servers::is_outer_part)
}

/// The checksum of the moment that results if these folders replace the primary's files. `None` unless this node has
/// had that moment.
fn restored_moment(shared: &Shared, primary: &mut Link, folders: &[Folder]) -> io::Result<Option<u64>> {
    let (mut replaced, mut sum, mut bytes) = (BTreeSet::new(), 0_u64, 0_u64);
    for folder in folders {
        visit(&folder.open()?, &folder.tree, &mut |key, stat| {
            if stat.kind().is_dir() || is_of_server(shared, key) {
                return;
            }
            // A database sorts before its journals, which replace nothing without it.
            if key.family().first() == Some(key) {
                replaced.extend(key.family());
            }
            (sum, bytes) = (sum.wrapping_add(checksum_of(key, stat.shape())), bytes.saturating_add(stat.allocated()));
        })?;
    }
    let others: u64 = primary.call(&Request::Checksum { replaced, bytes })?;
    Ok(shared.store().record.given_up.iter().copied().find(|moment| *moment == others.wrapping_add(sum)))
}

/// Removes the empty directories from a folder's directory `dir`, which was the tree's `key`. After a replacement, it
/// first removes the files that were sent.
fn clean(shared: &Shared, dir: &Dir, key: &Key, mode: Mode) -> io::Result<()> {
    for name in dir.names()?.collect::<io::Result<Vec<_>>>()? {
        let (key, Some(stat)) = (key.join(&name), dir.stat(&name)?) else { continue };
        if stat.kind().is_dir() && key.names().count() <= MAX_DEPTH {
            clean(shared, &dir.enter(&name)?, &key, mode)?;
            let _ = dir.remove_empty(&name);
        } else if mode == Mode::Replace && !stat.kind().is_dir() && !is_of_server(shared, &key) {
            dir.unlink(&name)?;
        }
    }
    Ok(())
}

/// Asks the primary which of the set-aside names it has deleted, and remembers them like this node's own deletions. A
/// recovery then leaves them out even if that primary has failed by then. Returns the names that were asked for.
pub(super) fn learn_deletions(shared: &Shared, primary: &str, link: &mut Link) -> io::Result<BTreeSet<Key>> {
    shared.store().record.knows_deletions_of = None;
    let (mut history, all, mut files) = (History::default(), folders(shared, KeptCategory::SetAside)?, Vec::new());
    for folder in &all {
        visit(&folder.open()?, &folder.tree, &mut |key, stat| {
            files.extend((!stat.kind().is_dir()).then(|| key.clone()))
        })?;
    }
    let names = keys_of(&all)?;
    history.ask_node(link, &names)?;
    let (keys, generations): (Vec<Key>, Vec<u64>) = history.deleted.into_iter().unzip();
    let events = if keys.is_empty() { Vec::new() } else { own_events(shared, &keys)? };
    let mut store = shared.store();
    for ((key, generation), event) in keys.iter().zip(generations).zip(events) {
        let is_news = match event {
            Some(Event::Deleted(known)) => generation > known,
            Some(Event::Cancelled(since)) => generation >= since,
            None => true,
        };
        if is_news {
            store.log.deletions.add(key, generation);
        }
    }
    store.log.deletions.save()?;
    let is_taken = |key: &Key| related(key).iter().any(|name| store.index.present(name).is_some());
    store.has_only_conflicts = !files.is_empty() && files.iter().all(is_taken);
    store.record.knows_deletions_of = Some(primary.to_owned());
    Ok(BTreeSet::from_iter(names))
}

/// Whether the present primary has the set-aside names, and whether any primary has deleted them.
#[derive(Default)]
struct History {
    /// The present primary has these names.
    present: BTreeSet<Key>,
    /// For each name that some primary has deleted, the generation of the last term in which one has.
    deleted: BTreeMap<Key, u64>,
    /// For each set-aside file, the generation of the last term in which the tree had it, if that is known.
    generations: BTreeMap<Key, u64>,
}

impl History {
    /// Asks every data node, because any of them may have been the primary since the files were set aside.
    fn ask(shared: &Shared, primary: &mut Link, folders: &[Folder]) -> io::Result<Self> {
        let (mut history, keys) = (Self::default(), keys_of(folders)?);
        for page in keys.chunks(PAGE) {
            // The request compares content only for files of the given size. With this impossible size, it only tells
            // which names exist.
            let files = page.iter().map(|key| (key.clone(), u64::MAX)).collect();
            let (_, found): (u64, Vec<Option<u64>>) = primary.call(&Request::Compare { files, is_exact: false })?;
            history.add_present(page, &found);
        }
        for (key, event) in keys.iter().zip(own_events(shared, &keys)?) {
            match event {
                Some(Event::Deleted(generation)) => _ = history.deleted.insert(key.clone(), generation),
                Some(Event::Cancelled(generation)) => _ = history.generations.insert(key.clone(), generation),
                None => {}
            }
        }
        for (node, _) in &shared.setup.peers {
            let link = Peer::new(&shared.setup.channel, node).connect();
            if let Err(error) = link.and_then(|mut link| history.ask_node(&mut link, &keys))
                && shared.store().record.knows_deletions_of.as_ref() != Some(node)
            {
                return Err(io::Error::other(format!(
                    "{node} may have deleted some of them, and does not answer ({error}). Start {node} and try again, or \
                     copy what you need from {}",
                    paths_of(folders)
                )));
            }
        }
        Ok(history)
    }

    fn ask_node(&mut self, link: &mut Link, keys: &[Key]) -> io::Result<()> {
        for page in keys.chunks(MAX_CHANGED) {
            let found: Vec<Option<u64>> = link.call(&Request::Deletions(page.to_vec()))?;
            self.add_deleted(page, &found);
        }
        Ok(())
    }

    fn add_present(&mut self, keys: &[Key], found: &[Option<u64>]) {
        self.present.extend(keys.iter().zip(found).filter(|(_, found)| found.is_some()).map(|(key, _)| key.clone()));
    }

    fn add_deleted(&mut self, keys: &[Key], found: &[Option<u64>]) {
        for (key, generation) in keys.iter().zip(found).filter_map(|(key, found)| Some((key, (*found)?))) {
            let last = self.deleted.entry(key.clone()).or_default();
            *last = generation.max(*last);
        }
    }

    /// Whether the primary has this name, or that of a database or journal that belongs with it.
    fn is_taken(&self, key: &Key) -> bool {
        related(key).iter().any(|name| self.present.contains(name))
    }

    /// Whether this name or a directory above it was deleted in the file's term or later, and does not exist again.
    fn is_deleted(&self, key: &Key) -> bool {
        let mut names = std::iter::successors(Some(key.clone()), |key| (!key.is_root()).then(|| key.parent()));
        let since = self.generations.get(key).copied().unwrap_or(0);
        let was_deleted = |name: &Key| self.deleted.get(name).is_some_and(|generation| *generation >= since);
        !self.is_taken(key) && names.any(|name| was_deleted(&name) && !self.present.contains(&name))
    }
}

/// The content of the next request.
#[derive(Default)]
struct Offers {
    /// Each group with the directory that has its files.
    groups: Vec<(Dir, Group)>,
    directories: usize,
    bytes: u64,
}

struct Recovery<'a> {
    shared: &'a Shared,
    link: Link,
    mode: Mode,
    history: History,
    owners: Owners,
    returned: Examples,
    conflicts: Examples,
    deleted: Examples,
    /// The files of database servers, which stay in every mode.
    of_servers: Examples,
    /// The paths of the first files that a preview has found.
    previewed: Vec<String>,
    offers: Offers,
}

impl Recovery<'_> {
    /// Brings back the content of a folder's directory `dir`, which was the tree's directory `key`.
    fn walk(&mut self, dir: &Dir, key: &Key) -> io::Result<()> {
        let mut names = dir.names()?.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        let is_file = |key: &Key| matches!(dir.stat(key.split().1), Ok(Some(stat)) if stat.kind().is_file());
        for name in names {
            let (key, Some(stat)) = (key.join(&name), dir.stat(&name)?) else { continue };
            let mut group = key.family();
            group.retain(|member| *member == key || (stat.kind().is_file() && is_file(member)));
            if key.names().count() > MAX_DEPTH {
                self.conflicts.add(&key);
            } else if stat.kind().is_dir() {
                if self.mode != Mode::Preview && !self.history.is_deleted(&key) {
                    self.offer(dir, &group)?;
                }
                self.walk(&dir.enter(&name)?, &key)?;
            } else if group.first() == Some(&key) {
                self.bring_back(dir, &key, &group)?;
            }
        }
        Ok(())
    }

    /// Brings back the file `key` with the others of its `group`, or counts why they stay.
    fn bring_back(&mut self, dir: &Dir, key: &Key, group: &[Key]) -> io::Result<()> {
        if is_of_server(self.shared, key) {
            self.of_servers.add(key);
            return Ok(());
        }
        if self.history.is_deleted(key) {
            group.iter().for_each(|member| self.deleted.add(member));
            return Ok(());
        }
        if self.mode != Mode::Preview {
            return self.offer(dir, group);
        }
        let comes_back = !self.history.is_taken(key) && self.shared.roots.includes(key, false);
        if comes_back {
            // A file of the same name in an older incident could then not come back, and the preview must show that.
            self.history.present.insert(key.clone());
            self.previewed.extend(group.iter().map(|member| self.shared.roots.show(member)));
            self.previewed.truncate(MAX_PREVIEWED);
        }
        let examples = if comes_back { &mut self.returned } else { &mut self.conflicts };
        group.iter().for_each(|member| examples.add(member));
        Ok(())
    }

    /// The text before the question. It is empty if no file would come back, so that there is nothing to ask.
    fn preview(&self) -> String {
        let Self { returned, conflicts, deleted, previewed, .. } = self;
        let more = match returned.count - previewed.len() as u64 {
            _ if returned.count == 0 => return String::new(),
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        format!(
            "These files would be added on the primary: {}{more}. Left out, because the primary has their names: \
             {conflicts}. Left out, because the primary has deleted them: {deleted}",
            previewed.join(", ")
        )
    }

    /// The message after a recovery that adds files. `places` are the folders that still have some.
    fn outcome(&self, places: &str, may_replace: bool) -> String {
        let Self { returned, conflicts, deleted, .. } = self;
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        let mut text = format!("files brought back: {returned}");
        if deleted.count > 0 {
            text += &format!(". Left out, as files that the primary has deleted: {deleted}");
        }
        if conflicts.count > 0 {
            text += &format!(". In conflict with a file of the primary: {conflicts}");
        }
        if deleted.count + conflicts.count > 0 {
            text += &format!(
                ". They stay in {places}. Take what you need from there, and then run: hastmonctl replica discard {resource}"
            );
        }
        if may_replace {
            text += &format!(
                ". Or use them in place of the primary's files, with three commands on {node}: first `hastmonctl stop \
                 {resource}`, then `hastmonctl replica recover --replace {resource}`, and then `hastmonctl start {resource}`"
            );
        }
        text
    }

    fn describe(&mut self, dir: &Dir, key: &Key) -> io::Result<(Key, Meta, Body)> {
        let name = key.split().1;
        let stat = dir.stat(name)?.ok_or(ErrorKind::NotFound)?;
        let (mut meta, body) = if stat.kind().is_file() {
            let file = dir.read(name)?;
            (Meta::of(&file, &stat)?, Body::Inline(Layout::of(&file, &stat)?))
        } else {
            describe(dir, name, &stat)?
        };
        if !self.shared.roots.of(key)?.tree.options.numeric_owners {
            meta.add_names(&mut self.owners);
        }
        Ok((key.clone(), meta, body))
    }

    /// Adds a group of the directory `dir` to the next request.
    fn offer(&mut self, dir: &Dir, keys: &[Key]) -> io::Result<()> {
        let group = keys.iter().map(|key| self.describe(dir, key)).collect::<io::Result<_>>()?;
        if self.offers.groups.len() >= MAX_OFFERS
            || self.offers.directories >= MAX_OFFERED_DIRECTORIES
            || self.offers.bytes + bytes_of(&group) > MAX_OFFERED_BYTES
        {
            self.put()?;
        }
        self.offers.bytes += bytes_of(&group);
        let parent_of = |group: &Group| group.first().map(|(key, ..)| key.parent());
        let is_same_directory = self.offers.groups.last().is_some_and(|(_, last)| parent_of(last) == parent_of(&group));
        self.offers.directories += usize::from(!is_same_directory);
        self.offers.groups.push((dir.clone(), group));
        Ok(())
    }

    /// Sends the offered groups, and counts those that the primary has stored. Added files are removed here only after the
    /// primary has synced them.
    fn put(&mut self) -> io::Result<()> {
        let offers = std::mem::take(&mut self.offers).groups;
        if offers.is_empty() {
            return Ok(());
        }
        let groups = offers.iter().map(|(_, group)| group.clone()).collect();
        let request = if self.mode == Mode::Replace { Request::Stage(groups) } else { Request::Add(groups) };
        let wanted: Vec<bool> = self.link.call(&request)?;
        for ((dir, group), _) in offers.iter().zip(wanted).filter(|(_, is_wanted)| *is_wanted) {
            for (key, _, body) in group {
                if let Body::Inline(layout) = body {
                    layout.read(&dir.read(key.split().1)?, &mut self.link.output)?;
                }
            }
        }
        let stored: Vec<bool> = self.link.receive()?;
        for ((dir, group), &is_stored) in offers.iter().zip(&stored) {
            for (key, ..) in group.iter().filter(|(_, _, body)| !matches!(body, Body::Directory)) {
                if is_stored && self.mode == Mode::Add {
                    dir.unlink(key.split().1)?;
                }
                if is_stored { &mut self.returned } else { &mut self.conflicts }.add(key);
            }
        }
        if stored.len() < offers.len() { self.link.receive() } else { Ok(()) }
    }
}

/// A folder of set-aside files.
pub(super) struct Folder {
    pub(super) name: String,
    age: Duration,
    pub(super) tree: Key,
    pub(super) parent: Dir,
    pub(super) path: PathBuf,
}

impl Folder {
    pub(super) fn open(&self) -> io::Result<Dir> {
        self.parent.enter(self.name.as_bytes())
    }
}

fn paths_of(folders: &[Folder]) -> String {
    folders.iter().map(|folder| folder.path.display().to_string()).collect::<Vec<_>>().join(" and ")
}

/// The folders of all trees, newest first.
pub(super) fn folders(shared: &Shared, kind: KeptCategory) -> io::Result<Vec<Folder>> {
    let (mut access, mut all) = (shared.store().access(), Vec::new());
    for root in shared.roots.0.iter() {
        let Some(side) = if_present(Side::open(&mut access, &root.key, &shared.setup.state_dir, false))? else {
            continue;
        };
        let Some(parent) = if_present(side.enter(kind.name(), false))? else { continue };
        for (name, age) in batches(&parent)?.into_iter().rev().filter(|(name, _)| has_files(&parent, name)) {
            let path = side.path.join(kind.name()).join(&name);
            all.push(Folder { name, age, tree: root.key.clone(), parent: parent.clone(), path });
        }
    }
    all.sort_by_key(|folder| folder.age);
    Ok(all)
}

/// Returns the folders of the only incident, or an error if there are several. Files that were later changed on the
/// standby, as by a query of its database, count only if there is no other incident.
fn only_incident(mut all: Vec<Folder>) -> io::Result<Vec<Folder>> {
    if !all.iter().all(|folder| KeptCategory::is_repeated(&folder.name)) {
        all.retain(|folder| !KeptCategory::is_repeated(&folder.name));
    }
    if all.iter().all(|folder| all.first().is_some_and(|first| first.name == folder.name)) {
        return Ok(all);
    }
    Err(io::Error::other(format!(
        "there are several incidents, so nothing was replaced. Move the folders of those that you do not want to another \
         place, and try again: {}",
        paths_of(&all)
    )))
}

/// The message if no files are set aside. It explains how to recover those that a rebuild has replaced.
fn nothing_is_set_aside(shared: &Shared) -> io::Result<String> {
    let hint = match folders(shared, KeptCategory::Replaced)?.first() {
        Some(Folder { path, tree, .. }) => {
            let side = Side::open(&mut shared.store().access(), tree, &shared.setup.state_dir, false)?;
            // The message tells the operator to move a folder into this directory.
            side.enter(KeptCategory::SetAside.name(), true)?;
            let (path, target) = (path.display(), side.path.join(KeptCategory::SetAside.name()));
            format!(
                "Files that an order has replaced are in {path}. To recover them, move that folder into {}/ and try again",
                target.display()
            )
        }
        None => "`hastmonctl cluster` names any node that has some".to_owned(),
    };
    Ok(format!("no files are set aside on this node. {hint}"))
}

/// Sends this node's set-aside files. Returns the message for the operator, which also covers the data directories.
pub(super) fn run(shared: &Shared, link: Link, mode: Mode) -> io::Result<String> {
    let all = folders(shared, KeptCategory::SetAside)?;
    match (all.is_empty(), mode, whole::advice(shared)) {
        (true, Mode::Preview, _) => Ok(String::new()),
        (true, _, None) => nothing_is_set_aside(shared),
        (true, Mode::Add, Some(advice)) => Ok(advice),
        (true, Mode::Replace, Some(advice)) => Err(io::Error::other(advice)),
        (false, Mode::Add | Mode::Replace, Some(advice)) => Ok(format!("{}. {advice}", send(shared, link, mode, all)?)),
        (false, ..) => send(shared, link, mode, all),
    }
}

/// Sends the files of these folders, newest first.
fn send(shared: &Shared, mut link: Link, mode: Mode, all: Vec<Folder>) -> io::Result<String> {
    let (history, all) = match mode {
        Mode::Replace => (History::default(), only_incident(all)?),
        Mode::Preview | Mode::Add => (History::ask(shared, &mut link, &all)?, all),
    };
    let moment = if mode == Mode::Replace { restored_moment(shared, &mut link, &all)? } else { None };
    if mode == Mode::Replace && moment.is_none() {
        return Err(io::Error::other(format!(
            "nothing was replaced, because other files of the primary have changed too. A mix of two moments could \
             damage the data. Copy what you need from {}, and run: hastmonctl start {}",
            paths_of(&all),
            shared.setup.resource
        )));
    }
    let (owners, returned, conflicts, deleted, of_servers, previewed, offers) = Default::default();
    let mut recovery =
        Recovery { shared, link, mode, history, owners, returned, conflicts, deleted, of_servers, previewed, offers };
    let (incident, mut left) = (all.first().map(|folder| folder.name.clone()).unwrap_or_default(), Vec::new());
    for folder in &all {
        recovery.walk(&folder.open()?, &folder.tree)?;
        recovery.put()?;
    }
    if let Some(moment) = moment {
        recovery.link.call::<()>(&Request::Replace(moment))?;
    }
    if mode != Mode::Preview {
        for folder in all {
            clean(shared, &folder.open()?, &folder.tree, mode)?;
            if folder.parent.remove_empty(folder.name.as_bytes()).is_err() {
                left.push(folder);
            }
        }
    }
    let (places, mut may_replace) = (paths_of(&left), false);
    if mode == Mode::Add {
        shared.store().record.is_recovered = !left.is_empty();
        may_replace = recovery.conflicts.count > 0
            && matches!(
                only_incident(left).and_then(|one| restored_moment(shared, &mut recovery.link, &one)),
                Ok(Some(_))
            );
    }
    let Recovery { returned, of_servers, .. } = &recovery;
    let text = match mode {
        Mode::Preview => recovery.preview(),
        Mode::Add => recovery.outcome(&places, may_replace),
        Mode::Replace => format!(
            "files brought back: {returned}, from the incident {incident}. The last primary keeps those that they have \
             replaced. Next: hastmonctl start {}",
            shared.setup.resource
        ),
    };
    if mode == Mode::Preview || of_servers.count == 0 {
        return Ok(text);
    }
    Ok(format!(
        "{text}. Left in {places}, because single tablespace or log files would damage the primary's database: \
         {of_servers}. Delete them when you no longer need the old database"
    ))
}
