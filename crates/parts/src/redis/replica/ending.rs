//! Ends a server that hangs, is suspended or is to stop. Its data is in memory, so each case needs the gate's approval.

use std::time::Duration;

use hastmon_replica::{Act, Approval, CopyState, Evidence, Facts, Goal, Refusal, Report, authorize};
use rustix::process::{Pid, Signal};

use super::RedisReplica;
use crate::program::now;
use crate::redis::client::{Client, Error, Info};
use crate::redis::instance::{HUNG_AFTER, PROMOTED, SUSPENDED};
use crate::redis::keep::{Keeper, Save};

/// The interval for repeating SIGTERM. The server ignores the signal if it cannot save.
const TERMINATE_AGAIN_AFTER: Duration = Duration::from_secs(5);

impl RedisReplica {
    /// Whether another copy has the data. A replica stays in the set without a link, until it lacks `max_lag`.
    pub(super) fn has_spare(&self, goal: &Goal) -> bool {
        let has_other_primary = matches!(goal, Goal::Follow { .. } | Goal::Stop);
        self.evidence.has_spare && (has_other_primary || !self.was_alone)
    }

    fn may_end(&self, goal: &Goal, is_saved: bool) -> Result<Approval, Refusal> {
        let (origin, is_ordered) = (self.last.ancestry.origin, self.is_ordered(goal));
        let facts = Facts { is_empty: is_saved, origin, is_ordered, ..Facts::default() };
        authorize(Act::EndServer, &facts, &Evidence { has_spare: self.has_spare(goal), ..self.evidence.clone() })
    }

    fn kill(&mut self, approval: Approval, state: CopyState, why: &str) -> Report {
        self.instance.end(Signal::KILL, approval);
        self.approved = Some(approval);
        self.last_with(state, format!("{why}, and is killed"))
    }

    fn terminate(&mut self, approval: Approval) -> Report {
        if self.evidence.confirmed == Some(Act::EndServer) {
            return self.kill(approval, CopyState::Preparing, "the server has not saved");
        }
        if self.terminated.is_none_or(|at| now() - at >= TERMINATE_AGAIN_AFTER) {
            (self.terminated, self.approved) = (Some(now()), Some(approval));
            self.instance.end(Signal::TERM, approval);
        }
        self.last_with(CopyState::Preparing, "waiting for the server to save and exit")
    }

    /// Stops a read-only server. Unless a primary has its data, it saves first, even without persistence.
    pub(super) fn stop(&mut self, keeper: &mut Keeper, client: &mut Client, info: &Info) -> Result<Report, String> {
        if let Ok(approval) = self.may_end(&Goal::Stop, info.keys() == 0 || info.is_loading()) {
            return Ok(self.terminate(approval));
        }
        let save = if self.detach(client, info)? { Save::Running } else { keeper.save(client, info)? };
        let is_saved = save == Save::Done || (save == Save::Disabled && keeper.storage.saves_at_exit);
        Ok(match self.may_end(&Goal::Stop, is_saved) {
            Ok(approval) => self.terminate(approval),
            Err(_) if save == Save::Running && !self.was_refused => {
                self.last_with(CopyState::Preparing, "saving the data before the server stops")
            }
            Err(refusal) => self.refuse(self.last.state, "saving has failed (see the server's log)", refusal),
        })
    }

    /// A suspended server still has its data, and `start` resumes it. It is killed only once another node has taken over.
    pub(super) fn step_suspended(&mut self, goal: &Goal) -> Result<Report, String> {
        let what = "the server did not become read-only in time and was suspended";
        let state = if self.last.position.is_some() { CopyState::Standby } else { CopyState::Failed };
        let _lock = self.instance.lock()?;
        if !self.instance.has(SUSPENDED) {
            return Ok(self.last.clone());
        }
        // Somebody may have sent SIGCONT.
        self.instance.server.suspend();
        (self.client, self.answered_at) = (None, now());
        let is_wanted = state == CopyState::Standby && !matches!(goal, Goal::Follow { .. } | Goal::Stop);
        if is_wanted || *goal == Goal::Observe {
            return Ok(self.last_with(state, format!("{what}; it continues if this node becomes primary again")));
        }
        Ok(match self.may_end(goal, false) {
            Ok(approval) => self.kill(approval, CopyState::Preparing, what),
            Err(refusal) => self.refuse(state, what, refusal),
        })
    }

    /// A slow command cannot be told from a hang. A primary is given up only if a replica can take its place.
    pub(super) fn unanswered(&mut self, goal: &Goal, error: &Error, main: Pid) -> Result<Report, String> {
        let (is_promoted, what) = (self.instance.has(PROMOTED), format!("{error} (process {main})"));
        let is_hung = now() - self.answered_at >= HUNG_AFTER && !error.is_locked_out();
        let is_primary = is_promoted && self.last.copy.is_some();
        let state = if is_primary { self.last.state } else { CopyState::Preparing };
        let is_stop = *goal == Goal::Stop && !is_promoted;
        let is_due = is_hung && is_promoted && matches!(goal, Goal::Lead { .. });
        // A server that has not answered since its launch has taken no writes.
        let is_new = self.child.is_some() && self.last.copy.is_none();
        match self.may_end(goal, is_stop && (is_new || self.terminated.is_some())) {
            Ok(approval) if is_stop => Ok(self.terminate(approval)),
            Ok(approval) if is_due => Ok(self.kill(approval, CopyState::Failed, &what)),
            Err(refusal) if is_due || (is_stop && is_hung) => Ok(self.refuse(state, &what, refusal)),
            _ if is_hung && (!is_promoted || (!is_primary && self.has_spare(goal))) => Err(what),
            _ => match (&self.launch_error, error) {
                (Some(why), _) => Err(why.clone()),
                (None, Error::Io(_)) if !is_promoted => Ok(self.last_with(state, "waiting for the server")),
                (None, _) => Ok(self.last_with(state, error.to_string())),
            },
        }
    }
}
