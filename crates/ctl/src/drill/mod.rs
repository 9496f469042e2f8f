//! `hastmonctl drill`: switches a resource to another node and back, for a given number of rounds. It only requests
//! ordinary switchovers, so all their safety checks apply. `report` formats the output.

mod content;
mod report;
mod routes;

use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hastmon_cluster::verdict::Before;
use hastmon_core::config::Resource;
use hastmon_core::pause::Pause;
use hastmon_core::readiness::Cause;
use hastmon_core::types::{Role, State};
use hastmon_core::wire::detail::{NodeDetail, StatusDetail};
use hastmon_core::wire::reply::{Entry, ResourceStatus, SwitchoverReply};
use hastmon_core::wire::request::Request;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::history::reader::{EventFilter, HistoryReader};
use hastmon_host::os::{clock, sysexits, thread};
use hastmon_left_behind::Scope;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::report::{Direction, DrillOutcome, DrillReport, Leg, format_secs};
use self::routes::RouteTests;
use crate::cli::{CtlArgs, DrillArgs};
use crate::client::{ControlError, confirm, control_in_use, print, status};
use crate::left_behind::Search;
use crate::waiting::Wait;
use crate::{forward, unlogged, verdict};

/// The polling interval while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leg waits this many heartbeats, plus `SETTLE_TIMEOUT`, for the nodes to learn the result of the previous
/// switchover.
const SETTLE_BEATS: u32 = 4;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// In the first round, the resource stays on the other node for this many heartbeats. This catches a service that exits
/// just after starting, for example because its port is taken.
const STAY_BEATS: u32 = 3;
/// The lower and upper bound of the stay on the other node.
const STAY: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(10);
/// The longest wait for a standby to be ready again after the last switchover. A database must restart and catch up.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of recent events searched for earlier durations of `start` and `stop`.
const LAST_EVENTS: u64 = 2000;

/// This node's view of the resource.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DrillView {
    node: String,
    role: Role,
    state: Option<State>,
    runs_on: Option<String>,
    /// The primary, when it is starting the resource or finds that only some of it runs.
    starts_on: Option<String>,
    in_reach: u32,
    needed: u32,
    voters: u32,
    heartbeat: Duration,
    /// If the resource is paused, the message that explains why a switchover is refused.
    paused: Option<String>,
    /// The standbys to which a failover would not work, each with the verdict. A node that still reports being primary
    /// is among them.
    unready: Vec<(String, String)>,
    replicates: bool,
}

/// Whether a leg can begin.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LegReadiness {
    Yes,
    /// The resource is already on the target node.
    Already,
    /// Not now, for this reason, which may be temporary.
    Not(String),
}

/// The operations that a drill needs. Tests replace them with a fake.
trait DrillCluster {
    /// Queries the current state of the resource.
    fn observe(&mut self) -> Result<DrillView, String>;
    /// Requests a switchover. `Err` means that there was no reply.
    fn switch(&mut self, to: Option<&str>) -> Result<SwitchoverReply, String>;
    /// Fails if the running server does worse in its checks than before the drill.
    fn verdict(&mut self) -> Result<(), String>;
    /// Makes the standby `from` connect through the routes, if the resource has any.
    fn test_routes(&mut self, tests: &mut RouteTests, from: &str, primary: &str);
    /// Lists the places that the service writes to on the node where it runs now.
    fn search_files(&mut self);
    /// Sleeps briefly and returns the time that passed.
    fn pause(&mut self) -> Duration;
    /// Whether the drill was interrupted by a signal.
    fn is_interrupted(&self) -> bool;
    /// Reports a finished leg.
    fn report_leg(&mut self, leg: &Leg);
}

