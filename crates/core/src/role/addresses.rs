//! Adds and removes addresses and other parts of a running resource, and leaves the rest alone.
//!
//! During the change the worker has both the old and the new parts. A `stop` therefore removes all of
//! them, even after the worker or the daemon was killed. If the change fails, the supervisor restarts the resource.

use alloc::boxed::Box;

use super::RoleMachine;
use crate::config::{AddressChange, Resource};
use crate::hooks::started_by::StartedBy;
use crate::hooks::{FinishedHook, Hook};
use crate::types::State;
use crate::worker::protocol::WorkerCommand;

/// A change of addresses that is not complete.
#[derive(Debug)]
pub(super) struct PendingAddresses {
    /// The latest configuration. Everything but its parts and their time limits is already in effect.
    wanted: Box<Resource>,
    stage: Stage,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// The worker is still running a hook.
    Waiting,
    /// The worker is changing to these parts. Another reload may have replaced `wanted` since.
    Running(StartedBy),
    Failed,
}

impl RoleMachine {
    /// Applies a new configuration. Its `exec` may differ only for a running primary, and only by an [`AddressChange`].
    pub fn reconfigure(&mut self, wanted: Box<Resource>) {
        let stage = self.addresses.take().map_or(Stage::Waiting, |pending| pending.stage);
        if stage == Stage::Waiting && wanted.exec == self.base.resource.exec {
            return self.set_resource(wanted);
        }
        self.set_resource(Box::new(StartedBy::of(&self.base.resource).settings(&wanted).into_owned()));
        self.addresses = Some(Box::new(PendingAddresses { wanted, stage }));
    }

    /// Whether only a restart can put the configured addresses into effect.
    pub(crate) fn has_failed_address_change(&self) -> bool {
        self.base.shutdown.is_none() && self.addresses.as_ref().is_some_and(|pending| pending.stage == Stage::Failed)
    }

    /// Begins a waiting change once the worker is free.
    pub(super) fn check_addresses(&mut self) {
        if self.base.shutdown.is_some() {
            return;
        }
        let Some(pending) = &mut self.addresses else { return };
        // During the change the parts are in no order that could be compared.
        if matches!(pending.stage, Stage::Running(_)) && self.base.state == State::Run {
            return;
        }
        let may_start = self.quorum.is_none() || self.base.worker.may_start(self.now);
        match AddressChange::between(&self.base.resource.exec, &pending.wanted.exec) {
            Some(change) if self.base.state == State::Run => {
                if pending.stage == Stage::Waiting && may_start && !self.base.is_busy() {
                    pending.stage = Stage::Running(StartedBy::of(&pending.wanted));
                    self.base.resource.exec = change.covering(&self.base.resource.exec);
                    self.send_config();
                    self.base.worker.send(WorkerCommand::ChangeAddresses(Box::new(change)));
                }
            }
            _ => pending.stage = Stage::Failed,
        }
    }

    /// Handles the end of the hook that changes the addresses. Returns `false` for any other hook.
    pub(super) fn on_addresses_changed(&mut self, finished: &FinishedHook) -> bool {
        if finished.hook != Hook::Start {
            return false;
        }
        let Some(pending) = &mut self.addresses else { return false };
        if pending.stage == Stage::Waiting {
            // This was the restart of a part.
            return false;
        }
        let Stage::Running(reached) = core::mem::replace(&mut pending.stage, Stage::Failed) else { return false };
        if finished.outcome.is_success() && self.base.shutdown.is_none() && self.base.state == State::Run {
            let resource = Box::new(reached.settings(&pending.wanted).into_owned());
            pending.stage = Stage::Waiting;
            self.addresses.take_if(|pending| pending.wanted.exec == reached.exec);
            self.set_resource(resource);
            self.base.run_hook(Hook::Status, "the parts have changed");
        }
        true
    }
}
