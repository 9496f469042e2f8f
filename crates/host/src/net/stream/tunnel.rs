//! Encrypts one connection between two database servers, over an admitted connection.
//!
//! Commits wait for each round trip, so each direction has a blocking thread, and nothing is acknowledged. The servers'
//! own protocols detect a connection that was cut short.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use snow::StatelessTransportState;
use socket2::{SockRef, Socket, TcpKeepalive};

use super::StreamKey;
use super::relay::{LENGTH_SIZE, MAX_MESSAGE, TAG_SIZE, frame, noise_error, prepare, read_handshake, write_handshake};
use crate::os::thread;

/// The idle time before the first keepalive, and the time between two.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(1));
/// The unanswered keepalives after which the primary's end gives up. It outlasts the patience of every standby.
const MAX_KEEPALIVES: u32 = 60;
/// Once one server has closed its connection, the other has this long to do the same.
const LINGER: Duration = Duration::from_secs(10);

/// One end of a tunnel.
#[derive(Serialize, Deserialize)]
pub enum End {
    /// The standby's end. It gives up on a peer that is silent for this long.
    Entrance(Duration),
    /// The primary's end. If it has two texts, it replaces the first one that the standby sends by the second.
    Exit(Option<[String; 2]>),
}

/// Carries the bytes between a local server and `remote`, until one of them closes its connection.
///
/// # Errors
/// Fails if the peer lacks the key, or no thread can be started.
pub fn carry(local: Socket, remote: TcpStream, key: &StreamKey, end: End) -> io::Result<()> {
    let cipher = shake_hands(&remote, key, &end)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE.0).with_interval(KEEPALIVE.1);
    let (count, replacement) = match end {
        End::Entrance(patience) => {
            // At the primary's end, this option would also end the connection of a standby that is too busy to read.
            #[cfg(target_os = "linux")]
            SockRef::from(&remote).set_tcp_user_timeout(Some(patience))?;
            local.set_tcp_nodelay(true)?;
            (u32::try_from(patience.as_secs()).unwrap_or(MAX_KEEPALIVES), None)
        }
        End::Exit(replacement) => (MAX_KEEPALIVES, replacement),
    };
    SockRef::from(&remote).set_tcp_keepalive(&keepalive.with_retries(count))?;
    remote.set_nodelay(true)?;
    remote.set_read_timeout(None)?;
    remote.set_write_timeout(None)?;
    local.set_nonblocking(false)?;
    let (outward, (ended, ends)) = (Arc::new(Tunnel { local, remote, cipher }), mpsc::channel());
    let (inward, also_ended) = (Arc::clone(&outward), ended.clone());
    thread::spawn("send", move || _ = ended.send((outward.send(), outward.remote.shutdown(Shutdown::Write))))?;
    thread::spawn("receive", move || {
        let _ = also_ended.send((inward.receive(replacement), inward.local.shutdown(Shutdown::Write)));
    })?;
    // Either way of ending is an ordinary one for the servers.
    let _ = (ends.recv(), ends.recv_timeout(LINGER));
    Ok(())
}

fn shake_hands(remote: &TcpStream, key: &StreamKey, end: &End) -> io::Result<StatelessTransportState> {
    let builder = prepare(remote, key)?;
    let noise = if matches!(end, End::Entrance(_)) {
        let mut noise = builder.build_initiator().map_err(noise_error)?;
        write_handshake(remote, &mut noise, &[])?;
        read_handshake(remote, &mut noise)?;
        noise
    } else {
        let mut noise = builder.build_responder().map_err(noise_error)?;
        read_handshake(remote, &mut noise)?;
        write_handshake(remote, &mut noise, &[])?;
        noise
    };
    noise.into_stateless_transport_mode().map_err(noise_error)
}

struct Tunnel {
    local: Socket,
    remote: TcpStream,
    cipher: StatelessTransportState,
}

impl Tunnel {
    fn send(&self) -> io::Result<()> {
        let mut buffer = vec![0; MAX_MESSAGE - TAG_SIZE];
        for nonce in 0.. {
            let size = (&self.local).read(&mut buffer)?;
            let Some(piece @ [_, ..]) = buffer.get(..size) else { break };
            (&self.remote)
                .write_all(&frame(size + TAG_SIZE, |message| self.cipher.write_message(nonce, piece, message))?)?;
        }
        Ok(())
    }

    fn receive(&self, mut replacement: Option<[String; 2]>) -> io::Result<()> {
        let mut input = io::BufReader::with_capacity(LENGTH_SIZE + MAX_MESSAGE, &self.remote);
        let (mut message, mut buffer) = (Vec::new(), vec![0; MAX_MESSAGE]);
        for nonce in 0.. {
            let mut length = [0; LENGTH_SIZE];
            input.read_exact(&mut length)?;
            message.resize(u16::from_be_bytes(length).into(), 0);
            input.read_exact(&mut message)?;
            let size = self.cipher.read_message(nonce, &message, &mut buffer).map_err(noise_error)?;
            let piece = buffer.get(..size).unwrap_or_default();
            let replaced = replacement.as_ref().and_then(|[old, new]| replace(piece, old, new));
            if replaced.is_some() {
                replacement = None;
            }
            // A server that has closed its connection may have written data that is still to be sent.
            let _ = (&self.local).write_all(replaced.as_ref().map_or(piece, String::as_bytes));
        }
        Ok(())
    }
}

/// A login is short and is written at once, so it arrives in one piece.
fn replace(piece: &[u8], old: &str, new: &str) -> Option<String> {
    let (before, after) = str::from_utf8(piece).ok()?.split_once(old)?;
    Some([before, new, after].concat())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
    }

    /// Returns the connections of the standby's server and of the primary's.
    fn tunnel(keys: [StreamKey; 2], replacement: Option<[String; 2]>) -> (TcpStream, UnixStream) {
        let ((standby, entrance), (near, far)) = (connection(), connection());
        let (exit, primary) = UnixStream::pair().unwrap();
        let patience = Duration::from_secs(60);
        std::thread::spawn(move || carry(entrance.into(), near, &keys[0], End::Entrance(patience)));
        std::thread::spawn(move || carry(exit.into(), far, &keys[1], End::Exit(replacement)));
        (standby, primary)
    }

    #[test]
    fn all_that_a_primary_wrote_before_its_exit_arrives_and_only_the_first_login_is_replaced() {
        let (mut standby, mut primary) = tunnel([[1; 32]; 2], Some(["shared".into(), "own".into()]));
        for (sent, expected) in [("PING", "PING"), ("AUTH shared.", "AUTH own."), ("shared", "shared")] {
            standby.write_all(sent.as_bytes()).unwrap();
            let mut received = vec![0; expected.len()];
            primary.read_exact(&mut received).unwrap();
            assert_eq!(received, expected.as_bytes());
        }
        let log: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
        let written = log.clone();
        std::thread::spawn(move || primary.write_all(&written));
        let mut received = Vec::new();
        standby.read_to_end(&mut received).unwrap();
        assert!(received == log);
    }

    #[test]
    fn nothing_passes_with_another_key() {
        let (mut standby, mut primary) = tunnel([[1; 32], [2; 32]], None);
        let _ = standby.write_all(b"AUTH");
        assert_eq!(primary.read(&mut [0; 4]).unwrap(), 0);
    }
}
