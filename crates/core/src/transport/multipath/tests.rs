use alloc::format;
use alloc::string::{String, ToString as _};

use proptest::prelude::*;

use super::*;

/// Both ends of a link, with the messages in flight for each direction and path.
struct Pair {
    now: Instant,
    ends: [MultipathLink; 2],
    in_flight: [[Option<VecDeque<List>>; 2]; 2],
    received: [String; 2],
    sent: [String; 2],
}

const HERE: usize = 0;
const THERE: usize = 1;

impl Pair {
    fn new() -> Self {
        let mut pair = Self {
            now: Instant::from_nanos(1),
            ends: [MultipathLink::new(2), MultipathLink::new(2)],
            in_flight: Default::default(),
            received: Default::default(),
            sent: Default::default(),
        };
        pair.open(0);
        pair.open(1);
        pair
    }

    fn open(&mut self, path: usize) {
        for (end, lines) in self.ends.iter_mut().zip(&mut self.in_flight) {
            lines[path] = Some(end.add_path(path).into());
        }
    }

    /// Cuts a path. Its messages in flight are lost.
    fn cut(&mut self, path: usize) {
        for (end, lines) in self.ends.iter_mut().zip(&mut self.in_flight) {
            end.remove_path(path);
            lines[path] = None;
        }
    }

    fn send(&mut self, from: usize) {
        let text = format!("{} ", self.sent[from].matches(' ').count());
        self.sent[from] += &text;
        let message = self.ends[from].send(List::new().with_str("text", &text)).unwrap();
        self.in_flight[from].iter_mut().flatten().for_each(|line| line.push_back(message.clone()));
    }

    /// Delivers one message sent by `from`.
    fn deliver(&mut self, from: usize, path: usize) {
        let to = 1 - from;
        let Some(message) = self.in_flight[from][path].as_mut().and_then(VecDeque::pop_front) else { return };
        if let Some(message) = self.ends[to].receive(self.now, path, message).unwrap() {
            self.received[to] += message.str("text").unwrap();
        }
        if let Some(ack) = self.ends[to].take_ack() {
            self.in_flight[to].iter_mut().flatten().for_each(|line| line.push_back(ack.clone()));
        }
    }

    fn deliver_all(&mut self) {
        for _ in 0..200 {
            (0..4).for_each(|at| self.deliver(at / 2, at % 2));
        }
    }
}

#[test]
fn cutting_a_path_neither_loses_nor_duplicates_messages() {
    let mut pair = Pair::new();
    pair.send(HERE);
    pair.send(HERE);
    pair.deliver(HERE, 0);
    pair.cut(0);
    pair.deliver(HERE, 1);
    pair.send(HERE);
    pair.deliver_all();
    assert_eq!(pair.received[THERE], "0 1 2 ");
}

#[test]
fn messages_in_flight_on_the_only_path_are_resent_on_the_next() {
    let mut pair = Pair::new();
    pair.cut(1);
    pair.send(HERE);
    // The second path comes up before the first one fails with the message still in flight.
    pair.open(1);
    pair.send(HERE);
    pair.cut(0);
    pair.deliver_all();
    assert_eq!(pair.received[THERE], "0 1 ");
}

#[test]
fn slow_path_does_not_delay_the_other_and_is_eventually_dropped() {
    let mut pair = Pair::new();
    for _ in 0..3 {
        pair.send(HERE);
        pair.deliver(HERE, 1);
    }
    assert_eq!((pair.received[THERE].as_str(), pair.ends[THERE].lagging_path(pair.now)), ("0 1 2 ", None));
    assert_eq!(pair.ends[THERE].next_deadline(), Some(pair.now + PATH_LAG_TIMEOUT));
    // A slow path is kept if it delivers before the timeout.
    pair.now = pair.now + PATH_LAG_TIMEOUT / 2;
    (0..2).for_each(|_| pair.deliver(HERE, 0));
    pair.now = pair.now + PATH_LAG_TIMEOUT / 2;
    assert_eq!(pair.ends[THERE].lagging_path(pair.now), None);
    pair.now = pair.now + PATH_LAG_TIMEOUT / 2;
    assert_eq!(pair.ends[THERE].lagging_path(pair.now), Some(0));
    // The slow path has now caught up.
    pair.deliver(HERE, 0);
    assert_eq!(
        (pair.ends[THERE].lagging_path(pair.now + PATH_LAG_TIMEOUT), pair.ends[THERE].next_deadline()),
        (None, None)
    );
}

#[test]
fn idle_link_drops_no_path() {
    let mut pair = Pair::new();
    pair.send(HERE);
    pair.deliver_all();
    assert_eq!(pair.ends.each_ref().map(MultipathLink::next_deadline), [None, None]);
}

#[test]
fn received_messages_are_acknowledged_even_without_replies() {
    let mut pair = Pair::new();
    for _ in 0..MAX_UNACKED * 3 {
        pair.send(HERE);
        pair.deliver_all();
    }
    assert!(pair.ends[HERE].unacked.len() <= usize::try_from(ACK_AFTER).unwrap());
    // A peer that stops acknowledging loses the link, so memory use stays bounded.
    let failures = (0..=MAX_UNACKED).map(|_| pair.ends[HERE].send(List::new())).filter(Result::is_err).count();
    assert!(failures > 0 && pair.ends[HERE].unacked.len() == MAX_UNACKED);
}

#[test]
fn protocol_violation_drops_the_path() {
    let mut link = MultipathLink::new(2);
    link.add_path(0);
    let mut receive = |number, acked| {
        let header = SequenceHeader { number, acked };
        link.receive(Instant::from_nanos(0), 0, header.add_to(List::new())).map(|message| message.is_some())
    };
    assert_eq!(receive(Some(2), 0), Err(PathError::Gap(2)));
    assert_eq!(receive(Some(1), 1), Err(PathError::InvalidAck(1)));
    assert_eq!((receive(Some(1), 0), receive(Some(1), 0), receive(Some(0), 0)), (Ok(true), Ok(false), Ok(false)));
    assert!(matches!(link.receive(Instant::from_nanos(0), 0, List::new()), Err(PathError::MissingField(_))));
    // An invalid path index does not cause a panic.
    assert_eq!((link.add_path(9).len(), link.is_path_up(9)), (0, false));
    link.remove_path(9);
}

proptest! {
    /// Whichever paths fail, return or lag, every message arrives once and in order as long as one path is up.
    #[test]
    fn no_message_is_lost_while_one_path_is_up(steps in proptest::collection::vec((0..8_usize, 0..2_usize), 0..300)) {
        let mut pair = Pair::new();
        let mut up = [true, true];
        for (step, at) in steps {
            match step {
                0 if up[1 - at] && up[at] => { pair.cut(at); up[at] = false; }
                1 if !up[at] => { pair.open(at); up[at] = true; }
                2 | 3 if pair.ends[at].unacked.len() < MAX_UNACKED => pair.send(at),
                4 | 5 => pair.deliver(0, at),
                _ => pair.deliver(1, at),
            }
            prop_assert!(pair.sent[HERE].starts_with(&pair.received[THERE]));
        }
        pair.deliver_all();
        prop_assert_eq!(pair.received[THERE].to_string(), pair.sent[HERE].to_string());
        prop_assert_eq!(pair.received[HERE].to_string(), pair.sent[THERE].to_string());
    }
}
