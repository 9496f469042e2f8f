//! A lab: the nodes of one test cluster with their files, daemons and resource, and queries about them. When dropped,
//! it kills every process that it started and checks that the resource never ran on two nodes at once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::process::Signal;

use crate::command::{Output, exit_code, run, wrap_command};
use crate::events::{Event, overlaps, parse};
use crate::hosts::Hosts;
use crate::peer::PORT;
use crate::plan::{Plan, is_witness};
use crate::process;
use crate::programs::{hastmon, hastmonctl};
use crate::status::StatusBlock;
use crate::time::{now_ns, wait_for, wait_some};

/// Names a directory for the daemons' vote records, to test a different disk than the lab's.
const STATE_DIR_VAR: &str = "HASTMON_TEST_STATE_IN";

const SCRIPT: &str = include_str!("res.sh");

/// The process title of the fork server.
pub const FORK_SERVER_TITLE: &str = "hastmon workers";

/// Exit code of hastmonctl when it cannot reach the daemon.
const UNREACHABLE: i32 = 71;

/// The last octet of a node's address. `x` is not in any node's configuration.
fn host_number(node: &str) -> u8 {
    let known = ["a", "b", "w", "x", "c", "d", "v"];
    let at = known.iter().position(|name| *name == node).unwrap_or_else(|| panic!("no address for node {node}"));
    u8::try_from(at).unwrap() + 1
}

/// Shell text that mounts the lab's name resolution files. The shell needs a private mount namespace and the lab's
/// directory as `$0`.
const MOUNT_NAME_FILES: &str = "for name in hosts resolv.conf; do mount --bind \"$0/$name\" /etc/$name || exit; done";

impl Plan {
    /// Creates a lab whose nodes have separate loopback addresses. Needs no privileges.
    pub fn loopback(self) -> Lab {
        let (reserved, net) = reserve_loopback();
        Lab::new(self, LabNetwork::Loopback(reserved), net)
    }

    /// Creates a lab whose nodes are separate hosts. Needs root. Returns `None` if such tests are skipped.
    pub fn hosts(self) -> Option<Lab> {
        let net = [10, 77, 0];
        let addresses = self.nodes.iter().map(|node| (node.clone(), Ipv4Addr::new(10, 77, 0, host_number(node))));
        let hosts = Hosts::new(addresses.collect())?;
        Some(Lab::new(self, LabNetwork::Hosts(hosts), net))
    }
}

/// Reserves a network 127.x.y.0/24 that no other lab uses, by listening on its last address.
fn reserve_loopback() -> (TcpListener, [u8; 3]) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let mut last = None;
    for _ in 0..2000 {
        let number = std::process::id().wrapping_mul(97).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let [_, _, high, low] = number.to_be_bytes();
        let net = [127, high.max(1), low];
        match TcpListener::bind((Ipv4Addr::new(net[0], net[1], net[2], 254), PORT)) {
            Ok(listener) => return (listener, net),
            Err(error) => last = Some(error),
        }
    }
    panic!(
        "no free network 127.x.y.0/24, port {PORT}: {last:?}\n\
         These tests need Linux, where all of 127.0.0.0/8 is loopback, and nobody who listens on 0.0.0.0:{PORT}. Where hastmon itself runs, \
         tests/run as root gives them a network of their own."
    );
}

