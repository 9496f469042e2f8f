//! Starts, stops and checks a Compose stack.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use hastmon_config::{self as config, ComposeLine};
use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::engine::Engine;
use super::images::{self, Image};
use super::judge::Judgement;
use super::model::{Model, Project, Service, env_files};
use super::origin;
use super::record::{Fact, Record};
use crate::container::{CHECK_INTERVAL, Container, Health, State, groups};
use crate::footprint::Footprint;
use crate::program::{last_lines, now, sleep};
use crate::watch::Watch;
use crate::{Part, PartState, control_group, files, volume};

/// The least time for the engine's answer in a status check. It is half the default `status_timeout`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for its answer elsewhere. An engine needs a while after a boot.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for an orderly exit when Compose cannot stop the containers. The engines have the same default.
const GRACE: Duration = Duration::from_secs(10);
/// The time that an engine needs to learn the exit code of a container.
const EXIT_DELAY: Duration = Duration::from_millis(300);
/// No engine answers sooner, and on a busy host the attempt would make a kill late.
const SHORTEST_QUERY: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between two health checks during a start.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Stack {
    engine: Engine,
    record: Record,
    /// The paths and volumes of the resource's `directory` lines.
    replicated: Vec<String>,
    /// The Compose file is on a file system that only the primary mounts.
    is_on_mount: bool,
    /// The time limit of the hook. A slow host has a longer one, and its engine gets a share.
    limit: Duration,
    /// Waits that can be given up end at this time, which leaves a quarter of the limit to the other parts.
    deadline: Duration,
    /// The images that the check has found, by service. Compose is too slow to be asked twice.
    checked: OnceLock<Vec<(String, Image)>>,
}

fn after(time: Duration) -> Option<Duration> {
    Some(now() + time)
}

fn ids<'a>(containers: impl IntoIterator<Item = &'a Container>) -> Vec<String> {
    containers.into_iter().map(|container| container.id.clone()).collect()
}

impl Part for Stack {
    fn check(&self) -> Result<(), String> {
        let containers = self.engine.containers(after(QUERY_TIMEOUT))?;
        let other = self.engine.alternative().filter(|_| containers.is_empty() && groups::any_exists());
        let other = other.and_then(|podman| podman.containers(after(QUERY_TIMEOUT)).ok());
        if other.is_some_and(|containers| containers.iter().any(Container::is_alive)) {
            return Err("Podman runs the stack, but this host has Docker too: add engine=podman".to_owned());
        }
        self.check_volumes()?;
        let will_arrive =
            self.is_on_mount || self.replicated.iter().any(|path| self.engine.directory().starts_with(path));
        if will_arrive && !self.engine.has_file() {
            return Ok(());
        }
        let model = self.model(&containers)?;
        self.check_origin(&containers, &model)?;
        self.check_networks(&model)?;
        let services = model.services;
        match self.engine.0.optional.iter().find(|name| services.iter().all(|service| service.name != **name)) {
            Some(name) => Err(format!("the stack has no service {name}: correct optional=")),
            None => self.images_of(&services).map(drop),
        }
    }

    fn check_can_start(&self) -> Result<(), String> {
        // The daemon raises the limit after a check that has used more than half of it.
        let answer = self.engine.containers(after(QUERY_TIMEOUT.min(self.limit / 4 * 3)));
        let images = if let Some(services) = self.running_services() {
            // The status reports the faults of a running stack.
            answer.and_then(|containers| self.images_in_use(services, &containers)).unwrap_or_default()
        } else {
            let containers = answer?;
            if self.is_on_mount && !self.engine.has_file() {
                return Ok(());
            }
            self.check_volumes()?;
            let model = self.model(&containers)?;
            self.check_networks(&model)?;
            self.images_of(&model.services)?
        };
        let _ = self.checked.set(images);
        Ok(())
    }

    fn images(&self) -> Vec<(String, String)> {
        let stack = self.engine.directory().file_name().unwrap_or_default().to_string_lossy();
        let images = self.checked.get().into_iter().flatten();
        images.map(|(service, image)| (format!("{stack}/{service}"), image.version.clone())).collect()
    }