impl DrillView {
    fn of(resource: &str, status: &ResourceStatus) -> Option<Self> {
        let detail = status.detail.as_ref()?;
        let pause = |(node, paused)| Pause { version: 0, node, paused: Some(paused), ..Default::default() };
        let starts = |node: &&NodeDetail| {
            node.role == Some(Role::Primary) && matches!(node.state, Some(State::Starting | State::Unknown))
        };
        let verdicts = detail.standbys.iter().filter(|verdict| !verdict.causes.is_empty());
        let primaries = detail.nodes.iter().filter(|node| node.role == Some(Role::Primary) && node.node != detail.node);
        let unready = verdicts.map(|verdict| (verdict.node.clone(), verdict.describe().to_string()));
        let unready = unready.chain(primaries.map(|it| (it.node.clone(), format!("{} is not a standby yet", it.node))));
        Some(Self {
            unready: unready.collect(),
            replicates: detail.replication.is_some(),
            node: detail.node.clone(),
            role: status.role,
            state: status.worker.as_ref().map(|worker| worker.state),
            runs_on: detail.runs_on.clone(),
            starts_on: detail.nodes.iter().find(starts).map(|node| node.node.clone()),
            in_reach: detail.reachable.unwrap_or(detail.voters),
            needed: detail.needed,
            voters: detail.voters,
            heartbeat: status.heartbeat,
            paused: detail.pause.clone().map(|message| pause(message).refusal_message(resource)),
        })
    }

    fn runs_here(&self) -> bool {
        self.role == Role::Primary && self.state == Some(State::Run)
    }

    fn why_not(&self) -> Option<String> {
        self.paused.clone().or_else(|| self.no_majority())
    }

    fn no_majority(&self) -> Option<String> {
        let Self { node, in_reach, needed, voters, .. } = self;
        (in_reach < needed)
            .then(|| format!("{in_reach} of {voters} nodes are in reach of {node}, which needs {needed}"))
    }

    /// Whether the resource can be moved away from this node.
    fn ready_to_leave(&self) -> LegReadiness {
        let (node, role) = (&self.node, self.role.in_words());
        let state = self.state.map_or("unknown", State::as_str);
        let elsewhere = self.runs_on.as_ref().filter(|other| *other != node);
        match elsewhere {
            _ if self.runs_here() => self.why_not().map_or(LegReadiness::Yes, LegReadiness::Not),
            Some(other) => {
                LegReadiness::Not(format!("{node} is {role} and not primary: run the drill on {other}, which runs it"))
            }
            None if self.role == Role::Primary => {
                LegReadiness::Not(format!("it does not run on {node}: its state is {state}"))
            }
            None => LegReadiness::Not(format!("{node} is {role} and not primary")),
        }
    }

    /// Whether the resource can be moved back to this node from `from`.
    fn ready_to_return(&self, from: &str) -> LegReadiness {
        let Self { node, role, .. } = self;
        let state = self.state.map_or("unknown", State::as_str);
        match &self.runs_on {
            _ if self.runs_here() => LegReadiness::Already,
            Some(other) if other != from => {
                LegReadiness::Not(format!("it does not run on {from} any more, but on {other}"))
            }
            None => LegReadiness::Not(format!("{from} is not known to run it")),
            Some(_) if (*role, self.state) != (Role::Secondary, Some(State::Stopped)) => {
                LegReadiness::Not(format!("{node} is {role}, its state is {state}"))
            }
            Some(_) => self.why_not().map_or(LegReadiness::Yes, LegReadiness::Not),
        }
    }

    fn settle_timeout(&self) -> Duration {
        SETTLE_TIMEOUT + self.heartbeat * SETTLE_BEATS
    }
}

/// The next leg, if any. A successful outward leg is always followed by the return leg, even after an interruption.
fn next_leg(legs: &[Leg], rounds: u32, is_interrupted: bool) -> Option<(u32, Direction)> {
    match legs.last() {
        Some(Leg { outcome: Err(_), .. }) => None,
        Some(Leg { direction: Direction::There, round, .. }) => Some((*round, Direction::Back)),
        Some(Leg { round, .. }) if *round >= rounds => None,
        _ if is_interrupted => None,
        Some(Leg { round, .. }) => Some((round + 1, Direction::There)),
        None => Some((1, Direction::There)),
    }
}

