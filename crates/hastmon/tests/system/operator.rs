//! Tests of the operator's tools: `status` as text and JSON, `explain`, `check`, `test-exec`, `upgrade` and shell
//! completion.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::wait_for;

const REFUSED: i32 = 1;
const CONFIG: i32 = 78;
const SCHEMA: &str = include_str!("../../../../docs/status.schema.json");

fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).set("lease", "5").set("stop_timeout", "5")
}

fn cluster() -> Lab {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab
}

#[track_caller]
fn json(output: &Output) -> Value {
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Validates a value against the subset of JSON Schema that the `status` schema uses. An unknown keyword is an error.
fn violation(schema: &Value, value: &Value, location: &str) -> Option<String> {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let fits = |name: &Value| name == kind || (name == "number" && kind == "integer");
    for (keyword, rule) in schema.as_object().unwrap() {
        let broken = match keyword.as_str() {
            "$schema" | "title" | "description" => None,
            "type" => {
                let is_right = rule.as_array().map_or_else(|| fits(rule), |kinds| kinds.iter().any(fits));
                (!is_right).then(|| format!("{location}: {kind} is not {rule}"))
            }
            "const" => (rule != value).then(|| format!("{location}: {value} is not {rule}")),
            "enum" => (!rule.as_array().unwrap().contains(value)).then(|| format!("{location}: {value} not in {rule}")),
            "oneOf" => {
                let found: Vec<_> =
                    rule.as_array().unwrap().iter().map(|one| violation(one, value, location)).collect();
                (found.iter().filter(|found| found.is_none()).count() != 1).then(|| format!("{found:?}"))
            }
            "required" => rule.as_array().unwrap().iter().find_map(|name| {
                let object = value.as_object()?;
                (!object.contains_key(name.as_str().unwrap())).then(|| format!("{location}: no {name}"))
            }),
            "additionalProperties" => value.as_object().filter(|_| *rule == Value::Bool(false)).and_then(|object| {
                let known = schema["properties"].as_object().unwrap();
                object
                    .keys()
                    .find(|name| !known.contains_key(*name))
                    .map(|name| format!("{location}: {name} is unknown"))
            }),
            "properties" => rule.as_object().unwrap().iter().find_map(|(name, rule)| {
                value.get(name).and_then(|value| violation(rule, value, &format!("{location}.{name}")))
            }),
            "items" => value.as_array().and_then(|items| {
                items.iter().enumerate().find_map(|(at, item)| violation(rule, item, &format!("{location}[{at}]")))
            }),
            other => Some(format!("{location}: the schema has {other}, which the test does not know")),
        };
        if broken.is_some() {
            return broken;
        }
    }
    None
}

#[test]
fn json_status_matches_its_schema_in_every_role() {
    let lab = cluster();
    let schema: Value = serde_json::from_str(SCHEMA).unwrap();
    wait_for("all are in reach", || json(&lab.ctl("a", &["status", "--json"]))["resources"][0]["votes"] == 3);
    for (node, role) in [("a", "primary"), ("b", "secondary"), ("w", "watchdog")] {
        let value = json(&lab.ctl(node, &["status", "--json"]));
        assert_eq!(violation(&schema, &value, "status"), None, "{value:#}");
        let resource = &value["resources"][0];
        // Every property in the schema is present, except those for replication and routes.
        let known = schema["properties"]["resources"]["items"]["oneOf"][0]["properties"].as_object().unwrap();
        assert_eq!(
            resource.as_object().unwrap().len(),
            known.keys().filter(|key| !["replication", "routes"].contains(&key.as_str())).count(),
            "{value:#}"
        );
        assert_eq!((resource["role"].as_str(), resource["node"].as_str()), (Some(role), Some(node)), "{value:#}");
        wait_for("it knows who runs it", || {
            json(&lab.ctl(node, &["status", "--json"]))["resources"][0]["runs_on"] == "a"
        });
    }
    lab.role("b", "init");
    let output = lab.ctl("b", &["status", "--json", "res", "nosuch"]);
    assert_eq!((output.code, violation(&schema, &json(&output), "status")), (REFUSED, None), "{output:?}");
    assert_eq!(json(&output)["resources"][1]["error"], 1);
    let wrong = serde_json::json!({ "schema": 2, "resources": [] });
    assert!(violation(&schema, &wrong, "status").is_some(), "the test sees a violation");
}

/// Runs `status` on a terminal created by `script`.
fn on_terminal(lab: &Lab, node: &str, environment: &str) -> String {
    let command = format!("{environment} {} status -c {} -n {node}", hastmonctl().display(), lab.config().display());
    let output = run(Command::new("script").args(["-qec", &command, "/dev/null"]));
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout.replace('\r', "")
}

#[test]
fn setting_an_isolated_node_to_primary_reports_what_it_waits_for() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    wait_for("it is up", || lab.ctl("a", &["status"]).code == 0);
    let line = format!("{} role primary res -c {} -n a", hastmonctl().display(), lab.config().display());
    let output = run(Command::new("script").args(["-qec", &line, "/dev/null"]));
    assert_eq!(output.code, 0, "{output:?}");
    for part in ["[res] not started yet: waiting for votes: 1 of 3 nodes", "hastmonctl explain res"] {
        assert!(output.stdout.contains(part), "{part}: {output:?}");
    }
    let output = lab.ctl("a", &["role", "primary", "res"]);
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (0, "", ""));
}