/// The kind of network on which the nodes run.
enum LabNetwork {
    /// Addresses in 127.x.y.0/24 on this host. The listener reserves the network for this lab.
    Loopback(#[expect(dead_code, reason = "held, never read")] TcpListener),
    Hosts(Hosts),
}

/// A cluster under test.
pub struct Lab {
    dir: tempfile::TempDir,
    plan: Plan,
    network: LabNetwork,
    net: [u8; 3],
    daemons: RefCell<BTreeMap<String, Child>>,
    /// The nodes whose daemons are started with the lease.
    with_lease: RefCell<BTreeSet<String>>,
    /// The program of the next daemon.
    program: RefCell<PathBuf>,
    allow_overlap: Cell<bool>,
}

impl Lab {
    fn new(plan: Plan, network: LabNetwork, net: [u8; 3]) -> Lab {
        // Use a short name in /tmp rather than TMPDIR, because the length of a socket path is limited.
        let dir = tempfile::Builder::new().prefix("hm").tempdir_in("/tmp").unwrap();
        let with_lease = if plan.lease { plan.nodes.iter().cloned().collect() } else { BTreeSet::new() };
        let with_lease = RefCell::new(with_lease);
        let lab = Lab {
            dir,
            plan,
            network,
            net,
            daemons: RefCell::default(),
            with_lease,
            program: hastmon().into(),
            allow_overlap: Cell::new(false),
        };
        fs::write(lab.dir().join("events"), "").unwrap();
        for node in &lab.plan.nodes {
            let dir = lab.node_dir(node);
            fs::create_dir_all(dir.join("run")).unwrap();
            fs::create_dir_all(dir.join("before")).unwrap();
            let script = SCRIPT
                .replace("@LAB@", &lab.dir().display().to_string())
                .replace("@NODE@", node)
                .replace("@KIND@", if lab.plan.files { "file" } else { "process" });
            fs::create_dir_all(lab.state_dir(node).parent().unwrap()).unwrap();
            fs::write(lab.script(node), script).unwrap();
            fs::set_permissions(lab.script(node), fs::Permissions::from_mode(0o755)).unwrap();
        }
        lab.write_config(&lab.standard_config());
        lab.write_names("", "");
        lab
    }

    // Files and names

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn node_dir(&self, node: &str) -> PathBuf {
        self.dir().join(node)
    }

    pub fn script(&self, node: &str) -> PathBuf {
        self.node_dir(node).join("res.sh")
    }

    pub fn config(&self) -> PathBuf {
        self.dir().join("hastmon.conf")
    }

    pub fn control_socket(&self, node: &str) -> PathBuf {
        self.node_dir(node).join("control")
    }

    pub fn pidfile(&self, node: &str) -> PathBuf {
        self.node_dir(node).join("pid")
    }

    /// The directory in which a node's daemon stores its vote records.
    pub fn state_dir(&self, node: &str) -> PathBuf {
        let name = format!("state-{node}");
        match (std::env::var_os(STATE_DIR_VAR), self.dir().file_name()) {
            (Some(dir), Some(lab)) => Path::new(&dir).join(lab).join(name),
            _ => self.dir().join(name),
        }
    }

    /// The nodes, in the order of the plan.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.plan.nodes.iter().map(String::as_str)
    }

    /// The address of a node. This also works for `x`, which is not a cluster member.
    pub fn ip(&self, node: &str) -> Ipv4Addr {
        let [first, second, third] = self.net;
        Ipv4Addr::new(first, second, third, host_number(node))
    }

    /// Where a node's daemon listens.
    pub fn listen_address(&self, node: &str) -> SocketAddrV4 {
        SocketAddrV4::new(self.ip(node), PORT)
    }

    /// A node's address as written in the configuration and printed by `status`.
    pub fn address(&self, node: &str) -> String {
        format!("tcp4://{}", self.ip(node))
    }

    // Configuration

    /// The configuration generated from the plan.
    pub fn standard_config(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.plan.globals {
            writeln!(text, "{name} {value}").unwrap();
        }
        for node in &self.plan.nodes {
            let more = self.plan.on.get(node).map_or("", String::as_str);
            let (control, listen) = (self.control_socket(node), self.listen_address(node));
            let control = control.display();
            writeln!(text, "on {node} {{\n\tcontrol uds://{control}\n\tlisten tcp4://{listen}\n{more}\n}}").unwrap();
        }
        for resource in &self.plan.resources {
            writeln!(text, "resource {resource} {{\n{}", self.plan.resource_lines).unwrap();
            for node in &self.plan.nodes {
                text += &self.resource_on(node);
            }
            text += "}\n";
        }
        text
    }

    fn resource_on(&self, node: &str) -> String {
        let addresses = |which: &dyn Fn(&str) -> bool| {
            let all: Vec<String> = self.nodes().filter(|other| which(other)).map(|other| self.address(other)).collect();
            all.join(" ")
        };
        let remotes = match addresses(&|other| other != node && !is_witness(other)) {
            none if none.is_empty() => "none".to_owned(),
            remotes => remotes,
        };
        let friends = addresses(&|other| is_witness(other) && !is_witness(node));
        let mut text = format!("\ton {node} {{\n\t\texec {}\n\t\tremote {remotes}\n", self.script(node).display());
        if !friends.is_empty() {
            writeln!(text, "\t\tfriends {friends}").unwrap();
        }
        if let Some(priority) = self.plan.priorities.get(node) {
            writeln!(text, "\t\tpriority {priority}").unwrap();
        }
        text + "\t}\n"
    }

