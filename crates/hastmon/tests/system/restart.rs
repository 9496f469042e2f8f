//! Tests in which the daemon dies or restarts while its resource runs. The resource keeps running and no other node
//! takes over. If no daemon returns, the resource is stopped before another node starts it.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, pause, wait_for, wait_some};

const PRIMARY: &str = "hastmon: res (primary)";

/// A lab in which the resource runs on `a`, and `b` and `w` know that.
fn running() -> Lab {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab
}

fn service(lab: &Lab) -> i32 {
    wait_some("it runs on a", || lab.services("a").first().map(|(_, pid)| *pid))
}

/// Asserts that the same service process has run on `a` the whole time.
fn assert_undisturbed(lab: &Lab, service_before: i32) {
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.count("b", "start res")), (1, 0, 0));
    assert_eq!(service(lab), service_before);
    lab.assert_no_overlap();
}

#[test]
fn repeatedly_killing_the_daemon_does_not_affect_the_service() {
    // After the longest downtime, the default lease would leave a busy machine only 0.5 s to start the daemon.
    let lab = Plan::new(&["a", "b", "w"]).set("lease", "5").loopback();
    lab.run_standard();
    let before = service(&lab);
    let old = wait_some("there is a worker", || lab.worker("a", PRIMARY));
    for downtime in [0, 300, 1500].map(Duration::from_millis) {
        lab.kill("a");
        pause(downtime);
        lab.start("a");
        lab.wait_status("a", "primary", "run");
        assert_eq!(lab.res("a").worker, Some(old));
        assert!(lab.workers("a").is_empty(), "no second one is started");
        wait_for("the lease is renewed", || lab.res("a").field("lease").contains("3 of 3 votes"));
    }
    assert_undisturbed(&lab, before);
    assert!(lab.log_text("a").contains("the resource kept running while hastmon restarted"));
    let awaited =
        |event: &&str| event.contains("the resource keeps running, and is stopped unless hastmon is started again");
    assert_eq!(lab.ctl_history("a", &[]).lines().filter(awaited).count(), 3, "the next daemon has it in its history");
    // Failover still works normally.
    lab.stop("a");
    lab.wait_status("b", "primary", "run");
    lab.assert_no_overlap();
}

/// The runtime files of a daemon and its workers, which are normally in /run.
fn runtime_files(lab: &Lab) -> Vec<PathBuf> {
    let files = fs::read_dir(lab.node_dir("a")).unwrap().map(|file| file.unwrap().path());
    let is_runtime_file = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        name == "control" || name == "pid" || name.starts_with("pid.")
    };
    let mut found: Vec<_> = files.filter(is_runtime_file).collect();
    found.sort();
    found
}

#[test]
fn daemon_recreates_its_runtime_files_and_the_next_one_finds_the_worker() {
    let lab = running();
    let (before, files) = (service(&lab), runtime_files(&lab));
    assert!(files.len() >= 4, "{files:?}");
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    wait_for("it is found again", || lab.ctl("a", &["status"]).code == 0 && runtime_files(&lab) == files);
    let log = lab.log_text("a");
    assert_eq!(log.matches("had disappeared").count(), 1, "{log}");
    lab.kill("a");
    lab.start("a");
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, before);
}

#[test]
fn worker_is_found_even_if_its_lock_was_removed_just_before_the_daemon_died() {
    let lab = running();
    let (before, files) = (service(&lab), runtime_files(&lab));
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    lab.kill("a");
    wait_for("the worker waits", || runtime_files(&lab).iter().any(|file| file.to_string_lossy().ends_with("~next")));
    lab.start("a");
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, before);
}

#[test]
fn resource_fails_over_if_no_daemon_returns() {
    let lab = running();
    lab.kill("a");
    lab.wait_status("b", "primary", "run");
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (0, 1));
    lab.assert_no_overlap();
}

#[test]
fn leave_exits_the_daemon_and_the_next_one_continues() {
    let lab = running();
    let before = service(&lab);
    let left = lab.ctl("a", &["leave"]);
    assert_eq!(left.code, 0, "{}", left.stderr);
    assert_eq!(lab.wait_exit("a"), 0);
    lab.start("a");
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, before);
}