    fn footprint(&self) -> Footprint {
        // `check` reports an engine or a file that does not work.
        let containers = self.engine.containers(after(STATUS_TIMEOUT)).unwrap_or_default();
        let Model { stores, settings, targets, .. } = self.model(&containers).unwrap_or_default();
        let mut all = Footprint { stores, settings, ..Footprint::default() };
        for path in self.engine.paths() {
            all.settings.extend(env_files(&files::read_text(&path).unwrap_or_default(), self.engine.directory()));
            all.settings.push(path);
        }
        for container in containers.iter().filter(|container| container.is_alive()) {
            let mut own = container.footprint();
            own.stores.retain(|store| !targets.contains(&(container.service.clone(), store.seen_as.clone())));
            all.stores.extend(own.stores);
            all.processes.extend(own.processes);
        }
        all
    }

    /// The next status check removes the restart policies. A role change must not wait for the engine.
    fn take_control(&self) -> Result<(), String> {
        self.record.write(Fact::Controlled, &true)
    }

    fn runs_unmanaged(&self) -> bool {
        !self.record.has(Fact::Controlled)
            && self.engine.containers(after(STATUS_TIMEOUT)).is_ok_and(|all| all.iter().any(Container::is_alive))
    }

    fn adopt(&self) -> Result<(), String> {
        self.take_control()
    }

    fn release(&self) -> Result<(), String> {
        self.record.remove(Fact::Controlled)
    }

    fn give_back(&self) -> Result<Vec<String>, String> {
        self.release()?;
        let (containers, mut notes) = (self.engine.containers(after(QUERY_TIMEOUT))?, Vec::new());
        for Service { name, restart, may_finish, .. } in self.model(&containers)?.services {
            let own = ids(containers.iter().filter(|container| container.service == name && !container.is_one_off));
            if restart != "no" && !own.is_empty() {
                match self.set_policy(&restart, &own, after(QUERY_TIMEOUT)) {
                    // Podman before 5.1 cannot change the policy of a container.
                    Err(why) if self.engine.is_podman() => {
                        notes
                            .push(format!("service {name} lacks its restart policy ({why}): run podman-compose up -d"));
                    }
                    result => result?,
                }
            } else if !may_finish {
                notes.push(format!("service {name} has no restart policy, so nothing starts it at the next boot"));
            }
        }
        if self.engine.is_podman() {
            notes
                .push("at boot, Podman starts only `restart: always`, and only with podman-restart.service".to_owned());
        }
        Ok(notes)
    }

    fn start(&self) -> Result<(), String> {
        self.take_control()?;
        let containers = self.observe(after(QUERY_TIMEOUT))?;
        let services =
            if containers.iter().any(Container::is_alive) { self.services(&containers)? } else { Vec::new() };
        let found = self.judge(&services, &containers);
        if !found.any_is_alive || !found.missing.is_empty() {
            return self.up(&containers);
        }
        if !found.minor.is_empty() {
            // The next status reports a failure.
            let _ = self.restart(&found.minor);
        }
        if found.failed.is_empty() {
            return Ok(());
        }
        self.restart(&found.failed)?;
        let containers = self.await_health(&services)?;
        self.judge(&services, &containers).failure(self.engine.name()).map_or(Ok(()), Err)
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let (graceful, end) = (now() + within / 4 * 3, now() + within);
        let containers = self.observe(after(QUERY_TIMEOUT.min(within / 4)));
        if containers.is_ok_and(|all| all.iter().any(Container::is_alive)) {
            // Compose knows the order and the signals. The steps below end whatever it leaves.
            let _ = self.engine.compose(&["stop"], None, Some(graceful));
        }
        let (known, patience) = (self.record.ids(), graceful.min(now() + GRACE));
        groups::processes(&known).into_iter().for_each(|process| _ = kill_process(process, Signal::TERM));
        while now() < patience && !groups::of(&known).is_empty() {
            sleep(POLL_INTERVAL);
        }
        self.kill(end.saturating_sub(now()))
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let end = now() + within;
        groups::kill(&self.record.ids());
        // The engine may know of containers that somebody has created since the last status check.
        let needs_answer = !self.can_tell_alone();
        let limit = STATUS_TIMEOUT.min(if needs_answer { within / 4 * 3 } else { within / 4 });
        let answer = if needs_answer || limit >= SHORTEST_QUERY { self.observe(after(limit)) } else { Ok(Vec::new()) };
        if !groups::kill_until(&self.record.ids(), end) {
            return Err("its containers still have processes after being killed".to_owned());
        }
        match answer {
            // Podman before 5.1 cannot change the policy of a container.
            Ok(containers) if self.record.has(Fact::MayStart) && self.engine.is_podman() => {
                self.engine.run(&["rm", "--force", "--time=0"], &ids(&containers), Some(end))?;
            }
            _ if self.can_tell_alone() => {}
            Ok(_) => return Err(self.may_run("a container keeps its restart policy")),
            Err(why) => return Err(self.may_run(&why)),
        }
        self.record.remove(Fact::MayStart).and(self.record.remove(Fact::Services))
    }