    pub fn write_config(&self, text: &str) {
        fs::write(self.config(), text).unwrap();
    }

    /// Sets the contents of hosts(5) and resolv.conf(5) for a lab with private name resolution.
    pub fn write_names(&self, hosts: &str, resolv: &str) {
        // Write in place, because these files are bind-mounted over the system's.
        fs::write(self.dir().join("hosts"), hosts).unwrap();
        fs::write(self.dir().join("resolv.conf"), resolv).unwrap();
    }

    // Processes

    /// The command line of a node's daemon; the arguments follow `-c`, `-P`, `-s` and the node's name.
    pub fn daemon_command(&self, node: &str, arguments: &[&str]) -> Command {
        let mut command = match &self.network {
            LabNetwork::Loopback(_) if self.plan.private_dns => {
                let mut command = Command::new("unshare");
                command
                    .args(["--mount", "sh", "-c", &format!("{MOUNT_NAME_FILES}; exec \"$@\"")])
                    .arg(self.dir())
                    .arg(&*self.program.borrow())
                    .args(["-n", node]);
                command
            }
            LabNetwork::Loopback(_) => {
                let mut command = Command::new(&*self.program.borrow());
                command.args(["-n", node]);
                command
            }
            // The daemon takes its node name from the host name, which includes a domain.
            LabNetwork::Hosts(hosts) => {
                let mut command = hosts.command(node, "unshare");
                let names = if self.plan.private_dns { MOUNT_NAME_FILES } else { ":" };
                let script = format!("{names}; hostname \"$1\" && shift && exec \"$@\"");
                command.args(["--uts", "sh", "-c", &script]).arg(self.dir());
                command.arg(format!("{node}.lab.example")).arg(&*self.program.borrow());
                command
            }
        };
        command.arg("-c").arg(self.config()).arg("-P").arg(self.pidfile(node)).arg("-s").arg(self.state_dir(node));
        command.args((!self.with_lease.borrow().contains(node)).then_some("--legacy-peers")).args(arguments);
        // Clear the environment as a service manager does. Every hook inherits it, and cargo sets many variables.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env(process::MARK, self.node_dir(node)).stdin(Stdio::null());
        command
    }

    /// Starts a node's daemon in the foreground with extra arguments and returns at once. Its output goes to the node's
    /// log.
    pub fn spawn_with(&self, node: &str, more: &[&str]) {
        self.spawn_under(node, &[], more);
    }

