//! The backend of the `log` macros. Lines go directly to stderr at startup and in `hastmonctl`, to stderr through a
//! thread in the foreground, and to syslog in the background. Logging never blocks a running loop.
//!
//! A line about a resource has its name as the target: `warn!(target: name, "...")`. A line without a target is about
//! the program. stderr shows `[LEVEL] [resource] text`, and syslog `hastmon[pid]: [resource] text` with the level as
//! its severity. If systemd has connected stderr to its journal, lines there also start with their severity
//! (sd-daemon(3)), and a foreground loop logs to syslog.

mod line;
pub use line::{clean, format as format_line};

mod queue;
mod syslog;
mod syslog_socket;

use std::io::{self, Write};
use std::sync::{LazyLock, Mutex};

use hastmon_core::time::Duration;
use hastmon_sys::sync::lock;
use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::os::clock;
use queue::Queue;
use syslog::Syslog;

/// How long [`flush`] waits at most. A reader that has not taken the rest by then (a stuck pager) does not get it.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);

/// The paths of our own modules begin with this. From libraries only warnings and errors are logged.
const OWN_MODULES: &str = "hastmon";

/// Where lines go.
enum Sink {
    /// Written at once; may wait for the reader.
    Stderr,
    /// Written to stderr by a thread.
    Queue(Queue),
    /// Sent to the system's log.
    Syslog(Syslog),
}

struct Logger {
    sink: Mutex<Sink>,
}

static LOGGER: Logger = Logger { sink: Mutex::new(Sink::Stderr) };

/// Starts logging, to stderr, each line written at once: for start-up and for `hastmonctl`. `debug` is the number of
/// `-d`: 1 adds DEBUG, 2 and more TRACE. A panic is logged as an error from now on.
pub fn init(debug: u8) {
    if log::set_logger(&LOGGER).is_ok() {
        log_panics();
    }
    log::set_max_level(match debug {
        0 => LevelFilter::Info,
        1 => LevelFilter::Debug,
        _ => LevelFilter::Trace,
    });
}

/// Switches to the non-blocking output that a main loop needs: stderr through a thread in the foreground, otherwise
/// syslog.
///
/// # Errors
/// Fails if no descriptor is free. Lines are then still written directly.
pub fn use_nonblocking_sink(foreground: bool) -> io::Result<()> {
    if foreground && !*TO_JOURNAL {
        // A thread does the writing, so that a stuck reader never blocks the caller. It has its own descriptor, because
        // it must not hold std's lock on stderr while it is blocked.
        let stderr = std::os::fd::AsFd::as_fd(&io::stderr()).try_clone_to_owned()?;
        *lock(&LOGGER.sink) = Sink::Queue(Queue::new(stderr));
    } else {
        to_syslog();
    }
    Ok(())
}

/// Whether stderr is connected to the journal. systemd passes the stream's device and inode in the environment.
static TO_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let is = |stat: rustix::fs::Stat| {
        std::env::var("JOURNAL_STREAM").is_ok_and(|of| of == format!("{}:{}", stat.st_dev, stat.st_ino))
    };
    rustix::fs::fstat(io::stderr()).is_ok_and(is)
});

/// Whether stderr is `/dev/null`.
pub fn is_stderr_null() -> bool {
    let file = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    rustix::fs::fstat(io::stderr()).map(file).is_ok_and(|ours| rustix::fs::stat("/dev/null").map(file) == Ok(ours))
}

/// Prints a multi-line error report unchanged, for example with source lines and carets.
pub fn report(text: &str) {
    let lines = text.lines().map(|line| for_stderr(Level::Error, line) + "\n");
    // If stderr is gone, the error cannot be reported anywhere.
    let _ = io::stderr().write_all(lines.collect::<String>().as_bytes());
}

/// Starts the stderr thread now and keeps it running. It inherits the caller's scheduling, so call this before raising
/// the priority.
pub fn keep_thread() {
    if let Sink::Queue(queue) = &*lock(&LOGGER.sink) {
        queue.start_thread(true);
    }
}

/// Switches to syslog. If syslog is unreachable, that is logged to the previous output, and a limited number of lines
/// is kept until it is reachable.
pub fn to_syslog() {
    let (syslog, trouble) = Syslog::open(syslog::PATHS);
    if let Some(error) = trouble {
        let paths = syslog::PATHS.join(" and ");
        let kib = syslog::BACKLOG_BYTES_MAX >> 10;
        log::warn!("No system log at {paths}: {error}. Start syslogd; up to {kib} KiB of lines wait for it.");
    }
    flush();
    *lock(&LOGGER.sink) = Sink::Syslog(syslog);
}

/// Retries the lines that syslog has not accepted, and cleans up an exited log thread. Call it at each heartbeat, so
/// that the end of a burst does not wait for the next event. It is cheap when nothing is pending.
pub fn retry() {
    match &mut *lock(&LOGGER.sink) {
        Sink::Stderr => {}
        Sink::Queue(queue) => queue.reap_thread(),
        Sink::Syslog(syslog) => syslog.drain(),
    }
}