#[test]
fn only_a_terminal_gets_a_summary_and_colours_carry_no_extra_information() {
    let lab = cluster();
    let piped = lab.ctl("a", &["status"]).stdout;
    assert!(piped.starts_with("res:\n  role: primary\n") && !piped.contains('\u{1b}'), "{piped}");
    wait_for("all is well", || {
        on_terminal(&lab, "a", "env -u NO_COLOR TERM=xterm").starts_with("1 of 1 resource runs\n\n")
    });
    for node in ["b", "w"] {
        lab.power_off(node);
    }
    wait_for("it is seen", || on_terminal(&lab, "a", "env NO_COLOR=1 TERM=xterm").contains("1 of 3 votes"));
    let unknown = "hastmon does not run on b, w";
    let start = format!("0 of 1 resource is known to run; \u{1b}[31m{unknown}");
    // The headline names that cause only once the secondary's worker has started and tried to connect.
    wait_for("it has stopped, and names the cause in red", || {
        let coloured = on_terminal(&lab, "a", "env -u NO_COLOR TERM=xterm");
        coloured.starts_with(&start)
            && coloured.contains("role: secondary")
            && coloured.contains("! a reaches only 1 of 3 votes, without b and w")
            && coloured.contains("no quorum; the resource may be running elsewhere")
    });
    for environment in ["env NO_COLOR=1 TERM=xterm", "env -u NO_COLOR TERM=dumb"] {
        let plain = on_terminal(&lab, "a", environment);
        assert!(plain.starts_with(&format!("0 of 1 resource is known to run; {unknown}")), "{plain:?}");
        assert!(
            !plain.contains('\u{1b}')
                && plain
                    .contains("  ! a reaches only 1 of 3 votes, without b and w [node-unreachable]\n      no quorum; "),
            "{plain:?}"
        );
    }
}

#[track_caller]
fn wait_explain(lab: &Lab, node: &str, part: &str) {
    wait_for(&format!("{node} explains {part:?}"), || {
        let output = lab.ctl(node, &["explain", "--verbose", "res"]);
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout.split_whitespace().collect::<Vec<_>>().join(" ").contains(part)
    });
}

#[test]
fn explain_gives_reasons_on_every_node_and_the_effect_of_losing_one() {
    let lab = cluster();
    wait_explain(&lab, "a", "res runs on a, which is primary, and holds the lease: epoch");
    for node in ["b", "w"] {
        wait_explain(&lab, node, "res runs on a, which is primary, according to a.");
    }
    wait_explain(&lab, "b", "b takes over when the primary has been silent for");
    wait_explain(&lab, "b", "as long as it is, b stays a standby");
    assert!(!lab.ctl("b", &["explain", "res"]).stdout.contains("has been silent for"));
    lab.power_off("w");
    lab.power_off("a");
    wait_explain(&lab, "b", "No failover is possible: 1 of 3 nodes are reachable, and 2 are needed.");
    let output = lab.ctl("b", &["explain", "nosuch"]);
    assert!(output.code == REFUSED && output.stderr.contains("no resource nosuch"), "{output:?}");
}

