//! Describes a copy for the daemon and the operator.

use hastmon_replica::{
    Act, Ancestry, Branch, CopyId, CopyState, Diagnosis, DiskFault, FilesReport, Finding, Goal, Origin, Position,
    Refusal, Remedy, Report, Topic, human_bytes, public,
};
use hastmon_sys::program::now;

use super::{Driver, Order, identity};
use crate::engine::decide::Record;
use crate::engine::follow::Follower;
use crate::engine::join::Pull;
use crate::engine::key::Key;
use crate::engine::side::Amount;
use crate::engine::store::Store;
use crate::engine::trouble::Trouble;
use crate::engine::wire::Hello;
use crate::engine::{lock, single};

/// A report names at most this many files for each kind of problem, because each heartbeat carries the report.
const MAX_NAMED: usize = 4;

/// The report that the record alone gives, before the trees have been examined.
pub(in crate::engine) fn summarize(record: &Record, is_serving: bool) -> Report {
    Report {
        state: if is_serving && record.is_writer { CopyState::Writable } else { CopyState::Preparing },
        copy: Some(CopyId(record.copy)),
        database: record.family.map(|family| format!("{family:016x}")),
        position: Some(record.position()),
        ancestry: if record.family.is_some() { record.ancestry() } else { Ancestry::default() },
        files: Some(FilesReport {
            is_partial: !record.partial.is_empty(),
            is_writer: record.is_writer,
            ..FilesReport::default()
        }),
        ..Report::default()
    }
}

/// Why the first copy from `primary` cannot begin.
fn mismatch(store: &Store, hello: &Hello, primary: &str) -> Option<Diagnosis> {
    let of_root = store.roots.0.iter().find_map(|it| single::mismatch(&it.tree, &store.record, &hello.record, primary));
    if of_root.is_some() || store.record.identities.keys().eq(hello.record.identities.keys()) {
        return of_root.map(Diagnosis::from);
    }
    let apply = Remedy::Advice("Run where the file is right:".into(), Some("hastmonctl apply".into()));
    Some(Diagnosis::new(format!("this node and {primary} have different directory lines"), [apply]))
}

fn progress(done: u64, total: u64, primary: &str) -> String {
    if done >= total {
        format!("comparing the files with those on {primary}")
    } else {
        format!("copying from {primary}: {done} of {total} files ({}%)", done.saturating_mul(100) / total)
    }
}

/// The detail for a standby whose primary has recently suspended a writer. It is no warning, because no operator is
/// needed.
fn last_resort(store: &Store) -> Option<String> {
    let (key, length, at) = store.last_pause.as_ref()?;
    let (path, length) = (store.roots.show(key), length.as_millis());
    (now() < *at + store.roots.max_lag()).then(|| {
        format!(
            "{path} never holds still, so its writer is paused for each copy, last for {length} ms. For SQLite, \
             journal_mode=WAL avoids that"
        )
    })
}

impl Driver {
    /// Describes a request that takes long, and says whether it has lasted for half of `max_lag`.
    fn long_transfer(&self) -> Option<(String, bool)> {
        let transfers = lock(&self.shared.progress);
        let progress = transfers.request.as_ref()?;
        let text = progress.describe(&self.shared.roots.show(&progress.key), now())?;
        Some((text, progress.age(now()) >= self.shared.roots.max_lag() / 2))
    }

    /// Describes a file that changes faster than it can be sent, and takes too long even for a switchover.
    fn too_slow_file(&self) -> Option<String> {
        self.follower()?;
        lock(&self.shared.progress).too_slow_file().map(|(key, file)| file.describe(&self.shared.roots.show(key)))
    }

    /// The warning about a transfer that keeps the standby behind.
    fn transfer_warning(&self, store: &Store) -> Option<String> {
        match (self.too_slow_file(), self.long_transfer()) {
            (Some(text), _) => Some(format!("the standby falls behind, because {text}")),
            (None, Some((text, true))) if store.record.partial.is_empty() => Some(format!(
                "the standby falls behind, because it is still {text}. All other changes wait for that. Exclude large \
                 files that need not move, or raise max_lag"
            )),
            _ => None,
        }
    }

