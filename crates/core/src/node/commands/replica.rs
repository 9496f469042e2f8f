//! Passes the commands about replicated data to their resource.

use alloc::format;

use crate::node::{ConnId, Daemon, DaemonStep};
use crate::replication::ReplicaCommand;
use crate::wire::reply::PauseReply;

impl Daemon {
    pub(super) fn on_replica_command(
        &mut self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        client: &impl alloc::string::ToString,
        name: &str,
        command: ReplicaCommand,
    ) {
        let Some((at, _)) = self.find(name) else {
            let entries = [Err(format!("there is no resource {name} on this node"))].into();
            return step.reply(conn, PauseReply { entries }.encode());
        };
        match command {
            // A script may repeat this at every heartbeat. Each change of the set has its own event.
            ReplicaCommand::InSync(_) => {}
            // These change nothing.
            ReplicaCommand::PreviewRecovery => {}
            ReplicaCommand::Discard(ref order) if order.listed.is_empty() => {}
            ReplicaCommand::Discard(_) => step.log_command(Some(name), "replica discard", client),
            ReplicaCommand::Restart => step.log_command(Some(name), "replica restart", client),
            ReplicaCommand::Rebuild => step.log_command(Some(name), "replica rebuild", client),
            ReplicaCommand::Init(_) => step.log_command(Some(name), "replica init", client),
            ReplicaCommand::Recover => step.log_command(Some(name), "replica recover", client),
            ReplicaCommand::RecoverReplacing => step.log_command(Some(name), "replica recover --replace", client),
            ReplicaCommand::YieldFiles => step.log_command(Some(name), "setup --set-aside", client),
            ReplicaCommand::Confirm => step.log_command(Some(name), "replica confirm", client),
        }
        self.with_resource(step, at, |supervisor, cx| supervisor.on_replica_command(cx, conn, command));
    }
}
