//! The way back for a standby with damaged files, and for a cluster whose replication role was changed.

use std::os::unix::fs::chown;

use hastmon_part::Part as _;
use hastmon_replica::{CopyState, Goal, Origin, Rebuild, Refusal};

use crate::node::{LIMIT, Node, until};
use crate::{ROWS, detail, kept, pair};

/// Stops a standby, and runs a script in its data directory.
fn spoil(node: &mut Node, script: &str) {
    node.reach(Goal::Stop, CopyState::Down);
    node.shell(&format!("cd \"$PGDATA\"; {script}"));
}

#[test]
fn changed_role_is_restored_on_a_running_primary() {
    let (mut a, mut b) = pair();
    b.reach(Goal::Stop, CopyState::Down);
    a.sql("ALTER ROLE hastmon_replication NOREPLICATION PASSWORD 'from a dump' VALID UNTIL '2001-01-01'");
    a.shell("echo \"work_mem = '\" >>\"$PGDATA/postgresql.auto.conf\"");
    b.follow(&mut a, Rebuild::Forbidden);
    until(&mut [&mut a], |a| a.sql("SELECT count(error) FROM pg_file_settings") == "0");
}

#[test]
fn key_of_root_in_a_directory_of_root_prevents_neither_a_clone_nor_a_rejoin() {
    if !nix::unistd::geteuid().is_root() {
        return hastmon_testing::skip("files of root in the data directory: this needs root");
    }
    let (mut a, mut b) = (Node::with_database("a"), Node::empty("b"));
    a.shell(
        "mkdir -m 750 \"$PGDATA/tls\"; cd \"$PGDATA/tls\"
        openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db -keyout db.key -out db.crt
        chmod 640 db.key",
    );
    for path in ["tls", "tls/db.key"] {
        chown(a.data.join(path), Some(0), None).unwrap();
    }
    a.configure("ssl = on\nssl_key_file = 'tls/db.key'\nssl_cert_file = 'tls/db.crt'");
    a.lead_alone();
    b.follow(&mut a, Rebuild::IfNeeded);
    assert!(!b.side_file("server.log").contains("private key"));
    b.reach(Goal::Stop, CopyState::Down);
    a.sql("CREATE TABLE lost ()");
    a.part.kill(LIMIT).unwrap();
    b.lead_alone();
    a.follow(&mut b, Rebuild::IfNeeded);
    a.shell("test $(stat -c %u \"$PGDATA/tls/db.key\") = 0");
}

mod slow {
    use super::*;

    #[test]
    fn damaged_standby_is_cloned_once_it_has_left_the_set() {
        let (mut a, mut b) = pair();
        for (damage, error) in [
            ("rm global/pg_control", "pg_control is missing"),
            ("printf garbage | dd of=global/pg_control conv=notrunc", "incorrect checksum"),
            ("rm -r pg_twophase", "could not open directory \"pg_twophase\""),
        ] {
            let old = b.report.copy;
            spoil(&mut b, damage);
            b.reach(Goal::Stop, CopyState::Down);
            b.follow_until(&mut a, Rebuild::Forbidden, |b| b.report.state == CopyState::Empty);
            assert_eq!((b.report.refused, b.report.copy), (Some(Refusal::Member), old));
            assert!(detail(&b).contains(error), "{}", detail(&b));
            b.follow(&mut a, Rebuild::IfNeeded);
            assert!(b.sql(ROWS) == "1" && b.report.copy != old);
        }
        kept(&mut b, "old data");
    }

    #[test]
    fn files_of_9fd4a59_are_migrated_before_the_first_report() {
        let (mut a, mut b) = pair();
        let copy = b.report.copy;
        spoil(&mut b, ": >standby.signal");
        b.restart_helper();
        // A standby that follows would record its role anyway.
        b.reach(Goal::Standby, CopyState::Standby);
        assert_eq!((b.report.copy, b.report.ancestry.origin), (copy, Origin::Cluster));
        b.reach(Goal::Stop, CopyState::Down);
        // These files are what 1.0.0-beta.1 left if it was killed at the beginning of a clone.
        let (database, source) = (a.report.database.clone().unwrap(), a.member().copy);
        b.shell(&format!(
            r#"cd "$PGDATA.hastmon"; echo clone {database} {source} a >rebuilding; mkdir saved old-{database}
            cp "$PGDATA"/*.conf saved; rm "$PGDATA/hastmon.copy"; mv "$PGDATA"/* old-{database}"#
        ));
        b.restart_helper();
        b.follow(&mut a, Rebuild::IfNeeded);
        assert_eq!(b.sql(ROWS), "1");
        b.shell(r#"cd "$PGDATA.hastmon"; test -f kept/1/*/global/pg_control; ! ls -d old-*"#);
    }

    #[test]
    fn damaged_data_of_unknown_origin_waits_for_an_order_that_works() {
        let (mut a, mut b) = pair();
        spoil(
            &mut b,
            "rm hastmon.copy; chmod 0 pg_wal; : >global/pg_control; cd ../*.hastmon; echo x >rebuilding; : >kept",
        );
        b.follow_until(&mut a, Rebuild::IfNeeded, |b| b.report.refused == Some(Refusal::OwnWrites(None)));
        assert!(
            detail(&b).contains("rebuilding is damaged") && detail(&b).contains("replica rebuild db"),
            "{}",
            detail(&b)
        );
        b.follow(&mut a, Rebuild::Replace(b.member().copy));
        assert_eq!(b.sql(ROWS), "1");
        kept(&mut b, "old data");
    }

    #[test]
    fn faults_outside_the_data_cause_no_rebuild() {
        let (mut a, mut b) = pair();
        let (old, port) = (b.report.copy, b.port);
        b.sql("ALTER SYSTEM SET work_mem = '7MB'");
        spoil(
            &mut b,
            &format!(
                r#"head -c 90 /dev/zero | tee postmaster.pid /tmp/.s.PGSQL.{port}.lock >>postgresql.auto.conf
            touch -d '1 minute ago' /tmp/.s.PGSQL.{port}.lock; printf "\nshared_buffers = '1" >>postgresql.auto.conf
            echo typo >>pg_hba.conf; chmod 0 global/pg_control base/*; chmod 777 .
            cd ../*.hastmon; chmod 0 rebuild.lock server.input; chmod 644 pgpass; rm server.log; mkdir server.log"#
            ),
        );
        // More starts fail than it takes to condemn damaged data.
        b.follow_until(&mut a, Rebuild::IfNeeded, |b| b.side_file("server.log").matches("could not load").count() > 4);
        b.shell("sed -i /^typo$/d \"$PGDATA/pg_hba.conf\"");
        b.follow(&mut a, Rebuild::IfNeeded);
        assert_eq!((b.report.copy, b.sql("SHOW work_mem").as_str()), (old, "7MB"));
    }
}
