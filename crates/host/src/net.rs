//! Reads and writes messages on a stream, and opens connections to other nodes.

mod happy_eyeballs;
pub mod multipath;
pub mod outbox;
pub mod resolver;
pub mod secure;
pub mod stream;

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use hastmon_cluster::call::UNREACHABLE_ADVICE;
use hastmon_core::config::{Address, Family, Host, Key};
use hastmon_core::wire::frame::{self, HEADER_SIZE, Header, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::v0_signature::Signature;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};

use crate::net::resolver::Resolver;
use crate::os::clock;

/// Why an exchange of messages failed.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// A system error.
    #[error("{}", describe_io_error(.0))]
    Io(#[from] io::Error),
    /// The other side has closed the connection between two messages.
    #[error("the other side closed the connection")]
    Closed,
    /// The other side has closed the connection in the middle of a message.
    #[error("the other side closed the connection in the middle of a message")]
    Truncated,
    /// The frame header is invalid.
    #[error(transparent)]
    Frame(#[from] frame::HeaderError),
    /// The message is too large to be sent.
    #[error(transparent)]
    TooLarge(#[from] frame::TooLarge),
    /// The message cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] hastmon_core::wire::nv::DecodeError),
    /// The message lacks a field that is expected.
    #[error(transparent)]
    MissingField(#[from] hastmon_core::wire::MissingField),
    /// The other side answers with an error number.
    #[error("{}", peer_error(*.0))]
    Peer(i16),
    /// The other side closes the connection instead of answering.
    #[error(
        "the peer closes the connection without an answer: is this node in its `friends`, and the resource in its \
         configuration?"
    )]
    Unanswered,
    /// The other side sent an unexpected message.
    #[error("the peer unexpectedly sent {0}")]
    Unexpected(&'static str),
    /// A name resolves to no address, or to none of the right family.
    #[error("{0}")]
    NoAddress(String),
    /// An operation timed out.
    #[error("no answer within {0:?}: {UNREACHABLE_ADVICE}")]
    Timeout(std::time::Duration),
}

/// Explains a connection error and what to check. The system's error number and text say neither.
pub fn describe_io_error(error: &io::Error) -> String {
    use io::ErrorKind as Kind;
    let (meaning, system, to_do) = match error.kind() {
        Kind::ConnectionRefused => ("hastmon does not run there", "connection refused", "start it"),
        Kind::HostUnreachable => ("that host is not found", "no route to host", UNREACHABLE_ADVICE),
        Kind::TimedOut => ("that host does not answer", "timed out", UNREACHABLE_ADVICE),
        Kind::NetworkUnreachable | Kind::NetworkDown => {
            ("this host has no route there", "network unreachable", "check its cable, addresses and routes")
        }
        Kind::PermissionDenied => ("this host may not connect there", "not permitted", "check its own firewall"),
        Kind::AddrNotAvailable => {
            ("this host cannot connect from its address", "address not available", "does it have the one in `listen`?")
        }
        Kind::ConnectionReset | Kind::ConnectionAborted | Kind::BrokenPipe => {
            return "hastmon there has ended, or was killed (connection reset)".to_string();
        }
        _ => {
            let text = error.to_string();
            return text.split(" (os error ").next().unwrap_or_default().to_string();
        }
    };
    format!("{meaning} ({system}): {to_do}")
}

impl NetError {
    /// Whether the connection was refused because nothing listens there.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

fn peer_error(number: i16) -> String {
    match number {
        1 => "it has no such resource (error 1)".to_string(),
        5 => "it does not accept our signature (error 5): are key and clock the same on both nodes?".to_string(),
        _ => format!("it answered with error {number}"),
    }
}

/// The size of one read, in bytes. Enough for a heartbeat or its reply, with the frame.
const READ_SIZE: usize = 1024;

/// Reads messages from a stream. [`next`](Self::next) is cancel safe, because partial data stays in the reader.
#[derive(Debug)]
pub struct MessageReader {
    versions: &'static [Version],
    limit: usize,
    is_exclusive: bool,
    buffer: Vec<u8>,
}

impl MessageReader {
    /// A reader of protocol 0 that takes no message larger than `limit` bytes.
    pub const fn new(limit: usize) -> Self {
        Self::with_versions(&[Version::V0], limit)
    }

    /// A reader that takes messages of these versions, none larger than `limit` bytes.
    pub const fn with_versions(versions: &'static [Version], limit: usize) -> Self {
        Self { versions, limit, is_exclusive: false, buffer: Vec::new() }
    }

    /// Declares that nothing else will read from the stream, so the reader may read ahead.
    pub(crate) fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    /// Reads the next message.
    ///
    /// # Errors
    /// Fails if the stream ends or breaks, or its data is invalid.
    pub async fn next(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<List, NetError> {
        Ok(self.next_with_version(stream).await?.1)
    }

    /// The next message, and the version that its frame has.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_with_version(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<(Version, List), NetError> {
        loop {
            match self.next_step()? {
                ReadStep::Message(version, message) => return Ok((version, message)),
                ReadStep::Bytes(most) if read(stream, most, &mut self.buffer).await? == 0 => {
                    return Err(self.why_ended());
                }
                ReadStep::Bytes(_) => {}
            }
        }
    }

    /// Returns the next message if the kernel has all of it, even if the runtime has not noticed yet. Partial data
    /// stays in the reader.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub fn try_next(&mut self, stream: &TcpStream) -> Result<Option<List>, NetError> {
        let mut buffer = [0; READ_SIZE];
        loop {
            let piece = match self.next_step()? {
                ReadStep::Message(_, message) => return Ok(Some(message)),
                ReadStep::Bytes(most) => buffer.get_mut(..most).unwrap_or_default(),
            };
            match rustix::io::read(stream, &mut *piece) {
                Ok(0) => return Err(self.why_ended()),
                Ok(size) => self.buffer.extend(piece.iter().take(size)),
                Err(Errno::AGAIN | Errno::INTR) => return Ok(None),
                Err(error) => return Err(io::Error::from(error).into()),
            }
        }
    }

    fn next_step(&mut self) -> Result<ReadStep, NetError> {
        let missing = match self.buffer.first_chunk::<HEADER_SIZE>() {
            None => HEADER_SIZE - self.buffer.len(),
            Some(header) => {
                let header = Header::decode(*header, self.versions, self.limit)?;
                let whole = HEADER_SIZE + header.size;
                if let Some(body) = self.buffer.get(HEADER_SIZE..whole) {
                    let message = List::decode(body)?;
                    self.buffer.drain(..whole);
                    if self.buffer.is_empty() {
                        // Free the buffer, because most connections are idle most of the time.
                        self.buffer = Vec::new();
                    }
                    return Ok(ReadStep::Message(header.version, message));
                }
                whole - self.buffer.len()
            }
        };
        // A reader that shares the stream reads only this message. The rest may be meant for another process.
        Ok(ReadStep::Bytes(if self.is_exclusive { READ_SIZE } else { missing.min(READ_SIZE) }))
    }

    fn why_ended(&self) -> NetError {
        if self.buffer.is_empty() { NetError::Closed } else { NetError::Truncated }
    }
}

/// The reader's next step.
enum ReadStep {
    /// Return this message.
    Message(Version, List),
    /// Read at most this many bytes.
    Bytes(usize),
}

/// Reads at most `most` bytes, and returns how many. No buffer is allocated until data has arrived.
async fn read(stream: &mut (impl AsyncRead + Unpin), most: usize, into: &mut Vec<u8>) -> io::Result<usize> {
    poll_fn(|context| {
        let mut buffer = [0; READ_SIZE];
        let mut piece = ReadBuf::new(buffer.get_mut(..most).unwrap_or_default());
        ready!(Pin::new(&mut *stream).poll_read(context, &mut piece))?;
        into.extend_from_slice(piece.filled());
        Poll::Ready(Ok(piece.filled().len()))
    })
    .await
}

/// Sends a message of protocol 0, of at most `limit` bytes.
///
/// # Errors
/// The stream breaks, or the message is too large.
pub async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &List, limit: usize) -> Result<(), NetError> {
    stream.write_all(&frame::encode(Version::V0, message, limit)?).await?;
    Ok(stream.flush().await?)
}

/// Whether an address is of the family that the configuration asks for.
pub const fn is_of_family(family: Family, ip: &IpAddr) -> bool {
    match family {
        Family::Tcp4 => ip.is_ipv4(),
        Family::Tcp6 => ip.is_ipv6(),
        Family::Any => true,
    }
}

/// The maximum TCP segment size in both directions. With headers this gives 1280 bytes, which every IPv6 network and
/// usual tunnel carries. Heartbeats are small, so a network that silently drops large packets would otherwise show only
/// at a failover, with the new primary's first message.
const SEGMENT_BYTES: u32 = 1220;

/// Limits the segment size of a socket that is about to connect or listen. One end is enough. Not every system supports
/// it.
pub fn limit_segments(socket: &TcpSocket) {
    let _ = socket2::SockRef::from(socket).set_tcp_mss(SEGMENT_BYTES);
}

/// Opens connections to other nodes.
#[derive(Clone, Debug)]
pub struct Dialer {
    /// The source address; `None` lets the system choose.
    pub source: Option<IpAddr>,
    /// The addresses by which the peers know this node. If the system would choose another source address, one of these
    /// is used. A floating address may have become the first of its subnet.
    pub own: Rc<[IpAddr]>,
    /// Resolves host names.
    pub resolver: Resolver,
}

impl Dialer {
    /// Connects to the first address of `address` that answers. There is no timeout: the caller sets one, and uses
    /// [`timeout_error`](Self::timeout_error) to explain it.
    ///
    /// # Errors
    /// Fails if there is no address, or none answers.
    pub async fn connect(&self, address: &Address) -> Result<TcpStream, NetError> {
        let ips = match &address.host {
            Host::Ip(ip) => vec![*ip],
            Host::Name(name) => self.resolver.lookup(name).await.map_err(NetError::NoAddress)?,
        };
        let ips = happy_eyeballs::interleave_families(ips.into_iter().filter(|ip| is_of_family(address.family, ip)));
        match happy_eyeballs::first_success(
            ips.into_iter().map(|ip| self.connect_to(SocketAddr::new(ip, address.port))),
        )
        .await
        {
            Some(connected) => Ok(connected?),
            None => Err(NetError::NoAddress(format!("{address} has no address of the required family"))),
        }
    }

    /// The error for a connection attempt that timed out after `limit`: either the name service or the host is slow.
    pub fn timeout_error(&self, address: &Address, limit: Duration) -> NetError {
        match &address.host {
            Host::Name(name) if !self.resolver.knows(name) => NetError::NoAddress(format!(
                "the name {name} cannot be looked up: no answer within {limit:?}: check the name service of this \
                 host (/etc/resolv.conf)"
            )),
            _ => NetError::Timeout(limit),
        }
    }

    async fn connect_to(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(source) = self.source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
            check_source(source, address.ip())?;
            socket.bind(SocketAddr::new(source, 0))?;
        } else if let Some(known) = self.known_source(address.ip()) {
            // Ignore a failure, because behind NAT this is not an address of this host.
            let _ = socket.bind(SocketAddr::new(known, 0));
        }
        limit_segments(&socket);
        let stream = socket.connect(address).await?;
        configure_stream(&stream)?;
        Ok(stream)
    }

    /// The closest of the addresses by which the peers know this node, if the system would choose one that they do not
    /// know.
    fn known_source(&self, to: IpAddr) -> Option<IpAddr> {
        let chosen = if self.own.is_empty() { None } else { source_to(to).ok() }?;
        nearest(&self.own, chosen).filter(|_| !self.own.contains(&chosen))
    }
}

