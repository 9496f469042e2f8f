//! One part of a resource, with the rules that span several calls:
//!
//! - After a failed or unfinished stop, the part counts as stopped only when a stop succeeds. Its status may check less
//!   than its stop does.
//! - An OCF agent that failed is stopped before it is started again, as in Pacemaker. Its `start` may assume that
//!   nothing runs.

use std::time::Duration;

use crate::journal::{Condition, Journal};
use crate::{Part, PartState};

/// A part, and its line in the configuration.
pub struct Named {
    /// The line, without secrets.
    pub name: String,
    /// The part itself.
    pub part: Box<dyn Part>,
    /// What earlier calls found out about it.
    pub journal: Journal,
}

/// What must happen before a part is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// It works and needs no start.
    Skip,
    /// It can be started.
    Nothing,
    /// The parts after it still use its previous instance and must be stopped.
    StopDependents,
    /// It failed: it must be stopped, after the parts that follow it.
    Recover,
}

impl Named {
    /// Prefixes an error with the name of the part.
    ///
    /// # Errors
    /// `outcome` is an error.
    pub fn tell(&self, outcome: Result<(), String>) -> Result<(), String> {
        outcome.map_err(|why| format!("{}: {why}", self.name))
    }

    /// The status of the part, which is never "stopped" while a stop is unfinished.
    pub(crate) fn status(&self) -> PartState {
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
        if matches!(before, Some(Condition::Failed | Condition::Doubtful)) {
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
            self.journal.write(Condition::Doubtful);
        }
        self.tell(self.part.start())
    }

    /// Stops or kills the part with `end`, and records whether that succeeded.
    pub(crate) fn end(&self, end: impl FnOnce(&dyn Part) -> Result<(), String>) -> Result<(), String> {
        let before = self.journal.read();
        let was_stopped = before == Some(Condition::Stopped);
        let never_ran = was_stopped || matches!(before, None | Some(Condition::Doubtful));
        if !was_stopped {
            self.journal.write(Condition::Stopping);
        }
        let outcome = match (end(&*self.part), self.part.refusal()) {
            // An agent that cannot find its programs has not stopped a service that was running.
            (Ok(()), Some(why)) if !never_ran => Err(why),
            // Nothing was there to stop. Many scripts and agents report an error then, above all without their disk.
            (Err(_), refusal)
                if (was_stopped || (never_ran && refusal.is_some())) && self.part.status() == PartState::Stopped =>
            {
                Ok(())
            }
            (outcome, _) => outcome,
        };
        self.journal.write(if outcome.is_ok() { Condition::Stopped } else { Condition::Stopping });
        self.tell(outcome)
    }
}
