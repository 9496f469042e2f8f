//! examples/haproxy.cfg with the real HAProxy, on the clients' host.

use hastmon_harness::command::run;
use hastmon_harness::database::{Database, address, bin};
use hastmon_harness::time::wait_for;

const PRIMARY: (&str, &str) =
    ("-p5000", "INSERT INTO written SELECT least(min(id), 0) - 1 FROM written RETURNING inet_server_addr()");
const REPLICAS: (&str, &str) = ("-p5001", "SELECT inet_server_addr() WHERE pg_is_in_recovery()");

/// Waits until several connections in a row reach `node`, which rules out that HAProxy alternates between two servers.
#[track_caller]
fn wait_routed(db: &Database, (port, sql): (&str, &str), node: &str) {
    let reaches = |_| {
        let mut psql = db.hosts.command("x", bin().join("psql").to_str().unwrap());
        psql.env("PGCONNECT_TIMEOUT", "5").args(["-XAtq", "-h127.0.0.1", "-Upostgres", port, "-c", sql]);
        run(&mut psql).stdout.trim() == address(node).to_string()
    };
    wait_for(&format!("{port} leads to {node}"), || (0..3).all(reaches));
}

#[test]
fn haproxy_follows_a_switchover_and_a_failover() {
    let Some(db) = Database::start(&["a", "b", "w"], "http 0.0.0.0:8459", "") else { return };
    db.start_haproxy(|example| example);

    let (first, second) = if db.settle() == "a" { ("a", "b") } else { ("b", "a") };
    wait_routed(&db, PRIMARY, first);
    wait_routed(&db, REPLICAS, second);

    wait_for("the switchover succeeds", || db.ctl(first, &["switchover", "db", second]).code == 0);
    wait_routed(&db, PRIMARY, second);
    wait_routed(&db, REPLICAS, first);

    db.settle();
    db.power_off(second);
    wait_routed(&db, PRIMARY, first);
}
