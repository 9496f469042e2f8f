//! Decides which state the containers of a stack amount to. Does no I/O.

use hastmon_config::ComposeLine;
use hastmon_config::part_output::{held_stack_warning, incomplete_stack_warning, stack_warning};
use hastmon_part::PartState;

use super::model::{Condition, Dependency, Service};
use super::stops::HOLD_TIME;
use crate::container::{Container, Health, State};

/// The containers of a stack, compared with its services.
#[derive(Default)]
pub(super) struct Judgement<'a> {
    /// The services without a container.
    pub(super) missing: Vec<&'a str>,
    /// The containers that need a restart.
    pub(super) failed: Vec<&'a Container>,
    /// The containers that need one too, but are no reason to move: they are optional, have ended in order, or may
    /// only lack another one that is still starting.
    pub(super) minor: Vec<&'a Container>,
    /// Those among both lists that have not started yet, and wait for no other container any more.
    pub(super) due: Vec<&'a Container>,
    /// The containers that are not known to be healthy, or wait for another one.
    doubtful: Vec<&'a Container>,
    pub(super) any_is_alive: bool,
    /// A service that somebody has stopped.
    held: Option<String>,
    /// A container may be migrating data, or a backup may be copying it, so nothing may stop the stack.
    pub(super) is_starting: bool,
}

/// The reasons for patience with a stack.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Situation<'a> {
    /// The stack was started a short time ago. Many containers exit until another one is ready, and rely on their restart
    /// policy.
    pub(super) may_retry: bool,
    /// The resource has other stacks, for whose containers this one may wait.
    pub(super) has_siblings: bool,
    /// Compose is still starting containers, or running their `pre_start` jobs.
    pub(super) is_launching: bool,
    /// The services that somebody has stopped.
    pub(super) held: &'a [String],
}

fn of_service<'a>(name: &str, containers: &'a [Container]) -> impl Iterator<Item = &'a Container> {
    containers.iter().filter(move |container| container.service == name && !container.is_one_off)
}

/// How far a container is with a condition that another one waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Met,
    Underway,
    /// The container has not started, or has failed.
    Stalled,
}

fn progress(dependency: &Dependency, state: State) -> Progress {
    match (dependency.condition, state) {
        (_, State::Created) => Progress::Stalled,
        (Condition::Started, _)
        | (Condition::Healthy, State::Running(Health::Good))
        | (Condition::Completed, State::Exited(Some(0))) => Progress::Met,
        (Condition::Healthy, State::Running(Health::Starting) | State::Paused)
        | (Condition::Completed, State::Running(_) | State::Paused | State::Exited(None)) => Progress::Underway,
        _ if dependency.is_required => Progress::Stalled,
        _ => Progress::Met,
    }
}

/// The progress of each container that a service waits for.
fn awaited(service: &Service, containers: &[Container]) -> Vec<Progress> {
    let mut all = Vec::new();
    for dependency in &service.awaits {
        all.extend(of_service(&dependency.service, containers).map(|it| progress(dependency, it.state)));
    }
    all
}

