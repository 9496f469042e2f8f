//! An operator who reads `hastmonctl explain` on any node, and runs the first command that it names, or sometimes
//! another. After a choice, the first command must not change sides. A takeover passes
//! the checks of the real command, and may lose only the writes of the nodes that its question names.

use hastmon_cluster::takeover;
use hastmon_core::replication::ReplicaCommand;
use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;

use super::{LONG, Site};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;

/// Each of three copies may need a decision, after a first command has started the service.
const MAX_COMMANDS: usize = 5;
/// The share of decisions in which the operator picks any of the commands.
const OWN_CHOICE_PERCENT: u64 = 30;
const TAKEOVER: &str = "hastmonctl takeover";
const REBUILD: &str = "hastmonctl replica rebuild";

impl Site {
    /// Follows the advice until clients can write and `is_done` holds.
    pub(super) fn follow_advice(&mut self, goal: &str, is_done: fn(&Self) -> bool) -> Result<(), String> {
        let mut has_chosen = false;
        for _ in 0..MAX_COMMANDS {
            if self.await_service(is_done) {
                return Ok(());
            }
            let hosts: Vec<HostId> = self.voters.iter().copied().filter(|host| self.is_up(*host)).collect();
            let host = self.rng.pick(&hosts);
            let text = self.world.explain(host).unwrap_or_default();
            let mut commands = self.commands_in(&text, &hosts);
            commands.sort_by_key(|command| self.place_in(&text, command));
            if has_chosen && self.primary().is_some() && matches!(commands.first(), Some(Fault::Force(_))) {
                return Err(format!("the advice on {host:?} changes sides again:\n{text}"));
            }
            if commands.is_empty() {
                return Err(format!("not reached: {goal}, and explain on {host:?} names no command:\n{text}"));
            }
            self.world.kernel.log(host, "explain", || text);
            let is_own_choice = !has_chosen && self.rng.percent(OWN_CHOICE_PERCENT);
            let command = if is_own_choice { self.rng.pick(&commands) } else { commands.remove(0) };
            if let Fault::Force(host) = command {
                self.ask_about_takeover(host)?;
                has_chosen |= self.primary().is_some();
            }
            self.obey(command);
        }
        if self.await_service(is_done) { Ok(()) } else { Err(format!("not reached by following the advice: {goal}")) }
    }

    /// Fails if `hastmonctl takeover` would refuse the advice, or would not name a node whose writes are lost.
    fn ask_about_takeover(&mut self, host: HostId) -> Result<(), String> {
        let detail = self.world.status(host).ok_or("the advised node has no daemon")?;
        let plan = takeover::plan("web", &detail).map_err(|why| format!("the advised takeover is refused: {why}"))?;
        self.world.kernel.log(host, "takeover", || plan.describe(&detail).join(" "));
        for other in self.data_hosts() {
            let name = &self.world.kernel.host(other).name;
            let is_named = plan.missing.contains(name) || plan.outvoted.contains(name);
            if !is_named && self.world.kernel.has_writes_missing_on(other, host) {
                return Err(format!("the question on {host:?} does not name the writes of {other:?}"));
            }
        }
        Ok(())
    }

    pub(super) fn obey(&mut self, command: Fault) {
        self.world.count("advised commands");
        let primary = self.primary();
        self.world.apply(command.clone());
        if matches!(command, Fault::Force(_)) {
            self.world.kernel.database.may_lose_writes = true;
            // The command says that a running primary is stopped first.
            self.world.try_until(LONG, |world| primary.is_none_or(|primary| !world.runs_on(primary)));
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

    /// Where a text names a command.
    fn place_in(&self, text: &str, command: &Fault) -> Option<usize> {
        let (host, words) = match command {
            Fault::Force(host) => (host, TAKEOVER),
            Fault::Replica(host, _) => (host, REBUILD),
            _ => return None,
        };
        text.find(&format!("run on {}: {words}", self.world.kernel.host(*host).name))
    }

    pub(super) fn commands_in(&self, text: &str, hosts: &[HostId]) -> Vec<Fault> {
        let best = self.world.most_advanced_copy(hosts);
        let mut commands = Vec::new();
        for &host in hosts.iter().filter(|host| self.world.data(**host).is_some()) {
            let here = format!("run on {}: ", self.world.kernel.host(host).name);
            let is_named = |place: &str, command| text.contains(&format!("{place}{command}"));
            if is_named(&here, TAKEOVER) {
                commands.push(Fault::Force(host));
            }
            if is_named(&here, REBUILD) || (best != Some(host) && is_named("UNWANTED data, run: ", REBUILD)) {
                commands.push(Fault::Replica(host, ReplicaCommand::Rebuild));
            }
        }
        if commands.is_empty() && text.contains("hastmonctl start web") {
            commands.push(Fault::Operate(hosts[0], Operation::Lift(Scope::Everywhere)));
        }
        commands
    }
}
