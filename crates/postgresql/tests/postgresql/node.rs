//! A node with a real server on 127.0.0.1. The test takes the place of the daemon.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hastmon_part::store::channel::Channel;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_part::{Part as _, PartState};
use hastmon_postgresql::{Postgresql, PostgresqlReplica};
use hastmon_replica::{
    Act, CopyState, Coverage, Evidence, Goal, Member, Position, Rebuild, Replica as _, Report, Upstream,
};
use nix::unistd::{User, geteuid};
use tempfile::TempDir;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);
const NAMES: [&str; 3] = ["a", "b", "c"];

thread_local! {
    /// The nodes of one test reach each other, and no others.
    static CHANNELS: [Channel; 3] = Channel::in_process(NAMES);
}

pub(crate) struct Node {
    name: &'static str,
    home: TempDir,
    pub(crate) port: u16,
    pub(crate) data: PathBuf,
    pub(crate) part: Postgresql,
    replica: Option<PostgresqlReplica>,
    pub(crate) goal: Goal,
    pub(crate) report: Report,
    /// The replica was idle right after its last step.
    pub(crate) was_idle: bool,
    pub(crate) is_synchronous: bool,
    pub(crate) confirmed: Option<Act>,
    pub(crate) acknowledged: Option<Position>,
    pub(crate) disputed_after: Option<u64>,
}

fn bin() -> PathBuf {
    let packaged = || Some(fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|it| it.path()).max()?.join("bin"));
    let bin = std::env::var_os("HASTMON_TEST_PG_BIN").map(PathBuf::from).or_else(packaged);
    bin.expect("install PostgreSQL, or set HASTMON_TEST_PG_BIN to the directory of its programs")
}

fn part(data: &Path, port: u16, more: &[(&str, &str)]) -> Postgresql {
    let mut options = vec![("port".to_owned(), port.to_string()), ("bin".to_owned(), bin().display().to_string())];
    options.extend(more.iter().map(|(name, value)| (name.to_string(), value.to_string())));
    Postgresql::new(data.to_str().unwrap(), &options)
}

#[expect(clippy::disallowed_methods, reason = "a test has no event loop to block")]
fn pause() {
    std::thread::sleep(Duration::from_millis(100));
}

/// Steps the nodes until the condition holds for the first one.
#[track_caller]
pub(crate) fn until(nodes: &mut [&mut Node], mut holds: impl FnMut(&Node) -> bool) {
    for _ in 0..900 {
        nodes.iter_mut().for_each(|node| node.step());
        if holds(nodes[0]) {
            return;
        }
        pause();
    }
    panic!("timed out; last report: {:?}", nodes[0].report);
}

impl Node {
    pub(crate) fn empty(name: &'static str) -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        let port = hastmon_testing::ports::reserve();
        let data = home.path().join("it's data");
        let part = part(&data, port, &[]);
        Self {
            name,
            home,
            port,
            data,
            part,
            replica: None,
            goal: Goal::Standby,
            report: Report::default(),
            was_idle: false,
            is_synchronous: true,
            confirmed: None,
            acknowledged: None,
            disputed_after: None,
        }
    }

    pub(crate) fn with_database(name: &'static str) -> Self {
        let node = Self::empty(name);
        node.shell(
            "initdb --no-sync --wal-segsize=1 --locale=C --auth-local=peer --auth-host=reject -D new && mv new \"$PGDATA\"",
        );
        node.configure("listen_addresses = '127.0.0.1'\nunix_socket_directories = '/tmp'\nshared_buffers = 4MB");
        node.configure("fsync = off\ndynamic_shared_memory_type = mmap");
        node
    }

    pub(crate) fn configure(&self, lines: &str) {
        let path = self.data.join("postgresql.conf");
        fs::write(&path, fs::read_to_string(&path).unwrap() + lines + "\n").unwrap();
    }

    /// Replaces the part's further options, without restarting the server.
    pub(crate) fn set_options(&mut self, options: &[(&str, &str)]) {
        (self.part, self.replica) = (part(&self.data, self.port, options), None);
    }

