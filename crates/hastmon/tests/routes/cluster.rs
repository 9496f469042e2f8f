//! PostgreSQL behind a floating IP of the mock, with the lines of docs/cloud.md.

use std::fs;
use std::time::Duration;

use hastmon_harness::cloud::{Cloud, FLOATING_IP, PORT, TOKEN};
use hastmon_harness::command::Output;
use hastmon_harness::database::{Database, address};
use hastmon_harness::database_clients::Session;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, pause, seconds, wait_for, wait_some};

const PAGE: &str = include_str!("../../../../docs/cloud.md");

fn start() -> Option<(Database, Cloud)> {
    let printed = |keyword: &str| {
        PAGE.lines().map(str::trim).find(|line| line.starts_with(keyword) && line.contains("203.0.113.9")).unwrap()
    };
    let lines = format!("{}\n{} api=http://{}:{PORT}/v1", printed("address "), printed("route "), address("x"));
    let db = Database::create(&["a", "b", "w"], "", &lines)?;
    db.shell(
        "",
        &format!("umask 077; echo {TOKEN} >token; sed -i \"s,/etc/hastmon/hetzner,$PWD/token,\" hastmon.conf"),
    );
    let cloud = Cloud::start(&db.hosts, address("x"));
    let db = db.boot();
    await_ok(&db);
    Some((db, cloud))
}

#[track_caller]
fn await_ok(db: &Database) {
    wait_for("the cluster is OK", || {
        pause(Duration::from_millis(300));
        db.ctl("w", &["cluster"]).stdout.starts_with("OK")
    });
}

/// Writes through the floating IP, as a client on `x`.
fn writes(db: &Database) -> bool {
    db.hosts.inside("x", || Session::open(FLOATING_IP)?.query("SELECT txid_current()")).is_ok()
}

#[track_caller]
fn assert_refused(output: &Output, why: &str) {
    let text = format!("{}{}", output.stdout, output.stderr);
    assert!(output.code != 0 && text.contains(why) && !text.contains(TOKEN), "{output:?}");
}

#[test]
fn provider_in_trouble_stops_nothing_and_clients_follow_each_move() {
    let Some((db, cloud)) = start() else { return };
    assert!(writes(&db));
    assert!(db.ctl("w", &["status", "db"]).stdout.contains("hetzner 203.0.113.9 points at a"));

    let postmaster = db.pid("a", "disk/data/postmaster.pid");
    for (failure, denies, why) in [(Some(503), None, "HTTP 503"), (None, Some(address("b")), "HTTP 401")] {
        let mut state = cloud.state();
        (state.failure, state.denies) = (failure, denies);
        drop(state);
        wait_for("b has noticed it", || {
            assert_refused(&db.ctl("a", &["switchover", "db"]), "route hetzner");
            db.ctl("a", &["status", "db"]).stdout.contains(why)
        });
        assert_stays(Duration::from_secs(2), "the server runs", || process::alive(postmaster));
        assert_refused(&db.ctl("a", &["status", "--probe"]), "WARNING");
    }
    assert_refused(&db.hosts.inside("b", || db.ctl("b", &["check", "--run"])), "HTTP 401");

    let mut state = cloud.state();
    (state.denies, state.locks, state.failed_actions) = (None, 2, 1);
    drop(state);
    await_ok(&db);
    let moved = db.ctl("a", &["switchover", "db"]);
    assert!(moved.code == 0 && cloud.holder() == Some("b") && writes(&db), "{moved:?}");

    cloud.point_at(&db.hosts, "a");
    wait_for("the late request is repaired", || cloud.holder() == Some("b"));
    await_ok(&db);
    db.power_off("b");
    wait_for("a client writes", || writes(&db));
    assert_eq!(db.lost(0).len(), 0);
    for node in &db.nodes {
        assert!(!fs::read_to_string(db.path(node, "log")).unwrap().contains(TOKEN), "the log of {node} has the token");
    }
}

