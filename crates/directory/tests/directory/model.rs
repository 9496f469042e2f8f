//! Changes two trees at random, and cuts the standby's power, mostly while it installs. Its trees must then equal the
//! model after some number of the changes, and that number must never fall.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use hastmon_replica::{CopyState, Goal, Rebuild};

use crate::pair::{A, B, Pair, is_isolated, nap, sh};

/// Of a log of this size, only the ends are read before a moment.
const LARGE: u64 = 1500 << 10;
/// Each has its own disk.
const STANDBY: [&str; 3] = ["b", "b.more", "b.state"];

/// A file of zeros with some numbers in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Content {
    size: u64,
    words: BTreeMap<u64, u64>,
}

/// One system call. A name is a path without the leading `a` or `b`.
#[derive(Clone, Debug)]
enum Change {
    Create(String),
    Write(String, u64, u64),
    Truncate(String, u64),
    Link(String, String),
    Rename(String, String),
    Remove(String),
    RenameDirectory(&'static str, &'static str),
}

#[derive(Clone, Default)]
struct Model {
    names: BTreeMap<String, usize>,
    inodes: Vec<Content>,
}

impl Model {
    fn apply(&mut self, change: &Change) {
        match change.clone() {
            Change::Create(name) => {
                self.names.insert(name, self.inodes.len());
                self.inodes.push(Content::default());
            }
            Change::Write(name, at, word) => {
                let content = &mut self.inodes[self.names[&name]];
                content.words.insert(at, word);
                content.size = content.size.max(at + 8);
            }
            Change::Truncate(name, size) => {
                let content = &mut self.inodes[self.names[&name]];
                content.words.split_off(&size);
                content.size = size;
            }
            Change::Link(from, to) => _ = self.names.insert(to, self.names[&from]),
            Change::Rename(from, to) => {
                let inode = self.names.remove(&from).unwrap();
                self.names.insert(to, inode);
            }
            Change::Remove(name) => _ = self.names.remove(&name),
            Change::RenameDirectory(from, to) => {
                self.names = self.names.iter().map(|(name, inode)| (name.replace(from, to), *inode)).collect();
            }
        }
    }

    fn equals(&self, files: &BTreeMap<String, Content>) -> bool {
        self.names.iter().map(|(name, inode)| (name, &self.inodes[*inode])).eq(files)
    }
}

fn carry_out(change: &Change) {
    let path = |name: &str| format!("a{name}");
    let open = |name: &str| File::options().write(true).open(path(name)).unwrap();
    match change {
        Change::Create(name) => File::create_new(path(name)).map(drop),
        Change::Write(name, at, word) => open(name).write_all_at(&word.to_le_bytes(), *at),
        Change::Truncate(name, size) => open(name).set_len(*size),
        Change::Link(from, to) => fs::hard_link(path(from), path(to)),
        Change::Rename(from, to) => fs::rename(path(from), path(to)),
        Change::Remove(name) => fs::remove_file(path(name)),
        Change::RenameDirectory(from, to) => fs::rename(path(from), path(to)),
    }
    .unwrap();
}

struct Writer {
    model: Model,
    random: u64,
    /// The present name of the directory that is renamed, and its other one.
    directory: [&'static str; 2],
}

impl Writer {
    fn pick(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below
    }

    fn name(&mut self, is_in_second_tree: bool) -> String {
        let directories = if is_in_second_tree { [".more"; 2] } else { ["", self.directory[0]] };
        format!("{}/f{}", directories[usize::from(self.pick(2) == 0)], self.pick(4))
    }

    fn next(&mut self, number: u64) -> Change {
        let is_in_second_tree = self.pick(3) == 0;
        let (name, other) = (self.name(is_in_second_tree), self.name(is_in_second_tree));
        let Some(inode) = self.model.names.get(&name).copied() else { return Change::Create(name) };
        let (size, others) = (self.model.inodes[inode].size, self.model.names.get(&other).copied());
        match self.pick(100) {
            0 => {
                self.directory.reverse();
                Change::RenameDirectory(self.directory[1], self.directory[0])
            }
            1 => Change::Remove(name),
            2 if others.is_none() => Change::Link(name, other),
            3 | 4 if others != Some(inode) => Change::Rename(name, other),
            5 => Change::Truncate(name, self.pick(size / 8 + 1) * 8),
            6..=9 => Change::Truncate(name, LARGE),
            10..=17 => Change::Write(name, self.pick(size / 8 + 1) * 8, number),
            // A flag changes and changes back.
            18..=30 => Change::Write(name, size.min(LARGE / 16 * 8), 1 + self.pick(2)),
            _ => Change::Write(name, size + self.pick(2) * 4096, number),
        }
    }
}

fn read_standby() -> BTreeMap<String, Content> {
    let mut files = BTreeMap::new();
    for path in sh("find b b.more -name .hastmon -prune -o -type f -print").lines() {
        let (bytes, mut words) = (fs::read(path).unwrap(), BTreeMap::new());
        for (start, block) in (0..).step_by(4096).zip(bytes.chunks(4096)).filter(|(_, block)| **block != [0; 4096]) {
            let all = (start..).step_by(8).zip(block.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)));
            words.extend(all.filter(|(_, word)| *word != 0));
        }
        files.insert(path[1..].to_owned(), Content { size: bytes.len() as u64, words });
    }
    files
}