impl<'a> Judgement<'a> {
    pub(super) fn of(
        services: &'a [Service],
        containers: &'a [Container],
        line: &ComposeLine,
        situation: Situation<'_>,
    ) -> Self {
        let any_is_alive = containers.iter().any(Container::is_alive);
        let may_retry = situation.may_retry && (any_is_alive || situation.has_siblings);
        let services = || services.iter().filter(|service| !situation.held.contains(&service.name));
        let is_starting = services().filter(|service| !line.optional.contains(&service.name)).any(|service| {
            of_service(&service.name, containers).any(|container| match container.state {
                State::Created => {
                    let awaited = awaited(service, containers);
                    awaited.contains(&Progress::Underway)
                        || (container.is_waiting && !awaited.contains(&Progress::Stalled))
                }
                State::Exited(Some(1..)) => may_retry && service.restart != "no",
                State::Exited(None) => may_retry && service.restart != "no" && !service.may_finish,
                state => state == State::Running(Health::Starting),
            })
        });
        let held = situation.held.first().cloned();
        let is_starting = is_starting || situation.is_launching || held.is_some();
        let mut this = Self { any_is_alive, is_starting, held, ..Self::default() };
        for service in services() {
            // `prune` removes the container of a finished job.
            if of_service(&service.name, containers).next().is_none() && !service.may_finish {
                this.missing.push(&service.name);
            }
            let is_minor = is_starting || line.optional.contains(&service.name);
            let waits = situation.is_launching
                || awaited(service, containers).iter().any(|progress| *progress != Progress::Met);
            let is_alive = of_service(&service.name, containers).any(Container::is_alive);
            // Somebody's `compose up` creates the new container before it stops the old one.
            let is_successor = |it: &&Container| is_alive && it.state == State::Created && !it.is_waiting;
            for container in of_service(&service.name, containers).filter(|it| !is_successor(it)) {
                this.due.extend((container.state == State::Created && !waits).then_some(container));
                match container.state {
                    State::Running(Health::Good) => {}
                    State::Exited(Some(0) | None) if service.may_finish => {}
                    // Backup scripts pause containers.
                    State::Running(Health::Starting) | State::Paused => this.doubtful.push(container),
                    State::Running(Health::Failing) if line.keeps_unhealthy => this.doubtful.push(container),
                    State::Created if waits && is_minor => this.doubtful.push(container),
                    State::Exited(Some(0)) if this.any_is_alive => this.minor.push(container),
                    _ if is_minor => this.minor.push(container),
                    _ => this.failed.push(container),
                }
            }
        }
        this
    }

    /// Whether waiting cannot help. A container that starts slowly may count as unhealthy meanwhile.
    pub(super) fn is_hopeless(&self) -> bool {
        self.failed.iter().any(|container| container.state != State::Running(Health::Failing))
    }

    /// The first failure, with the command that shows more.
    pub(super) fn failure(&self, engine: &str) -> Option<String> {
        // A container that has not started usually waits for the one that has failed.
        match self.failed.iter().min_by_key(|container| container.state == State::Created) {
            Some(container) => Some(format!("{}: {engine} logs {}", container.describe(), container.name)),
            None => self.missing.first().map(|service| format!("service {service} has no container")),
        }
    }

