//! Byte streams between the copies of one resource on two data nodes. A part sees a local socket. The replica helper
//! supplies the [`Transport`], which authenticates the peer and encrypts the bytes.

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use hastmon_sys::sync::lock;

/// How many streams may wait for a service. Further ones are refused, so that a stuck part uses up no descriptors.
const BACKLOG: usize = 16;

/// A part's access to the other data nodes. The default reaches nobody.
#[derive(Clone, Default)]
pub struct Channel {
    transport: Option<Arc<dyn Transport>>,
    services: Services,
}

impl Channel {
    /// A channel whose `transport` delivers incoming streams to `services`.
    #[must_use]
    pub fn new(transport: Arc<dyn Transport>, services: Services) -> Self {
        Self { transport: Some(transport), services }
    }

    /// One channel for each of `nodes`, all connected within this process. For tests.
    #[must_use]
    pub fn in_process<const N: usize>(nodes: [&str; N]) -> [Self; N] {
        let nodes = nodes.map(|node| (node.to_owned(), Services::default()));
        let all = BTreeMap::from(nodes.clone());
        nodes.map(|(node, services)| Self::new(Arc::new(InProcess { node, all: all.clone() }), services))
    }

    /// Opens a stream to `service` on the data node `peer`. This can block for many seconds, so a step must not call it.
    ///
    /// # Errors
    /// If the peer cannot be reached, or does not offer the service now.
    pub fn connect(&self, peer: &str, service: &str) -> Result<Stream, ConnectError> {
        match &self.transport {
            Some(transport) => transport.connect(peer, service),
            None => Err(ConnectError::Unreachable("copying between nodes needs a `secret`".to_owned())),
        }
    }

    /// Connects a local server with the [`Exit`] of the data node `peer`. The connection outlives this process, and ends
    /// if the network is silent for longer than `patience`. This can block for many seconds.
    pub(crate) fn carry(&self, peer: &str, local: TcpStream, patience: Duration) -> io::Result<()> {
        self.transport.as_ref().ok_or(io::ErrorKind::NotConnected)?.carry(peer, local, patience)
    }

    /// Sets where the tunnels of other nodes lead on this one.
    pub fn set_exit(&self, exit: Exit) {
        *lock(&self.services.exit) = Some(exit);
    }

    /// Offers `service` until the receiver is dropped. A second call disconnects the receiver of the first.
    #[must_use]
    pub fn listen(&self, service: &str) -> Receiver<Stream> {
        let (sender, streams) = mpsc::sync_channel(BACKLOG);
        lock(&self.services.streams).insert(service.to_owned(), sender);
        streams
    }
}

/// The server to which the tunnels of other data nodes lead.
#[derive(Clone)]
pub struct Exit {
    /// Opens a connection to the server.
    pub connect: Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>,
    /// The login that other nodes send, and the one that the server gets in its place.
    pub replacement: Option<[String; 2]>,
}

/// An open stream.
#[derive(Debug)]
pub struct Stream {
    /// A blocking socket, which may be given to a child process. Each direction can be shut down separately.
    pub socket: UnixStream,
    /// The authenticated name of the other data node.
    pub peer: String,
    /// The service that was requested.
    pub service: String,
    /// Tells a broken connection from a clean end, because both end the input of `socket`.
    pub ending: Ending,
}

/// Records whether the input of a [`Stream`] was cut short.
#[derive(Clone, Debug, Default)]
pub struct Ending(Arc<OnceLock<String>>);

impl Ending {
    /// Call this at the end of the input. `Ok` then means that the peer closed its socket, and that all it wrote has
    /// arrived. It does not mean that the program which wrote there has succeeded.
    ///
    /// # Errors
    /// If the connection broke first.
    pub fn check(&self) -> Result<(), String> {
        self.0.get().cloned().map_or(Ok(()), Err)
    }

    /// Records why the connection broke. A transport calls this before it ends the input.
    pub fn set_broken(&self, why: String) {
        let _ = self.0.set(why);
    }
}

/// Why no stream was opened. A later attempt may succeed. The message does not name the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The peer answered, but nothing accepts streams for the service there.
    NotListening,
    /// No authenticated connection was made. Holds the reason.
    Unreachable(String),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotListening => f.write_str("the node is not ready to copy this data"),
            Self::Unreachable(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for ConnectError {}

/// Carries streams to other nodes.
pub trait Transport: Send + Sync {
    /// Implements [`Channel::connect`].
    ///
    /// # Errors
    /// If no stream was opened.
    fn connect(&self, peer: &str, service: &str) -> Result<Stream, ConnectError>;

    /// Connects `local` with the [`Exit`] of `peer`, in a process that gives up after a silence of `patience`.
    ///
    /// # Errors
    /// If the peer cannot be reached.
    fn carry(&self, peer: &str, local: TcpStream, patience: Duration) -> io::Result<()>;
}

/// The services that one node offers.
#[derive(Clone, Default)]
pub struct Services {
    streams: Arc<Mutex<BTreeMap<String, SyncSender<Stream>>>>,
    exit: Arc<Mutex<Option<Exit>>>,
}

impl Services {
    /// The node's server, once it is known.
    #[must_use]
    pub fn exit(&self) -> Option<Exit> {
        lock(&self.exit).clone()
    }

    /// Passes an incoming stream to its service, without blocking.
    ///
    /// # Errors
    /// If the service is not offered, or too many streams wait for it.
    pub fn deliver(&self, stream: Stream) -> Result<(), ConnectError> {
        let services = lock(&self.streams);
        let service = services.get(&stream.service).ok_or(ConnectError::NotListening)?;
        service.try_send(stream).map_err(|_| ConnectError::NotListening)
    }
}

struct InProcess {
    node: String,
    all: BTreeMap<String, Services>,
}

impl Transport for InProcess {
    fn carry(&self, peer: &str, local: TcpStream, _: Duration) -> io::Result<()> {
        let exit = self.all.get(peer).and_then(Services::exit).ok_or(io::ErrorKind::ConnectionRefused)?;
        let server = (exit.connect)()?;
        server.set_nonblocking(false)?;
        local.set_nodelay(true)?;
        std::thread::scope(|scope| {
            scope.spawn(|| (io::copy(&mut &local, &mut &server), server.shutdown(Shutdown::Both)));
            let _ = (io::copy(&mut &server, &mut &local), local.shutdown(Shutdown::Both));
        });
        Ok(())
    }

    fn connect(&self, peer: &str, service: &str) -> Result<Stream, ConnectError> {
        let services = self.all.get(peer).ok_or_else(|| ConnectError::Unreachable("no such data node".to_owned()))?;
        let (near, far) = UnixStream::pair().map_err(|error| ConnectError::Unreachable(error.to_string()))?;
        let stream = |socket, peer: &str| Stream {
            socket,
            peer: peer.to_owned(),
            service: service.to_owned(),
            ending: Ending::default(),
        };
        services.deliver(stream(far, &self.node))?;
        Ok(stream(near, peer))
    }
}
