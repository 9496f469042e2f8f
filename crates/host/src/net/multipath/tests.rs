use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};

use hastmon_core::config::{Address, Key};
use hastmon_core::node::ConnId;
use hastmon_core::transport::multipath::PATH_LAG_TIMEOUT;
use hastmon_core::wire::frame::{NETWORK_LIMIT, Version};
use hastmon_core::wire::multipath;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::LocalSet;

use super::*;
use crate::net::resolver::Resolver;
use crate::net::secure::tests::key;
use crate::net::{Dialer, MessageReader};

/// The test timeout, long enough for a busy host. A passing test never waits for it.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Messages with this number or a higher one are not echoed.
const UNANSWERED: u64 = 1000;

/// The state of a simulated network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Net {
    Works,
    /// Data is dropped silently.
    Swallows,
    /// Connections are reset, and none can be made.
    Refuses,
}

/// An echo server with two addresses, each behind a cable that can fail.
struct Node {
    address: Address,
    cables: [watch::Sender<Net>; 2],
    received: Rc<RefCell<Vec<u64>>>,
}

impl Node {
    /// `is_old` simulates a version without multipath support.
    async fn new(key: Option<Key>, is_old: bool) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let place = listener.local_addr().unwrap();
        let received = Rc::<RefCell<Vec<u64>>>::default();
        tokio::task::spawn_local(serve(listener, key, is_old, Rc::clone(&received)));
        let (first, one) = cable(place).await;
        let (second, other) = cable(place).await;
        Self { address: format!("{first}+{second}").parse().unwrap(), cables: [one, other], received }
    }

    fn call(&self, key: Option<Key>) -> Box<DialRequest> {
        let hello = List::new().with_str("node", "a").with_str("resource", "web");
        let dialer = Dialer { source: None, own: Rc::default(), resolver: Resolver::new() };
        Box::new(DialRequest {
            dialer,
            address: self.address.clone(),
            not_there: Vec::new(),
            key,
            hello,
            timeout: Duration::from_secs(2),
        })
    }

    fn set(&self, cable: usize, net: Net) {
        self.cables[cable].send_replace(net);
    }
}

/// Accepts links as the daemon does.
async fn serve(listener: TcpListener, key: Option<Key>, is_old: bool, received: Rc<RefCell<Vec<u64>>>) {
    let mut joined = MultipathAcceptor::new("b".into(), TEST_TIMEOUT);
    for conn in 0..u64::MAX {
        let (mut stream, _) = listener.accept().await.unwrap();
        let first = MessageReader::with_versions(&[Version::V1], NETWORK_LIMIT).next(&mut stream).await;
        let Ok(hello) = first else { continue };
        let answer = List::new().with_str("node", "b");
        let received = Rc::clone(&received);
        match multipath::PathHeader::decode(&hello).filter(|_| !is_old) {
            Some(path) if joined.is_for(path) => joined.accept_path(path, stream, hello, Box::new(())),
            Some(path) => {
                let bundle = joined.begin(ConnId(conn), path, hello.clone(), answer, key.clone());
                joined.accept_path(path, stream, hello, Box::new(()));
                tokio::task::spawn_local(async move { echo(bundle.first().await.unwrap(), received).await });
            }
            None => {
                let key = key.clone();
                tokio::task::spawn_local(async move {
                    if let Ok(session) = Session::answer(stream, &hello, answer, key.as_ref()).await {
                        echo(PeerLink::Single(session), received).await;
                    }
                });
            }
        }
    }
}

async fn echo(mut link: PeerLink, received: Rc<RefCell<Vec<u64>>>) {
    while let Ok(LinkEvent::Message(message)) = link.recv().await {
        let number = message.u64("x").unwrap();
        received.borrow_mut().push(number);
        if number < UNANSWERED && link.send(&List::new().with_u64("x", number)).await.is_err() {
            return;
        }
    }
}

