//! The resource db: PostgreSQL. A cluster that is created here has only this resource, with the lines that a test gives
//! it. Its clients reach each server directly, so it needs no floating address.

pub mod applications;
pub mod patroni;

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::clients::{Ack, Clients, STATEMENT_TIMEOUT};
use crate::cluster::machine::{DATABASE_HOME, Machine, postgresql_bin};
use crate::cluster::protocols::{Postgresql, client_database, tcp};
use crate::cluster::settings::{Limits, Settings};
use crate::cluster::site::address;
use crate::cluster::{ASK_INTERVAL, Cluster, DATA};
use crate::process;
use crate::time::{pause, wait_for, wait_some};
use crate::waiting::{now, within};

pub const TWO_COPIES: [&str; 3] = ["a", "b", "w"];
pub const THREE_COPIES: [&str; 3] = ["a", "b", "c"];

pub fn settings(members: &'static [&'static str]) -> Settings {
    Settings { has_direct_clients: true, ..Settings::new(members, &["db"]) }
}

/// Creates a database on the first node, and starts nothing. `globals` and `lines` are added to the file and to the
/// resource. Returns `None` if tests that need root are skipped.
pub fn create(members: &'static [&'static str], globals: &str, lines: &str) -> Option<Cluster> {
    create_with(&settings(members), globals, lines)
}

pub fn create_with(settings: &Settings, globals: &str, lines: &str) -> Option<Cluster> {
    let (cluster, bin) = (Cluster::create(settings)?, postgresql_bin());
    cluster.configure(&format!("{globals}\nresource db {{\n{lines}\npostgresql {DATA} bin={}\n}}\n", bin.display()));
    Some(cluster)
}

/// Like `create`, but returns when all copies are in sync.
pub fn start(members: &'static [&'static str], globals: &str, lines: &str) -> Option<Cluster> {
    create(members, globals, lines).map(Cluster::start_and_settle)
}

/// The line that gives the resource its floating address.
pub fn address_line() -> String {
    format!("address {}/24", address("db"))
}

impl Cluster {
    // Hosts

    pub fn host(&self, name: &str) -> &Machine {
        self.site.machine(name)
    }

