//! The helper process that keeps this node's copy of a replicated resource at the daemon's goal. Its input is a
//! `HelperSetup` and then goals, and its output is reports, each as a line of JSON with the goal's ID. The daemon
//! logs its error output.
//!
//! It is separate from the worker, which is replaced at each role change. Servers run in their own sessions and outlive
//! it. Its other children are killed with it.

mod outbox;

use std::fs::{DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Lines};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use hastmon_core::config::directory::DirectoryOptions;
use hastmon_core::config::{Part, Route, masked_output};
use hastmon_directory::{self as directory, Tree};
use hastmon_host::helper::parts;
use hastmon_host::os::process::self_program;
use hastmon_host::os::{clock, file, heap, sysexits, thread, title};
use hastmon_host::plugin_of;
use hastmon_host::route::local::possible_arrivals;
use hastmon_part::detached::DetachMark;
use hastmon_part::replicated_script::ScriptReplica;
use hastmon_part::store::channel::Channel;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{CopyState, Evidence, Goal, Refusal, Replica, Report};
use hastmon_sys::systemctl;
use rustix::fs::{FlockOperation, OFlags, fcntl_lock};
use rustix::process::{FlockType, Signal, fcntl_getlk, getpid, kill_process_group};
use serde::{Deserialize, Serialize};

use self::outbox::Outbox;

/// The title of this process, which selects it.
pub const TITLE: &str = "hastmon replica";
/// The usual time between two steps of a built-in part.
const INTERVAL: Duration = Duration::from_millis(100);
/// The time between two steps shortly after a change, when clients may be waiting for the next one.
const FAST_INTERVAL: Duration = Duration::from_millis(20);
/// The time between two steps of a script shortly after a change. Each step starts an interpreter.
const FAST_SCRIPT_INTERVAL: Duration = Duration::from_millis(250);
/// How long steps stay fast. It covers a switchover.
const FAST_TIME: Duration = Duration::from_secs(3);
/// The longest time between two steps of a copy that [is idle](Replica::is_idle). Some faults show only in a step.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged report is repeated after this time, which shows that the helper works.
const REPEAT_INTERVAL: Duration = Duration::from_millis(800);
/// How long a helper without a daemon keeps working on [`Goal::Stop`]. A large server needs that to save its data.
pub(crate) const LAST_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Everything that a helper is built from. See [`ReplicaSetup`] for the fields.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HelperSetup {
    pub(crate) part: Part,
    /// All `directory` parts, if `part` is one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) directories: Vec<Part>,
    pub(crate) resource: String,
    pub(crate) node: String,
    pub(crate) peers: Vec<(String, Vec<String>)>,
    pub(crate) own_hosts: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) addresses: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "Clients::is_empty")]
    pub(crate) clients: Clients,
    pub(crate) state_dir: PathBuf,
    pub(crate) synchronous: bool,
    pub(crate) password: Option<String>,
    pub(crate) heartbeat: Duration,
    pub(crate) inherit_locale: bool,
}

/// The ways by which clients reach the resource, besides the node's own addresses.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clients {
    pub(crate) addresses: Vec<IpAddr>,
    /// Each route, with this node's ID for it.
    pub(crate) routes: Vec<(Route, Option<String>)>,
    /// The resource has containers, which reach the host at their gateway.
    pub(crate) has_stack: bool,
}

impl Clients {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn arrivals(self, state_dir: &Path) -> Vec<IpAddr> {
        let mut all = self.addresses;
        all.extend(self.routes.iter().flat_map(|(route, own_id)| possible_arrivals(route, own_id.as_deref())));
        if self.has_stack {
            all.extend(hastmon_part::server::listening::container_gateways(state_dir));
        }
        all
    }
}

/// A goal's ID, the goal, and the evidence for the gate.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct HelperOrder(pub(crate) u64, pub(crate) Goal, pub(crate) Evidence);

/// The command that starts the helper. The resource's name is only for ps(1).
pub(crate) fn command(setup: &HelperSetup) -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).arg(&setup.resource).envs(hastmon_host::script::locale(setup.inherit_locale));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    // A script would inherit the variable, and needs no threads.
    if matches!(setup.part, Part::Replicated { .. }) {
        command.envs(heap::one_heap_env());
    }
    Ok(command)
}

/// Runs until the daemon closes the input.
pub fn main() -> ExitCode {
    title::set_short_name();
    if let Err(error) = run() {
        eprintln!("{TITLE}: {error}");
        return ExitCode::from(sysexits::USAGE);
    }
    exit_with_children();
    ExitCode::SUCCESS
}

fn exit_with_children() {
    let _ = kill_process_group(getpid(), Signal::KILL);
}

