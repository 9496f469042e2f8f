//! Checks whether the parts of each resource could work on this node. A standby without the disk, unit or program of
//! its resource cannot take over, and the operator should know in advance. Also checks that programs running here have
//! space for their output. Each check is a separate process, so a hanging one blocks nothing.

mod schedule;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::process::{Output, Stdio};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Config, Part, Program, Resource};
use hastmon_core::event::{Event, GiveUpReason, RoleReason};
use hastmon_core::node::{Daemon, Input};
use hastmon_core::restriction::Maintenance;
use hastmon_core::types::Role;
use hastmon_host::helper::parts::{CHECK, RESERVE_SPACE, check};
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_host::script::{group_of, prepare, printable};
use hastmon_part::address;
use hastmon_part::detached::DetachMark;
use hastmon_part::watch::IsUnchanged;
use rustix::process::{Signal, kill_process_group};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::process::Command;
use tokio::sync::{Notify, mpsc, oneshot};

use self::schedule::{CHECK_INTERVAL, CHECK_TIMEOUT, RECHECK_INTERVAL, Schedule};
pub(super) use self::schedule::{CheckTarget, next_limit};
use super::LoopEvent;
use super::images::ImageEvent;
use crate::ipc::watched;

/// The roles are read again before a check if they are older than this. The list is long with a thousand resources.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

/// The time for checking and adopting new units, each of which makes systemd reload twice. `apply` waits for 30 s.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(27);

/// The interval for reserving space for program output. One process does it for all programs, and the space must last
/// until its next run.
const RESERVE_INTERVAL: Duration = Duration::from_secs(20);
/// The delay between workers that recheck, when the file system that all programs write to is full.
const BETWEEN_WORKERS: Duration = Duration::from_millis(50);

/// Watches this host's network links. A cable can be pulled at any moment, and a switchover must not stop a service for
/// a standby without one.
struct LinkWatch(AsyncFd<OwnedFd>, IsUnchanged);

impl LinkWatch {
    fn watch() -> Option<Self> {
        let (descriptor, _, holds) = address::watch_links()?.into_parts();
        Some(Self(watched(descriptor, Interest::READABLE).ok()?, holds))
    }

    /// Waits until a link has changed. Returns `None` if links cannot be watched.
    async fn change(&self) -> Option<()> {
        while self.1(self.0.get_ref()) {
            self.0.readable().await.ok()?.clear_ready();
        }
        Some(())
    }
}

/// All resources that have parts, except those for which this node is a witness.
pub(super) fn check_targets(daemon: &Daemon) -> Vec<CheckTarget> {
    let targets = daemon.resources().iter().filter_map(|of| {
        let is_detached = matches!(of.restrictions().maintenance(), Some((Maintenance::Detach, _)));
        Some(CheckTarget { is_detached, ..check_target(of.settings(), &daemon.config().node, of.role())? })
    });
    targets.collect()
}

fn check_target(settings: &Resource, node: &str, role: Role) -> Option<CheckTarget> {
    let is_checked = matches!(settings.exec, Program::Parts(_)) && role != Role::Witness;
    is_checked.then(|| CheckTarget {
        resource: settings.name.clone(),
        exec: settings.exec.clone(),
        node: settings.own_name(node).to_string(),
        role,
        is_detached: false,
    })
}

/// The fault of a standby on which the resource is still detached, although the cluster has taken it back elsewhere. Its
/// hooks do not see the parts, so nothing else shows that they run there too.
fn forgotten_detach(target: &CheckTarget) -> Option<String> {
    let CheckTarget { resource, node, .. } = target;
    let may_be_left = target.role == Role::Secondary && !target.is_detached;
    (may_be_left && DetachMark::new(resource, node).obstacle().is_some()).then(|| {
        format!("it is still detached on {node}, and may run twice. Run there: hastmonctl detach --undo {resource}")
    })
}

/// Whether a faulty part may have caused this event. The parts are then checked at once, so that a later fix is noticed
/// and ends the hold-off.
pub(super) const fn may_be_part_fault(event: &Event) -> bool {
    matches!(event, Event::RoleChanged { reason: RoleReason::GaveUp(GiveUpReason::StartsFailed(_)), .. })
}