#[test]
fn pause_is_shown_first_in_status_explain_and_check() {
    let lab = cluster();
    wait_for("all votes are there", || json(&lab.ctl("a", &["status", "--json"]))["resources"][0]["votes"] == 3);
    let output = lab.ctl("w", &["pause", "--for", "1h", "res"]);
    assert_eq!(output.code, 0, "{output:?}");
    let schema: Value = serde_json::from_str(SCHEMA).unwrap();
    for node in ["a", "b", "w"] {
        let value = json(&lab.ctl(node, &["status", "--json"]));
        assert_eq!(violation(&schema, &value, "status"), None, "{value:#}");
        let resource = &value["resources"][0];
        assert_eq!(resource["pause"]["node"], "w", "{value:#}");
        assert!(resource["pause"]["seconds_left"].as_f64().is_some_and(|left| left > 3000.0), "{value:#}");
        assert_eq!(resource["votes_kept_for"], serde_json::json!({ "node": "a", "votes": 3 }), "{value:#}");
        // The pause is timed, so the lease also has an end.
        assert_eq!((&resource["runs_on"], &resource["lease_kept"]), (&"a".into(), &Value::Bool(false)));
        let text = lab.ctl(node, &["explain", "res"]).stdout;
        assert!(text.starts_with("! res: paused by "), "{text}");
        assert!(text.contains(": hastmonctl resume res\n\nPaused:\n  - res is paused by "), "{text}");
        let text = on_terminal(&lab, node, "env NO_COLOR=1 TERM=xterm");
        assert!(
            text.starts_with("1 of 1 resource runs; res: paused by ") && text.contains("\n  ! paused by "),
            "{text}"
        );
    }
    let output = lab.ctl("b", &["check"]);
    assert!(output.code == 0 && output.stdout.contains("\n! res: paused by "), "{output:?}");
    assert_eq!(lab.ctl("b", &["resume", "res"]).code, 0);
    wait_for("nothing is left of it", || {
        let resource = &json(&lab.ctl("a", &["status", "--json"]))["resources"][0];
        resource["pause"].is_null() && resource["lease_kept"] == false
    });
    wait_for("no node reports the pause", || lab.ctl("a", &["explain", "res"]).stdout.starts_with("Why:"));
}

#[test]
fn configuration_mismatch_names_the_node_and_setting_but_no_secret() {
    let lab = plan(&["a", "b", "w"]).set("key", "{ algorithm SHA256 secret \"a secret for tests only\" }").loopback();
    let standard = fs::read_to_string(lab.config()).unwrap();
    lab.start("a");
    lab.write_config(&standard.replace("complaint_interval 60", "complaint_interval 90"));
    lab.start("b");
    lab.write_config(&standard);
    lab.start("w");
    lab.standard_roles();
    wait_for("a names it", || {
        lab.ctl("a", &["status"]).stdout.contains("  configuration: complaint_interval is 1m here and 90s on b\n")
    });
    let output = lab.ctl("a", &["check"]);
    assert!(
        output
            .stdout
            .contains("of a and b differ [configuration-differs]\n    complaint_interval is 1m on a, 90s on b\n")
            && output.stdout.contains("run there: hastmonctl reload"),
        "{output:?}"
    );
    assert!(!output.stdout.contains("secret for tests"), "{output:?}");
    assert_eq!(lab.ctl("b", &["reload"]).code, 0);
    wait_for("a knows that the configurations match", || !lab.ctl("a", &["status"]).stdout.contains("configuration:"));
}

