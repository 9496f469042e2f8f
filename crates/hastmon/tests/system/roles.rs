//! Tests of `hastmonctl role` and `status`.

use hastmon_harness::plan::Plan;
use hastmon_harness::recorded;
use hastmon_harness::time::wait_for;

/// No test here waits for a failover, so the lease can be long enough for any busy machine.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "60")
}

#[test]
fn unknown_resource_is_reported_with_exit_code_1() {
    let lab = plan(&["a", "b"]).loopback();
    lab.start("a");
    let expected = recorded::printed(&recorded::load("nokey.json"), "a", "hastmonctl status nosuch");
    let output = lab.ctl("a", &["status", "nosuch"]);
    let known = "[ERROR] there is no resource nosuch on this node; there is: res\n";
    assert_eq!((output.code, output.stdout, output.stderr.as_str()), (1, expected.clone(), known));
    let output = lab.ctl("a", &["status", "nosuch", "res"]);
    assert_eq!(output.code, 1);
    assert!(output.stdout.starts_with(&expected) && output.stdout.contains("\n  role: init\n"), "{}", output.stdout);
}

#[test]
fn unknown_name_is_an_error_but_the_other_names_are_processed() {
    let lab = plan(&["a", "b"]).loopback();
    lab.start("a");
    let output = lab.ctl("a", &["role", "secondary", "nosuch", "res"]);
    let message = "[WARNING] [nosuch] Received error 1 from hastmon.\n\
        [ERROR] there is no resource nosuch on this node; there is: res\n";
    let expected = (1, "", message);
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), expected);
    assert_eq!(lab.res("a").role, "secondary");
}

#[test]
fn resource_in_init_has_no_worker_and_no_state() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    let expected = format!(
        "res:\n  role: init\n  exec: {}\n  remote:\n    {}\n  complaints: 0 for last 60 sec (threshold 3)\n  heartbeat: 1 sec\n  epoch: 0\n",
        lab.script("a").display(),
        lab.address("b")
    );
    let printed = lab.ctl("a", &["status"]).stdout;
    assert!(printed.starts_with(&expected), "{printed}");
    assert_eq!(lab.res("a").field("protection"), "lease");
    assert!(lab.workers("a").is_empty());
    assert!(lab.events().is_empty());
}

#[test]
fn role_is_set_silently_for_all_or_some_resources() {
    let names = ["one", "two", "three"].map(str::to_owned);
    let lab = plan(&["a", "b"]).resources(names).loopback();
    lab.start("a");
    let roles = || -> Vec<String> { lab.status("a").into_iter().map(|block| block.role).collect() };
    lab.role("a", "secondary");
    assert_eq!(roles(), ["secondary", "secondary", "secondary"]);
    let output = lab.ctl("a", &["role", "watchdog", "one", "three"]);
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (0, "", ""));
    assert_eq!(roles(), ["watchdog", "secondary", "watchdog"]);
    let names: Vec<String> = lab.status("a").into_iter().map(|block| block.name).collect();
    assert_eq!(names, ["one", "two", "three"]);
}

#[test]
fn role_on_start_comes_from_the_innermost_section() {
    let lab = plan(&["a", "b", "w"]).set("role_on_start", "secondary").on("w", "role_on_start watchdog").loopback();
    let config = lab.standard_config();
    let of_a = format!("\t\tpriority 0\n\t}}\n\ton b {{\n\t\texec {}", lab.script("b").display());
    assert!(config.contains(&of_a), "the test knows the configuration's form:\n{config}");
    lab.write_config(&config.replace(&of_a, &format!("\t\trole_on_start primary\n{of_a}")));
    lab.start_all();
    lab.wait_status("b", "secondary", "stopped");
    lab.wait_status("a", "primary", "run");
    lab.wait_status("w", "watchdog", "run");
}

#[test]
fn role_hook_runs_first_and_gets_the_old_and_new_role() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    for (node, role) in [("a", "primary"), ("b", "secondary"), ("w", "watchdog")] {
        // A witness shows its role without waiting for the hook.
        let call = format!("role res init {role}");
        lab.wait_call(node, &call, 1);
        assert_eq!(lab.calls(node)[0], call);
    }
    assert_eq!(lab.count("a", "role res init primary"), 1);
}

#[test]
fn setting_the_same_role_again_changes_nothing() {
    let lab = plan(&["a", "b"]).loopback();
    lab.run_standard();
    let snapshot = || {
        let mut block = lab.res("a");
        // The other lines about the lease contain times.
        block.lease.retain(|name, _| name == "epoch");
        (block, lab.services("a"))
    };
    let before = snapshot();
    lab.role("a", "primary");
    lab.role("b", "secondary");
    let calls = lab.count("a", "status res");
    lab.wait_call("a", "status res", calls + 2);
    assert_eq!(snapshot(), before);
    assert_eq!(lab.calls("a").iter().filter(|call| call.starts_with("role")).count(), 1);
    assert_eq!(lab.calls("b").iter().filter(|call| call.starts_with("role")).count(), 1);
}

#[test]
fn every_role_can_follow_every_other() {
    let lab = plan(&["a", "b"]).set("auto_takeover", "off").loopback();
    // Node b stays in the role init, and only votes.
    lab.start_all();
    // This sequence makes each of the twelve possible role changes once.
    let sequence = [
        "primary",
        "init",
        "secondary",
        "init",
        "watchdog",
        "primary",
        "secondary",
        "watchdog",
        "secondary",
        "primary",
        "watchdog",
        "init",
    ];
    let mut old = "init";
    for new in sequence {
        lab.role("a", new);
        assert_eq!(lab.res("a").role, new);
        lab.wait_call("a", &format!("role res {old} {new}"), 1);
        if new == "primary" {
            lab.wait_status("a", "primary", "run");
        } else {
            lab.wait_stopped("a");
        }
        let expected: Vec<String> = if new == "init" { vec![] } else { vec![format!("hastmon: res ({new})")] };
        wait_for("the one worker has the title of its role", || lab.workers("a") == expected);
        old = new;
    }
}