/// A proxy that forwards connections to `to` while its network works.
async fn cable(to: SocketAddr) -> (SocketAddr, watch::Sender<Net>) {
    // Use a different address for each cable, because paths are identified by address.
    thread_local!(static NEXT: Cell<u8> = const { Cell::new(10) });
    let number = NEXT.replace(NEXT.get() + 1);
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 9, number), 0)).await.unwrap();
    let place = listener.local_addr().unwrap();
    let (net, state) = watch::channel(Net::Works);
    tokio::task::spawn_local(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            if *state.borrow() != Net::Refuses {
                tokio::task::spawn_local(pass(stream, to, state.clone()));
            }
        }
    });
    (place, net)
}

async fn pass(mut one: TcpStream, to: SocketAddr, mut state: watch::Receiver<Net>) {
    let Ok(mut other) = TcpStream::connect(to).await else { return };
    let (mut there, mut back) = ([0; 512], [0; 512]);
    loop {
        let net = *state.borrow_and_update();
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            () = std::future::ready(()), if net == Net::Refuses => return,
            Ok(size) = one.read(&mut there), if net == Net::Works => {
                if size == 0 || other.write_all(&there[..size]).await.is_err() { return }
            }
            Ok(size) = other.read(&mut back), if net == Net::Works => {
                if size == 0 || one.write_all(&back[..size]).await.is_err() { return }
            }
        }
    }
}

/// Sends a number and waits for its echo. Returns the path reports received meanwhile.
async fn ask(link: &mut PeerLink, number: u64) -> Vec<PathReport> {
    let mut reports = Vec::new();
    link.send(&List::new().with_u64("x", number)).await.unwrap();
    loop {
        match link.recv().await.unwrap() {
            LinkEvent::Message(message) => {
                assert_eq!(message.u64("x"), Some(number), "once, and in order");
                return reports;
            }
            LinkEvent::NetPath(report) => reports.push(report),
        }
    }
}

