//! The daemon's side of the replica helpers, one for a resource's database and one for its directories: passes goals
//! and reports, and replaces a helper that dies, hangs or has outdated settings.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Address, Host, Part, Program, ReplicationMode, Resource};
use hastmon_core::node::Input;
use hastmon_core::replication::CopyOrder;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, process};
use hastmon_host::script::group_of;
use hastmon_host::store::file_name::file_name;
use hastmon_replica::Report;
use hkdf::Hkdf;
use rustix::process::Signal;
use serde::Serialize;
use sha2::Sha256;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::LoopEvent;
use crate::helper::replica::{self, Clients, HelperOrder, HelperSetup};

/// The least time between the starts of two helpers, so that one that cannot run does not keep the host busy.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// A helper that sends nothing for this time hangs. A step should take about a second at most.
const HUNG_AFTER: Duration = Duration::from_secs(15);
/// The copy counts as failed when so many helpers in a row have exited without a report.
const MAX_SILENT_EXITS: u32 = 3;
/// Separates the replication password from the other keys that are derived from the secret. It must never change.
const PASSWORD_SALT: &[u8] = b"hastmon replication password";

/// The name of a resource, and whether the helper is that of its directories.
type HelperKey = (String, bool);

#[derive(Clone)]
struct Order {
    setup: HelperSetup,
    line: HelperOrder,
}

/// Passes the core's goals to the tasks that own the helpers. It never blocks, because only the latest goal counts.
pub(super) struct ReplicaHelpers {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    tasks: BTreeMap<HelperKey, (watch::Sender<Order>, JoinHandle<()>)>,
    /// The tasks whose helpers are finishing their last goal.
    ending: BTreeMap<HelperKey, JoinHandle<()>>,
}

impl ReplicaHelpers {
    pub(super) const fn new(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) -> Self {
        Self { to_loop, starter, tasks: BTreeMap::new(), ending: BTreeMap::new() }
    }

    pub(super) fn set_goal(&mut self, statedir: &str, order: CopyOrder) {
        let CopyOrder { id, goal, evidence, settings, node, is_for_files } = order;
        let Some(setup) = helper_setup(&settings, node, statedir, is_for_files) else { return };
        let key = (settings.name.clone(), is_for_files);
        let order = Order { setup, line: HelperOrder(id, goal, evidence) };
        if let Some((task, _)) = self.tasks.get(&key) {
            task.send_replace(order);
            return;
        }
        let (sender, orders) = watch::channel(order);
        let task = HelperTask { resource: settings.name, orders, to_loop: self.to_loop.clone(), failures: 0 };
        let task = spawn_local(task.run(Rc::clone(&self.starter), self.ending.remove(&key)));
        self.tasks.insert(key, (sender, task));
    }

    /// Lets the helper exit. It first finishes its last goal if that is `Goal::Stop`.
    pub(super) fn end(&mut self, resource: String, is_for_files: bool) {
        self.ending.retain(|_, task| !task.is_finished());
        self.ending.extend(self.tasks.remove_entry(&(resource, is_for_files)).map(|(name, (_, task))| (name, task)));
    }
}

fn helper_setup(resource: &Resource, node: String, statedir: &str, is_for_files: bool) -> Option<HelperSetup> {
    let replication = resource.replication.as_ref()?;
    let peers = resource.peer_names.iter().filter(|(_, name)| replication.data_nodes.contains(name));
    let directories = if is_for_files { resource.exec.copied_directories() } else { Vec::new() };
    let prefix = if is_for_files { "files" } else { "replica" };
    Some(HelperSetup {
        part: directories.first().cloned().or_else(|| resource.replica_part())?,
        directories,
        resource: resource.name.clone(),
        clients: if is_for_files { Clients::default() } else { clients(resource, &node) },
        node,
        peers: peers.map(|(address, name)| (name.clone(), hosts(address))).collect(),
        own_hosts: resource.own_addresses.iter().flat_map(hosts).collect(),
        addresses: if is_for_files { Vec::new() } else { server_addresses(resource) },
        state_dir: Path::new(statedir).join(format!("{prefix}-{}", file_name(&resource.name))),
        synchronous: !is_for_files && replication.mode != ReplicationMode::Async,
        password: password(resource),
        heartbeat: resource.heartbeat_interval,
        inherit_locale: resource.inherit_locale,
    })
}

fn clients(resource: &Resource, node: &str) -> Clients {
    let mut clients = Clients { has_stack: resource.exec.has_stack(), ..Clients::default() };
    if let Program::Parts(parts) = &resource.exec {
        for part in parts {
            if let Part::Address { address, .. } = part.plain() {
                clients.addresses.push(*address);
            }
        }
    }
    for route in &resource.routes {
        clients.routes.push((route.clone(), route.own_id(node, &resource.own_addresses)));
    }
    clients
}

/// The floating addresses, unless they may be meant for another program of the resource. A link-local one needs an
/// interface, which a server's access rules cannot name.
pub(super) fn server_addresses(resource: &Resource) -> Vec<IpAddr> {
    let Program::Parts(parts) = &resource.exec else { return Vec::new() };
    let mut addresses = Vec::new();
    for part in parts {
        match part {
            Part::Address { address: IpAddr::V6(address), .. } if address.is_unicast_link_local() => {}
            Part::Address { address, .. } => addresses.push(*address),
            Part::Replicated { .. } if part.properties().start_only_promotes || part.has_files() => {}
            Part::Filesystem { .. } => {}
            Part::Unit(_)
            | Part::Compose(_)
            | Part::Process(_)
            | Part::Optional(_)
            | Part::Ocf { .. }
            | Part::Exec(_)
            | Part::Replicated { .. }
            | Part::ReplicatedExec(_) => return Vec::new(),
        }
    }
    addresses
}