    /// Stops a server that was started by hand, once it counts as the running resource.
    #[track_caller]
    pub(crate) fn take_over(&mut self) {
        until(&mut [self], |node| node.part.status() == PartState::Running);
        self.part.stop(LIMIT).unwrap();
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        if geteuid().is_root() {
            let user = User::from_name("postgres").unwrap().unwrap();
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command.env_clear().env("PATH", format!("{}:/usr/bin:/bin", bin().display())).current_dir(self.home.path());
        command.env("PGDATA", &self.data).env("PGHOST", "/tmp").env("PGPORT", self.port.to_string());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a script as the server's user, in the parent of the data directory.
    #[track_caller]
    pub(crate) fn shell(&self, script: &str) -> String {
        finish(self.command("sh").args(["-ec", script]).spawn().unwrap())
    }

    pub(crate) fn begin(&self, sql: &str) -> Child {
        self.begin_in("postgres", sql)
    }

    pub(crate) fn begin_in(&self, database: &str, sql: &str) -> Child {
        self.command("psql").args(["-XAtq", database, "-c", sql]).spawn().unwrap()
    }

    #[track_caller]
    pub(crate) fn sql(&self, sql: &str) -> String {
        finish(self.begin(sql))
    }

    pub(crate) fn side_file(&self, name: &str) -> String {
        fs::read_to_string(self.data.with_extension("hastmon").join(name)).unwrap_or_default()
    }

    pub(crate) fn signal_postmaster(&self, signal: &str) {
        self.shell(&format!("kill -{signal} $(head -n 1 \"$PGDATA/postmaster.pid\")"));
    }

    /// Forgets all state, like a restart of the helper process.
    pub(crate) fn restart_helper(&mut self) {
        self.replica = None;
    }

    fn step(&mut self) {
        let replica = self.replica.get_or_insert_with(|| {
            let peers = NAMES.into_iter().filter(|peer| *peer != self.name);
            let peers = peers.map(|peer| (peer.to_owned(), vec!["127.0.0.1".to_owned()])).collect();
            let setup = ReplicaSetup {
                resource: "db".to_owned(),
                node: self.name.to_owned(),
                peers,
                own_hosts: Vec::new(),
                addresses: Vec::new(),
                service_addresses: Vec::new(),
                state_dir: self.home.path().to_owned(),
                synchronous: self.is_synchronous,
                password: Some("pass:word".to_owned()),
                launcher: || unreachable!(),
                channel: CHANNELS.with(|all| all[NAMES.iter().position(|name| *name == self.name).unwrap()].clone()),
            };
            PostgresqlReplica::new(self.part.clone(), setup)
        });
        let coverage = Some(Coverage { since: Position::default(), lossless_since: Some(Position::default()) });
        let (confirmed, acknowledged, disputed_after) = (self.confirmed, self.acknowledged, self.disputed_after);
        replica.set_evidence(&Evidence { coverage, confirmed, acknowledged, disputed_after, ..Evidence::default() });
        let report = replica.step(&self.goal);
        if (report.state, &report.detail) != (self.report.state, &self.report.detail) {
            println!("{}: {:?} {:?}", self.name, report.state, report.detail);
        }
        self.report = report;
        self.was_idle = self.is_idle();
    }

    pub(crate) fn is_idle(&mut self) -> bool {
        self.replica.as_mut().is_some_and(PostgresqlReplica::is_idle)
    }

    #[track_caller]
    pub(crate) fn reach(&mut self, goal: Goal, state: CopyState) {
        self.goal = goal;
        until(&mut [self], |node| node.report.state == state);
    }

    pub(crate) fn member(&self) -> Member {
        Member { node: self.name.to_owned(), copy: self.report.copy.unwrap() }
    }

    /// Promotes the copy. Commits stay blocked.
    #[track_caller]
    pub(crate) fn promote(&mut self) {
        self.goal = Goal::Standby;
        until(&mut [self], |node| node.report.state.is_promotable());
        self.part.start().unwrap();
        self.reach(Goal::Lead { epoch: 1, wait_for: None }, CopyState::Writable);
    }

    #[track_caller]
    pub(crate) fn wait_for(&mut self, members: &[Member]) {
        self.goal = Goal::Lead { epoch: 1, wait_for: Some(members.to_vec()) };
        until(&mut [self], |node| node.report.leader.as_ref().is_some_and(|leader| leader.waits_since.is_some()));
    }

    #[track_caller]
    pub(crate) fn lead_alone(&mut self) {
        self.promote();
        self.wait_for(&[]);
    }

    #[track_caller]
    pub(crate) fn follow_until(&mut self, leader: &mut Self, rebuild: Rebuild, holds: impl FnMut(&Self) -> bool) {
        let Report { port, database, position, .. } = leader.report.clone();
        let (hosts, generation) = (vec!["127.0.0.1".to_owned()], position.unwrap().generation);
        let primary = Upstream { member: leader.member(), epoch: 1, hosts, port, database, generation };
        self.goal = Goal::Follow { primary, rebuild };
        until(&mut [self, leader], holds);
    }

    /// Follows until all that the leader has written can be read here.
    #[track_caller]
    pub(crate) fn follow(&mut self, leader: &mut Self, rebuild: Rebuild) {
        let replayed =
            format!("SELECT pg_last_wal_replay_lsn() >= '{}'", leader.sql("SELECT pg_current_wal_flush_lsn()"));
        self.follow_until(leader, rebuild, |node| {
            node.report.state == CopyState::Streaming
                && node.begin(&replayed).wait_with_output().unwrap().stdout == b"t\n"
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.side_file("server.log");
            let last: Vec<_> = log.lines().skip(log.lines().count().saturating_sub(30)).collect();
            println!("--- {}\n{}\n{}", self.name, last.join("\n"), self.side_file("rebuild.log"));
        }
        let _ = self.part.stop(LIMIT);
        // The part leaves a server alone that it has not taken over.
        let _ = self.command("pg_ctl").args(["-W", "stop"]).output();
        self.goal = Goal::Stop;
        for _ in 0..600 {
            self.step();
            if self.report.state != CopyState::Preparing {
                break;
            }
            pause();
        }
    }
}

/// Waits for a program to succeed, and returns its output.
#[track_caller]
pub(crate) fn finish(child: Child) -> String {
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
