//! One node's side of `hastmonctl apply`: authorizes each step, and runs its file I/O outside the main loop.

mod disk;
mod host;
mod revision;
mod trial;

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{failure, json_of, with_json};
use hastmon_cluster::rollout::ApplyLock;
use hastmon_core::config::{Config, Key};
use hastmon_core::event::Event;
use hastmon_core::node::Daemon;
use hastmon_core::preview::RenameObstacle;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::apply::{self, Report, Step};
use hastmon_host::cluster::apply_key::Verifier;
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, LoadError, check_apply_key, expiry};
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use tokio::sync::oneshot;

use self::disk::Disk;
use self::revision::Revision;
use self::trial::Trial;
use super::part_checks::{Adoption, FoundParts};
use super::{LoopEvent, Shell, reload};

/// The maximum number of steps that read files at once. On a hanging file system, each keeps a thread.
const MAX_READERS: usize = 4;
/// The time between two searches for expired secrets, which live for days.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
const BUSY: &str = "an earlier step of an apply is still using the files: does a disk hang?";

/// The state that lasts from one step to the next.
#[derive(Debug)]
pub(super) struct ApplyState {
    /// The files of the configuration in effect. Those on disk may have been edited since.
    in_effect: Snapshot,
    /// The files of a reload that the core has not accepted yet.
    pub(super) loaded: Option<Snapshot>,
    generation: u64,
    lock: ApplyLock,
    trial: Rc<Trial>,
    pub(super) revision: Revision,
    verifier: Verifier,
    next_expiry: Option<Instant>,
    /// Each step in progress holds a clone of one of these counters.
    readers: Rc<()>,
    writers: Rc<()>,
}

impl ApplyState {
    /// Loads the configuration at startup. `statedir` overrides the configured one.
    pub(super) fn load(source: &ConfigSource, statedir: Option<&Path>) -> Result<(Config, Self), LoadError> {
        let (config, files, trial) = Trial::load(source, statedir)?;
        let mut state = Self::new(files, Rc::new(trial));
        state.revision.open(statedir, &config);
        // The last daemon may have ended before it recorded a change. That change is as old as the file.
        let age = source.current_path().metadata().ok().and_then(|file| file.modified().ok()?.elapsed().ok());
        state.advance_revision(&config, age.unwrap_or_default());
        Ok((config, state))
    }

    /// A change counts once it is confirmed. A node that undoes one late must not seem to have the newest.
    fn advance_revision(&mut self, config: &Config, age: Duration) {
        if !self.trial.guard.borrow().record().phase.is_unproven() {
            self.revision.advance(config, age);
        }
    }

    fn new(in_effect: Snapshot, trial: Rc<Trial>) -> Self {
        let (readers, writers, lock) = Default::default();
        let (revision, verifier, next_expiry) = Default::default();
        Self {
            in_effect,
            trial,
            revision,
            verifier,
            next_expiry,
            loaded: None,
            generation: hastmon_sys::random::identifier(),
            lock,
            readers,
            writers,
        }
    }

    /// Whether `origin` may take this step now. Takes, renews or releases the lock.
    fn admit(&mut self, step: Step, origin: &str) -> Result<(), String> {
        self.lock.admit(clock::now(), step, origin, self.generation)?;
        let is_busy = match step {
            Step::Previous | Step::Validate { .. } => Rc::strong_count(&self.readers) > MAX_READERS,
            Step::Write | Step::Undo | Step::Begin | Step::Install => Rc::strong_count(&self.writers) > 1,
            Step::Lock { .. } | Step::Renew | Step::Unlock | Step::GiveBack => false,
        };
        if is_busy { Err(BUSY.to_string()) } else { Ok(()) }
    }
}

/// A configuration that can work on this host. The core has yet to judge it.
#[derive(Debug)]
pub(super) struct Validated {
    config: Box<Config>,
    report: Report,
    salt: u64,
    /// An `apply` is running or was interrupted.
    is_locked: bool,
    reply: oneshot::Sender<List>,
}

impl Validated {
    pub(super) fn answer(self, daemon: &Daemon) {
        let Self { config, report, salt, is_locked, reply } = self;
        let mut preview = daemon.preview(clock::now(), &config, salt);
        preview.iter_mut().for_each(|preview| preview.runs_new_part = report.preview.runs_new_part);
        if let (Ok(preview), true) = (&mut preview, is_locked) {
            // An `apply` itself stops the resource that it renames.
            preview.rename_obstacles.retain(|_, obstacle| *obstacle != RenameObstacle::Stopped);
        }
        answer(reply, preview.map(|preview| with_json(List::new(), &Report { preview, ..report })));
    }
}