/// Waits until all lines are out, at most 1 s. To be called before the process exits.
pub fn flush() {
    match &mut *lock(&LOGGER.sink) {
        Sink::Stderr => {}
        Sink::Queue(queue) => queue.flush(FLUSH_LIMIT),
        Sink::Syslog(syslog) => syslog.flush(clock::now() + FLUSH_LIMIT),
    }
}

/// Logs panics, because stderr is gone in the background. A panic in any thread aborts the process, so that the worker
/// or daemon is replaced.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let location = panic.location().map_or_else(String::new, |location| format!(" at {location}"));
        let payload = panic.payload();
        let text =
            payload.downcast_ref::<&str>().copied().or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        log::error!("This is a bug in hastmon, please report it: panic{location}: {}", text.unwrap_or("no text"));
        flush();
        if !cfg!(test) {
            std::process::abort();
        }
    }));
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= log::max_level()
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) || !is_wanted(record) {
            return;
        }
        // Format before taking the lock, because formatting may itself log or panic.
        let text = line::format(resource_of(record), *record.args());
        match &mut *lock(&self.sink) {
            // If stderr is gone, the error cannot be reported anywhere.
            Sink::Stderr => drop(io::stderr().write_all(stderr_line(record.level(), &text).as_bytes())),
            Sink::Queue(queue) => queue.push(stderr_line(record.level(), &text).as_bytes()),
            Sink::Syslog(syslog) => syslog.push(record.level(), text),
        }
    }

    fn flush(&self) {
        flush();
    }
}

fn is_wanted(record: &Record<'_>) -> bool {
    record.level() <= Level::Warn || record.module_path().is_some_and(|module| module.starts_with(OWN_MODULES))
}

/// The resource that a record is about: its target, when one was given. The macros put the path of the module there
/// otherwise.
fn resource_of<'a>(record: &Record<'a>) -> Option<&'a str> {
    (record.module_path() != Some(record.target())).then(|| record.target())
}

fn stderr_line(level: Level, text: &str) -> String {
    let label = match level {
        Level::Error => "ERROR",
        Level::Warn => "WARNING",
        Level::Info => "INFO",
        Level::Debug => "DEBUG",
        Level::Trace => "TRACE",
    };
    for_stderr(level, &format!("[{label}] {text}\n"))
}

/// Prefixes the severity for the journal, which strips it from the line.
fn for_stderr(level: Level, line: &str) -> String {
    if *TO_JOURNAL { format!("<{}>{line}", syslog::severity(level)) } else { line.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Output};

    const HELPER: &str = "os::log::tests::helper_process::helper_that_logs";

    fn run_helper(mode: &str) -> Output {
        let args = ["--ignored", "--exact", HELPER, "--nocapture", "--test-threads=1"];
        let program = std::env::current_exe().unwrap();
        Command::new(program).args(args).env("HASTMON_TEST_LOG", mode).output().unwrap()
    }

    fn stderr_of(output: &Output) -> &str {
        std::str::from_utf8(&output.stderr).unwrap()
    }

    #[test]
    fn stderr_shows_level_resource_and_text() {
        let expected = "[WARNING] [no\\nsuch] Received error 1 from hastmon.\n[INFO] plain\n";
        for mode in ["direct", "queue"] {
            assert_eq!(stderr_of(&run_helper(mode)), expected, "{mode}");
        }
        assert_eq!(stderr_of(&run_helper("debug")), format!("{expected}[DEBUG] [web] detail\n"));
    }

    #[test]
    fn a_panic_is_one_line_of_the_log() {
        let output = run_helper("panic");
        let text = stderr_of(&output);
        let last = text.lines().find(|line| line.starts_with("[ERROR]")).unwrap();
        assert!(last.contains("please report it: panic at ") && last.ends_with("two\\nlines"), "{text}");
    }

    #[test]
    fn a_target_that_was_not_given_is_no_resource() {
        let record = |target, module| Record::builder().target(target).module_path(Some(module)).build();
        assert_eq!(resource_of(&record("hastmon::daemon", "hastmon::daemon")), None);
        assert_eq!(resource_of(&record("hastmonctl", "hastmonctl")), None);
        assert_eq!(resource_of(&record("a::b", "hastmon::daemon")), Some("a::b"));
    }

    #[test]
    fn libraries_log_only_warnings_and_errors() {
        let record = |level, module| Record::builder().level(level).module_path(Some(module)).build();
        assert!(is_wanted(&record(Level::Trace, "hastmon_core::role::primary")));
        assert!(is_wanted(&record(Level::Warn, "mio::poll")));
        assert!(!is_wanted(&record(Level::Info, "mio::poll")));
    }

    mod helper_process {
        use super::*;

        /// Runs only as a process of its own, started by the tests above: the logger is one for each process.
        #[test]
        #[ignore = "other tests start this process"]
        fn helper_that_logs() {
            let mode = std::env::var("HASTMON_TEST_LOG").unwrap();
            init(u8::from(mode == "debug"));
            if mode == "queue" {
                use_nonblocking_sink(true).unwrap();
            }
            let name = String::from("no\nsuch");
            log::warn!(target: &name, "Received error {} from hastmon.", 1);
            log::info!("plain");
            log::debug!(target: "web", "detail");
            log::trace!("more detail");
            if mode == "panic" {
                panic!("two\nlines");
            }
            flush();
        }
    }
}
