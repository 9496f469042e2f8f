use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};

use hastmon_core::config::{Address, Key};
use hastmon_core::daemon::ConnId;
use hastmon_core::link::LATE;
use hastmon_core::wire::frame::{NETWORK_LIMIT, Version};
use hastmon_core::wire::way;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::LocalSet;

use super::*;
use crate::net::{Dialer, MessageReader};
use crate::resolver::Resolver;
use crate::session::tests::key;

/// The test timeout, long enough for a busy host. A passing test never waits for it.
const PATIENCE: Duration = Duration::from_secs(60);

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
    heard: Rc<RefCell<Vec<u64>>>,
}

impl Node {
    /// `is_old` simulates a version without multipath support.
    async fn new(key: Option<Key>, is_old: bool) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let place = listener.local_addr().unwrap();
        let heard = Rc::<RefCell<Vec<u64>>>::default();
        tokio::task::spawn_local(serve(listener, key, is_old, Rc::clone(&heard)));
        let (first, one) = cable(place).await;
        let (second, other) = cable(place).await;
        Self { address: format!("{first}+{second}").parse().unwrap(), cables: [one, other], heard }
    }

    fn call(&self, key: Option<Key>) -> Box<Call> {
        let hello = List::new().with_str("node", "a").with_str("resource", "web");
        let dialer = Dialer { source: None, own: Rc::default(), resolver: Resolver::new() };
        Box::new(Call {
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
async fn serve(listener: TcpListener, key: Option<Key>, is_old: bool, heard: Rc<RefCell<Vec<u64>>>) {
    let mut joined = Joined::new(PATIENCE);
    for conn in 0.. {
        let (mut stream, _) = listener.accept().await.unwrap();
        let first = MessageReader::taking(&[Version::V1], NETWORK_LIMIT).next(&mut stream).await;
        let Ok(hello) = first else { continue };
        let answer = List::new().with_str("node", "b");
        let heard = Rc::clone(&heard);
        match way::Way::of(&hello).filter(|_| !is_old) {
            Some(way) if joined.is_for(way) => joined.take_in(way, stream, hello, Box::new(())),
            Some(way) => {
                let bundle = joined.begin(ConnId(conn), way, hello.clone(), answer, key.clone());
                joined.take_in(way, stream, hello, Box::new(()));
                tokio::task::spawn_local(async move { echo(bundle.first().await.unwrap(), heard).await });
            }
            None => {
                let key = key.clone();
                tokio::task::spawn_local(async move {
                    if let Ok(session) = Session::answer(stream, &hello, answer, key.as_ref()).await {
                        echo(Line::One(session), heard).await;
                    }
                });
            }
        }
    }
}

async fn echo(mut line: Line, heard: Rc<RefCell<Vec<u64>>>) {
    while let Ok(Heard::Message(message)) = line.recv().await {
        let number = message.u64("x").unwrap();
        heard.borrow_mut().push(number);
        if number < UNANSWERED && line.send(&List::new().with_u64("x", number)).await.is_err() {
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
async fn ask(line: &mut Line, number: u64) -> Vec<Report> {
    let mut reports = Vec::new();
    line.send(&List::new().with_u64("x", number)).await.unwrap();
    loop {
        match line.recv().await.unwrap() {
            Heard::Message(message) => {
                assert_eq!(message.u64("x"), Some(number), "once, and in order");
                return reports;
            }
            Heard::Way(report) => reports.push(report),
        }
    }
}

/// Keeps sending until a path is reported as lost, or as back.
async fn ask_until(line: &mut Line, next: &mut u64, address: &Address, is_lost: bool) {
    loop {
        *next += 1;
        let reports = ask(line, *next).await;
        if reports.iter().any(|report| report.address == address.text && report.lost.is_some() == is_lost) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn run(work: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let work = async { tokio::time::timeout(PATIENCE, work).await.expect("it does not end") };
    LocalSet::new().block_on(&runtime, work);
}

#[test]
fn whatever_fails_of_two_networks_one_after_the_other_nothing_is_lost() {
    run(async {
        for key in [None, Some(key("one"))] {
            let node = Node::new(key.clone(), false).await;
            let ways: Vec<Address> = node.address.ways().cloned().collect();
            let (mut line, answer) = node.call(key).open().await.unwrap();
            assert_eq!(answer.str("node"), Some("b"));
            let mut next = 0;
            for (cable, way) in ways.iter().enumerate() {
                for net in [Net::Swallows, Net::Refuses] {
                    node.set(cable, net);
                    ask_until(&mut line, &mut next, way, true).await;
                    node.set(cable, Net::Works);
                    ask_until(&mut line, &mut next, way, false).await;
                }
            }
            assert_eq!(*node.heard.borrow(), (1..=next).collect::<Vec<_>>());
        }
    });
}

#[test]
fn while_one_network_swallows_everything_no_answer_is_late() {
    run(async {
        let node = Node::new(None, false).await;
        let (mut line, _) = node.call(None).open().await.unwrap();
        ask(&mut line, 1).await;
        node.set(0, Net::Swallows);
        for number in 2..20 {
            let asked = clock::now();
            ask(&mut line, number).await;
            assert!(clock::now().since(asked) < LATE, "it has waited for the other network");
        }
    });
}

#[test]
fn a_link_is_lost_with_its_last_way_and_a_node_is_reached_as_long_as_one_works() {
    run(async {
        let node = Node::new(None, false).await;
        node.set(0, Net::Refuses);
        let (mut line, _) = node.call(None).open().await.unwrap();
        ask(&mut line, 1).await;
        node.set(1, Net::Refuses);
        while line.recv().await.is_ok() {}
        let why = node.call(None).open().await.map(|_| ()).unwrap_err().to_string();
        assert!(!why.is_empty());
        node.set(0, Net::Works);
        ask(&mut node.call(None).open().await.unwrap().0, 2).await;
    });
}

#[test]
fn a_node_of_an_earlier_version_is_served_over_one_way() {
    run(async {
        for key in [None, Some(key("one"))] {
            let node = Node::new(key.clone(), true).await;
            let (mut line, _) = node.call(key).open().await.unwrap();
            assert!(matches!(line, Line::One(_)));
            ask(&mut line, 1).await;
            ask(&mut line, 2).await;
            assert_eq!(*node.heard.borrow(), [1, 2]);
        }
    });
}

#[test]
fn what_was_said_last_leaves_before_a_link_is_closed() {
    run(async {
        let node = Node::new(None, false).await;
        let (mut line, _) = node.call(None).open().await.unwrap();
        for number in 1..=20 {
            line.send(&List::new().with_u64("x", UNANSWERED + number)).await.unwrap();
        }
        line.close().await;
        while node.heard.borrow().len() < 20 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn a_stranger_to_the_key_joins_no_link() {
    run(async {
        let node = Node::new(Some(key("one")), false).await;
        let refused = node.call(Some(key("two"))).open().await.map(|_| ()).unwrap_err();
        assert!(matches!(refused, CallError::Session(SessionError::Mismatch | SessionError::Refused(_))), "{refused}");
    });
}

#[test]
fn who_listens_at_no_address_does_not_run_and_at_one_of_two_listens_elsewhere() {
    run(async {
        let mut node = Node::new(None, false).await;
        // Bind the ports without listening, so that no other process gets them.
        let deaf = [1, 2].map(|_| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            socket
        });
        let [one, other] = deaf.each_ref().map(|socket| socket.local_addr().unwrap());
        let works = node.address.ways().next().unwrap().to_string();
        node.address = format!("{one}+{other}").parse().unwrap();
        let why = node.call(None).open().await.map(|_| ()).unwrap_err().to_string();
        assert_eq!(why, "hastmon does not run there (connection refused): start it");
        node.address = format!("{works}+{other}").parse().unwrap();
        let (mut line, _) = node.call(None).open().await.unwrap();
        let reports = loop {
            let reports = ask(&mut line, 1).await;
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
    let call = Call {
        dialer,
        address,
        not_there: Vec::new(),
        key,
        hello: List::new().with_str("resource", "web"),
        timeout: PATIENCE,
    };
    let mut counts = Vec::new();
    let serve = async {
        for _ in 0..5 {
            let (mut stream, _) = listener.accept().await.unwrap();
            let first = MessageReader::taking(&[Version::V1], NETWORK_LIMIT).next(&mut stream).await.unwrap();
            counts.push(first.pairs().filter(|(name, _)| *name == "noise").count());
            if let Some(refusal) = refusal.clone() {
                let _ = crate::session::refuse(stream, refusal).await;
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
fn a_tag_is_sent_once_and_only_after_the_other_side_has_hung_up_or_asked_for_it() {
    run(async {
        let refusal = List::new().with_str("errmsg", "no");
        assert_eq!(attempts(Some(key("one")), None).await, [1, 2]);
        assert_eq!(attempts(Some(key("one")), Some(refusal.clone().with_flag("tag_wanted", true))).await, [1, 2]);
        assert_eq!(attempts(Some(key("one")), Some(refusal)).await, [1]);
        assert_eq!(attempts(None, None).await, [0]);
    });
}
