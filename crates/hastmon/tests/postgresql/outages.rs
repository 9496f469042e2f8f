//! The most common failures, as an administrator sees them: each is one problem, and its headline says first
//! whether the database runs.

use rustix::process::Signal;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES, address_line};
use hastmon_harness::cluster::site::address;
use hastmon_harness::command::run;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

/// `setup` writes this line.
const ONLY_COPY: &str = "only_copy_needs_quorum off";

/// Waits until `cluster` shows one problem under a short headline, and the probe names the same cause. `headline` and
/// `probe` are the beginnings of those lines. Returns the output of `explain`.
#[track_caller]
fn await_one_problem(db: &Cluster, node: &str, headline: &str, probe: &str) -> String {
    let mut shown = String::new();
    wait_for(headline, || {
        let (cluster, line) = (db.ctl(node, &["cluster"]).stdout, db.ctl(node, &["status", "--probe"]).stdout);
        let first = cluster.lines().next().unwrap_or_default();
        let problems: Vec<&str> = cluster.lines().filter(|line| line.starts_with("! ")).collect();
        if std::mem::replace(&mut shown, format!("{first}\n{line}")) != shown {
            println!("{cluster}{line}");
        }
        first.starts_with(headline)
            && !first.contains("...")
            && problems.len() == 1
            && cluster.matches("\n    Next").count() == 1
            && cluster.lines().all(|line| line.chars().count() <= 120 || line.contains(" /"))
            && line.starts_with(probe)
            && !line.contains("more problem")
    });
    let explanation = db.ctl(node, &["explain", "db"]).stdout;
    println!("{explanation}");
    explanation
}

/// The same for a node that is off while the database runs on `node`.
#[track_caller]
fn await_dead_host(db: &Cluster, node: &str, dead: &str, [lack, probe_lack]: [&str; 2]) {
    let headline = format!("WARNING: db runs on {node}, without {lack}: {dead} is unreachable for ");
    await_one_problem(
        db,
        node,
        &headline,
        &format!("WARNING: 1 of 1 resource runs{probe_lack}; {dead} is unreachable\n"),
    );
    wait_for("explain is short, and begins with the answer and the remedy", || {
        let text = db.ctl(node, &["explain", "db"]).stdout;
        let mut sections = text.split("\n\n");
        text.lines().count() <= 26
            && sections.next().is_some_and(|cause| {
                cause.starts_with(&format!("! {dead} is unreachable")) && cause.contains("\n    Next: check the power")
            })
            && sections.next().is_some_and(|why| why.starts_with(&format!("Why:\n  - db runs on {node}")))
            && !text.contains("Problems:")
    });
}

mod slow {
    use super::*;

    #[test]
    fn each_dead_host_is_one_problem() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", ONLY_COPY) else { return };
        let no_standby = ["a standby", ", without a standby"];
        for (dead, lack) in [("b", no_standby), ("w", ["failover", ""])] {
            db.switch_off(dead);
            await_dead_host(&db, "a", dead, lack);
            db.switch_on(dead);
            assert_eq!(db.settle(), "a");
        }
        db.switch_off("a");
        await_dead_host(&db, "b", "a", no_standby);

        // The only in-sync copy is lost, and the stale one returns.
        db.switch_off("b");
        db.switch_on("a");
        let headline = "CRITICAL: db is not known to run: b is unreachable";
        let text = await_one_problem(&db, "a", headline, "CRITICAL: 0 of 1 resource is known to run; b is unreachable");
        assert!(text.contains("No in-sync copy is available"), "{text}");
        wait_for("the choice has the loss and the command", || {
            let text = db.ctl("w", &["cluster"]).stdout.replace("\n      ", " ");
            text.contains("  Next: Bring b back")
                && text.contains("Or switch b off, and take over. db then loses the writes since about ")
                && text.contains("Run on a: hastmonctl takeover db\n")
        });
        let (force, stop) = (db.ctl("a", &["role", "--force", "primary", "db"]), db.ctl("w", &["stop", "db"]));
        for output in [force, stop] {
            assert!(format!("{output:?}").contains("b is unreachable and MAY STILL BE SERVING"), "{output:?}");
        }

