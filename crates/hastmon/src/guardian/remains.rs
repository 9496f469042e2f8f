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
use rustix::process::{Pid, Signal};

use super::orphan::{MARK, Notebook};
use crate::os::process::{self, Marked};
use crate::os::thread;

/// The maximum number of aborted starts remembered; older ones are forgotten. A failing start is tried `attempts`
/// times, and each attempt may time out.
const MAX_CUT: usize = 16;
/// The delay after the first scan, by which killed processes are usually gone. Later delays are longer, because each
/// scan reads the environments of all processes.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The longest delay between scans.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// The number of completed starts remembered: the first and the latest ones. One of them started the service, and the
/// later ones found it running or failed.
const MAX_STARTED: usize = 4;
/// The prefix of a completed start's mark in the hook run file.
const STARTED: char = '=';
/// The result that replaces one that does not count. It means "failed" for `stop`, and "unknown" for `status`.
const NO_ANSWER: Exit = Exit::Code(2);

/// The marks of aborted starts whose processes are not yet known to be gone.
#[derive(Debug, Default)]
pub(super) struct Remains {
    resource: String,
    /// Stores the marks for the next worker, in case this one is killed.
    notebook: Option<Rc<Notebook>>,
    marks: RefCell<VecDeque<String>>,
    /// The marks of the starts that completed since the resource was last stopped.
    started: RefCell<VecDeque<String>>,
    /// The processes that the last scan found and logged.
    found: RefCell<Vec<Pid>>,
    told_error: Cell<bool>,
    /// The script reported that nothing runs, but the leftovers were not gone in time. This has been logged.
    is_stuck: Cell<bool>,
    /// Permission to kill a leftover was denied.
    is_denied: Cell<bool>,
    /// Each scan holds a clone. Only one runs at a time, because a scan may hang on a hung process.
    looks: Arc<()>,
}

impl Remains {
    /// Starts with the marks that an earlier worker has left.
    pub(super) fn new(resource: &str, notebook: Option<Rc<Notebook>>) -> Self {
        let kept = notebook.as_ref().map(|notebook| notebook.kept()).unwrap_or_default();
        let (started, marks): (Vec<_>, Vec<_>) = kept.into_iter().partition(|mark| mark.starts_with(STARTED));
        let started = started.iter().filter_map(|mark| mark.strip_prefix(STARTED)).map(str::to_owned).collect();
        Self {
            resource: resource.to_string(),
            notebook,
            marks: RefCell::new(marks.into_iter().take(MAX_CUT).collect()),
            started: RefCell::new(started),
            ..Self::default()
        }
    }

    /// Whether no aborted start may have left processes.
    pub(super) fn is_empty(&self) -> bool {
        self.marks.borrow().is_empty()
    }

    /// Whether there is nothing that the next worker needs to know.
    pub(super) fn is_forgotten(&self) -> bool {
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
        self.keep(&self.marks.borrow());
    }

    /// Forgets the completed starts after a stop. Their processes are gone, or meant to stay.
    fn forget_started(&self) {
        if !self.started.take().is_empty() {
            self.keep(&self.marks.borrow());
        }
    }

    /// Records an aborted start.
    pub(super) fn note(&self, mark: &str) {
        let mut marks = self.marks.borrow_mut();
        if marks.iter().any(|have| have == mark) {
            return;
        }
        if marks.len() == MAX_CUT {
            marks.pop_front();
            log::warn!(
                target: &self.resource,
                "more than {MAX_CUT} starts were cut short, and it is not known that nothing of them is left: the oldest is forgotten, and what \
                 it may have left running is not looked for any more"
            );
        }
        marks.push_back(mark.to_string());
        self.keep(&marks);
    }

    /// Checks whether a `start` may run.
    ///
    /// # Errors
    /// Fails if leftovers of an earlier start are not gone, although the script finds nothing.
    pub(super) fn permit_start(&self) -> io::Result<()> {
        if self.is_stuck.get() {
            return Err(io::Error::other("not called beside what an earlier start, which was cut short, has left"));
        }
        Ok(())
    }

    /// Verifies a hook's result: if it says that nothing runs, the leftovers are killed first. `told` returns the last
    /// signal meant for the hook, and any signal aborts the wait.
    pub(super) async fn check(&self, hook: Hook, exit: Exit, told: impl Fn() -> Option<Signal>) -> Exit {
        let is_helpless = hook.ends() && matches!(exit, Exit::NotStarted(_));
        if is_helpless {
            self.started.take().iter().for_each(|mark| self.note(mark));
        }
        let is_stopped = says_stopped(hook, &exit);
        if self.is_empty() || !(is_stopped || is_helpless) {
            if is_stopped {
                self.forget_started();
            }
            return exit;
        }
        let out_of_time = async {
            loop {
                if let Some(signal) = told() {
                    return signal;
                }
                tokio::time::sleep(FIRST_PAUSE).await;
            }
        };
        tokio::select! {
            () = self.end(hook, is_helpless) => {
                if is_stopped {
                    self.forget_started();
                }
                exit
            }
            signal = out_of_time => {
                // A `status` that is no longer needed gets KILL at once. That is not a timeout, so log nothing.
                if signal == Signal::TERM {
                    self.tell_stuck(hook);
                }
                NO_ANSWER
            }
        }
    }

