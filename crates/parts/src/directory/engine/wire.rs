//! The messages between two copies: lines of JSON, some of which are followed by a file's data.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::backlog::{Lane, Trouble};
use super::content::Layout;
use super::decide::Record;
use super::index::Version;
use super::key::{Bytes, Key};
use super::lock;
use super::meta::Meta;
use crate::channel::Channel;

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
    /// A byte whenever this feed has changes.
    Bell(u64),
    /// [`Changes`].
    Changes,
    /// The next [`Listed`] names after this one, or none at the end.
    List(Option<Key>),
    /// One [`Answer`] for each file, from the writer of this branch.
    Fetch { source: Option<u64>, lane: Lane, asks: Vec<Ask> },
    /// The rest of the stream is rsync's.
    Rsync { ticket: u64, is_sparse: bool },
    /// After rsync: `None` if the file has not changed, or else the digest of its first bytes.
    Verify { length: u64 },
    /// The number of all files, and the fingerprint of each of these that exists with this size.
    Compare { files: Vec<(Key, u64)>, is_exact: bool },
    /// Whether the name is free. If it is, the data follows, and the second reply says whether the file was created.
    Put(Key, Meta, Body),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) record: Record,
    pub(super) feed: u64,
    pub(super) files: u64,
    pub(super) excludes: BTreeMap<Key, Vec<String>>,
}

/// A name, its version unless it is deleted, and whether it is a directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Listed(pub(super) Key, pub(super) Option<Version>, pub(super) bool);

/// A standby whose `from` has this digest can rename it. Any other fetches the files again.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Rename {
    pub(super) from: Key,
    pub(super) to: Key,
    pub(super) digest: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Changes {
    pub(super) offset: u64,
    pub(super) renames: Vec<Rename>,
    pub(super) names: Vec<Listed>,
    /// Too many names have changed, so all must be listed.
    pub(super) has_overflowed: bool,
    pub(super) is_serving: bool,
    pub(super) is_scanning: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Ask {
    pub(super) key: Key,
    /// The version of the standby's file, which is the default if that is not clean. `None` without a file.
    pub(super) has: Option<Version>,
    /// The standby has no content under this name. Set only for busy files.
    #[serde(default)]
    pub(super) is_empty: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Absent,
    Deferred(Lane),
    Failed(Trouble),
    Found(Label, Meta, Body),
}

/// The part of an entry that is the same on all nodes.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) version: Version,
    pub(super) offset: u64,
    pub(super) is_linked: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Body {
    Directory,
    Special {
        target: Bytes,
        device: (u32, u32),
    },
    /// The standby has the content already.
    Same,
    /// The data follows.
    Inline(Layout),
    Rsync {
        ticket: u64,
        bytes: u64,
        is_sparse: bool,
    },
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

    /// The message leaves with the next read, at the latest.
    pub(super) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.output.write_all(&serde_json::to_vec(message)?)?;
        self.output.write_all(b"\n")
    }

    pub(super) fn line(&mut self) -> io::Result<Vec<u8>> {
        self.output.flush()?;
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
