//! Examines and repairs the append-only files of a server that does not start. Reading and copying a large log takes long,
//! so a thread does it. The thread gets open files, because only Linux would let it keep the user's credentials.

use std::fs::File;
use std::io::{self, BufReader, Seek as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::kept::Worth;
use hastmon_replica::{Approval, Ground, human_bytes};
use hastmon_sys::files::{self, Replace, replace_file};
use rustix::fs::OFlags;

use super::decide::Damage;
use super::keep::Keeper;
use super::logs::{has_command, intact_part, listed_logs, manifest_for};
use super::storage::Storage;

/// The examination and the repair of one set of files.
#[derive(Default)]
pub(super) struct Repair {
    plan: Option<Plan>,
    job: Option<Job<Plan>>,
}

enum Plan {
    /// No repair is known, or none is left to do.
    Nothing,
    /// Writes this manifest.
    Manifest(String),
    /// Shortens the damaged log, and empties the later ones.
    Cut { logs: Vec<Log>, is_lossy: bool },
}

struct Log {
    path: PathBuf,
    file: File,
    length: u64,
    intact: u64,
}

impl Repair {
    pub(super) fn damage(&mut self) -> Damage {
        if let Some(result) = Job::finish(&mut self.job, Duration::ZERO) {
            self.plan = Some(result.unwrap_or(Plan::Nothing));
        }
        match self.plan {
            _ if self.job.is_some() => Damage::InWork,
            None => Damage::Unexamined,
            Some(Plan::Nothing) => Damage::Unknown,
            Some(Plan::Cut { is_lossy: true, .. }) => Damage::Lossy,
            Some(Plan::Manifest(_) | Plan::Cut { .. }) => Damage::Harmless,
        }
    }

    fn begin(&mut self, work: impl FnOnce() -> Plan + Send + 'static) -> Result<(), String> {
        self.job = Some(Job::try_start(move || Ok(work()))?);
        Ok(())
    }

    /// Begins to look for damage that can be repaired. A file that cannot be read and written has none.
    pub(super) fn examine(&mut self, storage: &Storage) -> Result<(), String> {
        match storage.act(|| Ok(open_logs(storage)))? {
            Ok(logs) => return self.begin(|| find_cut(logs).unwrap_or(Plan::Nothing)),
            Err(plan) => self.plan = Some(plan),
        }
        Ok(())
    }

    /// Begins the repair. The originals are kept if there is room, and must be if the approval says so.
    pub(super) fn repair(&mut self, approval: Approval, keeper: &mut Keeper) -> Result<(), String> {
        let is_lossy = approval.ground != Ground::Empty;
        match self.plan.take() {
            Some(Plan::Manifest(text)) => {
                self.plan = Some(Plan::Nothing);
                let path = keeper.storage.manifest();
                // The damaged manifest has no data.
                let _ = keeper.move_aside(Worth::Redundant, "damaged manifest", std::slice::from_ref(&path));
                let write = || replace_file(&path, &text, Replace::DURABLE).map_err(|why| failed(&path, &why));
                keeper.storage.act(write)?;
                eprintln!(
                    "{} was missing or damaged, and is written again from the names of the files",
                    path.display()
                );
                Ok(())
            }
            Some(Plan::Cut { logs, .. }) => {
                let bytes = logs.iter().map(|log| log.length).sum();
                let keeps = if is_lossy { approval.keeps } else { keeper.has_room_for(bytes) };
                let worth = if is_lossy { Worth::MaybeUnique } else { Worth::Redundant };
                let names: Vec<PathBuf> = logs.iter().map(|log| log.path.clone()).collect();
                let copies =
                    if keeps { keeper.create_copies(worth, "damaged log", &names, bytes) } else { Ok(Vec::new()) };
                let copies = if is_lossy { copies? } else { copies.unwrap_or_default() };
                self.begin(move || match cut(&logs, copies, is_lossy) {
                    Ok(()) => Plan::Nothing,
                    Err(why) => {
                        eprintln!("{why}");
                        // Without a plan, the operator's next confirmation would give up all files.
                        if is_lossy { Plan::Cut { logs, is_lossy } } else { Plan::Nothing }
                    }
                })
            }
            Some(Plan::Nothing) | None => Ok(()),
        }
    }
}

fn failed(path: &Path, error: &io::Error) -> String {
    format!("cannot repair {}: {error}", path.display())
}

/// The logs to which the server appends, oldest first, or else the plan that needs no reading.
fn open_logs(storage: &Storage) -> Result<Vec<Log>, Plan> {
    let (manifest, names) = (storage.manifest(), storage.log_names());
    let listed = match files::read_text(&manifest) {
        _ if !storage.has_log => return Err(Plan::Nothing),
        Ok(text) => listed_logs(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(_) => return Err(Plan::Nothing),
    };
    let paths = match listed {
        Some(listed) => listed.iter().map(|name| manifest.with_file_name(name)).collect(),
        None if names.is_empty() => vec![storage.log.clone()],
        None => return Err(manifest_for(&names).map_or(Plan::Nothing, Plan::Manifest)),
    };
    let open = |path: PathBuf| {
        let file = files::open(&path, OFlags::RDWR)?;
        Ok(Log { length: file.metadata()?.len(), intact: 0, path, file })
    };
    paths.into_iter().map(open).collect::<io::Result<_>>().map_err(|_| Plan::Nothing)
}

fn find_cut(all: Vec<Log>) -> io::Result<Plan> {
    let (mut logs, mut is_lossy) = (Vec::new(), false);
    for mut log in all {
        let mut reader = BufReader::new(&log.file);
        if logs.is_empty() {
            let Some(intact) = intact_part(&mut reader)? else { return Ok(Plan::Nothing) };
            (log.intact, is_lossy) = (intact.bytes, intact.has_later_commands);
        } else {
            is_lossy |= has_command(&mut reader)?;
        }
        if log.intact < log.length {
            logs.push(log);
        }
    }
    Ok(if logs.is_empty() { Plan::Nothing } else { Plan::Cut { logs, is_lossy } })
}

fn cut(logs: &[Log], copies: Vec<File>, needs_copies: bool) -> Result<(), String> {
    let mut is_kept = !copies.is_empty();
    for (log, mut copy) in logs.iter().zip(copies) {
        let mut original = &log.file;
        let copied = original.rewind().and_then(|()| io::copy(&mut original, &mut copy)).and_then(|_| copy.sync_all());
        if let Err(error) = copied {
            // A partial copy must not pass for the original, or fill the disk.
            let _ = copy.set_len(0);
            if needs_copies {
                return Err(failed(&log.path, &error));
            }
            is_kept = false;
        }
    }
    // The newest log goes first, so that an interruption leaves no gap that the server would overlook.
    for Log { path, file, length, intact } in logs.iter().rev() {
        let shorten = || {
            if file.metadata()?.len() != *length {
                return Err(io::Error::other("it has changed meanwhile"));
            }
            file.set_len(*intact).and_then(|()| file.sync_all())
        };
        shorten().map_err(|error| failed(path, &error))?;
        let original = if is_kept { "hastmonctl status shows the original" } else { "the original could not be kept" };
        eprintln!(
            "{} is damaged, and its last {} are cut off; {original}",
            path.display(),
            human_bytes(length - intact)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