impl Shell {
    /// Handles one step.
    pub(super) fn on_apply(&mut self, daemon: &Daemon, Call { caller, message, reply }: Call) {
        if let (Caller::Remote(_), Some(key)) = (&caller, &daemon.config().apply_key)
            && let Err(challenge) = self.apply.verifier.admit(clock::now(), daemon.own_name(), key, &message)
        {
            return drop(reply.send(challenge));
        }
        let admitted = json_of(&message).map_err(|error| error.to_string()).and_then(|step| {
            self.apply.admit(step, authorize(daemon, &caller, step)?)?;
            Ok(step)
        });
        if let (Ok(_), Caller::Local(_), Some(hash)) = (&admitted, &caller, message.u64(apply::IDENTITY)) {
            self.apply.revision.note_sent(hash);
        }
        let (disk, files) = (self.disk(daemon), apply::files(&message));
        let (trial, writers) = (Rc::clone(&self.apply.trial), &self.apply.writers);
        if matches!((&admitted, &files), (Ok(Step::Write | Step::Begin), Some(_))) {
            self.events.emit(daemon, None, Event::Commanded { command: "apply".into(), who: caller.to_string() });
        }
        match (admitted, files) {
            (Err(why), _) => answer(reply, Err(why)),
            (Ok(Step::Lock { .. } | Step::Renew | Step::Unlock), _) => answer(reply, Ok(List::new())),
            (Ok(Step::Validate { salt }), files) => self.validate(daemon, files, salt, reply),
            (Ok(Step::Previous), _) => {
                in_thread(&self.apply.readers, reply, move || Ok(apply::with_files(List::new(), &disk.previous()?)));
            }
            (Ok(Step::Write | Step::Begin), None) => answer(reply, Err("the request has no configuration".to_string())),
            (Ok(Step::Write), Some(new)) => in_task(writers, reply, async move { trial.overwrite(disk, new).await }),
            (Ok(Step::Begin), Some(new)) => {
                in_task(writers, reply, async move { trial.begin(disk, &message, new).await })
            }
            (Ok(Step::Install), _) => in_task(writers, reply, async move { trial.install(disk).await }),
            (Ok(Step::GiveBack), _) => {
                let parts = trial.take_adopted_before(message.str(apply::RESOURCE).unwrap_or_default(), daemon);
                let starter = Rc::clone(&self.starter);
                in_task(writers, reply, async move {
                    let parts = parts.ok_or("hastmon was restarted, or its configuration has changed again")?;
                    parts.give_back(starter).await.map(|()| List::new())
                });
            }
            (Ok(Step::Undo), _) => in_thread(&self.apply.writers, reply, move || disk.undo().map(|()| List::new())),
        }
    }

    /// Does the periodic work on the records of earlier configurations.
    pub(super) fn maintain_revisions(&mut self, daemon: &Daemon) {
        self.apply.advance_revision(daemon.config(), Duration::ZERO);
        self.apply.revision.save();
        if self.apply.lock.is_held(clock::now()) {
            return;
        }
        self.apply.revision.compare(daemon, &self.resolver);
        if self.apply.next_expiry <= Some(clock::now()) && Rc::strong_count(&self.apply.writers) == 1 {
            self.apply.next_expiry = Some(clock::now() + EXPIRY_INTERVAL);
            let disk = self.disk(daemon);
            in_thread(&self.apply.writers, oneshot::channel().0, move || {
                let removed = expiry::remove_old_secrets(&disk.statedir, &disk.in_effect);
                removed.inspect_err(|why| log::warn!("{why}")).map(|()| List::new())
            });
        }
    }

    /// Records the files of a reload that has succeeded.
    pub(super) fn keep_loaded_files(&mut self, daemon: &Daemon) {
        self.apply.loaded.iter().for_each(|files| self.apply.trial.on_reloaded(files));
        self.apply.advance_revision(daemon.config(), Duration::ZERO);
        self.apply.generation = self.apply.generation.wrapping_add(1);
        let Some(loaded) = self.apply.loaded.take().filter(|loaded| *loaded != self.apply.in_effect) else { return };
        // A rollback must not skip a plain reload. An `apply` has already saved the previous files.
        let is_idle = !self.apply.lock.is_held(clock::now()) && Rc::strong_count(&self.apply.writers) == 1;
        if daemon.config().remote_apply && is_idle && !self.apply.trial.is_open() {
            let disk = self.disk(daemon);
            let save = move || disk.save_previous().inspect_err(|why| log::warn!("{why}")).map(|()| List::new());
            in_thread(&self.apply.writers, oneshot::channel().0, save);
        }
        self.apply.in_effect = loaded;
    }

    /// Only the reload of an `apply` takes enabled units over.
    pub(super) fn adoption(&self) -> Adoption {
        if self.apply.lock.is_held(clock::now()) {
            Adoption::Now(self.apply.trial.adoption_list(), self.to_loop.clone())
        } else {
            Adoption::Refused
        }
    }

    fn disk(&self, daemon: &Daemon) -> Disk {
        let statedir = daemon.config().statedir.clone().into();
        Disk { source: self.source.clone(), statedir, in_effect: self.apply.in_effect.clone() }
    }

