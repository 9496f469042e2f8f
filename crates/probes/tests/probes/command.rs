//! Command probes.

use std::fs;

use hastmon_probes::{Outcome, Probe, Request, Target, validate};
use rustix::process::Signal;

use crate::support::{Helper, SHORT, failed, passed, probe, process_state, run, shell, signal, wait_until};

#[test]
fn the_exit_code_and_the_last_line_are_reported() {
    passed(run(&shell("cat")), "exit code 0");
    failed(run(&shell("echo first; echo last >&2; echo; exit 2")), "exit code 2: last");
    failed(run(&shell("kill -9 $$")), "killed by signal 9");
    let environment = vec![("GREETING".into(), "hello".into())];
    failed(run(&Probe { environment, ..shell("echo $GREETING; false") }), "exit code 1: hello");
}

#[test]
fn output_is_bounded_and_sanitized() {
    failed(run(&shell("yes | head -c 3000000; echo end; false")), "exit code 1: end");
    failed(run(&Probe { timeout: SHORT, ..shell("yes") }), "did not exit within 300ms");
    let Outcome::Failed(text) = run(&shell(r"printf 'a\033[2J\rb%0900d' 0; false")) else { panic!() };
    assert!(text.starts_with("exit code 1: a [2J b00") && text.len() == 200, "{text}");
}

#[test]
fn a_program_that_cannot_run_is_named() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (program, error) in [("no-such-program", "not in PATH"), (file.path().to_str().unwrap(), "not an executable")] {
        let probe = probe(Target::Command(vec![program.into()]));
        assert!(validate(&probe).unwrap_err().contains(error));
        failed(run(&probe), error);
    }
}

/// Starts a script that has a child, calls `end`, and waits until that child is dead.
fn assert_child_dies(rest: &str, end: impl FnOnce(&mut Helper)) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let pid = || fs::read_to_string(file.path()).unwrap();
    let mut helper = Helper::new();
    helper.start(
        1,
        Probe { timeout: 1000 * SHORT, ..shell(&format!("sleep 200 & echo $! >{}; {rest}", file.path().display())) },
    );
    wait_until(|| pid().ends_with('\n'));
    end(&mut helper);
    wait_until(|| matches!(process_state(&pid()).chars().next(), None | Some('Z')));
}

#[test]
fn the_whole_group_is_killed_however_the_attempt_ends() {
    assert_child_dies("exit 0", |helper| passed(helper.outcome(), "exit code 0"));
    assert_child_dies("wait", |helper| helper.send(&Request::Stop { id: 1 }));
    assert_child_dies("wait", |helper| helper.start(1, shell("true")));
    assert_child_dies("wait", |helper| signal(&helper.process.0, Signal::TERM));
    assert_child_dies("wait", |helper| {
        drop(helper.process.0.stdin.take());
        assert!(helper.process.0.wait().unwrap().success());
    });
}

#[test]
fn the_whole_group_is_killed_at_the_timeout() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let pids = || fs::read_to_string(file.path()).unwrap();
    let script = shell(&format!("sleep 200 & echo $! >>{}; wait", file.path().display()));
    wait_until(|| {
        failed(run(&Probe { timeout: SHORT, ..script.clone() }), "did not exit");
        !pids().is_empty()
    });
    wait_until(|| pids().lines().all(|pid| matches!(process_state(pid).chars().next(), None | Some('Z'))));
}
