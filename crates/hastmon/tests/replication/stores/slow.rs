//! The tests with real programs.

use std::fs::File;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::process::Signal;
use serde_json::Value;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::redis::resource::{NAME, helper, order, start, start_all};
use hastmon_harness::cluster::settings::variable;
use hastmon_harness::cluster::site::WITNESS;
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_for};
use hastmon_harness::waiting::now;

use super::{FIRST, SECOND, Stores, change_large_file, create_large_file};

const ALL: &[&str] = &["git", "wal", "etcd", "rollback", "maildir", "log"];
/// Each kind of round takes place twice.
const ROUNDS: usize = 6;

/// A round gets the primary and the standby, and must make the standby take over.
pub(super) type Round = fn(&Stores, &Machine, &Machine, &mut Random);

pub(super) const KINDS: [(&str, Round); 3] = [
    ("the primary loses power", |_, primary, _, _| primary.power_off()),
    ("the standby loses power, then the others, and the primary stays off", lose_all),
    ("the standby loses power and returns, then the primary loses power", lose_in_turn),
];

fn lose_all(stores: &Stores, primary: &Machine, standby: &Machine, random: &mut Random) {
    cut_power_during_installation(stores, standby, random);
    primary.power_off();
    stores.cluster.site.machine(WITNESS).power_off();
    [WITNESS, standby.name].into_iter().for_each(|name| start(&stores.cluster, name));
}

fn lose_in_turn(stores: &Stores, primary: &Machine, standby: &Machine, random: &mut Random) {
    cut_power_during_installation(stores, standby, random);
    start(&stores.cluster, standby.name);
    assert_eq!(stores.roles().0.name, primary.name);
    stores.await_steps(primary, standby);
    primary.power_off();
}

/// Everything in the two directories of a host. A name that disappears meanwhile is no error.
fn contents(node: &Machine) -> Vec<PathBuf> {
    fn add(path: &Path, all: &mut Vec<PathBuf>) {
        all.push(path.to_owned());
        path.read_dir().into_iter().flatten().flatten().for_each(|entry| add(&entry.path(), all));
    }
    let mut all = Vec::new();
    [FIRST, SECOND].into_iter().for_each(|directory| add(&node.path(directory), &mut all));
    all.sort();
    all
}

/// Whether a standby has a redo record that it has not finished.
pub(super) fn is_installing(standby: &Machine) -> bool {
    let read = |name| standby.read(&format!("/var/lib/hastmon/files-{NAME}/{name}"));
    let (redo, index) = (read("redo"), read("index"));
    let parse = |line: Option<&str>| serde_json::from_str::<Value>(line.unwrap_or_default()).unwrap_or_default();
    let (redo, last) = (parse(redo.lines().nth(1)), parse(index.lines().rfind(|line| line.starts_with("{\"Record\""))));
    redo["follows"][1].is_u64() && redo["follows"][1] == last["Record"]["installed"]
}

/// Suspends the standby's helper after one of the changes of an installation.
fn suspend_during_installation(helper: i32, standby: &Machine, lots: &mut Random) {
    let changes = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).unwrap();
    for directory in contents(standby).into_iter().filter(|path| path.is_dir()) {
        let _ = inotify::add_watch(&changes, directory, WatchFlags::MODIFY | WatchFlags::MOVE | WatchFlags::DELETE);
    }
    let limit = Timespec::try_from(WAIT_TIMEOUT).unwrap();
    let forget_changes = || while rustix::io::read(&changes, &mut [0; 4096]).is_ok() {};
    wait_for("the standby is suspended during an installation", || {
        for _ in 0..=lots.below(8) {
            forget_changes();
            assert_eq!(poll(&mut [PollFd::new(&changes, PollFlags::IN)], Some(&limit)), Ok(1), "nothing is installed");
        }
        process::freeze(helper);
        let is_caught = is_installing(standby);
        if !is_caught {
            process::signal(helper, Signal::CONT);
        }
        is_caught
    });
}

