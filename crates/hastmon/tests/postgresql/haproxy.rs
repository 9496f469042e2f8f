//! examples/haproxy.cfg with the real HAProxy, on the clients' host.

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::site::address;
use hastmon_harness::time::wait_for;

const PRIMARY: (&str, &str) =
    ("5000", "INSERT INTO written SELECT least(min(id), 0) - 1 FROM written RETURNING inet_server_addr()");
const REPLICAS: (&str, &str) = ("5001", "SELECT inet_server_addr() WHERE pg_is_in_recovery()");

/// Waits until several connections in a row reach `node`, which rules out that HAProxy alternates between two servers.
#[track_caller]
fn wait_routed(db: &Cluster, (port, sql): (&str, &str), node: &str) {
    let settings = format!("host=127.0.0.1 port={port} user=postgres connect_timeout=5");
    let reaches = |_| db.psql(&settings, sql).stdout.trim() == address(node).to_string();
    wait_for(&format!("{port} leads to {node}"), || (0..3).all(reaches));
}

mod slow {
    use super::*;

    #[test]
    fn haproxy_follows_a_switchover_and_a_failover() {
        let Some(db) = postgresql::start(&TWO_COPIES, "http 0.0.0.0:8459", "") else { return };
        db.start_haproxy(|example| example);

        let (first, second) = if db.settle() == "a" { ("a", "b") } else { ("b", "a") };
        wait_routed(&db, PRIMARY, first);
        wait_routed(&db, REPLICAS, second);

        wait_for("the switchover succeeds", || db.ctl(first, &["switchover", "db", second]).code == 0);
        wait_routed(&db, PRIMARY, second);
        wait_routed(&db, REPLICAS, first);

        db.settle();
        db.switch_off(second);
        wait_routed(&db, PRIMARY, first);
    }
}