    /// Like `spawn_with`, but through an optional wrapper command that sets something up and then executes the daemon
    /// (`env`, `setpriv`, `sh -c '...; exec "$@"' sh`).
    pub fn spawn_under(&self, node: &str, wrapper: &[&str], more: &[&str]) {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path(node)).unwrap();
        let mut command = wrap_command(wrapper, self.daemon_command(node, &[&["-F"], more].concat()));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let old = self.daemons.borrow_mut().insert(node.to_owned(), child);
        if let Some(mut old) = old {
            assert!(old.try_wait().unwrap().is_some(), "node {node} has a daemon already");
        }
    }

    /// Starts a node's daemon and waits until it answers.
    pub fn start(&self, node: &str) {
        self.start_under(node, &[]);
    }

    /// Like `start`, but through a wrapper command as in `spawn_under`.
    pub fn start_under(&self, node: &str, wrapper: &[&str]) {
        self.spawn_under(node, wrapper, &[]);
        wait_for(&format!("the daemon of {node} answers"), || {
            assert!(self.is_up(node), "the daemon of {node} has ended at once");
            self.ctl(node, &["status"]).code != UNREACHABLE
        });
    }

    /// Like `start`, but with another program, such as that of a release.
    pub fn start_program(&self, node: &str, program: &Path) {
        let usual = self.program.replace(program.to_owned());
        self.start(node);
        self.program.replace(usual);
    }

    /// Sets whether a node's daemon uses the lease or protocol 0 from its next start.
    pub fn set_lease(&self, node: &str, lease: bool) {
        let mut with_lease = self.with_lease.borrow_mut();
        _ = if lease { with_lease.insert(node.to_owned()) } else { with_lease.remove(node) };
    }

    /// Starts all daemons.
    pub fn start_all(&self) {
        self.nodes().for_each(|node| self.start(node));
    }

    /// Starts all daemons of a cluster that elects its primary. The other candidates start after `primary` has won.
    pub fn start_with_primary(&self, primary: &str) {
        let (first, rest): (Vec<_>, Vec<_>) = self.nodes().partition(|node| *node == primary || is_witness(node));
        first.iter().for_each(|node| self.start(node));
        self.wait_runs(primary);
        rest.iter().for_each(|node| self.start(node));
    }

    /// Whether the node's daemon is running.
    pub fn is_up(&self, node: &str) -> bool {
        self.daemons.borrow_mut().get_mut(node).is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// The process id of a node's daemon.
    pub fn pid(&self, node: &str) -> i32 {
        let daemons = self.daemons.borrow();
        let child = daemons.get(node).unwrap_or_else(|| panic!("node {node} has no daemon"));
        i32::try_from(child.id()).unwrap()
    }

    /// A node's daemon, its workers and their hooks. Processes that the hooks left running are not included.
    pub fn tree(&self, node: &str) -> Vec<i32> {
        process::tree(self.pid(node))
    }

    /// The children of a node's daemon, and the workers forked by the fork server. Children of workers are not
    /// included.
    pub fn started(&self, node: &str) -> Vec<i32> {
        let mut all = process::children(self.pid(node));
        let fork_servers = all.iter().copied().filter(|pid| process::title(*pid).as_deref() == Some(FORK_SERVER_TITLE));
        let workers: Vec<i32> = fork_servers.flat_map(process::children).collect();
        all.extend(workers);
        all
    }

    /// The titles of a node's workers, sorted.
    pub fn workers(&self, node: &str) -> Vec<String> {
        let titles = self.started(node).into_iter().filter_map(process::title);
        let mut titles: Vec<String> = titles.filter(|title| title.starts_with("hastmon: ")).collect();
        titles.sort();
        titles
    }

    /// The process id of the worker with this title, or of another process that the daemon has started.
    pub fn worker(&self, node: &str, title: &str) -> Option<i32> {
        self.started(node).into_iter().find(|pid| process::title(*pid).as_deref() == Some(title))
    }

    /// All processes of a node that this laboratory has started: daemon, workers, hooks, resource.
    pub fn all_processes(&self, node: &str) -> Vec<i32> {
        if let LabNetwork::Hosts(hosts) = &self.network {
            return hosts.pids(node);
        }
        let mut all = process::marked(&self.node_dir(node).display().to_string());
        if self.is_up(node) {
            all.extend(self.tree(node));
        }
        all.extend(self.services(node).into_iter().map(|(_, pid)| pid));
        all.retain(|pid| process::alive(*pid));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Sends a signal to a node's main daemon.
    pub fn signal(&self, node: &str, signal: Signal) {
        assert!(self.is_up(node), "node {node} has no daemon");
        process::signal(self.pid(node), signal);
    }

    /// Waits until a node's daemon has exited. Returns its exit code, or 128 plus the signal number.
    pub fn wait_exit(&self, node: &str) -> i32 {
        wait_for(&format!("the daemon of {node} has ended"), || !self.is_up(node));
        let mut daemons = self.daemons.borrow_mut();
        exit_code(daemons.get_mut(node).expect("it had one").wait().unwrap())
    }

    /// Stops a node's daemon with SIGTERM and returns its exit code.
    pub fn stop(&self, node: &str) -> i32 {
        self.signal(node, Signal::TERM);
        self.wait_exit(node)
    }

    /// Kills only a node's main daemon, with SIGKILL.
    pub fn kill(&self, node: &str) {
        self.signal(node, Signal::KILL);
        self.wait_exit(node);
    }

    // Commands

    /// `hastmonctl SUBCOMMAND -c … -n NODE …`.
    pub fn ctl(&self, node: &str, arguments: &[&str]) -> Output {
        let (subcommand, rest) = arguments.split_first().expect("a subcommand");
        run(Command::new(hastmonctl()).arg(subcommand).arg("-c").arg(self.config()).args(["-n", node]).args(rest))
    }

    /// The output of `hastmonctl history` for a node. Its daemon need not be running.
    pub fn ctl_history(&self, node: &str, arguments: &[&str]) -> String {
        let output = run(Command::new(hastmonctl()).arg("history").arg("-s").arg(self.state_dir(node)).args(arguments));
        assert_eq!(output.code, 0, "{}", output.stderr);
        output.stdout
    }

    /// Sets the role of all resources of a node.
    pub fn role(&self, node: &str, role: &str) {
        let output = self.ctl(node, &["role", role, "all"]);
        assert_eq!((output.code, output.stdout.as_str()), (0, ""), "role {role} on {node}: {}", output.stderr);
    }

    /// Sets the standard roles: `primary` on the first node, `watchdog` on the witnesses, and `secondary` on the
    /// others.
    pub fn standard_roles(&self) {
        let (witnesses, runners): (Vec<&str>, Vec<&str>) = self.nodes().partition(|node| is_witness(node));
        runners.iter().skip(1).for_each(|node| self.role(node, "secondary"));
        runners.iter().take(1).for_each(|node| self.role(node, "primary"));
        witnesses.iter().for_each(|node| self.role(node, "watchdog"));
    }

    /// Starts all daemons, sets the standard roles, and waits until all nodes see the resource running on the first
    /// node. No complaint has been sent by then.
    pub fn run_standard(&self) {
        self.start_all();
        let (witnesses, runners): (Vec<&str>, Vec<&str>) = self.nodes().partition(|node| is_witness(node));
        let (first, others) = runners.split_first().expect("a node that runs the resource");
        others.iter().for_each(|node| self.role(node, "secondary"));
        self.role(first, "primary");
        self.wait_status(first, "primary", "run");
        wait_for("the primary is connected to all its remotes", || {
            self.res(first).remotes.iter().all(|(_, state)| state.as_deref() == Some("connected"))
        });
        for node in witnesses {
            self.role(node, "watchdog");
            self.wait_status(node, "watchdog", "run");
        }
    }

    /// All blocks of `status`.
    pub fn status(&self, node: &str) -> Vec<StatusBlock> {
        StatusBlock::parse(&self.ctl(node, &["status"]).stdout)
    }

    /// The status block of the first resource; empty if the daemon does not answer.
    pub fn res(&self, node: &str) -> StatusBlock {
        self.status(node).into_iter().next().unwrap_or_default()
    }

    /// Waits until `status` of a node shows this role and this state.
    pub fn wait_status(&self, node: &str, role: &str, state: &str) {
        let what = format!("{node} is {role} in state {state}");
        wait_for(&what, || {
            let block = self.res(node);
            block.role == role && block.state.as_deref() == Some(state)
        });
    }

    // The resource

    /// The resources that really run on a node, with their processes.
    pub fn services(&self, node: &str) -> Vec<(String, i32)> {
        let Ok(dir) = fs::read_dir(self.node_dir(node).join("run")) else { return Vec::new() };
        let run = self.node_dir(node).join("run");
        let service = |entry: fs::DirEntry| {
            // Read only the first line, as the script does: the rest of an older, longer number may follow it.
            let pid: i32 = fs::read_to_string(entry.path()).ok()?.lines().next()?.trim().parse().ok()?;
            let is_ours = fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == run);
            is_ours.then(|| (entry.file_name().to_string_lossy().into_owned(), pid))
        };
        dir.filter_map(|entry| service(entry.ok()?)).collect()
    }

    /// Number of resources that really run on a node.
    pub fn running(&self, node: &str) -> usize {
        if self.plan.files {
            return fs::read_dir(self.node_dir(node).join("run")).map_or(0, Iterator::count);
        }
        self.services(node).len()
    }

    /// Waits until the resource really runs on a node.
    pub fn wait_runs(&self, node: &str) {
        wait_for(&format!("the resource runs on {node}"), || self.running(node) > 0);
    }

    /// Waits until the resource really does not run on a node.
    pub fn wait_stopped(&self, node: &str) {
        wait_for(&format!("the resource does not run on {node}"), || self.running(node) == 0);
    }

    /// Kills the resource's process, as if it had crashed.
    pub fn kill_service(&self, node: &str, resource: &str) {
        let services = self.services(node);
        let (_, pid) = services.iter().find(|(name, _)| name == resource).expect("it runs here");
        process::signal(*pid, Signal::KILL);
        wait_for("the resource has died", || !process::alive(*pid));
        self.log(&format!("{node} died {resource}"));
    }

    /// Sets shell text that a node's exec script runs before it handles `event`.
    pub fn before_hook(&self, node: &str, event: &str, shell: &str) {
        let path = self.node_dir(node).join("before").join(event);
        let new = path.with_extension("new");
        fs::write(&new, format!("{shell}\n")).unwrap();
        fs::rename(new, path).unwrap();
    }

    /// Makes a node's hook wait until `clear_before` is called.
    pub fn block_hook(&self, node: &str, event: &str) {
        self.before_hook(node, event, "while [ -e \"$dir/before/$event\" ]; do sleep 0.05; done");
    }

    /// Configures a fence script with this shell text on all nodes, and adds `lines` to the resource. Call this before
    /// the daemons start.
    ///
    /// Each run appears in the event log as `fence RESOURCE NODE` of the fencing node. The script must log its effect
    /// itself, with `log NODE died [RESOURCE]`.
    pub fn set_fence_script(&self, shell: &str, lines: &str) {
        let path = self.dir().join("fence.sh");
        let script = format!(
            "#!/bin/sh\nlab={}\nlog() {{\n\tread -r now _ </proc/uptime\n\techo \"${{now%.*}}${{now#*.}}0000000 $* pid=$$\" >>\"$lab/events\"\n}}\n\
             node=${{HASTMON_NODE%%.*}}\nlog $node \"$@\"\n{shell}\n",
            self.dir().display()
        );
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let config = fs::read_to_string(self.config()).unwrap();
        let head = format!("resource res {{\n\tfence {}\n{lines}", path.display());
        self.write_config(&config.replacen("resource res {", &head, 1));
    }

    /// Removes the shell text that `before_hook` has set.
    pub fn clear_before(&self, node: &str, event: &str) {
        fs::remove_file(self.node_dir(node).join("before").join(event)).unwrap();
    }

    // The event log

    /// Logs an action of the test itself on the resource or on a node.
    fn log(&self, what: &str) {
        let mut file = OpenOptions::new().append(true).open(self.dir().join("events")).unwrap();
        file.write_all(format!("{} {what} pid={}\n", now_ns(), std::process::id()).as_bytes()).unwrap();
    }

    /// The whole event log.
    pub fn events(&self) -> Vec<Event> {
        parse(&fs::read_to_string(self.dir().join("events")).unwrap())
    }

    /// The events of a node, each as `event arguments`.
    pub fn calls(&self, node: &str) -> Vec<String> {
        self.events().iter().filter(|event| event.node == node).map(Event::call).collect()
    }

    /// How often an event such as `start res` has occurred on a node.
    pub fn count(&self, node: &str, call: &str) -> usize {
        self.calls(node).iter().filter(|have| *have == call).count()
    }

    /// Waits until an event has occurred on a node at least `times` times.
    pub fn wait_call(&self, node: &str, call: &str, times: usize) {
        wait_for(&format!("`{call}` on {node}, {times} times"), || self.count(node, call) >= times);
    }

    /// Waits until an event has occurred on a node after `since_ns`, and returns its time.
    pub fn wait_after(&self, since_ns: u64, node: &str, call: &str) -> u64 {
        // Times in the event log are truncated to 10 ms.
        let since_ns = since_ns - since_ns % 10_000_000;
        let found = |event: &Event| event.at_ns >= since_ns && event.node == node && event.call() == call;
        wait_some(&format!("`{call}` on {node}"), || {
            self.events().into_iter().find(|event| found(event)).map(|event| event.at_ns)
        })
    }

    pub fn log_path(&self, node: &str) -> PathBuf {
        self.node_dir(node).join("log")
    }

    /// The log output of the node's daemon.
    pub fn log_text(&self, node: &str) -> String {
        fs::read(self.log_path(node)).map_or_else(|_| String::new(), |text| String::from_utf8_lossy(&text).into_owned())
    }

    // Faults

    /// Simulates a power loss: all processes of the node die. On separate hosts no connection is reset either.
    pub fn power_off(&self, node: &str) {
        if let LabNetwork::Hosts(hosts) = &self.network {
            hosts.isolate(node);
        }
        // The power loss counts from here. Busy daemons have priority over this thread, and can keep it from finding
        // all processes until after the failover. The second entry covers a `start` that runs in between.
        self.log(&format!("{node} died"));
        // Suspend the daemon first, or it would replace the killed processes. Kill it last, or its workers would notice
        // its death and release their leases. No process acts once all have received the signal, although hundreds of
        // them take longer to exit.
        let main = self.is_up(node).then(|| self.pid(node));
        if let Some(main) = main {
            process::freeze(main);
        }
        let others = || self.all_processes(node).into_iter().filter(|pid| Some(*pid) != main).collect();
        process::signal_all(others, Signal::KILL);
        if let Some(main) = main {
            process::signal(main, Signal::KILL);
        }
        self.log(&format!("{node} died"));
        process::kill_all(|| self.all_processes(node));
        if self.daemons.borrow().contains_key(node) {
            self.wait_exit(node);
        }
        // A real reboot would invalidate the saved roles, but this machine's clock does not show one.
        let _ = fs::remove_file(self.node_dir(node).join("pid~roles"));
    }

    /// The hosts, for tests that cut their links.
    pub fn hosts(&self) -> &Hosts {
        match &self.network {
            LabNetwork::Hosts(hosts) => hosts,
            LabNetwork::Loopback(_) => panic!("only hosts have links that can be cut"),
        }
    }

    /// Suspends all processes of a node with SIGSTOP, including the resource.
    pub fn freeze(&self, node: &str) {
        // Logged twice, as in `power_off`.
        self.log(&format!("{node} frozen"));
        process::signal_all(|| self.all_processes(node), Signal::STOP);
        self.log(&format!("{node} frozen"));
    }

    /// Continues all processes of a node with SIGCONT, including the resource.
    pub fn thaw(&self, node: &str) {
        self.log(&format!("{node} thawed"));
        self.all_processes(node).into_iter().for_each(|pid| process::signal(pid, Signal::CONT));
    }

    /// Disables the overlap check, for a test that causes an overlap on purpose.
    pub fn allow_overlap(&self) {
        self.allow_overlap.set(true);
    }

    /// Panics if the resource has run on two nodes at once.
    pub fn assert_no_overlap(&self) {
        let found = self.describe_overlaps();
        assert!(found.is_empty(), "two at once: {found}");
    }

    fn describe_overlaps(&self) -> String {
        overlaps(&self.events()).iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// Prints the configuration, status, logs and events, for a test that has failed.
    fn report(&self) {
        eprintln!("---- {} ----\n{}", self.config().display(), fs::read_to_string(self.config()).unwrap_or_default());
        for node in self.nodes() {
            let status = if self.is_up(node) { self.ctl(node, &["status"]).stdout } else { "no daemon\n".to_owned() };
            eprintln!("---- status of {node} ----\n{status}---- log of {node} ----\n{}", self.log_text(node));
        }
        let events = fs::read_to_string(self.dir().join("events")).unwrap_or_default();
        eprintln!("---- events, now is {} ----\n{events}", now_ns());
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Check before killing anything, because the event log does not track what runs during the teardown.
        let found = self.describe_overlaps();
        if std::thread::panicking() || !(found.is_empty() || self.allow_overlap.get()) {
            self.report();
        }
        // Kill in reverse order, so that the standbys die before the primary and cannot take over.
        for node in self.plan.nodes.iter().rev() {
            process::kill_all(|| self.all_processes(node));
        }
        for child in self.daemons.borrow_mut().values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if let Some(parent) = self.state_dir("a").parent().filter(|parent| *parent != self.dir()) {
            let _ = fs::remove_dir_all(parent);
        }
        if !std::thread::panicking() && !self.allow_overlap.get() {
            assert!(found.is_empty(), "two at once: {found}");
        }
    }
}
