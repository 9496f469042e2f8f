//! The helper process: its schedule, and what it reports when it is frozen or out of descriptors.

use std::io::Write;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use hastmon_probes::{Outcome, Probe, Request, Target};
use rustix::process::Signal;

use crate::support::{Helper, failed, passed, probe, process_state, read_request, shell, signal, url, wait_until};

const OFTEN: Duration = Duration::from_millis(20);

#[test]
fn the_interval_follows_a_pass_and_the_retry_a_failure() {
    let mut helper = Helper::new();
    helper.send_line("not JSON");
    helper.start(1, Probe { retry: OFTEN, ..shell("true") });
    passed(helper.outcome(), "");
    helper.start(2, Probe { interval: OFTEN, ..shell("false") });
    failed(helper.outcome(), "");
    helper.start(3, Probe { retry: OFTEN, interval: Duration::MAX, timeout: Duration::MAX, ..shell("false") });
    assert_eq!([(); 5].map(|()| helper.report().id), [3; 5]);
    helper.send(&Request::Stop { id: 3 });
    helper.start(4, Probe { interval: OFTEN, ..shell("true") });
    wait_until(|| helper.report().id == 4);
    assert_eq!([(); 5].map(|()| helper.report().id), [4; 5]);
    helper.start(4, Probe { retry: OFTEN, ..shell("false") });
    wait_until(|| matches!(helper.outcome(), Outcome::Failed(_)));
    (0..5).for_each(|_| failed(helper.outcome(), ""));
}

#[test]
fn attempts_do_not_overlap_and_a_hung_probe_delays_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let lock = directory.path().join("lock").display().to_string();
    let mut helper = Helper::new();
    helper.start(1, Probe { timeout: Duration::MAX, ..shell("sleep 200") });
    helper.start(2, Probe { interval: OFTEN, ..shell(&format!("mkdir {lock} && sleep 0.1 && rmdir {lock}")) });
    (0..4).for_each(|_| passed(helper.outcome(), ""));
    drop(helper.process.0.stdin.take());
    helper.process.0.wait().unwrap();
}

/// Freezes the helper beyond its timeout while it waits for a response. The server sends `response` meanwhile.
fn outcome_after_freeze(response: &str) -> Outcome {
    let timeout = Duration::from_secs(4);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut helper = Helper::new();
    helper
        .start(1, Probe { timeout, ..probe(Target::Http(url(format!("http://{}", listener.local_addr().unwrap())))) });
    let (mut stream, _) = listener.accept().unwrap();
    read_request(&mut stream);
    signal(&helper.process.0, Signal::STOP);
    wait_until(|| process_state(&helper.process.0.id().to_string()).starts_with('T'));
    stream.write_all(response.as_bytes()).unwrap();
    thread::park_timeout(timeout * 5 / 2);
    signal(&helper.process.0, Signal::CONT);
    helper.outcome()
}

#[test]
fn a_frozen_prober_skips_the_attempt() {
    let outcome = outcome_after_freeze("");
    assert!(matches!(&outcome, Outcome::Skipped(text) if text.contains("late")), "{outcome:?}");
}

#[test]
fn a_frozen_prober_uses_the_answer_that_arrived_meanwhile() {
    passed(outcome_after_freeze("HTTP/1.1 204 No Content\r\n\r\n"), "HTTP 204");
}

#[cfg(target_os = "linux")]
#[test]
fn a_prober_without_descriptors_skips_the_attempt() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let tcp = |host: &str| probe(Target::Tcp { host: host.into(), port: listener.local_addr().unwrap().port() });
    let mut helper = Helper::new();
    helper.start(1, tcp("127.0.0.1"));
    passed(helper.outcome(), "connected");
    let limit = Rlimit { current: Some(3), maximum: Some(3) };
    prlimit(Some(Pid::from_child(&helper.process.0)), Resource::Nofile, limit).unwrap();
    let others = [Target::Link("lo".into()), Target::Process("sh".into()), Target::Ping(vec!["127.0.0.1".into()])];
    for probe in [tcp("127.0.0.1"), tcp("localhost"), shell("true")].into_iter().chain(others.map(probe)) {
        helper.start(1, probe.clone());
        let outcome = helper.outcome();
        assert!(matches!(outcome, Outcome::Skipped(_)), "{probe:?}: {outcome:?}");
    }
}