#[test]
fn leave_causes_a_warning_only_if_no_daemon_follows() {
    let lab = running();
    for node in ["b", "a"] {
        assert_eq!((lab.ctl(node, &["leave"]).code, lab.wait_exit(node)), (0, 0));
        wait_for("its worker has ended", || lab.all_processes(node).is_empty());
        let log = lab.log_text(node);
        assert!(log.contains("[INFO] [res] the main daemon has left"), "{log}");
        assert_eq!(log.matches("the main daemon is gone").count(), usize::from(node == "a"), "{log}");
    }
}

#[test]
fn leave_is_refused_with_a_configuration_that_the_next_daemon_would_reject() {
    let lab = running();
    let wrong = lab.pidfile("a").with_extension("conf");
    std::fs::write(&wrong, "resource {").unwrap();
    let mut leave = std::process::Command::new(hastmon_harness::programs::hastmonctl());
    leave.arg("-c").arg(wrong).arg("--control").arg(lab.control_socket("a")).arg("leave");
    assert_eq!((run(&mut leave).code, lab.is_up("a")), (78, true));
}

#[test]
fn leave_without_a_daemon_reports_that_there_is_none() {
    let left = Plan::new(&["a", "b", "w"]).loopback().ctl("a", &["leave"]);
    assert!(left.code != 0 && left.stderr.contains("Cannot reach hastmon"), "{left:?}");
}

#[test]
fn background_daemon_that_dies_is_restarted_automatically() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    ["b", "w"].iter().for_each(|node| lab.start(node));
    assert_eq!(run(&mut lab.daemon_command("a", &[])).code, 0);
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    let before = service(&lab);
    let pid = || std::fs::read_to_string(lab.pidfile("a")).ok()?.parse::<i32>().ok();
    let first = pid().unwrap();
    process::signal(first, Signal::KILL);
    wait_for("another daemon is there", || pid().is_some_and(|pid| pid != first && process::alive(pid)));
    lab.wait_status("a", "primary", "run");
    assert_undisturbed(&lab, before);
    wait_for("the history records the crash", || lab.ctl_history("a", &[]).contains("hastmon has died"));
    // A daemon that is stopped on purpose is not restarted.
    let second = pid().unwrap();
    process::signal(second, Signal::TERM);
    lab.wait_status("b", "primary", "run");
    wait_for("all of it has ended", || lab.all_processes("a").is_empty());
}

#[test]
fn leave_on_a_standby_stops_nothing() {
    let lab = running();
    let before = service(&lab);
    assert_eq!(lab.ctl("b", &["leave"]).code, 0);
    assert_eq!(lab.wait_exit("b"), 0);
    lab.start("b");
    lab.role("b", "secondary");
    lab.wait_status("b", "secondary", "stopped");
    assert_undisturbed(&lab, before);
}

#[test]
fn start_that_is_running_when_the_daemon_dies_may_finish() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.before_hook("a", "start", "log begun; while [ ! -e $dir/go ]; do sleep 0.1; done");
    lab.start_all();
    lab.standard_roles();
    lab.wait_call("a", "begun", 1);
    lab.kill("a");
    lab.start("a");
    let is_silent = || lab.log_text("a").contains("the worker has not responded");
    assert_stays(Duration::from_secs(6), "it starts for longer than the lease lasts", || !is_silent());
    std::fs::write(lab.node_dir("a").join("go"), "").unwrap();
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "begun"), lab.count("a", "stop res")), (1, 0));
    lab.assert_no_overlap();
}

/// A lab in which `start` hangs on `a` and the daemon has been restarted.
fn restarted_during_start() -> Lab {
    let lab = Plan::new(&["a", "b", "w"]).set("start_timeout", "600").loopback();
    lab.before_hook("a", "start", "log begun; sleep 600");
    lab.start_all();
    lab.standard_roles();
    lab.wait_call("a", "begun", 1);
    lab.kill("a");
    lab.start("a");
    lab.wait_status("a", "primary", "starting");
    lab
}

#[test]
fn adopted_start_is_aborted_for_a_switchover() {
    let lab = restarted_during_start();
    let refused = lab.ctl("a", &["switchover", "res", "w"]);
    assert_eq!((refused.code, lab.count("a", "stop res")), (1, 0), "{refused:?}");
    wait_for("b is connected again, and gets it", || lab.ctl("a", &["switchover", "res"]).code == 0);
    assert_eq!((lab.running("b"), lab.count("a", "begun")), (1, 1));
    lab.assert_no_overlap();
}

