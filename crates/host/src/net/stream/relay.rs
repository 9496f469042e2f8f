//! Carries one stream between a local socket and an admitted connection, in a thread of the replica helper.
//!
//! Each frame is a length of two bytes and a Noise message. The first names the service, and its answer says whether
//! that is offered. Each later frame has a piece of data or acknowledges pieces. An empty piece ends a direction, so a
//! connection that merely closes is known to be broken. The connection is read even while the part does not read, so
//! silence always means that the peer is lost.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_part::store::channel::{Ending, Services, Stream};
use rustix::event::{PollFd, PollFlags, poll};
use snow::{Builder, HandshakeState, TransportState};

use super::StreamKey;
use super::window::{MAX_PIECES, Window};
use crate::net::describe_io_error;
use crate::os::{clock, thread};

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// The largest Noise message.
pub(super) const MAX_MESSAGE: usize = 65_535;
/// The size of the length before each message.
pub(super) const LENGTH_SIZE: usize = 2;
/// The size of a message's authentication tag.
pub(super) const TAG_SIZE: usize = 16;
/// The most data in a message, which also has a tag and its kind.
const MAX_PIECE: usize = MAX_MESSAGE - TAG_SIZE - 1;
/// The kind of a message with a piece of data.
const DATA: u8 = 0;
/// The kind of a message with the number of pieces that were passed to the part since the last such message.
const ACKNOWLEDGEMENT: u8 = 1;
/// An idle stream sends an empty acknowledgement this often.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// A peer that is silent for this long is lost. It covers several retransmissions of a keepalive.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// Requests `service`, and starts the thread that carries the stream. Returns `None` if the peer does not offer it.
///
/// # Errors
/// Fails if the connection breaks, or no thread can be started.
pub fn open(connection: TcpStream, key: &StreamKey, peer: &str, service: &str) -> io::Result<Option<Stream>> {
    let mut noise = prepare(&connection, key)?.build_initiator().map_err(noise_error)?;
    write_handshake(&connection, &mut noise, service.as_bytes())?;
    if read_handshake(&connection, &mut noise)? != [u8::from(true)] {
        return Ok(None);
    }
    let (socket, local) = UnixStream::pair()?;
    let stream = Stream { socket, peer: peer.to_owned(), service: service.to_owned(), ending: Ending::default() };
    let ending = stream.ending.clone();
    thread::spawn("stream", move || carry(&connection, noise, &local, &ending))?;
    Ok(Some(stream))
}

/// Passes an incoming stream to its service, and carries it until it ends.
///
/// # Errors
/// Fails if the connection breaks before the service has the stream.
pub fn serve(connection: &TcpStream, key: &StreamKey, peer: String, services: &Services) -> io::Result<()> {
    let mut noise = prepare(connection, key)?.build_responder().map_err(noise_error)?;
    let service = String::from_utf8(read_handshake(connection, &mut noise)?).map_err(io::Error::other)?;
    let ((socket, local), ending) = (UnixStream::pair()?, Ending::default());
    let is_offered = services.deliver(Stream { socket, peer, service, ending: ending.clone() }).is_ok();
    match write_handshake(connection, &mut noise, &[u8::from(is_offered)]) {
        Ok(()) if is_offered => carry(connection, noise, &local, &ending),
        Ok(()) => {}
        Err(error) => ending.set_broken(describe(&error)),
    }
    Ok(())
}

/// Explains an error of this module.
pub fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "the other node broke off the transfer".to_owned()
        }
        ErrorKind::TimedOut | ErrorKind::WouldBlock => {
            format!("the other node has not answered for {} s", SILENCE_LIMIT.as_secs())
        }
        _ => describe_io_error(error),
    }
}

pub(super) fn noise_error(error: snow::Error) -> io::Error {
    io::Error::other(format!("the encrypted data is damaged ({error})"))
}

pub(super) fn prepare<'a>(connection: &TcpStream, key: &'a StreamKey) -> io::Result<Builder<'a>> {
    connection.set_nonblocking(false)?;
    connection.set_read_timeout(Some(SILENCE_LIMIT))?;
    connection.set_write_timeout(Some(SILENCE_LIMIT))?;
    Builder::new(PATTERN.parse().map_err(noise_error)?).psk(0, key).map_err(noise_error)
}