/// The result of attempting a leg.
enum LegResult {
    /// The leg has finished, successfully or not.
    Finished(Leg),
    /// The switchover was refused for this reason, and nothing was stopped.
    Refused(String),
    /// The leg was not started, because the drill was interrupted.
    Cancelled,
}

struct DrillRun<'a, C> {
    cluster: &'a mut C,
    report: DrillReport,
}

impl<C: DrillCluster> DrillRun<'_, C> {
    fn run_all(mut self, before: &DrillView) -> DrillReport {
        while let Some((round, direction)) = next_leg(&self.report.legs, self.report.rounds, self.is_cancelled()) {
            let leg = match self.leg(round, direction) {
                LegResult::Finished(leg) => leg,
                LegResult::Refused(why) if self.report.legs.is_empty() => {
                    self.report.end = DrillOutcome::Refused(why);
                    break;
                }
                LegResult::Refused(why) => {
                    let node = self.target(direction);
                    Leg { round, direction, node, steps: Vec::new(), outcome: Err(why) }
                }
                LegResult::Cancelled => break,
            };
            if let Err(why) = &leg.outcome {
                self.report.end = DrillOutcome::Failed(why.clone());
            }
            self.cluster.report_leg(&leg);
            let has_arrived = (round, direction) == (1, Direction::There) && leg.outcome.is_ok();
            let is_tested =
                leg.outcome.is_ok() && (has_arrived || (round, direction) == (self.report.rounds, Direction::Back));
            self.report.legs.push(leg);
            if is_tested && let Err(why) = self.cluster.verdict() {
                self.report.end = DrillOutcome::DoesNotStay(why);
                continue;
            }
            if let Some(node) = has_arrived.then(|| self.crashed_on()).flatten() {
                self.report.end = DrillOutcome::DoesNotStay(format!(
                    "the resource exited on {node} right after it started, so a failover to {node} would not work. Run there: hastmonctl explain {}",
                    self.report.resource
                ));
            }
            if has_arrived && !self.is_cancelled() {
                self.cluster.search_files();
            }
            if is_tested {
                self.test_routes(direction);
            }
        }
        if let Some(why) = self.report.routes.failure().filter(|_| self.report.end == DrillOutcome::Done) {
            self.report.end = DrillOutcome::DoesNotStay(why);
        }
        let is_short = u32::try_from(self.report.completed()).is_ok_and(|done| done < self.report.rounds);
        if self.report.end == DrillOutcome::Done && is_short {
            self.report.end = DrillOutcome::Interrupted;
        }
        self.await_standby(before);
        self.locate_resource();
        self.report
    }

    /// Makes the node that the resource has just left connect to it.
    fn test_routes(&mut self, direction: Direction) {
        let (Some(home), Some(other), false) = (&self.report.from, &self.report.to, self.is_cancelled()) else {
            return;
        };
        let (from, primary) = if direction == Direction::There { (home, other) } else { (other, home) };
        self.cluster.test_routes(&mut self.report.routes, from, primary);
    }

    /// Waits until a failover to the other node would work again. If it would not have worked before the drill either,
    /// the drill does not fail, and waits only briefly for a replica.
    fn await_standby(&mut self, before: &DrillView) {
        let Some(to) = self.report.to.clone() else { return };
        let verdict = |view: &DrillView| view.unready.iter().find(|(node, _)| *node == to).map(|(_, why)| why.clone());
        let timeout = match verdict(before) {
            None => READY_TIMEOUT,
            Some(_) if before.replicates => before.settle_timeout(),
            Some(_) => Duration::ZERO,
        };
        let (mut waited, wait) = (Duration::ZERO, Wait::new(format!("{to} is not ready for a failover yet")));
        while !self.is_cancelled() {
            let Some(why) = self.cluster.observe().map_or_else(Some, |view| verdict(&view)) else { return };
            if waited >= timeout {
                match verdict(before) {
                    None => self.report.end = DrillOutcome::NoFailover(why),
                    Some(_) => log::warn!("A failover would not work, as before the drill: {why}"),
                }
                return;
            }
            wait.set(why);
            waited += self.cluster.pause();
        }
    }

    fn is_cancelled(&self) -> bool {
        self.cluster.is_interrupted() || self.report.end != DrillOutcome::Done
    }

    /// Watches the resource on the other node for a moment. Returns that node if it has to restart the resource.
    fn crashed_on(&mut self) -> Option<String> {
        let (mut waited, _wait) = (Duration::ZERO, Wait::new("the drill checks that the resource keeps running"));
        loop {
            let view =
                self.cluster.observe().ok().filter(|view| !view.runs_here() && !self.cluster.is_interrupted())?;
            if view.starts_on.is_some() && view.starts_on == self.report.to {
                return view.starts_on;
            }
            if waited >= (view.heartbeat * STAY_BEATS).clamp(*STAY.start(), *STAY.end()) {
                return None;
            }
            waited += self.cluster.pause();
        }
    }

    fn target(&self, direction: Direction) -> Option<String> {
        match direction {
            Direction::There => self.report.to.clone(),
            Direction::Back => self.report.from.clone(),
        }
    }

    /// Runs one leg. A refused switchover stops nothing, so every leg but the first is retried while the nodes catch up
    /// with each other's state.
    fn leg(&mut self, round: u32, direction: Direction) -> LegResult {
        let mut waited = Duration::ZERO;
        let wait = Wait::new("the switchover has not begun");
        loop {
            let view = self.cluster.observe();
            let timeout = view.as_ref().map_or(SETTLE_TIMEOUT, DrillView::settle_timeout);
            let ready = self.ready(direction, view);
            let node = self.target(direction);
            let why = match ready {
                LegReadiness::Already => {
                    return LegResult::Finished(Leg { round, direction, node, steps: Vec::new(), outcome: Ok(()) });
                }
                LegReadiness::Not(why) => why,
                LegReadiness::Yes => match self.cluster.switch(node.as_deref()) {
                    Ok(SwitchoverReply { outcome: Err(why), steps }) if steps.is_empty() => why,
                    Ok(SwitchoverReply { outcome, steps }) => {
                        let node = node.or_else(|| self.learn_target());
                        return LegResult::Finished(Leg { round, direction, node, steps, outcome });
                    }
                    // Without a reply, it is unknown how far the switchover got.
                    Err(why) => {
                        return LegResult::Finished(Leg {
                            round,
                            direction,
                            node,
                            steps: Vec::new(),
                            outcome: Err(why),
                        });
                    }
                },
            };
            if direction == Direction::There && self.cluster.is_interrupted() {
                return LegResult::Cancelled;
            }
            if self.report.legs.is_empty() || waited >= timeout {
                return LegResult::Refused(why);
            }
            wait.set(why);
            waited += self.cluster.pause();
        }
    }

    fn ready(&mut self, direction: Direction, view: Result<DrillView, String>) -> LegReadiness {
        let view = match view {
            Ok(view) => view,
            Err(why) => return LegReadiness::Not(why),
        };
        self.report.from.get_or_insert_with(|| view.node.clone());
        match (direction, &self.report.to) {
            (Direction::There, _) => view.ready_to_leave(),
            (Direction::Back, Some(to)) => view.ready_to_return(to),
            (Direction::Back, None) => LegReadiness::Not("it is not known where it runs".to_string()),
        }
    }

    /// Records the node that the daemon chose when no target was given. It is the target of all later rounds.
    fn learn_target(&mut self) -> Option<String> {
        let view = self.cluster.observe().ok()?;
        self.report.to = view.runs_on.filter(|node| Some(node) != self.report.from.as_ref());
        self.report.to.clone()
    }

    /// Records where the resource runs at the end. After a failure, that may take a moment to be known.
    fn locate_resource(&mut self) {
        let (mut waited, _wait) = (Duration::ZERO, Wait::new("no node is known to run the resource"));
        loop {
            let view = self.cluster.observe();
            let timeout = view.as_ref().map_or(Duration::ZERO, DrillView::settle_timeout);
            self.report.runs_on = view.ok().and_then(|view| view.runs_on);
            if self.report.runs_on.is_some() || waited >= timeout || matches!(self.report.end, DrillOutcome::Refused(_))
            {
                return;
            }
            waited += self.cluster.pause();
        }
    }
}

