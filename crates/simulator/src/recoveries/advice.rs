//! An operator who reads `hastmonctl explain` on any node, and runs one of the commands that it names for the data.

use hastmon_core::replication::ReplicaCommand;

use super::{LONG, Site};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;

/// Each of three copies may need a decision, after a first command has started the service.
const MAX_COMMANDS: usize = 5;
const FORCE: &str = "hastmonctl role --force primary";
const REBUILD: &str = "hastmonctl replica rebuild";

impl Site {
    /// Follows the advice until clients can write and `is_done` holds.
    pub(super) fn follow_advice(&mut self, goal: &str, is_done: fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..MAX_COMMANDS {
            if self.await_service(is_done) {
                return Ok(());
            }
            let hosts: Vec<HostId> = self.voters.iter().copied().filter(|host| self.is_up(*host)).collect();
            let host = self.rng.pick(&hosts);
            let text = self.world.explain(host).unwrap_or_default();
            let commands = self.commands_in(&text, &hosts);
            if commands.is_empty() {
                return Err(format!("not reached: {goal}, and explain on {host:?} names no command:\n{text}"));
            }
            self.world.kernel.log(host, "explain", || text);
            let command = self.rng.pick(&commands);
            self.obey(command);
        }
        if self.await_service(is_done) { Ok(()) } else { Err(format!("not reached by following the advice: {goal}")) }
    }

    pub(super) fn obey(&mut self, command: Fault) {
        self.world.count("advised commands");
        let primary = self.primary();
        self.world.apply(command.clone());
        if let Fault::Force(host) = command {
            self.world.kernel.database.may_lose_writes = true;
            // The command says that a running primary is stopped first, and that its writes are lost.
            self.world.try_until(LONG, |world| primary.is_none_or(|primary| !world.runs_on(primary)));
            self.world.kernel.accept_missing_writes(host);
        }
    }

    fn await_service(&mut self, is_done: fn(&Self) -> bool) -> bool {
        let (until, beat) = (self.world.now() + LONG, self.cluster.heartbeat);
        while self.world.now() < until {
            let since = self.world.now();
            self.world.run_for(beat * 2);
            if self.world.kernel.database.last_write > since && self.world.has_run_for(beat * 8) && is_done(self) {
                return true;
            }
        }
        false
    }

    pub(super) fn commands_in(&self, text: &str, hosts: &[HostId]) -> Vec<Fault> {
        let best = self.world.most_advanced_copy(hosts);
        let mut commands = Vec::new();
        for &host in hosts.iter().filter(|host| self.world.data(**host).is_some()) {
            let here = format!("run on {}: ", self.world.kernel.host(host).name);
            let is_named = |place: &str, command| text.contains(&format!("{place}{command}"));
            if is_named(&here, FORCE) || (best == Some(host) && is_named("with the best data: ", FORCE)) {
                commands.push(Fault::Force(host));
            }
            if is_named(&here, REBUILD) || (best != Some(host) && is_named("UNWANTED data, run: ", REBUILD)) {
                commands.push(Fault::Replica(host, ReplicaCommand::Rebuild));
            }
        }
        commands
    }
}
