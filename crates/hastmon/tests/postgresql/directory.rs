//! A `directory` beside the database.

use std::fs;
use std::time::Duration;

use hastmon_harness::database::Database;
use hastmon_harness::time::{pause, wait_for};

fn wait_shown(db: &Database, node: &str, text: &str) {
    wait_for(text, || {
        pause(Duration::from_millis(300));
        db.ctl(node, &["status", "db"]).stdout.contains(text)
    });
}

#[test]
fn files_follow_the_database_and_never_hold_up_its_commits() {
    let lines = "directory /run/srv/images\nlease 5";
    let Some(db) = Database::create(&["a", "b", "w"], "", lines) else { return };
    // Each host has its own /run, so the one path leads to its own files.
    for node in db.data_nodes() {
        db.shell(node, &format!("mkdir -p srv/images; ln -s \"$PWD/srv\" run/srv; echo of {node} >srv/images/logo"));
    }
    let read = |node, name: &str| fs::read_to_string(db.path(node, "srv/images").join(name)).unwrap_or_default();
    db.nodes.iter().for_each(|node| db.start_daemon(node));
    db.start_clients();
    wait_shown(&db, "b", "b: streaming, in sync");
    wait_shown(&db, "b", "hastmonctl replica rebuild db");
    db.await_write(|server| server == "a");
    assert_ne!(db.ctl("a", &["switchover", "db"]).code, 0);
    assert_eq!(read("b", "logo"), "of b\n");

    let server = db.pid("b", "disk/data/postmaster.pid");
    assert_eq!(db.ctl("b", &["replica", "rebuild", "--yes", "db"]).code, 0);
    wait_shown(&db, "a", "b is ready");
    assert_eq!((read("b", "logo").as_str(), db.pid("b", "disk/data/postmaster.pid")), ("of a\n", server));

    db.shell("a", "echo new >srv/images/upload");
    let moved = db.ctl("a", &["switchover", "db"]);
    assert_eq!((moved.code, read("b", "upload").as_str()), (0, "new\n"), "{moved:?}");
    db.shell("b", "echo newer >srv/images/upload");
    wait_for("a follows", || read("a", "upload") == "newer\n");
    wait_shown(&db, "b", "a is ready");
    db.power_off("b");
    db.await_write(|server| server == "a");
    assert!(db.lost(0).is_empty());
}
