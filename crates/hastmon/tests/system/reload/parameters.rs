//! Tests that each parameter takes effect at a reload, in every scope.

use hastmon_core::wire::peer::Hello;

use super::*;
use crate::hostile::client::read_message;

/// A test case for one parameter: its lines before and after the reload, and the effect on node a.
pub(crate) struct ReloadCase {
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

/// A case whose parameter is set in the resource's section for this node.
pub(crate) fn case(
    parameter: &'static str,
    before: &'static str,
    after: &'static str,
    extra_lines: &'static str,
    check_effect: fn(&Lab, &dyn Fn()),
) -> ReloadCase {
    ReloadCase { parameter, scope: ResourceOnNode, before, after, extra_lines, check_effect }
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
    vec![
        case("remote", "remote @b", "remote @c", "", |lab, reload| {
            let [b, c] = ["b", "c"].map(|node| listen_as(lab, node));
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            next_hello(&b);
            reload();
            next_hello(&c);
            let remotes = [(lab.address("c"), Some("disconnected".to_owned()))];
            wait_for("status shows c alone", || lab.res("a").remotes == remotes);
            assert_eq!(lab.running("a"), 1);
        }),
        case("remote", "remote @b", "remote @c", "", |lab, reload| {
            lab.role("a", "secondary");
            let admitted = || ["b", "c"].map(|node| answers(lab.ip(node), lab.listen_address("a")));
            assert_eq!(admitted(), [true, false]);
            reload();
            assert_eq!(admitted(), [false, true]);
        }),
        case("friends", "friends @b", "friends @b @x", "", |lab, reload| {
            lab.role("a", "secondary");
            assert!(!answers(lab.ip("x"), lab.listen_address("a")) && answers(lab.ip("b"), lab.listen_address("a")));
            reload();
            assert!(answers(lab.ip("x"), lab.listen_address("a")));
        }),
        ReloadCase {
            scope: Top,
            ..case("friends", "friends @b @x", "friends @b", "", |lab, reload| {
                lab.role("a", "secondary");
                assert!(answers(lab.ip("x"), lab.listen_address("a")));
                reload();
                assert!(
                    !answers(lab.ip("x"), lab.listen_address("a")) && answers(lab.ip("b"), lab.listen_address("a"))
                );
            })
        },
        case("priority", "priority 10", "priority 20", "remote @b", |lab, reload| {
            let b = listen_as(lab, "b");
            lab.role("a", "secondary");
            assert_eq!(next_hello(&b).priority, 10);
            reload();
            wait_for("a announces its new priority", || next_hello(&b).priority == 20);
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
            wait_for("the attempts are used up", || {
                lab.log_text("a").contains("times and no other node can take over")
            });
        }),
        case("timeout", "timeout 600", "timeout 1", "remote @b", |lab, reload| times_out(lab, "primary", reload)),
        case("timeout", "timeout 600", "timeout 1", "remote @b", |lab, reload| times_out(lab, "watchdog", reload)),
        case("heartbeat_interval", SLOW, FAST, "", |lab, reload| beats_faster(lab, "primary", reload)),
        case("heartbeat_interval", SLOW, FAST, "", |lab, reload| beats_faster(lab, "secondary", reload)),
        case("heartbeat_interval", SLOW, FAST, "", |lab, reload| {
            lab.role("a", "watchdog");
            reload();
            wait_for("a complains at each heartbeat", || lab.res("a").complaints > 15);
        }),
        case("complaint_count", "complaint_count 10000", "complaint_count 2", "lease 1h", |lab, reload| {
            lab.role("a", "secondary");
            lab.wait_call("a", "status res", 5);
            assert_eq!(lab.res("a").role, "secondary");
            reload();
            lab.wait_status("a", "primary", "run");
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
        case("status_timeout", "status_timeout 600", "status_timeout 300ms", "", |lab, reload| {
            is_terminated_sooner(lab, "secondary", "status", reload);
        }),
        case("hook_timeout", "hook_timeout 600", "hook_timeout 300ms", "", |lab, reload| {
            is_terminated_sooner(lab, "watchdog", "complain", reload);
        }),
    ]
}

pub(crate) const SLOW: &str = "heartbeat_interval 600";
pub(crate) const FAST: &str = "heartbeat_interval 200ms";

fn listen_as(lab: &Lab, node: &str) -> TcpListener {
    let listener = TcpListener::bind(lab.listen_address(node)).unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

/// Waits for a connection from a, and closes it after its first message.
fn next_hello(listener: &TcpListener) -> Hello {
    wait_some("a connects", || {
        let (stream, _) = listener.accept().ok()?;
        Hello::decode(&read_message(&stream).ok()?.1).ok()
    })
}

/// A connection attempt that has begun keeps its timeout, so b accepts connections only after the reload.
fn times_out(lab: &Lab, role: &str, reload: &dyn Fn()) {
    lab.role("a", role);
    reload();
    let _silent = listen_as(lab, "b");
    wait_for("a waits no longer than that", || lab.res("a").field("lacks").contains("no answer within 1s"));
}

fn is_terminated_sooner(lab: &Lab, role: &str, hook: &str, reload: &dyn Fn()) {
    lab.before_hook("a", hook, TAKES_TWO_SECONDS);
    lab.role("a", role);
    lab.wait_call("a", "slow", 2);
    assert_eq!(lab.count("a", "terminated"), 0);
    reload();
    lab.wait_call("a", "terminated", 1);
}

fn beats_faster(lab: &Lab, role: &str, reload: &dyn Fn()) {
    lab.role("a", role);
    lab.wait_status("a", role, if role == "primary" { "run" } else { "stopped" });
    let calls = lab.count("a", "status res");
    reload();
    lab.wait_call("a", "status res", calls + 15);
}

fn run_case(plan: Plan, case: &ReloadCase) {
    let lab = plan.loopback();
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

/// Runs all cases at once, each in its own lab.
pub(crate) fn run_cases(plan: &Plan, cases: &[ReloadCase]) {
    std::thread::scope(|scope| {
        for case in cases {
            let name = format!("reload of {}", case.parameter);
            std::thread::Builder::new().name(name).spawn_scoped(scope, || run_case(plan.clone(), case)).unwrap();
        }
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
    run_cases(&Plan::new(&["a"]), &cases);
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
