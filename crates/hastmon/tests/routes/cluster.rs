//! PostgreSQL behind a floating IP of the mock, with the lines of docs/cloud.md.

use std::time::Duration;

use hastmon_harness::cloud::{FLOATING_IP, PORT, TOKEN};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::CONFIG_DIRECTORY;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::site::address;
use hastmon_harness::command::Output;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, pause, wait_for, wait_some};

const PAGE: &str = include_str!("../../../../docs/cloud.md");

fn start() -> Option<Cluster> {
    let printed = |keyword: &str| {
        PAGE.lines().map(str::trim).find(|line| line.starts_with(keyword) && line.contains("203.0.113.9")).unwrap()
    };
    let lines = format!("{}\n{} api=http://{}:{PORT}/v1", printed("address "), printed("route "), address("x"));
    start_with(&lines.replace("/etc/hastmon/hetzner", &format!("{CONFIG_DIRECTORY}/token")))
}

fn start_with(lines: &str) -> Option<Cluster> {
    postgresql::start(&TWO_COPIES, "", lines).inspect(await_ok)
}

#[track_caller]
fn await_ok(db: &Cluster) {
    wait_for("the cluster is OK", || {
        pause(Duration::from_millis(300));
        db.ctl("w", &["cluster"]).stdout.starts_with("OK")
    });
}

/// Writes through the floating IP, as a client on `x`.
fn writes(db: &Cluster) -> bool {
    db.connect("x", FLOATING_IP).and_then(|mut session| session.query("SELECT txid_current()")).is_ok()
}

#[track_caller]
fn assert_refused(output: &Output, why: &str) {
    let text = format!("{}{}", output.stdout, output.stderr);
    assert!(output.code != 0 && text.contains(why) && !text.contains(TOKEN), "{output:?}");
}

mod slow {
    use super::*;

    #[test]
    fn drill_passes_and_a_rate_limit_is_outlasted() {
        let Some(db) = start() else { return };
        let drill = db.ctl("a", &["drill", "--yes", "db"]);
        assert!(drill.code == 0 && db.cloud.holder() == Some("a") && writes(&db), "{drill:?}");
        assert!(drill.stdout.contains("could not be tested: the node has no route"), "{drill:?}");
        db.cloud.state().failure = Some(429);
        db.switch_off("a");
        wait_for("status names the limit", || db.ctl("b", &["status", "--probe"]).stdout.contains("rate limit"));
        let before = db.cloud.state().requests.len();
        pause(Duration::from_secs(20));
        assert!(db.cloud.state().requests.len() <= before + 3);
        db.cloud.state().failure = None;
        wait_for("a client writes", || writes(&db));
    }

    /// Cloudflare's TTL is a minute.
    #[test]
    fn drill_connects_through_a_name_and_the_old_primary_resets_its_clients() {
        let line = format!(
            "route cloudflare db.example.com zone=z1 token_file={CONFIG_DIRECTORY}/token api=http://{}:{PORT}/client/v4",
            address("x")
        );
        let Some(db) = start_with(&line) else { return };
        let drill = db.ctl("a", &["drill", "--yes", "db"]);
        assert!(drill.code == 0 && drill.stdout.matches(":5432 accepts connections").count() == 2, "{drill:?}");

        let (mut stray, mut served) = (db.session("b").unwrap(), db.session("a").unwrap());
        assert!(stray.query("SELECT 1").is_ok());
        pause(Duration::from_secs(50));
        wait_for("the client of b is reset", || stray.query("SELECT 1").is_err());
        assert!(served.query("SELECT 1").is_ok() && db.session("b").unwrap().query("SELECT 1").is_ok());
        assert!(db.host("b").console().contains("may have led to this standby"));
    }

    /// A pool with a cache of its own may be idle, or wait before a retry, when the TTL ends.
    #[test]
    fn client_that_reaches_the_old_primary_after_the_ttl_is_reset() {
        let Some(db) = postgresql::create(&TWO_COPIES, "", "route /SCRIPT db.example.com ttl=1") else { return };
        let script = "#!/bin/sh\ncase $1 in current) cat \"$0.at\" ;; assign) echo $3 >\"$0.at\" ;; esac\n";
        let path = db.site.shared("move");
        std::fs::write(&path, script).unwrap();
        db.shell("a", &format!("chmod 755 {path}; touch {path}.at"));
        db.edit_config(|text| text.replace("/SCRIPT", &path));
        let db = db.start_and_settle();
        await_ok(&db);
        assert_eq!(db.ctl("a", &["switchover", "db"]).code, 0);
        pause(Duration::from_secs(5));
        // Only the host w has had no client so far.
        let mut stray = wait_some("a is a standby", || db.connect("w", address("a")).ok());
        wait_for("the client of a is reset", || stray.query("SELECT 1").is_err());
        wait_for("a has logged it", || db.host("a").console().contains("led to this standby"));
    }

    #[test]
    fn provider_in_trouble_stops_nothing_and_clients_follow_each_move() {
        let Some(db) = start() else { return };
        assert!(writes(&db));
        assert!(db.ctl("w", &["status", "db"]).stdout.contains("hetzner 203.0.113.9 points at a"));

        let postmaster = db.postmaster("a");
        for (failure, denies, why) in [(Some(503), None, "HTTP 503"), (None, Some(address("b")), "HTTP 401")] {
            let mut state = db.cloud.state();
            (state.failure, state.denies) = (failure, denies);
            drop(state);
            wait_for("b has noticed it", || {
                assert_refused(&db.ctl("a", &["switchover", "db"]), "route hetzner");
                db.ctl("a", &["status", "db"]).stdout.contains(why)
            });
            assert_stays(Duration::from_secs(2), "the server runs", || process::alive(postmaster));
            assert_refused(&db.ctl("a", &["status", "--probe"]), "WARNING");
        }
        assert_refused(&db.ctl("b", &["check", "--run"]), "HTTP 401");

        let mut state = db.cloud.state();
        (state.denies, state.locks, state.failed_actions) = (None, 2, 1);
        drop(state);
        await_ok(&db);
        let moved = db.ctl("a", &["switchover", "db"]);
        assert!(moved.code == 0 && db.cloud.holder() == Some("b") && writes(&db), "{moved:?}");

        db.cloud.point_at(&db.site.hosts, "a");
        wait_for("the late request is repaired", || db.cloud.holder() == Some("b"));
        await_ok(&db);
        db.switch_off("b");
        wait_for("a client writes", || writes(&db));
        assert_eq!(db.lost_rows(0).len(), 0);
        for node in db.settings.members {
            assert!(!db.host(node).console().contains(TOKEN), "the log of {node} has the token");
        }
    }
}
