//! Runs the decisions on three simulated nodes, with random writes, local changes, slow moments, pieces and failovers.

use std::collections::{BTreeMap, BTreeSet};

use hastmon_replica::{Coverage, Evidence, Rebuild};

use super::decide::{Identity, Likeness, Record, after_local_change, intact_until, may_be_unique};
use super::index::{Entry, Index, Kind, State, Version, mix};
use super::key::Key;

const FILES: u8 = 4;

fn key(number: u8) -> Key {
    Key::default().join(&[b't', b'/', b'a' + number])
}

/// The content of each file, or `None` if it is absent.
type Contents = Vec<Option<u32>>;

fn contents(index: &Index) -> Contents {
    (0..FILES).map(|number| index.present(&key(number)).map(|entry| entry.shape)).collect()
}

/// The primary's files at an offset.
struct Moment {
    offset: u64,
    files: Vec<Option<Entry>>,
}

/// The `shape` of an entry stands for the content, which is a number that each write raises.
#[derive(Default)]
struct Node {
    record: Record,
    index: Index,
    /// The record of the primary that this node follows, as it was when they connected.
    primary: Option<Record>,
    staged: Option<Moment>,
    /// The contents that this node has moved out of its tree and kept.
    kept: BTreeSet<u32>,
}

#[derive(Default)]
struct World {
    nodes: [Node; 3],
    primary: usize,
    random: u64,
    writes: u32,
    /// The contents that may be discarded: a primary's service has overwritten or deleted them.
    superseded: BTreeSet<u32>,
    /// The files that the writer had at each position, by generation and offset.
    history: BTreeMap<(u64, u64), Contents>,
    /// A sabotage: a joining copy does not mark its files.
    skips_marks: bool,
}

impl World {
    fn pick(&mut self, below: u8) -> u8 {
        self.random = mix(&[self.random]);
        u8::try_from(self.random % u64::from(below)).unwrap()
    }

    fn new_content(&mut self) -> Entry {
        self.writes += 1;
        let (version, shape, kind, state) = (Version::default(), self.writes, Kind::File, State::Changed);
        Entry { version, offset: 0, inode: 0, shape, stamp: 0, kind, state, is_linked: false, is_closed: true }
    }

    /// Gives the primary's changes their versions, as one batch.
    fn publish(&mut self, changes: Vec<(Key, Option<Entry>)>) {
        let node = &mut self.nodes[self.primary];
        let offset = node.record.offset + u64::from(!changes.is_empty());
        (node.record.offset, node.record.whole) = (offset, offset);
        for (key, new) in changes {
            let new = new.map(|it| Entry { version: Version(it.shape.into()), offset, state: State::Clean, ..it });
            node.index.set(&key, new);
        }
        self.history.insert((node.record.position().generation, offset), contents(&node.index));
    }

    /// As `Driver::promote` and `Store::adopt`. A partial copy is promoted too, as by an operator.
    fn promote(&mut self, at: usize) {
        self.nodes.iter_mut().for_each(|node| (node.primary, node.staged) = (None, None));
        self.primary = at;
        let Node { record, index, .. } = &mut self.nodes[at];
        record.whole = record.whole.min(intact_until(index));
        record.promote(self.writes.into(), self.random);
        let is_news = |entry: &Entry| entry.state != State::Clean || entry.offset > record.offset;
        let changes = index.after(None, &is_news).map(|(key, _)| (key.clone(), index.present(&key))).collect();
        self.publish(changes);
    }

    fn join(&mut self, at: usize) {
        let (primary, node) = (self.nodes[self.primary].record.clone(), &mut self.nodes[at]);
        let evidence = Evidence { coverage: Some(Coverage::default()), ..Evidence::default() };
        let joining = node.record.decide(&primary, Likeness::Probable, Rebuild::IfNeeded, &evidence).unwrap();
        if !self.skips_marks {
            for key in (0..FILES).map(key) {
                node.index.set(&key, node.index.get(&key).map(|entry| joining.classify(entry)));
            }
        }
        node.record.join(&primary, &joining, self.random);
        (node.primary, node.staged) = (Some(primary), None);
    }

