//! The messages between two copies: lines of JSON, some of which are followed by a file's data.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::net::Shutdown;
use std::ops::{Not, Range};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use hastmon_part::store::channel::Channel;
use rustix::fs::{FileType, readlinkat};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::content::Layout;
use super::decide::{Record, is_zero};
use super::dir::{Dir, Stat};
use super::index::{Entry, Kind, Version};
use super::key::{Bytes, Key};
use super::lock;
use super::meta::{Meta, Owners};
use super::trouble::Trouble;

pub(super) const SERVICE: &str = "directory";
/// The longest message: the most changes at a time, each with a long path.
const MAX_LINE: u64 = 128 << 20;
/// Small files share their system calls and their packets.
const BUFFER_BYTES: usize = 128 << 10;
/// The time limit for a live peer, which may be hashing a huge file. The channel notices a dead one much sooner.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// Each request names its reply, which is sent as a `Result` with the text of a refusal.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// [`Hello`]. Begins to collect changes for this stream.
    Hello,
    /// No reply. The primary sends a byte on this stream whenever the feed with this number has changes.
    #[serde(rename = "Bell")]
    ChangeSignal(u64),
    /// The next [`Listed`] names after this one, or none at the end.
    Names(Option<Key>),
    /// [`Frame`]s, up to an [`End`].
    Moment(MomentRequest),
    /// The number of all files, and the fingerprint of each of these that exists with this size.
    Compare { files: Vec<(Key, u64)>, is_exact: bool },
    /// For each of these groups of one tree, whether its names are free. The data of those follows, and the second reply
    /// says for each group whether it was created. If that reply covers fewer groups, an error follows.
    Add(Vec<Group>),
    /// For each name, the generation of the last term in which this node has deleted it as the primary, if any. Every
    /// node answers.
    Deletions(Vec<Key>),
    /// The checksum of the writer's files without these, or a refusal if it has no room for so many more bytes.
    Checksum { replaced: BTreeSet<Key>, bytes: u64 },
    /// The lines that describe the node's set-aside folders. It first discards those whose lines are in this text.
    Discard(String),
    /// Like `Add`, but the files may have the names of the writer's, and wait for `Replace`.
    Stage(Vec<Group>),
    /// Installs the files that this stream has staged, if the result has this checksum.
    Replace(u64),
}

/// The files that come back together or not at all: one file or directory, or a SQLite database and its journals.
pub(super) type Group = Vec<(Key, Meta, Body)>;

pub(super) fn bytes_of(group: &Group) -> u64 {
    let sizes = group.iter().map(|(_, _, body)| if let Body::Inline(layout) = body { layout.bytes() } else { 0 });
    sizes.fold(0, u64::saturating_add)
}

/// The primary's description of its copy.
#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) record: Record,
    /// The number under which the primary collects the changes for this standby.
    pub(super) feed: u64,
    pub(super) files: u64,
    pub(super) excludes: BTreeMap<Key, Vec<String>>,
    /// Always set, and never read; see `core/wire/last_release.rs`.
    #[serde(default)]
    pub(super) sends_moments: bool,
    /// The trees that were unmounted or replaced. Moments cover only the others.
    #[serde(default)]
    pub(super) lost: BTreeSet<Key>,
    /// The seed that the standby should use, so that all nodes' hashes of tracked files still match after a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seed: Option<u64>,
}

/// A standby's request for the next moment.
#[derive(Serialize, Deserialize)]
pub(super) struct MomentRequest {
    /// The ID of the term that the standby follows. A primary in any other term refuses the request.
    pub(super) source: Option<u64>,
    /// The seed of the hashes of blocks.
    pub(super) seed: u64,
    /// The names that the standby needs besides the changed ones, each with the version of its own file. That version
    /// is the default if the content is in doubt.
    pub(super) wants: Vec<(Key, Option<Version>)>,
    /// The standby holds no moment, and takes only some of the wanted names.
    pub(super) is_piece: bool,
}

/// One part of the reply to a [`MomentRequest`]. A later frame for a name replaces the earlier ones.
#[derive(Serialize, Deserialize)]
pub(super) enum Frame {
    Gone(Key),
    /// A directory or a special file.
    Other(Key, Label, Meta, Body),
    /// Asks for the size and the hashes of the standby's content for this file.
    Hashes {
        key: Key,
        id: u64,
        block: u64,
    },
    /// A regular file. Its changed runs follow, and then `Done` or `Unreadable`.
    File(Header),
    /// A range of changed blocks, and the ranges within it that have data and are no holes. The bytes of those follow.
    Run(Range<u64>, Vec<Range<u64>>),
    /// The digest of the file, unless it was not read.
    Done(Option<u128>),
    /// The file could not be read to its end, or is gone.
    Unreadable,
    /// The primary has paused the writer of this file for this long.
    Paused(Key, Duration),
    End(End),
}

/// Describes a regular file, before its changed blocks.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) key: Key,
    pub(super) label: Label,
    pub(super) meta: Meta,
    /// Identifies the primary's inode. Hard links share it, and a renamed file keeps it.
    pub(super) id: u64,
    pub(super) size: u64,
    /// The size without holes.
    pub(super) allocated: u64,
    pub(super) block: u64,
    pub(super) origin: Origin,
    /// The size of the files that follow in this round. It is counted only once a round has taken long.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) queued: u64,
    /// The primary has hints for this file, so both nodes keep its hashes for long.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_tracked: bool,
}

/// The content to which the runs of a file apply.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Origin {
    Nothing,
    /// The content whose hashes the standby has just sent.
    Hashed,
    /// The content of this version. The standby has staged it under the file's ID, or installed it under this name.
    Version(Key, Version),
}

