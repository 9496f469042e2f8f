//! Tests of streams on the loopback interface.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::thread;

use hastmon_core::config::{Address, Key};
use hastmon_core::wire::frame::{NETWORK_LIMIT, Version};
use hastmon_core::wire::remote_status::Inquiry;
use hastmon_part::store::channel::{Channel, ConnectError, Services, Stream, Transport};
use tokio::sync::mpsc;

use super::admission::{DataPeer, Offers};
use super::{StreamKey, relay};
use crate::net::resolver::Resolver;
use crate::net::secure::tests::key;
use crate::net::{Dialer, MessageReader};
use crate::os::task::spawn_local;

struct NoTransport;

impl Transport for NoTransport {
    fn carry(&self, _: &str, _: TcpStream, _: std::time::Duration) -> std::io::Result<()> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn connect(&self, _: &str, _: &str) -> Result<Stream, ConnectError> {
        Err(ConnectError::NotListening)
    }
}

fn connection() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
}

/// Both ends of a stream from a to b, which offers only "files".
fn stream_over((near, far): (TcpStream, TcpStream), service: &str) -> Option<(Stream, Stream)> {
    let services = Services::default();
    let incoming = Channel::new(Arc::new(NoTransport), services.clone()).listen("files");
    thread::spawn(move || relay::serve(&far, &[7; 32], "a".to_owned(), &services));
    let stream = relay::open(near, &[7; 32], "b", service).unwrap()?;
    Some((stream, incoming.recv().unwrap()))
}

fn read_all(stream: &Stream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = (&stream.socket).read_to_end(&mut bytes);
    bytes
}

#[test]
fn both_directions_carry_more_than_a_window_and_end_cleanly() {
    assert!(stream_over(connection(), "other").is_none());
    let (a, b) = stream_over(connection(), "files").unwrap();
    assert_eq!([&*a.peer, &*b.peer, &*b.service], ["b", "a", "files"]);
    let data = (0..=250).collect::<Vec<u8>>().repeat(20_000);
    thread::scope(|scope| {
        scope.spawn(|| (&a.socket).write_all(&data).and_then(|()| a.socket.shutdown(Shutdown::Write)).unwrap());
        scope.spawn(move || {
            std::io::copy(&mut &b.socket, &mut &b.socket).unwrap();
            assert_eq!(b.ending.check(), Ok(()));
        });
        assert!(read_all(&a) == data);
    });
    assert_eq!(a.ending.check(), Ok(()));
}

#[test]
fn writer_gets_an_error_and_the_last_words_of_a_peer_that_has_closed() {
    let (mut a, mut b) = stream_over(connection(), "files").unwrap();
    b.socket.write_all(b"disk full").unwrap();
    drop(b);
    assert!((0..100_000).any(|_| a.socket.write_all(&[0; 10_000]).is_err()));
    assert_eq!((read_all(&a), a.ending.check()), (b"disk full".to_vec(), Ok(())));
}

#[test]
fn closed_or_changed_connection_is_no_clean_end() {
    for inserted in [&[][..], &[0, 17], &[0; 40]] {
        let (near, far) = connection();
        let mut wire = near.try_clone().unwrap();
        let (_a, b) = stream_over((near, far), "files").unwrap();
        wire.write_all(inserted).unwrap();
        let _ = wire.shutdown(Shutdown::Write);
        assert!(read_all(&b).is_empty() && b.ending.check().is_err(), "{inserted:?}");
    }
}

#[test]
fn silent_peer_breaks_a_stream_but_an_idle_one_does_not() {
    let (mut idle_a, idle_b) = stream_over(connection(), "files").unwrap();
    let ((near, left), (right, far)) = (connection(), connection());
    let forwards_only_the_handshake = thread::spawn(move || {
        for (mut from, mut to) in [(&left, &right), (&right, &left)] {
            let mut length = [0; 2];
            from.read_exact(&mut length).unwrap();
            to.write_all(&length).unwrap();
            std::io::copy(&mut from.take(u16::from_be_bytes(length).into()), &mut to).unwrap();
        }
        (left, right)
    });
    let (a, _b) = stream_over((near, far), "files").unwrap();
    let _open = forwards_only_the_handshake.join().unwrap();
    assert!(read_all(&a).is_empty() && a.ending.check().unwrap_err().contains("has not answered"));
    idle_a.socket.write_all(b"still here").unwrap();
    drop(idle_a);
    assert_eq!((read_all(&idle_b), idle_b.ending.check()), (b"still here".to_vec(), Ok(())));
}

/// The node `name` as `me` knows it.
fn peer(me: &str, name: &str, addresses: &[&Address], key: Key) -> Rc<DataPeer> {
    Rc::new(DataPeer {
        name: name.to_owned(),
        addresses: addresses.iter().copied().cloned().collect(),
        own: Inquiry { version: "1".to_owned(), node: me.to_owned(), resource: "wiki".to_owned() },
        key,
        dialer: Dialer { source: None, own: Rc::default(), resolver: Resolver::new() },
        offers: Offers::default(),
    })
}

async fn listen() -> (tokio::net::TcpListener, Address) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string().parse().unwrap();
    (listener, address)
}

/// Answers callers that claim to be `peer`, and reports the keys of those that are admitted.
fn answer_all(listener: tokio::net::TcpListener, peer: Rc<DataPeer>) -> mpsc::UnboundedReceiver<StreamKey> {
    let (sender, keys) = mpsc::unbounded_channel();
    spawn_local(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let first = MessageReader::with_versions(&[Version::V1], NETWORK_LIMIT).next(&mut stream).await.unwrap();
            if let Ok(Some(admitted)) = peer.answer(stream, &first).await {
                sender.send(admitted.key).unwrap();
            }
        }
    });
    keys
}

#[test]
fn data_node_is_admitted_but_not_another_host_with_its_name_and_the_secret() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let ((on_a, at_a), (on_b, at_b), (_silent, dead)) = (listen().await, listen().await, listen().await);
        // The first network is down, and only a has the new secret yet.
        let a = peer("a", "b", &[&dead, &at_b], Key { former: Some(key("old").secret), ..key("new") });
        let _admitted_by_a = answer_all(on_a, Rc::clone(&a));
        let mut admitted_by_b = answer_all(on_b, peer("b", "a", &[&dead, &at_a], key("old")));
        for (name, secret, why) in
            [("b", "old", "a does not confirm"), ("b", "wrong", "keys differ"), ("c", "old", "other than c")]
        {
            let error = peer("a", name, &[&at_b], key(secret)).call("files").await.err().unwrap();
            assert!(error.to_string().contains(why), "{error}");
        }
        let admitted = a.call("files").await.unwrap();
        assert_eq!(admitted_by_b.recv().await, Some(admitted.key));
    });
}