#[test]
fn check_reports_current_fault_tolerance_and_why_a_node_is_missing() {
    let lab = plan(&["a", "b", "w"])
        .on("w", "role_on_start watchdog")
        .set("key", "{ algorithm SHA256 secret \"a secret for tests only\" }")
        .loopback();
    let standard = fs::read_to_string(lab.config()).unwrap();
    lab.start("a");
    lab.start("b");
    // w keeps using the configuration that it read at startup.
    lab.write_config(&standard.replace("a secret for tests only", "another secret for tests"));
    lab.start("w");
    lab.write_config(&standard);
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    let check = || lab.ctl("a", &["check"]).stdout;
    wait_for("the one with another secret is named", || {
        check().lines().any(|line| line.contains("- w is not in reach: the keys differ"))
    });
    assert!(check().contains("any 1 may fail when all of them work, and none now"), "{}", check());
    assert_eq!(json(&lab.ctl("a", &["check", "--json"]))["resources"][0]["nodes_that_may_fail_now"], 0);
    wait_for("b has heard that a votes", || {
        lab.ctl("b", &["explain", "--verbose", "res"]).stdout.contains("no further node may fail")
    });
    assert_eq!(lab.ctl("w", &["reload"]).code, 0);
    wait_for("nothing is missing", || check().contains("any 1 may fail\n"));
    assert!(!check().contains("may fail now"), "{}", check());
    lab.power_off("b");
    wait_for("the one that is off is named", || {
        check().contains("no other node may fail now\n    - b is not in reach: ")
    });
}

#[test]
fn check_reports_a_configuration_that_is_not_in_effect_yet() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    wait_for("it is up", || lab.ctl("a", &["status"]).code == 0);
    let not_in_force =
        || lab.ctl("a", &["check"]).stdout.contains("is newer than the configuration that hastmon uses on a");
    assert!(!not_in_force());
    let text = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&text.replace("complaint_interval 60", "complaint_interval 90"));
    assert!(not_in_force());
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    assert!(!not_in_force());
}

