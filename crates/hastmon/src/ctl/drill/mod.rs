//! `hastmonctl drill`: switches a resource to another node and back, for a given number of rounds. It only requests
//! ordinary switchovers, so all their safety checks apply. `report` formats the output.

mod report;

use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hastmon_core::config::Resource;
use hastmon_core::pause::Pause;
use hastmon_core::types::{Role, State};
use hastmon_core::wire::detail::NodeDetail;
use hastmon_core::wire::reply::{Entry, ResourceStatus, SwitchoverReply};
use hastmon_core::wire::request::Request;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::report::{End, Leg, Report, Way, s};
use crate::cli::{CtlArgs, Drill};
use crate::config_file::Source;
use crate::ctl::client::{ControlError, ask_within, confirms, control_in_use, print, status};
use crate::history::reader::{Reader, Wanted};
use crate::os::{clock, sysexits, thread};

/// The polling interval while waiting.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A leg waits this many heartbeats, plus `PATIENCE`, for the nodes to learn the result of the previous switchover.
const PATIENCE_BEATS: u32 = 4;
const PATIENCE: Duration = Duration::from_secs(10);
/// In the first round, the resource stays on the other node for this many heartbeats. This catches a service that exits
/// just after starting, for example because its port is taken.
const STAY_BEATS: u32 = 3;
/// The lower and upper bound of the stay on the other node.
const STAY: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(10);
/// The number of recent events searched for earlier durations of `start` and `stop`.
const LAST_EVENTS: u64 = 2000;

/// This node's view of the resource.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seen {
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
}

/// Whether a leg can begin.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Ready {
    Yes,
    /// The resource is already on the target node.
    Already,
    /// Not now, for this reason, which may be temporary.
    Not(String),
}

/// The operations that a drill needs. Tests replace them with a fake.
trait Cluster {
    /// Queries the current state of the resource.
    fn look(&mut self) -> Result<Seen, String>;
    /// Requests a switchover. `Err` means that there was no reply.
    fn switch(&mut self, to: Option<&str>) -> Result<SwitchoverReply, String>;
    /// Sleeps briefly and returns the time that passed.
    fn pause(&mut self) -> Duration;
    /// Whether the drill was interrupted by a signal.
    fn is_interrupted(&self) -> bool;
    /// Reports a finished leg.
    fn tell(&mut self, leg: &Leg);
}