        // The only in-sync copy returns alone, so no other node can be running the database.
        ["a", "w"].into_iter().for_each(|node| db.switch_off(node));
        db.switch_on("b");
        let (headline, probe) = (
            "CRITICAL: db is down: a, w are unreachable, so there is no quorum",
            "CRITICAL: 0 of 1 resource runs; a, w are",
        );
        let text = await_one_problem(&db, "b", headline, probe) + &db.ctl("b", &["cluster"]).stdout;
        assert!(text.contains("Why:\n  - Nobody runs db") && !text.contains("elsewhere"), "{text}");

        db.switch_on("w");
        wait_for("b learns of the stop", || db.ctl("b", &["status"]).stdout.contains("stopped: "));
        assert_eq!(db.ctl("b", &["start", "db"]).code, 0);
        wait_for("b runs it again", || db.ctl("b", &["status"]).stdout.contains("votes are kept"));
        db.switch_off("w");
        await_one_problem(&db, "b", "WARNING: db runs on b, without a standby: a, w are unreachable", "WARNING");
        assert!(db.ctl("b", &["stop", "db"]).stderr.contains("cannot start again until more nodes are back"));
    }

    #[test]
    fn first_start_logs_no_warning_and_each_later_fault_is_one_problem() {
        let lines = format!("{ONLY_COPY}\n{}", address_line());
        let Some(mut db) = postgresql::create(&TWO_COPIES, "", &lines) else { return };
        db.start_clients();
        let log = |node| db.host(node).console();
        // Debian's package has started the server already.
        db.shell("a", "runuser -u postgres -- pg_ctl -w -D data -l first.log start");
        // The nodes start one by one, as with `setup --deploy`.
        db.host("w").start_service();
        wait_for("w misses a primary", || log("w").contains("no primary runs"));
        db.host("b").start_service();
        wait_for("b misses a", || log("b").contains(&format!("no connection to {}", address("a"))));
        db.host("a").start_service();
        assert_eq!(db.settle(), "a");
        for node in TWO_COPIES {
            // The times of a busy test machine are not at issue.
            let is_about_time = |line: &&str| line.contains(" late");
            let log = log(node);
            let mut lines = log.lines().filter(|line| !is_about_time(line));
            assert_eq!(lines.find(|line| line.contains(" [WARNING]") || line.contains(" [ERROR]")), None, "{log}");
        }

        db.stop_daemon("b");
        let headline = "WARNING: db runs on a, without a standby: hastmon does not run on b";
        await_one_problem(
            &db,
            "a",
            headline,
            "WARNING: 1 of 1 resource runs, without a standby; hastmon does not run on b",
        );
        db.host("b").enable_restarts();
        db.settle();

        db.site.hosts.isolate("b");
        let headline = "CRITICAL: db is not known to run: a, w are unreachable";
        await_one_problem(&db, "b", headline, "CRITICAL: 0 of 1 resource is known to run; a, w are unreachable");
        db.site.hosts.heal();
        db.settle();

        assert_eq!(db.ctl("a", &["pause", "db"]).code, 0);
        let headline = "WARNING: db runs on a, without failover: paused by root";
        await_one_problem(&db, "a", headline, "WARNING: 1 of 1 resource runs; db: paused by root");
        process::signal(db.postmaster("a"), Signal::KILL);
        let headline = "CRITICAL: db is down: paused by root on a until it is resumed, so nobody starts it";
        for node in TWO_COPIES {
            await_one_problem(&db, node, headline, "CRITICAL: 0 of 1 resource runs, 1 paused; db: paused by root");
        }
        assert_eq!(db.ctl("a", &["resume", "db"]).code, 0);
        if db.settle() != "a" {
            assert_eq!(db.ctl("a", &["switchover", "db", "a"]).code, 0);
            db.settle();
        }

        let firewall = |verb| {
            let rule =
                format!("-w {verb} INPUT -s {} -p tcp --dport 5432 -j REJECT --reject-with tcp-reset", address("a"));
            assert_eq!(run(db.site.hosts.command("b", "iptables").args(rule.split(' '))).code, 0);
        };
        firewall("-I");
        let headline =
            "WARNING: db runs on a: b can take over, with a warning: the port of its server is not reachable";
        await_one_problem(
            &db,
            "a",
            headline,
            "WARNING: 1 of 1 resource runs; db: b can take over, with a warning: a cannot reach the server",
        );
        firewall("-D");
        db.settle();

        db.shell("b", "echo 'wrok_mem = 1' >>data/postgresql.conf");
        let headline = "WARNING: db runs on a, without failover: the copy on b has failed";
        let text =
            await_one_problem(&db, "a", headline, "WARNING: 1 of 1 resource runs; db: the copy on b has failed: ");
        let (cause, next) = text.split_once("\n    Next: ").unwrap();
        assert!(cause.contains("postgresql.conf") && cause.contains("[copy-failed]\n"), "{text}");
        assert!(next.starts_with("Remove that cause on b"), "{text}");
        assert!(text.starts_with("! db: the copy on b has failed"), "{text}");
    }

    #[test]
    fn cut_link_is_one_problem_and_a_serving_primary_is_never_called_down() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", ONLY_COPY) else { return };
        let explain = |node| db.ctl(node, &["explain", "db"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(db.ctl("a", &["pause", "db"]).code, 0);
        assert!(explain("a").contains("If a fails during the pause, nobody takes over"), "{}", explain("a"));
        assert_eq!(db.ctl("a", &["resume", "db"]).code, 0);
        db.settle();

        db.site.hosts.cut("a", "b");
        wait_for("a continues alone", || db.ctl("a", &["status"]).stdout.contains("votes are kept"));
        for node in TWO_COPIES {
            let mut shown = String::new();
            wait_for(&format!("{node} shows the cut link"), || {
                let text = db.ctl(node, &["cluster"]).stdout;
                if std::mem::replace(&mut shown, text.clone()) != text {
                    println!("{text}");
                }
                let first = text.lines().next().unwrap_or_default();
                first.starts_with("WARNING: db runs on a") && first.ends_with(": a and b cannot reach each other")
            });
        }
        // The probe asks no other node, so each end of the link reports the other one.
        for (node, probe) in [
            ("a", "WARNING: 1 of 1 resource runs, without a standby; b is unreachable\n"),
            ("b", "CRITICAL: 0 of 1 resource is known to run; a is unreachable\n"),
        ] {
            await_one_problem(&db, node, "WARNING: db runs on a, without failover", probe);
        }
        wait_for("b warns before it offers a takeover", || explain("b").contains("switch its host off, and accept"));
        let text = explain("b");
        assert!(!text.contains("explain db on b") && !text.contains("2 are needed: no node on this side"), "{text}");

        // After a reboot, only the stored vote of w shows that a needs no quorum.
        ["b", "w"].into_iter().for_each(|node| db.switch_off(node));
        db.site.hosts.isolate("a");
        ["b", "w"].into_iter().for_each(|node| db.switch_on(node));
        wait_for("b reaches w", || db.ctl("b", &["cluster"]).stdout.contains(" up, witness "));
        wait_for("b hears of that vote", || {
            explain("b").contains("a may run db") || explain("b").contains("a may still")
        });
        let text = db.ctl("b", &["cluster"]).stdout;
        assert!(text.starts_with("CRITICAL: db is not known to run: a is unreachable"), "{text}");
        assert!(db.ctl("a", &["status"]).stdout.contains("state: run"));
    }

    #[test]
    fn either_data_host_can_reboot_while_the_witness_is_down() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", ONLY_COPY) else { return };
        db.switch_off("w");
        let shut_down = |node, other| {
            let shows = |text| db.ctl(other, &["status"]).stdout.contains(text);
            wait_for("the standby is in sync", || shows("streaming, in sync") && !shows("votes are kept"));
            db.stop_daemon(node);
            db.host(node).shut_down();
            wait_for("the other node needs no quorum", || shows("votes are kept"));
            db.await_write(|server| server == other);
        };
        shut_down("b", "a");
        db.switch_on("b");
        shut_down("a", "b");
        assert!(db.lost_rows(0).is_empty());
    }
}