/// Builds a frame from the message of at most `room` bytes that `seal` writes.
pub(super) fn frame(room: usize, seal: impl FnOnce(&mut [u8]) -> Result<usize, snow::Error>) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; LENGTH_SIZE + room];
    let (length, message) = frame.split_at_mut(LENGTH_SIZE);
    let size = seal(message).map_err(noise_error)?;
    length.copy_from_slice(&u16::try_from(size).map_err(io::Error::other)?.to_be_bytes());
    frame.truncate(LENGTH_SIZE + size);
    Ok(frame)
}

pub(super) fn write_handshake(
    mut connection: &TcpStream,
    noise: &mut HandshakeState,
    payload: &[u8],
) -> io::Result<()> {
    connection.write_all(&frame(MAX_MESSAGE, |message| noise.write_message(payload, message))?)
}

pub(super) fn read_handshake(mut connection: &TcpStream, noise: &mut HandshakeState) -> io::Result<Vec<u8>> {
    let mut length = [0; LENGTH_SIZE];
    connection.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    connection.read_exact(&mut message)?;
    let mut payload = vec![0; message.len()];
    let size = noise.read_message(&message, &mut payload).map_err(noise_error)?;
    payload.truncate(size);
    Ok(payload)
}

/// Carries the stream until it ends. `ending` has the outcome before the caller closes `local`.
fn carry(connection: &TcpStream, noise: HandshakeState, local: &UnixStream, ending: &Ending) {
    let outcome = Relay::new(connection, noise, local).and_then(|mut relay| match relay.run() {
        Err(_) if relay.input == InputState::Complete => Ok(()),
        outcome => outcome,
    });
    if let Err(error) = outcome {
        ending.set_broken(describe(&error));
    }
}

/// The state of the direction from the peer to the part.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InputState {
    Open,
    /// The part has been given everything, and the end.
    Complete,
    /// The part has closed its socket early.
    Unwanted,
}

struct Relay<'a> {
    connection: &'a TcpStream,
    local: &'a UnixStream,
    cipher: TransportState,
    window: Window,
    /// Room for one read from either socket.
    buffer: Vec<u8>,
    /// The rest of the frame that is being sent.
    unsent: Vec<u8>,
    /// The beginning of the frame that is being received.
    received: Vec<u8>,
    /// The pieces that the part has not taken yet.
    pieces: VecDeque<Vec<u8>>,
    /// The number of pieces that the part has taken since the last acknowledgement.
    taken: usize,
    input: InputState,
    has_sent_end: bool,
    sent_at: Instant,
    heard_at: Instant,
}

impl<'a> Relay<'a> {
    fn new(connection: &'a TcpStream, noise: HandshakeState, local: &'a UnixStream) -> io::Result<Self> {
        connection.set_nonblocking(true)?;
        local.set_nonblocking(true)?;
        let now = clock::now();
        Ok(Self {
            connection,
            local,
            cipher: noise.into_transport_mode().map_err(noise_error)?,
            window: Window::new(now),
            buffer: vec![0; LENGTH_SIZE + MAX_MESSAGE],
            unsent: Vec::new(),
            received: Vec::new(),
            pieces: VecDeque::new(),
            taken: 0,
            input: InputState::Open,
            has_sent_end: false,
            sent_at: now,
            heard_at: now,
        })
    }

    fn run(&mut self) -> io::Result<()> {
        loop {
            let now = clock::now();
            self.receive(now)?;
            self.deliver();
            self.send(now)?;
            // Closing a connection can discard what is on its way, so the end must have been acknowledged.
            if self.has_sent_end && self.window.is_empty() && self.input != InputState::Open {
                return Ok(());
            }
            if now.since(self.heard_at) > SILENCE_LIMIT {
                return Err(ErrorKind::TimedOut.into());
            }
            self.wait(now)?;
        }
    }