/// The kernel may write any of the unsynced files before a power loss, so none, some or all of them are saved.
fn cut_power_during_installation(stores: &Stores, standby: &Machine, random: &mut Random) {
    let saved_percent = random.pick(&[0, 50, 50, 100]);
    // The number of attempts and files differs between runs, and must not shift the choices of later rounds.
    let mut lots = Random::new(u64::try_from(random.below(1 << 30)).unwrap());
    suspend_during_installation(helper(&stores.cluster, standby.name), standby, &mut lots);
    standby.freeze();
    for path in contents(standby) {
        if lots.below(100) < saved_percent {
            let _ = File::open(path).and_then(|file| file.sync_all());
        }
    }
    stores.cluster.site.log(&format!("{} loses power, with {saved_percent} % of its files saved", standby.name));
    standby.power_off();
}

#[test]
fn real_programs_find_their_data_sound_after_power_losses() {
    let Some(stores) = &Stores::create(ALL) else { return };
    let (cluster, seed) = (&stores.cluster, variable("HASTMON_TEST_SEED").unwrap_or(1));
    let mut random = Random::new(seed);
    start_all(cluster);
    for (number, (kind, round)) in (1..=variable("HASTMON_STORES_ROUNDS").unwrap_or(ROUNDS)).zip(KINDS.iter().cycle()) {
        let (began, (primary, standby)) = (now(), stores.roles());
        let title = format!("seed {seed}, round {number}, from {}: {kind}", primary.name);
        println!("{title}");
        cluster.site.log(&format!("===== {title}"));
        // Deleting is one of the ways that the manual names. The disks would otherwise fill up in a long run.
        standby.shell("rm -rf /var/lib/hastmon/files-*/trees/*/set-aside/* /var/lib/postgresql/.hastmon/*/set-aside/*");
        let arrived = stores.await_steps(primary, standby);
        // The installation of those steps is complete once a later one has begun.
        stores.await_steps(primary, standby);
        pause(random.ms(0, 2000));
        let verdict = stores.verdict_after(standby, || round(stores, primary, standby, &mut random));
        stores.assert_one_moment(&verdict, &arrived);
        println!("    {:.1?}: {}", now() - began, verdict.0);
        start(cluster, primary.name);
    }
    stores.switch_over();
    stores.assert_no_writer_has_failed();
}

#[test]
fn program_that_writes_through_a_mapping_loses_no_step_that_had_arrived() {
    let Some(stores) = &Stores::create(&["lmdb", "log"]) else { return };
    start_all(&stores.cluster);
    for _ in 0..2 {
        let (primary, standby) = stores.roles();
        // The mapping is found some seconds after the program has started. Only then does the file change again and again.
        let content = || std::fs::read(standby.path(FIRST).join("lmdb/data.mdb")).unwrap();
        for _ in 0..5 {
            let before = content();
            wait_for("the standby's database changes", || content() != before);
        }
        let arrived = stores.await_steps(primary, standby);
        stores.await_steps(primary, standby);
        stores.assert_one_moment(&stores.verdict_after(standby, || primary.power_off()), &arrived);
        start(&stores.cluster, primary.name);
    }
    stores.switch_over();
    stores.assert_no_writer_has_failed();
}

#[test]
fn hosts_need_neither_rsync_nor_sqlite3() {
    let Some(stores) = &Stores::create(&["wal", "rollback"]) else { return };
    let cluster = &stores.cluster;
    for member in cluster.site.members() {
        member.shell(
            "for name in rsync sqlite3; do
                 for directory in $(echo /usr/local/sbin:/usr/local/bin:$PATH | tr : ' '); do
                     [ ! -f $directory/$name ] || mount --bind /dev/null $directory/$name
                 done
                 if $name --version; then exit 1; fi
             done",
        );
    }
    create_large_file(cluster.site.machine("a"));
    start_all(cluster);
    for _ in 0..2 {
        let (primary, standby) = stores.roles();
        stores.await_steps(primary, standby);
        change_large_file(primary, standby);
        let check = cluster.ctl(primary.name, &["check"]);
        assert_eq!(check.code, 0, "{check:?}");
        let said = [check.stdout, check.stderr, order(cluster, primary.name, &["status"])].concat();
        assert!(!said.contains("rsync") && !said.contains("sqlite3"), "{said}");
        stores.switch_over();
    }
    stores.assert_no_writer_has_failed();
}