#[test]
fn check_needs_no_daemon_and_shows_the_effect_of_the_settings() {
    let lab = plan(&["a", "b", "w"]).on("w", "role_on_start watchdog").loopback();
    fs::create_dir_all(lab.state_dir("a")).unwrap();
    let output = lab.ctl("a", &["check"]);
    assert_eq!(output.code, 0, "{output:?}");
    // A failure is detected after 3 heartbeats, or after the lease if that is shorter. The takeover time is (5 s + 5 s)
    // x 1.01.
    for part in [
        "noticed after       3.00 s",
        "power loss: started elsewhere after     10.10 s at most",
        "3 (a b w); 2 needed, any 1 may fail",
        "No daemon answers here",
        "\n0 errors, ",
    ] {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
    assert!(!output.stdout.contains("max_hooks"), "nothing ever waits: {}", output.stdout);
    let value = json(&lab.ctl("a", &["check", "--json"]));
    assert_eq!(value["max_hooks"], 16);
    assert_eq!(
        (&value["schema"], &value["resources"][0]["watchdogs"][0]),
        (&Value::from(1), &Value::from("w")),
        "{value:#}"
    );
    assert_eq!(value["resources"][0]["takeover_after_power_loss_seconds"], 10.1);
}

#[test]
fn check_predicts_no_failover_for_two_hosts_without_fencing() {
    let lab = plan(&["a", "b"]).loopback();
    fs::create_dir_all(lab.state_dir("a")).unwrap();
    let shown = lab.ctl("a", &["check"]).stdout;
    for part in ["NOT started elsewhere: ", "add a witness, or fence", "2 needed, none may fail"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(!shown.contains("started elsewhere after"), "{shown}");
}

#[test]
fn check_finds_problems_with_scripts_and_files() {
    let lab = plan(&["a", "b", "w"]).loopback();
    let script = lab.script("a");
    let found = |part: &str, arguments: &[&str]| {
        let output = lab.ctl("a", arguments);
        assert_eq!(output.code, CONFIG, "{part}: {output:?}");
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    };
    fs::set_permissions(&script, fs::Permissions::from_mode(0o644)).unwrap();
    found("is not executable: chmod +x", &["check"]);
    fs::set_permissions(&script, fs::Permissions::from_mode(0o757)).unwrap();
    found("is writable by all users", &["check"]);
    let good = fs::read_to_string(&script).unwrap();
    fs::write(&script, "#!/bin/sh\necho cannot tell\nexit 7\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(lab.ctl("a", &["check"]).code, 0, "nothing is run unless that is asked for");
    found("exit 7 after", &["check", "--run"]);
    found("    | cannot tell", &["check", "--run"]);
    fs::write(&script, good).unwrap();
    assert_eq!(lab.ctl("a", &["check", "--run"]).code, 0);
    fs::remove_file(&script).unwrap();
    found("No such file", &["check"]);
    lab.write_config("nonsense");
    assert_eq!(lab.ctl("a", &["check"]).code, CONFIG);
}

#[test]
fn test_exec_passes_a_correct_script_and_leaves_nothing_running() {
    let lab = plan(&["a", "b", "w"]).set("key", "{ algorithm SHA256 secret \"a secret for tests only\" }").loopback();
    lab.start("a");
    lab.start("b");
    let output = lab.ctl("a", &["test-exec", "res"]);
    assert!(
        output.code == REFUSED && output.stderr.contains("w cannot be queried, and res may run there"),
        "{output:?}"
    );
    assert!(output.stderr.contains("add --yes") && !output.stderr.contains("b cannot"), "{output:?}");
    lab.start("w");
    let output = lab.ctl("a", &["test-exec", "res"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stdout.ends_with("The script keeps the contract.\n"), "{output:?}");
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.running("a")), (2, 2, 0));
}

#[test]
fn test_exec_is_refused_just_after_a_daemon_restart_if_the_resource_runs() {
    let lab = cluster();
    lab.stop("b");
    lab.start("b");
    // Even --yes cannot override the refusal while the resource is known to run.
    for arguments in [["test-exec", "res"].as_slice(), &["test-exec", "--yes", "res"]] {
        let output = lab.ctl("b", arguments);
        assert!(output.code == REFUSED && output.stderr.contains("res runs on a"), "{output:?}");
    }
    assert_eq!((lab.count("a", "start res"), lab.count("b", "start res")), (1, 0));
}

#[test]
fn test_exec_is_refused_while_the_resource_runs_without_hastmon() {
    let lab = cluster();
    lab.role("b", "init");
    wait_for("the worker of b has exited", || lab.res("b").worker.is_none());
    wait_for("all votes are kept", || {
        assert_eq!(lab.ctl("a", &["pause", "res"]).code, 0);
        json(&lab.ctl("a", &["status", "--json"]))["resources"][0]["votes_kept_for"]["votes"] == 3
    });
    assert_eq!((lab.stop("a"), lab.running("a")), (0, 1));
    let output = lab.ctl("b", &["test-exec", "res"]);
    assert_eq!((output.code, lab.count("b", "start res")), (REFUSED, 0), "{output:?}");
    for part in ["res is paused by ", "b keeps its vote for a", "a cannot be queried", "add --yes"] {
        assert!(output.stderr.contains(part), "{part}: {output:?}");
    }
}

#[test]
fn test_exec_reports_contract_violations_with_the_scripts_output() {
    let lab = plan(&["a"]).set("hook_timeout", "300ms").loopback();
    let body = |text: &str| {
        fs::write(lab.script("a"), format!("#!/bin/sh\nup={}/up\n{text}\n", lab.dir().display())).unwrap();
        lab.ctl("a", &["test-exec", "--yes", "res"])
    };
    let cases = [
        (
            "case $1 in start) [ -e $up ] && echo it runs already && exit 3; touch $up ;; stop) rm -f $up ;; status) [ -e $up ] || exit 1 ;; esac; exit 0",
            &["BREAKS  start: exit 3", "        | it runs already", "1 place."][..],
        ),
        (
            "case $1 in start) touch $up ;; stop) rm $up || exit 1 ;; status) [ -e $up ] || exit 1 ;; *) sleep 60 ;; esac; exit 0",
            &["BREAKS  stop: exit 1", "BREAKS  no-such-event: timed out and was ended", "2 places."],
        ),
        (
            "case $1 in start) touch $up; sleep 5 & ;; stop) rm -f $up ;; status) [ -e $up ] || exit 1 ;; esac; exit 0",
            &["a process that it left running holds its output open"],
        ),
        // The service needs a second to exit, and `stop` does not wait for it.
        (
            "case $1 in start) [ -e $up ] || { sh -c 'trap \"sleep 1; exit\" TERM; while :; do sleep 0.1; done' slow >/dev/null 2>&1 & echo $! >$up; } ;; \
             stop) [ ! -e $up ] || kill $(cat $up); rm -f $up ;; status) [ -e $up ] || exit 1 ;; esac; exit 0",
            &["ok      stop: exit 0", "BREAKS  stop: processes launched by start are still running: ", " slow)"],
        ),
        ("exit 0", &["BREAKS  status: exit 0", "The resource was not started"]),
    ];
    for (text, parts) in cases {
        let output = body(text);
        assert_eq!(output.code, REFUSED, "{text}: {output:?}");
        for part in parts {
            assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
        }
    }
}

#[test]
fn test_exec_is_refused_while_the_resource_may_run() {
    let lab = cluster();
    for (node, part) in [("a", "res runs on a"), ("b", "res runs on a")] {
        wait_for("it is known", || lab.ctl(node, &["status", "--json"]).stdout.contains("\"runs_on\": \"a\""));
        let output = lab.ctl(node, &["test-exec", "--yes", "res"]);
        assert!(output.code == REFUSED && output.stderr.contains(part), "{output:?}");
    }
    assert_eq!((lab.count("a", "start res"), lab.count("b", "start res")), (1, 0));
    lab.stop("b");
    let output = lab.ctl("b", &["test-exec", "res"]);
    assert!(output.code == REFUSED && output.stderr.contains("add --yes"), "{output:?}");
    assert!(!output.stderr.contains("\\n"), "{output:?}");
}

/// Starts `program` as a background daemon, as an operator without a service manager would.
fn start_by_hand(lab: &Lab, program: &Path) {
    let command = lab.daemon_command("a", &[]);
    let variables = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let output = run(Command::new(program).args(command.get_args()).env_clear().envs(variables));
    assert_eq!(output.code, 0, "{output:?}");
}

/// Runs the resource on `a` under a manually started copy of the daemon, and returns the path of that copy.
fn run_by_hand(lab: &Lab) -> std::path::PathBuf {
    let program = lab.dir().join("hastmon");
    fs::copy(hastmon(), &program).unwrap();
    start_by_hand(lab, &program);
    lab.start("b");
    lab.start("w");
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    program
}

fn install_another(program: &Path) {
    let new = program.with_file_name("new");
    fs::copy(hastmon(), &new).unwrap();
    fs::rename(&new, program).unwrap();
}

fn pid_in_file(lab: &Lab) -> Option<i32> {
    fs::read_to_string(lab.pidfile("a")).ok()?.trim().parse().ok()
}

#[test]
fn upgrade_is_refused_if_configuration_changes_would_interrupt_the_service() {
    let lab = plan(&["a", "b", "w"]).set("secret", "\"the one that all of them have\"").loopback();
    install_another(&run_by_hand(&lab));
    let config = fs::read_to_string(lab.config()).unwrap();
    wait_for("a hears b", || lab.ctl("a", &["status", "--probe"]).code == 0);
    let script = lab.script("a").display().to_string();
    for (old, new, why) in [
        ("all of them have", "nobody has reloaded", "runs with another secret"),
        (&format!("remote {}", lab.address("b")), &format!("remote {}:1", lab.address("b")), "would not reach b"),
        (&script, "/bin/true", "has a different script"),
        ("resource res {", "resource renamed {", "is no longer in the configuration"),
    ] {
        lab.write_config(&config.replace(old, new));
        let output = lab.ctl("a", &["upgrade"]);
        assert!(output.code != 0 && output.stderr.contains(why), "{output:?}");
    }
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn upgrade_without_a_service_manager_keeps_the_resource_running() {
    let lab = plan(&["a", "b", "w"]).loopback();
    let program = run_by_hand(&lab);
    let output = lab.ctl("a", &["upgrade"]);
    assert!(output.code == 0 && output.stdout.contains("is already running here"), "{output:?}");
    let before = pid_in_file(&lab).unwrap();
    install_another(&program);
    let output = lab.ctl("a", &["upgrade"]);
    assert!(output.code == 0 && output.stdout.contains("all is as before"), "{output:?}");
    let after = pid_in_file(&lab).unwrap();
    assert_ne!(after, before);
    assert_eq!(fs::read_link(format!("/proc/{after}/exe")).unwrap(), program);
    assert_eq!((lab.res("a").role.as_str(), lab.running("a")), ("primary", 1));
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.count("b", "start res")), (1, 0, 0));
}

#[test]
fn status_waits_for_the_replacement_of_a_killed_daemon() {
    let lab = plan(&["a", "b", "w"]).loopback();
    start_by_hand(&lab, &hastmon());
    // The first restarts are immediate, usually before `status` can ask. Later restarts are delayed.
    let is_waited_for = |_| {
        wait_for("the process is there that starts it again", || {
            !process::children(pid_in_file(&lab).unwrap()).is_empty()
        });
        let before = pid_in_file(&lab).unwrap();
        process::signal(before, Signal::KILL);
        wait_for("it has died", || !process::alive(before));
        let output = lab.ctl("a", &["status"]);
        assert_eq!(output.code, 0, "{output:?}");
        output.stderr.contains("was restarted automatically")
    };
    assert!((0..10).any(is_waited_for));
    assert_eq!(lab.res("a").role, "init");
    // Starting another daemon anyway reports that one is already running.
    let other = lab.dir().join("other.pid").display().to_string();
    let output = run(&mut lab.daemon_command("a", &["-P", &other]));
    let expected = format!("hastmon runs here already, pid: {}", pid_in_file(&lab).unwrap());
    assert!(output.code == 75 && output.stderr.contains(&expected), "{output:?}");
}

#[test]
fn role_says_its_effect_on_a_terminal() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    for (word, role, effect) in
        [("standby", "secondary", "res: a is a standby"), ("init", "init", "res: a has the role init: it STOPS")]
    {
        let line = format!("{} role {word} all -c {} -n a", hastmonctl().display(), lab.config().display());
        let output = run(Command::new("script").args(["-qec", &line, "/dev/null"]));
        assert!(output.code == 0 && output.stdout.contains(effect), "{output:?}");
        assert_eq!(lab.res("a").role, role);
    }
}