    fn cut_off(&self, _is_late: bool) {
        groups::kill(&self.record.ids());
    }

    fn status(&self) -> PartState {
        let containers = match self.observe(after(STATUS_TIMEOUT.max(self.limit / 2))) {
            Ok(containers) => containers,
            Err(why) if !groups::of(&self.record.ids()).is_empty() => {
                return PartState::Degraded(format!("containers run, but their state is unknown: {why}"));
            }
            Err(_) if self.can_tell_alone() => return PartState::Stopped,
            Err(why) => return PartState::Unclear(self.may_run(&why)),
        };
        if !containers.iter().any(Container::is_alive) {
            return PartState::Stopped;
        }
        match self.services(&containers).map(|services| self.judge(&services, &containers).state(self.engine.name())) {
            Ok(PartState::Running) if self.record.has(Fact::MayStart) => PartState::Degraded(
                "a container keeps its restart policy, so a boot may start it: run hastmonctl restart".to_owned(),
            ),
            Ok(state) => state,
            Err(why) => PartState::Degraded(why),
        }
    }

    fn exit_reason(&self) -> Option<String> {
        let services: Vec<Service> = self.record.read(Fact::Services)?;
        match self.engine.containers(after(STATUS_TIMEOUT / 2)) {
            Ok(containers) => self.judge(&services, &containers).failure(self.engine.name()),
            Err(why) => Some(why),
        }
    }

    fn watch(&self, _runs: bool) -> Watch {
        let triggers = groups::of(&self.record.ids()).iter().filter_map(|group| control_group::watch(group)).collect();
        Watch { triggers, check_interval: CHECK_INTERVAL }
    }

    fn is_server(&self) -> bool {
        true
    }
}

impl Stack {
    /// Touches no disk, because a worker calls it at the end of the lease.
    pub(super) fn new(line: &ComposeLine, resource: &str, siblings: &[config::Part], limit: Duration) -> Self {
        let mounts_it = |part: &config::Part| matches!(part, config::Part::Filesystem { directory, .. } if Path::new(&line.directory).starts_with(directory));
        let replicated = siblings.iter().filter(|part| part.has_files()).filter_map(config::Part::data_location);
        Self {
            engine: Engine(line.clone()),
            record: Record::new(resource, &line.directory),
            replicated: replicated.map(str::to_owned).collect(),
            is_on_mount: siblings.iter().any(mounts_it),
            limit,
            deadline: now() + limit / 4 * 3,
            checked: OnceLock::new(),
        }
    }

    fn judge<'a>(&self, services: &'a [Service], containers: &'a [Container]) -> Judgement<'a> {
        Judgement::of(services, containers, &self.engine.0)
    }

    fn model(&self, containers: &[Container]) -> Result<Model, String> {
        self.model_until(containers, now() + QUERY_TIMEOUT)
    }

    fn model_until(&self, containers: &[Container], until: Duration) -> Result<Model, String> {
        let directory = self.engine.directory();
        if !self.engine.has_file() {
            return Err(format!("there is no Compose file in {}", directory.display()));
        }
        let name = containers.first().map(|container| container.project.as_str());
        let printed = self.engine.compose(&["config"], None, Some(until))?;
        Model::parse(&printed.output, &Project { directory, engine: self.engine.name(), name })
    }

    /// The services that were started. A later edit of the file does not make a running stack incomplete.
    fn services(&self, containers: &[Container]) -> Result<Vec<Service>, String> {
        let is_current = |services: &Vec<Service>| {
            // Somebody may have added a service with `compose up`.
            containers.iter().filter(|it| it.is_alive()).all(|it| services.iter().any(|known| known.name == it.service))
        };
        if let Some(services) = self.record.read(Fact::Services).filter(is_current) {
            return Ok(services);
        }
        // A status check that exceeds its limit would move a stack that runs well.
        let services = self.model_until(containers, self.deadline)?.services;
        self.record.write(Fact::Services, &services).map(|()| services)
    }

    fn running_services(&self) -> Option<Vec<Service>> {
        self.record.read(Fact::Services).filter(|_| !groups::of(&self.record.ids()).is_empty())
    }