/// Why no other host can reach a node that listens on `ip`, if that is a loopback address.
pub fn why_nobody_reaches(listen: &Address, ip: IpAddr) -> Option<String> {
    let is = match listen.host {
        Host::Name(_) => format!("is {ip} on this host (see /etc/hosts),"),
        Host::Ip(_) => "is".to_string(),
    };
    ip.to_canonical().is_loopback().then(|| {
        format!(
            "listen {listen}: that {is} a loopback address, where no other node can reach it. Name an address that the others use, or leave \
             `listen` out"
        )
    })
}

/// Rejects a loopback source for a remote host, for which the system would only say "Invalid argument".
fn check_source(source: IpAddr, to: IpAddr) -> io::Result<()> {
    if source.is_loopback() && !to.is_loopback() && source_to(to).is_ok_and(|own| own != to) {
        let why =
            format!("no other host is reachable from {source}, the `listen` address of this node: remove `listen`");
        return Err(io::Error::other(why));
    }
    Ok(())
}

/// The address in `own` that has the most leading bits in common with `to`.
fn nearest(own: &[IpAddr], to: IpAddr) -> Option<IpAddr> {
    let common = |ip: &IpAddr| match (ip, to) {
        (IpAddr::V4(ip), IpAddr::V4(to)) => Some((ip.to_bits() ^ to.to_bits()).leading_zeros()),
        (IpAddr::V6(ip), IpAddr::V6(to)) => Some((ip.to_bits() ^ to.to_bits()).leading_zeros()),
        _ => None,
    };
    own.iter().filter_map(|ip| Some((common(ip)?, *ip))).max_by_key(|(common, _)| *common).map(|(_, ip)| ip)
}

