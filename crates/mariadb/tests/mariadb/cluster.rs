//! Real servers on 127.0.0.1, each on a disk of its own. The test takes the place of the daemons.

use std::fs;
use std::io::{self, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hastmon_config::{Part as Line, ReplicatedKind};
use hastmon_mariadb::MariadbPlugin;
use hastmon_part::Part;
use hastmon_part::store::channel::Channel;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::plugin::Plugin as _;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Act, CopyState, Coverage, Evidence, Goal, Member, Position, Rebuild, Replica, Report, Upstream};

pub(crate) const LIMIT: Duration = Duration::from_secs(120);
const NAMES: [&str; 3] = ["a", "b", "c"];
const SMALL: &str = "innodb_buffer_pool_size=32M\ninnodb_log_file_size=8M\ninnodb_use_native_aio=0\nskip-name-resolve\nmax_connections=30";

fn launcher() -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--ignored", "--exact", "helper_process::becomes_the_program", "--nocapture", "--"]);
    Ok(command)
}

#[track_caller]
pub(crate) fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

pub(crate) struct Node {
    name: &'static str,
    /// Has the option file, the socket, the disk's image, and its mount point `data`.
    pub(crate) home: String,
    line: Line,
    setup: ReplicaSetup,
    pub(crate) part: Box<dyn Part>,
    pub(crate) replica: Option<Box<dyn Replica>>,
    pub(crate) is_on: bool,
    pub(crate) rebuild: Rebuild,
    pub(crate) report: Report,
    /// The approved acts, and whether one of them may have discarded data that no other copy has.
    pub(crate) acts: Vec<Act>,
    pub(crate) approved_loss: bool,
}

impl Node {
    fn new(index: usize, count: usize, resource: &str, channel: Channel) -> Self {
        let (name, home) = (NAMES[index], format!("/run/{}", NAMES[index]));
        shell(&format!(
            "mkdir -p {home}/data; cd {home}; truncate -s 700M disk; mkfs.ext4 -q -m0 disk; mount -o loop disk data; chown mysql: . data"
        ));
        let own = format!(
            "datadir={home}/data\nsocket={home}/socket\npid-file={home}/pid\ntmpdir={home}\nport={}",
            3310 + index
        );
        fs::write(
            format!("{home}/my.cnf"),
            format!("[mysqld]\n{own}\n{SMALL}\nbind-address=127.0.0.1\nevent_scheduler=ON\n"),
        )
        .unwrap();
        let mut options = vec![("config".to_owned(), format!("{home}/my.cnf"))];
        options.extend(std::env::var("HASTMON_TEST_MARIADB_BIN").map(|bin| ("bin".to_owned(), bin)));
        let line = Line::Replicated { kind: ReplicatedKind::Mariadb, path: format!("{home}/data"), options };
        let peers = NAMES[..count].iter().filter(|peer| **peer != name);
        let setup = ReplicaSetup {
            resource: resource.to_owned(),
            node: name.to_owned(),
            peers: peers.map(|peer| (peer.to_string(), vec!["127.0.0.1".to_owned()])).collect(),
            own_hosts: Vec::new(),
            addresses: vec!["127.0.0.9".parse().unwrap()],
            service_addresses: vec!["127.0.0.9".parse().unwrap()],
            state_dir: home.clone().into(),
            synchronous: true,
            password: Some("0f".repeat(32)),
            launcher,
            channel,
        };
        let part = plugin(&line).hooks(resource, name, launcher).unwrap();
        Self {
            name,
            home,
            line,
            setup,
            part,
            replica: None,
            is_on: true,
            rebuild: Rebuild::IfNeeded,
            report: Report::default(),
            acts: Vec::new(),
            approved_loss: false,
        }
    }

    /// Extends the `mariadb` line. Call this before the first step.
    pub(crate) fn add_option(&mut self, name: &str, value: &str) {
        let Line::Replicated { options, .. } = &mut self.line else { panic!("not a mariadb line") };
        options.push((name.to_owned(), value.to_owned()));
    }

    /// Runs a script in the node's directory, with the programs under test.
    #[track_caller]
    pub(crate) fn shell(&self, script: &str) -> String {
        shell(&format!("cd {}; PATH=${{HASTMON_TEST_MARIADB_BIN:-/usr/sbin}}:$PATH; {script}", self.home))
    }

    pub(crate) fn install(&self) {
        self.shell("mariadb-install-db --defaults-file=$PWD/my.cnf --user=mysql --skip-test-db");
    }