/// The daemon of the node on which the resource runs when the drill begins.
struct HomeDaemon {
    control: PathBuf,
    /// `None` for this node.
    node: Option<String>,
    resource: String,
    is_interrupted: Arc<AtomicBool>,
    shows_legs: bool,
    has_routes: bool,
    /// `None` if the resource has no server with checks.
    before: Option<Before>,
    search: Search,
}

impl DrillCluster for HomeDaemon {
    fn observe(&mut self) -> Result<DrillView, String> {
        let entries = match &self.node {
            Some(node) => forward::status_on(&self.control, node, &self.resource)?,
            None => status(&self.control, std::slice::from_ref(&self.resource))?,
        };
        let Some(Entry { outcome: Ok(status), .. }) = entries.first() else {
            return Err(format!("there is no resource {} on this node", self.resource));
        };
        DrillView::of(&self.resource, status).ok_or_else(|| "hastmon and hastmonctl are different versions".to_string())
    }

    fn switch(&mut self, to: Option<&str>) -> Result<SwitchoverReply, String> {
        let request = Request::Switchover { resource: self.resource.clone(), to: to.map(ToString::to_string) };
        forward::ask(&self.control, self.node.as_deref(), &request, SwitchoverReply::decode)
            .map_err(|error| error.to_string())
    }

