//! The file in which a primary that waits for the next daemon, and the worker of that daemon, find each other. It lies beside the lock that the first
//! one holds and the other one wants. Both may be of different versions, so it is text, and its form does not change but for more words at
//! the end of a line.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::lease::{Budget, FOR_EVER, Grant, Terms};
use hastmon_core::succession::{Bequest, Counted, Succession, Waiting};
use hastmon_core::time::Instant;
use rustix::fs::OFlags;

use crate::file_name::beside;
use crate::os::clock;
use crate::os::file::open_trusted;
use crate::os::pidfile::Pidfile;

mod counted;

/// The first line: this, until when the lease runs by the clock of this host, and how long the end may take then, both in nanoseconds.
const WAITS: &str = "hastmon waits 1";
/// The second word where no lease runs, but the word of an operator.
const FORCED: &str = "forced";
/// Behind the numbers of both files: the time for the end is meant for `kill`.
const KILLS: &str = "kill";
/// Every line but the last has this length, so that writing one over another needs no room on the disk.
const LINE_BYTES: usize = 64;
/// The second line: what the next worker says, with a number that is another one each time.
const ANSWER_AT: u64 = 65;
/// The rest: what runs the resource.
const PROGRAM_AT: u64 = 2 * ANSWER_AT;
/// Longer than any list of parts that a configuration may have.
const MOST_BYTES: usize = 1024 * 1024;

/// The only line of a second file, which outlives the primary: this, the epoch, the end of the lease, its length, the time for the end, and the voters.
const LEAVES: &str = "hastmon leaves 1";
/// More than that line takes.
const BEQUEST_BYTES: u64 = 256;
/// The primary looks so often whether the next worker is there.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A worker notices within a millisecond that its daemon is gone, and on a busy machine within this time. A daemon that starts waits no longer for one
/// that holds its lock and says nothing: it may be busy with the end of its resource.
const LONGEST_SILENCE: Duration = Duration::from_secs(1);
/// The daemon looks so often meanwhile.
const ASK_EVERY: Duration = Duration::from_millis(5);

/// The file of a primary that waits.
#[derive(Debug)]
pub(crate) struct Meeting {
    file: File,
    lock: PathBuf,
    heard: Cell<Option<u64>>,
    /// What was written of the votes.
    counts: RefCell<Option<Counted>>,
}

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "next")
}

impl Meeting {
    /// Makes the file. To be called while the lock is held.
    ///
    /// # Errors
    /// The system refuses: nobody would find this worker.
    pub(crate) fn open(lock: &Path, waiting: &Waiting) -> io::Result<Self> {
        let file = open_trusted(&path_beside(lock), OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC)?;
        file.write_all_at(waiting.program.as_bytes(), PROGRAM_AT)?;
        write_line(&file, ANSWER_AT, "")?;
        let meeting = Self { file, lock: lock.to_path_buf(), heard: Cell::default(), counts: RefCell::default() };
        meeting.renew(waiting)?;
        Ok(meeting)
    }

    /// The lease has been renewed.
    ///
    /// # Errors
    /// The system refuses.
    pub(crate) fn renew(&self, waiting: &Waiting) -> io::Result<()> {
        if self.counts.replace(Some(waiting.counts.clone())).as_ref() != Some(&waiting.counts) {
            counted::write(&self.lock, &waiting.counts);
        }
        let until = if waiting.is_forced { FORCED.to_string() } else { waiting.until.as_nanos().to_string() };
        write_line(
            &self.file,
            0,
            &format!("{WAITS} {until} {}{}", waiting.budget.span.as_nanos(), kind(waiting.budget)),
        )
    }

    /// Waits until the next worker has said, once more, what becomes of what runs.
    pub(crate) async fn answer(&self) -> Succession {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let mut line = [0; LINE_BYTES];
            let Ok(()) = self.file.read_exact_at(&mut line, ANSWER_AT) else { continue };
            let Some((next, number)) = parse_answer(&String::from_utf8_lossy(&line)) else { continue };
            if self.heard.replace(Some(number)) != Some(number) {
                return next;
            }
        }
    }
}

impl Drop for Meeting {
    fn drop(&mut self) {
        // One that stays does no harm: without a lock that is held it says nothing.
        let _ = fs::remove_file(path_beside(&self.lock));
        counted::remove(&self.lock);
    }
}