#[test]
fn explain_needs_no_name_and_the_cluster_can_be_probed() {
    let lab = plan(&["a", "b", "w"]).resources(["web".to_owned(), "db".to_owned()]).loopback();
    let probe = |code: i32, start: &str| {
        wait_for(&format!("the probe says {start}"), || {
            let output = lab.ctl("b", &["cluster", "--probe"]);
            output.code == code && output.stdout.starts_with(start) && output.stdout.lines().count() == 1
        });
    };
    probe(2, "CRITICAL: Cannot reach hastmon");
    lab.start_all();
    probe(2, "CRITICAL: ");
    lab.standard_roles();
    probe(0, "OK: ");
    assert_eq!(lab.ctl("a", &["pause", "db"]).code, 0);
    probe(1, "WARNING: ");

    let text = lab.ctl("a", &["explain"]).stdout;
    assert!(text.contains("=== db ===\n") && text.contains("=== web ===\n"), "{text}");
    let found = json(&lab.ctl("a", &["explain", "--json", "web"]));
    let [resource] = &found["resources"].as_array().unwrap()[..] else { panic!("{found}") };
    let heading = resource["sentences"][0]["heading"].as_str().unwrap();
    assert!(found["schema"] == 1 && resource["name"] == "web" && resource["sentences"][0]["text"].is_string());
    assert!(lab.ctl("a", &["explain", "web"]).stdout.starts_with(&format!("{heading}:\n")), "{found}");
}

