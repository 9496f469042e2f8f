//! Tests that each parameter takes effect at a reload, in every scope.

use super::*;

/// A test case for one parameter: its lines before and after the reload, and the effect on node a.
struct ReloadCase {
    parameter: &'static str,
    scope: Scope,
    before: &'static str,
    after: &'static str,
    /// Additional lines in the resource's section for this node.
    extra_lines: &'static str,
    /// Sets up the situation in which the parameter matters, calls its second argument to reload, and waits for the
    /// effect.
    check_effect: fn(&Lab, &dyn Fn()),
}

/// Parameters that have their own tests, either below or with the tests of their feature, such as the lease and the
/// start queue.
const TESTED_ELSEWHERE: [&str; 21] = [
    "hardware_watchdog",
    "auto_takeover",
    "max_hooks",
    "weight",
    "history",
    "control",
    "listen",
    "exec",
    "key",
    "algorithm",
    "secret",
    "on",
    "statedir",
    "realtime",
    "lease",
    "fence_timeout",
    "fence_delay",
    "fence_required",
    "fence_shared",
    "on_stop_failure",
    "inherit_locale",
];

#[expect(clippy::too_many_lines, reason = "a list")]
fn cases() -> Vec<ReloadCase> {
    let case = |parameter, before, after, extra_lines, check_effect| ReloadCase {
        parameter,
        scope: ResourceOnNode,
        before,
        after,
        extra_lines,
        check_effect,
    };
    vec![
        case("remote", "remote @b", "remote @c", "", |lab, reload| {
            let [b, c] = ["b", "c"].map(|node| LegacyNode::listen(lab.ip(node), SECONDARY, STOPPED, 1, None));
            lab.role("a", "primary");
            wait_for("a is connected to b", || !b.received_matching(Received::is_heartbeat).is_empty());
            reload();
            wait_for("a is connected to c", || !c.received_matching(Received::is_heartbeat).is_empty());
            lab.wait_call("a", "disconnect res", 1);
            let remotes = [(lab.address("c"), Some("connected".to_owned()))];
            wait_for("status shows c alone", || lab.res("a").remotes == remotes);
            assert_eq!(lab.running("a"), 1);
        }),
        case("remote", "remote @b", "remote @c", "", |lab, reload| {
            lab.role("a", "secondary");
            let mut session = Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, None).unwrap();
            assert!(session.heartbeat(peer::RUN).is_some());
            reload();
            assert!(session.wait_closed_by_peer(), "who is no remote any more is not served");
            assert!(Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, None).is_err());
            assert!(Session::open(lab.ip("c"), lab.listen_address("a"), "res", 0, None).is_ok());
        }),
        case("remote", "remote none", "remote @b", "", |lab, reload| {
            // No remote was configured before, so the silence is counted from the reload.
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            let calls = lab.count("a", "status res");
            lab.wait_call("a", "status res", calls + 5);
            let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, None);
            reload();
            wait_for("a is connected to b", || b.received_matching(Received::is_heartbeat).len() > 5);
        }),
        case("friends", "friends @b", "friends @b @x", "", |lab, reload| {
            lab.role("a", "secondary");
            assert!(
                !answers_poll(lab.ip("x"), lab.listen_address("a"))
                    && answers_poll(lab.ip("b"), lab.listen_address("a"))
            );
            reload();
            assert!(answers_poll(lab.ip("x"), lab.listen_address("a")));
        }),
        ReloadCase {
            scope: Top,
            ..case("friends", "friends @b @x", "friends @b", "", |lab, reload| {
                lab.role("a", "secondary");
                assert!(answers_poll(lab.ip("x"), lab.listen_address("a")));
                reload();
                assert!(
                    !answers_poll(lab.ip("x"), lab.listen_address("a"))
                        && answers_poll(lab.ip("b"), lab.listen_address("a"))
                );
            })
        },
        case("priority", "priority 10", "priority 20", "remote @b", |lab, reload| {
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            let refusal = || {
                let refused = Session::open(lab.ip("b"), lab.listen_address("a"), "res", 500, None);
                get(&decode(&refused.err().unwrap()), "priority").cloned()
            };
            assert_eq!(refusal(), Some(Value::I32(10)));
            reload();
            assert_eq!(refusal(), Some(Value::I32(20)));
        }),
        case("role_on_start", "role_on_start init", "role_on_start primary", "", |lab, reload| {
            lab.role("a", "secondary");
            reload();
            let calls = lab.count("a", "status res");
            lab.wait_call("a", "status res", calls + 3);
            assert_eq!(lab.res("a").role, "secondary", "it is no start");
            assert_eq!(lab.stop("a"), 0);
            lab.start("a");
            lab.wait_status("a", "primary", "run");
        }),
        case("attempts", "attempts 1000", "attempts 2", "", |lab, reload| {
            lab.before_hook("a", "start", "exit 1");
            lab.role("a", "primary");
            lab.wait_call("a", "start res", 4);
            reload();
            wait_for("a gives up", || lab.res("a").role == "secondary");
        }),
        case("timeout", "timeout 600", "timeout 1", "remote @b", |lab, reload| {
            let silent = TcpListener::bind(lab.listen_address("b")).unwrap();
            lab.role("a", "primary");
            let held = silent.accept().unwrap();
            reload();
            wait_for("a waits no longer than that", || lab.log_text("a").contains("no answer within 1s"));
            drop(held);
        }),
        case("timeout", "timeout 600", "timeout 1", "remote @b", |lab, reload| {
            let silent = TcpListener::bind(lab.listen_address("b")).unwrap();
            lab.role("a", "watchdog");
            let held = silent.accept().unwrap();
            reload();
            wait_for("a waits no longer than that", || lab.log_text("a").contains("no answer within 1s"));
            drop(held);
        }),
        case("heartbeat_interval", SLOW, FAST, "", |lab, reload| beats_faster(lab, "primary", reload)),
        case("heartbeat_interval", SLOW, FAST, "", |lab, reload| beats_faster(lab, "secondary", reload)),
        case("heartbeat_interval", SLOW, FAST, "remote @b", |lab, reload| {
            let b = LegacyNode::listen(lab.ip("b"), peer::PRIMARY, peer::RUN, 1, None);
            lab.role("a", "watchdog");
            wait_for("the first poll", || b.received_matching(Received::is_poll).len() == 1);
            reload();
            wait_for("more polls", || b.received_matching(Received::is_poll).len() > 15);
        }),
        case("complaint_count", "complaint_count 1000", "complaint_count 2", "friends @w", |lab, reload| {
            lab.role("a", "secondary");
            (0..5).for_each(|_| complain(lab.ip("w"), lab.listen_address("a"), "res", None));
            wait_for("five are heard", || lab.res("a").complaints == 5);
            assert_eq!(lab.res("a").role, "secondary");
            reload();
            complain_until(lab, "role res secondary primary");
        }),
        case("complaint_count", "complaint_count 1000", "complaint_count 2", "remote @b", |lab, reload| {
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            reload();
            wait_for("a gives up, heard by nobody", || lab.res("a").role == "secondary");
            lab.wait_stopped("a");
        }),
        case("complaint_interval", "complaint_interval 600", "complaint_interval 1", "friends @w", |lab, reload| {
            lab.role("a", "secondary");
            (0..3).for_each(|_| complain(lab.ip("w"), lab.listen_address("a"), "res", None));
            wait_for("three are heard", || lab.res("a").complaints == 3);
            reload();
            wait_for("they are forgotten", || lab.res("a").complaints == 0);
        }),
        case("complaint_interval", "complaint_interval 600", "complaint_interval 1", "", |lab, reload| {
            lab.role("a", "watchdog");
            wait_for("it has complained often", || lab.res("a").complaints > 8);
            reload();
            wait_for("the older ones are forgotten", || lab.res("a").complaints < 8);
        }),
        case("start_timeout", "start_timeout 600", "start_timeout 300ms", "", |lab, reload| {
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            lab.before_hook("a", "start", HANGS);
            reload();
            lab.kill_service("a", "res");
            lab.wait_call("a", "terminated", 1);
        }),
        case("stop_timeout", "stop_timeout 600", "stop_timeout 300ms", "lease 20m", |lab, reload| {
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            lab.before_hook("a", "stop", HANGS);
            reload();
            lab.role("a", "secondary");
            lab.wait_call("a", "terminated", 1);
            lab.clear_before("a", "stop");
            lab.wait_status("a", "secondary", "stopped");
        }),
        case("status_timeout", "status_timeout 600", "status_timeout 300ms", "friends @w", |lab, reload| {
            lab.role("a", "secondary");
            lab.wait_status("a", "secondary", "stopped");
            reload();
            // A running hook keeps its timeout, so the worker must get its settings first. A complaint reaches the
            // worker only after them.
            complain_until(lab, "complain res");
            lab.before_hook("a", "status", HANGS);
            lab.wait_call("a", "terminated", 1);
        }),
        case("hook_timeout", "hook_timeout 600", "hook_timeout 300ms", "friends @w", |lab, reload| {
            lab.role("a", "secondary");
            lab.wait_status("a", "secondary", "stopped");
            lab.before_hook("a", "complain", HANGS);
            reload();
            complain_until(lab, "terminated");
        }),
    ]
}

