//! Records the running hook in a file beside the worker's lock. If the worker is killed, the next one finds that hook
//! and terminates it before doing anything else. Scripts are not written to run twice at once, and a `start` that
//! finishes unnoticed would start a resource that another node runs by then.
//!
//! The record is written before the process exists, so that the worker cannot be killed in between. It therefore holds
//! no pid, which could also be reused, but a unique mark that the hook has in its environment. Processes that the
//! script has moved to their own session, as services do, are left alone. `aborted_start.rs` handles those that must be
//! killed, and its marks follow the record.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::hooks::Hook;
use hastmon_core::hooks::orphan::{OrphanAction, orphan_action};
use hastmon_core::worker::WorkerSetup;
use hastmon_host::os::file::open_trusted;
use hastmon_host::os::{clock, process};
use hastmon_host::store::file_name::beside;
use rustix::fs::OFlags;
use rustix::process::{Signal, kill_process_group};

/// The environment variable that holds a hook run's mark.
pub(super) const MARK: &str = "HASTMON_CALL";
/// The fixed length of the record, so that overwriting it needs no disk space. It holds a random number, the run ID,
/// the session and the hook, padded with blanks.
const RECORD_BYTES: usize = 80;
/// The offset of the second line, which holds the marks of aborted starts.
const MARKS_AT: u64 = 81;
/// The space for the maximum number of the longest marks.
const MARKS_BYTES: usize = 1024;
/// The interval for checking whether an orphaned hook has exited. Each check reads the environments of all processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The file that records the running hook.
#[derive(Debug)]
pub(super) struct HookRunFile {
    file: RefCell<File>,
    path: PathBuf,
    session: i32,
    /// Distinguishes this worker's marks from all others.
    random: u64,
    /// The ID of the recorded run.
    current: Cell<Option<u64>>,
}

/// Removes the file of a killed worker, unless it names a hook that changes the resource or holds marks of starts. The
/// next worker needs only those. Call it while the lock is held.
pub(crate) fn remove_harmless_run_file(lock: &Path) {
    let path = run_file_path(lock);
    let changes = |note: &str| note.split_whitespace().any(|word| matches!(word, "start" | "stop" | "kill"));
    let is_harmless = |text: &str| {
        let mut lines = text.lines().map(str::trim);
        lines.next().is_none_or(|note| !changes(note)) && lines.next().is_none_or(str::is_empty)
    };
    if fs::read_to_string(&path).is_ok_and(|text| is_harmless(&text)) {
        // A file that stays is harmless.
        let _ = fs::remove_file(&path);
    }
}

fn run_file_path(lock: &Path) -> PathBuf {
    beside(lock, "call")
}

/// A hook run that an earlier worker left behind.
struct Orphan {
    mark: String,
    session: i32,
    hook: String,
}

