//! A rolling upgrade of directories from the last release. The service keeps a SQLite database in WAL mode busy.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::redis::resource::{order, replace_daemon, start, start_all};
use hastmon_harness::cluster::site::WITNESS;
use hastmon_harness::cluster::{install_programs, sqlite};
use hastmon_harness::programs;
use hastmon_harness::released::{latest, program_of};
use hastmon_harness::time::wait_for;

use crate::stores::{FIRST, Stores, change_large_file, create_large_file};

/// Files that never change.
const UNCHANGED: [(&str, &str); 2] = [("small", "4k"), ("archive", "9M")];
/// Makes a folder with a file, and with a database whose row is only in its log.
const MAKE_DRAFTS: &str = r#"mkdir /var/lib/drafts; cd /var/lib/drafts; echo text >draft
python3 -c 'import os, sqlite3
database = sqlite3.connect("notes.db")
database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE notes AS SELECT 42")
os._exit(0)'
test -s notes.db-wal"#;

#[test]
fn directories_replicate_between_releases_and_need_no_new_copy() {
    let Some(release) = latest() else { return };
    let Some(stores) = &Stores::create(&["wal"]) else { return };
    let (cluster, old) = (&stores.cluster, program_of(release, "hastmon"));
    let [a, b] = ["a", "b"].map(|name| cluster.site.machine(name));
    let upgrade = |node: &str| {
        install_programs(cluster.site.machine(node), &programs::directory());
        cluster.site.machine(node).sync();
        replace_daemon(cluster, node);
    };
    cluster.site.members().for_each(|member| install_programs(member, old.parent().unwrap()));
    create_large_file(a);
    UNCHANGED.iter().for_each(|(name, size)| _ = a.shell(&format!("head -c {size} /dev/urandom >{FIRST}/{name}")));
    cluster.site.members().for_each(Machine::sync);
    start_all(cluster);
    assert_replicates(stores, a, "both old");
    b.shell(&format!("{MAKE_DRAFTS}; mv /var/lib/drafts {FIRST}"));
    wait_for("the release has set the drafts aside", || {
        !b.path(FIRST).join("drafts").exists() && order(cluster, "b", &["status"]).contains("replica recover")
    });
    let before = [a, b].map(identities);

    upgrade(WITNESS);
    upgrade("b");
    assert_replicates(stores, a, "an old primary and a new standby");
    stores.switch_over();
    assert_replicates(stores, b, "a new primary and an old standby");
    stores.switch_over();
    fail_over(stores, a, "an old primary and a new standby, after a switchover");
    fail_over(stores, b, "a new primary and an old standby, after a failover");
    assert_replicates(stores, a, "an old primary and a new standby, after a failover");
    upgrade("a");
    assert_replicates(stores, a, "both new");
    assert_eq!([a, b].map(identities), before, "unchanged files were copied again");

    println!("{}", order(cluster, "b", &["replica", "recover"]));
    assert_eq!(a.read(&format!("{FIRST}/drafts/draft")), "text\n");
    assert_eq!(sqlite::query_copy(a, &format!("{FIRST}/drafts/notes.db"), "SELECT * FROM notes").unwrap(), "42\n");
    stores.switch_over();
    stores.assert_no_writer_has_failed();
}

/// The inode of each unchanged file with its time of birth, because a new file can get a number that was freed.
fn identities(node: &Machine) -> [(u64, SystemTime); 2] {
    UNCHANGED.map(|(name, _)| {
        let found = fs::metadata(node.path(FIRST).join(name)).unwrap();
        (found.ino(), found.created().unwrap())
    })
}

/// New commits and a change of the large file must reach the standby. Returns the commits that it has at least.
#[track_caller]
fn assert_replicates(stores: &Stores, primary: &Machine, stage: &str) -> u64 {
    println!("{stage}");
    stores.cluster.site.log(&format!("===== {stage}"));
    let (found, standby) = stores.roles();
    assert_eq!(found.name, primary.name);
    let steps = stores.await_steps(primary, standby)[0];
    change_large_file(primary, standby);
    steps
}

#[track_caller]
fn fail_over(stores: &Stores, primary: &Machine, stage: &str) {
    let arrived = assert_replicates(stores, primary, stage);
    let verdict = stores.verdict_after(stores.roles().1, || primary.power_off());
    stores.assert_one_moment(&verdict, &[arrived]);
    start(&stores.cluster, primary.name);
}
