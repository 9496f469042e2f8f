//! Tests of replication with TLS.

use hastmon_part::Part as _;
use hastmon_replica::{CopyState, Goal, Rebuild};

use crate::node::{LIMIT, Node};

#[test]
fn required_tls_authenticates_the_primary_for_a_clone_a_stream_and_a_rewind() {
    let (mut a, mut b) = (Node::with_database("a"), Node::empty("b"));
    a.set_options(&[("sslmode", "require")]);
    b.set_options(&[("sslmode", "require")]);
    assert!(a.part.warning().unwrap().contains("no standby can follow it"));
    a.shell(
        "cd \"$PGDATA\"; sed -i '1i host all guest 127.0.0.1/32 trust' pg_hba.conf
        openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db -keyout server.key -out server.crt",
    );
    a.configure("ssl = on");
    a.lead_alone();
    a.sql("CREATE USER guest");
    b.follow(&mut a, Rebuild::IfNeeded);

    // The server admits this user without proving that it knows a password, as a false primary would.
    let login = b.shell("psql -Xwc '' \"$(psql -XAtc 'SHOW primary_conninfo' postgres) user=guest\" 2>&1 || :");
    assert!(login.contains("channel binding required"), "{login}");

    b.reach(Goal::Stop, CopyState::Down);
    a.sql("CREATE TABLE lost ()");
    a.part.kill(LIMIT).unwrap();
    b.lead_alone();
    a.follow(&mut b, Rebuild::IfNeeded);
    assert!(a.side_file("rebuild.log").contains("pg_rewind: Done"));
}