    pub(crate) fn start_by_hand(&self) {
        self.shell("mariadbd --defaults-file=$PWD/my.cnf --user=mysql >by-hand.log 2>&1 & until mariadb --no-defaults -S socket -e 'DO 1'; do kill -0 $!; sleep 0.3; done");
    }

    pub(crate) fn begin(&self, user: &str, sql: &str) -> Child {
        let mut command = Command::new("mariadb");
        command.args(["--no-defaults", "-NBn", "--skip-reconnect", "-u", user, "-S", &format!("{}/socket", self.home)]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A client that cannot log in reports that itself.
        let _ = child.stdin.take().unwrap().write_all(sql.as_bytes());
        child
    }

    #[track_caller]
    pub(crate) fn sql(&self, sql: &str) -> String {
        let output = self.begin("root", sql).wait_with_output().unwrap();
        assert!(output.status.success(), "{sql}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub(crate) fn has_waiting_commit(&self) -> bool {
        !self.sql("SHOW STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'").ends_with("\t0")
    }

    pub(crate) fn says(&self, words: &str) -> bool {
        format!("{:?}", self.report).contains(words)
    }

    pub(crate) fn member(&self) -> Member {
        Member { node: self.name.to_owned(), copy: self.report.copy.unwrap() }
    }

    pub(crate) fn end_helper(&mut self) {
        (self.replica, self.is_on) = (None, false);
    }

    /// Replaces the disk with a copy of its image, which lacks all that was not synced.
    pub(crate) fn lose_power(&mut self) {
        self.end_helper();
        self.shell(
            "kill -9 $(cat pid); cp --sparse=always disk copy; umount -l data; mv copy disk; mount -o loop disk data",
        );
        self.part.kill(LIMIT).unwrap();
        self.report = Report::default();
    }

    fn step(&mut self, goal: &Goal, evidence: &Evidence) {
        let build = || plugin(&self.line).replica(self.setup.clone(), DiskWatch::default()).unwrap();
        let replica = self.replica.get_or_insert_with(build);
        replica.set_evidence(evidence);
        let report = replica.step(goal);
        if (report.state, &report.detail) != (self.report.state, &self.report.detail) {
            println!("{}: {:?} {:?}", self.name, report.state, report.detail);
        }
        self.acts.extend(report.approved.map(|(act, _)| act));
        self.approved_loss |= report.approved.is_some_and(|(_, ground)| !ground.is_lossless());
        self.report = report;
    }
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) primary: Option<usize>,
    pub(crate) wait_for: Option<Vec<Member>>,
    pub(crate) has_spare: bool,
    pub(crate) acknowledged: Option<Position>,
    pub(crate) disputed_after: Option<u64>,
    is_moving: bool,
}

impl Cluster {
    /// Empty nodes. `None` outside the test's namespaces, which end all its processes and mounts.
    pub(crate) fn new(count: usize) -> Option<Self> {
        if !hastmon_testing::apart::is_isolated(&["--mount", "--net", "--pid", "--kill-child", "--mount-proc"]) {
            return None;
        }
        shell("ip link set lo up; mount -t tmpfs -o mode=755 none /run; mount -t tmpfs -o mode=755 none /var/log");
        let resource = format!("db{}", hastmon_sys::random::identifier() >> 32);
        let channels = Channel::in_process(NAMES).into_iter().take(count).enumerate();
        let nodes = channels.map(|(index, channel)| Node::new(index, count, &resource, channel)).collect();
        Some(Self {
            nodes,
            primary: None,
            wait_for: None,
            has_spare: false,
            acknowledged: None,
            disputed_after: None,
            is_moving: false,
        })
    }

    /// The first node is the primary, with the table `shop.orders` of the account `app`. The second is in sync.
    pub(crate) fn running(count: usize) -> Option<Self> {
        let mut cluster = Self::new(count)?;
        cluster.start();
        Some(cluster)
    }

    pub(crate) fn start(&mut self) {
        self.nodes[0].install();
        self.promote(0);
        self.nodes[0].sql(crate::SHOP);
        self.join(1);
    }

    /// Prepares a planned move: waits until the replica has confirmed a new test commit.
    #[track_caller]
    pub(crate) fn prove(&mut self) {
        self.is_moving = true;
        self.until(self.primary.unwrap(), |node| !node.report.needs_checkpoint && node.report.unproven.is_none());
        self.is_moving = false;
        self.step();
    }

    /// Keeps this primary from beginning further test commits. Its helper makes them until it has the new goal.
    pub(crate) fn pause_proofs(&mut self) {
        self.wait_for = None;
        self.until(self.primary.unwrap(), |node| node.report.leader.is_none());
    }