    fn images_of(&self, services: &[Service]) -> Result<Vec<(String, Image)>, String> {
        let names: Vec<String> = services.iter().map(|service| service.image.clone()).collect();
        let images = images::find(&self.engine, &names, after(QUERY_TIMEOUT))?;
        Ok(services.iter().map(|service| service.name.clone()).zip(images).collect())
    }

    /// A name may refer to a newer image than the one that runs.
    fn images_in_use(&self, mut services: Vec<Service>, all: &[Container]) -> Result<Vec<(String, Image)>, String> {
        for service in &mut services {
            if let Some(container) = all.iter().find(|it| it.service == service.name && !it.is_one_off) {
                service.image.clone_from(&container.image_id);
            }
        }
        self.images_of(&services)
    }

    /// Checks that hastmon would start the same stack that it is about to take over.
    fn check_origin(&self, containers: &[Container], model: &Model) -> Result<(), String> {
        if self.record.has(Fact::Controlled) {
            return Ok(());
        }
        let env = files::read_text(&self.engine.directory().join(".env")).unwrap_or_default();
        let own = format!("{}:{}", self.engine.files(), self.record.path(Fact::Override).display());
        let mut running = containers.iter().filter(|it| it.is_alive() && !it.is_one_off);
        running.find_map(|it| origin::difference(it, model, &own, &env)).map_or(Ok(()), Err)
    }

    fn check_networks(&self, model: &Model) -> Result<(), String> {
        if model.external_networks.is_empty() {
            return Ok(());
        }
        let known = self.engine.run(&["network", "ls", "--format={{.Name}}"], &[], after(STATUS_TIMEOUT))?;
        match model.external_networks.iter().find(|name| known.lines().all(|line| line != name.as_str())) {
            Some(name) => Err(format!("an external network is missing: {} network create {name}", self.engine.name())),
            None => Ok(()),
        }
    }

    /// Checks that the engine will use the directories that are replicated for its volumes.
    fn check_volumes(&self) -> Result<(), String> {
        let prefix = format!("{}:", self.engine.name());
        let volumes: Vec<&String> = self.replicated.iter().filter(|path| !path.starts_with('/')).collect();
        let Some(volume) = volumes.iter().find(|path| path.starts_with(&prefix)).or(volumes.first()) else {
            return Ok(());
        };
        let (actual, assumed) = (self.engine.volumes(after(QUERY_TIMEOUT))?, volume::resolve(volume));
        if assumed.canonicalize().unwrap_or(assumed).starts_with(&actual) {
            return Ok(());
        }
        let (engine, actual) = (self.engine.name(), actual.display());
        Err(format!("{engine} keeps its volumes in {actual} here: write {actual}/NAME/_data instead of {volume}"))
    }

    /// Lists the containers and records them. Under hastmon's control it also removes their restart policies, which
    /// come back whenever somebody runs `compose up`.
    fn observe(&self, until: Option<Duration>) -> Result<Vec<Container>, String> {
        let mut containers = self.engine.containers(until)?;
        if containers.iter().any(|container| container.state == State::Exited(None)) {
            sleep(EXIT_DELAY.min(until.map_or(EXIT_DELAY, |until| until.saturating_sub(now()) / 2)));
            containers = self.engine.containers(until).unwrap_or(containers);
        }
        self.record.write(Fact::Ids, &ids(&containers))?;
        let with_policy = ids(containers.iter().filter(|container| container.restart.is_some()));
        if !with_policy.is_empty() && self.record.has(Fact::Controlled) {
            self.record.write(Fact::MayStart, &true)?;
            if self.set_policy("no", &with_policy, until).is_err() {
                return Ok(containers);
            }
        }
        self.record.remove(Fact::MayStart).map(|()| containers)
    }

    fn set_policy(&self, policy: &str, ids: &[String], until: Option<Duration>) -> Result<(), String> {
        // Podman takes only one container in a call.
        let mut calls = ids.chunks(if self.engine.is_podman() { 1 } else { usize::MAX });
        calls.try_for_each(|some| self.engine.run(&["update", &format!("--restart={policy}")], some, until).map(drop))
    }

    /// Whether empty control groups prove, without the engine, that the stack is stopped and stays so.
    fn can_tell_alone(&self) -> bool {
        !self.record.has(Fact::MayStart) && (self.record.has(Fact::Ids) || !groups::any_exists())
    }

    fn may_run(&self, why: &str) -> String {
        format!("its containers may run or start: {why}. Restart {} or this host", self.engine.name())
    }

    /// An engine that hangs in this call may carry it out after the caller was killed.
    fn while_starting<T>(&self, start: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        self.record.write(Fact::MayStart, &true)?;
        let result = start();
        self.record.remove(Fact::MayStart).and(result)
    }

