//! Keeps the [`Audit`] of a database server current. The tests run in threads, so that none of them delays a step.

mod address;
mod next_start;
mod rota;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::time::Duration;

use hastmon_replica::{Audit, CopyState, Evidence, FailedCheck, Report};
use hastmon_sys::program::now;
use sha2::{Digest as _, Sha256};

pub use self::address::not_listening;
pub use self::address::{Handshake, connect_through, try_address, unheard_address};
pub use self::next_start::{Inputs, NextStart, START_TIMEOUT, free_port};
pub use self::rota::{Rota, TRY_TIMEOUT, Tried};
pub use self::waits::Waits;
use super::hazards::Hazards;
use crate::job::Job;
use crate::store::kept::bound::Disk;
use crate::store::replica::ReplicaSetup;

/// The time between two rounds.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// The first delay of a round that continues unfinished checks. It doubles up to the second, because an address may be
/// added long after the promotion.
const PENDING_DELAYS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// A failed check is repeated after this time, and reported if it fails again. The server may have been shutting down.
const CONFIRM_DELAY: Duration = Duration::from_secs(1);
/// The time limit of the queries. A busy server must not be taken for one that refuses clients.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that could not be examined for this long is reported. One failed round is not enough for that.
const MAX_AGE: Duration = Duration::from_secs(14);
/// A round begins and ends in a step, so its result may come this long after it was due.
const MAX_LATENESS: Duration = Duration::from_secs(2);
/// The time limit of a connection to another node. It allows for two lost packets.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3500);
/// A file system with this part of its size free is never short of space.
const SPARE_DIVISOR: u64 = 10;
/// A server can create this many files in one busy moment.
const SPARE_INODES: u64 = 1000;

/// One examination of the local server.
#[derive(Default)]
pub struct Sample<T = ()> {
    /// Settings are compared only between servers with the same value. Change it with the selection of settings.
    pub scheme: String,
    /// The settings that matter to clients. `None` exempts one from the comparison.
    pub settings: BTreeMap<String, Option<String>>,
    /// See [`Audit::space`].
    pub space: Option<String>,
    /// See [`Audit::replay`].
    pub replay: Option<String>,
    /// The checks that have failed.
    pub findings: Vec<FailedCheck>,
    /// Some checks have no result yet.
    pub is_pending: bool,
    /// The input of the next examination.
    pub memory: Memory<T>,
}

/// The values that one examination passes to the next.
#[derive(Clone, Default)]
pub struct Memory<T = ()> {
    /// The values that only one kind of server has.
    pub own: T,
    /// A time, and how much of the log a standby had received by then.
    pub received: (Duration, u64),
    /// The databases and addresses to try next.
    pub rota: Rota,
    /// The last test of a start.
    pub next_start: NextStart,
    /// The tests for harm that is yet to come.
    pub hazards: Hazards,
    /// The last [`Sample::settings`], and when they are read again although no change was seen.
    pub settings: BTreeMap<String, Option<String>>,
    /// See `settings`.
    pub settings_due: Duration,
    /// The server had no connection left for an ordinary client, or the database of the checks has a connection limit.
    pub is_full: bool,
    /// A login as a client has failed in this round, with or without a finding.
    pub has_failed_login: bool,
    /// The libraries that databases have needed.
    pub libraries: BTreeSet<String>,
    /// For each database, the provider and the version of each collation that it uses.
    pub collations: BTreeMap<String, BTreeSet<(String, String)>>,
    /// The server's last reload before the last successful login through each address, and the time of that login.
    pub logins: BTreeMap<String, (String, Duration)>,
    /// The commits that wait for a standby.
    pub commits: Waits,
    /// The position at which a primary's log stands still, although a process waits to extend it.
    pub stuck_log: Waits,
    /// The position at which a standby stands still, although it has received more.
    pub stuck_replay: Waits,
    /// The databases that are missing, or have a locked catalog.
    pub unusable: Waits,
    /// The lock on a catalog that every login reads.
    pub login_lock: Waits,
}

/// Work that is repeated in a thread. A round that hangs holds up the later ones.
struct Rounds<T> {
    job: Option<Job<T>>,
    is_outdated: bool,
    due: Duration,
}