impl Seen {
    fn of(resource: &str, status: &ResourceStatus) -> Option<Self> {
        let detail = status.detail.as_ref()?;
        let pause = |(node, paused)| Pause { version: 0, node, paused: Some(paused) };
        let starts = |node: &&NodeDetail| {
            node.role == Some(Role::Primary) && matches!(node.state, Some(State::Starting | State::Unknown))
        };
        Some(Self {
            node: detail.node.clone(),
            role: status.role,
            state: status.worker.as_ref().map(|worker| worker.state),
            runs_on: detail.runs_on.clone(),
            starts_on: detail.nodes.iter().find(starts).map(|node| node.node.clone()),
            in_reach: detail.in_reach.unwrap_or(detail.voters),
            needed: detail.needed,
            voters: detail.voters,
            heartbeat: status.heartbeat,
            paused: detail.pause.clone().map(|told| pause(told).forbids(resource)),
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
    fn ready_to_go(&self) -> Ready {
        let Self { node, role, .. } = self;
        let state = self.state.map_or("unknown", State::as_str);
        let elsewhere = self.runs_on.as_ref().filter(|other| *other != node);
        match elsewhere {
            _ if self.runs_here() => self.why_not().map_or(Ready::Yes, Ready::Not),
            Some(other) => {
                Ready::Not(format!("{node} is {role} and not primary: run the drill on {other}, which runs it"))
            }
            None if *role == Role::Primary => Ready::Not(format!("it does not run on {node}: its state is {state}")),
            None => Ready::Not(format!("{node} is {role} and not primary")),
        }
    }

    /// Whether the resource can be moved back to this node from `from`.
    fn ready_to_come(&self, from: &str) -> Ready {
        let Self { node, role, .. } = self;
        let state = self.state.map_or("unknown", State::as_str);
        match &self.runs_on {
            _ if self.runs_here() => Ready::Already,
            Some(other) if other != from => Ready::Not(format!("it does not run on {from} any more, but on {other}")),
            None => Ready::Not(format!("{from} is not known to run it")),
            Some(_) if (*role, self.state) != (Role::Secondary, Some(State::Stopped)) => {
                Ready::Not(format!("{node} is {role}, its state is {state}"))
            }
            Some(_) => self.why_not().map_or(Ready::Yes, Ready::Not),
        }
    }

    fn patience(&self) -> Duration {
        PATIENCE + self.heartbeat * PATIENCE_BEATS
    }
}

/// The next leg, if any. A successful outward leg is always followed by the return leg, even after an interruption.
fn next_leg(legs: &[Leg], rounds: u32, is_interrupted: bool) -> Option<(u32, Way)> {
    match legs.last() {
        Some(Leg { outcome: Err(_), .. }) => None,
        Some(Leg { way: Way::There, round, .. }) => Some((*round, Way::Back)),
        Some(Leg { round, .. }) if *round >= rounds => None,
        _ if is_interrupted => None,
        Some(Leg { round, .. }) => Some((round + 1, Way::There)),
        None => Some((1, Way::There)),
    }
}

/// The result of attempting a leg.
enum Tried {
    /// The leg has finished, successfully or not.
    Over(Leg),
    /// The switchover was refused for this reason, and nothing was stopped.
    Refused(String),
    /// The leg was not started, because the drill was interrupted.
    CalledOff,
}

struct Run<'a, C> {
    cluster: &'a mut C,
    report: Report,
}

impl<C: Cluster> Run<'_, C> {
    fn all(mut self) -> Report {
        while let Some((round, way)) = next_leg(&self.report.legs, self.report.rounds, self.is_called_off()) {
            let leg = match self.leg(round, way) {
                Tried::Over(leg) => leg,
                Tried::Refused(why) if self.report.legs.is_empty() => {
                    self.report.end = End::Refused(why);
                    break;
                }
                Tried::Refused(why) => {
                    let node = self.target(way);
                    Leg { round, way, node, steps: Vec::new(), outcome: Err(why) }
                }
                Tried::CalledOff => break,
            };
            if let Err(why) = &leg.outcome {
                self.report.end = End::Failed(why.clone());
            }
            self.cluster.tell(&leg);
            let has_arrived = (round, way) == (1, Way::There) && leg.outcome.is_ok();
            self.report.legs.push(leg);
            if let Some(node) = has_arrived.then(|| self.where_it_ends()).flatten() {
                self.report.end = End::DoesNotStay(format!(
                    "it has ended on {node} right after its start, and a failover to {node} would not work. See there: hastmonctl explain {}",
                    self.report.resource
                ));
            }
        }
        let is_short = u32::try_from(self.report.completed()).is_ok_and(|done| done < self.report.rounds);
        if self.report.end == End::Done && is_short {
            self.report.end = End::Interrupted;
        }
        self.find_it();
        self.report
    }

    fn is_called_off(&self) -> bool {
        self.cluster.is_interrupted() || self.report.end != End::Done
    }

    /// Watches the resource on the other node for a moment. Returns that node if it has to restart the resource.
    fn where_it_ends(&mut self) -> Option<String> {
        let mut waited = Duration::ZERO;
        loop {
            let seen = self.cluster.look().ok().filter(|seen| !seen.runs_here() && !self.cluster.is_interrupted())?;
            if seen.starts_on.is_some() && seen.starts_on == self.report.to {
                return seen.starts_on;
            }
            if waited >= (seen.heartbeat * STAY_BEATS).clamp(*STAY.start(), *STAY.end()) {
                return None;
            }
            waited += self.cluster.pause();
        }
    }

    fn target(&self, way: Way) -> Option<String> {
        match way {
            Way::There => self.report.to.clone(),
            Way::Back => self.report.from.clone(),
        }
    }

    /// Runs one leg. A refused switchover stops nothing, so every leg but the first is retried while the nodes catch up
    /// with each other's state.
    fn leg(&mut self, round: u32, way: Way) -> Tried {
        let mut waited = Duration::ZERO;
        loop {
            let seen = self.cluster.look();
            let patience = seen.as_ref().map_or(PATIENCE, Seen::patience);
            let ready = self.ready(way, seen);
            let node = self.target(way);
            let why = match ready {
                Ready::Already => return Tried::Over(Leg { round, way, node, steps: Vec::new(), outcome: Ok(()) }),
                Ready::Not(why) => why,
                Ready::Yes => match self.cluster.switch(node.as_deref()) {
                    Ok(SwitchoverReply { outcome: Err(why), steps }) if steps.is_empty() => why,
                    Ok(SwitchoverReply { outcome, steps }) => {
                        let node = node.or_else(|| self.learn_target());
                        return Tried::Over(Leg { round, way, node, steps, outcome });
                    }
                    // Without a reply, it is unknown how far the switchover got.
                    Err(why) => return Tried::Over(Leg { round, way, node, steps: Vec::new(), outcome: Err(why) }),
                },
            };
            if way == Way::There && self.cluster.is_interrupted() {
                return Tried::CalledOff;
            }
            if self.report.legs.is_empty() || waited >= patience {
                return Tried::Refused(why);
            }
            waited += self.cluster.pause();
        }
    }

    fn ready(&mut self, way: Way, seen: Result<Seen, String>) -> Ready {
        let seen = match seen {
            Ok(seen) => seen,
            Err(why) => return Ready::Not(why),
        };
        self.report.from.get_or_insert_with(|| seen.node.clone());
        match (way, &self.report.to) {
            (Way::There, _) => seen.ready_to_go(),
            (Way::Back, Some(to)) => seen.ready_to_come(to),
            (Way::Back, None) => Ready::Not("it is not known where it runs".to_string()),
        }
    }

    /// Records the node that the daemon chose when no target was given. It is the target of all later rounds.
    fn learn_target(&mut self) -> Option<String> {
        let seen = self.cluster.look().ok()?;
        self.report.to = seen.runs_on.filter(|node| Some(node) != self.report.from.as_ref());
        self.report.to.clone()
    }

    /// Records where the resource runs at the end. After a failure, that may take a moment to be known.
    fn find_it(&mut self) {
        let mut waited = Duration::ZERO;
        loop {
            let seen = self.cluster.look();
            let patience = seen.as_ref().map_or(Duration::ZERO, Seen::patience);
            self.report.runs_on = seen.ok().and_then(|seen| seen.runs_on);
            if self.report.runs_on.is_some() || waited >= patience || matches!(self.report.end, End::Refused(_)) {
                return;
            }
            waited += self.cluster.pause();
        }
    }
}

/// The daemon of this node.
struct Here {
    control: PathBuf,
    resource: String,
    is_interrupted: Arc<AtomicBool>,
    shows_legs: bool,
}

impl Cluster for Here {
    fn look(&mut self) -> Result<Seen, String> {
        let entries = status(&self.control, std::slice::from_ref(&self.resource))?;
        let Some(Entry { outcome: Ok(status), .. }) = entries.first() else {
            return Err(format!("there is no resource {} on this node", self.resource));
        };
        Seen::of(&self.resource, status).ok_or_else(|| "hastmon is of another version than hastmonctl".to_string())
    }