/// Returns whether an installation was left unfinished.
fn cut_power(pair: &mut Pair, round: u64) -> bool {
    sh(&format!("python3 -c '{}' {round} {}", include_str!("power.py"), STANDBY.join(" ")));
    (pair.copies[B], pair.goals[B]) = (None, Goal::Standby);
    for disk in STANDBY {
        pair.wait(|_| hastmon_testing::apart::run("umount", &[disk]));
        sh(&format!("mount -o loop /run/{disk} {disk}"));
    }
    let count = |pattern: &str, file: &str| sh(&format!("grep -aoP '{pattern}' b.state/{file} | tail -n 1"));
    let is_unfinished = count(r#"follows":\[\d+,\K\d+"#, "redo") == count(r#"installed":\K\d+"#, "index");
    pair.boot(B);
    pair.reach(B, CopyState::Standby);
    is_unfinished
}

/// Goes on until this many power losses have interrupted an installation.
fn run(interruptions: u32) {
    for disk in STANDBY {
        sh(&format!(
            "mkdir {disk}; truncate -s 300M /run/{disk}; mkfs.ext4 -q /run/{disk}; mount -o loop /run/{disk} {disk}"
        ));
    }
    sh("mkdir -p a/here a.more; chmod 700 b.state");
    let seed: u64 = std::env::var("HASTMON_TEST_SEED").map_or(24, |seed| seed.parse().unwrap());
    let (mut pair, history, stops) =
        (Pair::running(), Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
    let (written, is_stopped) = (Arc::clone(&history), Arc::clone(&stops));
    let writer = thread::spawn(move || {
        let mut writer = Writer { model: Model::default(), random: seed, directory: ["/here", "/there"] };
        for number in (1..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
            let change = writer.next(number);
            writer.model.apply(&change);
            written.lock().unwrap().push(change.clone());
            carry_out(&change);
            // hastmon would pause a writer that never holds still, but this one is a thread of its own process.
            let longest = if number % 1000 == 0 { 500 } else { 15 };
            nap(if number % 40 == 0 { longest } else { number % 3 });
        }
        writer.model
    });
    let (mut model, mut applied, mut interrupted) = (Model::default(), 0, 0);
    for round in seed..seed + 20 * u64::from(interruptions.max(5)) {
        let position = pair.reports[A].position;
        pair.wait(|[_, b]| b.position > position);
        interrupted += u32::from(cut_power(&mut pair, round));
        assert!(!pair.reports[B].files.as_ref().unwrap().is_partial, "{:?}", pair.reports[B]);
        let (files, history, before) = (read_standby(), history.lock().unwrap().clone(), applied);
        while !model.equals(&files) {
            assert!(
                applied < history.len(),
                "seed {seed}: the primary has never had {files:#?}\n{:?}",
                &history[before..]
            );
            model.apply(&history[applied]);
            applied += 1;
        }
        pair.follow(B, Rebuild::Forbidden);
        if interrupted == interruptions {
            break;
        }
    }
    assert_eq!(interrupted, interruptions, "too few power losses have met an installation");
    stops.store(true, Ordering::Relaxed);
    let last = writer.join().unwrap();
    pair.hand_over(A);
    assert!(last.equals(&read_standby()));
    assert_eq!(sh("find b b.more -name set-aside"), "");
}

#[test]
fn standby_holds_one_moment_after_any_power_loss() {
    if is_isolated() {
        run(2);
    }
}

mod slow {
    #[test]
    fn standby_holds_one_moment_after_many_power_losses() {
        if super::is_isolated() {
            super::run(25);
        }
    }
}
