//! A `directory` beside the database.

use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::time::wait_for;

mod slow {
    use super::*;

    #[test]
    fn files_follow_the_database_and_never_hold_up_its_commits() {
        let lines = "directory /var/lib/images\nlease 5";
        let Some(mut db) = postgresql::create(&TWO_COPIES, "", lines) else { return };
        for node in db.data_nodes() {
            db.shell(node, &format!("mkdir /var/lib/images; echo of {node} >/var/lib/images/logo"));
        }
        db.start_daemons();
        db.start_clients();
        let read = |node, name: &str| db.host(node).read(&format!("/var/lib/images/{name}"));
        db.await_status("b", "b: streaming, in sync");
        db.await_status("b", "hastmonctl replica rebuild db");
        db.await_write(|server| server == "a");
        assert_ne!(db.ctl("a", &["switchover", "db"]).code, 0);
        assert_eq!(read("b", "logo"), "of b\n");

        let server = db.postmaster("b");
        assert_eq!(db.ctl("b", &["replica", "rebuild", "--yes", "db"]).code, 0);
        db.await_status("a", "b is ready");
        assert_eq!((read("b", "logo").as_str(), db.postmaster("b")), ("of a\n", server));

        db.shell("a", "echo new >/var/lib/images/upload");
        let moved = db.ctl("a", &["switchover", "db"]);
        assert_eq!((moved.code, read("b", "upload").as_str()), (0, "new\n"), "{moved:?}");
        db.shell("b", "echo newer >/var/lib/images/upload");
        wait_for("a follows", || read("a", "upload") == "newer\n");
        db.await_status("b", "a is ready");
        db.switch_off("b");
        db.await_write(|server| server == "a");
        assert!(db.lost_rows(0).is_empty());
    }
}