/// The frames since the last installation lead to the primary's trees as they were at `offset`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Moment {
    pub(super) offset: u64,
    /// Every file was read whole. Otherwise the middle of some large log was assumed to be unchanged.
    pub(super) is_whole: bool,
    pub(super) has_paused: bool,
    /// The service has stopped, and no file was being written.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_last: bool,
    /// Tells the operator how the changes of large files are found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) method: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum End {
    Moment(Moment),
    /// The standby keeps what it has staged, and asks again.
    NoMoment(Key, Trouble),
    /// The reply to [`MomentRequest::is_piece`], with the number of wanted names that are left.
    Piece(usize),
    /// Too many names have changed, so all must be listed again. Some of the changes were these renames.
    Overflow(Vec<Rename>),
}

/// A name, its version unless it is deleted, and whether it is a directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Listed(pub(super) Key, pub(super) Option<Version>, pub(super) bool);

impl Listed {
    pub(super) fn of(key: Key, entry: Option<Entry>) -> Self {
        let is_directory = entry.is_some_and(|entry| entry.kind == Kind::Directory);
        Self(key, entry.filter(Entry::has_version).map(|entry| entry.version), is_directory)
    }
}

/// A rename on the primary. `digest` covers the versions of the renamed files. A standby that has the same versions
/// under `from` repeats the rename, and any other fetches the files again.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Rename {
    pub(super) from: Key,
    pub(super) to: Key,
    pub(super) digest: u64,
}

/// The part of an entry that is the same on all nodes.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) version: Version,
    pub(super) offset: u64,
    pub(super) is_linked: bool,
}

impl Label {
    /// Replaces the primary's user and group IDs with this host's. If this host lacks an owner, the label gets another
    /// version, so that each comparison of all names asks for the attributes again.
    pub(super) fn localize(&mut self, meta: &mut Meta, owners: &mut Owners) -> io::Result<()> {
        if !meta.localize(owners)? {
            self.version = self.version.with_other_attributes();
        }
        Ok(())
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Body {
    Directory,
    Special {
        target: Bytes,
        device: (u32, u32),
    },
    /// The data follows.
    Inline(Layout),
}

/// Describes anything but a regular file.
pub(super) fn describe(dir: &Dir, name: &[u8], stat: &Stat) -> io::Result<(Meta, Body)> {
    let target = match stat.kind() {
        FileType::Directory => {
            let inner = dir.enter(name)?;
            return Ok((Meta::of(inner.file(), &Stat::of(&inner)?)?, Body::Directory));
        }
        FileType::Symlink => readlinkat(dir, name, [])?.into_bytes(),
        _ => Vec::new(),
    };
    Ok((
        Meta::of_special(dir, name, stat)?,
        Body::Special { target: Bytes(target), device: (stat.0.stx_rdev_major, stat.0.stx_rdev_minor) },
    ))
}

/// One stream to another node.
pub(super) struct Link {
    pub(super) socket: Arc<UnixStream>,
    pub(super) input: BufReader<UnixStream>,
    pub(super) output: BufWriter<UnixStream>,
}

impl Link {
    pub(super) fn new(socket: UnixStream) -> io::Result<Self> {
        let input = BufReader::with_capacity(BUFFER_BYTES, socket.try_clone()?);
        let output = BufWriter::with_capacity(BUFFER_BYTES, socket.try_clone()?);
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { socket: Arc::new(socket), input, output })
    }

    /// Buffers a message. The buffer is sent when it is full, or before a read must wait.
    pub(super) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.output.write_all(&serde_json::to_vec(message)?)?;
        self.output.write_all(b"\n")
    }

    pub(super) fn line(&mut self) -> io::Result<Vec<u8>> {
        if !self.input.buffer().contains(&b'\n') {
            self.output.flush()?;
        }
        let mut line = Vec::new();
        (&mut self.input).take(MAX_LINE).read_until(b'\n', &mut line)?;
        if line.pop() == Some(b'\n') { Ok(line) } else { Err(io::Error::other("the connection has ended")) }
    }

    pub(super) fn reply(&mut self, reply: &impl Serialize) -> io::Result<()> {
        self.send(&Ok::<_, ()>(reply))
    }

    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        serde_json::from_slice::<Result<T, String>>(&self.line()?)?.map_err(io::Error::other)
    }

    pub(super) fn call<T: DeserializeOwned>(&mut self, request: &Request) -> io::Result<T> {
        self.send(request)?;
        self.receive()
    }
}

/// Opens streams to one node, and can end them all from another thread.
pub(super) struct Peer {
    channel: Channel,
    pub(super) node: String,
    /// `None` once the streams were ended.
    sockets: Mutex<Option<Vec<Weak<UnixStream>>>>,
}

impl Peer {
    pub(super) fn new(channel: &Channel, node: &str) -> Arc<Self> {
        Arc::new(Self { channel: channel.clone(), node: node.to_owned(), sockets: Mutex::new(Some(Vec::new())) })
    }

    pub(super) fn connect(&self) -> io::Result<Link> {
        let link = Link::new(self.channel.connect(&self.node, SERVICE).map_err(io::Error::other)?.socket)?;
        link.socket.set_read_timeout(Some(TIMEOUT))?;
        let mut sockets = lock(&self.sockets);
        let sockets = sockets.as_mut().ok_or(io::ErrorKind::ConnectionAborted)?;
        sockets.retain(|socket| socket.strong_count() > 0);
        sockets.push(Arc::downgrade(&link.socket));
        Ok(link)
    }

    pub(super) fn close(&self) {
        for socket in lock(&self.sockets).take().iter().flatten().filter_map(Weak::upgrade) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.sockets).is_some()
    }
}
