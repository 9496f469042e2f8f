//! Kills the leftovers of an aborted `start`. A script may be terminated after it has moved a service into its own
//! session but before it has recorded that service. `stop` and `status` then wrongly report that nothing runs, and the
//! service could be started twice. Before such a result is accepted, all processes with the mark of that `start` are
//! killed. The result does not count until they are known to be gone. The hook's own timeout limits this.
//!
//! A `stop` that cannot even be started stops nothing, yet another node takes over. In that case the background
//! processes of the latest starts are killed. Processes run by a service manager have no mark, and keep running.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::hooks::{Exit, Hook};
use hastmon_host::os::process::{self, MarkedProcess};
use hastmon_host::os::thread;
use rustix::process::{Pid, Signal};

use super::orphan::{HookRunFile, MARK};

/// The maximum number of aborted starts remembered; older ones are forgotten. A failing start is tried `attempts`
/// times, and each attempt may time out.
const MAX_ABORTED: usize = 16;
/// The delay after the first scan, by which killed processes are usually gone. Later delays are longer, because each
/// scan reads the environments of all processes.
const MIN_SCAN_DELAY: Duration = Duration::from_millis(20);
/// The longest delay between scans.
const MAX_SCAN_DELAY: Duration = Duration::from_millis(100);
/// The number of completed starts remembered: the first and the latest ones. One of them started the service, and the
/// later ones found it running or failed.
const MAX_STARTED: usize = 4;
/// The prefix of a completed start's mark in the hook run file.
const STARTED_PREFIX: char = '=';
/// The result that replaces one that does not count. It means "failed" for `stop`, and "unknown" for `status`.
const NO_ANSWER: Exit = Exit::Code(2);

/// The marks of aborted starts whose processes are not yet known to be gone.
#[derive(Debug, Default)]
pub(super) struct AbortedStarts {
    resource: String,
    /// Stores the marks for the next worker, in case this one is killed.
    run_file: Option<Rc<HookRunFile>>,
    marks: RefCell<VecDeque<String>>,
    /// The marks of the starts that completed since the resource was last stopped.
    started: RefCell<VecDeque<String>>,
    /// The processes that the last scan found and logged.
    found: RefCell<Vec<Pid>>,
    logged_error: Cell<bool>,
    /// The script reported that nothing runs, but the leftovers were not gone in time. This has been logged.
    is_stuck: Cell<bool>,
    /// Permission to kill a leftover was denied.
    is_denied: Cell<bool>,
    /// Each scan holds a clone. Only one runs at a time, because a scan may hang on a hung process.
    scans: Arc<()>,
}

impl AbortedStarts {
    /// Starts with the marks that an earlier worker has left.
    pub(super) fn new(resource: &str, run_file: Option<Rc<HookRunFile>>) -> Self {
        let kept = run_file.as_ref().map(|run_file| run_file.saved_marks()).unwrap_or_default();
        let (started, marks): (Vec<_>, Vec<_>) = kept.into_iter().partition(|mark| mark.starts_with(STARTED_PREFIX));
        let started = started.iter().filter_map(|mark| mark.strip_prefix(STARTED_PREFIX)).map(str::to_owned).collect();
        Self {
            resource: resource.to_string(),
            run_file,
            marks: RefCell::new(marks.into_iter().take(MAX_ABORTED).collect()),
            started: RefCell::new(started),
            ..Self::default()
        }
    }

    /// Whether no aborted start may have left processes.
    pub(super) fn is_empty(&self) -> bool {
        self.marks.borrow().is_empty()
    }

    /// Whether there is nothing that the next worker needs to know.
    pub(super) fn has_no_marks(&self) -> bool {
        self.is_empty() && self.started.borrow().is_empty()
    }

    /// Records a `start` that completed by itself.
    pub(super) fn note_started(&self, mark: String) {
        let mut started = self.started.borrow_mut();
        if started.len() == MAX_STARTED {
            started.remove(1);
        }
        started.push_back(mark);
        drop(started);
        self.save(&self.marks.borrow());
    }