    pub fn data_nodes(&self) -> impl Iterator<Item = &'static str> {
        self.site.nodes().map(|node| node.name)
    }

    /// The first data node other than `primary`.
    pub fn standby_of(&self, primary: &str) -> &'static str {
        self.data_nodes().find(|node| *node != primary).unwrap()
    }

    /// Runs a script on a data node, in the directory that contains the data directory `data`.
    #[track_caller]
    pub fn shell(&self, node: &str, script: &str) -> String {
        self.host(node).shell(&format!("cd {DATABASE_HOME}\n{script}"))
    }

    pub fn switch_off(&self, host: &str) {
        self.site.log(&format!("{host} loses power"));
        self.host(host).power_off();
    }

    pub fn switch_on(&self, host: &str) {
        self.power_on(self.host(host));
    }

    /// Stops a daemon as `systemctl stop` does. `Machine::enable_restarts` starts it again.
    pub fn stop_daemon(&self, host: &str) {
        let daemon = self.daemon(host).unwrap();
        self.host(host).disable_restarts();
        process::signal(daemon, Signal::TERM);
        wait_for("the daemon exits", || !process::alive(daemon));
    }

    /// Makes all changes to a node's `Settings::database_disk` wait. A separate process thaws the disk, even if this one
    /// is killed.
    pub fn while_frozen<T>(&self, node: &str, work: impl FnOnce() -> T) -> T {
        self.shell(node, "mountpoint .");
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", "timeout 150 cat; fsfreeze -u ."]).current_dir(self.host(node).path(DATABASE_HOME));
        let mut guard = command.stdin(Stdio::piped()).spawn().unwrap();
        self.shell(node, "fsfreeze -f .");
        let result = work();
        assert!(guard.wait().unwrap().success());
        result
    }

    // The start

    pub fn start_clients(&mut self) {
        self.clients = Clients::start(&self.site, &self.settings);
    }

    /// Starts all daemons. The files that the test has prepared are synced first, so they outlast a power loss.
    pub fn start_daemons(&self) {
        self.site.members().for_each(Machine::sync);
        self.site.members().for_each(Machine::start_service);
    }

    /// Starts the daemons and the clients, and waits until all copies are in sync. Unlike `launch`, this allows warnings.
    pub fn start_and_settle(mut self) -> Self {
        self.start_daemons();
        self.start_clients();
        self.settle();
        self
    }

    // Servers

    #[track_caller]
    pub fn postmaster(&self, node: &str) -> i32 {
        wait_some("the server runs", || self.host(node).process_in(&format!("{DATA}/postmaster.pid")))
    }

    /// Connects from a node to its own address.
    pub fn session(&self, node: &str) -> io::Result<Postgresql> {
        self.connect(node, address(node))
    }

    pub fn connect(&self, from: &str, to: std::net::Ipv4Addr) -> io::Result<Postgresql> {
        let open = || Postgresql::open(&tcp(to, 5432), "postgres", client_database(), STATEMENT_TIMEOUT);
        self.site.hosts.inside(from, open)
    }

    /// Runs a statement in a new session, once the server accepts one.
    #[track_caller]
    pub fn sql(&self, node: &str, statement: &str) -> Vec<String> {
        wait_some("the server accepts a connection", || self.session(node).ok()).query(statement).unwrap()
    }

    /// Waits until `status db` on a node contains a text.
    #[track_caller]
    pub fn await_status(&self, node: &str, text: &str) {
        let mut shown = String::new();
        let is_shown = within(Limits::PATIENT.recovery, || {
            pause(ASK_INTERVAL);
            shown = self.ctl(node, &["status", "db"]).stdout;
            shown.contains(text)
        });
        assert!(is_shown, "the status on {node} lacks {text:?}:\n{shown}");
    }

    /// Waits until a server that is `wanted` acknowledges a row sent after this call, and returns that server.
    #[track_caller]
    pub fn await_write(&self, wanted: impl Fn(&str) -> bool) -> &'static str {
        let began = now();
        let found = || self.clients.rows.last().filter(|ack| ack.sent > began && wanted(ack.server()));
        wait_some("a write is acknowledged", found).server()
    }

    /// Waits until writes work and every member knows that all copies are in sync. Returns the primary.
    #[track_caller]
    pub fn settle(&self) -> &'static str {
        let (standbys, mut primary) = (self.data_nodes().count() - 1, "");
        let knows = |member: &Machine| {
            let status = self.ctl(member.name, &["status", "db"]).stdout;
            status.matches("streaming, in sync").count() + status.matches("streaming, within").count() == standbys
        };
        let is_settled = within(Limits::PATIENT.recovery, || {
            pause(ASK_INTERVAL);
            primary = self.await_write(|_| true);
            // Asking the server first is cheaper.
            let query = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'";
            let senders = self.session(primary).and_then(|mut session| session.query(query));
            senders.is_ok_and(|senders| senders.len() == standbys) && self.site.members().all(knows)
        });
        assert!(is_settled, "the copies are not in sync: {}", self.summary());
        primary
    }

    /// The acknowledged rows that the primary lacks, apart from the first `skipped`.
    #[track_caller]
    pub fn lost_rows(&self, skipped: usize) -> Vec<Ack> {
        wait_some("the primary returns its rows", || {
            let mut session = self.session(self.await_write(|_| true)).ok()?;
            let acks = self.clients.rows.after(skipped);
            let first = acks.lowest_number();
            let stored = session.query(&format!("SELECT id FROM written WHERE id >= {first}")).ok()?;
            Some(acks.take_missing(&stored, Duration::MAX))
        })
    }

    /// Checks that no row after the first `skipped` is lost, and that two servers have never acknowledged at once.
    #[track_caller]
    pub fn assert_safe(&self, skipped: usize) {
        let lost = self.lost_rows(skipped);
        assert!(lost.is_empty(), "{} acknowledged rows are LOST, the first is {:?}", lost.len(), lost[0]);
        assert_eq!(self.clients.rows.two_primaries(), None);
    }
}
