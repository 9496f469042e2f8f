//! Observes a server that has not loaded its data, and takes the steps that launch it or repair its files.

use std::time::Duration;

use hastmon_replica::{CopyState, Goal, Ground, Report};
use hastmon_sys::program::now;

use super::{RedisReplica, TIMEOUT};
use crate::client::Error;
use crate::decide::{Damage, Decision, Down, Server, StartFailure, Step, Trial};
use crate::instance::TRIAL;
use crate::keep::Keeper;
use crate::repair::Repair;
use crate::storage::Stamp;

/// The least time between two launches of a server that does not come up.
const RELAUNCH_PAUSE: Duration = Duration::from_secs(3);

/// The attempts since a server has last loaded its data.
#[derive(Default)]
pub(super) struct Startup {
    pub(super) diagnosis: StartFailure,
    /// Why the last launch failed.
    pub(super) error: Option<String>,
    /// The files to which the diagnosis applies.
    files: Vec<Stamp>,
    repair: Repair,
    next_launch: Duration,
}

impl Startup {
    fn note_failure(&mut self, why: String) {
        let before = self.diagnosis;
        self.diagnosis = before.after_exit(false);
        if self.diagnosis == StartFailure::Unloadable && before != StartFailure::Unloadable {
            // The report may have no room for the whole message.
            eprintln!("the server starts only without its data files: {why}");
        }
        self.error = Some(why);
    }
}

impl RedisReplica {
    /// Drops a diagnosis whose files have been repaired or replaced. Returns whether the files are still unloadable.
    pub(super) fn check_diagnosis(&mut self, keeper: &Keeper) -> bool {
        let startup = &mut self.startup;
        let is_of_files = matches!(startup.diagnosis, StartFailure::StartsWithoutFiles | StartFailure::Unloadable);
        if is_of_files && startup.repair.damage() != Damage::InWork && keeper.storage.stamps() != startup.files {
            *startup = Startup { next_launch: startup.next_launch, ..Startup::default() };
        }
        startup.diagnosis == StartFailure::Unloadable
    }

    pub(super) fn step_down(&mut self, goal: &Goal, mut keeper: Result<&mut Keeper, String>) -> Result<Report, String> {
        if let Ok(keeper) = &mut keeper {
            self.check_diagnosis(keeper);
            if let Some(has_log) = self.has_log.take() {
                keeper.forget_save();
                if self.terminated.is_some() {
                    self.history.note_exit(keeper.storage.fingerprint(has_log)?);
                    // A full disk must not keep the server from starting again. The next step with a server reports it.
                    let _ = self.history.save();
                }
            }
        }
        let was_up = std::mem::take(&mut self.last).position.is_some() | self.terminated.take().is_some();
        self.session.client = None;
        let exit = self.child.take().and_then(|mut child| child.wait().ok());
        match exit {
            _ if was_up => self.startup = Startup::default(),
            Some(_) if self.instance.has(TRIAL) => self.startup.diagnosis = self.startup.diagnosis.after_exit(true),
            Some(exit) => self.startup.note_failure(format!("{} ({exit})", self.instance.last_messages())),
            None => {}
        }
        match keeper {
            Ok(keeper) => self.step_unloaded(goal, keeper, now() >= self.startup.next_launch),
            // The configuration cannot be read, so the files are unknown.
            Err(why) => {
                self.startup = Startup { error: Some(why), ..Startup::default() };
                Ok(self.decide(goal, Server::Down(Down::default())).report)
            }
        }
    }

    /// Decides on a server that is down or is loading unloadable files, and takes the step.
    pub(super) fn step_unloaded(
        &mut self,
        goal: &Goal,
        keeper: &mut Keeper,
        may_launch: bool,
    ) -> Result<Report, String> {
        let (diagnosis, damage) = (self.startup.diagnosis, self.startup.repair.damage());
        let mut down = Down { diagnosis, damage, may_launch, ..Down::default() };
        let ancestry;
        if diagnosis == StartFailure::Unloadable {
            let lineage = self.history.of_unloadable(keeper.storage.fingerprint(keeper.storage.has_log)?);
            ancestry = lineage.ancestry();
            down.recorded = Some((&ancestry, lineage.position()));
            down.has_room = keeper.has_room_for(self.startup.files.iter().map(|file| file.bytes).sum());
        }
        let Decision { step, report } = self.decide(goal, Server::Down(down));
        let taken = match step {
            Some(Step::Launch) => self.launch(false),
            Some(Step::LaunchTrial) => self.launch(true),
            Some(Step::Examine) => self.startup.repair.examine(&keeper.storage),
            Some(Step::Repair(approval)) => self.end_attempt().and_then(|()| {
                self.startup.next_launch = Duration::ZERO;
                if approval.ground != Ground::Empty {
                    self.history.note_loss();
                }
                self.startup.repair.repair(approval, keeper)
            }),
            Some(Step::Discard(approval)) => self.discard(approval, keeper),
            _ => Ok(()),
        };
        Ok(match taken {
            Ok(()) => report,
            Err(why) => Report { copy: report.copy, ..self.last_with(CopyState::Failed, why) },
        })
    }

    /// Ends a server that is loading the files, so that its exit does not count as a failure.
    fn end_attempt(&mut self) -> Result<(), String> {
        self.instance.server.kill(TIMEOUT)?;
        self.child.take().iter_mut().for_each(|child| _ = child.wait());
        Ok(())
    }

    fn launch(&mut self, is_trial: bool) -> Result<(), String> {
        self.answered_at = now();
        if !is_trial {
            self.startup.next_launch = now() + RELAUNCH_PAUSE;
            // The server would start empty, and overwrite the files.
            if let Some(path) = self.instance.configured_storage().ok().and_then(|storage| storage.missing_manifest()) {
                self.startup.note_failure(format!("{} is missing", path.display()));
                return Ok(());
            }
        }
        match self.instance.launch(&self.setup, is_trial) {
            Ok(child) => self.child = Some(child),
            Err(why) => {
                self.startup =
                    Startup { error: Some(why), next_launch: self.startup.next_launch, ..Startup::default() };
            }
        }
        Ok(())
    }

    /// Ends a server without files once it has started. It is never reported as a copy, so it is never promoted.
    pub(super) fn step_trial(&mut self, goal: &Goal, keeper: &Keeper) -> Result<Report, String> {
        let trial = match self.instance.connect(TIMEOUT).and_then(|mut client| client.info()) {
            Ok(info) if !info.is_writable() && !info.is_attached() => Trial::Started,
            Err(Error::Io(_)) => Trial::Starting,
            _ => Trial::Inconclusive,
        };
        if trial == Trial::Started && self.startup.diagnosis == StartFailure::Failed {
            self.startup.files = keeper.storage.stamps();
            if !self.startup.files.is_empty() {
                self.startup.diagnosis = StartFailure::StartsWithoutFiles;
            }
        }
        let Decision { step, report } = self.decide(goal, Server::Trial(trial));
        if step == Some(Step::EndTrial) {
            self.instance.server.kill(TIMEOUT)?;
        }
        Ok(report)
    }
}
