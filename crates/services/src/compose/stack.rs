//! Stops a Compose stack, and reports its state. `create` and `start` start it, `held` finds the services that somebody has
//! stopped, `checks` examines it, and `standby` rehearses it.

mod checks;
mod create;
mod held;
mod standby;
mod start;

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use hastmon_config::{self as config, ComposeLine};
use hastmon_part::adoption::Adoption;
use hastmon_part::footprint::Footprint;
use hastmon_part::watch::{Trigger, Watch};
use hastmon_part::{Part, PartState};
use hastmon_sys::poll;
use hastmon_sys::program::{now, sleep};
use rustix::process::{Signal, kill_process};

use super::engine::Engine;
use super::judge::{Judgement, Situation};
use super::model::{Model, Project, Service};
use super::phases::Phases;
use super::record::{Fact, Record};
use super::{launcher, origin};
use crate::container::{CHECK_INTERVAL, Container, State, groups};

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
/// The wait for a stack that is given back. Compose then continues alone, and the next stack gets its turn.
const UNDO_WAIT: Duration = Duration::from_secs(2);
/// The time for the health checks in a status check.
const HEALTH_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Stack {
    engine: Engine,
    record: Record,
    resource: String,
    /// Begins the names under which the cluster records the images of its services.
    prefix: String,
    /// The parts of the resource that start before the stack, and those that start after it.
    earlier: Vec<config::Part>,
    later: Vec<config::Part>,
    /// The paths and volumes of the resource's `directory` lines.
    replicated: Vec<String>,
    /// The Compose file is on a file system that only the primary mounts.
    is_on_mount: bool,
    /// The time limit of the hook. A slow host has a longer one, and its engine gets a share.
    limit: Duration,
    /// Waits that can be given up end at this time, which leaves a quarter of the limit to the other parts.
    deadline: Duration,
    /// Compose is too slow to be asked twice.
    model: OnceLock<Model>,
    /// The services whose containers this hook has created.
    prepared: OnceLock<Vec<Service>>,
}

fn after(time: Duration) -> Option<Duration> {
    Some(now() + time)
}

fn ids<'a>(containers: impl IntoIterator<Item = &'a Container>) -> Vec<String> {
    containers.into_iter().map(|container| container.id.clone()).collect()
}

impl Adoption for Stack {
    fn adopt(&self) -> Result<(), String> {
        self.take_control()
    }

    /// The restart policies come first, so that a stack which is slow to start is not left without them.
    fn undo_adoption(&self) -> Result<(), String> {
        let given_back = self.give_back();
        let mut command = self.engine.compose_with(None);
        command.args(["up", "--detach", "--no-build", "--no-recreate"]);
        let failure = launcher::run(&self.record, command, now() + UNDO_WAIT)?;
        failure.map_or(given_back.map(drop), |errors| Err(self.engine.failure(&errors, &self.model(&[])?.values())))
    }

    fn runs_unmanaged(&self) -> bool {
        !self.record.has(Fact::Controlled)
            && self.engine.containers(after(STATUS_TIMEOUT)).is_ok_and(|all| all.iter().any(Container::is_alive))
    }

