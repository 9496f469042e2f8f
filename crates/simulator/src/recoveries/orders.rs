//! Sequences in which orders meet that have not seen each other. The last one must hold, and one that has failed must
//! have no effect.

use hastmon_core::config::ReplicationMode;
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::operation::Operation;

use super::{LONG, Site};
use crate::kernel::faults::{Fault, StoreFault};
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
        let is_strict = self.cluster.replication == Some(ReplicationMode::Strict);
        !is_strict && self.cluster.nodes[0].role != Role::Primary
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

    fn set_idle(&mut self, is_idle: bool) {
        self.world.apply(Fault::Store(self.data_hosts()[0], StoreFault::Idle(is_idle)));
    }

    /// A stale standby takes over, and no client writes there. The takeover is withdrawn, its server crashes, or hosts
    /// reboot. The old primary's writes must be served again without a command.
    pub(super) fn take_over_without_clients(&mut self) -> Result<(), String> {
        let (Some(old), new) = (self.primary(), self.some_standby()) else { return Ok(()) };
        if !self.may_serve_alone() || self.data_hosts().len() > 2 {
            return Ok(());
        }
        self.world.apply(Fault::PowerLoss(new));
        self.world.run_for(LONG);
        self.set_idle(true);
        self.apply_to(&self.others(new), Fault::PowerLoss);
        self.world.apply(Fault::Boot(new));
        self.world.run_for(LONG / 2);
        self.obey(Fault::Force(new));
        self.world.try_until(LONG, |world| world.runs_on(new)).ok_or("the takeover fails")?;
        self.wait();
        let written = self.world.data(old).ok_or("the old primary has no data")?.log.tip();
        let mishap = [Fault::SetRole(new, Role::Init), Fault::PowerLoss(new), Fault::Store(new, StoreFault::Crash)];
        let mishap = self.rng.pick(&mishap);
        let is_withdrawn = matches!(mishap, Fault::SetRole(..));
        self.world.apply(mishap);
        self.wait();
        self.boot_all();
        if is_withdrawn {
            // Both copies are heard before the start, so clients cannot reach the wrong one.
            self.world.run_for(self.cluster.heartbeat * 4);
            self.set_idle(false);
            self.world.apply(Fault::SetRole(new, Role::Secondary));
        }
        let voters = self.voters.clone();
        let has_writes = |world: &crate::world::World| world.data(new).is_some_and(|data| data.log.has(written));
        let result = self.world.try_until(LONG * 2, |world| world.is_in_sync(&voters) && has_writes(world));
        self.set_idle(false);
        self.world.count("takeovers without clients");
        result.map(drop).ok_or_else(|| format!("the unused copy on {new:?} outranks that on {old:?}"))
    }

    /// All hosts fail moments after an image of a standby was taken. That standby is restored, and starts first. The
    /// floor on the primary's disk is older than the image.
    pub(super) fn restore_the_standby(&mut self) -> Result<(), String> {
        let (Some(old), new) = (self.primary(), self.some_standby()) else { return Ok(()) };
        if self.cluster.replication == Some(ReplicationMode::Async) || self.data_hosts().len() > 2 {
            return Ok(());
        }
        let image = self.take_image(new);
        self.world.await_write(LONG).ok_or("no write is acknowledged")?;
        self.apply_to(&self.voters.clone(), Fault::PowerLoss);
        self.install(new, image);
        // No allowance for the age of the floor.
        self.world.kernel.database.ledger.iter_mut().for_each(|ledger| ledger.has_restored_image = false);
        self.apply_to(&self.others(old), Fault::Boot);
        self.world.run_for(LONG / 2);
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