    /// Forgets the completed starts after a stop. Their processes are gone, or meant to stay.
    fn forget_started(&self) {
        if !self.started.take().is_empty() {
            self.save(&self.marks.borrow());
        }
    }

    /// Records an aborted start.
    pub(super) fn note_aborted(&self, mark: &str) {
        let mut marks = self.marks.borrow_mut();
        if marks.iter().any(|have| have == mark) {
            return;
        }
        if marks.len() == MAX_ABORTED {
            marks.pop_front();
            log::warn!(
                target: &self.resource,
                "more than {MAX_ABORTED} starts were cut short and may have left processes: the oldest is no longer \
                 tracked, so its processes will not be found"
            );
        }
        marks.push_back(mark.to_string());
        self.save(&marks);
    }

    /// Checks whether a `start` may run.
    ///
    /// # Errors
    /// Fails if leftovers of an earlier start are not gone, although the script finds nothing.
    pub(super) fn permit_start(&self) -> io::Result<()> {
        if self.is_stuck.get() {
            return Err(io::Error::other("not called while processes of an earlier, aborted start remain"));
        }
        Ok(())
    }

    /// Verifies a hook's result: if it says that nothing runs, the leftovers are killed first. `last_signal` returns
    /// the last signal meant for the hook, and any signal aborts the wait.
    pub(super) async fn check(&self, hook: Hook, exit: Exit, last_signal: impl Fn() -> Option<Signal>) -> Exit {
        let stop_not_started = hook.is_stop() && matches!(exit, Exit::NotStarted(_));
        if stop_not_started {
            self.started.take().iter().for_each(|mark| self.note_aborted(mark));
        }
        let is_stopped = says_stopped(hook, &exit);
        if self.is_empty() || !(is_stopped || stop_not_started) {
            if is_stopped {
                self.forget_started();
            }
            return exit;
        }
        let out_of_time = async {
            loop {
                if let Some(signal) = last_signal() {
                    return signal;
                }
                tokio::time::sleep(MIN_SCAN_DELAY).await;
            }
        };
        tokio::select! {
            () = self.kill_leftovers(hook, stop_not_started) => {
                if is_stopped {
                    self.forget_started();
                }
                exit
            }
            signal = out_of_time => {
                // A `status` that is no longer needed gets KILL at once. That is not a timeout, so log nothing.
                if signal == Signal::TERM {
                    self.log_stuck(hook);
                }
                NO_ANSWER
            }
        }
    }

