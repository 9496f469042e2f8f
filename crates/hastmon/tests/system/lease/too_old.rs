//! Daemons and workers from before the latest release are refused. A copy of that release with another version in its
//! program stands in for them, so that only one release is built.

mod released {
    use std::fs;
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use hastmon_core::wire::last_release::LAST_RELEASE;
    use hastmon_harness::lab::Lab;
    use hastmon_harness::process;
    use hastmon_harness::released::{altered_programs, latest, older, program_of};
    use hastmon_harness::time::{assert_stays, wait_for};

    use crate::lease::{plan, wait_field, wait_line};

    /// Longer than the lease and the stop budget of the plan.
    const BEYOND_LEASE: Duration = Duration::from_secs(12);

    fn altered(lab: &Lab, release: &str, old: &str, new: &str) -> PathBuf {
        altered_programs(release, lab.dir(), old, new).join("hastmon")
    }

    /// Starts a daemon whose program counts as replaced, as after the installation of a package.
    fn start_replaced(lab: &Lab, node: &str, program: &Path) {
        let link = lab.dir().join(format!("hastmon.{node}"));
        fs::copy(program, &link).unwrap();
        lab.start_program(node, &link);
        fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink(hastmon_harness::programs::hastmon(), &link).unwrap();
    }

    fn run_on_a(lab: &Lab) {
        lab.standard_roles();
        lab.wait_status("a", "primary", "run");
        wait_field(lab, "a", "lease", "3 of 3 votes");
    }

    #[track_caller]
    fn assert_refused(lab: &Lab, node: &str, words: &str) {
        let daemon = lab.pid(node);
        for command in ["upgrade", "leave"] {
            let output = lab.ctl(node, &[command]);
            assert!(output.code == 1 && output.stderr.contains(words), "{command}: {output:?}");
        }
        assert!(process::alive(daemon));
        assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
    }

    #[test]
    fn upgrade_names_each_old_daemon_and_changes_nothing() {
        let Some(release) = latest() else { return };
        let lab = plan(&["a", "b", "w"]).loopback();
        let old = altered(&lab, release, LAST_RELEASE, older());
        start_replaced(&lab, "a", &program_of(release, "hastmon"));
        ["b", "w"].into_iter().for_each(|node| start_replaced(&lab, node, &old));
        run_on_a(&lab);
        assert_refused(&lab, "a", &format!("b runs hastmon {0}, w runs hastmon {0}", older()));
        assert_refused(&lab, "b", &format!("this node runs hastmon {}", older()));

        // The findings of an old daemon cannot be read, so it must not look healthy.
        for (command, code) in [("status --json", 0), ("status --probe", 2), ("cluster", 1), ("cluster --probe", 2)] {
            let output = lab.ctl("b", &Vec::from_iter(command.split(' ')));
            let words = Vec::from_iter(output.stdout.split_whitespace().chain(output.stderr.split_whitespace()));
            assert!(output.code == code && words.join(" ").contains("too old for hastmonctl"), "{command}: {output:?}");
        }
        assert!(!lab.ctl("a", &["status", "--json"]).stdout.contains("too old"));
    }

    #[test]
    fn upgrade_asks_for_a_switchover_while_the_worker_is_old() {
        let Some(release) = latest() else { return };
        let lab = plan(&["a", "b", "w"]).loopback();
        lab.start_program("a", &altered(&lab, release, LAST_RELEASE, older()));
        ["b", "w"].into_iter().for_each(|node| lab.start_program(node, &program_of(release, "hastmon")));
        run_on_a(&lab);
        lab.kill("a");
        start_replaced(&lab, "a", &program_of(release, "hastmon"));
        wait_field(&lab, "a", "lease", "3 of 3 votes");
        wait_for("b is ready", || lab.ctl("a", &["status", "--probe"]).code == 0);
        assert_refused(&lab, "a", "hastmonctl switchover res");
        wait_for("b takes over", || lab.ctl("a", &["switchover", "res"]).code == 0);
        assert_eq!((lab.ctl("a", &["leave"]).code, lab.wait_exit("a")), (0, 0));
    }

    #[test]
    fn old_worker_without_a_standby_does_not_prevent_the_upgrade() {
        let Some(release) = latest() else { return };
        let lab = plan(&["a"]).loopback();
        lab.start_program("a", &altered(&lab, release, LAST_RELEASE, older()));
        lab.role("a", "primary");
        lab.wait_status("a", "primary", "run");
        lab.kill("a");
        lab.start_program("a", &program_of(release, "hastmon"));
        lab.wait_status("a", "primary", "run");
        assert_eq!((lab.ctl("a", &["leave"]).code, lab.wait_exit("a")), (0, 0));
        lab.start("a");
        lab.wait_status("a", "primary", "run");
        assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
    }

    #[test]
    fn daemon_replaces_an_old_worker_and_keeps_the_service() {
        let Some(release) = latest() else { return };
        let lab = plan(&["a", "b", "w"]).loopback();
        lab.start_program("a", &altered(&lab, release, "changes_parts", "unknown_field"));
        ["b", "w"].into_iter().for_each(|node| lab.start(node));
        run_on_a(&lab);
        let (worker, service) = (lab.res("a").worker.unwrap(), lab.services("a"));
        lab.kill("a");
        lab.start("a");
        wait_line(&lab, "a", &["too old: replacing it"]);
        assert_stays(BEYOND_LEASE, "the service runs on", || lab.services("a") == service);
        lab.wait_status("a", "primary", "run");
        assert!(!process::alive(worker));
        assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
    }

    #[test]
    fn new_node_neither_joins_nor_disturbs_an_old_cluster() {
        let Some(release) = latest() else { return };
        let lab = plan(&["a", "b", "w"]).loopback();
        let old = altered(&lab, release, LAST_RELEASE, older());
        lab.nodes().for_each(|node| lab.start_program(node, &old));
        run_on_a(&lab);
        lab.power_off("b");
        lab.start("b");
        lab.role("b", "primary");
        for node in ["a", "b"] {
            let step = format!("upgrade a to {LAST_RELEASE} first");
            wait_for(&format!("{node} shows the step"), || lab.ctl(node, &["status"]).stdout.contains(&step));
        }
        let view = lab.ctl("b", &["cluster"]).stdout;
        assert!(view.contains("! hastmon on a") && view.contains("is too old") && !view.contains("network"), "{view}");
        let output = lab.ctl("b", &["takeover", "--yes", "res"]);
        assert!(output.code == 1 && output.stderr.contains("a is up and may run the service"), "{output:?}");
        assert_stays(BEYOND_LEASE, "only a runs it", || (lab.running("a"), lab.count("b", "start res")) == (1, 0));
        wait_field(&lab, "a", "lease", "2 of 3 votes");
    }
}