    /// Whether the primary finds no moment until its service stops.
    fn awaits_moment(&self) -> bool {
        let has_repeated_file = lock(&self.shared.progress).has_repeated_file();
        self.follower().is_some_and(|follower| has_repeated_file || follower.awaits_moment())
    }

    fn follower(&self) -> Option<&Follower> {
        self.pull.as_ref()?.follower.as_ref()
    }

    /// The files that this standby cannot get.
    pub(super) fn troubles(&self, store: &Store) -> Vec<(Key, Trouble)> {
        let obstacle = store.obstacle.iter().filter(|_| self.pull.is_some() || store.redo.is_some());
        let mut of_primary = self.follower().map(Follower::troubles).unwrap_or_default();
        // The warning about a busy file promises that a switchover works.
        if self.too_slow_file().is_some() {
            of_primary.retain(|(_, trouble)| !trouble.is_busy());
        }
        obstacle.cloned().chain(of_primary).collect()
    }

    /// The report of the copy, once its trees have been examined.
    pub(super) fn report(&self, order: &Order) -> Report {
        let store = self.shared.store();
        let mut report = summarize(&store.record, order.is_serving);
        if store.record.family.is_none() && store.index.files() > 0 {
            let checksum = self.comparer.last.as_ref().map(|comparison| comparison.checksum);
            let branches = vec![Branch { generation: 0, begin: 0, id: None }];
            report.ancestry = Ancestry { branches, origin: Origin::OutsidePrimary, checksum, ..Ancestry::default() };
            report.position = Some(Position { generation: 0, offset: 1 });
        }
        let is_far_behind = self.follower().is_some() && lock(&self.shared.progress).is_far_behind(now());
        report.files = Some(FilesReport {
            is_far_behind,
            is_partial: !store.record.partial.is_empty() || store.redo.is_some(),
            is_writer: store.record.is_writer,
            awaits_moment: self.awaits_moment(),
            ..self.answers.clone()
        });
        let has_lost_writes = store.record.is_writer && !store.record.damaged.is_empty();
        report.disk = (self.has_failed_disk || has_lost_writes).then_some(DiskFault::Unwritable);
        report.kept = self.inventory.kept.clone();
        let follows = self.pull.as_ref().is_some_and(|pull| pull.follower.is_some() || pull.refused.is_some());
        let fault = self.fault.clone().or_else(|| identity::emptied(&store).filter(|_| !follows && !self.leads_intact));
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        if order.goal == Goal::Stop && !order.is_serving {
            report.state = CopyState::Down;
        } else if let Some(fault) = fault {
            report.refused = Some(Refusal::OnlyCopy(Act::DropDamaged));
            let mut remedies = vec![
                Remedy::advice("Put it back"),
                Remedy::confirm("Or to go on with what is there now", resource, node),
                Remedy::rebuild("Or to use a standby's files", resource, node),
            ];
            if order.is_serving {
                remedies.push(Remedy::Advice(
                    "After that rebuild:".into(),
                    Some(format!("hastmonctl switchover {resource}")),
                ));
            }
            report.detail = Some(Diagnosis::new(format!("{fault}, so it is not copied"), remedies));
            if !order.is_serving {
                report.state = CopyState::Failed;
            }
        } else if !order.is_serving {
            report.refused = self.pull.as_ref().and_then(|pull| pull.refused).filter(|it| it.needs_operator());
            (report.state, report.detail) = self.standby_state(&store, order);
            if let Some(follower) = self.follower().filter(|_| report.state == CopyState::Preparing) {
                let (installed, total) = (store.index.files(), follower.hello().files);
                report.progress = lock(&self.shared.progress).first_copy(installed, total, now());
            }
        }
        self.add_warnings(&store, order, &mut report);
        report
    }

