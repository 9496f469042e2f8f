//! The daemon's metrics: counters that events increase, and gauges read at the time of the scrape. Names and units
//! follow Prometheus conventions and must not change, because dashboards and alerts use them.

mod replication;
mod standbys;
pub(super) mod text;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use hashbrown::HashMap;
use hastmon_core::event::Event;
use hastmon_core::health::ProbeState;
use hastmon_core::hooks::Hook;
use hastmon_core::lease::FOREVER;
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::time::Instant;
use hastmon_core::types::{Role, State};
use hastmon_host::os::clock;

use self::text::{MetricType, MetricsText};
use super::notify::NotifyCounts;

/// The histogram buckets for hook durations, in seconds: from a trivial `status` to a `start` that checks a file
/// system.
const BOUNDS: [&str; 12] = ["0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "2.5", "5", "15", "60"];
/// `BOUNDS` in microseconds.
const BOUNDS_US: [u128; BOUNDS.len()] =
    [5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 15_000_000, 60_000_000];

/// The counters that events increase.
#[derive(Debug, Default)]
pub(super) struct Metrics {
    began_unix_s: u64,
    events: BTreeMap<&'static str, u64>,
    strangers: u64,
    refused: u64,
    lost: u64,
    resources: HashMap<String, ResourceMetrics>,
}

#[derive(Debug, Default)]
struct ResourceMetrics {
    takeovers: u64,
    complaints: u64,
    hooks: BTreeMap<&'static str, HookStats>,
}

/// The run statistics of one hook of one resource. Code that updates them at each heartbeat keeps this handle, to avoid
/// a lookup by name.
pub(super) type HookStats = Rc<RefCell<Durations>>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Durations {
    counts: [u64; BOUNDS.len() + 1],
    sum: Duration,
    failures: u64,
}

impl Durations {
    pub(super) fn add(&mut self, took: Duration) {
        let at = BOUNDS_US.iter().position(|bound| took.as_micros() <= *bound).unwrap_or(BOUNDS.len());
        self.counts.iter_mut().skip(at).take(1).for_each(|count| *count += 1);
        self.sum = self.sum.saturating_add(took);
    }
}

impl Metrics {
    pub(super) fn new() -> Self {
        Self {
            began_unix_s: clock::unix_time_s(),
            // Start every counter at 0, so that the first event shows as an increase.
            events: Event::KINDS.iter().map(|kind| (*kind, 0)).collect(),
            ..Self::default()
        }
    }

    /// Counts an event.
    pub(super) fn count_event(&mut self, resource: Option<&str>, event: &Event) {
        let count = event.count();
        *self.events.entry(event.kind()).or_default() += count;
        let event = if let Event::Repeated { last, .. } = event { last } else { event };
        match event {
            Event::StrangerRefused { .. } => self.strangers += count,
            Event::CallerRefused { .. } => self.refused += count,
            Event::EventsLost { count } => self.lost += count,
            _ => {}
        }
        let Some(of) = resource.map(|name| self.of(name)) else { return };
        match event {
            Event::RoleChanged { new: Role::Primary, reason, .. } if reason.is_takeover() => of.takeovers += count,
            Event::ComplaintHeard { .. } | Event::Complaining { .. } => of.complaints += count,
            Event::HookEnded { hook, outcome, took, .. } => {
                let mut durations = of.hooks.entry(hook.name()).or_default().borrow_mut();
                durations.add(*took);
                durations.failures += u64::from(!outcome.is_expected(*hook));
            }
            _ => {}
        }
    }

    /// The counter for `status` runs whose result is unchanged.
    pub(super) fn status_counter(&mut self, resource: &str) -> HookStats {
        Rc::clone(self.of(resource).hooks.entry(Hook::Status.name()).or_default())
    }

    fn of(&mut self, resource: &str) -> &mut ResourceMetrics {
        self.resources.entry_ref(resource).or_default()
    }

    /// Drops the metrics of resources that are no longer configured.
    pub(super) fn forget_gone(&mut self, daemon: &Daemon) {
        self.resources.retain(|name, _| daemon.resource(name).is_some());
    }

    /// All metrics in the Prometheus text format.
    pub(super) fn text(&self, now: Instant, daemon: &Daemon, notified: &NotifyCounts) -> String {
        let mut text = MetricsText::default();
        text.family("hastmon_build_info", MetricType::Gauge, "The version of hastmon; always 1.");
        text.sample(&[("version", env!("CARGO_PKG_VERSION")), ("node", &daemon.config().node)], 1.0);
        text.family(
            "hastmon_start_time_seconds",
            MetricType::Gauge,
            "When the daemon was started, in seconds since 1970.",
        );
        text.sample(&[], self.began_unix_s as f64);
        states(&mut text, daemon);
        leases(&mut text, now, daemon);
        workers(&mut text, now, daemon);
        probes(&mut text, daemon);
        replication::write(&mut text, now, daemon);
        standbys::write(&mut text, now, daemon);
        self.counters(&mut text, daemon, notified);
        self.hooks(&mut text, daemon);
        text.finish()
    }

    fn counters(&self, text: &mut MetricsText, daemon: &Daemon, notified: &NotifyCounts) {
        let of = |supervisor: &Supervisor| self.resources.get(&supervisor.settings().name);
        text.family(
            "hastmon_failovers_total",
            MetricType::Counter,
            "Number of failovers of the resource to this node.",
        );
        each(text, daemon, |supervisor| of(supervisor).map_or(0, |of| of.takeovers) as f64);
        text.family(
            "hastmon_complaints_total",
            MetricType::Counter,
            "Complaints that this node has received, or has sent as a witness.",
        );
        each(text, daemon, |supervisor| of(supervisor).map_or(0, |of| of.complaints) as f64);
        text.family("hastmon_refused_callers_total", MetricType::Counter, "Network connections that were refused.");
        text.sample(&[("reason", "stranger")], self.strangers as f64);
        text.sample(&[("reason", "refused")], self.refused as f64);
        text.family(
            "hastmon_events_total",
            MetricType::Counter,
            "Events by kind, as hastmonctl history --json names them.",
        );
        for (kind, count) in &self.events {
            text.sample(&[("kind", kind)], *count as f64);
        }
        text.family("hastmon_events_lost_total", MetricType::Counter, "Events that are missing in the history.");
        text.sample(&[], self.lost as f64);
        text.family(
            "hastmon_notifications_total",
            MetricType::Counter,
            "Calls of the notify script, and calls that were dropped.",
        );
        let results = [("done", &notified.done), ("failed", &notified.failed), ("left_out", &notified.left_out)];
        for (result, count) in results {
            text.sample(&[("result", result)], count.get() as f64);
        }
    }

    /// Writes a series for every resource and hook from the start. A series that first appears with a failure shows no
    /// increase, and raises no alert.
    fn hooks(&self, text: &mut MetricsText, daemon: &Daemon) {
        let of = |resource: &str, hook: &str| {
            self.resources.get(resource).and_then(|of| Some(*of.hooks.get(hook)?.borrow())).unwrap_or_default()
        };
        let all = || {
            let names = daemon.resources().iter().map(|supervisor| supervisor.settings().name.as_str());
            names.flat_map(|resource| Hook::NAMES.iter().map(move |hook| (resource, *hook)))
        };
        text.family("hastmon_hook_duration_seconds", MetricType::Histogram, "How long calls of the script took.");
        for (resource, hook) in all() {
            let durations = of(resource, hook);
            let labels = [("resource", resource), ("hook", hook)];
            text.histogram(&labels, &BOUNDS, &durations.counts, durations.sum.as_secs_f64());
        }
        text.family("hastmon_hook_failures_total", MetricType::Counter, "Script calls that failed.");
        for (resource, hook) in all() {
            text.sample(&[("resource", resource), ("hook", hook)], of(resource, hook).failures as f64);
        }
    }
}

/// Writes one sample for each resource.
fn each(text: &mut MetricsText, daemon: &Daemon, value: impl Fn(&Supervisor) -> f64) {
    for supervisor in daemon.resources() {
        text.sample(&[("resource", &supervisor.settings().name)], value(supervisor));
    }
}

fn states(text: &mut MetricsText, daemon: &Daemon) {
    let one_if = |yes: bool| f64::from(u8::from(yes));
    text.family("hastmon_role", MetricType::Gauge, "1 for the role of this node, 0 for the others.");
    for supervisor in daemon.resources() {
        for role in Role::ALL {
            let labels = [("resource", supervisor.settings().name.as_str()), ("role", role.as_str())];
            text.sample(&labels, one_if(supervisor.role() == role));
        }
    }
    text.family("hastmon_state", MetricType::Gauge, "1 for the state of the resource on this node, 0 for the others.");
    for supervisor in daemon.resources() {
        let now = supervisor.state().unwrap_or(State::Unknown);
        for state in State::ALL {
            let labels = [("resource", supervisor.settings().name.as_str()), ("state", state.as_str())];
            text.sample(&labels, one_if(now == state));
        }
    }
    text.family("hastmon_start_attempts", MetricType::Gauge, "Attempts to start the resource since it last ran.");
    each(text, daemon, |supervisor| supervisor.role_machine().map_or(0.0, |machine| f64::from(machine.attempts())));
}

/// A check has series only on the node that runs the resource.
fn probes(text: &mut MetricsText, daemon: &Daemon) {
    let all = || {
        daemon.resources().iter().flat_map(|supervisor| {
            supervisor.health().probes().map(|(report, failures)| {
                let name = supervisor.settings().name.as_str();
                (
                    [("resource", name), ("keyword", report.kind.into()), ("probe", report.name.as_str())],
                    report.state,
                    failures,
                )
            })
        })
    };
    text.family("hastmon_probe_failing", MetricType::Gauge, "1 while a check or a requirement fails on this node.");
    all().for_each(|(labels, state, _)| text.sample(&labels, f64::from(u8::from(state == ProbeState::Failing))));
    text.family(
        "hastmon_probe_failures_total",
        MetricType::Counter,
        "Failed attempts of a probe since it was started.",
    );
    all().for_each(|(labels, _, failures)| text.sample(&labels, failures as f64));
}

fn leases(text: &mut MetricsText, now: Instant, daemon: &Daemon) {
    text.family(
        "hastmon_lease_epoch",
        MetricType::Gauge,
        "The highest epoch of a lease that this node knows; 0 without one.",
    );
    each(text, daemon, |supervisor| supervisor.epoch().unwrap_or(0) as f64);
    text.family(
        "hastmon_lease_held",
        MetricType::Gauge,
        "1 if this node holds the lease, by votes or forced by an operator.",
    );
    each(text, daemon, |supervisor| f64::from(u8::from(supervisor.holds_lease(now))));
    text.family(
        "hastmon_lease_remaining_seconds",
        MetricType::Gauge,
        "Time until this node's lease expires if it is not renewed; +Inf while a quorum keeps its votes for it.",
    );
    each(text, daemon, |supervisor| {
        let until = supervisor.held_until().filter(|_| supervisor.role() == Role::Primary);
        let left = |until: Instant| if until == FOREVER { f64::INFINITY } else { until.since(now).as_secs_f64() };
        until.map_or(0.0, left)
    });
    text.family(
        "hastmon_paused",
        MetricType::Gauge,
        "1 if the resource is paused: nothing is started, stopped or taken over.",
    );
    each(text, daemon, |supervisor| f64::from(u8::from(supervisor.is_paused())));
    text.family("hastmon_stopped", MetricType::Gauge, "1 if an operator has stopped the resource on all nodes.");
    each(text, daemon, |supervisor| f64::from(u8::from(supervisor.is_stopped())));
    text.family("hastmon_drained", MetricType::Gauge, "1 if this node is drained.");
    each(text, daemon, |of| f64::from(u8::from(of.restrictions().drain_of(daemon.own_name()).is_some())));
    text.family(
        "hastmon_votes_kept",
        MetricType::Gauge,
        "Nodes that keep their votes for this one while it is paused.",
    );
    each(text, daemon, |supervisor| supervisor.quorum().map_or(0.0, |lease| f64::from(lease.pinned_votes())));
    text.family(
        "hastmon_lease_forced",
        MetricType::Gauge,
        "1 if an operator has made this node primary without a majority.",
    );
    each(text, daemon, |supervisor| f64::from(u8::from(supervisor.runs_by_force())));
    text.family("hastmon_voters", MetricType::Gauge, "Nodes that vote on the resource.");
    each(text, daemon, |supervisor| supervisor.settings().nodes.len() as f64);
    text.family(
        "hastmon_votes_reachable",
        MetricType::Gauge,
        "Nodes that vote and that this node reaches, itself included.",
    );
    each(text, daemon, |supervisor| supervisor.quorum().map_or(0.0, |lease| f64::from(lease.reachable_voters())));
    text.family(
        "hastmon_gives_votes",
        MetricType::Gauge,
        "0 while this node cannot vote because it cannot read or write its recorded votes.",
    );
    each(text, daemon, |supervisor| f64::from(u8::from(supervisor.can_vote())));
    text.family("hastmon_votes", MetricType::Gauge, "Votes that this node has.");
    each(text, daemon, |supervisor| supervisor.quorum().map_or(0.0, |lease| f64::from(lease.votes())));
}

fn workers(text: &mut MetricsText, now: Instant, daemon: &Daemon) {
    text.family("hastmon_complaints", MetricType::Gauge, "Complaints that have not expired.");
    each(text, daemon, |supervisor| f64::from(supervisor.complaints(now)));
    text.family(
        "hastmon_complaints_threshold",
        MetricType::Gauge,
        "With --legacy-peers, a secondary takes over when it has more complaints than this.",
    );
    each(text, daemon, |supervisor| f64::from(supervisor.settings().complaint_count));
    text.family(
        "hastmon_heartbeat_interval_seconds",
        MetricType::Gauge,
        "The time between two heartbeats, as configured.",
    );
    each(text, daemon, |supervisor| supervisor.settings().heartbeat_interval.as_secs_f64());
    text.family(
        "hastmon_heartbeat_lateness_seconds",
        MetricType::Gauge,
        "The worker's longest delay in the last minute; 0 if below a tenth of a heartbeat.",
    );
    each(text, daemon, |supervisor| supervisor.lateness(now).map_or(0.0, |late| late.as_secs_f64()));
    text.family(
        "hastmon_worker_silent_seconds",
        MetricType::Gauge,
        "How long the worker has been unresponsive; 0 while it responds.",
    );
    each(text, daemon, |supervisor| supervisor.stuck_for(now).map_or(0.0, |silent| silent.as_secs_f64()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use hastmon_core::config::{NodeName, load};
    use hastmon_core::event::RoleReason;
    use hastmon_core::hooks::{Exit, HookOutcome};
    use hastmon_core::node::PeerProtocol;

    fn daemon() -> Daemon {
        let text = "resource web { exec /x on a { remote none } } resource db { exec /x on a { remote none } }";
        let config = load(text, &NodeName::new("a").unwrap()).config.unwrap();
        Daemon::new(Instant::from_nanos(1), config, PeerProtocol::Lease, 1).0
    }

    fn shown(metrics: &Metrics) -> String {
        metrics.text(Instant::from_nanos(2), &daemon(), &NotifyCounts::default())
    }

    fn ended(hook: Hook, code: i32, ms: u64) -> Event {
        let outcome = HookOutcome::Ended(Exit::Code(code));
        Event::HookEnded {
            hook,
            outcome,
            took: Duration::from_millis(ms),
            output: Vec::new(),
            parts: Vec::new(),
            is_left_over: false,
        }
    }

    #[test]
    fn events_are_counted_including_suppressed_repeats() {
        let mut metrics = Metrics::new();
        let stranger = Event::StrangerRefused { address: "192.0.2.1".to_string(), expected: String::new() };
        metrics.count_event(None, &Event::Repeated { last: Box::new(stranger.clone()), others: 41 });
        metrics.count_event(None, &stranger);
        let reason = RoleReason::Takeover { complaints: 4 };
        metrics.count_event(Some("web"), &Event::RoleChanged { old: Role::Secondary, new: Role::Primary, reason });
        let reason = RoleReason::Operator("hastmonctl".to_string());
        metrics.count_event(Some("db"), &Event::RoleChanged { old: Role::Init, new: Role::Primary, reason });
        metrics.count_event(Some("web"), &Event::Complaining { count: 1, is_expected: false });
        let text = shown(&metrics);
        for line in [
            "hastmon_refused_callers_total{reason=\"stranger\"} 43",
            "hastmon_events_total{kind=\"stranger_refused\"} 43",
            "hastmon_events_total{kind=\"role_changed\"} 2",
            "hastmon_events_total{kind=\"rebooting\"} 0",
            "hastmon_failovers_total{resource=\"web\"} 1",
            "hastmon_failovers_total{resource=\"db\"} 0",
            "hastmon_complaints_total{resource=\"web\"} 1",
            "hastmon_role{resource=\"web\",role=\"init\"} 1",
            "hastmon_state{resource=\"web\",state=\"run\"} 0",
        ] {
            assert!(text.contains(&format!("{line}\n")), "{line}: {text}");
        }
    }

    #[test]
    fn hook_runs_are_counted_by_duration() {
        let mut metrics = Metrics::new();
        metrics.count_event(Some("web"), &ended(Hook::Start, 1, 70));
        metrics.count_event(Some("web"), &ended(Hook::Start, 0, 600_000));
        metrics.count_event(Some("web"), &ended(Hook::Status, 1, 5));
        [6, 4].into_iter().for_each(|ms| metrics.status_counter("web").borrow_mut().add(Duration::from_millis(ms)));
        let text = shown(&metrics);
        for line in [
            "hastmon_hook_duration_seconds_bucket{resource=\"web\",hook=\"start\",le=\"0.05\"} 0",
            "hastmon_hook_duration_seconds_bucket{resource=\"web\",hook=\"start\",le=\"0.1\"} 1",
            "hastmon_hook_duration_seconds_bucket{resource=\"web\",hook=\"start\",le=\"60\"} 1",
            "hastmon_hook_duration_seconds_bucket{resource=\"web\",hook=\"start\",le=\"+Inf\"} 2",
            "hastmon_hook_duration_seconds_sum{resource=\"web\",hook=\"start\"} 600.07",
            "hastmon_hook_duration_seconds_bucket{resource=\"web\",hook=\"status\",le=\"0.005\"} 2",
            "hastmon_hook_duration_seconds_count{resource=\"web\",hook=\"status\"} 3",
            "hastmon_hook_failures_total{resource=\"web\",hook=\"start\"} 1",
            "hastmon_hook_failures_total{resource=\"web\",hook=\"status\"} 0",
        ] {
            assert!(text.contains(&format!("{line}\n")), "{line}: {text}");
        }
    }

    #[test]
    fn every_series_exists_from_the_start() {
        let series = |metrics: &Metrics| {
            let text = shown(metrics);
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            lines.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect::<Vec<_>>()
        };
        let mut metrics = Metrics::new();
        let before = series(&metrics);
        assert!(before.contains(&"hastmon_hook_failures_total{resource=\"db\",hook=\"start\"}".to_owned()));
        let role = Hook::Role { old: Role::Init, new: Role::Primary };
        for hook in
            [Hook::Start, Hook::Stop, Hook::Kill, Hook::Status, Hook::Connect, Hook::Disconnect, Hook::Complain, role]
        {
            metrics.count_event(Some("web"), &ended(hook, 2, 1));
        }
        metrics
            .count_event(None, &Event::StrangerRefused { address: "192.0.2.1".to_string(), expected: String::new() });
        assert_eq!(series(&metrics), before);
    }

    #[test]
    fn metrics_of_a_removed_resource_are_dropped() {
        let mut metrics = Metrics::new();
        metrics.count_event(Some("old"), &ended(Hook::Start, 0, 1));
        metrics.count_event(Some("web"), &ended(Hook::Start, 0, 1));
        metrics.forget_gone(&daemon());
        let text = shown(&metrics);
        assert!(!text.contains("\"old\"") && text.contains("resource=\"web\",hook=\"start\""), "{text}");
    }
}