const SLOW: &str = "heartbeat_interval 600";
const FAST: &str = "heartbeat_interval 200ms";

/// Complains repeatedly until an event has occurred on node a, because a complaint may be lost on a busy machine.
fn complain_until(lab: &Lab, call: &str) {
    wait_for(&format!("`{call}` on a"), || {
        complain(lab.ip("w"), lab.listen_address("a"), "res", None);
        lab.count("a", call) > 0
    });
}

fn beats_faster(lab: &Lab, role: &str, reload: &dyn Fn()) {
    lab.role("a", role);
    lab.wait_status("a", role, if role == "primary" { "run" } else { "stopped" });
    let calls = lab.count("a", "status res");
    reload();
    lab.wait_call("a", "status res", calls + 15);
}

fn run_case(case: &ReloadCase) {
    let lab = Plan::new(&["a", "b", "c", "w"]).loopback();
    let text = |line: &str| config_text(&lab, &[(case.scope, line), (ResourceOnNode, case.extra_lines)]);
    lab.write_config(&text(case.before));
    lab.start("a");
    let of_a_worker = || workers(&lab, "a").into_iter().map(|(title, pid, _)| (title, pid)).next();
    (case.check_effect)(&lab, &|| {
        let before = wait_some("it has a worker", of_a_worker);
        lab.write_config(&text(case.after));
        let changes = reload_ok(&lab, "a");
        assert!(changes.contains("1 changed (res)"), "{changes}");
        wait_for("the worker has its new settings", || lab.log_text("a").contains("[res] configuration changed"));
        let after = wait_some("it has a worker", of_a_worker);
        // If the machine stalls for seconds, the worker is killed as hung, which is allowed.
        let goes_on = before.0 != after.0 || before.1 == after.1;
        assert!(goes_on || lab.log_text("a").contains("killing it"), "a new worker: {after:?} after {before:?}");
    });
}