/// Keeps sending until a path is reported as lost, or as back.
async fn ask_until(link: &mut PeerLink, next: &mut u64, address: &Address, is_lost: bool) {
    loop {
        *next += 1;
        let reports = ask(link, *next).await;
        if reports.iter().any(|report| report.address == address.text && report.lost.is_some() == is_lost) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn run(work: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let work = async { tokio::time::timeout(TEST_TIMEOUT, work).await.expect("it does not end") };
    LocalSet::new().block_on(&runtime, work);
}

#[test]
fn no_message_is_lost_when_two_networks_fail_one_after_the_other() {
    run(async {
        for key in [None, Some(key("one"))] {
            let node = Node::new(key.clone(), false).await;
            let paths: Vec<Address> = node.address.paths().cloned().collect();
            let (mut link, answer) = node.call(key).open().await.unwrap();
            assert_eq!(answer.str("node"), Some("b"));
            let mut next = 0;
            for (cable, path) in paths.iter().enumerate() {
                for net in [Net::Swallows, Net::Refuses] {
                    node.set(cable, net);
                    ask_until(&mut link, &mut next, path, true).await;
                    node.set(cable, Net::Works);
                    ask_until(&mut link, &mut next, path, false).await;
                }
            }
            assert_eq!(*node.received.borrow(), (1..=next).collect::<Vec<_>>());
        }
    });
}

#[test]
fn no_reply_is_late_while_one_network_drops_everything() {
    run(async {
        let node = Node::new(None, false).await;
        let (mut link, _) = node.call(None).open().await.unwrap();
        ask(&mut link, 1).await;
        node.set(0, Net::Swallows);
        for number in 2..20 {
            let asked = clock::now();
            ask(&mut link, number).await;
            assert!(clock::now().since(asked) < PATH_LAG_TIMEOUT, "it has waited for the other network");
        }
    });
}

#[test]
fn link_is_lost_only_with_its_last_path() {
    run(async {
        let node = Node::new(None, false).await;
        node.set(0, Net::Refuses);
        let (mut link, _) = node.call(None).open().await.unwrap();
        ask(&mut link, 1).await;
        node.set(1, Net::Refuses);
        while link.recv().await.is_ok() {}
        let why = node.call(None).open().await.map(|_| ()).unwrap_err().to_string();
        assert!(!why.is_empty());
        node.set(0, Net::Works);
        ask(&mut node.call(None).open().await.unwrap().0, 2).await;
    });
}

#[test]
fn earlier_version_is_served_over_a_single_path() {
    run(async {
        for key in [None, Some(key("one"))] {
            let node = Node::new(key.clone(), true).await;
            let (mut link, _) = node.call(key).open().await.unwrap();
            assert!(matches!(link, PeerLink::Single(_)));
            ask(&mut link, 1).await;
            ask(&mut link, 2).await;
            assert_eq!(*node.received.borrow(), [1, 2]);
        }
    });
}

#[test]
fn last_messages_are_sent_before_a_link_is_closed() {
    run(async {
        let node = Node::new(None, false).await;
        let (mut link, _) = node.call(None).open().await.unwrap();
        for number in 1..=20 {
            link.send(&List::new().with_u64("x", UNANSWERED + number)).await.unwrap();
        }
        link.close().await;
        while node.received.borrow().len() < 20 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn client_with_a_wrong_key_joins_no_link() {
    run(async {
        let node = Node::new(Some(key("one")), false).await;
        let refused = node.call(Some(key("two"))).open().await.map(|_| ()).unwrap_err();
        assert!(matches!(refused, DialError::Session(SessionError::Mismatch | SessionError::Refused(_))), "{refused}");
    });
}

#[test]
fn refusal_on_all_addresses_and_on_one_of_two_are_explained_differently() {
    run(async {
        let mut node = Node::new(None, false).await;
        // Bind the ports without listening, so that no other process gets them.
        let deaf = [1, 2].map(|_| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            socket
        });
        let [one, other] = deaf.each_ref().map(|socket| socket.local_addr().unwrap());
        let works = node.address.paths().next().unwrap().to_string();
        node.address = format!("{one}+{other}").parse().unwrap();
        let why = node.call(None).open().await.map(|_| ()).unwrap_err().to_string();
        assert_eq!(why, "hastmon does not run there (connection refused): start it");
        node.address = format!("{works}+{other}").parse().unwrap();
        let (mut link, _) = node.call(None).open().await.unwrap();
        let reports = loop {
            let reports = ask(&mut link, 1).await;
            if reports.iter().any(|report| report.lost.is_some()) {
                break reports;
            }
        };
        let why = reports.into_iter().find_map(|report| report.lost).unwrap();
        assert!(why.starts_with("hastmon does not listen at that address"), "{why}");
    });
}

/// The number of `noise` pairs in each first message of one dial, to a node that always replies with `refusal` or
/// disconnects.
async fn attempts(key: Option<Key>, refusal: Option<List>) -> Vec<usize> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string().parse().unwrap();
    let dialer = Dialer { source: None, own: Rc::default(), resolver: Resolver::new() };
    let call = DialRequest {
        dialer,
        address,
        not_there: Vec::new(),
        key,
        hello: List::new().with_str("resource", "web"),
        timeout: TEST_TIMEOUT,
    };
    let mut counts = Vec::new();
    let serve = async {
        for _ in 0..5 {
            let (mut stream, _) = listener.accept().await.unwrap();
            let first = MessageReader::with_versions(&[Version::V1], NETWORK_LIMIT).next(&mut stream).await.unwrap();
            counts.push(first.pairs().filter(|(name, _)| *name == "noise").count());
            if let Some(refusal) = refusal.clone() {
                let _ = crate::net::secure::refuse(stream, refusal).await;
            }
        }
    };
    tokio::select! {
        opened = Box::new(call).open() => assert!(opened.is_err()),
        () = serve => {}
    }
    counts
}

#[test]
fn tag_is_sent_once_and_only_after_a_disconnect_or_a_request_for_it() {
    run(async {
        let refusal = List::new().with_str("errmsg", "no");
        assert_eq!(attempts(Some(key("one")), None).await, [1, 2]);
        assert_eq!(attempts(Some(key("one")), Some(refusal.clone().with_flag("tag_wanted", true))).await, [1, 2]);
        assert_eq!(attempts(Some(key("one")), Some(refusal)).await, [1]);
        assert_eq!(attempts(None, None).await, [0]);
    });
}
