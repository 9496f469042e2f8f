//! A daemon's side of `apply`, around the real [`Guard`] and [`ApplyLock`]: the files, the stored record and the replies.
//! Also checks that the command and all nodes agree on whether a change was kept.

mod watcher;

use std::collections::BTreeMap;
use std::rc::Weak;

use hastmon_cluster::rollout::guard::{Guard, Record};
use hastmon_cluster::rollout::{ApplyLock, Order, Phase, Report, Step, Terms};

use super::World;
use super::calls::Reply;
use super::tasks::Owner;
use crate::kernel::ids::HostId;
use crate::kernel::variant::Variant;

const DISK_ERROR: &str = "input/output error";

/// The files before and during a trial.
#[derive(Clone, Copy, Debug, Default)]
struct Sets {
    old: Variant,
    new: Variant,
}

/// The state that ends with the daemon.
#[derive(Debug, Default)]
struct Node {
    guard: Guard,
    sets: Sets,
    lock: ApplyLock,
    is_watched: bool,
}

/// The change that has begun last, on any node. It supersedes all earlier ones.
#[derive(Debug)]
struct Change {
    /// `None` for `--at-once`.
    trial: Option<u64>,
    origin: HostId,
    /// The nodes that the trial's last command has reached. It warns that the others may be out of date.
    reached: Vec<String>,
    /// The first to decide, and whether it has kept the change.
    verdict: Option<(String, bool)>,
}

#[derive(Debug, Default)]
pub(crate) struct Trials {
    nodes: BTreeMap<HostId, Node>,
    /// The record on each host's disk.
    journals: BTreeMap<HostId, (Record, Sets)>,
    latest: Option<Change>,
    /// The file lock that allows one `apply` per host.
    pub(crate) commands: BTreeMap<HostId, Weak<()>>,
}

impl World {
    fn trial_node(&mut self, host: HostId) -> &mut Node {
        self.trials.nodes.entry(host).or_default()
    }

    /// The configuration in effect, or else the one on disk.
    pub(crate) fn variant_on(&self, host: HostId) -> Variant {
        let in_effect = self.daemon(host).and_then(|daemon| daemon.core.resources().first());
        Variant::of(&in_effect.map_or(&self.kernel.host(host).config.resources[0], |of| of.settings()).exec)
    }

    /// Loads the record for a daemon that is about to start. During a trial, it decides which files are used.
    pub(super) fn recover_trial(&mut self, host: HostId) {
        self.trials.nodes.remove(&host);
        let Some((record, sets)) = self.trials.journals.get(&host).cloned() else { return };
        if record.phase.is_unproven() {
            let files = if record.uses_new { sets.new } else { sets.old };
            files.write_to(&mut self.kernel.host_mut(host).config);
        }
        let guard = Guard::recover(self.kernel.clock(host), &self.kernel.host(host).name, record);
        self.trials.nodes.insert(host, Node { guard, sets, ..Node::default() });
        self.note_reload(host);
    }

    pub(super) fn note_reload(&mut self, host: HostId) {
        let files = self.variant_on(host);
        if let Some(Node { guard, sets, .. }) = self.trials.nodes.get_mut(&host) {
            guard.on_reloaded(files == sets.old, files == sets.new);
        }
    }

    /// Starts the task that ends a trial, if one is open.
    pub(super) fn watch_trial(&mut self, host: HostId) {
        let (Some(daemon), Some(node)) = (self.daemon_of(host), self.trials.nodes.get_mut(&host)) else { return };
        let is_needed = node.guard.record().phase.is_open() || !node.guard.is_stored();
        if is_needed && !std::mem::replace(&mut node.is_watched, true) {
            self.spawn_task(host, Owner::Daemon(daemon), watcher::run);
        }
    }

    fn store_trial(&mut self, host: HostId) -> Result<(), String> {
        let disk = &self.kernel.host(host).disk;
        if disk.fails || disk.is_full {
            return Err(DISK_ERROR.into());
        }
        let node = self.trial_node(host);
        let stored = (node.guard.record().clone(), node.sets);
        node.guard.on_stored(&stored.0);
        self.trials.journals.insert(host, stored);
        Ok(())
    }

    /// The configuration is not on the file system of the state directory, so that one may be full.
    fn write_files(&mut self, host: HostId, files: Variant) -> Result<(), String> {
        let host = self.kernel.host_mut(host);
        if host.disk.fails {
            return Err(DISK_ERROR.into());
        }
        files.write_to(&mut host.config);
        Ok(())
    }

    /// Checks the lock, and returns the generation.
    fn admit_step(&mut self, from: HostId, host: HostId, step: Step) -> Result<u64, String> {
        let daemon = self.daemon(host).expect("it has received the call");
        let generation = daemon.pid.0 << 32 | daemon.reloads;
        let (now, origin) = (self.kernel.clock(host), self.kernel.host(from).name.clone());
        self.trial_node(host).lock.admit(now, step, &origin, generation).map(|()| generation)
    }