    fn verdict(&mut self) -> Result<(), String> {
        self.before.as_ref().map_or(Ok(()), |before| verdict::of_primary(&self.control, &self.resource, before))
    }

    fn test_routes(&mut self, tests: &mut RouteTests, from: &str, primary: &str) {
        if self.has_routes {
            tests.run(&self.control, &self.resource, from, primary);
        }
    }

    fn search_files(&mut self) {
        self.search.ask(&self.control, Scope::Stores);
    }

    fn pause(&mut self) -> Duration {
        let began = clock::now();
        crate::sleep(POLL_INTERVAL);
        clock::now().since(began)
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    fn report_leg(&mut self, leg: &Leg) {
        if self.shows_legs {
            // Ignore a closed stdout: the resource must still be moved back.
            let _ = print(&leg.text());
        }
    }
}

/// Runs the drill and prints its result.
pub(crate) fn drill(args: &CtlArgs, options: &DrillArgs) -> Result<u8, ControlError> {
    let control = control_in_use(args)?;

    let detail = forward::detail_of(&control, &options.resource);
    let mut daemon = HomeDaemon {
        has_routes: detail.as_ref().is_some_and(|detail| !detail.routes.is_empty()),
        node: forward::controllable_holder(&control, &options.resource),
        before: verdict::before(&control, &options.resource),
        control,
        resource: options.resource.clone(),
        is_interrupted: Arc::default(),
        shows_legs: !options.json,
        search: Search::default(),
    };
    let mut report = DrillReport {
        resource: options.resource.clone(),
        rounds: options.rounds,
        to: options.to.clone(),
        ..DrillReport::default()
    };
    // Check the preconditions first, to avoid asking for confirmation of a drill that would be refused.
    let before = match daemon.observe().map(|view| (view.ready_to_leave(), view)) {
        Ok((LegReadiness::Not(why), view)) => {
            (report.from, report.runs_on, report.end) = (Some(view.node), view.runs_on, DrillOutcome::Refused(why));
            return show(&report, options);
        }
        Ok((LegReadiness::Yes | LegReadiness::Already, view)) => view,
        Err(why) => {
            report.end = DrillOutcome::Refused(why);
            return show(&report, options);
        }
    };
    if let Some(why) = detail.as_ref().and_then(|detail| harmful_target(detail, options.to.as_deref())) {
        (report.from, report.runs_on, report.end) = (Some(before.node), before.runs_on, DrillOutcome::Refused(why));
        return show(&report, options);
    }
    let checks;
    (daemon.search, checks) = begin_search(args, &options.resource);
    daemon.search.ask(&daemon.control, Scope::Host);
    let content = content::verdict(&checks, &daemon.search.ports());
    let known = daemon.search.warnings();
    known.iter().for_each(|line| log::warn!("{line}"));
    unlogged::warn(&options.resource, detail.as_ref());
    let warning = || warning(options, &script_timings(args, &options.resource).unwrap_or_default());
    if !options.yes && !confirm(&warning(), "the service may be interrupted", "begin")? {
        return Ok(sysexits::USAGE);
    }
    watch_signals(Arc::clone(&daemon.is_interrupted))?;
    let mut report = DrillRun { cluster: &mut daemon, report }.run_all(&before);
    let all = daemon.search.warnings();
    (report.content_checks, report.left_behind) = (checks, all.clone());
    if report.end == DrillOutcome::Done {
        report.coverage = format!("\n{}\n{content}\n", daemon.search.coverage());
    }
    let result = show(&report, options);
    all.iter().filter(|line| !known.contains(line)).for_each(|line| log::warn!("{line}"));
    if result.is_ok() && !all.is_empty() {
        log::warn!("{} moves, but may be incomplete on the other node: see the warnings above.", options.resource);
    }
    result
}

/// Searches this host, and lists the checks that read the application's content.
fn begin_search(args: &CtlArgs, name: &str) -> (Search, Vec<String>) {
    let config = ConfigSource::new(&args.common).and_then(|source| source.read()).map(|(config, _)| config);
    match config.as_ref().ok().and_then(|config| Some((config.resource(name)?, config))) {
        Some((resource, config)) => {
            (Search::begin(resource, resource.own_name(&config.node), &config.resources), content::checks(resource))
        }
        None => (Search::unreadable(name), Vec::new()),
    }
}

/// The verdict on a target whose stay would harm the data. With another version of an image, a drill would upgrade the data,
/// and then go back. A server that sorts differently would damage the indexes.
fn harmful_target(detail: &StatusDetail, to: Option<&str>) -> Option<String> {
    let mut targets = detail.standbys.iter().filter(|verdict| to.is_none_or(|to| to == verdict.node));
    let verdict = targets
        .find(|verdict| verdict.causes.iter().any(|(cause, _)| matches!(cause, Cause::Image | Cause::Sorting)))?;
    Some(verdict.describe().to_string())
}

fn show(report: &DrillReport, options: &DrillArgs) -> Result<u8, ControlError> {
    let done = report.completed();
    if options.json {
        print(&report.json())?;
    } else if !report.legs.is_empty() {
        print(&report.routes.text())?;
        print(&format!(
            "{}{}\n{done} of {} rounds. {}\n",
            report.summary(),
            report.coverage,
            report.rounds,
            report.state()
        ))?;
    }
    Err(ControlError::Refused(match &report.end {
        DrillOutcome::Done => return Ok(sysexits::OK),
        DrillOutcome::Refused(why) => format!("{why}. Nothing was done."),
        DrillOutcome::Interrupted => {
            format!("Interrupted after {done} of {} rounds. {}", report.rounds, report.state())
        }
        DrillOutcome::DoesNotStay(why) => format!("The drill has failed: {why}. {}", report.state()),
        DrillOutcome::NoFailover(why) => format!("A failover would no longer work: {why}. {}", report.state()),
        DrillOutcome::Failed(why) => {
            let (round, direction) = report.legs.last().map_or((1, Direction::There), |leg| (leg.round, leg.direction));
            format!(
                "The drill has ended in round {round}, on the way {}: {why}. {}",
                direction.as_str(),
                report.state()
            )
        }
    }))
}

/// Catches termination signals, so that exiting between two switchovers cannot leave the resource on the wrong node.
fn watch_signals(is_interrupted: Arc<AtomicBool>) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    thread::spawn("signals", move || {
        for _ in signals.forever() {
            is_interrupted.store(true, Ordering::Relaxed);
            let message = "Interrupted: waiting for the current switchover, then moving the resource back.";
            // stderr may be closed.
            let _ = writeln!(io::stderr(), "{message}");
        }
    })
}