    /// The state of a node on which the service does not run, with the text that explains it.
    fn standby_state(&self, store: &Store, order: &Order) -> (CopyState, Option<Diagnosis>) {
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        if !self.has_passed {
            return (CopyState::Preparing, Some("reading the directories".into()));
        }
        let differences = self.comparer.last.as_ref().and_then(|comparison| comparison.describe(node));
        let Some(pull) = &self.pull else {
            return (
                CopyState::Standby,
                differences.filter(|_| !order.evidence.files.rivals.is_empty()).map(Diagnosis::from),
            );
        };
        let primary = &pull.peer.node;
        match (pull.refused, &pull.follower) {
            (Some(Refusal::Unrelated), _) if !pull.added.is_empty() => {
                (CopyState::Diverged, Some(self.added_tree_differs(store, pull, &differences.unwrap_or_default())))
            }
            (Some(Refusal::Unrelated), _) => {
                let differences = differences.map(|text| format!("; {text}")).unwrap_or_default();
                let text = format!("it has other files than the primary{differences}");
                (
                    CopyState::Diverged,
                    Some(Diagnosis::new(text, [Remedy::rebuild("To set them aside", resource, node)])),
                )
            }
            (Some(refusal), _) => (CopyState::Diverged, Some(refusal.explain(resource, node))),
            (None, Some(_)) if store.record.partial.is_empty() && identity::emptied(store).is_none() => {
                match self.long_transfer() {
                    Some((text, false)) => (CopyState::Streaming, Some(text.into())),
                    // An overdue transfer has a warning.
                    _ => {
                        (CopyState::Streaming, last_resort(store).or_else(|| store.method.clone()).map(Diagnosis::from))
                    }
                }
            }
            (None, Some(_)) if self.awaits_moment() => (
                CopyState::Streaming,
                Some(format!("waiting for a moment at which the files on {primary} hold still").into()),
            ),
            (None, Some(follower)) => {
                let transfer = self.long_transfer().map(|(text, _)| format!("; {text}")).unwrap_or_default();
                let done = lock(&self.shared.progress).files(store.index.files());
                let copying = || (progress(done, follower.hello().files, primary) + &transfer).into();
                (CopyState::Preparing, Some(mismatch(store, follower.hello(), primary).unwrap_or_else(copying)))
            }
            (None, None) => (
                CopyState::Standby,
                pull.failure.as_ref().map(|why| format!("cannot copy from {primary}: {why}").into()),
            ),
        }
    }

    fn added_tree_differs(&self, store: &Store, pull: &Pull, differences: &str) -> Diagnosis {
        let (resource, node, primary) = (&self.shared.setup.resource, &self.shared.setup.node, &pull.peer.node);
        let paths = pull.added.iter().map(|tree| store.roots.show(tree)).collect::<Vec<_>>().join(" and ");
        let copy = Remedy::advice(public!("Copy them to {primary} with their times"));
        Diagnosis::new(
            format!("{paths} was added, and has other files than on the primary, so nothing is copied; {differences}"),
            [copy, Remedy::rebuild("Or to set them aside", resource, node)],
        )
    }

    fn set_aside_warning(&self, store: &Store) -> Option<Finding> {
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        let place = match self.inventory.incidents.as_slice() {
            [] => return None,
            [only] => only.display().to_string(),
            [.., last] => format!("{} folders, as in {}", self.inventory.incidents.len(), last.parent()?.display()),
        };
        let Amount { files, bytes, .. } = self.inventory.set_aside;
        let (noun, size) = (if files == 1 { "file" } else { "files" }, human_bytes(bytes));
        let recover = |purpose| Some(Remedy::on(purpose, node, format!("hastmonctl replica recover {resource}")));
        let (recover, discard) = match store.record.is_recovered {
            true => (None, "They could not be brought back. Copy what you need, then delete them. For that"),
            false if store.has_only_conflicts => {
                (recover("The primary has other versions. To see if you can go back"), "Or to delete them")
            }
            false => (recover("To bring them back, which may damage a store"), "Or to delete them"),
        };
        let text =
            format!("files were set aside ({files} {noun}, {size}), and may be the only copies. They are in {place}");
        let warning = Finding::of_copy(Topic::SetAside, "files that the primary lacks were set aside").because(text);
        Some(warning.with(recover).with([Remedy::on(discard, node, format!("hastmonctl replica discard {resource}"))]))
    }

