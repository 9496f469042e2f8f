//! The redo record: the steps that turn a standby's trees from one moment into the next.
//!
//! The redo record is on disk before the first step, and each step can be repeated. The copy counts its finished redo
//! records, so a restart knows whether one is still due. The file has a line with a checksum, and a line of JSON.

use std::io::{self, BufRead as _, BufReader};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use hastmon_sys::files;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::decide::Record;
use super::dir::if_present;
use super::key::{Bytes, Key};
use super::meta::Meta;
use super::wire::Label;

const FILE_NAME: &str = "redo";
/// A new record overwrites the old one without truncating the file, which makes its sync quicker. The file is truncated
/// only if more than this many bytes would be left over.
const MAX_UNUSED_BYTES: u64 = 1 << 20;

/// The step for one name.
#[derive(Serialize, Deserialize)]
pub(super) enum Action {
    /// Removes the name. The file goes to the deleted ones, unless it `is_kept` elsewhere.
    Remove {
        is_kept: bool,
    },
    Directory(Label, Meta),
    Place(Placement),
}

/// Gives a name its new file, or changes the one that it has.
#[derive(Serialize, Deserialize)]
pub(super) struct Placement {
    pub(super) label: Label,
    /// The file that the name must have, as in [`Stat::inode`](super::dir::Stat::inode).
    pub(super) inode: u64,
    /// The file's name in the staging directory. `None` if the file is at its place in the tree already.
    pub(super) staged: Option<Bytes>,
    pub(super) update: Option<Update>,
}

/// The changes within a file.
#[derive(Serialize, Deserialize)]
pub(super) struct Update {
    pub(super) meta: Meta,
    pub(super) size: u64,
    /// The name of a staged file, and its ranges that are copied into the file.
    pub(super) patch: Option<(Bytes, Vec<Range<u64>>)>,
}

/// The position that a copy has after some changes.
#[derive(Serialize, Deserialize)]
pub(super) struct Reached {
    pub(super) primary: Record,
    pub(super) offset: u64,
    /// See [`Record::whole`].
    pub(super) whole: Option<u64>,
    /// Always set, and never read; see `core/wire/last_release.rs`.
    #[serde(default)]
    pub(super) is_moment: bool,
    pub(super) unknown_owner: Option<String>,
}

impl Reached {
    pub(super) fn enter(&self, record: &mut Record) {
        record.advance(&self.primary, self.offset, self.whole);
        record.unknown_owner.clone_from(&self.unknown_owner);
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Redo {
    /// The ID of the copy, and the number of redo records that it had finished before this one. This record is
    /// unfinished as long as both still match.
    follows: (u64, u64),
    /// In the order of the keys.
    pub(super) steps: Vec<(Key, Action)>,
    pub(super) reached: Option<Reached>,
}

fn checksum(json: &[u8]) -> Vec<u8> {
    format!("{:016x}", xxh3_64(json)).into_bytes()
}

impl Redo {
    pub(super) const fn new(record: &Record, steps: Vec<(Key, Action)>, reached: Option<Reached>) -> Self {
        Self { follows: (record.copy, record.installed), steps, reached }
    }

    /// Returns the redo record if it is unfinished. One with a wrong checksum was not written completely, so none of
    /// its steps has begun.
    pub(super) fn read(state_dir: &Path, record: &Record) -> io::Result<Option<Self>> {
        let Some(file) = if_present(files::open(&state_dir.join(FILE_NAME), OFlags::RDONLY))? else { return Ok(None) };
        let mut lines = BufReader::new(file).split(b'\n');
        let (Some(sum), Some(json)) = (lines.next().transpose()?, lines.next().transpose()?) else { return Ok(None) };
        if sum != checksum(&json) {
            return Ok(None);
        }
        Ok(Some(serde_json::from_slice::<Self>(&json)?).filter(|redo| redo.follows == (record.copy, record.installed)))
    }

    /// Makes the record durable. All staged files that it names must be on disk. From then on, a restart carries it
    /// out.
    pub(super) fn write(&self, state_dir: &Path) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let text = [&checksum(&json), &json, &Vec::new()].map(Vec::as_slice).join(&b'\n');
        let file = files::open(&state_dir.join(FILE_NAME), OFlags::WRONLY | OFlags::CREATE)?;
        let old_length = file.metadata()?.len();
        if old_length > text.len() as u64 + MAX_UNUSED_BYTES {
            file.set_len(0)?;
        }
        let written = file.write_all_at(&text, 0).and_then(|()| file.sync_data());
        let written = written.and_then(|()| if old_length == 0 { files::sync_directory(state_dir) } else { Ok(()) });
        // After an error, the caller removes the staged files. The record is emptied, so that a restart does not try to
        // install them.
        written.inspect_err(|_| _ = file.set_len(0))
    }

    /// The names of the patches, each with the key of its file.
    pub(super) fn patches(&self) -> impl Iterator<Item = (&Key, &[u8])> {
        self.steps.iter().filter_map(|(key, action)| match action {
            Action::Place(Placement { update: Some(Update { patch: Some((name, _)), .. }), .. }) => {
                Some((key, &*name.0))
            }
            _ => None,
        })
    }
}
