//! Stores the record and the index in the state directory, as lines of JSON. Later lines replace earlier ones.
//!
//! A power loss can damage only the lines after the last sync. They are skipped, so their files look changed.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use hastmon_sys::files;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::decide::Record;
use super::deletions::Deletions;
use super::dir::if_present;
use super::index::{Entry, Index, Kind, State, Version};
use super::key::Key;

/// The file is rewritten when it has twice its necessary size, and this much more.
const SLACK_BYTES: u64 = 4 << 20;
/// Lines are collected up to this size before they are written.
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum Line {
    Record(Box<Record>),
    /// The key, then the fields of an [`Entry`] in their order.
    Set(Key, Version, u64, [u32; 3], Kind, State, bool),
    Unset(Key),
}

impl Line {
    pub(super) fn of(key: Key, entry: Option<Entry>) -> Self {
        match entry {
            Some(it) => {
                Self::Set(key, it.version, it.offset, [it.inode, it.shape, it.stamp], it.kind, it.state, it.is_linked)
            }
            None => Self::Unset(key),
        }
    }

    /// Writes the line with its newline in front. If a power loss has cut the previous line short, that newline keeps
    /// the two apart.
    fn write(&self, to: &mut Vec<u8>) {
        to.push(b'\n');
        // These types always serialize, and a vector takes every write.
        let _ = serde_json::to_writer(to, self);
    }
}

pub(super) struct Log {
    /// The deleted names. They are saved before the index, so that no crash can leave a deletion in the index that is
    /// missing here.
    pub(super) deletions: Deletions,
    path: PathBuf,
    /// The open index file. `None` after a failed write, or if the file has entries of removed trees. The next save
    /// then rewrites it.
    file: Option<File>,
    buffer: Vec<u8>,
    /// The size that the file would have without outdated lines, as last estimated.
    necessary_bytes: u64,
}

impl Log {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self {
            deletions: Deletions::new(state_dir),
            path: state_dir.join("index"),
            file: None,
            buffer: Vec::new(),
            necessary_bytes: 0,
        }
    }

    fn read(&self, prefix: &[u8], each: &mut dyn FnMut(Line)) -> io::Result<()> {
        let Some(file) = if_present(files::open(&self.path, OFlags::RDONLY))? else { return Ok(()) };
        for line in BufReader::with_capacity(BUFFER_BYTES, file).split(b'\n') {
            let line = line?;
            if line.starts_with(prefix) {
                serde_json::from_slice(&line).into_iter().for_each(&mut *each);
            }
        }
        Ok(())
    }

    /// Reads only the record, which is quick.
    pub(super) fn record(&self) -> io::Result<Option<Record>> {
        let mut last = None;
        self.read(br#"{"Record""#, &mut |line| {
            if let Line::Record(record) = line {
                last = Some(*record);
            }
        })?;
        Ok(last)
    }

    /// Reads the entries of the trees in `record`.
    pub(super) fn load(&mut self, record: &Record) -> io::Result<Index> {
        let (mut index, mut lines, mut has_others) = (Index::default(), 1, false);
        self.read(b"", &mut |line| {
            lines += 1;
            match line {
                Line::Set(key, ..) if !record.identities.contains_key(key.in_tree().0) => has_others = true,
                Line::Set(key, version, offset, [inode, shape, stamp], kind, state, is_linked) => {
                    let entry =
                        Entry { version, offset, inode, shape, stamp, kind, state, is_linked, is_closed: false };
                    index.set(&key, Some(entry));
                }
                Line::Unset(key) => index.set(&key, None),
                Line::Record(_) => {}
            }
        })?;
        self.file = files::open(&self.path, OFlags::WRONLY | OFlags::APPEND).ok().filter(|_| !has_others);
        self.necessary_bytes = self.length() / lines * index.files();
        Ok(index)
    }

    fn length(&self) -> u64 {
        self.file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |found| found.len())
    }

    pub(super) fn append(&mut self, line: &Line) {
        line.write(&mut self.buffer);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.file.take_if(|file| file.write_all(&self.buffer).is_err());
        self.buffer.clear();
    }

    /// Makes the appended lines durable. A failure is made up for by the next [`save`](Self::save).
    fn sync(&mut self) {
        self.flush();
        self.file.take_if(|file| file.sync_data().is_err());
    }

    /// Makes the appended lines and `record` durable. It rewrites the file if that has grown too much, or if a write
    /// has failed.
    pub(super) fn save(&mut self, record: &Record, index: &Index) -> io::Result<()> {
        // The error is ignored. If the deletions cannot be written, the index cannot either, and that is reported.
        let _ = self.deletions.save();
        self.append(&Line::Record(Box::new(record.clone())));
        self.sync();
        if self.file.is_some() && self.length() < 2 * self.necessary_bytes + SLACK_BYTES {
            return Ok(());
        }
        let temporary = self.path.with_extension("new");
        let result = self.rewrite(&temporary, record, index);
        let _ = files::remove(&temporary);
        self.necessary_bytes = self.length();
        if self.file.is_some() { Ok(()) } else { result }
    }

    /// Replaces the file with one that has the whole index. The new file is synced before the rename, so a crash leaves
    /// one of the two.
    fn rewrite(&mut self, temporary: &Path, record: &Record, index: &Index) -> io::Result<()> {
        let mut file = BufWriter::new(files::open(temporary, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?);
        let (entries, mut text) = (index.after(None, &|_| true), Vec::new());
        for line in
            entries.map(|(key, entry)| Line::of(key, Some(entry))).chain([Line::Record(Box::new(record.clone()))])
        {
            text.clear();
            line.write(&mut text);
            file.write_all(&text)?;
        }
        let file = file.into_inner()?;
        file.sync_all()?;
        self.file = None;
        fs::rename(temporary, &self.path)?;
        files::sync_directory(&self.path.with_file_name("."))?;
        self.file = Some(file);
        Ok(())
    }

    pub(super) fn remove(&mut self) -> io::Result<()> {
        self.file = None;
        self.deletions.remove().and_then(|()| files::remove(&self.path))
    }
}