    /// Adds the problems that need an operator, but do not stop the copy.
    fn add_warnings(&self, store: &Store, order: &Order, report: &mut Report) {
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        let own_troubles = self.troubles(store);
        let troubles =
            own_troubles.iter().map(|(key, trouble)| (key, trouble.explain(&store.roots.show(key)))).take(MAX_NAMED);
        let mut warn = |warning: Finding| {
            if report.warnings.iter().all(|known| known.detail != warning.detail) {
                report.warn([warning]);
            }
        };
        let of_files =
            |summary, subject: &str, text: String| Finding::of_copy(Topic::Files, summary).about(subject).because(text);
        for (key, text) in store.problems.iter().map(|(key, text)| (key, text.clone())).take(MAX_NAMED).chain(troubles)
        {
            warn(of_files("some files are not copied properly", &store.roots.show(key), text));
        }
        for (key, text) in store.stranded.iter().take(MAX_NAMED) {
            warn(of_files("a link leads to files that stay", &store.roots.show(key), text.clone()));
        }
        for root in store.roots.0.iter().filter(|_| order.is_serving && self.has_passed) {
            let lacks_file = root.is_single() && store.index.count(&root.key).present == 0;
            if lacks_file || store.record.identities.get(&root.key).is_some_and(|known| known.directory.is_none()) {
                let path = store.roots.show(&root.key);
                let text = format!("{path} does not exist on {node}, so its line copies nothing");
                warn(
                    of_files("a directory line names nothing", &path, text)
                        .advise("Correct the line, or create it", None),
                );
            }
        }
        if let Some(text) = self.transfer_warning(store) {
            warn(of_files("the files fall behind", FilesReport::TRANSFER, text));
        }
        let open_files = self.shared.scanner().open_files.warnings(store);
        for (subject, text) in open_files {
            warn(of_files("an open file is not copied properly", &subject, text));
        }
        if self.shared.scanner().is_blind() {
            let text = "changes are noticed late, and a failover can mix files from different times".to_owned();
            let advice = "Raise the sysctls fs.inotify.max_user_watches and max_user_instances";
            warn(of_files("changes of files are noticed late", "inotify", text).advise(advice, None));
        }
        if let Some(owner) = &store.record.unknown_owner {
            let text = format!("the {owner} does not exist on {node}, so its files there have the wrong owner");
            let advice = public!("Create it on {node}, or add owners=numbers");
            warn(of_files("some files have the wrong owner", "owners", text).advise(advice, None));
        }
        if let Some((why, _)) = &store.unsaved {
            let text = format!("cannot write to {}: {why}", self.shared.setup.state_dir.display());
            warn(of_files("hastmon cannot save its index of the files", "index", text));
        }
        for (subject, text) in self.shared.scanner().open_files.server_warnings.iter().take(MAX_NAMED).cloned() {
            let warning = Finding::of_copy(Topic::Setting, "a database in the directories has an unsafe setting");
            report.warn([warning.about(subject).because(text)]);
        }
        report.warn(self.set_aside_warning(store));
        if let Some(path) = self.inventory.databases.last() {
            let text = format!(
                "a database was set aside, and may have commits that the primary lacks. It is in {}",
                path.display()
            );
            let discard = format!("hastmonctl replica discard {resource}");
            let warning = Finding::of_copy(Topic::SetAside, "a database was set aside").about("database").because(text);
            report.warn([warning.with([Remedy::on("To see how to query it, and to delete it", node, discard)])]);
        }
    }
}