    /// Keeps this primary from making further test commits, even one that it has begun.
    pub(crate) fn end_proofs(&mut self) {
        self.prove();
        self.pause_proofs();
        self.nodes[self.primary.unwrap()].sql("DROP TABLE hastmon.proof");
    }

    fn step(&mut self) {
        let coverage = Some(Coverage { since: Position::default(), lossless_since: Some(Position::default()) });
        for index in 0..self.nodes.len() {
            let has_spare = self.has_spare && self.primary == Some(index);
            let mut evidence =
                Evidence { coverage, has_spare, wants_checkpoint: self.is_moving, ..Evidence::default() };
            (evidence.acknowledged, evidence.disputed_after) = (self.acknowledged, self.disputed_after);
            let goal = match self.primary.map(|primary| &self.nodes[primary]) {
                _ if !self.nodes[index].is_on => continue,
                _ if self.primary == Some(index) => Goal::Lead { epoch: 1, wait_for: self.wait_for.clone() },
                Some(leader) if leader.report.state == CopyState::Writable => {
                    let Report { port, database, ancestry, .. } = leader.report.clone();
                    evidence.primary = ancestry;
                    let hosts = vec!["127.0.0.1".to_owned()];
                    let primary = Upstream { member: leader.member(), epoch: 1, hosts, port, database, generation: 0 };
                    Goal::Follow { primary, rebuild: self.nodes[index].rebuild }
                }
                _ => Goal::Standby,
            };
            self.nodes[index].step(&goal, &evidence);
        }
    }

    /// Steps all nodes until the condition holds for one.
    #[track_caller]
    #[expect(clippy::disallowed_methods, reason = "a test has no event loop to block")]
    pub(crate) fn until(&mut self, index: usize, mut holds: impl FnMut(&Node) -> bool) {
        // Five minutes. The test with the slowest comparison takes two on an idle machine.
        for _ in 0..1500 {
            self.step();
            if holds(&self.nodes[index]) {
                return;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        panic!("timed out");
    }

    /// Promotes a node, which then continues alone.
    #[track_caller]
    pub(crate) fn promote(&mut self, index: usize) {
        (self.primary, self.nodes[index].is_on) = (None, true);
        self.until(index, |node| node.report.state == CopyState::Standby);
        self.nodes[index].part.start().unwrap();
        self.primary = Some(index);
        self.set_waiting(&[]);
    }

    #[track_caller]
    pub(crate) fn set_waiting(&mut self, members: &[usize]) {
        self.wait_for = Some(members.iter().map(|index| self.nodes[*index].member()).collect());
        self.until(self.primary.unwrap(), |node| {
            node.report.leader.as_ref().is_some_and(|leader| leader.waits_since.is_some())
        });
    }

    /// Waits until a node has applied all that the primary has now.
    #[track_caller]
    pub(crate) fn catch_up(&mut self, index: usize) {
        self.nodes[index].is_on = true;
        let end = self.nodes[self.primary.unwrap()].sql("SELECT @@gtid_binlog_pos");
        let has_all = |node: &Node| {
            node.begin("root", &format!("SELECT MASTER_GTID_WAIT('{end}', 0)")).wait_with_output().unwrap().stdout
                == b"0\n"
        };
        self.until(index, |node| node.report.state == CopyState::Streaming && has_all(node));
    }

    /// Makes a node the synchronous replica.
    #[track_caller]
    pub(crate) fn join(&mut self, index: usize) {
        self.catch_up(index);
        self.set_waiting(&[index]);
        let copy = self.nodes[index].member().copy;
        self.until(self.primary.unwrap(), |node| {
            node.report.leader.as_ref().is_some_and(|leader| {
                leader
                    .followers
                    .iter()
                    .any(|(follower, offset)| *follower == copy && Some(*offset) >= leader.waits_since)
            })
        });
    }

    #[track_caller]
    pub(crate) fn switch_over(&mut self, to: usize) {
        let from = self.primary.unwrap();
        self.nodes[from].part.stop(LIMIT).unwrap();
        // The daemon would keep a killed server down until the promotion.
        self.nodes[from].is_on = false;
        self.promote(to);
        self.join(from);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.nodes.iter().for_each(|node| println!("{}: {:?}", node.name, node.report));
            println!("{}", shell("tail -n 15 /var/log/hastmon/* || true"));
        } else {
            assert_eq!(shell("grep -rh -A 30 'got signal 11' /var/log/hastmon || true"), "");
        }
    }
}

fn plugin(line: &hastmon_config::Part) -> MariadbPlugin<'_> {
    let hastmon_config::Part::Replicated { path, options, .. } = line else { panic!("not a replicated part") };
    MariadbPlugin { path, options }
}
