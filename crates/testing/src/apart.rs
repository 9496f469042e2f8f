//! Runs a test in its own namespaces, where it may mount and configure anything.
#![expect(clippy::unwrap_used, reason = "only tests run this")]

use std::io::Write as _;
use std::process::Command;

/// The environment variable that is set when a test runs inside its namespaces.
const INSIDE: &str = "HASTMON_TEST_IS_APART";

/// Returns `true` inside the namespaces. Outside, it runs the current test again under unshare(1) with these namespaces, and
/// returns `false`.
pub fn is_isolated(namespaces: &[&str]) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(namespaces);
        command
    };
    if !unshare().arg("true").status().is_ok_and(|status| status.success()) {
        crate::skip(&format!("this needs root and `unshare {}`", namespaces.join(" ")));
        return false;
    }
    // The test harness names each thread after its test.
    let test = std::thread::current().name().unwrap().to_owned();
    let mut again = unshare();
    again
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", &test, "--include-ignored", "--nocapture"])
        .env(INSIDE, "1");
    let output = again.output().unwrap();
    let text = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    for line in text.lines().filter(|line| line.contains("NOT TESTED")) {
        // `cargo test` would capture `eprintln!`.
        let _ = writeln!(std::io::stderr(), "{line}");
    }
    // The prefix sets the inner result lines apart.
    text.lines().for_each(|line| println!("| {line}"));
    assert!(output.status.success(), "{test} has failed in its namespaces");
    assert!(text.contains("1 passed"), "{test} was not found by its name");
    false
}

/// Runs a program to completion and returns whether it succeeded.
pub fn run(program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success()
}