/// The known durations and time limits of the script.
#[derive(Debug, Default)]
struct ScriptTimings {
    /// The duration of the last `stop` on this node.
    stop: Option<Duration>,
    /// The duration of the last `start` on this node.
    start: Option<Duration>,
    /// The time limits of `stop` and `start`.
    limits: Option<(Duration, Duration)>,
}

fn warning(options: &DrillArgs, timings: &ScriptTimings) -> String {
    let (name, rounds) = (&options.resource, options.rounds);
    let to = options.to.as_deref().unwrap_or("the best other node");
    let (often, times) = (if rounds == 1 { "once".to_string() } else { format!("{rounds} times") }, rounds * 2);
    let mut text = format!(
        "This moves {name} to {to} and back, {often}: {times} switchovers.\nEach interrupts the service while stop and start run"
    );
    let took = [("stop", timings.stop), ("start", timings.start)];
    let took: Vec<String> =
        took.iter().filter_map(|(hook, took)| took.map(|took| format!("{hook} {}", format_secs(took)))).collect();
    if !took.is_empty() {
        text += &format!("; their last durations here: {}", took.join(", "));
    }
    if let Some((stop, start)) = timings.limits {
        text += &format!(" (at most {} s and {} s)", stop.as_secs_f64(), start.as_secs_f64());
    }
    text + ".\n"
}

