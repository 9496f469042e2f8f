//! The thread that carries out the daemon's goal for a copy, such as to lead or to follow. This thread may wait for a
//! disk or a peer, so that the calls in `handle` need not.

mod identity;
mod report;

use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_replica::{Evidence, FilesEvidence, FilesReport, Goal, Report};
use hastmon_sys::program::{now, sleep};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(super) use self::report::summarize;
use super::blocks::Cache;
use super::compare::Comparer;
use super::decide::{Record, intact_until};
use super::hints::PREDECESSOR;
use super::join::Pull;
use super::log::Log;
use super::recover::Mode;
use super::scan::Scanner;
use super::shared::Shared;
use super::side::{INCOMING, Inventory, STAGING, Side};
use super::store::Store;
use super::trouble::Trouble;
use super::wire::{Hello, Link, Peer, Request};
use super::{change, discard, lock, migrate, random, recover, serve};

/// The longest time between two turns. An unmounted or replaced tree is noticed within it.
const TICK: Duration = Duration::from_secs(1);
/// The pause after a turn, in which notifications gather and other threads get the store.
const BREATH: Duration = Duration::from_millis(2);
/// The pause after a turn while no work is due. It limits the syncs of the index that a busy service causes on its own
/// disk.
const LONG_BREATH: Duration = Duration::from_millis(20);
/// The interval for polling a comparison or a recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Kept files and problems are checked this often.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(3);

/// The daemon's goal for the copy, with the facts that the driver needs for it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) goal: Goal,
    pub(super) evidence: Evidence,
    pub(super) is_serving: bool,
}

/// The values that [`Replica::step`](hastmon_replica::Replica::step) and the driver's thread exchange.
#[derive(Default)]
pub(super) struct Desk {
    pub(super) order: Option<Order>,
    /// The order that the driver was carrying out when it made `report`.
    pub(super) answered: Option<Order>,
    pub(super) report: Report,
    pub(super) reported_at: Duration,
    /// The primary that this node follows. While it is set, the driver may be changing the trees, so the copy must not
    /// be promoted.
    pub(super) pulls_from: Option<Arc<Peer>>,
    pub(super) is_closed: bool,
    /// The driver has ended, because a line has changed between a directory and a single file. A new one must be started.
    pub(super) has_outdated_roots: bool,
}

pub(super) struct Mailbox {
    pub(super) desk: Mutex<Desk>,
    pub(super) reported: Condvar,
    /// An eventfd that wakes the driver.
    pub(super) wake: OwnedFd,
}

/// A full pass that the daemon has requested.
#[derive(Clone, Copy)]
struct PassRequest {
    number: u64,
    /// The service had stopped before the pass began.
    is_last: bool,
}

