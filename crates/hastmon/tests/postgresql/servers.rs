//! Servers that hang or run out of space, and servers that must keep running while the daemons are replaced.

use rustix::process::Signal;

use crate::lost_rows::play;
use hastmon_harness::cluster::machine::DatabaseDisk;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::{Cluster, install_programs};
use hastmon_harness::time::wait_for;
use hastmon_harness::{process, programs};

fn daemons_upgraded(db: &Cluster, primary: &str, standby: &str) {
    let servers = || [primary, standby].map(|node| db.postmaster(node));
    let before = servers();
    db.site.members().for_each(|member| install_programs(member, &programs::directory()));
    for node in TWO_COPIES {
        let daemon = db.daemon(node).unwrap();
        assert_eq!(db.ctl(node, &["leave"]).code, 0);
        wait_for("the daemon is gone", || !process::alive(daemon));
        db.settle();
    }
    assert_eq!(servers(), before, "a server was restarted");
}

fn daemons_killed(db: &Cluster, _: &str, _: &str) {
    for node in TWO_COPIES {
        let daemon = db.daemon(node).unwrap();
        process::signal(daemon, Signal::KILL);
        wait_for("the daemon is gone", || !process::alive(daemon));
        db.settle();
    }
}

fn server_hangs(db: &Cluster, primary: &str, _: &str) {
    let postmaster = db.postmaster(primary);
    process::signal_all(|| process::tree(postmaster), Signal::STOP);
    wait_for("the server is killed", || !process::alive(postmaster));
}

fn disk_full(db: &Cluster, primary: &str, _: &str) {
    let postmaster = db.postmaster(primary);
    wait_for("the server runs out of space for its WAL", || {
        db.shell(primary, "cat /dev/zero >>filler || :");
        let sql = "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 4000000))";
        let _ = db.session(primary).and_then(|mut session| session.query(sql));
        !process::alive(postmaster)
    });
    db.await_write(|_| true);
    db.shell(primary, "rm filler");
}

mod slow {
    use super::*;

    #[test]
    fn server_outlasts_an_upgrade_of_hastmon_and_is_replaced_if_it_hangs_or_has_no_space() {
        let settings = Settings { database_disk: Some(DatabaseDisk::Small), ..postgresql::settings(&TWO_COPIES) };
        let Some(db) = postgresql::create_with(&settings, "", "").map(Cluster::start_and_settle) else { return };
        play(
            &db,
            &[
                ("daemons upgraded", daemons_upgraded),
                ("daemons killed", daemons_killed),
                ("server hangs", server_hangs),
                ("disk full", disk_full),
            ],
        );
    }
}
