//! Listeners, the helper process, and assertions.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{env, thread};

use hastmon_probes::{Http, Outcome, Probe, Report, Request, Target, run_once};
use rustix::process::{Pid, Signal, kill_process};

/// Bounds a wait for something that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// An interval that never ends during a test, so that only an event can cause the next attempt.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);
pub(crate) const SHORT: Duration = Duration::from_millis(300);
const IS_HELPER: &str = "HASTMON_TEST_IS_HELPER";

pub(crate) fn probe(target: Target) -> Probe {
    Probe { target, interval: NEVER, timeout: PATIENCE, retry: NEVER, environment: Vec::new(), units: Vec::new() }
}

pub(crate) fn url(url: String) -> Http {
    Http { url, status: Vec::new(), body: None, host: None, ca_file: None, insecure: false }
}

pub(crate) fn shell(script: &str) -> Probe {
    probe(Target::Command(["sh", "-c", script].map(String::from).into()))
}

/// Runs one attempt, and again if the test machine was too slow for a result.
pub(crate) fn run(probe: &Probe) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut outcomes = (0..20).map(|_| runtime.block_on(run_once(probe)));
    outcomes.find(|outcome| !matches!(outcome, Outcome::Skipped(_))).expect("every attempt was skipped")
}

pub(crate) fn get(http: Http) -> Outcome {
    run(&probe(Target::Http(http)))
}

#[track_caller]
pub(crate) fn passed(outcome: Outcome, part: &str) {
    assert!(matches!(&outcome, Outcome::Passed(text) if text.contains(part)), "{outcome:?}, not passed with {part:?}");
}

#[track_caller]
pub(crate) fn failed(outcome: Outcome, part: &str) {
    assert!(matches!(&outcome, Outcome::Failed(text) if text.contains(part)), "{outcome:?}, not failed with {part:?}");
}

#[track_caller]
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) {
    for _ in 0..PATIENCE.as_millis() / 10 {
        if condition() {
            return;
        }
        thread::park_timeout(Duration::from_millis(10));
    }
    panic!("the condition never became true");
}

/// Serves each connection on its own thread.
pub(crate) fn listen(address: &str, serve: impl Fn(TcpStream) + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind(address).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    address
}

pub(crate) fn read_request(stream: &mut impl Read) -> String {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    lines.take_while(|line| !line.is_empty()).map(|line| line + "\n").collect()
}

/// Answers 200 with `prefix` and the request as the body.
pub(crate) fn echo(stream: &mut (impl Read + Write), prefix: &str) {
    let body = format!("{prefix}{}", read_request(stream));
    let _ = write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let _ = stream.flush();
}

pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

/// The state letters that `ps` shows for a process; empty if it is gone.
pub(crate) fn process_state(pid: &str) -> String {
    let output = Command::new("ps").args(["-o", "state=", "-p", pid.trim()]).output().unwrap();
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// A child that is killed when the test ends.
pub(crate) struct Owned(pub(crate) Child);

impl Drop for Owned {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A process that runs `serve`.
pub(crate) struct Helper {
    pub(crate) process: Owned,
    reports: Receiver<Report>,
}

impl Helper {
    pub(crate) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(crate) fn with(adjust: impl FnOnce(&mut Command)) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(["--exact", "support::helper_process::helper_main", "--ignored", "--nocapture"])
            .env(IS_HELPER, "1");
        adjust(&mut command);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (output, (sender, reports)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // The test harness prints a few words first.
                if let Some(start) = line.find('{') {
                    let _ = sender.send(serde_json::from_str(&line[start..]).unwrap());
                }
            }
        });
        Self { process: Owned(child), reports }
    }

    pub(crate) fn send_line(&mut self, line: &str) {
        writeln!(self.process.0.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    pub(crate) fn send(&mut self, request: &Request) {
        self.send_line(&serde_json::to_string(request).unwrap());
    }

    pub(crate) fn start(&mut self, id: u64, probe: Probe) {
        self.send(&Request::Start { id, probe });
    }

    #[track_caller]
    pub(crate) fn report(&self) -> Report {
        self.reports.recv_timeout(PATIENCE).unwrap()
    }

    #[track_caller]
    pub(crate) fn outcome(&self) -> Outcome {
        self.report().outcome
    }
}

mod helper_process {
    use super::*;

    #[test]
    #[ignore = "other tests start this process"]
    fn helper_main() {
        if env::var_os(IS_HELPER).is_some() {
            std::process::exit(i32::from(hastmon_probes::serve() != std::process::ExitCode::SUCCESS));
        }
    }
}
