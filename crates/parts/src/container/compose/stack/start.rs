//! Starts a stack, and the containers that have failed in a running one.
//!
//! Compose is never left to wait for a `depends_on`: a migration may outlast the hook, and a Compose that outlived the
//! hook could start containers on a standby. Each container is started when it is due, by this hook or a later one.

use std::path::PathBuf;
use std::time::Duration;

use hastmon_config as config;
use hastmon_sys::program::{now, sleep};
use serde_json::json;

use super::{QUERY_TIMEOUT, Stack, after, ids};
use crate::Part as _;
use crate::address::Address;
use crate::container::compose::images::has_other_image;
use crate::container::compose::judge::Judgement;
use crate::container::compose::model::{Model, Service};
use crate::container::compose::phases::Phase;
use crate::container::compose::record::Fact;
use crate::container::{Container, Health, State};

/// The pause between two health checks during a start.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between the restarts of a container that exits while another one is still starting.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// For this long after a start, or for `start_timeout` if that is longer, a container may exit because another one is
/// not ready. That covers the crash recovery of a database. An engine would retry forever, but a container that cannot
/// work on this host looks the same, and the stack must then move.
const RETRY_TIME: Duration = Duration::from_secs(5 * 60);
/// The shorter time while all other containers pass their health checks, so that there is nothing left to wait for.
const READY_RETRY_TIME: Duration = Duration::from_secs(30);

/// Whether a container may still exit, if so much of [`RETRY_TIME`] is `left`.
pub(super) fn may_retry(left: Duration, containers: &[Container]) -> bool {
    let is_ready = |it: &Container| it.state == State::Running(Health::Good) && !it.health_check.is_empty();
    let mut others = containers.iter().filter(|it| it.is_alive() && !it.is_retried);
    if others.all(is_ready) { left + READY_RETRY_TIME > RETRY_TIME } else { !left.is_zero() }
}

impl Stack {
    pub(super) fn start_or_repair(&self) -> Result<(), String> {
        let containers = self.observe(after(QUERY_TIMEOUT))?;
        let services = if containers.iter().any(Container::is_alive) {
            self.services(&containers)?
        } else {
            self.record.read(Fact::Services).unwrap_or_default()
        };
        let found = self.judge(&services, &containers);
        if !(found.any_is_alive || found.is_halfway) || !found.missing.is_empty() {
            return self.up(&containers);
        }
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
        self.record.remove(Fact::MayStart).and(result)
    }

    fn set_phase(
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

    /// The option that keeps Docker from downloading an image. Podman has it in the file of [`Self::extra_file`].
    fn no_pull(&self, model: &Model) -> Option<&'static str> {
        (model.may_pull && !self.engine.is_podman()).then_some("--pull=never")
    }

    /// Writes the Compose file that podman-compose merges last.
    fn extra_file(&self, model: &Model) -> Result<PathBuf, String> {
        let policy =
            if model.may_pull { json!({"restart": "no", "pull_policy": "never"}) } else { json!({"restart": "no"}) };
        let policies: serde_json::Map<_, _> =
            model.services.iter().map(|service| (service.name.clone(), policy.clone())).collect();
        self.record.write(Fact::Override, &json!({"services": policies}))?;
        Ok(self.record.path(Fact::Override))
    }