fn run() -> io::Result<()> {
    let channel = super::streams::channel()?;
    // Children must not inherit the pipes to the daemon.
    let mut input = BufReader::new(File::from(io::stdin().as_fd().try_clone_to_owned()?)).lines();
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    let setup: HelperSetup = serde_json::from_str(&input.next().ok_or(io::ErrorKind::UnexpectedEof)??)?;
    let (sender, goals) = mpsc::channel();
    let outbox = Arc::new(Outbox::new(output));
    let (for_goals, for_disk) = (Arc::clone(&outbox), Arc::clone(&outbox));
    let part = setup.part.clone();
    let duties = plugin_of(&part).map(|plugin| plugin.supervision()).unwrap_or_default();
    thread::spawn("goals", move || read_goals(input, &sender, &for_goals, duties.ends_with_host))?;
    if duties.covers_stuck_steps {
        let is_sound_primary = move || plugin_of(&part).is_some_and(|plugin| plugin.is_sound_primary());
        thread::spawn("stuck steps", move || for_disk.cover_stuck_steps(is_sound_primary))?;
    }
    serve(&setup, &goals, &outbox, &channel);
    Ok(())
}

/// Passes goals on, and `None` at the end of the input. Then it ends the process, even in the middle of a step.
/// A copy that `ends_with_host` is stopped if the host shuts down, because nothing else would stop it cleanly.
fn read_goals(
    input: Lines<BufReader<File>>,
    sender: &Sender<Option<HelperOrder>>,
    outbox: &Outbox,
    ends_with_host: bool,
) {
    let mut is_stop = false;
    for order in input.map_while(|line| serde_json::from_str::<HelperOrder>(&line.ok()?).ok()) {
        is_stop = order.1 == Goal::Stop;
        outbox.on_goal(&order.1);
        let _ = sender.send(Some(order));
    }
    if ends_with_host && !is_stop && systemctl::is_host_stopping() {
        is_stop = sender.send(Some(HelperOrder(0, Goal::Stop, Evidence::default()))).is_ok();
    }
    if is_stop && sender.send(None).is_ok() {
        let (_open, never) = mpsc::channel::<()>();
        let _ = never.recv_timeout(LAST_STOP_TIMEOUT);
    }
    exit_with_children();
}

fn serve(setup: &HelperSetup, goals: &Receiver<Option<HelperOrder>>, outbox: &Outbox, channel: &Channel) {
    let Ok(Some(HelperOrder(mut id, mut goal, mut evidence))) = goals.recv() else { return };
    let is_script = matches!(setup.part, Part::ReplicatedExec(_));
    let (fast, usual) = if is_script { (FAST_SCRIPT_INTERVAL, setup.heartbeat) } else { (FAST_INTERVAL, INTERVAL) };
    let (mut opened, mut last, mut is_ending) = (open(setup, &outbox.disk, channel), None::<(u64, Report)>, false);
    let [mut changed_at, mut step_at, mut send_at, mut stepped_at] = [clock::now(); 4];
    let mut stepped_offset = None;
    loop {
        let first = goals.recv_timeout(step_at.min(send_at).since(clock::now()));
        for order in first.into_iter().chain(goals.try_iter()) {
            let before = (id, without_counters(&evidence));
            match order {
                Some(order) => HelperOrder(id, goal, evidence) = order,
                None => is_ending = true,
            }
            // A counter that rises all the time is no reason to hurry.
            if is_ending || before != (id, without_counters(&evidence)) {
                (changed_at, step_at) = (clock::now(), clock::now());
            }
        }
        let now = clock::now();
        if now >= step_at
            && stepped_offset == evidence.peer_offset
            && may_skip(now.since(changed_at), now.since(stepped_at))
            && opened.as_mut().is_ok_and(|(_, replica)| replica.is_idle())
        {
            step_at = now + usual;
        }
        if now >= step_at {
            // A detached copy is no longer hastmon's to change. PostgreSQL has a mark of its own.
            let is_detached = !setup.part.is_postgresql() && DetachMark::new(&setup.resource, &setup.node).is_set();
            (stepped_at, stepped_offset) = (now, evidence.peer_offset);
            opened = opened.or_else(|_| open(setup, &outbox.disk, channel));
            let mut report = match &mut opened {
                Ok((_lock, replica)) => {
                    replica.set_evidence(&evidence);
                    replica.step(if is_detached { &Goal::Observe } else { &goal })
                }
                Err(why) => failed(why.clone()),
            };
            report.clean(&|text| without_secrets(setup, text));
            report.audit.findings.iter_mut().for_each(|finding| finding.text = without_secrets(setup, &finding.text));
            let is_down = matches!(report.state, CopyState::Down | CopyState::Empty);
            if is_ending
                && (is_detached || opened.is_err() || is_down || matches!(report.refused, Some(Refusal::OnlyCopy(_))))
            {
                return;
            }
            let now = clock::now();
            if last.as_ref().is_some_and(|(_, last)| last.state != report.state) {
                changed_at = now;
            }
            step_at = now + if now.since(changed_at) < FAST_TIME { fast.min(usual) } else { usual };
            if last.replace((id, report)) != last {
                send_at = now;
            }
        }
        if clock::now() >= send_at {
            last.iter().for_each(|(id, report)| outbox.send(*id, report));
            send_at = clock::now() + REPEAT_INTERVAL;
        }
    }
}

