//! PostgreSQL on two hosts without a witness or fencing. The contract checks the takeover itself.

mod slow {
    use hastmon_harness::cluster::postgresql;
    use hastmon_harness::time::wait_for;

    #[test]
    fn primary_outlasts_the_standby_and_a_forced_primary_returns_alone() {
        let created = postgresql::start(&["a", "b"], "primary_needs_peer off", "only_copy_needs_quorum off");
        let Some(db) = created else { return };
        let postmaster = db.postmaster("a");
        db.switch_off("b");
        db.await_write(|server| server == "a");
        db.switch_on("b");
        assert_eq!((db.settle(), db.postmaster("a")), ("a", postmaster));

        db.switch_off("a");
        let advises = |command, loss| {
            let text = db.ctl("b", &[command]).stdout;
            text.contains(loss) && text.contains("hastmonctl takeover db")
        };
        wait_for("cluster names the command", || advises("cluster", "every write that a has accepted without b"));
        wait_for("the history names the command", || advises("history", "b was in sync"));
        assert_eq!(db.ctl("b", &["takeover", "--yes", "db"]).code, 0);
        db.switch_off("b");
        db.switch_on("b");
        db.await_write(|server| server == "b");
        db.switch_on("a");
        assert_eq!(db.settle(), "b");
        db.assert_safe(0);
    }
}