#[test]
fn adopted_start_is_aborted_for_a_role_change_or_shutdown() {
    let lab = restarted_during_start();
    lab.role("a", "secondary");
    lab.wait_status("b", "primary", "run");
    lab.assert_no_overlap();
    let lab = restarted_during_start();
    lab.stop("a");
    lab.wait_status("b", "primary", "run");
    assert!(lab.log_text("b").contains("the lease was released"), "{}", lab.log_text("b"));
    lab.assert_no_overlap();
}

#[test]
fn adopted_start_does_not_block_shutdown_during_a_pause() {
    let lab = restarted_during_start();
    lab.ctl("a", &["pause", "res"]);
    assert!(lab.ctl("a", &["status"]).stdout.contains("paused"));
    lab.stop("a");
}

#[test]
fn just_restarted_standby_learns_of_the_primarys_shutdown() {
    // Use an interval so long that no heartbeat occurs during the test.
    let lab = Plan::new(&["a", "b"]).set("heartbeat_interval", "20").loopback();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_for("a has both votes", || lab.running("a") == 1 && lab.res("a").field("lease").contains("2 of 2"));
    assert_eq!((lab.ctl("b", &["leave"]).code, lab.wait_exit("b")), (0, 0));
    lab.start("b");
    lab.wait_status("b", "secondary", "stopped");
    lab.stop("a");
    lab.wait_status("b", "primary", "run");
}

#[test]
fn new_script_is_started_on_the_node_where_the_old_one_was_stopped() {
    let lab = running();
    let config = std::fs::read_to_string(lab.config()).unwrap();
    for number in 1..4 {
        let new = lab.node_dir("a").join(format!("{number}.sh"));
        std::fs::copy(lab.script("a"), &new).unwrap();
        lab.write_config(&config.replace(lab.script("a").to_str().unwrap(), new.to_str().unwrap()));
        assert_eq!(lab.ctl("a", &["reload"]).code, 0);
        lab.wait_call("a", "start res", 1 + number);
        lab.wait_status("a", "primary", "run");
    }
    assert_eq!(lab.count("b", "start res"), 0, "nobody else has taken it");
    lab.assert_no_overlap();
}

#[test]
fn reload_with_an_unusable_script_changes_nothing() {
    let lab = running();
    let (config, old) = (std::fs::read_to_string(lab.config()).unwrap(), lab.script("a"));
    let file = |name| lab.node_dir("a").join(name);
    std::fs::copy(&old, file("windows")).unwrap();
    std::fs::write(file("windows"), "#!/bin/sh\r\n").unwrap();
    std::fs::write(file("plain"), "#!/bin/sh\n").unwrap();
    for (name, why) in [("missing", "No such file"), ("plain", "chmod +x"), ("windows", "CR LF")] {
        lab.write_config(&config.replace(old.to_str().unwrap(), file(name).to_str().unwrap()));
        let output = lab.ctl("a", &["reload"]);
        assert!(output.code != 0 && output.stderr.contains(why), "{name}: {output:?}");
        lab.write_config(&format!("fence {}\n{config}", file(name).display()));
        let output = lab.ctl("a", &["reload"]);
        assert!(output.code != 0 && output.stderr.contains(why), "fence {name}: {output:?}");
    }
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn resource_is_stopped_by_the_script_that_started_it() {
    let lab = running();
    lab.kill("a");
    let config = std::fs::read_to_string(lab.config()).unwrap();
    let new = lab.node_dir("a").join("new.sh");
    std::fs::copy(lab.script("a"), &new).unwrap();
    lab.write_config(&config.replace(lab.script("a").to_str().unwrap(), new.to_str().unwrap()));
    lab.start("a");
    wait_for("the old script has stopped it", || lab.count("a", "stop res") == 1);
    assert!(lab.ctl_history("a", &[]).contains("the script or parts have changed"), "it is said why");
    wait_for("one of them runs it", || lab.running("a") + lab.running("b") == 1);
    lab.assert_no_overlap();
}

#[test]
fn resource_removed_while_no_daemon_ran_is_stopped_at_once_by_the_next() {
    // With this lease, the worker alone would wait longer than the test does.
    let lab = Plan::new(&["a", "b", "w"]).set("lease", "600s").loopback();
    lab.run_standard();
    lab.kill("a");
    let config = std::fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&config.replace("resource res {", "resource renamed {"));
    lab.start("a");
    lab.wait_call("a", "stop res", 1);
    lab.wait_status("b", "primary", "run");
    let log = lab.log_text("a");
    assert!(
        log.contains("[res] no longer in the configuration after the restart") && !log.contains("type on a:"),
        "{log}"
    );
    lab.assert_no_overlap();
}