    fn switch(&mut self, to: Option<&str>) -> Result<SwitchoverReply, String> {
        let request = Request::Switchover { resource: self.resource.clone(), to: to.map(ToString::to_string) };
        ask_within(&self.control, &request, SwitchoverReply::decode, None).map_err(|error| error.to_string())
    }

    fn pause(&mut self) -> Duration {
        let began = clock::now();
        crate::ctl::sleep(LOOK_EVERY);
        clock::now().since(began)
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    fn tell(&mut self, leg: &Leg) {
        if self.shows_legs {
            // Ignore a closed stdout: the resource must still be moved back.
            let _ = print(&leg.text());
        }
    }
}

/// Runs the drill and prints its result.
pub(crate) fn drill(args: &CtlArgs, what: &Drill) -> Result<u8, ControlError> {
    let control = control_in_use(args)?;

    let mut here =
        Here { control, resource: what.resource.clone(), is_interrupted: Arc::default(), shows_legs: !what.json };
    let mut report =
        Report { resource: what.resource.clone(), rounds: what.rounds, to: what.to.clone(), ..Report::default() };
    // Check the preconditions first, to avoid asking for confirmation of a drill that would be refused.
    match here.look().map(|seen| (seen.ready_to_go(), seen)) {
        Ok((Ready::Not(why), seen)) => {
            (report.from, report.runs_on, report.end) = (Some(seen.node), seen.runs_on, End::Refused(why));
            return show(&report, what);
        }
        Ok((Ready::Yes | Ready::Already, _)) => {}
        Err(why) => {
            report.end = End::Refused(why);
            return show(&report, what);
        }
    }
    let warning = || warning(what, &known(args, &what.resource).unwrap_or_default());
    if !what.yes && !confirms(&warning(), "the service may be interrupted", "begin")? {
        return Ok(sysexits::USAGE);
    }
    watch_signals(Arc::clone(&here.is_interrupted))?;
    show(&Run { cluster: &mut here, report }.all(), what)
}

fn show(report: &Report, what: &Drill) -> Result<u8, ControlError> {
    let done = report.completed();
    if what.json {
        print(&report.json())?;
    } else if !report.legs.is_empty() {
        print(&format!("{}\n{done} of {} rounds. {}\n", report.summary(), report.rounds, report.state()))?;
    }
    Err(ControlError::Refused(match &report.end {
        End::Done => return Ok(sysexits::OK),
        End::Refused(why) => format!("{why}. Nothing was done."),
        End::Interrupted => format!("Interrupted after {done} of {} rounds. {}", report.rounds, report.state()),
        End::DoesNotStay(why) => format!("The drill has failed: {why}. {}", report.state()),
        End::Failed(why) => {
            let (round, way) = report.legs.last().map_or((1, Way::There), |leg| (leg.round, leg.way));
            format!("The drill has ended in round {round}, on the way {}: {why}. {}", way.as_str(), report.state())
        }
    }))
}

/// Catches termination signals, so that exiting between two switchovers cannot leave the resource on the wrong node.
fn watch_signals(is_interrupted: Arc<AtomicBool>) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    thread::spawn("signals", move || {
        for _ in signals.forever() {
            is_interrupted.store(true, Ordering::Relaxed);
            let told = "Interrupted: the switchover that runs is waited for, then the resource comes back.";
            // stderr may be closed.
            let _ = writeln!(io::stderr(), "{told}");
        }
    })
}

/// The known durations and time limits of the script.
#[derive(Debug, Default)]
struct Known {
    /// The duration of the last `stop` on this node.
    stop: Option<Duration>,
    /// The duration of the last `start` on this node.
    start: Option<Duration>,
    /// The time limits of `stop` and `start`.
    limits: Option<(Duration, Duration)>,
}

fn warning(what: &Drill, known: &Known) -> String {
    let (name, rounds) = (&what.resource, what.rounds);
    let to = what.to.as_deref().unwrap_or("the best other node");
    let (often, times) = (if rounds == 1 { "once".to_string() } else { format!("{rounds} times") }, rounds * 2);
    let mut text = format!(
        "This moves {name} to {to} and back, {often}: {times} switchovers.\nEach interrupts the service while stop and start run"
    );
    let took = [("stop", known.stop), ("start", known.start)];
    let took: Vec<String> =
        took.iter().filter_map(|(hook, took)| took.map(|took| format!("{hook} {}", s(took)))).collect();
    if !took.is_empty() {
        text += &format!("; here they took, last: {}", took.join(", "));
    }
    if let Some((stop, start)) = known.limits {
        text += &format!(" (at most {} s and {} s)", stop.as_secs_f64(), start.as_secs_f64());
    }
    text + ".\n"
}

/// Reads the timings from this node's configuration and history, as far as they are readable.
fn known(args: &CtlArgs, name: &str) -> Option<Known> {
    let (config, _) = Source::new(&args.common).ok()?.read().ok()?;
    let resource: &Resource = config.resource(name)?;
    let mut known = Known { limits: Some((resource.stop_timeout, resource.start_timeout)), ..Known::default() };
    let wanted = Wanted { since_ms: None, resource: Some(name.to_string()), level: None };
    let statedir = crate::ctl::client::statedir(args.control.as_deref(), Ok(config)).ok()?;
    if let Ok(mut reader) = Reader::new(&statedir, wanted, Some(LAST_EVENTS)) {
        let _ = reader.read(&mut |raw, line| {
            if line.kind == "hook_ended"
                && let Some((hook, took)) = took(raw)
            {
                match hook.as_str() {
                    "stop" => known.stop = Some(took),
                    "start" => known.start = Some(took),
                    _ => {}
                }
            }
            std::ops::ControlFlow::Continue(())
        });
    }
    Some(known)
}

/// The hook name and duration of a successful hook run, from its history line.
fn took(line: &[u8]) -> Option<(String, Duration)> {
    let line: serde_json::Value = serde_json::from_slice(line).ok()?;
    let detail = line.get("detail")?;
    (detail.pointer("/outcome/ended/code")?.as_i64()? == 0).then_some(())?;
    let ms = detail.get("took_ms")?.as_f64()?;
    Some((detail.get("hook")?.as_str()?.to_string(), Duration::try_from_secs_f64(ms / 1000.0).ok()?))
}

#[cfg(test)]
mod tests;
