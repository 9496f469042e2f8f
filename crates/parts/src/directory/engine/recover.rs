//! Brings set-aside files back to the primary. A file conflicts if the primary has its name: nothing is overwritten.

use std::io::{self, ErrorKind};

use rustix::fs::{RenameFlags, renameat_with};
use rustix::io::Errno;

use super::compare::Examples;
use super::content::Layout;
use super::dir::{Dir, Stat, if_present};
use super::fetch::Staged;
use super::key::{Key, SIDECARS};
use super::meta::{Meta, Owners};
use super::side::{INCOMING, OLDER, Shelf, Side, batches};
use super::source::describe;
use super::sqlite::{self, Database};
use super::store::Shared;
use super::wire::{Body, Link, Request};

/// Deeper directories are left to the operator. That bounds the stack and the open files.
const MAX_DEPTH: usize = 100;

/// The primary's side of [`Request::Put`].
pub(super) fn accept(shared: &Shared, link: &mut Link, key: &Key, mut meta: Meta, body: &Body) -> io::Result<()> {
    if !shared.is_serving() {
        return Err(io::Error::other("the resource does not run"));
    }
    let (mut access, is_directory) = (shared.store().access(), matches!(body, Body::Directory));
    // A journal must never meet another database than its own.
    let mut related = SIDECARS.iter().map(|suffix| key.with_suffix(suffix)).chain(key.database()).chain([key.clone()]);
    let is_free =
        shared.roots.includes(key, is_directory) && !related.any(|key| matches!(access.stat(&key), Ok(Some(_))));
    let Some((dir, name)) = if_present(access.locate(key))?.filter(|_| is_free) else { return link.reply(&false) };
    link.reply(&true)?;
    io::Write::flush(&mut link.output)?;
    meta.localize(&mut Owners::default())?;
    let is_created = if is_directory {
        dir.make(name)? && meta.apply(dir.enter(name)?.file()).map(|()| true)?
    } else {
        let incoming = Side::open(&mut access, key, &shared.setup.state_dir, true)?.enter(INCOMING, true)?;
        let staged = Staged::create(incoming, &meta, body, &mut link.input, true)?;
        let created = match renameat_with(&staged.dir, &*staged.name, &dir, name, RenameFlags::NOREPLACE) {
            // Older versions of ZFS lack the flag.
            Err(Errno::INVAL) => staged.dir.link(&staged.name, &dir, name),
            renamed => renamed.map_err(Into::into),
        };
        match created {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
            created => created.map(|()| true)?,
        }
    };
    dir.file().sync_all()?;
    link.reply(&is_created)
}

struct Recovery<'a> {
    shared: &'a Shared,
    link: Link,
    owners: Owners,
    returned: Examples,
    conflicts: Examples,
}

impl Recovery<'_> {
    fn walk(&mut self, dir: &Dir, key: &Key) -> io::Result<()> {
        let mut names = dir.names()?.collect::<io::Result<Vec<_>>>()?;
        // A database comes before its journals.
        names.sort();
        for name in names {
            let (key, Some(stat)) = (key.join(&name), dir.stat(&name)?) else { continue };
            if String::from_utf8_lossy(&name).contains(OLDER) || key.names().count() > MAX_DEPTH {
                self.conflicts.add(&key);
            } else if stat.kind().is_dir() {
                self.put(dir, &key, &stat)?;
                self.walk(&dir.enter(&name)?, &key)?;
                let _ = dir.remove_empty(&name);
            } else if self.put(dir, &key, &stat)? {
                self.returned.add(&key);
            } else {
                self.conflicts.add(&key);
            }
        }
        Ok(())
    }

    /// Returns whether the primary has stored the file, which is then removed here.
    fn put(&mut self, dir: &Dir, key: &Key, stat: &Stat) -> io::Result<bool> {
        let (name, mut content, mut sidecars) = (key.split().1, None, &[][..]);
        let (mut meta, body) = if stat.kind().is_file() {
            let mut file = dir.read(name)?;
            let (meta, database) = (Meta::of(&file, stat)?, Database { dir, name, file: &file });
            if sqlite::is_database(&file, stat) && !database.is_at_rest()? {
                let Some(image) = database.image(None)? else { return Ok(false) };
                (file, sidecars) = (image.file()?, &SIDECARS[..]);
            }
            let layout = Layout::of(&file, &Stat::of(&file)?)?;
            content = Some((file, layout.clone()));
            (meta, Body::Inline(layout))
        } else {
            describe(dir, name, stat)?
        };
        if !self.shared.roots.of(key)?.tree.options.numeric_owners {
            meta.add_names(&mut self.owners);
        }
        if !self.link.call::<bool>(&Request::Put(key.clone(), meta, body))? {
            return Ok(false);
        }
        if let Some((file, layout)) = content {
            layout.read(&file, &mut self.link.output)?;
        }
        let is_stored = self.link.receive()?;
        if is_stored && !stat.kind().is_dir() {
            [""].iter().chain(sidecars).try_for_each(|suffix| dir.unlink(key.with_suffix(suffix).split().1))?;
        }
        Ok(is_stored)
    }
}

/// Sends this node's set-aside files, newest first. Returns the message for the operator.
pub(super) fn run(shared: &Shared, link: Link) -> io::Result<String> {
    let (owners, returned, conflicts) = Default::default();
    let (mut recovery, mut places) = (Recovery { shared, link, owners, returned, conflicts }, Vec::new());
    let mut access = shared.store().access();
    for root in shared.roots.0.iter() {
        let Some(side) = if_present(Side::open(&mut access, &root.key, &shared.setup.state_dir, false))? else {
            continue;
        };
        let Some(shelf) = if_present(side.enter(Shelf::SetAside.name(), false))? else { continue };
        for (name, _) in batches(&shelf)?.iter().rev() {
            recovery.walk(&shelf.enter(name.as_bytes())?, &root.key)?;
            if shelf.remove_empty(name.as_bytes()).is_err() {
                places.push(side.path.join(Shelf::SetAside.name()).join(name).display().to_string());
            }
        }
    }
    let Recovery { returned, conflicts, .. } = recovery;
    Ok(match (returned.count, conflicts.count) {
        (0, 0) => "no files are set aside on this node".to_owned(),
        (_, 0) => format!("files brought back: {returned}"),
        _ => format!(
            "files brought back: {returned}. In conflict with a file of the primary: {conflicts}. Take what you need \
             from {}, and then delete that",
            places.join(" and ")
        ),
    })
}