impl<T: Send + 'static> Rounds<T> {
    const fn new() -> Self {
        Self { job: None, is_outdated: false, due: Duration::ZERO }
    }

    /// Returns the result of a round that has ended, or begins one if it is due.
    fn poll<W: FnOnce() -> T + Send + 'static>(&mut self, prepare: impl FnOnce() -> W) -> Option<T> {
        if let Some(ended) = Job::finish(&mut self.job, Duration::ZERO) {
            return ended.ok().filter(|_| !self.is_outdated);
        }
        if self.job.is_none() && now() >= self.due {
            let work = prepare();
            let job = Job::try_start(move || Ok(work())).ok();
            *self = Self { job, is_outdated: false, due: now() + INTERVAL };
        }
        None
    }

    fn restart(&mut self) {
        (self.is_outdated, self.due) = (true, Duration::ZERO);
    }
}

/// Examines the local server, and tests the ports of the other nodes.
pub struct Auditor<T = ()> {
    key: String,
    peers: Vec<(String, Vec<String>)>,
    ports: Vec<(String, u16)>,
    samples: Rounds<Result<Sample<T>, String>>,
    connections: Rounds<Vec<(String, String)>>,
    sampled_at: Duration,
    memory: Memory<T>,
    /// Whether the server is writable, while it can be tried.
    role: Option<bool>,
    /// The findings of the last round, including those that await their confirmation.
    suspected: Vec<FailedCheck>,
    pending_delay: Duration,
    audit: Audit,
}

impl<T: Clone + Default + Send + 'static> Auditor<T> {
    /// An auditor that has examined nothing yet.
    pub fn new(setup: &ReplicaSetup) -> Self {
        Self {
            key: setup.password.clone().unwrap_or_default(),
            peers: setup.peers.clone(),
            ports: Vec::new(),
            samples: Rounds::new(),
            connections: Rounds::new(),
            sampled_at: now(),
            memory: Memory::default(),
            role: None,
            suspected: Vec::new(),
            pending_delay: Duration::ZERO,
            audit: Audit::default(),
        }
    }

    /// Adds the latest findings to a report. `prepare` returns the examination. A server is not tried before it
    /// `is_prepared`, which means that it has its settings and may take writes if it is the primary.
    pub fn complete<W>(
        &mut self,
        (report, is_prepared): (Report, bool),
        evidence: &Evidence,
        prepare: impl FnOnce(Memory<T>) -> W,
    ) -> Report
    where
        W: FnOnce() -> Result<Sample<T>, String> + Send + 'static,
    {
        self.test_ports(&evidence.ports);
        let role = (report.state.is_promotable() && is_prepared).then_some(report.state == CopyState::Writable);
        if std::mem::replace(&mut self.role, role) != role {
            self.samples.restart();
            (self.memory.rota, self.suspected, self.audit.findings, self.pending_delay) = Default::default();
            self.audit.is_pending = true;
        }
        if report.port.is_none() || matches!(report.state, CopyState::Empty | CopyState::Down | CopyState::Failed) {
            self.samples.restart();
            self.record(Sample::default());
        } else if is_prepared || !report.state.is_promotable() {
            match self.samples.poll(|| prepare(self.memory.clone())) {
                Some(Ok(sample)) => self.record(sample),
                Some(Err(why)) => self.audit.error = Some(why),
                None => {}
            }
        }
        if !report.state.is_promotable() {
            // The state already says that the server is not ready.
            self.sampled_at = now();
        }
        let error = (now() > self.sampled_at + MAX_AGE)
            .then(|| self.audit.error.clone().unwrap_or_else(|| "the server does not answer".to_owned()));
        let is_pending = report.state.is_promotable() && (self.audit.is_pending || !is_prepared) && error.is_none();
        let report = self.memory.hazards.complete(report);
        Report { audit: Box::new(Audit { error, is_pending, ..self.audit.clone() }), ..report }
    }

    /// Whether the latest round has examined the server, and the next one is not overdue.
    pub fn is_current(&self) -> bool {
        self.audit.error.is_none() && now() < self.sampled_at + INTERVAL + MAX_LATENESS
    }

    fn record(&mut self, Sample { scheme, settings, space, replay, findings, is_pending, memory }: Sample<T>) {
        let (findings, is_pending) = self.confirm(if self.role.is_some() { findings } else { Vec::new() }, is_pending);
        let scheme = if settings.is_empty() { 0 } else { digest(&self.key, "", &scheme) };
        let (settings, unreached) = (digests(&self.key, settings), std::mem::take(&mut self.audit.unreached));
        self.audit = Audit { scheme, settings, unreached, space, replay, findings, is_pending, error: None };
        (self.sampled_at, self.memory) = (now(), memory);
    }

    /// Returns the findings that the last round had too, and whether any check awaits its result. Hastens the next round
    /// if so.
    fn confirm(&mut self, mut found: Vec<FailedCheck>, is_pending: bool) -> (Vec<FailedCheck>, bool) {
        found.sort_by(|one, other| {
            (one.check, &one.subject, &one.text).cmp(&(other.check, &other.subject, &other.text))
        });
        found.dedup_by(|one, other| one.is_same(other));
        found.truncate(Audit::MAX_FINDINGS);
        let before = std::mem::replace(&mut self.suspected, found.clone());
        found.retain(|new| before.iter().any(|old| old.is_same(new)));
        let is_unconfirmed = found.len() < self.suspected.len();
        self.pending_delay = if is_pending {
            (self.pending_delay * 2).clamp(PENDING_DELAYS.0, PENDING_DELAYS.1)
        } else {
            Duration::ZERO
        };
        if is_unconfirmed || is_pending {
            self.samples.due = now() + if is_unconfirmed { CONFIRM_DELAY } else { self.pending_delay };
        }
        (found, is_pending || is_unconfirmed)
    }

    fn test_ports(&mut self, ports: &[(String, u16)]) {
        if self.ports != ports {
            self.ports = ports.to_vec();
            self.connections.restart();
            self.audit.unreached.retain(|(node, _)| ports.iter().any(|(known, _)| known == node));
        }
        let found = self.connections.poll(|| {
            let (peers, ports) = (self.peers.clone(), ports.to_vec());
            let test = move |(node, hosts): (String, Vec<String>)| {
                let (_, port) = ports.iter().find(|(known, _)| *known == node)?;
                Some((node, why_unreached(&hosts, *port)?))
            };
            move || peers.into_iter().filter_map(test).collect()
        });
        if let Some(unreached) = found {
            self.audit.unreached = unreached;
        }
    }
}

