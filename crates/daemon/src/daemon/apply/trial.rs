//! Stores a configuration that is on trial, answers the orders about it, and carries out what its [`Guard`] decides.

mod journal;
mod migrate;
mod undo;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{CallError, Relay, checked, json_of, with_json};
use hastmon_cluster::rollout::guard::Guard;
use hastmon_cluster::rollout::{Order, Phase, Terms};
use hastmon_core::config::Config;
use hastmon_core::node::Daemon;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::cluster::trial::{self, TERMS, TIMEOUT};
use hastmon_host::config_file::install::Installation;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use tokio::sync::{Mutex, Notify, mpsc, oneshot};
use tokio::task::JoinSet;

use self::journal::Sets;
use super::disk::Disk;
use crate::daemon::part_checks::{FoundParts, RunningParts};
use crate::daemon::{LoopEvent, Shell};

/// The operator's name in the requests of an undo.
const BY: &str = "undo";

/// The latest trial on this node. The main loop and the tasks share it.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Trial {
    pub(super) guard: RefCell<Guard>,
    sets: RefCell<Sets>,
    /// The running parts that the trial has taken over. They go back to the host after an undo.
    adopted: FoundParts,
    /// The same of the trial before, for a rollback.
    adopted_before: RefCell<Vec<RunningParts>>,
    /// Keeps the writes in the order of their decisions.
    disk: Mutex<()>,
    changed: Notify,
}

impl Trial {
    /// Loads the configuration at startup. During a trial, the files on disk may be a mix of both sets, or an edit whose
    /// turn has not come, so the stored set is used. Writes nothing, because another daemon may be running.
    pub(in crate::daemon) fn load(
        source: &ConfigSource,
        statedir: Option<&Path>,
    ) -> Result<(Config, Snapshot, Self), LoadError> {
        let mut loaded = source.load_with_files();
        let configured = || loaded.as_ref().map(|(config, _)| config.statedir.clone()).or_else(|_| source.statedir());
        let statedir = statedir.map(PathBuf::from).or_else(|| configured().ok().map(PathBuf::from));
        let (record, sets, adopted) = statedir.as_deref().and_then(journal::read).unwrap_or_default();
        if record.phase.is_unproven() {
            let load = |set| source.load_from(&Installation::new(source.current_path(), set).ok()?.1).ok();
            let stored = record.uses_new.then_some(&sets.new).and_then(load).or_else(|| load(&sets.old));
            loaded = stored.map_or(loaded, Ok);
        }
        let (config, files) = loaded?;
        let guard = Guard::recover(clock::now(), config.own_name(), record).into();
        let trial = Self { guard, sets: sets.into(), adopted: Rc::new(RefCell::new(adopted)), ..Self::default() };
        trial.on_reloaded(&files);
        Ok((config, files, trial))
    }

    pub(super) fn is_open(&self) -> bool {
        self.guard.borrow().record().phase.is_open()
    }

    /// The list for the parts that a reload adopts now. Only that of a trial is kept.
    pub(super) fn adoption_list(&self) -> FoundParts {
        let is_trying = self.guard.borrow().record().phase == Phase::Trying;
        if is_trying { Rc::clone(&self.adopted) } else { FoundParts::default() }
    }

    /// The adopted parts that `config` lacks, each with its resource.
    pub(super) fn adopted_outside(&self, config: &Config) -> Vec<(String, String)> {
        let adopted = self.adopted.borrow();
        let outside = adopted.iter().filter(|parts| !config.resources.iter().any(|of| parts.overlaps(of)));
        outside.map(|parts| (parts.resource.clone(), parts.exec.to_string())).collect()
    }

    /// Removes the parts of `resource` from those of the trial before, and returns them unless a resource has any.
    pub(super) fn take_adopted_before(&self, resource: &str, daemon: &Daemon) -> Option<RunningParts> {
        let mut before = self.adopted_before.borrow_mut();
        let at = before.iter().position(|parts| parts.resource == resource)?;
        let parts = before.remove(at);
        (!daemon.resources().iter().any(|of| parts.overlaps(of.settings()))).then_some(parts)
    }

    pub(super) fn on_reloaded(&self, files: &Snapshot) {
        let sets = self.sets.borrow();
        self.guard.borrow_mut().on_reloaded(*files == sets.old, *files == sets.new);
    }

    /// Stores the record, and then runs `work` in the same thread with the result of that.
    async fn store(
        &self,
        disk: &Disk,
        work: impl FnOnce(Result<(), String>, Disk, Sets) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let _turn = self.disk.lock().await;
        let (record, sets, disk) = (self.guard.borrow().record().clone(), self.sets.borrow().clone(), disk.clone());
        // An undone trial stores none, because each later daemon would give them back again.
        let is_kept = matches!(record.phase, Phase::Confirmed | Phase::Kept);
        let adopted = if is_kept { self.adopted.borrow().clone() } else { Vec::new() };
        let write = move || {
            let saved = journal::save(&disk.statedir, &record, &sets, adopted);
            (saved.is_ok().then_some(record), work(saved, disk, sets))
        };
        let (saved, outcome) =
            thread::run("configuration", write).await.map_err(|error| format!("cannot start a thread: {error}"))?;
        saved.iter().for_each(|record| self.guard.borrow_mut().on_stored(record));
        outcome
    }

