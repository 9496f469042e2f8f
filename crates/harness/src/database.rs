//! A replicated database on separate hosts, with hastmon's default timing. `w` is a witness, and `x` has only clients.
//! Each host has its own /run, and its data on a file system of its own.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::command::{Output, run};
use crate::database_clients::{Ack, Clients, Session, TABLE};
use crate::hosts::Hosts;
use crate::process;
use crate::time::{now_ns, pause, wait_some, wait_some_within};

const HOSTS: [&str; 5] = ["a", "b", "c", "w", "x"];
/// The time for all copies to be in sync again, on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Small sizes, and no shared memory that outlives a killed server.
const SERVER_SETTINGS: &str = "shared_buffers = 16MB\nmax_wal_size = 16MB\nmin_wal_size = 2MB\nwal_keep_size = 8MB\n\
    dynamic_shared_memory_type = mmap\nunix_socket_directories = '..'\n";

/// The kind of the data nodes' disks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    Memory,
    /// A sparse image of 4 GB, and a server with ordinary sizes.
    Ext4,
}

pub struct Database {
    pub clients: Clients,
    pub hosts: Hosts,
    pub nodes: Vec<&'static str>,
    directory: TempDir,
}

/// The directory of PostgreSQL's programs.
pub fn bin() -> PathBuf {
    let packaged = || Some(fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|it| it.path()).max()?.join("bin"));
    let bin = std::env::var_os("HASTMON_TEST_PG_BIN").map(PathBuf::from).or_else(packaged);
    bin.expect("install PostgreSQL, or set HASTMON_TEST_PG_BIN to the directory of its programs")
}

pub fn address(host: &str) -> Ipv4Addr {
    Ipv4Addr::new(10, 78, 0, HOSTS.iter().zip(1..).find(|(name, _)| **name == host).unwrap().1)
}