    /// Creates the containers, and starts them only when they are on record and have no restart policy.
    fn up(&self, before: &[Container]) -> Result<(), String> {
        let (model, engine) = (self.model(before)?, self.engine.name());
        // Compose would download a missing image, in whatever version is current.
        let images = self.images_of(&model.services)?;
        let mut create: Vec<&str> = ["up", "--no-start", "--no-build"].into_iter().chain(self.no_pull(model)).collect();
        if before.iter().any(|container| has_other_image(container, &images)) {
            if self.keeps_images() {
                create.push("--no-recreate");
            } else if self.engine.is_podman() {
                // podman-compose does not notice a new image under the same name.
                create.push("--force-recreate");
            }
        }
        let extra = self.engine.is_podman().then(|| self.extra_file(model)).transpose()?;
        let output = self.engine.compose(&create, extra.as_deref(), &model.values(), None)?;
        let containers = self.observe(after(QUERY_TIMEOUT))?;
        let lacks_container = |service: &&Service| containers.iter().all(|it| it.service != service.name);
        if let Some(Service { name, .. }) = model.services.iter().find(lacks_container) {
            return Err(format!(
                "service {name} has no container from this directory. If the stack was moved, run {engine} compose down: {output}"
            ));
        }
        if self.record.has(Fact::MayStart) {
            return Err(format!("{engine} update cannot remove the restart policy of its containers"));
        }
        self.set_phase(Phase::Waiting, &containers, |it| {
            !it.is_alive() && model.definitions.contains_key(&it.service)
        })?;
        // A repair, such as that of a removed container, is no new start.
        if !before.iter().any(Container::is_alive) {
            self.record.write(Fact::RetriesUntil, &(now() + RETRY_TIME.max(self.limit)))?;
        }
        self.record.write(Fact::Services, &model.services)?;
        self.complete(&model.services)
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
        if self.engine.is_podman() {
            // Podman knows the order itself, and podman-compose would try to create everything again.
            return self.while_starting(|| self.engine.run(&["start"], &ids(due.iter().copied()), None)).map(drop);
        }
        let mut start = vec!["up", "--detach", "--no-build", "--no-recreate"];
        start.extend(self.no_pull(model));
        if !model.services.iter().all(|service| due.iter().any(|container| container.service == service.name)) {
            start.push("--no-deps");
            start.extend(due.iter().map(|container| container.service.as_str()));
        }
        self.while_starting(|| self.engine.compose(&start, None, &model.values(), None)).map(drop)
    }

    /// Starts each container when it is due, and returns once the required ones have passed their health checks, or one
    /// has failed. A stack that is still starting at the deadline is left to the status checks.
    fn complete(&self, services: &[Service]) -> Result<(), String> {
        let (mut launched, mut passed, mut errors) = (Vec::new(), Vec::new(), String::new());
        let mut restart_at = now() + RESTART_INTERVAL;
        loop {
            let containers = self.observe(after(QUERY_TIMEOUT))?;
            let found = self.judge(services, &containers);
            let due: Vec<&Container> = found.due.iter().copied().filter(|it| !launched.contains(&it.id)).collect();
            if !due.is_empty() {
                launched.extend(ids(due.iter().copied()));
                // The container that has not started may be optional.
                errors.extend(self.launch(&due, &containers).err().map(|why| format!("; {why}")));
                continue;
            }
            if found.is_hopeless() || self.is_ready(&found, &containers, &mut passed) || now() >= self.deadline {
                let engine = self.engine.name();
                return match found.failure(engine) {
                    None if found.any_is_alive => Ok(()),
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

    /// Whether the later parts may start. The health checks are run from here, because an engine runs its first one only
    /// after an interval, by default 30 s. `passed` has the containers that have passed one so far.
    fn is_ready(&self, found: &Judgement<'_>, containers: &[Container], passed: &mut Vec<String>) -> bool {
        let line = &self.engine.0;
        let mut is_ready = found.failed.is_empty();
        for container in containers.iter().filter(|it| !it.is_one_off && !line.optional.contains(&it.service)) {
            match container.state {
                State::Created => is_ready &= !found.is_starting,
                State::Exited(Some(1..) | None) if found.minor.iter().any(|it| it.id == container.id) => {
                    is_ready &= !found.is_starting
                }
                State::Running(_) if container.is_retried && container.health_check.is_empty() => is_ready = false,
                State::Running(Health::Starting) if !line.keeps_unhealthy && !passed.contains(&container.id) => {
                    let until = self.deadline.min(now() + QUERY_TIMEOUT);
                    match self.engine.run(&["exec", &container.id], &container.health_check, Some(until)) {
                        Ok(_) => passed.push(container.id.clone()),
                        Err(_) => is_ready = false,
                    }
                }
                _ => {}
            }
        }
        is_ready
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
            may_retry(RETRY_TIME.saturating_sub(Duration::from_secs(seconds)), &[db, web])
        };
        assert_eq!([20, 40].map(|seconds| retries(seconds, Health::Good, &["true"])), [true, false]);
        assert!(retries(290, Health::Starting, &["true"]) && retries(290, Health::Good, &[]));
        assert!(!retries(300, Health::Good, &[]));
    }
}
