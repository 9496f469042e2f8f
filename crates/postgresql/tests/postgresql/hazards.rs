//! The warnings about certificates, replaced libraries and unlogged rows.

use hastmon_replica::{Audit, Topic};
use hastmon_testing::certificate::issue;

use crate::detail;
use crate::node::{Node, finish, until};

const KINDS: [Topic; 3] = [Topic::Certificate, Topic::Replaced, Topic::Unlogged];

fn shown(node: &Node) -> [bool; 3] {
    KINDS.map(|kind| node.report.warnings.iter().any(|warning| warning.topic == kind))
}

#[test]
fn hazards_are_reported_until_they_are_removed() {
    let mut a = Node::with_database("a");
    a.shell(&format!("{}; cp \"$(pg_config --pkglibdir)/auto_explain.so\" own.so", issue("db", 2)));
    a.configure("ssl = on\nssl_key_file = '../db.key'\nssl_cert_file = '../db.crt'");
    a.lead_alone();
    // Only this session has the library.
    let library = a.data.with_file_name("own.so");
    let session = crate::begin_until(
        &mut a,
        &format!("LOAD '{}'; SELECT pg_sleep(600)", library.display()),
        "wait_event = 'PgSleep'",
    );
    a.shell("cp own.so new.so; mv new.so own.so");
    a.shell("psql -X template1 -c 'CREATE UNLOGGED TABLE t AS SELECT 1'");
    if cfg!(feature = "tls") {
        // The new certificate does not match the key, so the server presents the old one even after a reload.
        a.shell(&format!("mkdir new; cd new; {}; mv db.crt ..", issue("db", 90)));
        a.restart_helper();
    }
    until(&mut [&mut a], |a| shown(a) == [true; 3]);
    for text in ["certificate expires on", "/own.so", "apply --restart db", "in database template1"] {
        assert!(detail(&a).contains(text), "{text}: {}", detail(&a));
    }

    a.shell(&format!("{}; psql -X template1 -c 'ALTER TABLE t SET LOGGED'", issue("db", 90)));
    a.sql("SELECT pg_reload_conf(), pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    assert!(crate::fails(session));
    until(&mut [&mut a], |a| shown(a) == [false; 3]);
}

#[test]
fn version_of_icu_is_compared_only_while_a_collation_is_in_use() {
    let mut a = Node::with_database("a");
    let icu = |a: &Node| a.report.audit.settings.get("icu_collations").copied();
    a.lead_alone();
    until(&mut [&mut a], |a| icu(a) == Some(Audit::ANY));
    assert_ne!(a.report.audit.settings[Audit::ARCHITECTURE], Audit::ANY);
    a.sql("CREATE DATABASE shop ENCODING 'UTF8' TEMPLATE template0");
    finish(a.begin_in("shop", "CREATE TABLE names (name text COLLATE \"und-x-icu\" PRIMARY KEY)"));
    until(&mut [&mut a], |a| icu(a) > Some(Audit::ANY));
    let version = icu(&a);
    finish(a.begin_in("shop", "DROP TABLE names"));
    until(&mut [&mut a], |a| icu(a) == Some(Audit::ANY));
    // Another node may not have seen a new collation yet.
    finish(a.begin_in("shop", "CREATE TABLE names (name text COLLATE \"und-x-icu\", town text COLLATE \"sv-x-icu\")"));
    until(&mut [&mut a], |a| icu(a) > Some(Audit::ANY));
    assert_eq!(icu(&a), version);
}
