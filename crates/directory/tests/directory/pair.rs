//! Two copies of a tree, with the test in the place of the daemons.

use std::fs;
use std::process::Command;
use std::time::Duration;

use hastmon_config::directory::DirectoryOptions;
use hastmon_directory::{self as directory, Tree};
use hastmon_part::store::channel::Channel;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{CopyState, Coverage, Discard, Evidence, Goal, Member, Rebuild, Replica, Report, Upstream};
use rustix::event::{Timespec, poll};
use rustix::time::{ClockId, clock_gettime};

pub(crate) const A: usize = 0;
pub(crate) const B: usize = 1;
const NAMES: [&str; 2] = ["a", "b"];

pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

pub(crate) fn nap(milliseconds: u64) {
    let _ = poll(&mut [], Timespec::try_from(Duration::from_millis(milliseconds)).ok().as_ref());
}

/// Runs a script that must succeed, and returns its output.
#[track_caller]
pub(crate) fn sh(script: &str) -> String {
    let ran = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(ran.status.success(), "{script}: {ran:?}");
    String::from_utf8_lossy(&ran.stdout).trim().to_owned()
}

/// Returns `true` in the test's own namespaces. Its working directory there is empty, and vanishes with it.
pub(crate) fn is_isolated() -> bool {
    if !hastmon_testing::apart::is_isolated(&["--mount", "--pid", "--fork", "--mount-proc"]) {
        return false;
    }
    sh("mount -t tmpfs none /run; mkdir /run/t; truncate -s 600M /run/disk; mkfs.ext4 -q /run/disk
        mount -o loop /run/disk /run/t");
    std::env::set_current_dir("/run/t").unwrap();
    true
}

pub(crate) struct Pair {
    pub(crate) channels: [Channel; 2],
    pub(crate) copies: [Option<Box<dyn Replica>>; 2],
    pub(crate) goals: [Goal; 2],
    pub(crate) evidence: [Evidence; 2],
    pub(crate) reports: [Report; 2],
    serial: u64,
}

impl Pair {
    /// The trees are `a` and `b` in the working directory, and also `a.more` and `b.more` if those exist. A file `max_lag`
    /// there sets that option. Each word of a file `lines` is a further line, for that path below `a.host` and `b.host`.
    pub(crate) fn new() -> Self {
        let evidence = [(); 2].map(|()| Evidence { coverage: Some(Coverage::default()), ..Evidence::default() });
        let (channels, goals) = (Channel::in_process(NAMES), [Goal::Standby, Goal::Standby]);
        let mut pair = Self { channels, copies: [None, None], goals, evidence, reports: Default::default(), serial: 0 };
        [A, B].into_iter().for_each(|node| pair.boot(node));
        pair
    }

    /// A pair in which `b` follows `a`.
    pub(crate) fn running() -> Self {
        let mut pair = Self::new();
        pair.promote(A);
        pair.follow(B, Rebuild::IfNeeded);
        pair.reach(B, CopyState::Streaming);
        pair
    }

    pub(crate) fn boot(&mut self, node: usize) {
        let path = std::env::current_dir().unwrap().join(NAMES[node]);
        let setup = ReplicaSetup {
            resource: "app".into(),
            node: NAMES[node].into(),
            peers: vec![(NAMES[1 - node].into(), Vec::new())],
            own_hosts: Vec::new(),
            addresses: Vec::new(),
            service_addresses: Vec::new(),
            state_dir: path.with_extension("state"),
            synchronous: false,
            password: None,
            launcher: || Ok(Command::new("false")),
            channel: self.channels[node].clone(),
        };
        fs::create_dir_all(&setup.state_dir).unwrap();
        let max_lag = fs::read_to_string("max_lag").unwrap_or_else(|_| "60s".to_owned()).trim().to_owned();
        let options = DirectoryOptions::of(&[("exclude".into(), "*.local".into()), ("max_lag".into(), max_lag)]);
        let options = DirectoryOptions { allows_databases: fs::exists("databases").unwrap(), ..options };
        let more = Tree { name: "/more".into(), path: path.with_extension("more"), options: options.clone() };
        let (lines, host) = (fs::read_to_string("lines").unwrap_or_default(), path.with_extension("host"));
        let line = |name: &str| Tree { name: format!("/{name}"), path: host.join(name), options: options.clone() };
        let mut trees = Vec::from_iter(lines.split_whitespace().map(line));
        trees.insert(0, Tree { name: "/app".into(), path, options });
        trees.extend(more.path.exists().then_some(more));
        self.copies[node] = Some(directory::replica(setup, trees, DiskWatch::default()).unwrap());
    }

    #[track_caller]
    pub(crate) fn wait(&mut self, mut is_done: impl FnMut(&[Report; 2]) -> bool) {
        let start = now();
        loop {
            for (node, copy) in self.copies.iter_mut().enumerate() {
                let Some(copy) = copy else { continue };
                copy.set_evidence(&self.evidence[node]);
                self.reports[node] = copy.step(&self.goals[node]);
            }
            if is_done(&self.reports) {
                return;
            }
            assert!(now() < start + Duration::from_secs(120), "{:?}\n{}", self.reports, differences());
            nap(50);
        }
    }

    #[track_caller]
    pub(crate) fn reach(&mut self, node: usize, state: CopyState) {
        self.wait(|reports| reports[node].state == state);
    }

    #[track_caller]
    pub(crate) fn says(&mut self, node: usize, text: &str) {
        let all = |it: &Report| {
            let warnings: Vec<_> = it.warnings.iter().map(hastmon_replica::Finding::explanation).collect();
            format!("{:?} {warnings:?}", it.detail.as_ref().map(ToString::to_string))
        };
        self.wait(|reports| all(&reports[node]).contains(text));
    }

    #[track_caller]
    pub(crate) fn converge(&mut self) {
        self.wait(|[a, b]| a.position == b.position && differences().is_empty());
    }

    pub(crate) fn promote(&mut self, node: usize) {
        self.start_service(node);
        self.reach(node, CopyState::Writable);
    }

    fn start_service(&mut self, node: usize) {
        self.serial += 1;
        self.goals[node] = Goal::Lead { epoch: self.serial, wait_for: None };
        self.reach(node, CopyState::Standby);
        directory::hooks("app", NAMES[node]).start().unwrap();
    }

    pub(crate) fn demote(&mut self, node: usize) {
        directory::hooks("app", NAMES[node]).stop(Duration::ZERO).unwrap();
        self.goals[node] = Goal::Standby;
    }

    pub(crate) fn follow(&mut self, node: usize, rebuild: Rebuild) {
        let Report { copy, position, database, .. } = self.reports[1 - node].clone();
        let (member, generation) =
            (Member { node: NAMES[1 - node].into(), copy: copy.unwrap() }, position.unwrap().generation);
        let primary = Upstream { member, epoch: generation, hosts: Vec::new(), port: None, database, generation };
        self.goals[node] = Goal::Follow { primary, rebuild };
    }

    /// Cuts the primary off, runs a script there, and lets it follow its former standby after that has run another one.
    #[track_caller]
    pub(crate) fn fail_over(&mut self, from: usize, unsent: &str, later: &str) {
        self.converge();
        self.goals[1 - from] = Goal::Standby;
        self.reach(1 - from, CopyState::Standby);
        sh(unsent);
        self.copies[from] = None;
        self.demote(from);
        self.promote(1 - from);
        sh(later);
        self.boot(from);
        self.follow(from, Rebuild::IfNeeded);
        self.reach(from, CopyState::Streaming);
        self.converge();
    }

    /// Returns the message of `replica recover`.
    #[track_caller]
    pub(crate) fn recover(&mut self, node: usize, replaces: bool) -> Result<String, String> {
        self.serial += 1;
        let (files, number) = (&mut self.evidence[node].files, self.serial);
        (files.recover, files.recovery_replaces) = (Some(number), replaces);
        self.await_recovery(node, number)
    }

    /// Returns the text that `replica recover` shows before its question.
    #[track_caller]
    pub(crate) fn preview(&mut self, node: usize) -> Result<String, String> {
        self.serial += 1;
        let (files, number) = (&mut self.evidence[node].files, self.serial);
        (files.recover, files.preview_recovery) = (None, Some(number));
        self.await_recovery(node, number)
    }

    /// Returns the list of `replica discard` if `listed` is empty, and otherwise discards what it names.
    #[track_caller]
    pub(crate) fn discard(&mut self, node: usize, only: Option<&str>, listed: &str) -> Result<String, String> {
        self.serial += 1;
        let (files, order) =
            (&mut self.evidence[node].files, Discard { node: only.map(Into::into), listed: listed.into() });
        (files.recover, files.preview_recovery, files.discard) = (None, None, Some((self.serial, order)));
        let answer = self.await_recovery(node, self.serial);
        self.evidence[node].files.discard = None;
        answer
    }

    #[track_caller]
    fn await_recovery(&mut self, node: usize, number: u64) -> Result<String, String> {
        let answer = |report: &Report| report.files.as_ref().unwrap().recovered.clone().filter(|it| it.0 == number);
        self.wait(|reports| answer(&reports[node]).is_some());
        answer(&self.reports[node]).unwrap().1
    }

    /// A planned move, up to the promotion.
    #[track_caller]
    pub(crate) fn hand_over(&mut self, from: usize) {
        self.hand_over_until_start(from);
        self.reach(1 - from, CopyState::Writable);
    }

    #[track_caller]
    pub(crate) fn hand_over_until_start(&mut self, from: usize) {
        self.demote(from);
        let pass = Some(self.serial);
        self.evidence[from].files.full_pass = pass;
        self.wait(|all| all[from].files.as_ref().unwrap().full_pass == pass && all[A].position == all[B].position);
        self.start_service(1 - from);
    }
}

/// The differences that rsync finds between `a` and `b`.
pub(crate) fn differences() -> String {
    sh(
        "rsync -naciHAX --modify-window=-1 --delete --exclude='*.local' --exclude='*-shm' --exclude=/.hastmon a/ b/ 2>&1 || true",
    )
}