    /// Kills the leftovers and waits until they are gone, however long that takes.
    async fn end(&self, hook: Hook, is_helpless: bool) {
        let mut pause = FIRST_PAUSE;
        while !self.is_empty() {
            let marks: Vec<String> = self.marks.borrow().iter().cloned().collect();
            match self.look(&marks).await {
                Ok(left) if left.is_empty() => {
                    self.forget(&marks);
                    continue;
                }
                Ok(left) => {
                    self.tell_found(hook, is_helpless, &left);
                    for left in left {
                        if !process::signal_process(left.process, Signal::KILL) {
                            self.is_denied.set(true);
                        }
                    }
                }
                // This system cannot scan for marks, so the script's result must be trusted.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    self.tell_error(&error);
                    self.forget(&marks);
                    continue;
                }
                Err(error) => self.tell_error(&error),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// The live processes with one of these marks. The scan reads much and may hang, so it runs in a thread if one can
    /// be started.
    async fn look(&self, marks: &[String]) -> io::Result<Vec<Marked>> {
        while Arc::strong_count(&self.looks) > 1 {
            tokio::time::sleep(FIRST_PAUSE).await;
        }
        let look = Arc::clone(&self.looks);
        let entries: Vec<String> = marks.iter().map(|mark| format!("{MARK}={mark}")).collect();
        let there = entries.clone();
        let looked = thread::run("remains", move || {
            let found = process::marked(&there, None);
            drop(look);
            found
        });
        looked.await.unwrap_or_else(|_| process::marked(&entries, None))
    }

    /// Forgets marks whose processes are gone.
    fn forget(&self, gone: &[String]) {
        let mut marks = self.marks.borrow_mut();
        marks.retain(|mark| !gone.contains(mark));
        self.keep(&marks);
        self.found.borrow_mut().clear();
        self.told_error.set(false);
        self.is_stuck.set(false);
        self.is_denied.set(false);
    }

    fn keep(&self, marks: &VecDeque<String>) {
        let started: Vec<_> = self.started.borrow().iter().map(|mark| format!("{STARTED}{mark}")).collect();
        self.notebook.iter().for_each(|notebook| notebook.keep(marks.iter().chain(&started)));
    }

    fn tell_found(&self, hook: Hook, is_helpless: bool, left: &[Marked]) {
        let left: Vec<Pid> = left.iter().map(|left| left.process).collect();
        let before = self.found.replace(left.clone());
        if left.iter().all(|pid| before.contains(pid)) {
            return;
        }
        if is_helpless {
            log::warn!(
                target: &self.resource,
                "stop cannot be started: killing process {}, which start has left running, so that it does not run here and elsewhere",
                numbers(&left)
            );
            return;
        }
        let says = if hook.ends() { "stop has succeeded" } else { "status says stopped" };
        log::warn!(
            target: &self.resource,
            "{says}, but a start that was cut short before has left process {} running: killing it \
             (what start puts into the background must be on record before it leaves the process group)",
            numbers(&left)
        );
    }

    fn tell_error(&self, error: &io::Error) {
        if !self.told_error.replace(true) {
            log::warn!(
                target: &self.resource,
                "a start was cut short, and what it may have left outside of its process group cannot be looked for: {error}"
            );
        }
    }

    fn tell_stuck(&self, hook: Hook) {
        if self.is_stuck.replace(true) {
            return;
        }
        let found = self.found.borrow();
        let (what, to_do) = if found.is_empty() {
            ("what a start that was cut short has left could not be looked for".to_string(), "look for it by hand (ps)")
        } else if self.is_denied.get() {
            let what = format!(
                "process {}, left by a start that was cut short, cannot be killed ({}), so it is not gone",
                numbers(&found),
                process::NOT_PERMITTED_TO_KILL
            );
            (what, "kill it by hand")
        } else {
            let what =
                format!("process {}, left by a start that was cut short, was killed and is not gone", numbers(&found));
            (what, "see where it hangs (ps -o pid,stat,wchan,args), and restart this host if it does not end")
        };
        log::error!(
            target: &self.resource,
            "{what} within the time of {hook}, whose answer does not count: the resource MAY STILL RUN on this node; {to_do}"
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

    fn notebook(directory: &tempfile::TempDir) -> Rc<Notebook> {
        Rc::new(Notebook::open(&directory.path().join("pid.web")).unwrap())
    }

    fn marks(remains: &Remains) -> Vec<String> {
        remains.marks.borrow().iter().cloned().collect()
    }

    #[test]
    fn only_a_stop_that_succeeds_and_a_status_that_says_stopped_are_answers_to_check() {
        let says = |hook| [0, 1, 2].map(|code| says_stopped(hook, &Exit::Code(code)));
        assert_eq!(says(Hook::Stop), [true, false, false]);
        assert_eq!(says(Hook::Status), [false, true, false]);
        assert_eq!(says(Hook::Start), [false, false, false]);
        assert!(!says_stopped(Hook::Status, &Exit::Signal(1)));
    }

    #[test]
    fn a_mark_is_noted_once_and_of_too_many_the_oldest_is_forgotten() {
        let remains = Remains::new("web", None);
        for number in 0..=MAX_CUT {
            remains.note(&number.to_string());
            remains.note(&number.to_string());
        }
        let have = marks(&remains);
        assert_eq!((have.len(), have[0].as_str()), (MAX_CUT, "1"));
    }

    #[test]
    fn the_next_worker_knows_the_marks_of_one_that_was_killed_and_forgets_what_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let begun = || Remains::new("web", Some(notebook(&directory)));
        let (first, second) = (begun(), "00-2".to_string());
        first.note("00-1");
        first.note(&second);
        assert_eq!(marks(&begun()), ["00-1", "00-2"]);
        first.forget(&["00-1".to_string()]);
        assert_eq!(marks(&begun()), ["00-2"]);
        first.forget(&[second]);
        assert!(begun().is_empty());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn what_start_has_left_is_killed_when_stop_cannot_be_started_and_never_otherwise() {
        let directory = tempfile::tempdir().unwrap();
        let mark = format!("01-{}", std::process::id());
        let mut child = std::process::Command::new("sleep").arg("1000").env(MARK, &mark).spawn().unwrap();
        let entry = [format!("{MARK}={mark}")];
        while process::marked(&entry, None).unwrap().is_empty() {
            std::thread::yield_now();
        }
        let first = Remains::new("web", Some(notebook(&directory)));
        first.note_started(mark);
        (0..MAX_STARTED).for_each(|call| first.note_started(format!("02-{call}")));
        // Simulate the next worker, after the one that ran `start` was killed.
        let remains = Remains::new("web", Some(notebook(&directory)));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let gone = || Exit::NotStarted("no such file".to_string());
            remains.check(Hook::Status, gone(), || None).await;
            remains.check(Hook::Stop, Exit::Code(1), || None).await;
            assert!(child.try_wait().unwrap().is_none() && !remains.is_forgotten());
            assert_eq!(
                remains.check(Hook::Stop, gone(), || None).await,
                gone(),
                "a service manager may run more of it"
            );
            assert!(remains.is_forgotten() && process::marked(&entry, None).unwrap().is_empty());
        });
        child.wait().unwrap();
        remains.note_started("01-x".to_string());
        runtime.block_on(remains.check(Hook::Stop, Exit::Code(0), || None));
        assert!(
            Remains::new("web", Some(notebook(&directory))).is_forgotten(),
            "what was stopped need not be looked for"
        );
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn an_answer_counts_when_nothing_is_left_and_not_before() {
        let mark = format!("00-{}", std::process::id());
        let mut child = std::process::Command::new("sleep").arg("1000").env(MARK, &mark).spawn().unwrap();
        let entry = [format!("{MARK}={mark}")];
        while process::marked(&entry, None).unwrap().is_empty() {
            std::thread::yield_now();
        }
        let remains = Remains::new("web", None);
        remains.note(&mark);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let free = || None;
            assert_eq!(remains.check(Hook::Status, Exit::Code(0), free).await, Exit::Code(0));
            assert_eq!(remains.check(Hook::Stop, Exit::Code(1), free).await, Exit::Code(1));
            assert!(child.try_wait().unwrap().is_none(), "it runs, says the script: nobody looks");
            // The timeout comes before any scan result.
            assert!(remains.permit_start().is_ok(), "what runs may be told to start again");
            for (hook, exit) in [(Hook::Stop, 0), (Hook::Status, 1)] {
                assert_eq!(remains.check(hook, Exit::Code(exit), || Some(Signal::TERM)).await, NO_ANSWER);
                assert_eq!(marks(&remains), [mark.as_str()], "what is not known to be gone is looked for again");
            }
            assert!(remains.permit_start().is_err());
            assert_eq!(remains.check(Hook::Status, Exit::Code(1), free).await, Exit::Code(1));
            assert!(remains.permit_start().is_ok());
            assert!(remains.is_empty() && process::marked(&entry, None).unwrap().is_empty());
        });
        child.wait().unwrap();
    }
}