    pub(super) async fn begin(&self, disk: Disk, message: &List, new: Snapshot) -> Result<List, String> {
        let terms: Terms =
            serde_json::from_slice(message.u8s(TERMS).unwrap_or_default()).map_err(|error| error.to_string())?;
        let is_new = self.guard.borrow_mut().begin(clock::now(), terms, self.sets.borrow().new == new)?;
        if is_new {
            self.sets.replace(Sets { old: disk.in_effect.clone(), new });
            self.adopted_before.replace(self.adopted.take());
            self.changed.notify_one();
        }
        self.store(
            &disk,
            |saved, disk, sets| if disk.in_effect == sets.new { saved } else { saved.and(disk.save_previous()) },
        )
        .await?;
        Ok(with_json(List::new(), &self.guard.borrow().record().terms))
    }

    pub(super) async fn install(&self, disk: Disk) -> Result<List, String> {
        self.guard.borrow_mut().install()?;
        self.store(&disk, |saved, disk, sets| saved.and_then(|()| disk.write(&sets.new))).await.map(|()| List::new())
    }

    /// Writes files without a trial, which ends any that is open.
    pub(super) async fn overwrite(&self, disk: Disk, new: Snapshot) -> Result<List, String> {
        self.guard.borrow_mut().give_way();
        self.adopted.borrow_mut().clear();
        self.store(&disk, move |saved, disk, _| saved.and_then(|()| disk.write(&new))).await.map(|()| List::new())
    }
}

impl Shell {
    /// Starts the task that ends each trial.
    pub(in crate::daemon) fn guard_trials(&self, daemon: &Daemon) {
        let (trial, nodes) = (Rc::clone(&self.apply.trial), Nodes(self.to_loop.clone()));
        let disk = Disk { in_effect: Snapshot::default(), ..self.disk(daemon) };
        let starter = Rc::clone(&self.starter);
        spawn_local(undo::Watcher { trial, nodes, disk, starter, me: daemon.own_name().into() }.run());
    }

    /// Handles an order.
    pub(in crate::daemon) fn on_trial(&mut self, daemon: &Daemon, Call { caller, message, reply }: Call) {
        let (from, order) = match (super::member(daemon, &caller), json_of::<Order>(&message)) {
            (Ok(from), Ok(order)) => (from, order),
            (Err(why), _) => return super::answer(reply, Err(why.into())),
            (_, Err(error)) => return super::answer(reply, Err(error.to_string())),
        };
        self.apply.trial.guard.borrow_mut().on_order(clock::now(), from, &order);
        self.apply.advance_revision(daemon.config(), Duration::ZERO);
        let others = match order {
            Order::Ping | Order::Renew => return super::answer(reply, Ok(List::new())),
            Order::Reach(nodes) => nodes,
            _ => Vec::new(),
        };
        let mut standing = self.apply.trial.guard.borrow().standing(daemon.conditions(clock::now()));
        standing.is_stopping = !standing.phase.is_open() && daemon.guarded_units(clock::now()).is_changing;
        let mut pings = JoinSet::new();
        let is_peer = |node: &String| daemon.resources().iter().any(|of| of.settings().nodes.contains(node));
        for node in std::collections::BTreeSet::from_iter(others).into_iter().filter(is_peer) {
            let nodes = Nodes(self.to_loop.clone());
            pings.spawn_local(async move {
                let reply = nodes.send(&node, trial::request(&Order::Ping), TIMEOUT).await;
                matches!(reply, Err(CallError::Unreachable(_) | CallError::Lost(_))).then_some(node)
            });
        }
        spawn_local(async move {
            standing.unreached.extend(pings.join_all().await.into_iter().flatten());
            super::answer(reply, Ok(with_json(List::new(), &standing)));
        });
    }
}

/// Sends requests to any node, including this one, on the path that those of hastmonctl take.
#[derive(Clone)]
struct Nodes(mpsc::Sender<LoopEvent>);

impl Nodes {
    async fn send(&self, node: &str, message: List, timeout: Duration) -> Result<List, CallError> {
        let (reply, replied) = oneshot::channel();
        let message = Relay { to: node.into(), by: BY.into(), timeout, message }.encode();
        let _ = self.0.send(LoopEvent::Call(Box::new(Call { caller: Caller::Local(None), message, reply }))).await;
        // A relay has the time once for connecting and once for the reply.
        let reply = tokio::time::timeout(timeout * 2, replied).await.ok().and_then(Result::ok);
        let reply = reply.ok_or_else(|| CallError::Lost(format!("{node} has not replied")))?;
        CallError::decode(&reply).map_or(Ok(reply), Err)
    }

    /// Like `send`, but a refusal is an error.
    async fn ask(&self, node: &str, message: List, timeout: Duration) -> Result<List, String> {
        self.send(node, message, timeout).await.and_then(checked).map_err(|error| error.to_string())
    }
}