#[test]
fn killing_a_worker_that_awaits_adoption_causes_no_overlap() {
    let lab = running();
    let worker = wait_some("there is a worker", || lab.worker("a", PRIMARY));
    lab.kill("a");
    process::signal(worker, Signal::KILL);
    lab.start("a");
    lab.role("a", "secondary");
    wait_for("one of them runs it", || lab.running("a") + lab.running("b") == 1);
    lab.assert_no_overlap();
}

#[test]
fn just_restarted_witness_delays_no_takeover() {
    let lab = running();
    lab.kill("w");
    lab.start("w");
    lab.role("w", "watchdog");
    // At this point b is connected to the witness, but a is not yet.
    wait_for("b would take over", || lab.res("b").field("standby").starts_with("would take over in about"));
    lab.stop("a");
    lab.wait_status("b", "primary", "run");
    let refused = "no majority votes for this node (a: it is being stopped; w: its vote is bound to a";
    let log = lab.log_text("b");
    let waits = log.lines().find(|line| line.contains(refused)).is_some_and(|line| !line.ends_with("ms"));
    assert!(!waits, "{log}");
    lab.assert_no_overlap();
}

#[test]
fn next_daemon_continues_the_lease_without_writing_a_vote() {
    let lab = running();
    let all_vote = || lab.res("a").field("lease").contains("3 of 3 votes");
    let votes = || ["a", "b", "w"].map(|node| std::fs::read_to_string(lab.state_dir(node).join("vote.res")).unwrap());
    wait_for("all vote for it", all_vote);
    let before = (service(&lab), votes());
    lab.kill("a");
    lab.start("a");
    lab.wait_status("a", "primary", "run");
    wait_for("all vote for it again", all_vote);
    assert_eq!(votes(), before.1);
    assert_undisturbed(&lab, before.0);
}

