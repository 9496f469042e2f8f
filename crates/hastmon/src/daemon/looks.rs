//! Checks whether the parts of each resource could work on this node. A standby without the disk, unit or program of
//! its resource cannot take over, and the operator should know in advance. Also checks that programs running here have
//! space for their output. Each check is a separate process, so a hanging one blocks nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::process::{Output, Stdio};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Config, Part, Program, Resource};
use hastmon_core::daemon::{Daemon, Input};
use hastmon_core::event::{Event, GiveUp, RoleReason};
use hastmon_core::types::Role;
use hastmon_parts::address;
use hastmon_parts::watch::Holds;
use rustix::process::{Signal, kill_process_group};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::process::Command;
use tokio::sync::{Notify, mpsc, oneshot};

use super::News;
use crate::ipc::watched;
use crate::os::clock;
use crate::os::realtime::Starter;
use crate::parts::{CHECK, NEW, ROOM};
use crate::script::{group_of, prepare, printable};

/// The interval for checking the parts on a standby. A disk or a unit rarely disappears suddenly.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// The check interval after a fault, so that a fix is seen quickly.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// The delay after a check, as a multiple of its duration. The checks then use at most a fiftieth of a CPU.
const PAUSES: u32 = 49;
/// The timeout of a check, which normally takes milliseconds, or longer if an agent queries its program. A slower check
/// hangs, and so would a start.
const LONGEST_LOOK: Duration = Duration::from_secs(10);

/// The interval for reserving space for program output. One process does it for all programs, and the space must last
/// until its next run.
const KEEP_ROOM_EVERY: Duration = Duration::from_secs(20);
/// The delay between workers that recheck, when the file system that all programs write to is full.
const BETWEEN_WORKERS: Duration = Duration::from_millis(50);

/// A resource whose parts are checked on this node.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    resource: String,
    exec: Program,
    node: String,
    role: Role,
}

impl Subject {
    fn has_address(&self) -> bool {
        matches!(&self.exec, Program::Parts(parts) if parts.iter().any(|part| matches!(part, Part::Address { .. })))
    }
}

/// Watches this host's network links. A cable can be pulled at any moment, and a switchover must not stop a service for
/// a standby without one.
struct Links(AsyncFd<OwnedFd>, Holds);

