//! Decides which state the containers of a stack amount to. Does no I/O.

use hastmon_config::ComposeLine;

use super::model::Service;
use crate::PartState;
use crate::container::{Container, Health, State};

/// The containers of a stack, compared with its services.
#[derive(Default)]
pub(super) struct Judgement<'a> {
    /// The services without a container.
    pub(super) missing: Vec<&'a str>,
    /// The containers that need a restart.
    pub(super) failed: Vec<&'a Container>,
    /// The containers that need one too, but are no reason to move: they are optional, or have ended in order.
    pub(super) minor: Vec<&'a Container>,
    /// The containers that run, but are not known to be healthy.
    doubtful: Vec<&'a Container>,
    pub(super) any_is_alive: bool,
}

impl<'a> Judgement<'a> {
    pub(super) fn of(services: &'a [Service], containers: &'a [Container], line: &ComposeLine) -> Self {
        let mut this = Self { any_is_alive: containers.iter().any(Container::is_alive), ..Self::default() };
        for service in services {
            let own: Vec<_> = containers.iter().filter(|it| it.service == service.name && !it.is_one_off).collect();
            // `prune` removes the container of a finished job.
            if own.is_empty() && !service.may_finish {
                this.missing.push(&service.name);
            }
            for container in own {
                match container.state {
                    State::Running(Health::Good) => {}
                    State::Exited(Some(0) | None) if service.may_finish => {}
                    // Backup scripts pause containers.
                    State::Running(Health::Starting) | State::Paused => this.doubtful.push(container),
                    State::Running(Health::Failing) if line.keeps_unhealthy => this.doubtful.push(container),
                    State::Exited(Some(0)) if this.any_is_alive => this.minor.push(container),
                    _ if line.optional.contains(&service.name) => this.minor.push(container),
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
        if !self.any_is_alive {
            return PartState::Stopped;
        }
        match (self.failure(engine), self.minor.first(), self.doubtful.first()) {
            (Some(why), ..) => PartState::Unclear(why),
            (None, Some(container), _) => {
                PartState::Degraded(format!("{}{}", ComposeLine::RUNS_IN_PART, container.describe()))
            }
            (None, None, Some(container)) => PartState::Degraded(container.describe()),
            (None, None, None) => PartState::Running,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_may_finish_and_health_counts() {
        let service = |name: &str| Service { name: name.into(), may_finish: name == "job", ..Service::default() };
        let container =
            |name: &str, state| Container { name: name.into(), service: name.into(), state, ..Container::default() };
        let services = [service("web"), service("job")];
        let judge = |web, job, keeps| {
            let line = ComposeLine { keeps_unhealthy: keeps, ..ComposeLine::default() };
            Judgement::of(&services, &[container("web", web), container("job", job)], &line).state("docker")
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
        assert_eq!(Judgement::of(&services, &[container("job", good)], &ComposeLine::default()).missing, ["web"]);
        for (web, is_hopeless) in [(good, false), (sick, false), (State::Exited(Some(1)), true)] {
            let containers = [container("web", web)];
            assert_eq!(Judgement::of(&services, &containers, &ComposeLine::default()).is_hopeless(), is_hopeless);
        }
        let line = ComposeLine { optional: vec!["job".into()], ..ComposeLine::default() };
        let state = Judgement::of(&services, &[container("web", good), container("job", sick)], &line).state("docker");
        assert_eq!(state, PartState::Degraded("runs, but container job is unhealthy".into()));
    }
}