/// Asks the main loop for the current [`check_targets`]. Returns `None` when the daemon exits.
async fn request_targets(to_loop: &mpsc::Sender<LoopEvent>) -> Option<Vec<CheckTarget>> {
    let (asks, answer) = oneshot::channel();
    to_loop.send(LoopEvent::ListCheckTargets(asks)).await.ok()?;
    answer.await.ok()
}

/// Checks the parts for the life of the process: all resources until their parts work, and then standbys periodically.
/// `changed` signals a new configuration or failed starts.
pub(super) async fn watch(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>, changed: Rc<Notify>) {
    let (mut schedule, mut links, mut list_at) = (Schedule::default(), None, clock::now());
    loop {
        if clock::now() >= list_at {
            let Some(targets) = request_targets(&to_loop).await else { return };
            for resource in schedule.set_targets(clock::now(), targets) {
                let _ = to_loop.send(LoopEvent::Input(Input::PartsChecked { resource, result: Ok(()) })).await;
            }
            links = if schedule.has_address() { links.or_else(LinkWatch::watch) } else { None };
            list_at = clock::now() + LIST_INTERVAL;
        }
        if let Some((target, limit)) = schedule.due(clock::now()) {
            let began = clock::now();
            let checked = match forgotten_detach(&target) {
                Some(why) => Ok(Err(why)),
                None => check_parts(&starter, &target, None, limit).await.map(|checked| checked.has_containers),
            };
            schedule.on_checked(
                clock::now(),
                &target.resource,
                clock::now().since(began),
                matches!(checked, Ok(Ok(_))),
            );
            let resource = target.resource;
            match checked {
                Ok(result) => _ = to_loop.send(LoopEvent::Images(resource, ImageEvent::Checked(result))).await,
                // The system cannot start processes right now, which says nothing about the parts.
                Err(error) => log::debug!(target: &resource, "the parts were not checked: {error}"),
            }
        }
        let wait = schedule.next_at().map_or(CHECK_INTERVAL, |at| at.since(clock::now()));
        tokio::select! {
            biased;
            () = changed.notified() => {
                schedule.on_change(clock::now());
                list_at = clock::now();
            }
            () = tokio::time::sleep(wait) => {}
            Some(()) = async { links.as_ref()?.change().await } => schedule.on_link_change(clock::now()),
        }
    }
}

/// Reserves space for the output of this node's programs, for the life of the process. When space runs out or returns,
/// the affected workers recheck and report it.
pub(super) async fn reserve_output_space(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) {
    let mut lacking = BTreeSet::new();
    loop {
        tokio::time::sleep(if lacking.is_empty() { RESERVE_INTERVAL } else { RECHECK_INTERVAL }).await;
        let Some(targets) = request_targets(&to_loop).await else { return };
        let lack = match lacking_output_space(&starter, &targets).await {
            Ok(lack) => lack,
            Err(error) => {
                log::debug!("no disk space was reserved for program output: {error}");
                continue;
            }
        };
        for resource in lack.symmetric_difference(&lacking) {
            let _ = to_loop.send(LoopEvent::Recheck(resource.clone())).await;
            tokio::time::sleep(BETWEEN_WORKERS).await;
        }
        lacking = lack;
    }
}

