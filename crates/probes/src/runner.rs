//! Holds one probe's state between attempts, and passes each attempt to the code for its target.

use std::time::Duration;

use hastmon_config::format_duration;

use crate::context::Context;
#[cfg(target_os = "linux")]
use crate::linux::{Link, Process, Unit, last_restart};
use crate::outcome::{Outcome, Step};
#[cfg(not(target_os = "linux"))]
use crate::polled::{Link, Process, Unit, last_restart};
use crate::probe::{Probe, Target};
use crate::{command, deadline, http, ping, tcp};

/// Longer times are cut to a year, so that adding them to the clock cannot overflow.
pub(crate) const MAX_TIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Makes one attempt. Needs a Tokio runtime with I/O and timers.
pub async fn run_once(probe: &Probe) -> Outcome {
    Runner::new(probe).attempt().await
}

pub(crate) struct Runner {
    kind: Kind,
    timeout: Duration,
    context: Context,
}

enum Kind {
    Http(http::Client),
    Tcp(String, u16),
    Unit(Unit),
    Process(Process),
    Link(Link),
    Ping(Vec<String>),
    Command(Vec<String>, Vec<(String, String)>),
}

impl Runner {
    pub(crate) fn new(probe: &Probe) -> Self {
        let kind = match probe.target.clone() {
            Target::Http(options) => Kind::Http(http::Client::new(options)),
            Target::Tcp { host, port } => Kind::Tcp(host, port),
            Target::Unit(name) => Kind::Unit(Unit::new(name)),
            Target::Process(name) => Kind::Process(Process::new(name)),
            Target::Link(name) => Kind::Link(Link::new(name, &probe.units)),
            Target::Ping(hosts) => Kind::Ping(hosts),
            Target::Command(words) => Kind::Command(words, probe.environment.clone()),
        };
        Self { kind, timeout: probe.timeout.min(MAX_TIME), context: Context::new() }
    }

    pub(crate) async fn attempt(&mut self) -> Outcome {
        let Self { kind, timeout, context } = self;
        let lead = match kind {
            Kind::Command(..) => "did not exit",
            Kind::Unit(_) => "no answer from the service manager",
            _ => "no answer",
        };
        let timed_out = || {
            let lead = if context.is_resolving() { "no answer from the name server" } else { lead };
            format!("{lead} within {}", format_duration(*timeout))
        };
        let mut attempt = Box::pin(async { kind.attempt(context).await.map_or_else(|other| other, Outcome::Passed) });
        deadline::run(attempt.as_mut(), *timeout, || context.is_starting_program(), timed_out).await.sanitized()
    }

    /// How long ago one of these units was last started on request.
    pub(crate) async fn last_restart(&self, units: &[String]) -> Option<Duration> {
        if matches!(self.kind, Kind::Link(_)) { None } else { last_restart(&self.context, units).await }
    }

    /// Returns when an event shows that the target has changed since the last attempt. Safe to cancel.
    pub(crate) async fn changed(&mut self) {
        match &mut self.kind {
            #[cfg(target_os = "linux")]
            Kind::Unit(unit) => unit.changed().await,
            #[cfg(target_os = "linux")]
            Kind::Process(process) => process.changed().await,
            #[cfg(target_os = "linux")]
            Kind::Link(link) => link.changed(&self.context).await,
            _ => std::future::pending().await,
        }
    }
}

impl Kind {
    async fn attempt(&mut self, context: &Context) -> Step<String> {
        match self {
            Self::Http(client) => client.attempt(context).await,
            Self::Tcp(host, port) => tcp::attempt(context, host, *port).await,
            Self::Unit(unit) => unit.attempt(context).await,
            Self::Process(process) => process.attempt(context).await,
            Self::Link(link) => link.attempt(context).await,
            Self::Ping(hosts) => ping::attempt(context, hosts).await,
            Self::Command(words, environment) => command::attempt(context, words, environment).await,
        }
    }
}
