//! Whether the parts of the resources could work on this node: a standby without the disk, the unit or the program of its resource takes nothing over,
//! and somebody should know before. And whether the programs that run here can print what they want to. Each look is a process of its own, so one that
//! hangs holds up nothing. Decides nothing.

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

/// So often is looked at what stands by: a disk or a unit does not go within moments.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// The same after a fault: who mends it wants to see that.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// Between two looks passes this many times what the first has taken: with a thousand resources they take a fiftieth of a processor.
const PAUSES: u32 = 49;
/// A look takes some milliseconds, and an agent has its own program to ask. What takes longer hangs, and so would a start.
const LONGEST_LOOK: Duration = Duration::from_secs(10);

/// So often room is kept for what programs print: one process sees to all of them, and what is kept has to last until it comes again.
const KEEP_ROOM_EVERY: Duration = Duration::from_secs(20);
/// Where the file system is full to which all programs of a host print, their workers look one after the other.
const BETWEEN_WORKERS: Duration = Duration::from_millis(50);

/// What a resource is made of on this node.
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

/// The links of this host. A cable is pulled within a moment, and a switchover must not stop a service for a standby that has lost it.
struct Links(AsyncFd<OwnedFd>, Holds);

impl Links {
    fn watch() -> Option<Self> {
        let (descriptor, _, holds) = address::watch_links()?.into_parts();
        Some(Self(watched(descriptor, Interest::READABLE).ok()?, holds))
    }

    /// Waits until one has changed; `None`: that cannot be seen.
    async fn change(&self) -> Option<()> {
        while self.1(self.0.get_ref()) {
            self.0.readable().await.ok()?.clear_ready();
        }
        Some(())
    }
}

/// All resources that have parts, but for those that are only watched here.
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

/// Whether a part may be the reason. It is looked at now: one that is found at fault is seen when it is mended, and the node holds off no longer.
pub(super) const fn may_be_of_parts(event: &Event) -> bool {
    matches!(event, Event::RoleChanged { reason: RoleReason::GaveUp(GiveUp::StartsFailed(_)), .. })
}

/// The [`subjects`] of this moment; `None` when the daemon ends.
async fn ask_loop(news: &mpsc::Sender<News>) -> Option<Vec<Subject>> {
    let (asks, answer) = oneshot::channel();
    news.send(News::Subjects(asks)).await.ok()?;
    answer.await.ok()
}

/// Looks, as long as this process lives: at all until their parts can work, and then now and then at what stands by. `changed`: another configuration is
/// in force, or starts have failed.
pub(super) async fn watch(news: mpsc::Sender<News>, starter: Rc<Starter>, changed: Rc<Notify>) {
    // Those that can work, with what they are made of.
    let mut seen: BTreeMap<String, Program> = BTreeMap::new();
    let mut links = None;
    // The next look at all of them. Before that, a link that has changed concerns those with an address alone.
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
                // The system starts nothing at the moment: that says nothing of the parts.
                Err(error) => log::debug!(target: &subject.resource, "its parts were not looked at: {error}"),
            }
            tokio::time::sleep((clock::now().since(began) * PAUSES).min(LOOK_EVERY)).await;
        }
        let next = due.into_iter().fold(clock::now() + pause, Ord::min);
        due = tokio::select! {
            biased;
            () = changed.notified() => None,
            () = tokio::time::sleep(next.since(clock::now())) => None,
            // However often links change, the time for all comes.
            Some(()) = async { links.as_ref()?.change().await } => Some(next).filter(|next| clock::now() < *next),
        };
    }
}

/// Keeps room for what the programs of this node print, as long as this process lives. That takes one process for all of them. Their workers look, and
/// tell of it, when there is none to be had any more, and when there is again.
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

/// The resources of which a program runs here that cannot print, or soon could not.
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

/// What cannot work here of a configuration that is not in force yet: with it the daemon would stop what runs, and start nothing. Looks at what is new in
/// it, and no longer than [`LONGEST_LOOK`] at all of that.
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

/// Why the parts cannot work, one after the other.
///
/// # Errors
/// It could not be looked.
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

/// What a look has printed; `None`: it has not ended in time, and was killed.
pub(super) async fn run(starter: &Starter, mut command: Command) -> io::Result<Option<Output>> {
    command.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let child = starter.start(command).await?;
    let group = group_of(&child);
    let Ok(output) = tokio::time::timeout(LONGEST_LOOK, child.wait_with_output()).await else {
        // Fails only when the group is gone.
        group.into_iter().for_each(|group| _ = kill_process_group(group, Signal::KILL));
        return Ok(None);
    };
    output.map(Some)
}