#[test]
fn bash_completes_commands_options_resources_and_nodes() {
    let lab = plan(&["a", "b", "w"]).resources(["web".to_owned(), "storage".to_owned()]).loopback();
    let complete = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let script = format!(
            "PATH={}:$PATH; source <(hastmonctl completion bash); COMP_WORDS=({}); COMP_CWORD={}; _hastmonctl; echo ${{COMPREPLY[*]}}",
            hastmonctl().parent().unwrap().display(),
            words.iter().map(|word| format!("'{word}' ")).collect::<String>(),
            words.len() - 1
        );
        let output = run(Command::new("bash").args(["-c", &script]));
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{line}");
        output.stdout.trim().to_owned()
    };
    let config = lab.config().display().to_string();
    let with = |line: &str| complete(&line.replace("-c", &format!("-c {config} -n a")));
    assert_eq!(complete("hastmonctl sw"), "switchover");
    assert_eq!(complete("hastmonctl role sec"), "secondary");
    assert_eq!(with("hastmonctl -c role primary "), "all storage web");
    assert_eq!(with("hastmonctl explain -c w"), "web");
    assert_eq!(with("hastmonctl -c switchover web "), "a b w");
    assert_eq!(with("hastmonctl -c status -n "), "a b w");
    let drill = |line: &str| complete(&line.replace("-c", &format!("--node a -c {config}")));
    assert_eq!(drill("hastmonctl drill -c -n 3 w"), "web");
    assert_eq!((drill("hastmonctl drill -c web "), drill("hastmonctl drill -c -n ")), ("a b w".into(), String::new()));
    let history = drill;
    assert_eq!(history("hastmonctl history -c -n 3 --resource "), "storage web");
    assert_eq!(
        (history("hastmonctl history -c -n "), history("hastmonctl history --li")),
        (String::new(), "--lines".into())
    );
    assert_eq!(
        complete("hastmonctl -c /x -n b history --since 2h --"),
        "--config --control --debug --help --node --statedir --lines --since --resource --level --json --follow --cluster"
    );
    assert_eq!(complete("hastmonctl check --"), "--config --control --debug --help --node --run --json");
    assert_eq!(complete("hastmonctl -c /nosuch explain "), "", "no errors while somebody types");
}

