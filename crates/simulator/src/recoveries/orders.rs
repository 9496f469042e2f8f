//! Sequences in which orders meet that have not seen each other. The last one must hold, and one that has failed must
//! have no effect.

use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;

use super::{LONG, Site};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;

const STOP: Operation = Operation::Restrict(Scope::Everywhere);

impl Site {
    fn others(&self, host: HostId) -> Vec<HostId> {
        self.voters.iter().copied().filter(|other| *other != host).collect()
    }

    /// Only `host` has power, and the operator gets it to serve.
    fn serve_alone(&mut self, host: HostId) -> Result<(), String> {
        self.apply_to(&self.others(host), Fault::PowerLoss);
        self.world.apply(Fault::Boot(host));
        self.follow_advice("the last host serves", |_| true)?;
        self.wait();
        Ok(())
    }

    /// Switches the other hosts on, which must not interrupt the service.
    fn return_beside(&mut self, host: HostId) -> Result<(), String> {
        let since = self.world.now();
        self.boot_all();
        self.world.run_for(LONG);
        if self.world.runs_on(host) && self.world.has_run_for(self.world.now() - since) {
            return Ok(());
        }
        Err(format!("a returning host has displaced {host:?}"))
    }

    /// Whether one host can serve, and keeps the resource when the others are back.
    fn may_serve_alone(&self) -> bool {
        let is_strict = self.cluster.replication == Some(hastmon_core::config::ReplicationMode::Strict);
        !is_strict && self.cluster.nodes[0].role != hastmon_core::types::Role::Primary
    }

    /// Two hosts take over in turn, each while all others are off.
    pub(super) fn take_over_in_turn(&mut self) -> Result<(), String> {
        let hosts = self.shuffled(&self.data_hosts());
        let (first, second) = (hosts[0], hosts[1]);
        if !self.may_serve_alone() {
            return Ok(());
        }
        self.serve_alone(first)?;
        if self.rng.percent(30) {
            // The first host raises its epoch further.
            self.world.apply(Fault::PowerLoss(first));
            self.world.apply(Fault::Boot(first));
            self.world.run_for(self.cluster.heartbeat / 2);
            self.obey(Fault::Force(first));
            self.world.run_for(LONG);
        }
        self.serve_alone(second)?;
        if self.rng.percent(60) {
            return self.return_beside(second);
        }
        self.world.apply(Fault::PowerLoss(second));
        if self.rng.percent(30) {
            self.world.apply(Fault::LoseRecords(second));
        }
        self.apply_to(&self.voters.clone(), Fault::Boot);
        Ok(())
    }

    /// The operator stops, drains or pauses on a cut-off primary, switches it off, and takes over elsewhere.
    pub(super) fn restrict_before_takeover(&mut self) -> Result<(), String> {
        let (Some(primary), standby) = (self.primary(), self.some_standby()) else { return Ok(()) };
        if !self.may_serve_alone() {
            return Ok(());
        }
        self.others(primary).into_iter().for_each(|other| self.world.separate(primary, other));
        self.wait();
        self.world.apply(Fault::Operate(primary, STOP));
        self.wait();
        let drain = Operation::Restrict(Scope::Node(self.world.kernel.host(standby).name.clone()));
        self.world.apply(Fault::Operate(primary, drain));
        self.world.run_for(self.cluster.heartbeat * 2);
        self.world.apply(Fault::PowerLoss(primary));
        self.others(primary).into_iter().for_each(|other| self.connect(primary, other));
        self.follow_advice("the remaining hosts serve", |_| true)?;
        self.primary().map_or(Ok(()), |host| self.return_beside(host))
    }

    /// The cluster is switched off as the manual says, and only one host returns at first.
    pub(super) fn stop_and_lose_hosts(&mut self) -> Result<(), String> {
        let last = self.rng.pick(&self.data_hosts());
        if !self.may_serve_alone() {
            return Ok(());
        }
        self.world.apply(Fault::Operate(self.rng.pick(&self.voters), STOP));
        self.world.run_for(LONG / 4);
        self.apply_to(&self.voters.clone(), Fault::PowerLoss);
        self.serve_alone(last)?;
        self.return_beside(last)
    }

    /// A standby gets a `stop` just after it was cut off.
    pub(super) fn stop_on_cut_off_standby(&mut self) -> Result<(), String> {
        let standby = self.some_standby();
        self.others(standby).into_iter().for_each(|other| self.world.separate(standby, other));
        self.world.run_for(self.rng.between((self.cluster.heartbeat / 10, self.cluster.heartbeat * 3)));
        self.world.apply(Fault::Operate(standby, STOP));
        self.world.run_for(LONG);
        self.others(standby).into_iter().for_each(|other| self.connect(standby, other));
        self.world.run_for(LONG);
        let is_stopped = self.world.status(standby).is_some_and(|detail| detail.restrictions.stop().is_some());
        if is_stopped { Err("a stop that has failed takes effect later".into()) } else { Ok(()) }
    }
}
