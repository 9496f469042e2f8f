//! Starts a stack, and the containers that have failed in a running one.
//!
//! Compose is never left to wait for a `depends_on`. Each container is started when it is due, by this hook or a later one.

use std::time::Duration;

use hastmon_config as config;
use hastmon_part::Part as _;
use hastmon_part::address::Address;
use hastmon_sys::program::{now, sleep};

use super::{QUERY_TIMEOUT, Stack, after, ids};
use crate::compose::judge::Judgement;
use crate::compose::launcher;
use crate::compose::model::Service;
use crate::compose::phases::Phase;
use crate::compose::record::Fact;
use crate::container::{Container, Health, State};
use crate::images::rehearsal;

/// The pause between two health checks during a start.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between the restarts of a container that exits while another one is still starting.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// For this long after a start, or for `start_timeout` if that is longer, a container may exit because another one is
/// not ready. That covers the crash recovery of a database. An engine would retry forever, but a container that cannot
/// work on this host looks the same, and the stack must then move.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(5 * 60);
/// The shorter time while all other containers pass their health checks, so that there is nothing left to wait for.
const READY_RETRY_TIME: Duration = Duration::from_secs(30);

/// Whether a container may still exit, if so much of [`RETRY_TIME`] is `left`. With `has_siblings`, it may be waiting
/// for another stack.
pub(super) fn may_retry(left: Duration, containers: &[Container], has_siblings: bool) -> bool {
    let is_ready = |it: &Container| it.state == State::Running(Health::Good) && !it.health_check.is_empty();
    let mut others = containers.iter().filter(|it| it.is_alive() && !it.is_retried);
    if !has_siblings && others.all(is_ready) { left + READY_RETRY_TIME > RETRY_TIME } else { !left.is_zero() }
}

impl Stack {
    /// Creates the containers that are missing. Returns the services that the stack has now.
    pub(super) fn prepare(&self) -> Result<Vec<Service>, String> {
        // A change of role can interrupt a stop, which the engine then continues.
        if self.record.has(Fact::Stopping) {
            self.stop(self.limit / 2)?;
        }
        let containers = self.observe(after(QUERY_TIMEOUT))?;
        let is_alive = containers.iter().any(Container::is_alive);
        if !is_alive && !self.record.has(Fact::Claimed) {
            self.forget_start()?;
        }
        self.record.write(Fact::Controlled, &true)?;
        self.record.write(Fact::Claimed, &true)?;
        rehearsal::interrupt(&self.resource);
        let services =
            if is_alive || self.record.has(Fact::Services) { self.services(&containers)? } else { Vec::new() };
        let held = self.held(&services, &containers);
        let found = self.judge(&services, &containers, &held);
        if (is_alive || found.is_starting) && found.missing.is_empty() {
            return Ok(services);
        }
        self.create(&containers, &held)?;
        self.record.read(Fact::Services).ok_or_else(|| "its record in /run is gone".to_owned())
    }

    pub(super) fn start_or_repair(&self) -> Result<(), String> {
        let services = match self.prepared.get() {
            Some(services) => services.clone(),
            None => self.prepare()?,
        };
        let containers = self.observe(after(QUERY_TIMEOUT))?;
        let found = self.judge(&services, &containers, &self.held(&services, &containers));
        // The next status reports a failure.
        let _ = self.restart(&found.minor, &containers);
        if found.failed.is_empty() && found.due.is_empty() {
            return Ok(());
        }
        self.restart(&found.failed, &containers)?;
        self.complete(&services)
    }

    /// An engine that hangs in this call may carry it out after the caller was killed.
    fn while_starting<T>(&self, start: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        self.record.write(Fact::MayStart, &true)?;
        let result = start();
        self.note_own_action();
        if launcher::process(&self.record).is_some() { result } else { self.record.remove(Fact::MayStart).and(result) }
    }

    pub(super) fn set_phase(
        &self,
        phase: Phase,
        containers: &[Container],
        is_meant: impl Fn(&Container) -> bool,
    ) -> Result<(), String> {
        let mut phases = self.phases();
        phases.set(containers.iter().filter(|container| is_meant(container)), phase);
        self.record.write(Fact::Phases, &phases)
    }

    /// Restarts those containers that have run in this start. `others` has the whole stack.
    fn restart(&self, containers: &[&Container], others: &[Container]) -> Result<(), String> {
        let with = |is_meant: fn(State) -> bool| ids(containers.iter().copied().filter(|it| is_meant(it.state)));
        let (all, unhealthy) =
            (with(|state| state != State::Created), with(|it| it == State::Running(Health::Failing)));
        if !all.is_empty() {
            self.while_starting(|| self.engine.run(&["restart"], &all, None))?;
        }
        let retried = if self.may_retry(others) {
            with(|state| matches!(state, State::Exited(Some(1..) | None)))
        } else {
            Vec::new()
        };
        if unhealthy.is_empty() && retried.is_empty() {
            return Ok(());
        }
        let restarted = self.engine.containers(after(QUERY_TIMEOUT))?;
        self.set_phase(Phase::Retried(now()), &restarted, |container| retried.contains(&container.id))?;
        // Otherwise a fault of this host would count as a migration, and the resource would not move.
        self.set_phase(Phase::Established, &restarted, |container| unhealthy.contains(&container.id))
    }

