//! One part of a resource, with the rules that span several calls:
//!
//! - After a failed or unfinished stop, the part counts as stopped only when a stop succeeds. Its status may check less
//!   than its stop does.
//! - The exception is a stop that runs to its end and fails for a part that had already exited or never ran. Init
//!   scripts do that, and must not block a failover.
//! - An OCF agent that failed is stopped before it is started again, as in Pacemaker. Its `start` may assume that
//!   nothing runs.

use std::time::Duration;

use hastmon_config::part_output::fault_line;

use super::journal::{Condition, Journal};
use crate::{Part, PartState};

/// A part, and its line in the configuration.
pub struct Named {
    /// The line, without secrets.
    pub name: String,
    /// The part itself.
    pub part: Box<dyn Part>,
    /// The part's condition, as earlier calls recorded it.
    pub journal: Journal,
    /// The resource counts as running without this part.
    pub is_optional: bool,
}

/// What must happen before a part is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// The part works and needs no start.
    Skip,
    /// The part can be started.
    Nothing,
    /// The parts after it still use its previous instance and must be stopped.
    StopDependents,
    /// The part failed and must be stopped, after the parts that follow it.
    Recover,
}

impl Named {
    /// Prefixes an error with the name of the part.
    ///
    /// # Errors
    /// `outcome` is an error.
    pub fn tell(&self, outcome: Result<(), String>) -> Result<(), String> {
        outcome.map_err(|why| fault_line(&self.name, &why))
    }

    /// The status of the part, which is never "stopped" while a stop is unfinished.
    pub fn status(&self) -> PartState {
        let is_agent = self.part.is_agent();
        let mut before = self.journal.read();
        if is_agent && before == Some(Condition::Running) {
            // Recorded first, because a monitor that times out is killed together with this process.
            self.journal.replace(before, Condition::Failed);
            before = Some(Condition::Failed);
        }
        let state = self.part.status();
        let after = match (before, &state) {
            (Some(Condition::Stopping), PartState::Stopped) => return PartState::Unclear(self.unfinished_stop()),
            (Some(Condition::Stopping), _) => Condition::Stopping,
            (_, PartState::Running | PartState::Degraded(_)) => Condition::Running,
            (None | Some(Condition::Stopped), PartState::Unclear(_)) => Condition::Doubtful,
            (Some(same), PartState::Unclear(_)) => same,
            (Some(same), PartState::Stopped) if is_agent => same,
            // A part that has exited by itself may have left something that only its stop removes.
            (Some(Condition::Running | Condition::Started), PartState::Stopped) => Condition::Started,
            (_, PartState::Stopped) => Condition::Stopped,
        };
        self.journal.replace(before, after);
        state
    }

    fn unfinished_stop(&self) -> String {
        let file = self.journal.path().map(|path| path.display().to_string()).unwrap_or_default();
        format!("looks stopped, but its last stop did not succeed; if you are sure that nothing is left, remove {file}")
    }

    /// Decides what precedes a start. An agent's probe may take `within`.
    pub(crate) fn preparation(&self, has_dependents: bool, within: Duration) -> Preparation {
        let before = self.journal.read();
        let carries_others = has_dependents && self.part.has_dependents();
        if before == Some(Condition::Stopping) {
            return Preparation::Recover;
        }
        if !self.part.is_agent() {
            let is_gone = carries_others && !self.part.status().is_up();
            return if is_gone { Preparation::StopDependents } else { Preparation::Nothing };
        }
        if matches!(before, Some(Condition::Failed | Condition::Doubtful | Condition::Started)) {
            return Preparation::Recover;
        }
        // The parts before it have just been started, so the agent may see more than at the last status.
        match self.part.probe(within) {
            PartState::Running | PartState::Degraded(_) => Preparation::Skip,
            PartState::Unclear(_) => Preparation::Recover,
            PartState::Stopped if before == Some(Condition::Running) => Preparation::Recover,
            PartState::Stopped if carries_others => Preparation::StopDependents,
            PartState::Stopped => Preparation::Nothing,
        }
    }

    pub(crate) fn start(&self) -> Result<(), String> {
        if self.journal.read() != Some(Condition::Running) {
            self.journal.write(Condition::Started);
        }
        self.tell(if self.is_optional { self.part.begin_start() } else { self.part.start() })?;
        // An agent counts as running only when its monitor has succeeded.
        if !self.part.is_agent() {
            self.journal.write(Condition::Running);
        }
        Ok(())
    }

    /// Stops or kills the part with `end`, and records whether that succeeded.
    pub fn end(&self, end: impl FnOnce(&dyn Part) -> Result<(), String>) -> Result<(), String> {
        let before = self.journal.read();
        let never_ran = matches!(before, None | Some(Condition::Stopped | Condition::Doubtful | Condition::Started));
        if before != Some(Condition::Stopped) {
            self.journal.write(Condition::Stopping);
        }
        let (why, after) = match (end(&*self.part), self.part.refusal()) {
            // An agent that cannot find its programs has not stopped a service that was running.
            (Ok(()), Some(why)) if !never_ran => (Some(why), Condition::Stopping),
            (Ok(()), _) => (None, Condition::Stopped),
            (Err(why), refusal) => (Some(why), self.after_failed_stop(before, never_ran && refusal.is_some())),
        };
        self.journal.write(after);
        self.tell(why.filter(|_| after != Condition::Stopped).map_or(Ok(()), Err))
    }

    /// The condition after a stop that reported an error. Many scripts and agents do that when there is nothing to
    /// stop, above all without their disk. `is_refused`: an agent that never ran did not even try.
    fn after_failed_stop(&self, before: Option<Condition>, is_refused: bool) -> Condition {
        let has_finished = !self.part.stop_was_interrupted();
        let may_be_excused = match before {
            Some(Condition::Stopped) => true,
            Some(Condition::Doubtful) => has_finished,
            Some(Condition::Started) if !self.part.is_agent() => has_finished,
            _ => is_refused,
        };
        if !may_be_excused {
            return Condition::Stopping;
        }
        match (self.part.status(), before) {
            (PartState::Stopped, _) => Condition::Stopped,
            // There is still no sign that the part has run here, so a later status may decide.
            (PartState::Unclear(_), Some(Condition::Stopped | Condition::Doubtful)) => Condition::Doubtful,
            _ => Condition::Stopping,
        }
    }
}
