use alloc::format;
use alloc::string::{String, ToString as _};

use proptest::prelude::*;

use super::*;

/// Both ends of a link, with the messages in flight for each direction and path.
struct Pair {
    now: Instant,
    ends: [Link; 2],
    lines: [[Option<VecDeque<List>>; 2]; 2],
    heard: [String; 2],
    said: [String; 2],
}

const HERE: usize = 0;
const THERE: usize = 1;

impl Pair {
    fn new() -> Self {
        let mut pair = Self {
            now: Instant::from_nanos(1),
            ends: [Link::new(2), Link::new(2)],
            lines: Default::default(),
            heard: Default::default(),
            said: Default::default(),
        };
        pair.open(0);
        pair.open(1);
        pair
    }

    fn open(&mut self, way: usize) {
        for (end, lines) in self.ends.iter_mut().zip(&mut self.lines) {
            lines[way] = Some(end.join(way).into());
        }
    }

    /// Cuts a path. Its messages in flight are lost.
    fn cut(&mut self, way: usize) {
        for (end, lines) in self.ends.iter_mut().zip(&mut self.lines) {
            end.lose(way);
            lines[way] = None;
        }
    }

    fn say(&mut self, from: usize) {
        let text = format!("{} ", self.said[from].matches(' ').count());
        self.said[from] += &text;
        let message = self.ends[from].say(List::new().with_str("text", &text)).unwrap();
        self.lines[from].iter_mut().flatten().for_each(|line| line.push_back(message.clone()));
    }

    /// Delivers one message sent by `from`.
    fn arrive(&mut self, from: usize, way: usize) {
        let to = 1 - from;
        let Some(message) = self.lines[from][way].as_mut().and_then(VecDeque::pop_front) else { return };
        if let Some(message) = self.ends[to].hear(self.now, way, message).unwrap() {
            self.heard[to] += message.str("text").unwrap();
        }
        if let Some(receipt) = self.ends[to].receipt() {
            self.lines[to].iter_mut().flatten().for_each(|line| line.push_back(receipt.clone()));
        }
    }

    fn arrive_all(&mut self) {
        for _ in 0..200 {
            (0..4).for_each(|at| self.arrive(at / 2, at % 2));
        }
    }
}

#[test]
fn a_way_that_is_cut_loses_nothing_and_nothing_comes_twice() {
    let mut pair = Pair::new();
    pair.say(HERE);
    pair.say(HERE);
    pair.arrive(HERE, 0);
    pair.cut(0);
    pair.arrive(HERE, 1);
    pair.say(HERE);
    pair.arrive_all();
    assert_eq!(pair.heard[THERE], "0 1 2 ");
}

#[test]
fn what_was_under_way_over_the_only_way_comes_over_the_next_one() {
    let mut pair = Pair::new();
    pair.cut(1);
    pair.say(HERE);
    // The second path comes up before the first one fails with the message still in flight.
    pair.open(1);
    pair.say(HERE);
    pair.cut(0);
    pair.arrive_all();
    assert_eq!(pair.heard[THERE], "0 1 ");
}

#[test]
fn a_slow_way_does_not_hold_up_the_other_and_is_given_up_in_the_end() {
    let mut pair = Pair::new();
    for _ in 0..3 {
        pair.say(HERE);
        pair.arrive(HERE, 1);
    }
    assert_eq!((pair.heard[THERE].as_str(), pair.ends[THERE].late(pair.now)), ("0 1 2 ", None));
    assert_eq!(pair.ends[THERE].next_deadline(), Some(pair.now + LATE));
    // A slow path is kept if it delivers before the timeout.
    pair.now = pair.now + LATE / 2;
    (0..2).for_each(|_| pair.arrive(HERE, 0));
    pair.now = pair.now + LATE / 2;
    assert_eq!(pair.ends[THERE].late(pair.now), None);
    pair.now = pair.now + LATE / 2;
    assert_eq!(pair.ends[THERE].late(pair.now), Some(0));
    // The slow path has now caught up.
    pair.arrive(HERE, 0);
    assert_eq!((pair.ends[THERE].late(pair.now + LATE), pair.ends[THERE].next_deadline()), (None, None));
}

#[test]
fn a_link_on_which_nothing_is_said_gives_nothing_up() {
    let mut pair = Pair::new();
    pair.say(HERE);
    pair.arrive_all();
    assert_eq!(pair.ends.each_ref().map(Link::next_deadline), [None, None]);
}

#[test]
fn what_has_come_is_not_kept_though_the_other_side_says_nothing() {
    let mut pair = Pair::new();
    for _ in 0..MAX_UNHEARD * 3 {
        pair.say(HERE);
        pair.arrive_all();
    }
    assert!(pair.ends[HERE].unheard.len() <= usize::try_from(TELL_AFTER).unwrap());
    // A peer that stops acknowledging loses the link, so memory use stays bounded.
    let said = (0..=MAX_UNHEARD).map(|_| pair.ends[HERE].say(List::new())).filter(Result::is_err).count();
    assert!(said > 0 && pair.ends[HERE].unheard.len() == MAX_UNHEARD);
}

#[test]
fn who_does_not_keep_to_it_loses_the_way() {
    let mut link = Link::new(2);
    link.join(0);
    let mut hear = |number, heard| {
        let place = Place { number, heard };
        link.hear(Instant::from_nanos(0), 0, place.add_to(List::new())).map(|message| message.is_some())
    };
    assert_eq!(hear(Some(2), 0), Err(Fault::Gap(2)));
    assert_eq!(hear(Some(1), 1), Err(Fault::Unsaid(1)));
    assert_eq!((hear(Some(1), 0), hear(Some(1), 0), hear(Some(0), 0)), (Ok(true), Ok(false), Ok(false)));
    assert!(matches!(link.hear(Instant::from_nanos(0), 0, List::new()), Err(Fault::Lacks(_))));
    // An invalid path index does not cause a panic.
    assert_eq!((link.join(9).len(), link.has(9)), (0, false));
    link.lose(9);
}

proptest! {
    /// Whichever paths fail, return or lag, every message arrives once and in order as long as one path is up.
    #[test]
    fn nothing_is_lost_as_long_as_one_way_is_up(steps in proptest::collection::vec((0..8_usize, 0..2_usize), 0..300)) {
        let mut pair = Pair::new();
        let mut up = [true, true];
        for (step, at) in steps {
            match step {
                0 if up[1 - at] && up[at] => { pair.cut(at); up[at] = false; }
                1 if !up[at] => { pair.open(at); up[at] = true; }
                2 | 3 if pair.ends[at].unheard.len() < MAX_UNHEARD => pair.say(at),
                4 | 5 => pair.arrive(0, at),
                _ => pair.arrive(1, at),
            }
            prop_assert!(pair.said[HERE].starts_with(&pair.heard[THERE]));
        }
        pair.arrive_all();
        prop_assert_eq!(pair.heard[THERE].to_string(), pair.said[HERE].to_string());
        prop_assert_eq!(pair.heard[HERE].to_string(), pair.said[THERE].to_string());
    }
}