    /// Kills the leftovers and waits until they are gone, however long that takes.
    async fn kill_leftovers(&self, hook: Hook, stop_not_started: bool) {
        let mut pause = MIN_SCAN_DELAY;
        while !self.is_empty() {
            let marks: Vec<String> = self.marks.borrow().iter().cloned().collect();
            match self.scan(&marks).await {
                Ok(left) if left.is_empty() => {
                    self.forget(&marks);
                    continue;
                }
                Ok(left) => {
                    self.log_found(hook, stop_not_started, &left);
                    for left in left {
                        if !process::signal_process(left.process, Signal::KILL) {
                            self.is_denied.set(true);
                        }
                    }
                }
                // This system cannot scan for marks, so the script's result must be trusted.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    self.log_scan_error(&error);
                    self.forget(&marks);
                    continue;
                }
                Err(error) => self.log_scan_error(&error),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_SCAN_DELAY);
        }
    }

    /// The live processes with one of these marks. The scan reads much and may hang, so it runs in a thread if one can
    /// be started.
    async fn scan(&self, marks: &[String]) -> io::Result<Vec<MarkedProcess>> {
        while Arc::strong_count(&self.scans) > 1 {
            tokio::time::sleep(MIN_SCAN_DELAY).await;
        }
        let guard = Arc::clone(&self.scans);
        let entries: Vec<String> = marks.iter().map(|mark| format!("{MARK}={mark}")).collect();
        let there = entries.clone();
        let scanned = thread::run("remains", move || {
            let found = process::marked(&there, None);
            drop(guard);
            found
        });
        scanned.await.unwrap_or_else(|_| process::marked(&entries, None))
    }

    /// Forgets marks whose processes are gone.
    fn forget(&self, gone: &[String]) {
        let mut marks = self.marks.borrow_mut();
        marks.retain(|mark| !gone.contains(mark));
        self.save(&marks);
        self.found.borrow_mut().clear();
        self.logged_error.set(false);
        self.is_stuck.set(false);
        self.is_denied.set(false);
    }

    fn save(&self, marks: &VecDeque<String>) {
        let started: Vec<_> = self.started.borrow().iter().map(|mark| format!("{STARTED_PREFIX}{mark}")).collect();
        self.run_file.iter().for_each(|run_file| run_file.save_marks(marks.iter().chain(&started)));
    }

    fn log_found(&self, hook: Hook, stop_not_started: bool, left: &[MarkedProcess]) {
        let left: Vec<Pid> = left.iter().map(|left| left.process).collect();
        let before = self.found.replace(left.clone());
        if left.iter().all(|pid| before.contains(pid)) {
            return;
        }
        if stop_not_started {
            log::warn!(
                target: &self.resource,
                "stop cannot be started: killing process {}, which start left running, so that the resource does not \
                 run on two nodes",
                numbers(&left)
            );
            return;
        }
        let says = if hook.is_stop() { "stop has succeeded" } else { "status says stopped" };
        log::warn!(
            target: &self.resource,
            "{says}, but an aborted start left process {} running: killing it (start must record a background \
             process before it leaves the process group)",
            numbers(&left)
        );
    }

    fn log_scan_error(&self, error: &io::Error) {
        if !self.logged_error.replace(true) {
            log::warn!(
                target: &self.resource,
                "a start was cut short, and processes that it may have left outside its process group cannot be \
                 searched for: {error}"
            );
        }
    }

    fn log_stuck(&self, hook: Hook) {
        if self.is_stuck.replace(true) {
            return;
        }
        let found = self.found.borrow();
        let (what, to_do) = if found.is_empty() {
            ("the processes of an aborted start could not be searched for".to_string(), "look for them by hand (ps)")
        } else if self.is_denied.get() {
            let what = format!(
                "process {}, left by an aborted start, cannot be killed ({}), so it is not gone",
                numbers(&found),
                process::NOT_PERMITTED_TO_KILL
            );
            (what, "kill it by hand")
        } else {
            let what = format!("process {}, left by an aborted start, was killed but is not gone", numbers(&found));
            (what, "see where it hangs (ps -o pid,stat,wchan,args), and restart this host if it does not end")
        };
        log::error!(
            target: &self.resource,
            "{what} within the timeout of {hook}, so its result is ignored: the resource MAY STILL RUN on this node; \
             {to_do}"
        );
    }
}

/// Whether the end of a call would be taken to mean that nothing runs.
fn says_stopped(hook: Hook, exit: &Exit) -> bool {
    matches!((hook, exit), (Hook::Stop | Hook::Kill, Exit::Code(0)) | (Hook::Status, Exit::Code(1)))
}