    pub(super) fn take_step(
        &mut self,
        from: HostId,
        host: HostId,
        step: Step,
        files: Variant,
    ) -> Result<Reply, String> {
        let generation = self.admit_step(from, host, step)?;
        match step {
            Step::Validate { salt } => {
                let mut config = self.kernel.host(host).config.clone();
                files.write_to(&mut config);
                let core = &self.daemon(host).expect("it has received the call").core;
                let preview = core.preview(self.kernel.clock(host), &config, salt)?;
                return Ok(Reply::Report(Box::new(Report { preview, generation, ..Report::default() })));
            }
            Step::Install => {
                self.trial_node(host).guard.install()?;
                self.store_trial(host)?;
                let new = self.trial_node(host).sets.new;
                self.write_files(host, new)?;
            }
            Step::Write => {
                self.trials.latest = Some(Change { trial: None, origin: from, reached: Vec::new(), verdict: None });
                self.trial_node(host).guard.give_way();
                self.store_trial(host)?;
                self.write_files(host, files)?;
            }
            Step::Undo => self.write_files(host, self.variant_on(host))?,
            Step::Lock { .. } | Step::Renew | Step::Unlock => {}
            Step::Previous | Step::Begin | Step::GiveBack => unreachable!("not sent as a plain step"),
        }
        Ok(Reply::Done)
    }

    pub(super) fn begin_trial(
        &mut self,
        from: HostId,
        host: HostId,
        terms: Terms,
        new: Variant,
    ) -> Result<Reply, String> {
        self.admit_step(from, host, Step::Begin)?;
        let (now, old, trial) = (self.kernel.clock(host), self.variant_on(host), Some(terms.id));
        let reached = terms.nodes.clone();
        let node = self.trial_node(host);
        if node.guard.begin(now, terms, node.sets.new == new)? {
            node.sets = Sets { old, new };
        }
        match &mut self.trials.latest {
            Some(latest) if latest.trial == trial => (latest.origin, latest.reached) = (from, reached),
            latest => *latest = Some(Change { trial, origin: from, reached, verdict: None }),
        }
        self.watch_trial(host);
        self.store_trial(host)?;
        Ok(Reply::Begun(Box::new(self.trial_node(host).guard.record().terms.clone())))
    }

    pub(super) fn take_order(&mut self, from: HostId, host: HostId, order: &Order) -> Reply {
        let (now, from) = (self.kernel.clock(host), self.kernel.host(from).name.clone());
        self.trial_node(host).guard.on_order(now, &from, order);
        if matches!(order, Order::Ping | Order::Renew) {
            return Reply::Done;
        }
        let conditions = self.daemon(host).expect("it has received the call").core.conditions(now);
        let mut standing = self.trial_node(host).guard.standing(conditions);
        if let Order::Reach(nodes) = order {
            standing.unreached.extend(nodes.iter().filter(|node| !self.can_call(host, self.host_named(node))).cloned());
        }
        Reply::Standing(Box::new(standing))
    }

    /// The hosts with an open trial that they can end. A confirmed node rightly waits for one that has left for good.
    pub(crate) fn open_trials(&self, voters: &[HostId]) -> impl Iterator<Item = HostId> {
        voters.iter().copied().filter(|host| {
            let Some(record) = self.trials.nodes.get(host).map(|node| node.guard.record()) else { return false };
            let is_complete = record.terms.nodes.iter().all(|node| self.can_call(*host, self.host_named(node)));
            record.phase.is_unproven() || (record.phase == Phase::Confirmed && is_complete)
        })
    }

    /// Checks an `apply` from `origin` that has reported success.
    pub(crate) fn check_applied(&mut self, origin: HostId, hosts: &[HostId], files: Variant) {
        if self.trials.latest.as_ref().is_none_or(|latest| latest.origin != origin) {
            return;
        }
        if let Some(host) = hosts.iter().find(|host| self.variant_on(**host) != files) {
            let what = format!("apply has succeeded, but {host:?} does not use {files:?}");
            self.kernel.exclusion.add_violation(self.now(), what);
        }
        self.check_verdict("apply".to_string(), true);
    }

    /// Checks a node whose trial has ended, by the files that it really uses. An undo that gives up says so.
    fn check_trial_end(&mut self, host: HostId) {
        let (files, Node { guard, sets, .. }) = (self.variant_on(host), &self.trials.nodes[&host]);
        let Record { terms, phase, .. } = guard.record();
        let (latest, name) = (self.trials.latest.as_ref(), &self.kernel.host(host).name);
        let is_latest = latest.is_some_and(|latest| latest.trial == Some(terms.id) && latest.reached.contains(name));
        let has_given_up = *phase == Phase::Undone && guard.has_new();
        if is_latest && !has_given_up && sets.old != sets.new {
            let is_kept = files == sets.new;
            self.count(if is_kept { "trials that a node kept" } else { "trials that a node undid" });
            self.check_verdict(format!("{host:?}"), is_kept);
        }
    }

    fn check_verdict(&mut self, who: String, is_kept: bool) {
        let Some(latest) = &mut self.trials.latest else { return };
        let (first, was_kept) = latest.verdict.get_or_insert((who.clone(), is_kept));
        if *was_kept != is_kept {
            let (keeps, undoes) = if is_kept { (&who, &*first) } else { (&*first, &who) };
            let what = format!("{keeps} has kept a change that {undoes} has undone");
            self.kernel.exclusion.add_violation(self.kernel.now, what);
        }
    }
}