/// The literal IP addresses of this node. Empty if it has a name in one network and an address in another: connections
/// into the first would then use that address, and fail with the second network.
pub fn literal_ips<'a>(called: impl IntoIterator<Item = &'a Address>) -> Rc<[IpAddr]> {
    let mut ips = Vec::new();
    for address in called {
        for path in address.paths() {
            match path.host {
                Host::Ip(ip) => ips.push(ip),
                Host::Name(_) if address.alternates.is_empty() => {}
                Host::Name(_) => return Rc::default(),
            }
        }
    }
    ips.into()
}

/// The source address that the system would use for `ip`. Connecting a datagram socket sends nothing.
///
/// # Errors
/// Fails if there is no route to the address.
pub fn source_to(ip: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // Any port but 0 will do.
    socket.connect((ip, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// The idle time after which the kernel sends TCP keepalives. A firewall between two nodes would otherwise forget the
/// connection.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Configures a connection between nodes: no send delay, and TCP keepalives.
///
/// # Errors
/// Fails if the connection is gone.
pub fn configure_stream(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

/// Connects, and sends a request as the first message, signed when there is a key.
///
/// # Errors
/// As for [`Dialer::connect`] and [`send`].
pub async fn send_request(
    dialer: &Dialer,
    address: &Address,
    key: Option<&Key>,
    request: &Request,
) -> Result<TcpStream, NetError> {
    let mut stream = dialer.connect(address).await?;
    let signature = match key {
        None => None,
        Some(key) => {
            let (client, server) = (stream.local_addr()?, stream.peer_addr()?);
            Some(Signature::new(key.algorithm, key.secret.as_bytes(), clock::unix_time_s(), client, server))
        }
    };
    let message = request.encode(Via::Network(signature.as_ref()));
    send(&mut stream, &message, frame::NETWORK_LIMIT).await?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str) -> Vec<u8> {
        frame::encode(Version::V0, &List::new().with_str("text", text), frame::NETWORK_LIMIT).unwrap()
    }

    fn run<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
    }

    #[test]
    fn network_error_gives_its_meaning_and_advice_without_a_number() {
        let text = |errno: Errno| NetError::from(io::Error::from(errno)).to_string();
        assert_eq!(text(Errno::CONNREFUSED), "hastmon does not run there (connection refused): start it");
        for (errno, words, place) in [
            (Errno::HOSTUNREACH, "no route to host", "of that host"),
            (Errno::TIMEDOUT, "timed out", "of that host"),
            (Errno::NETUNREACH, "network unreachable", "this host"),
            (Errno::PERM, "not permitted", "its own firewall"),
            (Errno::ADDRNOTAVAIL, "address not available", "`listen`"),
            (Errno::CONNRESET, "connection reset", "hastmon there has ended"),
            (Errno::PIPE, "connection reset", "hastmon there has ended"),
            (Errno::MFILE, "Too many open files", ""),
        ] {
            let text = text(errno);
            assert!(text.contains(words) && text.contains(place) && !text.contains("os error"), "{text}");
        }
        let late = NetError::Timeout(Duration::from_secs(1)).to_string();
        assert_eq!(
            late,
            "no answer within 1s: check the power, cable and firewall of that host, and its address in the local \
             configuration"
        );
    }

    #[test]
    fn messages_are_read_one_by_one_however_they_are_cut() {
        run(async {
            let bytes = [message("one"), message("two")].concat();
            for cut in 1..bytes.len() {
                let (first, second) = bytes.split_at(cut);
                let mut stream = stream_of(&[first, second]);
                let mut reader = MessageReader::new(frame::NETWORK_LIMIT);
                assert_eq!(reader.next(&mut stream).await.unwrap().str("text"), Some("one"));
                assert_eq!(reader.next(&mut stream).await.unwrap().str("text"), Some("two"));
                assert!(matches!(reader.next(&mut stream).await, Err(NetError::Closed)));
            }
        });
    }

    #[test]
    fn nothing_of_the_next_message_is_taken_off_the_stream() {
        run(async {
            let bytes = [message("one"), message("two")].concat();
            let mut stream = bytes.as_slice();
            MessageReader::new(frame::NETWORK_LIMIT).next(&mut stream).await.unwrap();
            assert_eq!(stream, message("two"));
        });
    }

    #[test]
    fn connection_uses_a_source_address_that_the_peers_know() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let own = ["192.0.2.1", "10.0.0.1", "2001:db8::1"].map(ip);
        for (chosen, expected) in
            [("192.0.2.100", "192.0.2.1"), ("10.0.0.100", "10.0.0.1"), ("2001:db8::ff", "2001:db8::1")]
        {
            assert_eq!(nearest(&own, ip(chosen)), Some(ip(expected)));
        }
        assert_eq!(nearest(&own[..2], ip("::1")), None);
        let dialer = |own: &[IpAddr]| Dialer { source: None, own: own.into(), resolver: Resolver::new() };
        let to = ip("127.0.0.1");
        assert_eq!(dialer(&own).known_source(to), nearest(&own, to));
        assert_eq!((dialer(&[]).known_source(to), dialer(&[to]).known_source(to)), (None, None));
        run(async {
            let listener = tokio::net::TcpListener::bind((to, 0)).await.unwrap();
            let place = listener.local_addr().unwrap();
            // A local address is used, and one that is not local does no harm.
            for (own, from) in [("127.0.0.9", "127.0.0.9"), ("192.0.2.1", "127.0.0.1")] {
                let stream = dialer(&[ip(own)]).connect(&place.to_string().parse().unwrap()).await.unwrap();
                assert_eq!(stream.local_addr().unwrap().ip(), ip(from));
            }
        });
    }

    #[test]
    fn message_of_an_unexpected_version_is_refused() {
        run(async {
            let newer = frame::encode(Version::V1, &List::new().with_u8("x", 1), 100).unwrap();
            let error = MessageReader::new(frame::NETWORK_LIMIT).next(&mut newer.as_slice()).await;
            assert!(matches!(error, Err(NetError::Frame(frame::HeaderError::Version(1)))));
            let mut both = MessageReader::with_versions(&[Version::V0, Version::V1], frame::NETWORK_LIMIT);
            assert_eq!(both.next_with_version(&mut newer.as_slice()).await.unwrap().0, Version::V1);
            assert_eq!(both.next_with_version(&mut message("x").as_slice()).await.unwrap().0, Version::V0);
        });
    }

    #[test]
    fn a_message_that_ends_early_or_is_too_large_is_an_error() {
        run(async {
            let bytes = message("one");
            let mut torn = bytes.get(..bytes.len() - 1).unwrap();
            let error = MessageReader::new(frame::NETWORK_LIMIT).next(&mut torn).await;
            assert!(matches!(error, Err(NetError::Truncated)));
            let error = MessageReader::new(8).next(&mut bytes.as_slice()).await;
            assert!(matches!(error, Err(NetError::Frame(_))));
        });
    }

    #[test]
    fn cancelling_a_read_loses_nothing() {
        run(async {
            let bytes = message("one");
            let (ours, mut theirs) = tokio::io::duplex(1024);
            let mut ours = ours;
            let mut reader = MessageReader::new(frame::NETWORK_LIMIT);
            for byte in &bytes {
                let cancelled =
                    tokio::time::timeout(std::time::Duration::from_millis(1), reader.next(&mut ours)).await.is_err();
                assert!(cancelled);
                theirs.write_all(&[*byte]).await.unwrap();
            }
            assert_eq!(reader.next(&mut ours).await.unwrap().str("text"), Some("one"));
        });
    }

    /// A stream that gives its parts one read at a time.
    fn stream_of(parts: &[&[u8]]) -> impl AsyncRead + Unpin + use<> {
        let parts: Vec<Vec<u8>> = parts.iter().map(|part| part.to_vec()).collect();
        let (ours, mut theirs) = tokio::io::duplex(1);
        tokio::spawn(async move {
            for part in parts {
                let _ = theirs.write_all(&part).await;
            }
        });
        ours
    }
}