#[test]
#[ignore = "belongs to the long tier"]
fn drill_passes_and_a_rate_limit_is_outlasted() {
    let Some((db, cloud)) = start() else { return };
    let drill = db.ctl("a", &["drill", "--yes", "db"]);
    assert!(drill.code == 0 && cloud.holder() == Some("a") && writes(&db), "{drill:?}");
    assert!(drill.stdout.contains("could not be tested: the node has no route"), "{drill:?}");
    cloud.state().failure = Some(429);
    db.power_off("a");
    wait_for("status names the limit", || db.ctl("b", &["status", "--probe"]).stdout.contains("rate limit"));
    let before = cloud.state().requests.len();
    pause(Duration::from_secs(20));
    assert!(cloud.state().requests.len() <= before + 3);
    cloud.state().failure = None;
    wait_for("a client writes", || writes(&db));
}

/// Cloudflare's TTL is a minute.
#[test]
#[ignore = "belongs to the long tier"]
fn drill_connects_through_a_name_and_the_old_primary_resets_its_clients() {
    let line = format!(
        "route cloudflare db.example.com zone=z1 token_file=/TOKEN api=http://{}:{PORT}/client/v4",
        address("x")
    );
    let Some(db) = Database::create(&["a", "b", "w"], "", &line) else { return };
    db.shell("", &format!("umask 077; echo {TOKEN} >token; sed -i \"s,/TOKEN,$PWD/token,\" hastmon.conf"));
    let _cloud = Cloud::start(&db.hosts, address("x"));
    let db = db.boot();
    await_ok(&db);
    let drill = db.ctl("a", &["drill", "--yes", "db"]);
    assert!(drill.code == 0 && drill.stdout.matches(":5432 accepts connections").count() == 2, "{drill:?}");

    let (mut stray, mut served) = (db.session("b").unwrap(), db.session("a").unwrap());
    assert!(stray.query("SELECT 1").is_ok());
    pause(Duration::from_secs(50));
    wait_for("the client of b is reset", || stray.query("SELECT 1").is_err());
    assert!(served.query("SELECT 1").is_ok() && db.session("b").unwrap().query("SELECT 1").is_ok());
    assert!(fs::read_to_string(db.path("b", "log")).unwrap().contains("may have led to this standby"));
}

/// A pool with a cache of its own may be idle, or wait before a retry, when the TTL ends.
#[test]
#[ignore = "belongs to the long tier"]
fn client_that_reaches_the_old_primary_after_the_ttl_is_reset() {
    let Some(db) = Database::create(&["a", "b", "w"], "", "route /SCRIPT db.example.com ttl=1") else { return };
    let script = "#!/bin/sh\ncase $1 in current) cat \"$0.at\" ;; assign) echo $3 >\"$0.at\" ;; esac\n";
    fs::write(db.path("", "move"), script).unwrap();
    db.shell("", "chmod 755 move; touch move.at; sed -i \"s,/SCRIPT,$PWD/move,\" hastmon.conf");
    let db = db.boot();
    await_ok(&db);
    assert_eq!(db.ctl("a", &["switchover", "db"]).code, 0);
    pause(Duration::from_secs(5));
    // Only the host w has had no client so far.
    let mut stray = wait_some("a is a standby", || db.hosts.inside("w", || Session::open(address("a"))).ok());
    wait_for("the client of a is reset", || stray.query("SELECT 1").is_err());
    wait_for("a has logged it", || fs::read_to_string(db.path("a", "log")).unwrap().contains("led to this standby"));
}

#[test]
#[ignore = "prints a figure"]
fn time_from_the_promotion_to_the_arrival() {
    let Some((db, cloud)) = start() else { return };
    for _ in 0..5 {
        let old = db.settle();
        db.power_off(old);
        let began = now_ns();
        let (promoted, arrived) = std::thread::scope(|scope| {
            let promoted = scope.spawn(|| (db.await_write(|server| server != old), now_ns()).1);
            wait_for("the address has moved", || cloud.holder() != Some(old));
            let arrived = now_ns();
            (promoted.join().unwrap(), arrived)
        });
        wait_for("a client writes", || writes(&db));
        println!(
            "writable after {:.2} s, and reachable after {:.2} s",
            seconds(promoted - began),
            seconds(arrived - began)
        );
        db.power_on(old);
        await_ok(&db);
    }
}
