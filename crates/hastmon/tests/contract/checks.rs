//! A cluster with one kind of data, and the three promises that it must keep.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::settings::{Limits, Settings};
use hastmon_harness::cluster::{ASK_INTERVAL, Cluster, install_programs};
use hastmon_harness::programs;
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_some};
use hastmon_harness::waiting::{now, within};

use crate::kinds::{Kind, Loss, Read};
use crate::writers::{Writers, overlap};

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Breach {
    LostWrite,
    TwoWriters,
    FalseOk,
}

pub(crate) type Verdict<T = ()> = Result<T, (Breach, String)>;

pub(crate) struct Contract {
    pub(crate) writers: Writers,
    pub(crate) cluster: Cluster,
    pub(crate) kind: &'static Kind,
    /// The writes that were acknowledged in these periods may be lost.
    risks: RefCell<Vec<Range<Duration>>>,
    /// The beginning of the current step. The service moves at most once in a step.
    step_began: Cell<Duration>,
}

impl Contract {
    /// Starts the programs of a directory. Returns `None` if tests that need root are skipped.
    pub(crate) fn start(kind: &'static Kind, members: &'static [&'static str], programs: &Path) -> Option<Self> {
        let settings = Settings { has_database_in_stack: true, ..Settings::new(members, kind.resources) };
        let mut cluster = Cluster::create(&settings)?;
        if programs != programs::directory() {
            cluster.site.members().for_each(|member| install_programs(member, programs));
        }
        cluster.launch();
        let writers = Writers::start(&cluster.site, kind);
        Some(Self { writers, cluster, kind, risks: RefCell::default(), step_began: Cell::new(now()) })
    }

    pub(crate) fn resource(&self) -> &'static str {
        self.kind.resources[0]
    }

    /// The primary and the standby.
    pub(crate) fn roles(&self) -> (&Machine, &Machine) {
        let site = &self.cluster.site;
        let primary = wait_some("the resource runs", || site.holder(self.resource()));
        (primary, site.nodes().find(|node| node.name != primary.name).unwrap())
    }

    pub(crate) fn begin_step(&self) {
        self.step_began.set(now());
    }

    /// Waits until `node` acknowledges a write that is sent after this call. Returns when that was sent.
    #[track_caller]
    pub(crate) fn await_write_on(&self, node: &Machine) -> Duration {
        let since = now();
        let has_written = within(Limits::PATIENT.failover, || self.writers.first_on(node.name, since).is_some());
        assert!(has_written, "{} accepts no write: {}", node.name, self.cluster.summary());
        self.writers.first_on(node.name, since).unwrap().sent
    }

    /// Runs a fault, which returns the time until which it may have lost writes. With an asynchronous copy, it first waits
    /// until the standby has all writes so far, so that only later ones may be lost. The speed of the machine then has
    /// no effect on the result.
    pub(crate) fn at_risk(&self, fault: impl FnOnce() -> Duration) {
        let Loss::NotCopied { copied, .. } = self.kind.loss else {
            fault();
            return;
        };
        let began = self.await_copy(copied);
        let ended = fault();
        self.risks.borrow_mut().push(began..ended);
    }

    /// Waits until the standby has all promised writes from before this call. Returns the time of the call.
    pub(crate) fn await_copy(&self, copied: Read) -> Duration {
        let (standby, began, mut lacking) = (self.roles().1, now(), Vec::new());
        let has_arrived = within(WAIT_TIMEOUT, || {
            lacking = self.missing(&copied(standby).unwrap_or_default(), began).0;
            lacking.is_empty()
        });
        assert!(has_arrived, "the standby {} lacks the writes {lacking:?}", standby.name);
        began
    }

    /// The promised writes from before `until` that are not `stored`, and the other such writes.
    fn missing(&self, stored: &[String], until: Duration) -> (Vec<u64>, Vec<u64>) {
        let stored: BTreeSet<u64> = stored.iter().map(|number| number.parse().unwrap()).collect();
        let mut writes: Vec<_> = self.writers.all().iter().map(|write| (write.number, write.acked)).collect();
        // The databases also have a client on each node that keeps its session.
        let clients = &self.cluster.clients;
        for acks in [clients.of(self.resource()), &clients.rows, &clients.orders] {
            writes.extend(acks.all().iter().map(|ack| (ack.number, ack.acked)));
        }
        let (mut promised, mut allowed) = (Vec::new(), Vec::new());
        for (number, acked) in writes {
            if acked >= until || stored.contains(&number) {
                continue;
            }
            if self.risks.borrow().iter().any(|risk| risk.contains(&acked)) {
                allowed.push(number);
            } else {
                promised.push(number);
            }
        }
        (promised, allowed)
    }

    /// Returns the writes that were lost so far within the kind's allowance.
    pub(crate) fn check_writes(&self, primary: &Machine) -> Verdict<Vec<u64>> {
        let until = now();
        let stored = (self.kind.read)(primary);
        let stored = stored.map_err(|error| (Breach::LostWrite, format!("cannot read {}: {error}", primary.name)))?;
        let (promised, allowed) = self.missing(&stored, until);
        if promised.is_empty() {
            return Ok(allowed);
        }
        Err((Breach::LostWrite, format!("{} lacks the acknowledged writes {promised:?}", primary.name)))
    }

    /// Files that a failover has lost must still be on the old host. All hosts must be on.
    pub(crate) fn check_kept(&self, lost: &[u64]) -> Verdict {
        let Loss::NotCopied { kept: Some(find), .. } = self.kind.loss else { return Ok(()) };
        let kept = find(&self.cluster.site);
        match lost.iter().find(|number| !kept.contains(number)) {
            Some(number) => Err((Breach::LostWrite, format!("no host has kept the lost file {number}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn check_one_writer(&self) -> Verdict {
        let mut writes = self.writers.all();
        writes.retain(|write| write.acked > self.step_began.get());
        if let Some(proof) = overlap(&writes) {
            return Err((Breach::TwoWriters, format!("two nodes accepted writes: {proof:?}")));
        }
        if let Some(proof) = self.cluster.clients.rows.two_primaries() {
            return Err((Breach::TwoWriters, proof));
        }
        match self.cluster.watch.take().sightings.into_iter().next() {
            Some(sighting) => Err((Breach::TwoWriters, sighting.what)),
            None => Ok(()),
        }
    }

    /// Whether `cluster` says OK on a node; `None` if it gives no answer.
    pub(crate) fn says_ok(&self, node: &Machine) -> Option<bool> {
        self.cluster.view(node.name)["level"].as_str().map(|level| level == "ok")
    }

    /// Waits for an OK. The client of the floating address must then be served within `limit`, in which it may first
    /// have to give up a request.
    #[track_caller]
    pub(crate) fn check_ok(&self, limit: Duration) -> Verdict {
        let is_ok = within(Limits::PATIENT.recovery, || {
            self.cluster.recover_files(&self.cluster.view("a"));
            pause(ASK_INTERVAL);
            self.cluster.site.nodes().all(|node| self.says_ok(node) == Some(true))
        });
        assert!(is_ok, "the cluster does not recover: {}", self.cluster.summary());
        let since = now();
        if within(limit, || self.cluster.clients.unserved(since).is_empty()) {
            return Ok(());
        }
        Err((Breach::FalseOk, "`cluster` says OK, but the client gets no answer".to_owned()))
    }
}