/// The resources with a program running here that has no space for its output, or soon will not.
async fn lacking_output_space(starter: &Starter, targets: &[CheckTarget]) -> io::Result<BTreeSet<String>> {
    let programs = |target: &CheckTarget| match &target.exec {
        Program::Parts(parts) => parts.iter().filter(|part| matches!(part.plain(), Part::Process(_))).count(),
        Program::Script(_) => 0,
    };
    let here = targets.iter().filter(|target| target.role == Role::Primary);
    let here = here.map(|target| (target.resource.clone(), programs(target))).filter(|(_, programs)| *programs > 0);
    let args: Vec<String> = here.flat_map(|(resource, programs)| [resource, programs.to_string()]).collect();
    if args.is_empty() {
        return Ok(BTreeSet::new());
    }
    let reason = "hastmon keeps room for what programs print";
    let mut command =
        prepare((&Program::Parts([].into()), "", false), "", Role::Primary, (RESERVE_SPACE, CHECK_TIMEOUT), reason)?;
    command.arg(RESERVE_SPACE).args(args);
    let output = run(starter, command, CHECK_TIMEOUT).await?.ok_or(io::ErrorKind::TimedOut)?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

/// The treatment of new parts that the host still starts by itself, such as an enabled unit.
pub(super) enum Adoption {
    /// They are faults, because a reload changes nothing but hastmon.
    Refused,
    /// An `apply` will take them over.
    Planned(FoundParts),
    /// They are taken over now, and those that run are reported to the main loop.
    Now(FoundParts, mpsc::Sender<LoopEvent>),
}

/// Collects the new parts that run already.
pub(super) type FoundParts = Rc<RefCell<Vec<RunningParts>>>;

/// The parts of one resource that ran before an `apply` added them.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct RunningParts {
    pub(super) resource: String,
    pub(super) exec: Program,
    node: String,
    pub(super) lease: Duration,
    start_timeout: Duration,
}

impl RunningParts {
    /// Whether the resource has one of these parts.
    pub(super) fn overlaps(&self, resource: &Resource) -> bool {
        parts_of(&resource.exec).iter().any(|part| parts_of(&self.exec).contains(part.plain()))
    }

    /// Lets the parts run without hastmon again, and logs the result.
    pub(super) async fn give_back(self, starter: Rc<Starter>) -> Result<(), String> {
        let Self { resource, exec, node, .. } = self.clone();
        let target = CheckTarget { resource, exec, node, role: Role::Secondary, is_detached: false };
        let checked = check_parts(&starter, &target, Some(check::UNDO), self.start_timeout + CHECK_TIMEOUT).await;
        checked
            .map_err(|error| error.to_string())
            .and_then(|checked| checked.has_containers)
            .inspect_err(|why| self.abandon(why))?;
        log::info!(target: &self.resource, "runs without hastmon again: {}", self.exec);
        Ok(())
    }

    /// Reports that the parts stay stopped.
    pub(super) fn abandon(&self, why: &str) {
        let parts = &self.exec;
        log::error!(target: &self.resource, "stays stopped after the undone apply ({why}). Repeat the apply, or enable and start on one host: {parts}");
    }
}

impl Adoption {
    const fn mode(&self) -> &'static str {
        match self {
            Self::Refused => check::NEW,
            Self::Planned(_) | Self::Now(..) => check::ADOPTABLE,
        }
    }

    /// Records the running parts of `new`, except for those that the `current` configuration has.
    async fn note(&self, settings: &Resource, new: &CheckTarget, mut running: Vec<Part>, current: &[CheckTarget]) {
        let (Self::Planned(found) | Self::Now(found, _)) = self else { return };
        running.retain(|part| current.iter().flat_map(|old| parts_of(&old.exec)).all(|old| old.plain() != part));
        if running.is_empty() || found.borrow().iter().any(|parts| parts.resource == new.resource) {
            return;
        }
        found.borrow_mut().push(RunningParts {
            resource: new.resource.clone(),
            exec: Program::Parts(running),
            node: new.node.clone(),
            lease: settings.lease,
            start_timeout: settings.start_timeout,
        });
        if let Self::Now(_, to_loop) = self {
            let _ = to_loop.send(LoopEvent::Input(Input::FoundRunning(new.resource.clone()))).await;
        }
    }
}

fn parts_of(program: &Program) -> &[Part] {
    if let Program::Parts(parts) = program { parts } else { &[] }
}