impl HookRunFile {
    /// Opens or creates the file that belongs to `lock`. Call it while the lock is held.
    ///
    /// # Errors
    /// Fails if the file cannot be opened or is not a trusted regular file.
    pub(super) fn open(lock: &Path) -> io::Result<Self> {
        let path = run_file_path(lock);
        let file = open_trusted(&path, OFlags::RDWR | OFlags::CREATE)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a file"));
        }
        let random = hastmon_sys::random::number().map_err(io::Error::other)?;
        Ok(Self { file: RefCell::new(file), path, session: process::session()?, random, current: Cell::default() })
    }

    /// Copies the contents to a new file beside a recreated lock.
    ///
    /// # Errors
    /// Fails if the old file cannot be read or the new one cannot be written.
    pub(super) fn renew(&self, lock: &Path) -> io::Result<()> {
        let text = self.read(0, RECORD_BYTES + MARKS_BYTES)?;
        let next = Self::open(lock)?.file.into_inner();
        next.write_all_at(text.as_bytes(), 0)?;
        self.file.replace(next);
        Ok(())
    }

    /// Records the start of a hook run, and returns its mark.
    pub(super) fn begin(&self, id: u64, hook: Hook) -> String {
        let mark = format!("{:016x}-{id}", self.random);
        self.current.set(Some(id));
        // A failure matters only if this worker dies at the wrong moment.
        if let Err(error) = self.write(&format!("{mark} {} {hook}", self.session)) {
            log::warn!("cannot record the running script call in {}: {error}", self.path.display());
        }
        mark
    }

    /// Records the end of a hook run, unless another one has begun since.
    pub(super) fn end(&self, id: u64) {
        if self.current.get() == Some(id) {
            // A stale record is harmless, because no process has its mark.
            let _ = self.write("");
        }
    }

    /// Removes the file. Call it when nothing is running.
    pub(super) fn remove(&self) {
        // A file that stays is harmless.
        let _ = fs::remove_file(&self.path);
    }

    /// The marks that this or an earlier worker stored with [`save_marks`](Self::save_marks).
    pub(super) fn saved_marks(&self) -> Vec<String> {
        let text = self.read(MARKS_AT, MARKS_BYTES).unwrap_or_default();
        // The rest of earlier, longer lines may follow the first line.
        text.lines().next().unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    /// Stores exactly these marks for the next worker.
    pub(super) fn save_marks<'a>(&self, marks: impl IntoIterator<Item = &'a String>) {
        let mut line = marks.into_iter().map(String::as_str).collect::<Vec<_>>().join(" ");
        line.push('\n');
        // A failure matters only if this worker dies at the wrong moment.
        if let Err(error) = self.file.borrow().write_all_at(line.as_bytes(), MARKS_AT) {
            log::warn!("cannot record aborted starts in {}: {error}", self.path.display());
        }
    }

    /// Waits for or terminates the hook that an earlier worker left running. For a `start`, passes its mark to `note`,
    /// because it may have put processes into other sessions.
    pub(super) async fn end_orphan(&self, setup: &WorkerSetup, note: impl Fn(&str)) {
        let Some(orphan) = self.orphan() else { return };
        let (hook, resource) = (&orphan.hook, &setup.resource.name);
        if hook == Hook::Start.name() {
            note(&orphan.mark);
        }
        let entry = [format!("{MARK}={}", orphan.mark)];
        let found = clock::now();
        let mut logged = None;
        loop {
            let groups: HashSet<_> = match process::marked(&entry, Some(orphan.session)) {
                Ok(found) => found.into_iter().filter_map(|marked| marked.group).collect(),
                Err(error) => {
                    log::error!(
                        target: resource,
                        "the previous worker was killed while it called {hook}, which MAY STILL RUN: cannot search \
                         for it: {error}"
                    );
                    return;
                }
            };
            if groups.is_empty() {
                let _ = self.write("");
                return;
            }
            let found_for = clock::now().since(found);
            let treatment = orphan_action(hook, setup.uses_lease, &setup.resource, found_for);
            let (signal, text) = match treatment {
                OrphanAction::Wait => (None, "waiting for it"),
                OrphanAction::Terminate => (Some(Signal::TERM), "ending it first"),
                OrphanAction::Kill => (Some(Signal::KILL), "killing it first"),
                OrphanAction::KillAndContinue => (Some(Signal::KILL), "killing it, and going on"),
            };
            if logged.replace(text) != Some(text) {
                log::warn!(target: resource, "the previous worker was killed while it called {hook}, which still runs: {text}");
            }
            if let Some(signal) = signal {
                for group in groups {
                    // Fails only if the group is already gone.
                    let _ = kill_process_group(group, signal);
                }
            }
            if treatment == OrphanAction::KillAndContinue {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn write(&self, note: &str) -> io::Result<()> {
        let mut line = format!("{note:<RECORD_BYTES$.RECORD_BYTES$}");
        line.push('\n');
        self.file.borrow().write_all_at(line.as_bytes(), 0)
    }

    fn read(&self, at: u64, most: usize) -> io::Result<String> {
        let mut bytes = vec![0; most];
        let count = self.file.borrow().read_at(&mut bytes, at)?;
        Ok(String::from_utf8_lossy(bytes.get(..count).unwrap_or_default()).into_owned())
    }

    fn orphan(&self) -> Option<Orphan> {
        let note = self.read(0, RECORD_BYTES).ok()?;
        let mut fields = note.split_whitespace();
        let (mark, session, hook) = (fields.next()?, fields.next()?.parse().ok()?, fields.next()?.to_string());
        Some(Orphan { mark: mark.to_string(), session, hook })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open_in_tempdir() -> (tempfile::TempDir, HookRunFile) {
        let directory = tempfile::tempdir().unwrap();
        let run_file = HookRunFile::open(&directory.path().join("pid.web")).unwrap();
        (directory, run_file)
    }

    #[test]
    fn record_lasts_from_the_start_of_a_run_to_its_end() {
        let (directory, run_file) = open_in_tempdir();
        assert!(run_file.orphan().is_none());
        let mark = run_file.begin(1, Hook::Start);
        let first = mark.clone();
        let next = HookRunFile::open(&directory.path().join("pid.web")).unwrap();
        let orphan = next.orphan().unwrap();
        assert_eq!((orphan.mark, orphan.hook), (mark, "start".to_string()));
        run_file.begin(2, Hook::Stop);
        run_file.end(1);
        assert_eq!(next.orphan().unwrap().hook, "stop");
        run_file.end(2);
        assert!(next.orphan().is_none());
        assert_ne!(next.begin(1, Hook::Start), first, "the marks of two workers differ");
    }

    #[test]
    fn record_is_rewritten_in_place() {
        let (directory, run_file) = open_in_tempdir();
        let length = || fs::metadata(directory.path().join("pid.web~call")).unwrap().len();
        run_file.begin(1, Hook::Disconnect);
        let first = length();
        run_file.begin(u64::MAX, Hook::Stop);
        run_file.end(u64::MAX);
        assert_eq!(length(), first);
        run_file.remove();
        assert!(!directory.path().join("pid.web~call").exists());
    }

    #[test]
    fn saved_marks_survive_every_record_and_keep_the_file() {
        let (directory, run_file) = open_in_tempdir();
        let lock = directory.path().join("pid.web");
        let is_there = || directory.path().join("pid.web~call").exists();
        run_file.begin(1, Hook::Start);
        assert_eq!(run_file.saved_marks(), [""; 0]);
        let longest: Vec<String> = (0..16).map(|number| format!("{:016x}-{}", number, u64::MAX)).collect();
        for marks in [longest.as_slice(), &["a-1".to_string()]] {
            run_file.save_marks(marks);
            run_file.begin(u64::MAX, Hook::Status);
            run_file.end(u64::MAX);
            assert_eq!(HookRunFile::open(&lock).unwrap().saved_marks(), marks);
            remove_harmless_run_file(&lock);
            assert!(is_there());
        }
        run_file.save_marks(&[]);
        assert_eq!(run_file.saved_marks(), [""; 0]);
        run_file.begin(2, Hook::Start);
        remove_harmless_run_file(&lock);
        assert!(is_there());
        run_file.begin(3, Hook::Status);
        remove_harmless_run_file(&lock);
        assert!(!is_there());
    }

    #[test]
    fn invalid_record_is_no_orphan_and_a_symlink_is_not_followed() {
        let (directory, run_file) = open_in_tempdir();
        for text in ["x", "a b c", "a 1", "\0\0\0"] {
            run_file.write(text).unwrap();
            assert!(run_file.orphan().is_none(), "{text}");
        }
        std::os::unix::fs::symlink("target", directory.path().join("pid.x~call")).unwrap();
        assert!(HookRunFile::open(&directory.path().join("pid.x")).is_err());
    }
}