    fn give_back(&self) -> Result<Vec<String>, String> {
        self.release()?;
        let (containers, mut notes) = (self.engine.containers(after(QUERY_TIMEOUT))?, Vec::new());
        for Service { name, restart, may_finish, .. } in self.model(&containers)?.services.clone() {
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
}

impl Part for Stack {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        self.check_all()
    }

    /// The rehearsal answers this.
    fn check_can_start(&self) -> Result<(), String> {
        Ok(())
    }

    fn warning(&self) -> Option<String> {
        Some(self.warnings()?.join("; also, ")).filter(|text| !text.is_empty())
    }

    fn footprint(&self) -> Footprint {
        self.traces()
    }

    /// The next status check removes the restart policies. A role change must not wait for the engine.
    fn take_control(&self) -> Result<(), String> {
        self.record.remove(Fact::Claimed)?;
        self.record.write(Fact::Controlled, &true)
    }

    fn release(&self) -> Result<(), String> {
        self.record.remove(Fact::Controlled)
    }

    fn start(&self) -> Result<(), String> {
        self.start_or_repair()
    }

    fn prepare_start(&self) -> Result<(), String> {
        self.prepare().map(|services| _ = self.prepared.set(services))
    }

    fn is_concurrent(&self) -> bool {
        true
    }

    /// An engine starts such stacks together at boot. Any other may have a job that needs an earlier stack.
    fn can_start_early(&self) -> bool {
        self.model(&[]).is_ok_and(|model| model.services.iter().all(|it| it.restart != "no" && !it.may_finish))
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let (graceful, end) = (now() + within / 4 * 3, now() + within);
        launcher::kill(&self.record);
        // A full /run must not fail the stop.
        let _ = self.record.write(Fact::Stopping, &true);
        let containers = self.observe(after(QUERY_TIMEOUT.min(within / 4)));
        if containers.is_ok_and(|all| all.iter().any(Container::is_alive)) {
            // Compose knows the order and the signals. The steps below end whatever it leaves.
            let _ = self.engine.compose(self.engine.compose_with(None).arg("stop"), &[], Some(graceful));
        }
        let (known, patience) = (self.record.ids(), graceful.min(now() + GRACE));
        groups::processes(&known).into_iter().for_each(|process| _ = kill_process(process, Signal::TERM));
        poll::until(patience, POLL_INTERVAL, || groups::of(&known).is_empty());
        self.kill(end.saturating_sub(now()))
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let end = now() + within;
        self.cut_off(false);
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
        self.record.remove(Fact::MayStart)?;
        self.forget_start()
    }

    fn cut_off(&self, _is_late: bool) {
        launcher::kill(&self.record);
        groups::kill(&self.record.ids());
    }

    fn status(&self) -> PartState {
        let mut containers = match self.observe(after(STATUS_TIMEOUT.max(self.limit / 2))) {
            Ok(containers) => containers,
            Err(why) if !groups::of(&self.record.ids()).is_empty() => {
                return PartState::Degraded(format!("containers run, but their state is unknown: {why}"));
            }
            // A start would end the backup.
            Err(why) if self.has_held_service() => return PartState::Degraded(why),
            Err(_) if self.can_tell_alone() => return PartState::Stopped,
            Err(why) => return PartState::Unclear(self.may_run(&why)),
        };
        if containers.iter().any(Container::is_alive) {
            // The stack may have been taken over while it ran. A full /run must not disturb it.
            let _ = self.record.write(Fact::Claimed, &true);
        } else if !self.record.has(Fact::Services) || !self.record.has(Fact::Claimed) {
            return PartState::Stopped;
        }
        self.test_health(&mut containers, self.deadline.min(now() + HEALTH_TIME));
        let state = |services: Vec<Service>| {
            self.judge(&services, &containers, &self.held(&services, &containers)).state(self.engine.name())
        };
        match self.services(&containers).map(state) {
            Ok(PartState::Running) if self.record.has(Fact::MayStart) => PartState::Degraded(
                "a container keeps its restart policy, so a boot may start it: run hastmonctl restart".to_owned(),
            ),
            Ok(PartState::Running) => {
                self.strays_of_manager(&containers).map_or(PartState::Running, PartState::Degraded)
            }
            Ok(state) => state,
            Err(why) => PartState::Degraded(why),
        }
    }

    fn exit_reason(&self) -> Option<String> {
        let services: Vec<Service> = self.record.read(Fact::Services)?;
        match self.engine.containers(Some(self.deadline.min(now() + STATUS_TIMEOUT / 2))) {
            Ok(mut containers) => {
                self.phases().apply(&mut containers, now());
                self.judge(&services, &containers, &[]).failure(self.engine.name())
            }
            Err(why) => Some(why),
        }
    }

    fn watch(&self, _runs: bool) -> Watch {
        let triggers =
            groups::of(&self.record.ids()).iter().filter_map(|group| Trigger::of_control_group(group)).collect();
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
        let is_other = |part: &&config::Part| !matches!(part.plain(), config::Part::Compose(other) if other == line);
        let name = |line: &ComposeLine| {
            Path::new(&line.directory).file_name().unwrap_or_default().to_string_lossy().into_owned()
        };
        let is_namesake =
            |part: &config::Part| matches!(part.plain(), config::Part::Compose(other) if name(other) == name(line));
        let has_namesake = siblings.iter().take_while(is_other).any(is_namesake);
        Self {
            resource: resource.to_owned(),
            prefix: format!("{}/", if has_namesake { line.directory.clone() } else { name(line) }),
            earlier: siblings.iter().take_while(is_other).cloned().collect(),
            later: siblings.iter().skip_while(is_other).skip(1).cloned().collect(),
            engine: Engine(line.clone()),
            record: Record::new(resource, &line.directory),
            replicated: replicated.map(str::to_owned).collect(),
            is_on_mount: siblings.iter().any(mounts_it),
            limit,
            deadline: now() + limit / 4 * 3,
            model: OnceLock::new(),
            prepared: OnceLock::new(),
        }
    }

    fn judge<'a>(&self, services: &'a [Service], containers: &'a [Container], held: &[String]) -> Judgement<'a> {
        let is_launching = launcher::process(&self.record).is_some();
        let situation =
            Situation { may_retry: self.may_retry(containers), has_siblings: self.has_siblings(), is_launching, held };
        Judgement::of(services, containers, &self.engine.0, situation)
    }

    fn has_siblings(&self) -> bool {
        self.earlier.iter().chain(&self.later).any(|part| matches!(part, config::Part::Compose(_)))
    }

    fn may_retry(&self, containers: &[Container]) -> bool {
        let left = self.record.read(Fact::RetriesUntil).map_or(Duration::ZERO, |at: Duration| at.saturating_sub(now()));
        start::may_retry(left, containers, self.has_siblings())
    }

    fn forget_start(&self) -> Result<(), String> {
        [
            Fact::Services,
            Fact::Phases,
            Fact::RetriesUntil,
            Fact::Stopping,
            Fact::Stops,
            Fact::Launcher,
            Fact::Override,
            Fact::Claimed,
        ]
        .into_iter()
        .try_for_each(|fact| self.record.remove(fact))
    }

    fn model(&self, containers: &[Container]) -> Result<&Model, String> {
        self.model_until(containers, now() + QUERY_TIMEOUT)
    }

    fn model_until(&self, containers: &[Container], until: Duration) -> Result<&Model, String> {
        if let Some(model) = self.model.get() {
            return Ok(model);
        }
        let directory = self.engine.directory();
        if !self.engine.has_file() {
            return Err(format!("there is no Compose file in {}", directory.display()));
        }
        let name = containers.first().map(|container| container.project.as_str());
        let model =
            Model::parse(&self.engine.config(until)?, &Project { directory, engine: self.engine.name(), name })?;
        Ok(self.model.get_or_init(|| model))
    }

    fn phases(&self) -> Phases {
        self.record.read(Fact::Phases).unwrap_or_default()
    }

    /// The report on containers that one of the stack has started. Other stacks are spared the question to the engine.
    fn strays_of_manager(&self, containers: &[Container]) -> Option<String> {
        let manager = containers.iter().find(|it| it.named_mounts().any(|mount| mount.is_engine_socket()))?;
        origin::strays(&self.engine.strays(&manager.project, Some(self.deadline)).ok()?)
    }

    /// The services that were started. A later edit of the file does not make a running stack incomplete.
    fn services(&self, containers: &[Container]) -> Result<Vec<Service>, String> {
        let known: Vec<Service> = self.record.read(Fact::Services).unwrap_or_default();
        let has_container = |service: &Service| containers.iter().any(|it| it.service == service.name);
        // Somebody may have added or removed a service with `compose up`.
        let has_new = containers.iter().any(|it| it.is_alive() && known.iter().all(|known| known.name != it.service));
        if !has_new && known.iter().all(|service| service.may_finish || has_container(service)) {
            return Ok(known);
        }
        // A status check that exceeds its limit would move a stack that runs well.
        let mut services = match self.model_until(containers, self.deadline) {
            Ok(model) => model.services.clone(),
            Err(why) if has_new => return Err(why),
            Err(_) => return Ok(known),
        };
        services.retain(|it| known.is_empty() || has_container(it) || known.iter().any(|known| known.name == it.name));
        self.record.write(Fact::Services, &services).map(|()| services)
    }

    /// Lists the containers and records them. Under hastmon's control it also removes their restart policies, which
    /// come back whenever somebody runs `compose up`.
    fn observe(&self, until: Option<Duration>) -> Result<Vec<Container>, String> {
        let mut containers = self.engine.containers(until)?;
        if containers.iter().any(|container| container.state == State::Exited(None)) {
            sleep(EXIT_DELAY.min(until.map_or(EXIT_DELAY, |until| until.saturating_sub(now()) / 2)));
            containers = self.engine.containers(until).unwrap_or(containers);
        }
        if let Some(project) = containers.first().map(|container| container.project.clone())
            && containers.iter().any(|container| !container.is_alive())
            && self.record.has(Fact::Launcher)
        {
            containers.extend(self.engine.jobs(&project, until)?);
        }
        self.record.write(Fact::Ids, &ids(&containers))?;
        let mut phases = self.phases();
        phases.apply(&mut containers, now());
        // A full /run must not disturb a running stack. Without the record, an unhealthy container is only reported.
        let _ = self.record.write(Fact::Phases, &phases);
        let with_policy = ids(containers.iter().filter(|container| container.restart.is_some()));
        if !with_policy.is_empty() && self.record.has(Fact::Controlled) {
            self.record.write(Fact::MayStart, &true)?;
            if self.set_policy("no", &with_policy, until).is_err() {
                return Ok(containers);
            }
        }
        if launcher::process(&self.record).is_none() {
            self.record.remove(Fact::MayStart)?;
        }
        Ok(containers)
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
}