    /// Starts containers that wait for no other.
    fn launch(&self, due: &[&Container], all: &[Container]) -> Result<(), String> {
        let model = self.model(all)?;
        // The engine cannot publish a port on an address that the host does not have yet.
        for part in &self.later {
            if let config::Part::Address { address, prefix, interface, label } = part.plain()
                && model.addresses().any(|(_, published)| published == *address)
            {
                Address::new(*address, *prefix, interface.clone()).with_label(label.clone()).start()?;
            }
        }
        self.set_phase(Phase::Launched, all, |container| due.iter().any(|it| it.id == container.id))?;
        if self.engine.is_podman() {
            // Podman knows the order itself, and podman-compose would try to create everything again.
            return self.while_starting(|| self.engine.run(&["start"], &ids(due.iter().copied()), None)).map(drop);
        }
        let mut command = self.compose_up(model, None);
        command.args(["--detach", "--no-recreate"]);
        if !model.services.iter().all(|service| due.iter().any(|container| container.service == service.name)) {
            command.arg("--no-deps").args(due.iter().map(|container| &container.service));
        }
        let failure = self.while_starting(|| launcher::run(&self.record, command, self.deadline))?;
        failure.map_or(Ok(()), |errors| Err(self.engine.failure(&errors, &model.values())))
    }

    /// Starts each container when it is due, and returns once the required ones have passed their health checks, or one
    /// has failed. A stack that is still starting at the deadline is left to the status checks.
    fn complete(&self, services: &[Service]) -> Result<(), String> {
        let (mut launched, mut errors) = (Vec::new(), String::new());
        let mut restart_at = now() + RESTART_INTERVAL;
        loop {
            let mut containers = self.observe(after(QUERY_TIMEOUT))?;
            self.test_health(&mut containers, self.deadline.min(now() + QUERY_TIMEOUT));
            let found = self.judge(services, &containers, &self.held(services, &containers));
            let due: Vec<&Container> = found.due.iter().copied().filter(|it| !launched.contains(&it.id)).collect();
            if !due.is_empty() {
                launched.extend(ids(due.iter().copied()));
                // The container that has not started may be optional.
                errors.extend(self.launch(&due, &containers).err().map(|why| format!("; {why}")));
                continue;
            }
            if found.is_hopeless() || self.is_ready(&found, &containers) || now() >= self.deadline {
                let engine = self.engine.name();
                return match found.failure(engine) {
                    None if found.any_is_alive || found.is_starting => Ok(()),
                    None => Err(format!("all its containers have exited: {engine} compose logs{errors}")),
                    Some(why) => Err(why + &errors),
                };
            }
            if found.is_starting && now() >= restart_at {
                // The container that is starting may need these. The next round sees a failure.
                let _ = self.restart(&found.minor, &containers);
                restart_at = now() + RESTART_INTERVAL;
            }
            sleep(HEALTH_INTERVAL);
        }
    }

    /// Runs the health checks of the containers that are starting, because an engine runs its first one late.
    pub(super) fn test_health(&self, containers: &mut [Container], until: Duration) {
        let is_due = |it: &&mut Container| it.state == State::Running(Health::Starting) && !it.health_check.is_empty();
        for container in containers.iter_mut().filter(is_due) {
            if now() < until && self.engine.run(&["exec", &container.id], &container.health_check, Some(until)).is_ok()
            {
                (container.state, container.is_retried) = (State::Running(Health::Good), false);
                // Without the record, the check is repeated.
                let _ = self.set_phase(Phase::Passed, std::slice::from_ref(container), |_| true);
            }
        }
    }

    /// Whether the later parts may start.
    fn is_ready(&self, found: &Judgement<'_>, containers: &[Container]) -> bool {
        let line = &self.engine.0;
        let is_ready = |container: &Container| match container.state {
            State::Created => !found.is_starting,
            State::Exited(Some(1..) | None) if found.minor.iter().any(|it| it.id == container.id) => !found.is_starting,
            State::Running(Health::Starting) => line.keeps_unhealthy && !container.is_retried,
            _ => true,
        };
        let mut required = containers.iter().filter(|it| !it.is_one_off && !line.optional.contains(&it.service));
        found.failed.is_empty() && required.all(is_ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_is_not_retried_for_long_beside_healthy_ones() {
        let retries = |seconds, health, check: &[&str]| {
            let health_check = check.iter().map(|word| (*word).to_owned()).collect();
            let db = Container { state: State::Running(health), health_check, ..Container::default() };
            let web = Container { state: State::Exited(Some(1)), ..Container::default() };
            may_retry(RETRY_TIME.saturating_sub(Duration::from_secs(seconds)), &[db, web], false)
        };
        assert_eq!([20, 40].map(|seconds| retries(seconds, Health::Good, &["true"])), [true, false]);
        assert!(retries(290, Health::Starting, &["true"]) && retries(290, Health::Good, &[]));
        assert!(!retries(300, Health::Good, &[]));
    }
}