#[test]
fn resource_left_without_daemon_worker_and_record_is_killed_not_stopped() {
    let plan = Plan::new(&["a", "b", "w"]).in_resource("kill_timeout 1").on("a", "role_on_start secondary");
    let lab = plan.loopback();
    lab.run_standard();
    let worker = wait_some("there is a worker", || lab.worker("a", PRIMARY));
    lab.kill("a");
    process::signal(worker, Signal::KILL);
    std::fs::remove_file(lab.state_dir("a").join("vote.res")).unwrap();
    lab.start("a");
    lab.wait_call("a", "down res", 1);
    assert_eq!((lab.count("a", "kill res"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn removed_leftover_resource_is_killed_if_its_old_settings_had_kill() {
    let lab = Plan::new(&["a", "b", "w"]).in_resource("kill_timeout 1").loopback();
    lab.run_standard();
    let worker = wait_some("there is a worker", || lab.worker("a", PRIMARY));
    lab.kill("a");
    process::signal(worker, Signal::KILL);
    lab.write_config(&lab.standard_config().replace("resource res", "resource other").replace("kill_timeout 1", ""));
    lab.start("a");
    lab.wait_call("a", "down res", 1);
    assert_eq!((lab.count("a", "kill res"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn stop_gets_the_budget_that_voters_promised_not_that_of_a_later_reload() {
    let lab = running();
    let report = lab.dir().join("told");
    lab.before_hook("a", "stop", &format!("echo $HASTMON_TIMEOUT >>{}", report.display()));
    ["b", "w"].into_iter().for_each(|node| lab.power_off(node));
    lab.write_config(&format!("lease 9 stop_timeout 9\n{}", lab.standard_config()));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    lab.wait_call("a", "down res", 1);
    assert_eq!(std::fs::read_to_string(report).unwrap().lines().next(), Some("1"));
}

#[test]
fn standby_keeps_its_role_after_leave_but_not_after_a_shutdown() {
    let lab = running();
    assert_eq!(lab.ctl("b", &["leave"]).code, 0);
    lab.wait_exit("b");
    lab.start("b");
    lab.wait_status("b", "secondary", "stopped");
    lab.stop("b");
    lab.start("b");
    assert_eq!(lab.res("b").role, "init");
}

#[test]
fn standby_keeps_its_role_after_a_crash() {
    let lab = running();
    let state_file = lab.node_dir("b").join("pid~roles");
    wait_for("it is noted", || fs::read_to_string(&state_file).is_ok_and(|text| text.contains("secondary init res")));
    lab.kill("b");
    lab.start("b");
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn daemon_that_never_had_a_worker_is_also_restarted() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    assert_eq!(run(&mut lab.daemon_command("a", &[])).code, 0);
    let pid = || fs::read_to_string(lab.pidfile("a")).ok()?.parse::<i32>().ok();
    let first = pid().unwrap();
    wait_for("somebody is there for that", || lab.all_processes("a").len() > 1);
    process::signal(first, Signal::KILL);
    let second = wait_some("another daemon is there", || pid().filter(|pid| *pid != first && process::alive(*pid)));
    wait_for("it answers", || lab.ctl("a", &["status"]).code == 0);
    process::signal(second, Signal::TERM);
    wait_for("all of it has ended", || lab.all_processes("a").is_empty());
}

/// Restarts the daemon while the old worker is running a `stop` that then fails.
fn restarted_during_failing_stop(trigger_stop: impl FnOnce(&Lab)) -> Lab {
    let lab = Plan::new(&["a"])
        .set("lease", "10")
        .set("stop_timeout", "10")
        .resources(["res", "other"].map(str::to_owned))
        .loopback();
    lab.start("a");
    lab.ctl("a", &["role", "primary", "res"]);
    wait_for("it runs", || lab.res("a").state.as_deref() == Some("run"));
    let slow = lab.node_dir("a").join("slow");
    fs::write(&slow, "").unwrap();
    lab.before_hook("a", "stop", "log refused; while [ -e $dir/slow ]; do sleep 0.05; done; exit 2");
    trigger_stop(&lab);
    assert_eq!(lab.ctl("a", &["leave"]).code, 0);
    lab.wait_exit("a");
    lab.start("a");
    lab.wait_call("a", "refused", 1);
    // Once it answers, the new daemon has searched for leftover resources.
    wait_for("it answers", || lab.ctl("a", &["status"]).code == 0);
    fs::remove_file(slow).unwrap();
    wait_for("the event is reported", || lab.ctl("a", &["check"]).stdout.contains("res: stop has failed"));
    lab
}

#[test]
fn stop_for_role_init_that_fails_during_a_restart_is_retried() {
    let lab = restarted_during_failing_stop(|lab| {
        lab.role("a", "init");
        lab.wait_call("a", "refused", 1);
    });
    let rounds = lab.count("a", "refused");
    lab.wait_call("a", "refused", rounds + 6);
    assert_eq!(
        lab.log_text("a").matches("stop failed: the resource MAY STILL RUN").count(),
        2,
        "by each daemon, and not in each round"
    );
    lab.clear_before("a", "stop");
    lab.wait_stopped("a");
}

#[test]
fn stop_for_a_removal_that_fails_during_a_restart_is_retried() {
    let lab = restarted_during_failing_stop(|lab| {
        let config = lab.standard_config();
        let (head, tail) = (config.find("resource res").unwrap(), config.find("resource other").unwrap());
        lab.write_config(&(config[..head].to_owned() + &config[tail..]));
    });
    lab.clear_before("a", "stop");
    lab.wait_stopped("a");
    wait_for("it is gone", || lab.status("a").len() == 1);
}

#[test]
fn new_script_starts_nothing_if_the_old_stop_failed_during_a_restart() {
    let lab = restarted_during_failing_stop(|lab| {
        let new = lab.dir().join("new.sh");
        fs::write(&new, format!("#!/bin/sh\necho $1 >>{}/new.calls\nexit 1\n", lab.dir().display())).unwrap();
        fs::set_permissions(&new, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let old = lab.script("a").display().to_string();
        lab.write_config(&lab.standard_config().replacen(&old, &new.display().to_string(), 1));
    });
    wait_for("the old script is in charge", || {
        lab.ctl("a", &["check"]).stdout.contains("previous script or parts stay in use")
    });
    assert!(!lab.dir().join("new.calls").exists());
}

#[test]
fn other_nodes_report_a_failed_stop() {
    let lab = running();
    lab.allow_overlap();
    lab.before_hook("a", "stop", "exit 2");
    lab.role("a", "init");
    for node in ["b", "w"] {
        let report = || lab.ctl(node, &["status", "--probe"]);
        wait_for("the event is reported", || report().stdout.contains("on a: stop has failed, it may still run there"));
    }
    lab.clear_before("a", "stop");
    wait_for("it is over", || !lab.ctl("b", &["check"]).stdout.contains("stop has failed"));
}