impl Links {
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
pub(super) fn subjects(daemon: &Daemon) -> Vec<Subject> {
    daemon.resources().iter().filter_map(|of| subject(of.settings(), &daemon.config().node, of.role())).collect()
}

fn subject(settings: &Resource, node: &str, role: Role) -> Option<Subject> {
    let is_looked_at = matches!(settings.exec, Program::Parts(_)) && role != Role::Watchdog;
    is_looked_at.then(|| Subject {
        resource: settings.name.clone(),
        exec: settings.exec.clone(),
        node: settings.own_name(node).to_string(),
        role,
    })
}

/// Whether a faulty part may have caused this event. The parts are then checked at once, so that a later fix is noticed
/// and ends the hold-off.
pub(super) const fn may_be_of_parts(event: &Event) -> bool {
    matches!(event, Event::RoleChanged { reason: RoleReason::GaveUp(GiveUp::StartsFailed(_)), .. })
}

/// Asks the main loop for the current [`subjects`]. Returns `None` when the daemon exits.
async fn ask_loop(news: &mpsc::Sender<News>) -> Option<Vec<Subject>> {
    let (asks, answer) = oneshot::channel();
    news.send(News::Subjects(asks)).await.ok()?;
    answer.await.ok()
}

/// Checks the parts for the life of the process: all resources until their parts work, and then standbys periodically.
/// `changed` signals a new configuration or failed starts.
pub(super) async fn watch(news: mpsc::Sender<News>, starter: Rc<Starter>, changed: Rc<Notify>) {
    // The resources whose parts passed the check, with those parts.
    let mut seen: BTreeMap<String, Program> = BTreeMap::new();
    let mut links = None;
    // The time of the next full check. Before then, a link change affects only resources with an address.
    let mut due = None;
    loop {
        let Some(subjects) = ask_loop(&news).await else { return };
        seen = subjects.iter().filter_map(|subject| seen.remove_entry(&subject.resource)).collect();
        links = if subjects.iter().any(Subject::has_address) { links.or_else(Links::watch) } else { None };
        let (mut pause, is_for_all) = (LOOK_EVERY, due.is_none());
        for subject in subjects.into_iter().filter(|subject| is_for_all || subject.has_address()) {
            if subject.role != Role::Secondary && seen.get(&subject.resource) == Some(&subject.exec) {
                continue;
            }
            let began = clock::now();
            match look(&starter, &subject, false).await {
                Ok(result) => {
                    let resource = subject.resource.clone();
                    if result.is_ok() {
                        seen.insert(subject.resource, subject.exec);
                    } else {
                        seen.remove(&subject.resource);
                        pause = LOOK_AGAIN;
                    }
                    let _ = news.send(News::Input(Input::Looked { resource, result })).await;
                }
                // The system cannot start processes right now, which says nothing about the parts.
                Err(error) => log::debug!(target: &subject.resource, "its parts were not looked at: {error}"),
            }
            tokio::time::sleep((clock::now().since(began) * PAUSES).min(LOOK_EVERY)).await;
        }
        let next = due.into_iter().fold(clock::now() + pause, Ord::min);
        due = tokio::select! {
            biased;
            () = changed.notified() => None,
            () = tokio::time::sleep(next.since(clock::now())) => None,
            // The full check must still happen, however often links change.
            Some(()) = async { links.as_ref()?.change().await } => Some(next).filter(|next| clock::now() < *next),
        };
    }
}

/// Reserves space for the output of this node's programs, for the life of the process. When space runs out or returns,
/// the affected workers recheck and report it.
pub(super) async fn keep_room(news: mpsc::Sender<News>, starter: Rc<Starter>) {
    let mut lacking = BTreeSet::new();
    loop {
        tokio::time::sleep(if lacking.is_empty() { KEEP_ROOM_EVERY } else { LOOK_AGAIN }).await;
        let Some(subjects) = ask_loop(&news).await else { return };
        let lack = match lack_room(&starter, &subjects).await {
            Ok(lack) => lack,
            Err(error) => {
                log::debug!("no room was kept for what programs print: {error}");
                continue;
            }
        };
        for resource in lack.symmetric_difference(&lacking) {
            let _ = news.send(News::LookAgain(resource.clone())).await;
            tokio::time::sleep(BETWEEN_WORKERS).await;
        }
        lacking = lack;
    }
}

/// The resources with a program running here that has no space for its output, or soon will not.
async fn lack_room(starter: &Starter, subjects: &[Subject]) -> io::Result<BTreeSet<String>> {
    let programs = |subject: &Subject| match &subject.exec {
        Program::Parts(parts) => parts.iter().filter(|part| matches!(part, Part::Process(_))).count(),
        Program::Script(_) => 0,
    };
    let here = subjects.iter().filter(|subject| subject.role == Role::Primary);
    let here = here.map(|subject| (subject.resource.clone(), programs(subject))).filter(|(_, programs)| *programs > 0);
    let words: Vec<String> = here.flat_map(|(resource, programs)| [resource, programs.to_string()]).collect();
    if words.is_empty() {
        return Ok(BTreeSet::new());
    }
    let reason = "hastmon keeps room for what programs print";
    let mut command =
        prepare((&Program::Parts([].into()), "", false), "", Role::Primary, (ROOM, LONGEST_LOOK), reason)?;
    command.arg(ROOM).args(words);
    let output = run(starter, command).await?.ok_or(io::ErrorKind::TimedOut)?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

/// The faults in the new parts of a configuration that is not yet in effect. With such a fault, the daemon would stop
/// the resource and be unable to start it. All checks together take at most [`LONGEST_LOOK`].
pub(super) async fn faults_of_new(starter: &Starter, config: &Config, in_force: &[Subject]) -> Vec<String> {
    let is_new = |new: &Subject| in_force.iter().all(|old| (&old.resource, &old.exec) != (&new.resource, &new.exec));
    let of_config = config.resources.iter().filter_map(|of| subject(of, &config.node, of.role_on_start));
    let mut faults = Vec::new();
    let look_at_all = async {
        for new in of_config.filter(is_new) {
            if let Ok(Err(why)) = look(starter, &new, true).await {
                faults.push(format!("{}: {why}", new.resource));
            }
        }
    };
    if tokio::time::timeout(LONGEST_LOOK, look_at_all).await.is_err() {
        log::warn!("it takes too long to see whether all new parts can work here: some were not looked at");
    }
    faults
}

/// Checks the parts of one resource. The inner error lists why they cannot work.
///
/// # Errors
/// Fails if the check itself could not be run.
async fn look(starter: &Starter, subject: &Subject, is_new: bool) -> io::Result<Result<(), String>> {
    let Subject { resource, exec, node, role } = subject;
    let reason = "hastmon looks whether its parts could work on this node";
    let mut command = prepare((exec, resource, false), node, *role, (CHECK, LONGEST_LOOK), reason)?;
    command.args([CHECK, resource]).args(is_new.then_some(NEW));
    let Some(output) = run(starter, command).await? else {
        return Ok(Err(format!("a look at its parts has not ended after {LONGEST_LOOK:?}: does a disk hang?")));
    };
    let said = printable::lines(&output.stdout).join("; ");
    match output.status.code() {
        Some(0) => Ok(Ok(())),
        Some(1) if !said.is_empty() => Ok(Err(said)),
        _ => Err(io::Error::other(format!("{}: {said}", output.status))),
    }
}

/// Runs a check and returns its output; `None` if it timed out and was killed.
pub(super) async fn run(starter: &Starter, mut command: Command) -> io::Result<Option<Output>> {
    command.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let child = starter.start(command).await?;
    let group = group_of(&child);
    let Ok(output) = tokio::time::timeout(LONGEST_LOOK, child.wait_with_output()).await else {
        // Fails only if the group is already gone.
        group.into_iter().for_each(|group| _ = kill_process_group(group, Signal::KILL));
        return Ok(None);
    };
    output.map(Some)
}