/// The faults in the new parts of a configuration that is not yet in effect. With such a fault, the daemon would stop
/// the resource and be unable to start it. All checks together take at most [`CHECK_TIMEOUT`]. An adoption follows them.
pub(super) async fn faults_of_new(
    starter: &Starter,
    config: &Config,
    current: &[CheckTarget],
    adoption: &Adoption,
) -> Vec<String> {
    let is_new = |new: &CheckTarget| current.iter().all(|old| (&old.resource, &old.exec) != (&new.resource, &new.exec));
    let (began, mut faults, mut targets) = (clock::now(), Vec::new(), Vec::new());
    for settings in &config.resources {
        let target = check_target(settings, &config.node, settings.role_on_start);
        targets.extend(target.filter(is_new).map(|new| (settings, new)));
    }
    // The running parts are recorded before any is changed, so that an undo gives all of them back.
    let checks = check_all(starter, &targets, current, (adoption, adoption.mode()), &mut faults);
    if tokio::time::timeout(CHECK_TIMEOUT, checks).await.is_err() {
        log::warn!("checking whether the new parts can work here takes too long: some were not checked");
    }
    let (Adoption::Now(found, _), true) = (adoption, faults.is_empty()) else { return faults };
    let is_service = |part: &Part| matches!(part.plain(), Part::Unit(_) | Part::Compose(_));
    targets.retain(|(_, new)| parts_of(&new.exec).iter().any(is_service));
    let adoptions = check_all(starter, &targets, current, (adoption, check::ADOPT), &mut faults);
    if tokio::time::timeout(ADOPTION_TIMEOUT.saturating_sub(clock::now().since(began)), adoptions).await.is_err() {
        let why = "taking the new units over takes too long, so some may still be enabled";
        if found.borrow().is_empty() {
            log::warn!("{why}: see hastmonctl check");
        } else {
            faults.push(format!("{why}: add fewer at once"));
        }
    }
    faults
}

/// Checks the `new` targets in one mode, and adds their faults. The caller limits the time.
async fn check_all(
    starter: &Starter,
    new: &[(&Resource, CheckTarget)],
    current: &[CheckTarget],
    (adoption, mode): (&Adoption, &str),
    faults: &mut Vec<String>,
) {
    let limit = if mode == check::ADOPT { ADOPTION_TIMEOUT } else { CHECK_TIMEOUT };
    for (settings, target) in new {
        if let Ok(checked) = check_parts(starter, target, Some(mode), limit).await {
            faults.extend(checked.has_containers.err().map(|why| format!("{}: {why}", target.resource)));
            adoption.note(settings, target, checked.running, current).await;
        }
    }
}

/// The result of one check.
struct Checked {
    /// An error says why the parts cannot work.
    has_containers: Result<bool, String>,
    /// The parts that ran without hastmon.
    running: Vec<Part>,
}

/// Checks the parts of one resource. `mode` is one of the words of [`check`].
///
/// # Errors
/// Fails if the check itself could not be run.
async fn check_parts(
    starter: &Starter,
    target: &CheckTarget,
    mode: Option<&str>,
    limit: Duration,
) -> io::Result<Checked> {
    let CheckTarget { resource, exec, node, role, .. } = target;
    let reason = "hastmon looks whether its parts could work on this node";
    let mut command = prepare((exec, resource, false), node, *role, (CHECK, limit), reason)?;
    command.args([CHECK, resource]).args(mode);
    let Some(output) = run(starter, command, limit).await? else {
        let why = format!("the check of the parts has not finished after {}s: does a disk hang?", limit.as_secs());
        return Ok(Checked { has_containers: Err(why), running: Vec::new() });
    };
    let mut lines = printable::lines(&output.stdout);
    let index = |line: &String| line.strip_prefix(check::RUNNING)?.parse::<usize>().ok();
    let running = lines.iter().filter_map(|line| Some(parts_of(exec).get(index(line)?)?.plain().clone())).collect();
    lines.retain(|line| index(line).is_none());
    let printed = lines.join("; ");
    let has_containers = match output.status.code() {
        Some(0) => Ok(lines.iter().any(|line| line == check::CONTAINERS)),
        Some(1) if !printed.is_empty() => Err(printed),
        _ => return Err(io::Error::other(format!("{}: {printed}", output.status))),
    };
    Ok(Checked { has_containers, running })
}

/// Runs a check and returns its output; `None` if it timed out and was killed.
pub(super) async fn run(starter: &Starter, mut command: Command, limit: Duration) -> io::Result<Option<Output>> {
    command.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let child = starter.start(command).await?;
    let group = group_of(&child);
    let Ok(output) = tokio::time::timeout(limit, child.wait_with_output()).await else {
        // Fails only if the group is already gone.
        group.into_iter().for_each(|group| _ = kill_process_group(group, Signal::KILL));
        return Ok(None);
    };
    output.map(Some)
}
