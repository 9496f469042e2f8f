//! Works through the backlog of unarchived WAL in the background, and keeps track of the archive's end.

use std::path::Path;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::kept::size_of;
use hastmon_replica::{CopyState, Finding, Kept, Position, Report, Topic};
use hastmon_sys::program::now;

use super::backlog::{COMMAND_TIMEOUT, archive, archive_script, copy_all, directories, mark, tidy, waiting};
use super::inherited;
use crate::instance::Instance;
use crate::side::Entry;

/// A round begins no further call after this time, because the goal may have changed.
const ROUND_TIME: Duration = Duration::from_secs(2);
/// The delay after a round that failed.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The time between two searches for the end of a primary's archive.
const END_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the backlog after a round of work.
#[derive(Clone, Default)]
struct Progress {
    files: usize,
    bytes: u64,
    /// The next round begins after this file, so that one file that always fails does not hold up the others.
    last_tried: String,
    failure: Option<String>,
    /// The time that is added to [`COMMAND_TIMEOUT`].
    extra_time: Duration,
}

impl Progress {
    /// `promoted` is the position of a primary that has yet to take over the work of the last one.
    fn round(mut self, instance: &Instance, may_archive: bool, promoted: Option<Position>) -> Result<Self, String> {
        let backlog = directories(instance).1;
        promoted.map_or(Ok(()), |end| inherited::take_over(instance, end))?;
        if !backlog.exists() {
            return Ok(Self::default());
        }
        copy_all(instance)?;
        self.failure = if may_archive { self.archive_some(instance, &backlog).err() } else { None };
        tidy(&backlog)?;
        Ok(Self { files: waiting(&backlog)?.len(), bytes: size_of(&backlog), ..self })
    }

    fn archive_some(&mut self, instance: &Instance, backlog: &Path) -> Result<(), String> {
        let (script, until) = (archive_script(instance)?, now() + ROUND_TIME);
        let (tried, next): (Vec<_>, Vec<_>) = waiting(backlog)?.into_iter().partition(|name| *name <= self.last_tried);
        for name in next.into_iter().chain(tried).take_while(|name| now() < until && mark(backlog, name).exists()) {
            self.last_tried = name;
            let (began, limit) = (now(), COMMAND_TIMEOUT + self.extra_time);
            let result = archive(instance, &script, &self.last_tried, limit);
            if now() >= began + limit {
                self.extra_time += limit;
            }
            result?;
        }
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct Archiver {
    task: Option<Job<Progress>>,
    due: Duration,
    progress: Progress,
    /// The offset from which a primary's archive lacks the WAL, and when it is searched again.
    end: (Option<u64>, Duration),
}

impl Archiver {
    /// Completes the `report`. `of_primary` is the end of the archive of the primary that is followed.
    pub(crate) fn step(&mut self, instance: &Instance, report: &mut Report, of_primary: Option<u64>) {
        // The last report of a server that is being promoted is repeated, and has the old timeline.
        let written = if report.leader.is_some() { report.position } else { None };
        match (written, of_primary) {
            (Some(_), _) if now() < self.end.1 => {}
            (Some(end), _) => self.end = (inherited::unarchived_from(instance, end), now() + END_INTERVAL),
            (None, Some(offset)) if report.state == CopyState::Streaming => {
                report.warn(inherited::record(instance, offset).err().map(Finding::unsaved_record));
            }
            (None, _) => {}
        }
        if report.state != CopyState::Writable {
            self.end = Default::default();
        }
        report.unarchived_from = self.end.0;
        // Only these copies are known to have the cluster's history.
        let may_archive = matches!(report.state, CopyState::Streaming | CopyState::Writable);
        self.work(instance, may_archive, if instance.path(Entry::UnarchivedFrom).exists() { written } else { None });
        report.warn(self.problem());
    }

    fn work(&mut self, instance: &Instance, may_archive: bool, promoted: Option<Position>) {
        if let Some(result) = self.task.as_ref().and_then(|task| task.result(Duration::ZERO)) {
            self.progress = result.unwrap_or_else(|why| Progress { failure: Some(why), ..self.progress.clone() });
            let delay = if self.progress.failure.is_some() { RETRY_DELAY } else { Duration::ZERO };
            (self.task, self.due) = (None, now() + delay);
        }
        if promoted.is_none() && !directories(instance).1.exists() {
            (self.progress, self.due) = Default::default();
        } else if self.task.is_none() && now() >= self.due {
            let (instance, progress) = (instance.clone(), self.progress.clone());
            self.task = Some(Job::start(move || progress.round(&instance, may_archive, promoted)));
        }
    }

    fn problem(&self) -> Option<Finding> {
        let Progress { files, failure, .. } = &self.progress;
        let text = format!("the archive lacks {files} of this node's WAL files: {}", failure.as_ref()?);
        Some(Finding::of_copy(Topic::Archive, "some WAL is not archived").because(text))
    }

    pub(crate) fn kept(&self, instance: &Instance) -> Option<Kept> {
        let backlog = directories(instance).1;
        backlog.exists().then(|| Kept {
            path: backlog.display().to_string(),
            bytes: if self.progress.files > 0 { self.progress.bytes } else { size_of(&backlog) },
            what: "WAL that is not archived yet".to_owned(),
        })
    }
}