#[test]
fn help_fits_one_screen_and_help_all_and_every_completion_list_every_command() {
    let help = run(Command::new(hastmonctl()).arg("-h")).stdout;
    assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80), "{help}");
    let mut parser = <hastmon_ctl::cli::CtlArgs as clap::CommandFactory>::command();
    parser.build();
    let commands: Vec<&str> = parser.get_subcommands().filter(|it| !it.is_hide_set()).map(|it| it.get_name()).collect();
    let all = run(Command::new(hastmonctl()).args(["help", "all"]));
    assert!(all.code == 0 && all.stdout.lines().all(|line| line.len() <= 80), "{all:?}");
    for command in &commands {
        let forms = [
            format!("  {command}  "),
            format!("  {command},"),
            format!(", {command}  "),
            format!(": hastmonctl {command}"),
        ];
        let is_rare = ["leave", "in-sync", "upgrade", "reload", "test-exec", "completion"].contains(command);
        assert_eq!(forms.iter().any(|form| help.contains(form)), !is_rare, "{command}: {help}");
        assert!(forms.iter().any(|form| all.stdout.contains(form)), "{command}: {all:?}");
    }
    assert!(commands.contains(&"explain") && !commands.contains(&"complete-names"), "{commands:?}");
    for shell in ["bash", "zsh", "fish"] {
        let text = run(Command::new(hastmonctl()).args(["completion", shell])).stdout;
        let list = text.lines().find(|line| line.contains("role switchover cluster")).unwrap();
        for command in &commands {
            assert!(
                list.split(|c: char| !c.is_alphanumeric() && c != '-').any(|word| word == *command),
                "{shell}: {command}"
            );
        }
    }
}
