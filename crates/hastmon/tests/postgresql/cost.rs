//! The load that hastmon puts on a server.

use std::time::Duration;

use hastmon_harness::cluster::DATA;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES, address_line};
use hastmon_harness::time::pause;
use hastmon_harness::waiting::now;

const OBSERVE_TIME: Duration = Duration::from_secs(20);
/// Two test logins and one through the address are due in that time, and a late one may follow the start.
const MAX_CONNECTIONS: usize = 5;
/// The pings in that time, if the kernel does not show where a process waits.
const PINGS: usize = 10;

/// The postmaster forks for each connection, and then logs it.
#[test]
fn written_server_forks_and_logs_for_few_connections_of_hastmon() {
    let lines = format!("pg_setting log_connections on\npg_setting autovacuum off\n{}", address_line());
    let Some(mut db) = postgresql::start(&TWO_COPIES, "", &lines) else { return };
    let primary = db.settle();
    db.stop_clients();
    let mut session = db.session(primary).unwrap();
    let mut write_for = |time| {
        let until = now() + time;
        while now() < until {
            session.query("SELECT pg_logical_emit_message(true, 'test', '')").unwrap();
            pause(Duration::from_millis(100));
        }
    };
    // The reloads of the start call for new logins, in the next two rounds of checks.
    write_for(Duration::from_secs(11));
    let nodes = [primary, db.standby_of(primary)];
    let log = |node| db.host(node).read(&format!("{DATA}.hastmon/server.log"));
    let before = nodes.map(|node| log(node).len());
    write_for(OBSERVE_TIME);
    for (node, before) in nodes.into_iter().zip(before) {
        let place = std::fs::read_to_string(format!("/proc/{}/wchan", db.postmaster(node))).unwrap_or_default();
        let is_shown = ["select", "epoll", "ep_poll"].iter().any(|name| place.contains(name));
        let new = log(node).split_off(before);
        let count = new.matches("connection received").count();
        println!("{node}: {count} connections, and the postmaster waits in {place}");
        assert!((1..=MAX_CONNECTIONS + if is_shown { 0 } else { PINGS }).contains(&count), "{node}:\n{new}");
    }
}