    fn restart(&self, containers: &[&Container]) -> Result<(), String> {
        self.while_starting(|| self.engine.run(&["restart"], &ids(containers.iter().copied()), None)).map(drop)
    }

    /// Returns the containers once the required ones have passed their health checks, or one has exited. The checks are
    /// run from here, because an engine runs its first one only after an interval, by default 30 s. A container that is
    /// still starting at the deadline is left to the status checks: it may be in the middle of a migration.
    fn await_health(&self, services: &[Service]) -> Result<Vec<Container>, String> {
        let (line, mut passed) = (&self.engine.0, Vec::new());
        loop {
            let containers = self.observe(after(QUERY_TIMEOUT))?;
            let found = self.judge(services, &containers);
            if line.keeps_unhealthy || found.is_hopeless() {
                return Ok(containers);
            }
            let mut is_ready = found.failed.is_empty();
            for container in containers.iter().filter(|it| it.state == State::Running(Health::Starting)) {
                if container.is_one_off || line.optional.contains(&container.service) || passed.contains(&container.id)
                {
                    continue;
                }
                let until = self.deadline.min(now() + QUERY_TIMEOUT);
                match self.engine.run(&["exec", &container.id], &container.health_check, Some(until)) {
                    Ok(_) => passed.push(container.id.clone()),
                    Err(_) => is_ready = false,
                }
            }
            if is_ready || now() >= self.deadline {
                return Ok(containers);
            }
            sleep(HEALTH_INTERVAL);
        }
    }

    /// Creates the containers, and starts them only when they are on record and have no restart policy.
    fn up(&self, before: &[Container]) -> Result<(), String> {
        let (Model { services, has_conditions, may_pull, .. }, engine) = (self.model(before)?, self.engine.name());
        // Compose would download a missing image, in whatever version is current.
        let images = self.images_of(&services)?;
        let no_pull = (may_pull && !self.engine.is_podman()).then_some("--pull=never");
        let mut create: Vec<&str> = ["up", "--no-start", "--no-build"].into_iter().chain(no_pull).collect();
        let extra = self.engine.is_podman().then(|| self.record.path(Fact::Override));
        if extra.is_some() {
            let policy =
                if may_pull { json!({"restart": "no", "pull_policy": "never"}) } else { json!({"restart": "no"}) };
            let policies: serde_json::Map<_, _> =
                services.iter().map(|service| (service.name.clone(), policy.clone())).collect();
            self.record.write(Fact::Override, &json!({"services": policies}))?;
            // podman-compose does not notice a new image under the same name.
            let is_old = |it: &Container| images.iter().any(|(name, new)| *name == it.service && new.id != it.image_id);
            create.extend(before.iter().any(is_old).then_some("--force-recreate"));
        }
        let created = self.engine.compose(&create, extra.as_deref(), None)?;
        let containers = self.observe(after(QUERY_TIMEOUT))?;
        if let Some(service) = services.iter().find(|service| containers.iter().all(|it| it.service != service.name)) {
            return Err(format!(
                "service {} has no container from this directory. If the stack was moved, run {engine} compose down: {}",
                service.name,
                last_lines(&created.errors)
            ));
        }
        if self.record.has(Fact::MayStart) {
            return Err(format!("{engine} update cannot remove the restart policy of its containers"));
        }
        self.record.write(Fact::Services, &services)?;
        let errors = self.while_starting(|| {
            if self.engine.is_podman() && !has_conditions {
                // Podman knows the order itself, and podman-compose would try to create everything again.
                let own =
                    containers.iter().filter(|it| !it.is_one_off && services.iter().any(|of| of.name == it.service));
                return Ok(self.engine.run(&["start"], &ids(own), None).err().unwrap_or_default());
            }
            let start: Vec<&str> =
                ["up", "--detach", "--no-build", "--no-recreate"].into_iter().chain(no_pull).collect();
            Ok(self.engine.compose(&start, extra.as_deref(), None)?.errors)
        })?;
        // podman-compose succeeds even if a container does not start.
        let containers = self.await_health(&services)?;
        let found = self.judge(&services, &containers);
        match found.failure(engine) {
            None if found.any_is_alive => Ok(()),
            None => Err(format!("all its containers have exited: {engine} compose logs")),
            Some(why) => Err(format!("{why}; last output: {}", last_lines(errors.lines().last().unwrap_or_default()))),
        }
    }
}