/// Whether an idle copy may skip a step, this long after the last change of its goal or state, and after its last step.
fn may_skip(since_change: Duration, since_step: Duration) -> bool {
    since_change >= FAST_TIME && since_step < IDLE_INTERVAL
}

/// The evidence without the offsets that rise with each write, and for Redis with each ping.
fn without_counters(evidence: &Evidence) -> Evidence {
    let mut rest = Evidence { peer_offset: None, ..evidence.clone() };
    if let Some(position) = &mut rest.acknowledged {
        position.offset = 0;
    }
    rest
}

/// The report on a copy whose state cannot be found out.
pub(crate) fn failed(why: String) -> Report {
    Report { state: CopyState::Failed, detail: Some(why.into()), ..Report::default() }
}

fn without_secrets(setup: &HelperSetup, text: &str) -> String {
    let text = setup
        .password
        .iter()
        .fold(setup.part.without_secrets(text), |text, password| text.replace(password, "********"));
    masked_output(&text, &[])
}

fn open(setup: &HelperSetup, disk: &DiskWatch, channel: &Channel) -> Result<(File, Box<dyn Replica>), String> {
    let lock = take_lock(&setup.state_dir).map_err(|error| format!("{}: {error}", setup.state_dir.display()))?;
    Ok((lock, build(setup.clone(), disk.clone(), channel.clone())?))
}

/// Kills an earlier helper of this resource, and waits until it is gone.
fn take_lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let lock = file::open_trusted(&directory.join("helper.lock"), OFlags::CREATE | OFlags::RDWR)?;
    if let Some(holder) = fcntl_getlk(&lock, &FlockType::WriteLock.into())?.and_then(|held| held.pid) {
        // The holder may just have exited.
        let _ = kill_process_group(holder, Signal::KILL);
    }
    fcntl_lock(&lock, FlockOperation::LockExclusive)?;
    Ok(lock)
}

fn tree_of(part: &Part) -> Option<Tree> {
    let Part::Replicated { path, options, .. } = part else { return None };
    Some(Tree {
        name: path.clone(),
        path: hastmon_part::store::volume::resolve(path),
        options: DirectoryOptions::of(options),
    })
}

fn build(setup: HelperSetup, disk: DiskWatch, channel: Channel) -> Result<Box<dyn Replica>, String> {
    let trees: Vec<Tree> = setup.directories.iter().filter_map(tree_of).collect();
    let HelperSetup { part, resource, node, peers, own_hosts, addresses, state_dir, synchronous, password, .. } = setup;
    let launcher = parts::launcher;
    let setup = ReplicaSetup {
        resource,
        node,
        peers,
        own_hosts,
        addresses,
        service_addresses: setup.clients.arrivals(&state_dir),
        state_dir,
        synchronous,
        password,
        launcher,
        channel,
    };
    if let Part::ReplicatedExec(path) = part {
        return Ok(Box::new(ScriptReplica::new(path, setup)));
    }
    if part.has_files() {
        return directory::replica(setup, trees, disk);
    }
    let plugin = plugin_of(&part).ok_or_else(|| format!("{part} does not replicate"))?;
    plugin.replica(setup, disk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_generation_of_acknowledged_writes_hastens_the_steps() {
        let at = |generation, offset| {
            let acknowledged = Some(hastmon_replica::Position { generation, offset });
            without_counters(&Evidence { acknowledged, ..Evidence::default() })
        };
        assert_eq!(at(1, 14), at(1, 28));
        assert_ne!(at(1, 14), at(2, 14));
    }

    #[test]
    fn idle_copy_takes_a_step_each_second_and_all_steps_after_a_change() {
        let skips = |(change, step)| may_skip(Duration::from_millis(change), Duration::from_millis(step));
        assert_eq!([(0, 100), (2900, 20), (9000, 900), (9000, 1000)].map(skips), [false, false, true, false]);
    }
}