    pub(super) fn state(&self, engine: &str) -> PartState {
        if !self.any_is_alive && !self.is_starting {
            return PartState::Stopped;
        }
        if let (Some(service), true) = (&self.held, self.minor.is_empty() && self.missing.is_empty()) {
            return PartState::Degraded(held_stack_warning(service, HOLD_TIME.as_secs() / 60));
        }
        match (self.failure(engine), self.minor.first(), self.doubtful.first()) {
            (Some(why), ..) => PartState::Unclear(why),
            (None, Some(container), _) => {
                PartState::Degraded(incomplete_stack_warning(&container.describe(), self.is_starting))
            }
            (None, None, Some(container)) => {
                PartState::Degraded(stack_warning(&container.describe(), self.is_starting))
            }
            (None, None, None) => PartState::Running,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_waits_for_its_dependency_and_nothing_fails_meanwhile() {
        let container = |(name, state): (&str, _)| Container {
            name: name.into(),
            service: name.into(),
            state,
            is_waiting: state == State::Created,
            ..Container::default()
        };
        let judge = |condition, db, other| {
            let awaits = vec![Dependency { service: "db".into(), condition, is_required: true }];
            let services = [
                Service { name: "web".into(), awaits, ..Service::default() },
                Service { name: "db".into(), may_finish: condition == Condition::Completed, ..Service::default() },
                Service { name: "other".into(), ..Service::default() },
            ];
            let containers = [("web", State::Created), ("db", db), ("other", other)].map(container);
            let found = Judgement::of(&services, &containers, &ComposeLine::default(), Situation::default());
            let starts = matches!(found.state(""), PartState::Degraded(why) if why.ends_with(&stack_warning("", true)));
            (starts, found.due.len())
        };
        let (good, crashed) = (State::Running(Health::Good), State::Exited(Some(1)));
        for other in [good, crashed] {
            assert_eq!(judge(Condition::Completed, good, other), (true, 0));
            assert_eq!(judge(Condition::Healthy, State::Running(Health::Starting), other), (true, 0));
        }
        assert_eq!(judge(Condition::Completed, State::Exited(Some(0)), good), (true, 1));
        assert_eq!(judge(Condition::Healthy, good, good), (true, 1));
        assert_eq!(judge(Condition::Completed, crashed, good), (false, 0));
        assert_eq!(judge(Condition::Healthy, State::Running(Health::Failing), good), (false, 0));
    }

    #[test]
    fn container_with_a_restart_policy_may_exit_while_its_stack_starts() {
        let (good, crashed) = (State::Running(Health::Good), State::Exited(Some(1)));
        for (restart, db, may_retry, is_starting) in [
            ("always", good, true, true),
            ("on-failure:3", good, true, true),
            ("always", good, false, false),
            ("no", good, true, false),
            ("always", crashed, true, false),
        ] {
            let services =
                ["web", "db"].map(|name| Service { name: name.into(), restart: restart.into(), ..Service::default() });
            let containers = [("web", crashed), ("db", db)].map(|(name, state)| Container {
                service: name.into(),
                state,
                ..Container::default()
            });
            let found = Judgement::of(
                &services,
                &containers,
                &ComposeLine::default(),
                Situation { may_retry, ..Situation::default() },
            );
            assert_eq!((found.is_starting, found.is_hopeless()), (is_starting, !is_starting), "{restart}, {db:?}");
        }
    }

    #[test]
    fn stack_without_a_running_container_is_stopped_unless_it_has_a_reason() {
        let services = [Service { name: "web".into(), restart: "always".into(), ..Service::default() }];
        let is_up = |state, is_waiting, situation| {
            let containers = [Container { service: "web".into(), state, is_waiting, ..Container::default() }];
            Judgement::of(&services, &containers, &ComposeLine::default(), situation).state("docker").is_up()
        };
        let (plain, crashed, held) = (Situation::default(), State::Exited(Some(1)), ["web".to_owned()]);
        assert!(!is_up(crashed, false, plain) && !is_up(crashed, false, Situation { may_retry: true, ..plain }));
        assert!(is_up(crashed, false, Situation { held: &held, ..plain }));
        assert!(is_up(crashed, false, Situation { may_retry: true, has_siblings: true, ..plain }));
        assert!(is_up(State::Created, true, plain) && !is_up(State::Created, false, plain));
        assert!(is_up(State::Created, false, Situation { is_launching: true, ..plain }));
    }

    #[test]
    fn only_a_job_may_finish_and_health_counts() {
        let service = |name: &str| Service { name: name.into(), may_finish: name == "job", ..Service::default() };
        let container =
            |name: &str, state| Container { name: name.into(), service: name.into(), state, ..Container::default() };
        let services = [service("web"), service("job")];
        let judge = |web, job, keeps| {
            let line = ComposeLine { keeps_unhealthy: keeps, ..ComposeLine::default() };
            Judgement::of(&services, &[container("web", web), container("job", job)], &line, Situation::default())
                .state("docker")
        };
        let (good, sick, done) =
            (State::Running(Health::Good), State::Running(Health::Failing), State::Exited(Some(0)));
        assert_eq!(judge(good, done, false), PartState::Running);
        assert_eq!(judge(done, done, false), PartState::Stopped);
        assert_eq!(judge(sick, done, true), PartState::Degraded("container web is unhealthy".into()));
        for (web, job) in
            [(sick, done), (State::Exited(Some(1)), good), (good, State::Exited(Some(1))), (State::Restarting, done)]
        {
            assert!(matches!(judge(web, job, false), PartState::Unclear(_)), "{web:?}, {job:?}");
        }
        assert_eq!(
            Judgement::of(&services, &[container("job", good)], &ComposeLine::default(), Situation::default()).missing,
            ["web"]
        );
        for (web, is_hopeless) in [(good, false), (sick, false), (State::Exited(Some(1)), true)] {
            let containers = [container("web", web)];
            assert_eq!(
                Judgement::of(&services, &containers, &ComposeLine::default(), Situation::default()).is_hopeless(),
                is_hopeless
            );
        }
        let line = ComposeLine { optional: vec!["job".into()], ..ComposeLine::default() };
        let state =
            Judgement::of(&services, &[container("web", good), container("job", sick)], &line, Situation::default())
                .state("docker");
        assert_eq!(state, PartState::Degraded("runs, but container job is unhealthy".into()));
    }
}