impl Database {
    /// Creates a database on the first node, starts all nodes and the clients, and waits until all copies are in sync.
    /// `globals` and `lines` are added to the file and to the resource. `None` if tests that need root are skipped.
    pub fn start(nodes: &[&'static str], globals: &str, lines: &str) -> Option<Self> {
        Self::create(nodes, globals, lines).map(Self::boot)
    }

    /// The second half of `start`.
    pub fn boot(self) -> Self {
        self.nodes.iter().for_each(|node| self.start_daemon(node));
        self.start_clients();
        self.settle();
        self
    }

    /// Like `start`, but starts nothing.
    pub fn create(nodes: &[&'static str], globals: &str, lines: &str) -> Option<Self> {
        Self::create_on(Disk::Memory, nodes, globals, lines)
    }

    pub fn create_on(disk: Disk, nodes: &[&'static str], globals: &str, lines: &str) -> Option<Self> {
        let (mount, segment_mb, sizes) = match disk {
            Disk::Memory => ("mount -t tmpfs -o size=256m,mode=755 none disk", 1, ""),
            Disk::Ext4 => (
                "truncate -s 4G image; mkfs.ext4 -q image; mount -o loop,noinit_itable image disk; rm image",
                16,
                "shared_buffers = 700MB\nmax_wal_size = 1GB\nmin_wal_size = 80MB\nwal_keep_size = 128MB",
            ),
        };
        let hosts = Hosts::new(nodes.iter().chain(&["x"]).map(|host| (host.to_string(), address(host))).collect())?;
        let directory = tempfile::Builder::new().prefix("hastmon-pg").tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let database = Self { clients: Clients::default(), hosts, nodes: nodes.to_vec(), directory };
        database.install();
        database.configure(globals, lines);
        for node in nodes {
            fs::create_dir(database.path(node, "")).unwrap();
            database.shell(node, &format!("mkdir run disk; {mount}; chown postgres: disk"));
        }
        database.shell(
            nodes[0],
            &format!(
                "runuser -u postgres -- initdb --no-sync --wal-segsize={segment_mb} --locale=C --auth=trust disk/data
                 echo \"{SERVER_SETTINGS}{sizes}\" >>disk/data/postgresql.conf
                 echo 'host all postgres 10.78.0.0/24 trust' >>disk/data/pg_hba.conf
                 echo '{TABLE}' | runuser -u postgres -- postgres --single -D disk/data postgres"
            ),
        );
        Some(database)
    }

    /// Starts two clients for each server: one on its own host, and one on `x`.
    pub fn start_clients(&self) {
        for server in self.data_nodes() {
            for host in [server, "x"] {
                self.clients.add(&self.hosts, host, server, address(server));
            }
        }
    }

    /// Installs the programs as new files, as a package upgrade does.
    pub fn install(&self) {
        let programs = crate::programs::directory();
        self.shell("", &format!("cp --remove-destination '{0}/hastmon' '{0}/hastmonctl' .", programs.display()));
    }

    fn configure(&self, globals: &str, lines: &str) {
        let host = |node: &&str| {
            let (kind, control) = (if *node == "w" { "witness" } else { "node" }, self.path(node, "run/control"));
            format!("{kind} {node} {}\non {node} {{ control {} }}\n", address(node), control.display())
        };
        let part = |node| {
            format!("on {node} {{ postgresql {} bin={} }}\n", self.path(node, "disk/data").display(), bin().display())
        };
        let (hosts, parts): (String, String) =
            (self.nodes.iter().map(host).collect(), self.data_nodes().map(part).collect());
        let text =
            format!("secret \"a secret only for these tests\"\n{globals}\n{hosts}resource db {{\n{lines}\n{parts}}}\n");
        fs::write(self.path("", "hastmon.conf"), text).unwrap();
        self.shell("", "chmod 600 hastmon.conf");
    }

    pub fn data_nodes(&self) -> impl Iterator<Item = &'static str> {
        self.nodes.iter().copied().filter(|node| *node != "w")
    }

    pub fn path(&self, node: &str, name: &str) -> PathBuf {
        self.directory.path().join(node).join(name)
    }

    /// The node's own configuration file if a test has written one, or else the common one.
    fn config(&self, node: &str) -> PathBuf {
        Some(self.path(node, "hastmon.conf"))
            .filter(|own| own.exists())
            .unwrap_or_else(|| self.path("", "hastmon.conf"))
    }

    /// Runs a script in a node's directory.
    #[track_caller]
    pub fn shell(&self, node: &str, script: &str) {
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", bin().display());
        let output = run(Command::new("sh").args(["-ec", script]).env("PATH", path).current_dir(self.path(node, "")));
        assert_eq!(output.code, 0, "{script}: {}", output.stderr);
    }

    pub fn start_daemon(&self, node: &str) {
        let log = File::options().append(true).create(true).open(self.path(node, "log")).unwrap();
        let script =
            "mount --bind run /run && exec \"$1/hastmon\" -F -n $0 -c \"$2\" -P \"$PWD/run/pid\" -s \"$PWD/state\"";
        let mut command = self.hosts.command(node, "sh");
        command
            .args(["-c", script, node])
            .arg(self.directory.path())
            .arg(self.config(node))
            .env("no_proxy", "*")
            .current_dir(self.path(node, ""));
        let mut daemon = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        std::thread::spawn(move || daemon.wait());
    }

    /// The PID in the first line of a node's file.
    pub fn pid(&self, node: &str, file: &str) -> i32 {
        wait_some(file, || fs::read_to_string(self.path(node, file)).ok()?.lines().next()?.parse().ok())
    }

    pub fn ctl(&self, node: &str, args: &[&str]) -> Output {
        let mut command = Command::new(self.path("", "hastmonctl"));
        run(command.arg("-c").arg(self.config(node)).args(["-n", node]).args(args))
    }

    /// Kills all processes of a host, without a packet that tells its peers. Unsynced data is not lost.
    pub fn power_off(&self, node: &str) {
        process::signal_all(|| self.hosts.pids(node), Signal::STOP);
        self.hosts.isolate(node);
        process::kill_all(|| self.hosts.pids(node));
        self.shell(node, "find run -mindepth 1 -delete");
    }

    /// Starts a host that is off, and removes its packet filters.
    pub fn power_on(&self, node: &str) {
        assert_eq!(run(self.hosts.command(node, "iptables").args(["-w", "-F"])).code, 0);
        self.start_daemon(node);
    }

    /// Makes all changes to a node's `Disk::Ext4` wait. A separate process thaws it, even if this one is killed.
    pub fn while_frozen<T>(&self, node: &str, work: impl FnOnce() -> T) -> T {
        self.shell(node, "mountpoint disk");
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", "timeout 150 cat; fsfreeze -u disk"]).current_dir(self.path(node, ""));
        let mut guard = command.stdin(Stdio::piped()).spawn().unwrap();
        self.shell(node, "fsfreeze -f disk");
        let result = work();
        assert!(guard.wait().unwrap().success());
        result
    }

    pub fn session(&self, node: &str) -> std::io::Result<Session> {
        self.hosts.inside(node, || Session::open(address(node)))
    }

    /// Waits until a server that is `wanted` acknowledges a row sent after this call, and returns that server.
    #[track_caller]
    pub fn await_write(&self, wanted: impl Fn(&str) -> bool) -> &'static str {
        let began = now_ns();
        let found = || self.clients.latest().filter(|ack| ack.sent_ns > began && wanted(ack.server));
        wait_some("a write is acknowledged", found).server
    }

    /// Waits until writes work and every node knows that all copies are in sync. Returns the primary.
    #[track_caller]
    pub fn settle(&self) -> &'static str {
        wait_some_within(RECOVERY_TIMEOUT, "all copies are in sync", || {
            pause(Duration::from_millis(300));
            let primary = self.await_write(|_| true);
            let standbys = self.data_nodes().count() - 1;
            // Asking the server first is cheaper.
            let senders =
                self.session(primary).ok()?.query("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'");
            let is_settled = |node: &&str| {
                let status = self.ctl(node, &["status", "db"]).stdout;
                status.matches("streaming, in sync").count() + status.matches("streaming, within").count() == standbys
            };
            (senders.ok()?.len() == standbys && self.nodes.iter().all(is_settled)).then_some(primary)
        })
    }

    /// The acknowledged rows that the primary lacks, apart from the first `skipped`.
    pub fn lost(&self, skipped: usize) -> Vec<Ack> {
        let read = || self.clients.lost(&mut self.session(self.await_write(|_| true)).ok()?, skipped).ok();
        wait_some("the primary returns its rows", read)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let has_failed = std::thread::panicking();
        for node in self.nodes.iter().filter(|_| has_failed) {
            let log = fs::read_to_string(self.path(node, "log")).unwrap_or_default();
            let last: Vec<_> = log.lines().skip(log.lines().count().saturating_sub(25)).collect();
            println!("--- {node}\n{}\n{}", last.join("\n"), self.ctl(node, &["status", "db"]).stdout);
        }
        for node in &self.nodes {
            process::kill_all(|| self.hosts.pids(node));
            let script = "cp disk/data.hastmon/*.log* .; ipcrm -m $(awk 'NR == 7 { print $2 }' disk/data/postmaster.pid); umount -l disk";
            let _ = Command::new("sh").args(["-c", script]).current_dir(self.path(node, "")).output();
        }
        if has_failed || std::env::var_os("HASTMON_TEST_KEEP").is_some() {
            self.directory.disable_cleanup(true);
            println!("The logs are in {}", self.directory.path().display());
        }
    }
}