    /// Stages the primary's present moment, or installs the staged one. With `piece`, only that file is installed.
    fn request(&mut self, at: usize, piece: Option<u8>) -> Result<(), String> {
        let [primary, node] = self.nodes.get_disjoint_mut([self.primary, at]).unwrap();
        let Some(Moment { offset, files }) = node.staged.take() else {
            let files = (0..FILES).map(|number| primary.index.get(&key(number))).collect();
            node.staged = Some(Moment { offset: primary.record.offset, files });
            return Ok(());
        };
        for (number, new) in (0..FILES).zip(files).filter(|(number, _)| piece.is_none_or(|only| only == *number)) {
            if let Some(old) = node.index.present(&key(number))
                && new.is_none_or(|new| new.shape != old.shape)
            {
                if may_be_unique(&old, new.map(|new| new.version)) {
                    node.kept.insert(old.shape);
                } else if !self.superseded.contains(&old.shape) {
                    return Err(format!("{old:?} was discarded"));
                }
            }
            node.index.set(&key(number), new);
        }
        match piece {
            Some(_) => node.record.mark_partial(),
            None => node.record.advance(node.primary.as_ref().unwrap(), offset, Some(offset)),
        }
        self.superseded.extend(&node.kept);
        Ok(())
    }

    /// A copy that is not partial must hold the writer's files of its position, apart from its local changes.
    fn check_position(&self, node: &Node) -> Result<(), String> {
        if node.record.family.is_none() || !node.record.partial.is_empty() {
            return Ok(());
        }
        let position = node.record.position();
        let claimed = self.history.get(&(position.generation, position.offset));
        let is_local = |number| node.index.get(&key(number)).is_some_and(|entry| entry.state != State::Clean);
        let holds = |claimed: &Contents| {
            (0..FILES).zip(contents(&node.index)).zip(claimed).all(|((at, own), theirs)| own == *theirs || is_local(at))
        };
        if claimed.is_some_and(holds) { Ok(()) } else { Err(format!("{position:?} is not the moment of its copy")) }
    }

    fn step(&mut self) -> Result<(), String> {
        let (at, number, new) = (usize::from(self.pick(3)), self.pick(FILES), self.new_content());
        let (key, choice, node) = (key(number), self.pick(40), &self.nodes[at]);
        let (old, present) = (node.index.get(&key), node.index.present(&key));
        match choice {
            0 | 1 if node.record.family.is_some() => self.promote(at),
            _ if at == self.primary && choice < 20 => {
                self.superseded.extend(present.map(|old| old.shape));
                self.publish(vec![(key, (choice > 4).then_some(new))]);
            }
            _ if at == self.primary => {}
            // Somebody changes or deletes a file on a standby. The other nodes must then keep its old content.
            2 | 3 if !node.record.is_writer => {
                self.nodes[at].index.set(&key, after_local_change(old, (choice == 2).then_some(new)));
            }
            _ if choice == 4 || node.primary.is_none() => self.join(at),
            _ => self.request(at, (choice < 12).then_some(number))?,
        }
        self.nodes.iter().try_for_each(|node| self.check_position(node))
    }
}

fn simulate(seed: u64, skips_marks: bool) -> Result<(), String> {
    let mut world = World { random: seed, skips_marks, ..World::default() };
    let tree = BTreeMap::from([(key(0).parent(), Identity { directory: None, mount_depth: 1 })]);
    world.nodes.iter_mut().for_each(|node| node.record.identities.clone_from(&tree));
    world.promote(0);
    (0..300).try_for_each(|_| world.step())?;
    let standby = (world.primary + 1) % 3;
    world.join(standby);
    (0..2).try_for_each(|_| world.request(standby, None))?;
    let state = |node: &Node| (contents(&node.index), node.record.position(), node.record.partial.is_empty());
    let [own, theirs] = [standby, world.primary].map(|at| state(&world.nodes[at]));
    if own == theirs { Ok(()) } else { Err(format!("{own:?} has not become {theirs:?}")) }
}

#[test]
fn no_unique_content_is_discarded_and_no_position_overstates() {
    (0..500).for_each(|seed| assert_eq!(simulate(seed, false), Ok(()), "seed {seed}"));
    assert!((0..500).any(|seed| simulate(seed, true).is_err()));
}