/// Tells the primary that waits what becomes of what runs. `number`: another one each time.
pub(crate) fn answer(lock: &Path, next: Succession, number: u64) {
    let word = match next {
        Succession::GoesOn => "goes on",
        Succession::GoesOnNow => "goes on now",
        Succession::IsStopped => "stop it",
    };
    // It may have ended in this moment; if not, it is told again.
    let _ = open_trusted(&path_beside(lock), OFlags::WRONLY)
        .map_err(io::Error::from)
        .and_then(|file| write_line(&file, ANSWER_AT, &format!("{number} {word}")));
}

/// What the worker that holds this lock waits with; `None`: it does not wait.
pub(crate) fn read(lock: &Path) -> Option<Waiting> {
    let file = open_trusted(&path_beside(lock), OFlags::RDONLY).ok()?;
    let mut bytes = vec![0; usize::try_from(file.metadata().ok()?.len()).ok()?.min(MOST_BYTES)];
    file.read_exact_at(&mut bytes, 0).ok()?;
    let (head, program) = bytes.split_at_checked(usize::try_from(PROGRAM_AT).ok()?)?;
    let mut words = std::str::from_utf8(head).ok()?.lines().next()?.strip_prefix(WAITS)?.split_whitespace();
    let (until, span) = (words.next()?, Duration::from_nanos(words.next()?.parse().ok()?));
    let budget = Budget { span, kills: words.any(|word| word == KILLS) };
    let is_forced = until == FORCED;
    let until = if is_forced { FOR_EVER } else { Instant::from_nanos(until.parse().ok()?) };
    Some(Waiting {
        until,
        is_forced,
        budget,
        program: String::from_utf8(program.to_vec()).ok()?,
        counts: counted::read(lock),
    })
}

/// Leaves the lease for the next worker. To be called while the lock is held.
pub(crate) fn bequeath(lock: &Path, Bequest { grant: Grant { epoch, until, terms }, voters }: Bequest) {
    let (until, lease, stop) = (until.as_nanos(), terms.lease.as_nanos(), terms.budget.span.as_nanos());
    let line = format!("{LEAVES} {epoch} {until} {lease} {stop} {voters}{}\n", kind(terms.budget));
    let file = open_trusted(&beside(lock, "lease"), OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC);
    if let Err(error) = file.map_err(io::Error::from).and_then(|file| file.write_all_at(line.as_bytes(), 0)) {
        log::warn!("cannot leave the lease beside {}: {error}; the next worker asks for a new one", lock.display());
    }
}

/// The lease that the worker before has left; nobody else gets it. To be called while the lock is held.
pub(crate) fn inherit(lock: &Path) -> Option<Bequest> {
    let path = beside(lock, "lease");
    let file = open_trusted(&path, OFlags::RDONLY).ok()?;
    fs::remove_file(&path).ok()?;
    let text = io::read_to_string(file.take(BEQUEST_BYTES)).ok()?;
    let mut words = text.strip_prefix(LEAVES)?.strip_prefix(' ')?.strip_suffix('\n')?.split(' ');
    let mut number = || words.next()?.parse::<u64>().ok();
    let (epoch, until, lease, stop, voters) = (number()?, number()?, number()?, number()?, number()?);
    let kills = words.any(|word| word == KILLS);
    let terms =
        Terms { lease: Duration::from_nanos(lease), budget: Budget { span: Duration::from_nanos(stop), kills } };
    Some(Bequest { grant: Grant { epoch, until: Instant::from_nanos(until), terms }, voters })
}