#[test]
fn every_parameter_takes_effect_and_restarts_no_worker() {
    let lab = Plan::new(&["a"]).set("key", "{ algorithm MD5 secret s }").set("friends", "192.0.2.1").loopback();
    let dump = lab.ctl("a", &["dump"]).stdout;
    let words: BTreeSet<&str> = dump.lines().filter_map(|line| line.split_whitespace().next()).collect();
    let cases = cases();
    let known = |word: &str| TESTED_ELSEWHERE.contains(&word) || cases.iter().any(|case| case.parameter == word);
    let missing: Vec<&str> = words.into_iter().filter(|word| !["#", "}", "resource"].contains(word)).collect();
    let missing: Vec<&str> = missing.into_iter().filter(|word| !known(word)).collect();
    assert_eq!(missing, [""; 0], "parameters without a case");
    std::thread::scope(|scope| {
        for case in &cases {
            let name = format!("reload of {}", case.parameter);
            std::thread::Builder::new().name(name).spawn_scoped(scope, || run_case(case)).unwrap();
        }
    });
}

#[test]
fn parameter_takes_effect_in_every_scope() {
    let lab = Plan::new(&["a"]).loopback();
    let mut lines = Vec::new();
    lab.write_config(&config_text(&lab, &lines));
    lab.start("a");
    let threshold = |number: u32| lab.ctl("a", &["status"]).stdout.contains(&format!("(threshold {number})"));
    assert!(threshold(10000));
    let places =
        [(Node, "complaint_count 11"), (Resource, "complaint_count 12"), (ResourceOnNode, "complaint_count 13")];
    let check = |lines: &[(Scope, &str)], number: u32| {
        lab.write_config(&config_text(&lab, lines));
        reload_ok(&lab, "a");
        assert!(threshold(number), "{lines:?}");
    };
    for (line, number) in places.into_iter().zip(11..) {
        lines.push(line);
        check(&lines, number);
    }
    for number in [12, 11, 10000] {
        lines.pop();
        check(&lines, number);
    }
}

