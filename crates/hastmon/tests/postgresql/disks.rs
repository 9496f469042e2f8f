//! Disks that are full, hang or are merely busy.

use std::process::Stdio;
use std::time::Duration;

use super::faults::Scene;
use super::{TWO_COPIES, assert_safe, number, scene};
use hastmon_harness::database::{Database, Disk, address, bin};
use hastmon_harness::random::Random;
use hastmon_harness::time::{pause, wait_for};

#[test]
fn primary_gives_way_for_a_full_or_frozen_disk_unless_the_standby_is_no_better_off() {
    let Some(db) = Database::create_on(Disk::Ext4, &TWO_COPIES, "", "") else { return };
    db.data_nodes().for_each(|node| db.shell(node, "mkdir disk/small; mount -t tmpfs -o size=64k none disk/small"));
    let db = db.boot();
    let Scene { primary, standby, .. } = scene(&db, &mut Random::new(0));
    let probe_says = |text: &str| {
        pause(Duration::from_millis(200));
        db.ctl(primary, &["status", "--probe"]).stdout.contains(text)
    };
    // The servers get no error from these small disks, so only hastmon can notice.
    for (node, text) in [(standby, "data disk is full"), (primary, "cannot write: its data disk is full")] {
        db.shell(node, "cd disk; ln -s \"$PWD/small\" data/pg_tblspc/9");
        wait_for(text, || db.ctl(primary, &["status"]).stdout.contains(text) || probe_says(text));
    }
    assert!(probe_says("CRITICAL"));
    assert_eq!(db.await_write(|_| true), primary);
    db.shell(standby, "rm disk/data/pg_tblspc/9");
    db.await_write(|server| server == standby);
    db.shell(primary, "rm -f disk/data/pg_tblspc/9");
    assert_eq!(db.settle(), standby);

    db.while_frozen(standby, || db.await_write(|server| server == primary));
    assert_safe(&db, 0);
}

#[test]
#[ignore = "takes HASTMON_TEST_BUSY_MINUTES"]
fn busy_disk_causes_no_failover() {
    let Some(db) = Database::create_on(Disk::Ext4, &TWO_COPIES, "", "").map(Database::boot) else { return };
    let (primary, minutes) = (db.settle(), number("HASTMON_TEST_BUSY_MINUTES", 30));
    let start = |program: &str, arguments: &str| {
        let mut command = db.hosts.command(primary, bin().join(program).to_str().unwrap());
        command.env("PGHOST", address(primary).to_string()).env("PGUSER", "postgres").args(arguments.split(' '));
        command.stdout(if program == "pgbench" { Stdio::inherit() } else { Stdio::null() }).spawn().unwrap()
    };
    let run = |program, arguments: &str| assert!(start(program, arguments).wait().unwrap().success(), "{program}");
    let events = || std::fs::read_to_string(db.path(primary, "log")).unwrap();
    let (before, mut backups) = (events().len(), 0);
    run("pgbench", "-iq -s10");
    let rate = std::env::var("HASTMON_TEST_RATE").map_or(String::new(), |rate| format!(" -R{rate}"));
    let (mut load, backup) =
        (start("pgbench", &format!("-c8 -T{}{rate}", minutes * 60)), db.path(primary, "disk/backup"));
    while load.try_wait().unwrap().is_none() {
        run("pg_basebackup", &format!("-h127.0.0.1 -cfast --no-manifest -D{}", backup.display()));
        db.shell(primary, "rm -r disk/backup");
        backups += 1;
        for _ in 0..3 {
            pause(Duration::from_secs(20));
            run("psql", "-Xc CHECKPOINT");
        }
    }
    println!("{backups} backups; at most {:.2} s without writes\n{}", db.clients.longest_gap(0), &events()[before..]);
    // Any restart or failover would have ended the sessions of pgbench.
    assert!(load.wait().unwrap().success());
    assert_eq!(db.settle(), primary);
    assert_safe(&db, 0);
}
