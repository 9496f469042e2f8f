//! Tests of `hastmonctl report`.

use std::fs;
use std::process::Command;

use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::wait_for;
use hastmon_harness::web::write_script;

/// Every planted secret contains this word.
const MARK: &str = "Xq7hush";
/// The secrets that the daemons cannot recognize when a script prints them in prose.
const IN_PROSE: [&str; 7] = ["cluster", "hook", "argument", "variable", "probe", "stack", "unit"];

/// A resource that the daemons never load, so that they record its secrets unmasked.
const LINES: &str = r#"
# The old password was Xq7hush-comment.
alert https://127.0.0.1:1/Xq7hush-hook
resource shop {
    process env.DSN=Xq7hush-variable env.PW=Xq7hush env.ROLE=secondar /bin/shop --password Xq7hush-argument --auth Xq7hush-auth
    check command /bin/curl -b session=Xq7hush -d "{\"pin\":\"Xq7hush\"}" https://127.0.0.1:1/Xq7hush-path
    compose LAB
    optional unit shop
    on a { remote none }
    on b {
        remote none
        check http://monitor:Xq7hush-probe@127.0.0.1:1/
    }
    on w { remote none }
}
"#;

/// Runs the command with a `systemctl` that knows the unit shop.
fn report(lab: &Lab, node: &str) -> Output {
    let mut command = Command::new(hastmonctl());
    command.args(["report", "-n", node, "-c"]).arg(lab.config()).arg("-s").arg(lab.state_dir(node));
    let output = run(command.env("PATH", format!("{}/bin:/usr/bin:/bin", lab.dir().display())));
    assert_eq!(output.code, 0, "{output:?}");
    output
}

#[track_caller]
fn section<'a>(output: &'a Output, title: &str) -> &'a str {
    let found = output.stdout.split_once(&format!("\n=== {title} ===\n"));
    let (_, rest) = found.unwrap_or_else(|| panic!("no {title}: {}", output.stdout));
    rest.split("\n=== ").next().unwrap()
}

#[track_caller]
fn assert_masked(output: &Output) {
    let leaks: Vec<&str> = output.stdout.lines().chain(output.stderr.lines()).filter(|it| it.contains(MARK)).collect();
    assert_eq!(leaks, [""; 0]);
}

fn plant_secrets(lab: &Lab) {
    let dir = lab.dir().display();
    fs::write(lab.dir().join(".env"), format!("LICENCE={MARK}-stack\nDEBUG=true\n")).unwrap();
    fs::write(lab.dir().join("unit.env"), format!("DSN={MARK}-unit\n")).unwrap();
    fs::create_dir(lab.dir().join("bin")).unwrap();
    let properties = format!("Id=shop.service\nEnvironmentFiles={dir}/unit.env (ignore_errors=no)");
    write_script(&lab.dir().join("bin/systemctl"), &format!("echo '{properties}'"));
    let prose = IN_PROSE.map(|name| format!("{MARK}-{name}")).join(" and ");
    let prose = prose.replace(&format!("{MARK}-hook"), &format!("https://127.0.0.1:1/{MARK}-hook"));
    lab.before_hook("a", "start", &format!("echo 'it is true that {prose} fail'; echo 'DB_PASSWORD={MARK}-named'"));
}

#[test]
fn report_has_all_nodes_that_answer_and_no_secret() {
    let lab = Plan::new(&["a", "b", "w"]).set("secret", &format!("\"{MARK}-cluster\"")).loopback();
    plant_secrets(&lab);
    lab.run_standard();
    let recorded = || lab.ctl_history("a", &[]);
    wait_for("the history has the output", || recorded().contains("it is true that"));
    assert!(IN_PROSE.iter().all(|name| recorded().contains(&format!("{MARK}-{name}"))), "{}", recorded());
    let valid = lab.standard_config() + &LINES.replace("LAB", &lab.dir().display().to_string());
    lab.write_config(&valid);

    for node in ["a", "w"] {
        let output = report(&lab, node);
        assert_masked(&output);
        assert!(section(&output, "state of the cluster").contains("RUNS ON"));
        assert!(section(&output, &format!("configuration of {node}")).contains("/bin/shop"));
        assert!(section(&output, "history of a").contains("it is true that ******** and"), "{}", output.stdout);
        for other in lab.nodes() {
            assert!(section(&output, &format!("version of {other}")).contains(env!("CARGO_PKG_VERSION")));
            assert!(section(&output, &format!("status of {other}")).starts_with("res:\n  role: "));
            assert!(section(&output, &format!("history of {other}")).contains(&format!("started on node {other}")));
        }
        assert!(section(&output, "status of b").contains("role: secondary"), "a part of a word is not masked");
        assert!(!output.stdout.contains("Not available") && output.stdout.contains("=== explanation of res on b"));
    }

    // Neither the local daemon nor b runs now.
    assert_eq!([lab.stop("b"), lab.stop("a")], [0, 0]);
    let output = report(&lab, "a");
    assert_masked(&output);
    assert!(section(&output, "history of a").contains("it is true that ******** and"));
    assert!(section(&output, "history of w").contains("started on node w"));
    assert!(section(&output, "status of b").starts_with("Not available: ") && output.stderr.contains("status of b"));

    lab.write_config(&format!("{valid}secert {MARK}-misspelt\n"));
    let output = report(&lab, "b");
    assert_masked(&output);
    assert!(section(&output, "configuration of b").contains("secert") && output.stderr.contains("cannot be loaded"));
    assert!(section(&output, "history of b").contains("started on node b"));
}