/// Reads the timings from this node's configuration and history, as far as they are readable.
fn script_timings(args: &CtlArgs, name: &str) -> Option<ScriptTimings> {
    let (config, _) = ConfigSource::new(&args.common).ok()?.read().ok()?;
    let resource: &Resource = config.resource(name)?;
    let mut timings =
        ScriptTimings { limits: Some((resource.stop_timeout, resource.start_timeout)), ..ScriptTimings::default() };
    let wanted = EventFilter { since_ms: None, resource: Some(name.to_string()), level: None };
    let statedir = crate::client::statedir(args.control.as_deref(), Ok(config)).ok()?;
    if let Ok(mut reader) = HistoryReader::new(&statedir, wanted, Some(LAST_EVENTS)) {
        let _ = reader.read(&mut |raw, line| {
            if line.kind == "hook_ended"
                && let Some((hook, took)) = hook_duration(raw)
            {
                match hook.as_str() {
                    "stop" => timings.stop = Some(took),
                    "start" => timings.start = Some(took),
                    _ => {}
                }
            }
            std::ops::ControlFlow::Continue(())
        });
    }
    Some(timings)
}

/// The hook name and duration of a successful hook run, from its history line.
fn hook_duration(line: &[u8]) -> Option<(String, Duration)> {
    let line: serde_json::Value = serde_json::from_slice(line).ok()?;
    let detail = line.get("detail")?;
    (detail.pointer("/outcome/ended/code")?.as_i64()? == 0).then_some(())?;
    let ms = detail.get("took_ms")?.as_f64()?;
    Some((detail.get("hook")?.as_str()?.to_string(), Duration::try_from_secs_f64(ms / 1000.0).ok()?))
}

#[cfg(test)]
mod tests;
