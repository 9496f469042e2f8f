//! Situations in which an outdated copy could be promoted, or two servers could write. The contract has the plain faults,
//! and the soak test mixes them.

use std::time::Duration;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::postgresql::{self, THREE_COPIES, TWO_COPIES};
use hastmon_harness::cluster::{self, CONFIG, Cluster};
use hastmon_harness::process;
use hastmon_harness::slow_starts::StalledStarts;
use hastmon_harness::time::{assert_stays, pause, wait_for};
use hastmon_harness::waiting::{now, within};

/// Long enough for a takeover that must not happen.
const TAKEOVER_TIME: Duration = Duration::from_secs(6);

/// A scenario gets the primary and a standby, which are in sync. It repairs what it has broken.
pub(crate) type Scenario = fn(&Cluster, &'static str, &'static str);

/// Plays scenarios on one cluster, and checks the rows after each.
pub(crate) fn play(db: &Cluster, scenarios: &[(&str, Scenario)]) {
    let mut primary = db.await_write(|_| true);
    for (name, scenario) in scenarios {
        println!("{name}, with the primary {primary}");
        db.site.log(&format!("===== {name}"));
        scenario(db, primary, db.standby_of(primary));
        primary = db.settle();
        db.assert_safe(0);
    }
}

#[test]
fn outdated_standby_is_not_promoted() {
    let Some(db) = postgresql::start(&TWO_COPIES, "", "") else { return };
    play(
        &db,
        &[
            ("standby removed, then a power loss", standby_removed_then_power_loss),
            ("standby restored", standby_restored),
            ("witness reinstalled", witness_reinstalled),
        ],
    );
}

#[test]
fn races_with_a_takeover_lose_no_row() {
    let Some(db) = postgresql::start(&TWO_COPIES, "", "") else { return };
    play(
        &db,
        &[
            ("standby cut off, then a power loss", standby_cut_then_power_loss),
            ("switchover to a lagging standby", switchover_to_lagging),
            ("primary cannot start programs", primary_cannot_start_programs),
            ("all off and on", all_off_and_on),
        ],
    );
}

#[test]
fn only_copy_outlasts_its_quorum_and_its_worker_and_can_fail_over_later() {
    let Some(db) = postgresql::start(&TWO_COPIES, "", "only_copy_needs_quorum off") else { return };
    let primary = db.await_write(|_| true);
    let (standby, postmaster) = (db.standby_of(primary), db.postmaster(primary));
    db.switch_off(standby);
    db.await_status(primary, "held here, 2 of 3 votes are kept");
    db.switch_off("w");
    let keeps_serving = || {
        assert_stays(Duration::from_secs(5), "the server runs", || process::alive(postmaster));
        db.await_write(|server| server == primary);
    };
    keeps_serving();
    let (_, worker) = db.host(primary).titled(|title| title.starts_with("hastmon: db (")).remove(0);
    process::signal(worker, rustix::process::Signal::KILL);
    keeps_serving();

    db.switch_on("w");
    db.switch_on(standby);
    assert_eq!(db.settle(), primary);
    db.switch_off(primary);
    db.await_write(|server| server == standby);
    db.assert_safe(0);
}

#[track_caller]
fn assert_no_write(db: &Cluster, what: &str) {
    let began = now();
    assert_stays(TAKEOVER_TIME, what, || !db.clients.unserved(began).is_empty());
}

/// The time of the check begins when the daemon of the standby runs.
#[track_caller]
fn assert_standby_waits(db: &Cluster, standby: &str) {
    let began = now();
    db.await_status(standby, &format!("{standby}: standby"));
    assert_stays(TAKEOVER_TIME, "the outdated copy is not promoted", || !db.clients.unserved(began).is_empty());
}

fn isolation(db: &Cluster, primary: &str, _: &str) {
    let backends = process::tree(db.postmaster(primary));
    db.site.hosts.isolate(primary);
    db.await_write(|server| server != primary);
    wait_for("the isolated server is gone", || !backends.iter().any(|pid| process::alive(*pid)));
    db.site.hosts.heal();
}

fn standby_lost(db: &Cluster, _: &str, standby: &str) {
    db.switch_off(standby);
    db.await_write(|_| true);
    db.switch_on(standby);
}

/// The standby may take over if the primary has not removed it from the in-sync set yet.
fn standby_cut_then_power_loss(db: &Cluster, primary: &str, standby: &str) {
    db.site.cut(primary, standby);
    db.switch_off(primary);
    db.site.heal();
    let began = now();
    within(TAKEOVER_TIME, || db.clients.unserved(began).is_empty());
    db.switch_on(primary);
}