    /// Runs all checks of a reload. Those of the host refuse only an `apply`, and are warnings for a reload.
    fn validate(&self, daemon: &Daemon, files: Option<Snapshot>, salt: u64, reply: oneshot::Sender<List>) {
        let (disk, generation) = (self.disk(daemon), self.apply.generation);
        let known = daemon.resources().iter().map(|of| of.settings().name.clone()).collect();
        let (in_use, is_apply) = (host::InUse::of(daemon), files.is_some());
        let load = move || {
            let (config, mut report) = match files {
                Some(files) => disk.validate(&files, &known),
                None => disk.validate_own(),
            }?;
            let mut faults = in_use.faults(&config);
            report.restarts = in_use.restarts(&config);
            faults.extend(in_use.review_directories(&config, disk.source.path(), &mut report));
            match faults {
                faults if is_apply && !faults.is_empty() => return Err(reload::ReloadError::Parts(faults)),
                faults => report.warnings.extend(faults),
            }
            Ok((config, (report, in_use)))
        };
        let found = FoundParts::default();
        let adoption = if is_apply { Adoption::Planned(Rc::clone(&found)) } else { Adoption::Refused };
        let read = reload::read(daemon, load, self.inbound.sockets(), Rc::clone(&self.starter), adoption);
        let (lineage, trial) = (self.apply.revision.lineage(), Rc::clone(&self.apply.trial));
        let (to_loop, counted) = (self.to_loop.clone(), Rc::clone(&self.apply.readers));
        let (starter, is_locked) = (Rc::clone(&self.starter), self.apply.lock.is_held(clock::now()));
        spawn_local(async move {
            // New sockets are closed again at once.
            match read
                .await
                .map(|(config, _, (report, in_use))| (config, Report { generation, lineage, ..report }, in_use))
            {
                Ok((config, mut report, in_use)) => {
                    match in_use.try_probes(&starter, &config).await {
                        Err(why) if is_apply => return answer(reply, Err(why)),
                        tried => report.warnings.extend(tried.unwrap_or_else(|why| vec![why])),
                    }
                    report.preview.runs_new_part = !found.borrow().is_empty();
                    report.adopted = trial.adopted_outside(&config);
                    let validated = Box::new(Validated { config, report, salt, is_locked, reply });
                    let _ = to_loop.send(LoopEvent::Validated(validated)).await;
                }
                Err(error) => answer(reply, Err(error.report())),
            }
            drop(counted);
        });
    }
}

/// Returns the node on which the operator runs `apply`. Even a validation runs programs that the configuration names,
/// so every step needs the full authorization.
fn authorize<'a>(daemon: &'a Daemon, caller: &'a Caller, step: Step) -> Result<&'a str, &'static str> {
    if let Caller::Remote(_) = caller {
        check_apply_key(daemon.config())?;
    }
    match caller {
        Caller::Remote(_) if !daemon.config().remote_apply => Err(
            "it accepts no configuration from other nodes. Add `remote_apply on` and the `apply_key` to its file, and run hastmonctl reload there",
        ),
        Caller::Remote(_) if step == Step::Previous => {
            Err("only hastmonctl on that node may read its previous configuration")
        }
        _ => member(daemon, caller),
    }
}

/// Returns the caller's node, if it has proved the secret of all resources.
fn member<'a>(daemon: &'a Daemon, caller: &'a Caller) -> Result<&'a str, &'static str> {
    let Caller::Remote(remote) = caller else { return Ok(daemon.own_name()) };
    let used = daemon.resource(&remote.resource).and_then(|of| of.settings().key.as_ref());
    let mut keys = daemon.resources().iter().filter_map(|of| of.settings().key.as_ref());
    if !remote.has_secret {
        Err("apply needs a `secret`. Add the same one to the file on each node, and run hastmonctl reload there")
    } else if !keys.all(|key| Key::is_same(Some(key), used)) {
        Err("its resources have different keys, and apply needs one secret for all of them")
    } else {
        Ok(&remote.node)
    }
}

fn in_thread(
    counter: &Rc<()>,
    reply: oneshot::Sender<List>,
    work: impl FnOnce() -> Result<List, String> + Send + 'static,
) {
    let no_thread = |error| Err(format!("cannot start a thread: {error}"));
    in_task(counter, reply, async move { thread::run("configuration", work).await.unwrap_or_else(no_thread) });
}

fn in_task(counter: &Rc<()>, reply: oneshot::Sender<List>, work: impl Future<Output = Result<List, String>> + 'static) {
    let counted = Rc::clone(counter);
    spawn_local(async move {
        let outcome = work.await;
        drop(counted);
        answer(reply, outcome);
    });
}

fn answer(reply: oneshot::Sender<List>, outcome: Result<List, String>) {
    // The client may have disconnected.
    let _ = reply.send(outcome.unwrap_or_else(|why| failure(&why)));
}