fn hosts(address: &Address) -> Vec<String> {
    let host = |path: &Address| match &path.host {
        Host::Ip(ip) => ip.to_string(),
        Host::Name(name) => name.clone(),
    };
    address.paths().map(host).collect()
}

fn password(resource: &Resource) -> Option<String> {
    let mut bytes = [0; 32];
    let keys = Hkdf::<Sha256>::new(Some(PASSWORD_SALT), resource.key.as_ref()?.secret.as_bytes());
    keys.expand(resource.name.as_bytes(), &mut bytes).ok()?;
    Some(hastmon_core::config::hex(bytes))
}

struct HelperTask {
    resource: String,
    orders: watch::Receiver<Order>,
    to_loop: mpsc::Sender<LoopEvent>,
    /// The number of helpers that have failed since the last report.
    failures: u32,
}

impl HelperTask {
    async fn run(mut self, starter: Rc<Starter>, previous: Option<JoinHandle<()>>) {
        if let Some(previous) = previous {
            let _ = previous.await;
        }
        loop {
            let began = clock::now();
            if let Err(error) = self.run_helper(&starter).await {
                let why = format!("the process that looks after the replica has failed: {error}");
                if self.failures == 0 {
                    log::warn!(target: &self.resource, "{why}; starting a new one");
                }
                self.failures = self.failures.saturating_add(1);
                if error.kind() == io::ErrorKind::TimedOut || self.failures >= MAX_SILENT_EXITS {
                    let id = self.orders.borrow().line.0;
                    self.forward((id, replica::failed(why))).await;
                }
                tokio::time::sleep((began + RESTART_PAUSE).since(clock::now())).await;
            }
            if self.orders.has_changed().is_err() {
                return;
            }
        }
    }

    /// Runs one helper until it fails or is no longer wanted. In the second case it exits because its input is closed.
    async fn run_helper(&mut self, starter: &Starter) -> io::Result<()> {
        let mut command = replica::command(&self.orders.borrow().setup)?;
        // Other nodes ask for the helper by this name.
        let name = if self.is_for_files() { "files" } else { super::streams::DATABASE };
        let input = super::streams::attach(&mut command, &self.resource, name, &self.to_loop).await?;
        let mut child = starter.start(command.into()).await?;
        child.stdin = Some(input);
        if let Some(messages) = child.stderr.take() {
            spawn_local(log_messages(self.resource.clone(), messages));
        }
        let result = self.converse(&mut child).await;
        if let Some(group) = group_of(&child).filter(|_| result.is_err()) {
            process::signal_group(group, Signal::KILL);
        }
        let exit = spawn_local(async move { child.wait().await });
        if self.orders.has_changed().is_err() {
            let _ = timeout(replica::LAST_STOP_TIMEOUT, exit).await;
        }
        result
    }

    async fn converse(&mut self, child: &mut Child) -> io::Result<()> {
        let (mut input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let mut reports = BufReader::new(output).lines();
        let Order { setup, line } = self.orders.borrow_and_update().clone();
        send(&mut input, &setup).await?;
        send(&mut input, &line).await?;
        let mut due = clock::now() + HUNG_AFTER;
        loop {
            tokio::select! {
                biased;
                changed = self.orders.changed() => {
                    let order = self.orders.borrow_and_update().clone();
                    if changed.is_err() || order.setup != setup {
                        return Ok(());
                    }
                    send(&mut input, &order.line).await?;
                }
                line = reports.next_line() => {
                    self.forward(serde_json::from_str(&line?.ok_or_else(|| io::Error::other("it has exited"))?)?).await;
                    (due, self.failures) = (clock::now() + HUNG_AFTER, 0);
                }
                () = tokio::time::sleep(due.since(clock::now())) => return Err(hung()),
            }
        }
    }

    fn is_for_files(&self) -> bool {
        self.orders.borrow().setup.part.has_files()
    }

    async fn forward(&self, (id, mut report): (u64, Report)) {
        // The core tells the two helpers apart by this field, also in the report of a failure.
        if self.is_for_files() {
            report.files.get_or_insert_default();
        }
        let input = Input::CopyReport { resource: self.resource.clone(), id, report: Box::new(report) };
        // This fails only when the daemon is exiting.
        let _ = self.to_loop.send(LoopEvent::Input(input)).await;
    }
}

/// Logs a helper's messages, such as the removal of kept data. A daemon in the background has no error output to share.
pub(super) async fn log_messages(resource: String, messages: ChildStderr) {
    let mut lines = BufReader::new(messages).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        log::warn!(target: &resource, "{}", String::from_utf8_lossy(&line));
    }
}

fn hung() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "it does not respond")
}

pub(super) async fn send(input: &mut ChildStdin, message: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    timeout(HUNG_AFTER, input.write_all(line.as_bytes())).await.map_err(|_| hung())?
}