fn standby_removed_then_power_loss(db: &Cluster, primary: &str, standby: &str) {
    db.site.cut(primary, standby);
    db.await_write(|server| server == primary);
    db.switch_off(primary);
    db.site.heal();
    assert_standby_waits(db, standby);
    db.switch_on(primary);
}

/// The standby returns with a snapshot of its data and its votes, in which it is still in sync.
fn standby_restored(db: &Cluster, primary: &str, standby: &str) {
    db.host(standby).save_image();
    db.await_write(|_| true);
    // The voters learn the acknowledged position with the next heartbeats.
    pause(Duration::from_secs(3));
    db.settle();
    db.switch_off(primary);
    db.switch_off(standby);
    db.host(standby).restore_image();
    db.switch_on(standby);
    assert_standby_waits(db, standby);
    db.switch_on(primary);
}

/// The only voter that knows of the standby's removal forgets it.
fn witness_reinstalled(db: &Cluster, primary: &str, standby: &str) {
    db.switch_off(standby);
    db.await_write(|_| true);
    db.switch_off(primary);
    db.switch_off("w");
    db.reinstall(db.host("w"));
    db.switch_on(standby);
    assert_standby_waits(db, standby);
    db.switch_on(primary);
}

fn all_off_and_on(db: &Cluster, primary: &str, standby: &str) {
    db.site.members().for_each(Machine::freeze);
    db.site.members().for_each(Machine::power_off);
    [standby, "w", primary].into_iter().for_each(|host| db.switch_on(host));
}

/// The switchover may be refused or may wait, but must lose nothing. The second one comes after commits without the
/// standby.
fn switchover_to_lagging(db: &Cluster, primary: &str, standby: &str) {
    db.host(standby).block_replication();
    for _ in 0..2 {
        db.ctl(primary, &["switchover", "db", standby]);
        db.await_write(|_| true);
    }
    db.site.hosts.heal();
}

/// The primary must still end its server.
fn primary_cannot_start_programs(db: &Cluster, primary: &str, _: &str) {
    let postmaster = db.postmaster(primary);
    let stalled = StalledStarts::of_workers(db.host(primary).processes());
    db.site.hosts.isolate(primary);
    wait_for("the server has ended", || !process::alive(postmaster));
    db.await_write(|server| server != primary);
    drop(stalled);
    db.site.hosts.heal();
}

mod slow {
    use super::*;

    #[test]
    fn checker_finds_lost_rows_with_asynchronous_replication() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", "replication async") else { return };
        let primary = db.await_write(|_| true);
        db.host(db.standby_of(primary)).block_replication();
        db.await_write(|_| true);
        db.switch_off(primary);
        db.await_write(|server| server != primary);
        assert!(!db.lost_rows(0).is_empty());
    }

    #[test]
    fn undoing_a_rename_does_not_revive_the_old_in_sync_set() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", "") else { return };
        let rename = |host: &Machine, name: &str| {
            host.shell(&format!("sed -i 's/^resource [a-z]*/resource {name}/' {CONFIG}; sync -f {CONFIG}"));
        };
        let reload = |node: &str| assert_eq!(db.ctl(node, &["reload"]).code, 0);
        db.site.members().for_each(|member| rename(member, "shop"));
        TWO_COPIES.into_iter().for_each(reload);
        wait_for("the new name is in sync", || db.ask("w", "status shop").contains("streaming, in sync"));
        let primary = db.await_write(|_| true);
        let standby = db.standby_of(primary);
        db.switch_off(standby);
        db.await_write(|_| true);
        db.switch_off(primary);
        let boot_renamed = |node: &str| {
            cluster::boot(db.host(node), &db.settings);
            rename(db.host(node), "db");
            db.host(node).start_service();
        };
        rename(db.host("w"), "db");
        reload("w");
        boot_renamed(standby);
        db.await_status(standby, &format!("in their configuration; waiting for {primary}"));
        boot_renamed(primary);
        db.assert_safe(0);
    }

    #[test]
    fn strict_replication_blocks_writes_without_a_standby() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", "replication strict") else { return };
        let standby = db.standby_of(db.await_write(|_| true));
        db.switch_off(standby);
        assert_no_write(&db, "writes wait");
        db.switch_on(standby);
        db.assert_safe(0);
    }

    #[test]
    fn three_copies_lose_no_row() {
        let Some(db) = postgresql::start(&THREE_COPIES, "", "") else { return };
        play(&db, &[("isolation", isolation), ("standby lost", standby_lost)]);
    }
}