    fn receive(&mut self, now: Instant) -> io::Result<()> {
        match self.connection.read(&mut self.buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(size) => self.received.extend_from_slice(self.buffer.get(..size).unwrap_or_default()),
            Err(error) if must_wait(&error) => return Ok(()),
            Err(error) => return Err(error),
        }
        self.heard_at = now;
        while let Some((length, rest)) = self.received.split_first_chunk::<LENGTH_SIZE>() {
            let length = usize::from(u16::from_be_bytes(*length));
            let Some(message) = rest.get(..length) else { break };
            let size = self.cipher.read_message(message, &mut self.buffer).map_err(noise_error)?;
            self.received.drain(..LENGTH_SIZE + length);
            match self.buffer.get(..size) {
                Some([DATA, piece @ ..]) if self.pieces.len() < MAX_PIECES => self.pieces.push_back(piece.to_vec()),
                Some([ACKNOWLEDGEMENT, count]) => (0..*count).for_each(|_| self.window.on_acknowledged(now)),
                _ => return Err(io::Error::other("the other node sent an invalid message")),
            }
        }
        Ok(())
    }

    /// Passes pieces to the part for as long as it takes them.
    fn deliver(&mut self) {
        while let Some(piece) = self.pieces.front_mut() {
            match self.input {
                InputState::Open if piece.is_empty() => {
                    let _ = self.local.shutdown(Shutdown::Write);
                    self.input = InputState::Complete;
                }
                InputState::Open => match self.local.write(piece) {
                    Ok(size) if size < piece.len() => return drop(piece.drain(..size)),
                    Ok(_) => {}
                    Err(error) if is_closed(&error) => self.input = InputState::Unwanted,
                    Err(_) => return,
                },
                InputState::Complete | InputState::Unwanted => {}
            }
            self.pieces.pop_front();
            self.taken += 1;
        }
    }

    fn send(&mut self, now: Instant) -> io::Result<()> {
        self.flush()?;
        if self.unsent.is_empty() && (self.taken > 0 || now.since(self.sent_at) >= KEEPALIVE) {
            let payload = [ACKNOWLEDGEMENT, u8::try_from(self.taken).map_err(io::Error::other)?];
            self.unsent = seal(&mut self.cipher, &payload)?;
            (self.taken, self.sent_at) = (0, now);
            self.flush()?;
        }
        let room = self.room(now);
        let Some([kind, piece @ ..]) = self.buffer.get_mut(..=room).filter(|_| room > 0) else { return Ok(()) };
        *kind = DATA;
        let size = match self.local.read(piece) {
            Ok(size) => size,
            Err(error) if must_wait(&error) => return Ok(()),
            Err(error) if is_closed(&error) => 0,
            Err(error) => return Err(error),
        };
        self.unsent = seal(&mut self.cipher, self.buffer.get(..=size).unwrap_or_default())?;
        self.window.on_sent(now, size);
        (self.has_sent_end, self.sent_at) = (size == 0, now);
        self.flush()
    }

    /// How many bytes may be read from the part now.
    fn room(&mut self, now: Instant) -> usize {
        if self.has_sent_end || !self.unsent.is_empty() { 0 } else { self.window.room(now).min(MAX_PIECE) }
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            match self.connection.write(&self.unsent) {
                Ok(size) => drop(self.unsent.drain(..size)),
                Err(error) if must_wait(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn wait(&mut self, now: Instant) -> io::Result<()> {
        let (mut remote, mut local) = (PollFlags::IN, PollFlags::empty());
        remote.set(PollFlags::OUT, !self.unsent.is_empty());
        local.set(PollFlags::IN, self.room(now) > 0);
        local.set(PollFlags::OUT, !self.pieces.is_empty());
        let mut watched = vec![PollFd::new(self.connection, remote)];
        // A closed socket is always reported, even if no event is requested.
        if !local.is_empty() {
            watched.push(PollFd::new(self.local, local));
        }
        match poll(&mut watched, KEEPALIVE.try_into().ok().as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn seal(cipher: &mut TransportState, payload: &[u8]) -> io::Result<Vec<u8>> {
    frame(payload.len() + TAG_SIZE, |message| cipher.write_message(payload, message))
}

fn must_wait(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Whether an error of the local socket means that the part has closed it.
fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::NotConnected)
}