/// The primaries that wait for this daemon, by their locks. `silent`: all locks that a worker may hold.
pub(crate) async fn find(mut silent: BTreeSet<PathBuf>) -> BTreeMap<PathBuf, Waiting> {
    let is_held = |lock: &Path| Pidfile::found(lock).is_some_and(|found| found.is_held);
    let mut waiting = BTreeMap::new();
    let since = clock::now();
    loop {
        silent.retain(|lock| {
            let is_held = is_held(lock);
            let found = read(lock).filter(|_| is_held);
            let is_silent = is_held && found.is_none();
            waiting.extend(found.map(|found| (lock.clone(), found)));
            is_silent
        });
        if silent.is_empty() || clock::now().since(since) >= LONGEST_SILENCE {
            return waiting;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

fn kind(budget: Budget) -> String {
    if budget.kills { format!(" {KILLS}") } else { String::new() }
}

fn write_line(file: &File, at: u64, text: &str) -> io::Result<()> {
    let mut line = format!("{text:<LINE_BYTES$.LINE_BYTES$}");
    line.push('\n');
    file.write_all_at(line.as_bytes(), at)
}

fn parse_answer(line: &str) -> Option<(Succession, u64)> {
    let (number, word) = line.trim().split_once(' ')?;
    let next = match word {
        "goes on" => Succession::GoesOn,
        "goes on now" => Succession::GoesOnNow,
        "stop it" => Succession::IsStopped,
        _ => return None,
    };
    Some((next, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(until: u64) -> Waiting {
        let program = "address 192.0.2.1/24; unit \"é x\"".to_string();
        let budget = Budget { span: Duration::from_secs(120), kills: until == 7 };
        Waiting {
            until: Instant::from_nanos(until),
            is_forced: until == u64::MAX,
            budget,
            program,
            counts: Counted { voters: vec!["a".into(), "b".into()], unasked: None },
        }
    }

    #[test]
    fn what_a_primary_waits_with_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        assert_eq!(read(&lock), None);
        let meeting = Meeting::open(&lock, &waiting(7)).unwrap();
        assert_eq!(read(&lock), Some(waiting(7)));
        meeting.renew(&waiting(u64::MAX)).unwrap();
        assert_eq!(read(&lock), Some(waiting(u64::MAX)));
        drop(meeting);
        assert_eq!(read(&lock), None);
        let text = "hastmon waits 1 7 1\n";
        fs::write(path_beside(&lock), text).unwrap();
        assert_eq!(read(&lock), None, "cut short");
    }

    #[test]
    fn a_lease_that_others_could_have_written_is_not_believed() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        let _meeting = Meeting::open(&lock, &waiting(7)).unwrap();
        fs::set_permissions(path_beside(&lock), fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!(read(&lock), None);
    }

    /// Primaries of this version meet workers of later ones, and the other way round.
    #[test]
    fn the_form_of_the_file_stays() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        let waiting = Waiting { program: "/r".into(), ..waiting(12) };
        let _meeting = Meeting::open(&lock, &waiting).unwrap();
        answer(&lock, Succession::GoesOn, 3);
        let text = fs::read_to_string(path_beside(&lock)).unwrap();
        assert_eq!(text, format!("{:<64}\n{:<64}\n/r", "hastmon waits 1 12 120000000000", "3 goes on"));
    }

    #[tokio::test]
    async fn each_word_of_the_next_worker_is_heard_once() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        let meeting = Meeting::open(&lock, &waiting(7)).unwrap();
        for (number, next) in [(1, Succession::GoesOn), (2, Succession::IsStopped), (3, Succession::GoesOnNow)] {
            answer(&lock, next, number);
            assert_eq!(meeting.answer().await, next);
            assert!(tokio::time::timeout(LOOK_EVERY * 5, meeting.answer()).await.is_err());
        }
    }

    #[tokio::test]
    async fn a_daemon_finds_only_those_whose_lock_is_held() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        let _meeting = Meeting::open(&lock, &waiting(7)).unwrap();
        let locks = || BTreeSet::from([lock.clone(), directory.path().join("pid.db")]);
        assert_eq!(find(locks()).await, BTreeMap::new());
        let _held = Pidfile::acquire(&lock).unwrap();
        assert_eq!(find(locks()).await.keys().collect::<Vec<_>>(), [&lock]);
    }

    #[test]
    fn a_lease_is_inherited_once_and_only_as_a_whole() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("pid.web");
        let terms =
            Terms { lease: Duration::from_secs(3), budget: Budget { span: Duration::from_millis(250), kills: true } };
        let left = Bequest { grant: Grant { epoch: 7, until: Instant::from_nanos(99), terms }, voters: u64::MAX };
        bequeath(&lock, left);
        let text = fs::read_to_string(beside(&lock, "lease")).unwrap();
        assert_eq!(text, "hastmon leaves 1 7 99 3000000000 250000000 18446744073709551615 kill\n");
        assert_eq!([inherit(&lock), inherit(&lock)], [Some(left), None]);
        fs::write(beside(&lock, "lease"), text.replace(" kill", "")).unwrap();
        assert_eq!(inherit(&lock).unwrap().grant.terms, Terms::with_stop(terms.lease, terms.budget.span));
        for length in 0..text.len() {
            fs::write(beside(&lock, "lease"), &text[..length]).unwrap();
            assert_eq!(inherit(&lock), None);
        }
    }
}
