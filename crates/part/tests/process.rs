//! Tests of programs that log to a full file system. Each test uses a small one in its own mount namespace.
#![cfg(test)]
#![cfg(target_os = "linux")]

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_part::process::{Owner, Process, launch, maintain_log};
use hastmon_part::{Part as _, PartState};
use hastmon_testing::apart::{is_isolated, run};
use rustix::time::{ClockId, clock_gettime};

/// The time limit of a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A script that exits at the first line that it cannot print.
const PRINTS: &str = "while echo alive; do sleep 0.01; done";
/// The size of a few lines of output, in bytes.
const SOME_LINES: u64 = 100;
const LOGS: &str = "/var/log/hastmon";

/// Inside the test's namespace, mounts a 2 MB /var/log and an empty /run and returns `true`.
fn has_small_logs() -> bool {
    if !is_isolated(&["--mount"]) {
        return false;
    }
    for directory in ["/var/log", "/run"] {
        assert!(run("mount", &["-t", "tmpfs", "-o", "size=2m", "none", directory]));
    }
    fs::create_dir(LOGS).unwrap();
    true
}

/// Runs this test binary again, as `helper_process::becomes_the_program`.
fn launcher() -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--ignored", "--exact", "helper_process::becomes_the_program", "--nocapture", "--"]);
    Ok(command)
}

/// Use a different `resource` in each test, because their control groups share one directory.
fn owner(resource: &str) -> Owner<'_> {
    Owner { resource, node: "a", number: 1 }
}

fn program(resource: &str) -> Process {
    Process::new(["/bin/sh", "-c", PRINTS].map(str::to_owned).to_vec(), owner(resource), launcher)
}

/// Fills the log file system.
fn fill() {
    let mut file = File::options().create(true).append(true).open("/var/log/others").unwrap();
    while file.write_all(&[b'x'; 4096]).is_ok() {}
    assert!(file.write(b"x").is_err());
}

fn length(name: &str) -> u64 {
    fs::metadata(Path::new(LOGS).join(name)).map_or(0, |file| file.len())
}

/// Waits until a few more lines have been printed.
#[track_caller]
fn wait_for_more_output(before: u64) {
    let now = || Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap();
    let began = now();
    while length("web.log") < before + SOME_LINES {
        assert!(now() - began < Duration::from_secs(60), "the program has stopped printing");
        std::thread::yield_now();
    }
}

#[track_caller]
fn degraded_reason(state: PartState) -> String {
    let PartState::Degraded(why) = state else { panic!("{state:?}") };
    why
}

#[test]
fn a_program_goes_on_printing_when_others_have_filled_the_file_system() {
    if !has_small_logs() {
        return;
    }
    let web = program("web");
    web.start().unwrap();
    fill();
    let before = length("web.log");
    wait_for_more_output(before);
    let why = degraded_reason(web.status());
    assert!(why.starts_with("the file system of /var/log/hastmon is full") && why.contains("free some space"), "{why}");
    // Use up most of the reserved space several times. With none left, the program would exit before the next check.
    for _ in 0..4 {
        let mut log = File::options().append(true).open(Path::new(LOGS).join("web.log")).unwrap();
        let allocated = log.metadata().unwrap().blocks() * 512;
        while length("web.log") + (32 << 10) < allocated {
            log.write_all(&[b'y'; 1024]).unwrap();
        }
        maintain_log(owner("web")).unwrap_err();
        fill();
        wait_for_more_output(length("web.log"));
        assert!(web.status().is_up());
    }
    assert!(length("web.log") < 128 << 10);
    fs::remove_file("/var/log/others").unwrap();
    assert_eq!(web.status(), PartState::Running);
    web.stop(STOP_TIMEOUT).unwrap();
}

#[test]
fn older_output_makes_room_for_what_comes_next() {
    if !has_small_logs() {
        return;
    }
    fs::write(Path::new(LOGS).join("db.log.1"), [b'x'; 1 << 20]).unwrap();
    fill();
    let db = program("db");
    db.start().unwrap();
    assert_eq!((db.status(), length("db.log.1")), (PartState::Running, 0));
    db.stop(STOP_TIMEOUT).unwrap();
}

#[test]
fn a_program_starts_where_it_cannot_print_and_says_so() {
    if !has_small_logs() {
        return;
    }
    fill();
    let mail = program("mail");
    mail.start().unwrap();
    let why = degraded_reason(mail.status());
    assert!(why.starts_with("the program's output is lost until it is restarted"), "{why}");
    mail.stop(STOP_TIMEOUT).unwrap();
}

mod helper_process {
    use super::*;

    /// The entry point through which the tests launch a program.
    #[test]
    #[ignore = "other tests start this process"]
    fn becomes_the_program() {
        let mut words = std::env::args().skip_while(|word| word != "--").skip(1).peekable();
        if words.peek().is_some() {
            panic!("{}", launch(words));
        }
    }
}
