//! A NAT gateway on loopback. It forwards connections from one address to another, using its own source address, and
//! records the first message of each.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use hastmon_core::wire::frame::HEADER_SIZE;
use hastmon_core::wire::nv::List;

use super::try_connect_from;

/// The first message of a connection, as it was sent.
#[derive(Clone, Debug)]
pub(super) struct FirstMessage {
    pub(super) bytes: Vec<u8>,
    pub(super) list: List,
    pub(super) is_answered: bool,
}

#[derive(Default)]
struct Shared {
    is_off: AtomicBool,
    first_messages: Mutex<Vec<FirstMessage>>,
    /// Both ends of each connection that got a reply.
    streams: Mutex<Vec<TcpStream>>,
}

/// A running gateway. Dropping it closes the listener and all connections.
pub(super) struct Gateway {
    outside: SocketAddrV4,
    shared: Arc<Shared>,
}

impl Gateway {
    pub(super) fn new(outside: SocketAddrV4, own: Ipv4Addr, inside: SocketAddrV4) -> Self {
        let (listener, shared) = (TcpListener::bind(outside).unwrap(), Arc::<Shared>::default());
        let all = Arc::clone(&shared);
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !all.is_off.load(Ordering::SeqCst)).flatten() {
                let all = Arc::clone(&all);
                thread::spawn(move || forward(client, try_connect_from(own, inside).ok()?, &all).ok());
            }
        });
        Self { outside, shared }
    }

    pub(super) fn first_messages(&self) -> Vec<FirstMessage> {
        self.shared.first_messages.lock().unwrap().clone()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.shared.is_off.store(true, Ordering::SeqCst);
        // Wake the thread, which is blocked in accept.
        let _ = TcpStream::connect(self.outside);
        self.shared.streams.lock().unwrap().iter().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    }
}

/// Reads one message and returns both its framed bytes and its decoded content.
pub(crate) fn read_message(mut stream: &TcpStream) -> std::io::Result<(Vec<u8>, List)> {
    let mut bytes = vec![0; HEADER_SIZE];
    stream.read_exact(&mut bytes)?;
    bytes.resize(HEADER_SIZE + u32::from_le_bytes(bytes[1..].try_into().unwrap()) as usize, 0);
    stream.read_exact(&mut bytes[HEADER_SIZE..])?;
    let list = List::decode(&bytes[HEADER_SIZE..]).unwrap();
    Ok((bytes, list))
}

fn forward(client: TcpStream, mut server: TcpStream, shared: &Shared) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (bytes, list) = read_message(&client)?;
    server.write_all(&bytes)?;
    let is_answered = server.peek(&mut [0]).is_ok_and(|size| size > 0);
    shared.first_messages.lock().unwrap().push(FirstMessage { bytes, list, is_answered });
    if is_answered {
        shared.streams.lock().unwrap().extend([client.try_clone()?, server.try_clone()?]);
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&client, &server));
            copy(&server, &client);
        });
    }
    Ok(())
}