fn digest(key: &str, name: &str, value: &str) -> u64 {
    let sum = Sha256::digest([key, name, value].join("\0"));
    sum.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The settings beyond the limit share one digest.
fn digests(key: &str, settings: BTreeMap<String, Option<String>>) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for (name, value) in settings {
        let digest = value.map_or(Audit::ANY, |value| digest(key, &name, &value));
        let name = if all.len() + 1 < Audit::MAX_SETTINGS { name } else { "further settings".to_owned() };
        *all.entry(name).or_default() ^= digest;
    }
    all
}

/// The first host with its error, if none of them accepts a connection.
fn why_unreached(hosts: &[String], port: u16) -> Option<String> {
    let error = |host: &String| {
        let mut last = "the name is not found".to_owned();
        for address in (host.as_str(), port).to_socket_addrs().into_iter().flatten() {
            last = match io::Error::from(address::dial(None, address, Handshake::Half, CONNECT_TIMEOUT).err()?) {
                error if error.kind() == io::ErrorKind::TimedOut => "no answer".to_owned(),
                error => error.kind().to_string(),
            };
        }
        Some(if host.contains(':') { format!("[{host}]:{port} ({last})") } else { format!("{host}:{port} ({last})") })
    };
    hosts.iter().map(error).collect::<Option<Vec<_>>>()?.into_iter().next()
}

/// Describes a lack of space on the file system of `path`, which holds `what`. The server may need `wanted` more bytes.
pub fn lack_of_space(what: &str, path: &Path, wanted: u64) -> Option<String> {
    let disk = rustix::fs::statvfs(path).ok()?;
    let Disk { size, free } = Disk::from(&disk);
    let left = if free < wanted.min(size / SPARE_DIVISOR) {
        format!("{} MB", free >> 20)
    } else if disk.f_ffree < SPARE_INODES.min(disk.f_files / SPARE_DIVISOR) {
        format!("{} inodes", disk.f_ffree)
    } else {
        return None;
    };
    Some(format!("the file system of {what} has only {left} free: remove files, or enlarge it"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn digests_depend_on_the_key_and_cover_settings_beyond_the_limit() {
        let of = |key, last: &str| {
            let many = (0..200).map(|number| (number.to_string(), Some(String::new())));
            digests(key, many.chain([("z".to_owned(), Some(last.to_owned()))]).collect())
        };
        assert_eq!(of("key", "on").len(), Audit::MAX_SETTINGS);
        assert_ne!(of("key", "on"), of("key", "off"));
        assert_ne!(of("key", "on")["0"], of("other", "on")["0"]);
    }

    #[test]
    fn one_working_address_is_enough() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (hosts, port) = (["127.0.0.2", "127.0.0.1"].map(String::from), listener.local_addr().unwrap().port());
        assert_eq!(why_unreached(&hosts, port), None);
        assert!(why_unreached(&hosts[..1], port).unwrap().starts_with(&format!("127.0.0.2:{port} (")));
    }
}
