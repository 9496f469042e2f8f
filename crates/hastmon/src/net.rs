//! Messages over a stream, and connections to other nodes. Reads and writes; decides nothing.

mod first;

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use hastmon_core::config::{Address, Family, Host, Key};
use hastmon_core::wire::frame::{self, HEADER_SIZE, Header, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::signature::Signature;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpSocket, TcpStream};

use crate::os::clock;
use crate::resolver::Resolver;

/// Why a conversation came to an end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NetError {
    /// The system says so.
    #[error("{}", in_words(.0))]
    Io(#[from] io::Error),
    /// The other side has closed the connection between two messages.
    #[error("the other side closed the connection")]
    Closed,
    /// The other side has closed the connection in the middle of a message.
    #[error("the other side closed the connection in the middle of a message")]
    Torn,
    /// The frame makes no sense.
    #[error(transparent)]
    Frame(#[from] frame::HeaderError),
    /// The message is too large to be sent.
    #[error(transparent)]
    TooLarge(#[from] frame::TooLarge),
    /// The message makes no sense.
    #[error(transparent)]
    Malformed(#[from] hastmon_core::wire::nv::DecodeError),
    /// The message is not the one that is due.
    #[error(transparent)]
    Lacks(#[from] hastmon_core::wire::Lacks),
    /// The other side answers with an error number.
    #[error("{}", peer_error(*.0))]
    Peer(i16),
    /// The other side closes the connection instead of answering.
    #[error(
        "it closes the connection without an answer: is this node in its friends, and the resource in its configuration?"
    )]
    Unanswered,
    /// The other side says something that is not due.
    #[error("it sent {0} out of turn")]
    OutOfTurn(&'static str),
    /// A name stands for no address, or for none of the right family.
    #[error("{0}")]
    NoAddress(String),
    /// Something took longer than it may.
    #[error("no answer within {0:?}: {LOOK_THERE}")]
    Timeout(std::time::Duration),
}

/// What keeps a host from answering.
const LOOK_THERE: &str =
    "look at the power, the cable and the firewall of that host, and at its address in the file here";

/// What an error of a connection to another node means, and what to look at: its number and the words of the system say neither.
pub(crate) fn in_words(error: &io::Error) -> String {
    use io::ErrorKind as Kind;
    let (meaning, system, to_do) = match error.kind() {
        Kind::ConnectionRefused => ("hastmon does not run there", "connection refused", "start it"),
        Kind::HostUnreachable => ("that host is not found", "no route to host", LOOK_THERE),
        Kind::TimedOut => ("that host does not answer", "timed out", LOOK_THERE),
        Kind::NetworkUnreachable | Kind::NetworkDown => {
            ("this host has no way there", "network unreachable", "look at its cable, addresses and routes")
        }
        Kind::PermissionDenied => ("this host may not call there", "not permitted", "look at its own firewall"),
        Kind::AddrNotAvailable => {
            ("this host cannot call from its address", "address not available", "does it have the one in `listen`?")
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
    /// Nobody listens at that address and port.
    pub(crate) fn is_refused(&self) -> bool {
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

/// What is read at once, in bytes: a beat, and its answer, with their frames.
const READ_AT_ONCE: usize = 1024;

/// Takes messages off a stream. Cancelling [`next`](Self::next) loses nothing: what was read stays here.
#[derive(Debug)]
pub(crate) struct MessageReader {
    versions: &'static [Version],
    limit: usize,
    is_alone: bool,
    buffer: Vec<u8>,
}

impl MessageReader {
    /// A reader of protocol 0 that takes no message larger than `limit` bytes.
    pub(crate) const fn new(limit: usize) -> Self {
        Self::taking(&[Version::V0], limit)
    }

    /// A reader that takes messages of these versions, none larger than `limit` bytes.
    pub(crate) const fn taking(versions: &'static [Version], limit: usize) -> Self {
        Self { versions, limit, is_alone: false, buffer: Vec::new() }
    }

    /// Nobody else will ever read from the stream: more than one message may be read at once.
    pub(crate) fn alone(self) -> Self {
        Self { is_alone: true, ..self }
    }

    /// The next message.
    ///
    /// # Errors
    /// The stream ends or breaks, or what it says makes no sense.
    pub(crate) async fn next(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<List, NetError> {
        Ok(self.next_with_version(stream).await?.1)
    }

    /// The next message, and the version that its frame has.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub(crate) async fn next_with_version(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<(Version, List), NetError> {
        loop {
            match self.due()? {
                Due::Message(version, message) => return Ok((version, message)),
                Due::Bytes(most) if read(stream, most, &mut self.buffer).await? == 0 => return Err(self.why_ended()),
                Due::Bytes(_) => {}
            }
        }
    }

    /// The next message if the system has all of it, whether the runtime has heard of that yet or not. What has come so far stays here.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub(crate) fn next_at_once(&mut self, stream: &TcpStream) -> Result<Option<List>, NetError> {
        let mut room = [0; READ_AT_ONCE];
        loop {
            let piece = match self.due()? {
                Due::Message(_, message) => return Ok(Some(message)),
                Due::Bytes(most) => room.get_mut(..most).unwrap_or_default(),
            };
            match rustix::io::read(stream, &mut *piece) {
                Ok(0) => return Err(self.why_ended()),
                Ok(size) => self.buffer.extend(piece.iter().take(size)),
                Err(Errno::AGAIN | Errno::INTR) => return Ok(None),
                Err(error) => return Err(io::Error::from(error).into()),
            }
        }
    }

    fn due(&mut self) -> Result<Due, NetError> {
        let missing = match self.buffer.first_chunk::<HEADER_SIZE>() {
            None => HEADER_SIZE - self.buffer.len(),
            Some(header) => {
                let header = Header::decode(*header, self.versions, self.limit)?;
                let whole = HEADER_SIZE + header.size;
                if let Some(body) = self.buffer.get(HEADER_SIZE..whole) {
                    let message = List::decode(body)?;
                    self.buffer.drain(..whole);
                    if self.buffer.is_empty() {
                        // Most connections are silent most of the time.
                        self.buffer = Vec::new();
                    }
                    return Ok(Due::Message(header.version, message));
                }
                whole - self.buffer.len()
            }
        };
        // Who is not alone takes no more than this message: the rest of the stream may be meant for another process.
        Ok(Due::Bytes(if self.is_alone { READ_AT_ONCE } else { missing.min(READ_AT_ONCE) }))
    }

    fn why_ended(&self) -> NetError {
        if self.buffer.is_empty() { NetError::Closed } else { NetError::Torn }
    }
}

/// What a reader has to do next.
enum Due {
    /// Give this.
    Message(Version, List),
    /// Read, so many at most.
    Bytes(usize),
}

/// Reads a piece of at most `most` bytes, and says how long it is. There is no room for it until it has come.
async fn read(stream: &mut (impl AsyncRead + Unpin), most: usize, into: &mut Vec<u8>) -> io::Result<usize> {
    poll_fn(|context| {
        let mut room = [0; READ_AT_ONCE];
        let mut piece = ReadBuf::new(room.get_mut(..most).unwrap_or_default());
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
pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &List, limit: usize) -> Result<(), NetError> {
    stream.write_all(&frame::encode(Version::V0, message, limit)?).await?;
    Ok(stream.flush().await?)
}

/// Whether an address is of the family that the configuration asks for.
pub(crate) const fn is_of(family: Family, ip: &IpAddr) -> bool {
    match family {
        Family::Tcp4 => ip.is_ipv4(),
        Family::Tcp6 => ip.is_ipv6(),
        Family::Any => true,
    }
}

/// The largest segment, both ways: with its headers it is the 1280 bytes that every network with IPv6 carries, and every usual tunnel. Heartbeats are
/// small, so a network that loses large packets without a word would show only with the first message of a new primary, at a failover.
const SEGMENT_BYTES: u32 = 1220;

/// For a socket that is about to call or listen. One end that does so is enough. Not every system takes it.
pub(crate) fn limit_segments(socket: &TcpSocket) {
    let _ = socket2::SockRef::from(socket).set_tcp_mss(SEGMENT_BYTES);
}

/// Opens connections to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    /// The address to leave from; `None`: whatever the system chooses.
    pub(crate) source: Option<IpAddr>,
    /// Where the others call this node. They know it by these: if the system would leave from another one, one of these is taken. A floating address may
    /// have become the first of its subnet.
    pub(crate) own: Rc<[IpAddr]>,
    /// Looks names up.
    pub(crate) resolver: Resolver,
}

impl Dialer {
    /// Connects to the first address of `address` that answers. Takes as long as the system takes: the caller sets the limit, and tells with
    /// [`late`](Self::late) what was late.
    ///
    /// # Errors
    /// No address, or none that answers.
    pub(crate) async fn connect(&self, address: &Address) -> Result<TcpStream, NetError> {
        let ips = match &address.host {
            Host::Ip(ip) => vec![*ip],
            Host::Name(name) => self.resolver.lookup(name).await.map_err(NetError::NoAddress)?,
        };
        let ips = first::in_turns(ips.into_iter().filter(|ip| is_of(address.family, ip)));
        match first::first(ips.into_iter().map(|ip| self.connect_to(SocketAddr::new(ip, address.port)))).await {
            Some(connected) => Ok(connected?),
            None => Err(NetError::NoAddress(format!("{address} has no address of the family that it asks for"))),
        }
    }

    /// Why nothing has come of a call within `limit`: the name service is slow, or the host.
    pub(crate) fn late(&self, address: &Address, limit: Duration) -> NetError {
        match &address.host {
            Host::Name(name) if !self.resolver.knows(name) => NetError::NoAddress(format!(
                "the name {name} cannot be looked up: no answer within {limit:?}: look at the name service of this host (/etc/resolv.conf)"
            )),
            _ => NetError::Timeout(limit),
        }
    }

    async fn connect_to(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(source) = self.source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
            may_call_from(source, address.ip())?;
            socket.bind(SocketAddr::new(source, 0))?;
        } else if let Some(known) = self.known_source(address.ip()) {
            // Behind a translator of addresses it is none of this host.
            let _ = socket.bind(SocketAddr::new(known, 0));
        }
        limit_segments(&socket);
        let stream = socket.connect(address).await?;
        suit(&stream)?;
        Ok(stream)
    }

    /// The nearest of the addresses that others know this node by, when the system would take one that they do not.
    fn known_source(&self, to: IpAddr) -> Option<IpAddr> {
        let chosen = if self.own.is_empty() { None } else { source_to(to).ok() }?;
        nearest(&self.own, chosen).filter(|_| !self.own.contains(&chosen))
    }
}

/// Why no other host reaches a node that listens at `ip`, if it is a loopback address.
pub(crate) fn why_nobody_reaches(listen: &Address, ip: IpAddr) -> Option<String> {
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

/// The system would only say: "Invalid argument".
fn may_call_from(source: IpAddr, to: IpAddr) -> io::Result<()> {
    if source.is_loopback() && !to.is_loopback() && source_to(to).is_ok_and(|own| own != to) {
        let why = format!("no other host can be called from {source}, the address of `listen` here: leave that out");
        return Err(io::Error::other(why));
    }
    Ok(())
}

/// The one that has most leading bits in common with `to`.
fn nearest(own: &[IpAddr], to: IpAddr) -> Option<IpAddr> {
    let common = |ip: &IpAddr| match (ip, to) {
        (IpAddr::V4(ip), IpAddr::V4(to)) => Some((ip.to_bits() ^ to.to_bits()).leading_zeros()),
        (IpAddr::V6(ip), IpAddr::V6(to)) => Some((ip.to_bits() ^ to.to_bits()).leading_zeros()),
        _ => None,
    };
    own.iter().filter_map(|ip| Some((common(ip)?, *ip))).max_by_key(|(common, _)| *common).map(|(_, ip)| ip)
}

/// The addresses of this node, as far as they are no names. None where it has a name in one network and an address in another: calls into the first
/// would leave from that address, and be lost with the second.
pub(crate) fn literal<'a>(called: impl IntoIterator<Item = &'a Address>) -> Rc<[IpAddr]> {
    let mut ips = Vec::new();
    for address in called {
        for way in address.ways() {
            match way.host {
                Host::Ip(ip) => ips.push(ip),
                Host::Name(_) if address.also.is_empty() => {}
                Host::Name(_) => return Rc::default(),
            }
        }
    }
    ips.into()
}

/// The address that the system would call from. To connect a datagram socket sends nothing.
///
/// # Errors
/// There is no way to that address.
pub(crate) fn source_to(ip: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // Any port but 0 will do.
    socket.connect((ip, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// A connection on which nothing is said for so long is asked by the kernel whether it is still there. A firewall between two nodes forgets it otherwise.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Makes a connection fit for what nodes say to each other: at once, and after a long silence as well.
///
/// # Errors
/// It is gone.
pub(crate) fn suit(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

/// Connects, and sends a request as the first message, signed when there is a key.
///
/// # Errors
/// As for [`Dialer::connect`] and [`send`].
pub(crate) async fn ask(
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
    fn an_error_of_the_network_says_what_it_means_and_what_to_look_at_and_no_number() {
        let told = |errno: Errno| NetError::from(io::Error::from(errno)).to_string();
        assert_eq!(told(Errno::CONNREFUSED), "hastmon does not run there (connection refused): start it");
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
            let told = told(errno);
            assert!(told.contains(words) && told.contains(place) && !told.contains("os error"), "{told}");
        }
        let late = NetError::Timeout(Duration::from_secs(1)).to_string();
        assert_eq!(
            late,
            "no answer within 1s: look at the power, the cable and the firewall of that host, and at its address in the file here"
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
    fn a_call_leaves_from_an_address_that_the_others_know() {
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
            // One of this host is taken, and one that is none of it does no harm.
            for (own, from) in [("127.0.0.9", "127.0.0.9"), ("192.0.2.1", "127.0.0.1")] {
                let stream = dialer(&[ip(own)]).connect(&place.to_string().parse().unwrap()).await.unwrap();
                assert_eq!(stream.local_addr().unwrap().ip(), ip(from));
            }
        });
    }

    #[test]
    fn a_message_of_a_version_that_is_not_asked_for_is_refused() {
        run(async {
            let newer = frame::encode(Version::V1, &List::new().with_u8("x", 1), 100).unwrap();
            let error = MessageReader::new(frame::NETWORK_LIMIT).next(&mut newer.as_slice()).await;
            assert!(matches!(error, Err(NetError::Frame(frame::HeaderError::Version(1)))));
            let mut both = MessageReader::taking(&[Version::V0, Version::V1], frame::NETWORK_LIMIT);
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
            assert!(matches!(error, Err(NetError::Torn)));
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