pub(super) struct Driver {
    shared: Arc<Shared>,
    pull: Option<Pull>,
    comparer: Comparer,
    is_loaded: bool,
    /// All files have been scanned once since copying began or resumed, so the index is complete.
    has_passed: bool,
    /// The message if a tree was unmounted or replaced, or if the index cannot be read.
    fault: Option<String>,
    has_failed_disk: bool,
    /// The goal of the last turn was to lead.
    was_leading: bool,
    /// The trees were complete when this node was ordered to lead. Files that have vanished since were deleted by the
    /// starting service, and are no sign of an accident.
    leads_intact: bool,
    /// This standby had no changed file when it was ordered to lead.
    leads_unchanged: bool,
    /// An operator has run `replica confirm`. The files that the running pass does not find then count as deleted.
    is_confirmed: bool,
    pass: Option<PassRequest>,
    /// The answers to the daemon's requests for a full pass and for a recovery.
    answers: FilesReport,
    /// The running recovery, with the number of its request.
    recovery: Option<(u64, Job<String>)>,
    inventory: Inventory,
    upkeep: Option<Job<Inventory>>,
    next_upkeep: Duration,
    next_identification: Duration,
    next_installation: Duration,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            pull: None,
            comparer: Comparer::default(),
            is_loaded: false,
            has_passed: false,
            fault: None,
            has_failed_disk: false,
            was_leading: false,
            leads_intact: false,
            leads_unchanged: false,
            is_confirmed: false,
            pass: None,
            answers: FilesReport::default(),
            recovery: None,
            inventory: Inventory::default(),
            upkeep: None,
            next_upkeep: Duration::ZERO,
            next_identification: Duration::ZERO,
            next_installation: Duration::ZERO,
        }
    }

    /// Carries out the latest order and reports on it, again and again, until the handle is dropped.
    pub(super) fn run(mut self, mailbox: &Mailbox) {
        while !lock(&mailbox.desk).is_closed {
            let (order, mut due) = (lock(&mailbox.desk).order.clone(), now() + TICK);
            if let Some(order) = order {
                if order.goal == Goal::Stop && !order.is_serving {
                    self.stop(order.evidence.is_removed);
                } else {
                    self.examine(&order);
                    self.follow(&order, mailbox);
                    self.run_jobs(&order);
                    if self.has_outdated_roots() {
                        self.stop(false);
                        lock(&mailbox.desk).has_outdated_roots = true;
                        return;
                    }
                    due = due.min(self.next_due());
                }
                let report = self.report(&order);
                let mut desk = lock(&mailbox.desk);
                desk.report = Report { approved: desk.report.approved, ..report };
                desk.pulls_from = self.pull.as_ref().map(|pull| Arc::clone(&pull.peer));
                (desk.answered, desk.reported_at) = (Some(order), now());
                mailbox.reported.notify_all();
            }
            self.wait(mailbox, due);
        }
        self.stop(false);
    }

    /// Whether a line has changed between a directory and a single file. The next driver decides that from the record on
    /// disk, so the record must have been saved.
    fn has_outdated_roots(&self) -> bool {
        let store = self.shared.store();
        self.is_loaded && store.unsaved.is_none() && store.roots.are_outdated(&store.record)
    }

    /// Whether a tree was unmounted or replaced, and no tree is read until that is resolved.
    const fn is_halted(&self) -> bool {
        self.fault.is_some() && !self.has_passed
    }

    fn next_due(&self) -> Duration {
        let jobs = (self.comparer.is_running() || self.recovery.is_some()).then(|| now() + POLL_INTERVAL);
        let scan = (!self.is_halted()).then(|| self.shared.scanner().next_due());
        [jobs, scan, self.pull.as_ref().map(Pull::next_due)].into_iter().flatten().min().unwrap_or(Duration::MAX)
    }

    /// Sleeps until `until`, a new order, a notification, or a signal of the primary.
    fn wait(&self, mailbox: &Mailbox, until: Duration) {
        sleep(until.saturating_sub(now()).clamp(BREATH, LONG_BREATH));
        let signal = self.pull.as_ref().and_then(|pull| pull.follower.as_ref()?.wake_descriptor());
        let events = self.shared.scanner().notifier.descriptor();
        let all =
            [Some(mailbox.wake.as_fd()), events.as_ref().map(|events| events.as_fd()), signal].into_iter().flatten();
        let mut all: Vec<_> = all.map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN)).collect();
        let _ = poll(&mut all, Timespec::try_from(until.saturating_sub(now())).ok().as_ref());
        let _ = rustix::io::read(&mailbox.wake, &mut [0_u8; 8]);
    }

    /// Ends all copying. It resumes after a full pass.
    fn suspend(&mut self, store: &mut Store) {
        (*self.shared.scanner(), self.pull, self.has_passed) = (Scanner::default(), None, false);
        (store.is_ready, store.is_recording) = (false, false);
        store.stopped_at = None;
        self.shared.hints.stop();
        store.feeds.clear();
        store.problems.clear();
        store.stranded.clear();
        store.silent.clear();
        store.unnotified.clear();
    }

    /// Ends all copying. If the `directory` lines were removed, it also deletes the index. The trees and the kept files
    /// stay.
    fn stop(&mut self, is_removed: bool) {
        let shared = Arc::clone(&self.shared);
        let mut store = shared.store();
        self.suspend(&mut store);
        if is_removed && !store.record.identities.is_empty() && store.log.remove().is_ok() {
            let record = Record { copy: random(), ..Record::default() };
            *store = Store::new(shared.roots.clone(), record, Log::new(&shared.setup.state_dir));
        }
    }

    /// Brings the index and the record up to date: checks the trees, finishes a redo record, and scans for changes.
    fn examine(&mut self, order: &Order) {
        let shared = Arc::clone(&self.shared);
        let mut store = shared.store();
        if !self.is_loaded {
            if let Err(error) = store.load(&shared.setup.state_dir) {
                self.fault = Some(format!("cannot read the index in {}: {error}", shared.setup.state_dir.display()));
                return;
            }
            // The previous helper may have sent only the ends of a large log, and the index does not record that. The
            // last pass before a move must therefore read such logs whole.
            (self.is_loaded, store.has_skipped) = (true, order.is_serving);
        }
        store.settled_paths = order.evidence.files.settled_paths.iter().map(PathBuf::from).collect();
        let asked = order.evidence.files.full_pass.filter(|number| Some(*number) != self.answers.full_pass);
        if let Some(number) = asked.filter(|number| self.pass.is_none_or(|pass| pass.number != *number)) {
            self.pass = Some(PassRequest { number, is_last: !order.is_serving });
            if let Some(fault) = self.fault.as_ref().filter(|_| !order.is_serving && store.record.is_writer) {
                let _ = writeln!(io::stderr(), "{fault}, so whatever was written there since stays on this host");
            }
            self.shared.scanner().restart();
        }
        // When a standby is ordered to lead, it notes up to which offset its files are intact. Files that vanish later
        // were deleted by the starting service, and do not count as lost.
        let was_leading = std::mem::replace(&mut self.was_leading, matches!(order.goal, Goal::Lead { .. }));
        shared.hints.set_distrusted(store.record.missed_hint > 0);
        self.leads_unchanged &= self.was_leading;
        if self.was_leading && !was_leading && !store.record.is_writer {
            let intact = intact_until(&store.index);
            (store.record.whole, self.leads_unchanged) =
                (store.record.whole.min(intact), self.has_passed && intact == u64::MAX);
        }
        if self.was_leading != was_leading {
            self.leads_intact = self.was_leading && self.has_passed && identity::emptied(&store).is_none();
        }
        store.lease_epoch = if let Goal::Lead { epoch, .. } = order.goal { Some(epoch) } else { None };
        self.check_trees(&mut store, order);
        if order.is_serving && (store.record.is_writer || !order.evidence.files.awaits_service) {
            self.promote(&mut store, &order.goal);
        }
        self.finish_installation(&mut store);
        migrate::index(&mut store);
        if self.is_halted() {
            self.answers.full_pass = self.pass.take().map(|pass| pass.number).or(self.answers.full_pass);
        } else {
            let has_ended = shared.scanner().turn(&mut store);
            if has_ended {
                self.end_pass(&mut store, order);
            }
        }
        store.is_ready = self.has_passed && !(store.record.is_writer && identity::emptied(&store).is_some());
        store.commit();
    }

    /// Carries out the steps that a crash or an error has interrupted.
    fn finish_installation(&mut self, store: &mut Store) {
        if store.redo.is_some() && self.fault.is_none() && now() >= self.next_installation {
            let failure = change::finish(store, &self.shared.setup.state_dir).err();
            store.obstacle = failure.map(|failure| (failure.key.unwrap_or_default(), Trouble::of(&failure.error)));
            self.next_installation = now() + UPKEEP_INTERVAL;
        }
    }

    /// Makes this copy the writer, whose changes get versions. Call this only while the service may run here.
    fn promote(&mut self, store: &mut Store, goal: &Goal) {
        // Only an operator promotes a copy with unfinished steps. They must not change the files of a running service.
        store.abandon_redo();
        store.record.added.clear();
        store.obstacle = None;
        let epoch = if let Goal::Lead { epoch, .. } = goal { *epoch } else { store.record.epoch };
        if !store.record.is_writer || store.record.epoch != epoch {
            if store.record.family.is_none() {
                store.record.first_checksum = self.comparer.last.as_ref().map(|comparison| comparison.checksum);
            }
            store.record.promote(epoch, random());
            store.feeds.clear();
        }
        if !store.is_recording && self.fault.is_none() {
            store.adopt(std::mem::take(&mut self.leads_unchanged));
            (store.is_recording, store.stopped_at) = (true, None);
            let tracked = std::mem::take(&mut store.record.tracked);
            store.renew(&tracked);
            lock(&self.shared.held).cache = Cache::for_tracked_files();
            self.shared.hints.leave(PREDECESSOR);
        }
    }

    /// Handles the end of a full pass. After the last pass of a stopped primary, changes get no more versions. Its
    /// position then stands still, so that a standby can reach it.
    fn end_pass(&mut self, store: &mut Store, order: &Order) {
        if std::mem::take(&mut self.is_confirmed) {
            identity::accept_missing(store);
        }
        let (request, is_first) = (self.pass.take(), !std::mem::replace(&mut self.has_passed, true));
        let is_due = request.is_some() || (is_first && !matches!(order.goal, Goal::Follow { .. }));
        if store.record.is_writer && !store.is_recording && is_due && identity::emptied(store).is_none() {
            store.adopt(false);
        }
        if let Some(request) = request {
            self.answers.full_pass = Some(request.number);
            if request.is_last && store.record.is_writer {
                self.has_failed_disk = identity::has_failed_disk(store);
                // Only a moment after the stop proves that two copies of a data directory are equal.
                let has_database = store.is_recording && !store.databases.directories(&store.index).is_empty();
                store.has_news |= std::mem::take(&mut store.has_skipped) || has_database;
                store.commit();
                (store.is_recording, store.stopped_at) = (false, Some(store.record.offset));
            }
        }
    }

    /// Begins, continues or ends following the primary. A node follows only after a full pass, and never while the
    /// service runs on it.
    fn follow(&mut self, order: &Order, mailbox: &Mailbox) {
        let rebuild = match &order.goal {
            _ if order.is_serving || !self.has_passed => None,
            Goal::Follow { primary, rebuild } => {
                self.pull.take_if(|pull| pull.primary.member != primary.member);
                self.pull.get_or_insert_with(|| Pull::new(&self.shared, primary.clone())).primary.clone_from(primary);
                Some(*rebuild)
            }
            Goal::Observe => Some(hastmon_replica::Rebuild::Forbidden),
            _ => None,
        };
        let Some((rebuild, pull)) = rebuild.zip(self.pull.as_mut()) else {
            self.pull = None;
            return;
        };
        // In its first turn, a new `Pull` only connects. The driver therefore publishes `Desk::pulls_from`, which
        // prevents a promotion, before any file can change.
        if let Some(approval) = pull.turn(&self.shared, rebuild, &order.evidence, self.comparer.last.as_ref()) {
            lock(&mailbox.desk).report.approved = Some((approval.act, approval.ground));
        }
    }

    /// Starts the work that runs in other threads, and takes its results: comparisons, recoveries, and the upkeep of
    /// kept files.
    fn run_jobs(&mut self, order: &Order) {
        let pull = self.pull.as_ref().filter(|pull| pull.needs_comparison);
        let rival = pull.map(|pull| &pull.peer.node).or(order.evidence.files.rivals.first());
        if self.has_passed && (rival.is_some() || self.shared.store().record.family.is_none()) {
            self.comparer.turn(&self.shared, rival, pull.map(|pull| pull.added.clone()).unwrap_or_default());
        } else {
            self.comparer = Comparer::default();
        }
        self.recover(&order.evidence.files);
        // After a file was set aside, this turn waits for the new inventory. Otherwise the copy would be reported as
        // healthy before the warning appears.
        let has_set_aside = std::mem::take(&mut self.shared.store().has_set_aside);
        let owes_warning = has_set_aside && self.inventory.incidents.is_empty();
        if has_set_aside {
            self.inventory.expire();
        }
        if owes_warning || (self.upkeep.is_none() && now() >= self.next_upkeep) {
            self.has_failed_disk = self.has_failed_disk && identity::has_failed_disk(&self.shared.store());
            let mut store = self.shared.store();
            if std::mem::take(&mut store.has_deleted) {
                self.inventory.note_deleted();
            }
            let problems: Vec<_> = store.problems.keys().chain(store.stranded.keys()).cloned().collect();
            drop(store);
            problems.into_iter().for_each(|key| self.shared.scanner().revisit(key));
            (self.upkeep, self.next_upkeep) = (Some(self.start_upkeep(order.is_serving)), now() + UPKEEP_INTERVAL);
        }
        if let Some(Ok(inventory)) = Job::finish(&mut self.upkeep, if owes_warning { UPKEEP_INTERVAL } else { BREATH })
        {
            self.inventory = inventory;
        }
    }

    /// Takes the result of a recovery that has ended, and starts the one that is requested.
    fn recover(&mut self, asked: &FilesEvidence) {
        if let Some((number, job)) = &self.recovery
            && let Some(result) = job.result(Duration::ZERO)
        {
            self.answers.recovered = Some((*number, result));
            (self.recovery, self.next_upkeep) = (None, Duration::ZERO);
            self.inventory.expire();
        }
        let Some(number) = asked.recover.or(asked.preview_recovery).or(asked.discard.as_ref().map(|it| it.0)) else {
            return;
        };
        if self.recovery.is_some() || self.answers.recovered.as_ref().is_some_and(|(answered, _)| *answered == number) {
            return;
        }
        let job = match asked.discard.clone() {
            Some((_, order)) => {
                let shared = Arc::clone(&self.shared);
                Job::start(move || discard::run(&shared, &order))
            }
            None if asked.recover.is_none() => self.start_recovery(Mode::Preview),
            None => self.start_recovery(if asked.recovery_replaces { Mode::Replace } else { Mode::Add }),
        };
        self.recovery = Some((number, job));
    }

    fn start_recovery(&self, mode: Mode) -> Job<String> {
        let (shared, primary) = (Arc::clone(&self.shared), self.pull.as_ref().map(|pull| pull.peer.node.clone()));
        let work = move || {
            let link = match primary {
                Some(node) => Peer::new(&shared.setup.channel, &node).connect()?,
                None if mode == Mode::Replace => find_last_primary(&shared)?,
                None if shared.is_serving() => connect_to_self(&shared)?,
                None => return Err(io::Error::other("this node follows no primary")),
            };
            recover::run(&shared, link, mode)
        };
        Job::start(move || {
            work().map_err(|error| format!("cannot bring all files back: {error}. The rest is still kept"))
        })
    }

    /// Removes the remains of transfers that the present role cannot resume, and expires and measures the kept files.
    fn start_upkeep(&self, is_serving: bool) -> Job<Inventory> {
        let (shared, earlier) = (Arc::clone(&self.shared), self.inventory.clone());
        let is_full = self.troubles(&shared.store()).iter().any(|(_, trouble)| *trouble == Trouble::Full);
        Job::start(move || {
            // Errors are ignored, because the next upkeep tries again.
            let _ = migrate::kept_files(&shared);
            let (mut access, mut inventory) = (shared.store().access(), Inventory::default());
            for root in shared.roots.0.iter() {
                if let Ok(side) = Side::open(&mut access, &root.key, &shared.setup.state_dir, false) {
                    // A writer whose service is stopped can be receiving the files of `replica recover --replace`.
                    if is_serving || !shared.store().record.is_writer {
                        let _ = side.clear(if is_serving { STAGING } else { INCOMING });
                    }
                    for (parent, folder) in inventory.add(&earlier, root, &side, is_full).unwrap_or_default() {
                        let _store = shared.store();
                        let _ = side.expire(&parent, &folder);
                    }
                    let _ = side.remove_expired();
                }
            }
            Ok(inventory)
        })
    }
}

fn connect_to_self(shared: &Arc<Shared>) -> io::Result<Link> {
    let (near, far) = UnixStream::pair()?;
    serve::spawn(Arc::clone(shared), far)?;
    Link::new(near)
}

/// Connects to the node that ran a stopped resource last. That must be this node, or the one that it has followed.
fn find_last_primary(shared: &Arc<Shared>) -> io::Result<Link> {
    let (own, mut found) = (shared.store().record.clone(), None);
    for (node, _) in &shared.setup.peers {
        let Ok(mut link) = Peer::new(&shared.setup.channel, node).connect() else { continue };
        match link.call::<Hello>(&Request::Hello).map(|hello| hello.record) {
            Ok(theirs) if theirs.source == own.source => found = Some(link),
            Ok(theirs) if theirs.position().generation > own.position().generation => {
                return Err(io::Error::other(format!(
                    "{node} has run the resource since, and this node sets its files aside only when it follows {node}. \
                     Start the resource, wait until `hastmonctl cluster` names the files, and stop it again"
                )));
            }
            _ => {}
        }
    }
    match found {
        Some(link) => Ok(link),
        None if own.is_writer => connect_to_self(shared),
        None => Err(io::Error::other("the last primary does not answer, or its directories are not ready")),
    }
}