fn numbers(pids: &[Pid]) -> String {
    pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notebook(directory: &tempfile::TempDir) -> Rc<HookRunFile> {
        Rc::new(HookRunFile::open(&directory.path().join("pid.web")).unwrap())
    }

    fn marks(aborted: &AbortedStarts) -> Vec<String> {
        aborted.marks.borrow().iter().cloned().collect()
    }

    #[test]
    fn only_results_that_mean_stopped_are_verified() {
        let says = |hook| [0, 1, 2].map(|code| says_stopped(hook, &Exit::Code(code)));
        assert_eq!(says(Hook::Stop), [true, false, false]);
        assert_eq!(says(Hook::Status), [false, true, false]);
        assert_eq!(says(Hook::Start), [false, false, false]);
        assert!(!says_stopped(Hook::Status, &Exit::Signal(1)));
    }

    #[test]
    fn mark_is_recorded_once_and_the_oldest_is_dropped_at_the_limit() {
        let aborted = AbortedStarts::new("web", None);
        for number in 0..=MAX_ABORTED {
            aborted.note_aborted(&number.to_string());
            aborted.note_aborted(&number.to_string());
        }
        let have = marks(&aborted);
        assert_eq!((have.len(), have[0].as_str()), (MAX_ABORTED, "1"));
    }

    #[test]
    fn next_worker_inherits_the_marks_that_are_not_yet_gone() {
        let directory = tempfile::tempdir().unwrap();
        let begun = || AbortedStarts::new("web", Some(notebook(&directory)));
        let (first, second) = (begun(), "00-2".to_string());
        first.note_aborted("00-1");
        first.note_aborted(&second);
        assert_eq!(marks(&begun()), ["00-1", "00-2"]);
        first.forget(&["00-1".to_string()]);
        assert_eq!(marks(&begun()), ["00-2"]);
        first.forget(&[second]);
        assert!(begun().is_empty());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn processes_of_start_are_killed_only_if_stop_cannot_be_started() {
        let directory = tempfile::tempdir().unwrap();
        let mark = format!("01-{}", std::process::id());
        let mut child = std::process::Command::new("sleep").arg("1000").env(MARK, &mark).spawn().unwrap();
        let entry = [format!("{MARK}={mark}")];
        while process::marked(&entry, None).unwrap().is_empty() {
            std::thread::yield_now();
        }
        let first = AbortedStarts::new("web", Some(notebook(&directory)));
        first.note_started(mark);
        (0..MAX_STARTED).for_each(|call| first.note_started(format!("02-{call}")));
        // Simulate the next worker, after the one that ran `start` was killed.
        let aborted = AbortedStarts::new("web", Some(notebook(&directory)));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let gone = || Exit::NotStarted("no such file".to_string());
            aborted.check(Hook::Status, gone(), || None).await;
            aborted.check(Hook::Stop, Exit::Code(1), || None).await;
            assert!(child.try_wait().unwrap().is_none() && !aborted.has_no_marks());
            assert_eq!(
                aborted.check(Hook::Stop, gone(), || None).await,
                gone(),
                "a service manager may run more of it"
            );
            assert!(aborted.has_no_marks() && process::marked(&entry, None).unwrap().is_empty());
        });
        child.wait().unwrap();
        aborted.note_started("01-x".to_string());
        runtime.block_on(aborted.check(Hook::Stop, Exit::Code(0), || None));
        assert!(
            AbortedStarts::new("web", Some(notebook(&directory))).has_no_marks(),
            "what was stopped need not be looked for"
        );
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn stopped_result_counts_only_once_no_leftover_remains() {
        let mark = format!("00-{}", std::process::id());
        let mut child = std::process::Command::new("sleep").arg("1000").env(MARK, &mark).spawn().unwrap();
        let entry = [format!("{MARK}={mark}")];
        while process::marked(&entry, None).unwrap().is_empty() {
            std::thread::yield_now();
        }
        let aborted = AbortedStarts::new("web", None);
        aborted.note_aborted(&mark);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let free = || None;
            assert_eq!(aborted.check(Hook::Status, Exit::Code(0), free).await, Exit::Code(0));
            assert_eq!(aborted.check(Hook::Stop, Exit::Code(1), free).await, Exit::Code(1));
            assert!(child.try_wait().unwrap().is_none(), "it runs, says the script: nobody looks");
            // The timeout comes before any scan result.
            assert!(aborted.permit_start().is_ok(), "a running resource may be started again");
            for (hook, exit) in [(Hook::Stop, 0), (Hook::Status, 1)] {
                assert_eq!(aborted.check(hook, Exit::Code(exit), || Some(Signal::TERM)).await, NO_ANSWER);
                assert_eq!(marks(&aborted), [mark.as_str()], "what is not known to be gone is looked for again");
            }
            assert!(aborted.permit_start().is_err());
            assert_eq!(aborted.check(Hook::Status, Exit::Code(1), free).await, Exit::Code(1));
            assert!(aborted.permit_start().is_ok());
            assert!(aborted.is_empty() && process::marked(&entry, None).unwrap().is_empty());
        });
        child.wait().unwrap();
    }
}