#[test]
fn key_can_be_set_changed_and_removed_without_losing_a_connection() {
    let lab = Plan::new(&["a", "b"]).loopback();
    // The test sends no heartbeat while it reloads.
    let remote = (ResourceOnNode, "remote @b\nheartbeat_interval 30");
    lab.write_config(&config_text(&lab, &[remote]));
    lab.start("a");
    lab.role("a", "secondary");
    let open = |key: Option<&Key>| {
        Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, key).map_err(|error| decode(&error))
    };
    let [first, second] = ["a first secret", "a second secret"].map(|secret| Key::new("SHA256", secret));
    let other = Key::new("MD5", "a second secret");
    let keys = [None, Some(&first), Some(&second), Some(&other), None];
    let line = |key: &Key| format!("key {{ algorithm {} secret \"{}\" }}", key.algorithm, key.secret);
    let mut session = open(None).unwrap();
    for (at, step) in keys.windows(2).enumerate() {
        let &[old, new] = step else { unreachable!() };
        let place = if at % 2 == 0 { Resource } else { Top };
        lab.write_config(&config_text(&lab, &[remote, (place, &new.map_or(String::new(), line))]));
        reload_ok(&lab, "a");
        assert!(session.heartbeat(peer::RUN).is_some(), "a connection that was proved stays: {old:?} -> {new:?}");
        if new.is_some() {
            assert!(open(old).is_err(), "{old:?} -> {new:?}");
        }
        session = open(new).unwrap();
    }
}

#[test]
fn messages_are_signed_with_the_key_in_effect() {
    let lab = Plan::new(&["a", "b"]).loopback();
    let key = Key::new("SHA256", "a secret of some length");
    let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, Some(key));
    let remote = (ResourceOnNode, "remote @b");
    lab.write_config(&config_text(&lab, &[remote]));
    lab.start("a");
    lab.role("a", "watchdog");
    let signed = |is: bool| {
        let polls = b.received_matching(Received::is_poll).len();
        wait_for(&format!("polls that are signed: {is}"), || {
            b.received_matching(Received::is_poll).iter().skip(polls).any(|poll| poll.signed == is)
        });
    };
    signed(false);
    lab.write_config(&config_text(
        &lab,
        &[remote, (Top, "key { algorithm SHA256 secret \"a secret of some length\" }")],
    ));
    reload_ok(&lab, "a");
    signed(true);
    lab.write_config(&config_text(&lab, &[remote]));
    reload_ok(&lab, "a");
    signed(false);
}

#[test]
fn new_exec_stops_with_the_old_script_and_starts_with_the_new() {
    let names = ["one", "two"].map(str::to_owned);
    let lab = Plan::new(&["a", "b", "w"]).resources(names).loopback();
    lab.run_standard();
    wait_for("both run", || lab.running("a") == 2);
    let (old, new) = (lab.script("a"), lab.node_dir("a").join("new.sh"));
    let text = fs::read_to_string(&old).unwrap();
    fs::write(&new, text.replacen("\nrun=", "\nlog \"by-new-$event\" \"$name\"\nrun=", 1)).unwrap();
    fs::set_permissions(&new, fs::metadata(&old).unwrap().permissions()).unwrap();
    // Move the `log` call after the definition of that shell function.
    let text = fs::read_to_string(&new).unwrap();
    let call = "log \"by-new-$event\" \"$name\"\n";
    fs::write(&new, text.replacen(call, "", 1).replacen("\ncase $event", &format!("\n{call}case $event"), 1)).unwrap();
    let before = (workers(&lab, "a"), lab.services("a"));
    let config = lab.standard_config();
    let (old, new) = (old.display().to_string(), new.display().to_string());
    lab.write_config(&config.replacen(&format!("exec {old}"), &format!("exec {new}"), 1));
    assert!(reload_ok(&lab, "a").contains("1 changed (one)"));
    lab.wait_call("a", "by-new-start one", 1);
    lab.wait_status("a", "primary", "run");
    wait_for("both run", || lab.running("a") == 2);
    let calls = lab.calls("a");
    let at = |call: &str| calls.iter().position(|have| have == call).unwrap_or(usize::MAX);
    assert!(at("stop one") < at("by-new-start one") && !calls.contains(&"by-new-stop one".to_owned()), "{calls:?}");
    let of = |name: &str, all: &[(String, i32)]| all.iter().find(|(have, _)| have == name).unwrap().1;
    assert_ne!(of("one", &lab.services("a")), of("one", &before.1));
    assert_eq!(of("two", &lab.services("a")), of("two", &before.1));
    let two = |all: Vec<(String, i32, BTreeSet<String>)>| all.into_iter().find(|(title, ..)| title.contains("two"));
    assert_eq!(two(workers(&lab, "a")), two(before.0));
    assert_eq!((lab.res("a").role.as_str(), lab.count("b", "start one")), ("primary", 0));
}
