//! Describes a copy for the daemon and the operator.

use std::time::Duration;

use hastmon_replica::{
    Act, Ancestry, Branch, CopyId, CopyState, DiskFault, FilesReport, Goal, Origin, Position, Refusal, Report, Warning,
    WarningKind,
};

use super::{Driver, Order, identity};
use crate::directory::engine::backlog::PATIENCE;
use crate::directory::engine::decide::Record;
use crate::directory::engine::follow::Follower;
use crate::directory::engine::side::Shelf;
use crate::directory::engine::store::Store;
use crate::program::now;

/// The number of files that a report names, because each heartbeat carries it.
const MAX_NAMED: usize = 4;
/// The primary stops warning of a file that no standby has asked for in this time.
const SKIP_MEMORY: Duration = Duration::from_secs(60);

/// The report that the record alone gives, before the trees have been examined.
pub(in crate::directory::engine) fn summarize(record: &Record, is_serving: bool) -> Report {
    Report {
        state: if is_serving && record.is_writer { CopyState::Writable } else { CopyState::Preparing },
        copy: Some(CopyId(record.copy)),
        database: record.family.map(|family| format!("{family:016x}")),
        position: Some(record.position()),
        ancestry: if record.family.is_some() { record.ancestry() } else { Ancestry::default() },
        files: Some(FilesReport { is_partial: !record.partial.is_empty(), ..FilesReport::default() }),
        ..Report::default()
    }
}

fn progress(store: &Store, follower: &Follower, primary: &str) -> String {
    let (hello, left) = (follower.hello(), follower.backlog.wanted());
    if !store.record.identities.keys().eq(hello.record.identities.keys()) {
        return format!("this node and {primary} have different directory lines. Run: hastmonctl apply");
    }
    if follower.backlog.is_listing() && store.index.files() >= hello.files {
        return format!("comparing the files with those on {primary}");
    }
    let total = hello.files.max(1);
    let done =
        if follower.backlog.is_listing() { store.index.files().min(total) } else { total.saturating_sub(left as u64) };
    format!("copying from {primary}: {done} of {total} files ({}%)", done.saturating_mul(100) / total)
}

impl Driver {
    pub(super) fn report(&self, order: &Order) -> Report {
        let store = self.shared.store();
        let mut report = summarize(&store.record, order.is_serving);
        if store.record.family.is_none() && store.index.files() > 0 {
            let checksum = self.comparer.last.as_ref().map(|comparison| comparison.checksum);
            let branches = vec![Branch { generation: 0, begin: 0, id: None }];
            report.ancestry = Ancestry { branches, origin: Origin::OutsidePrimary, checksum, ..Ancestry::default() };
            report.position = Some(Position { generation: 0, offset: 1 });
        }
        report.files = Some(FilesReport {
            is_partial: !store.record.partial.is_empty(),
            is_writer: store.record.is_writer,
            ..self.answers.clone()
        });
        report.disk = self.has_failed_disk.then_some(DiskFault::Unwritable);
        report.kept = self.inventory.kept.iter().map(|(_, kept)| kept.clone()).collect();
        let follows = self.pull.as_ref().is_some_and(|pull| pull.follower.is_some() || pull.refused.is_some());
        let fault = self.fault.clone().or_else(|| identity::emptied(&store).filter(|_| !follows && !self.leads_intact));
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        if order.goal == Goal::Stop && !order.is_serving {
            report.state = CopyState::Down;
        } else if let Some(fault) = fault {
            report.refused = Some(Refusal::OnlyCopy(Act::DropDamaged));
            report.detail = Some(format!(
                "{fault}, so that directory is not copied. Whatever was written there since stays on {node}, also in a \
                 move. Put the files back. To go on with what is there now, run on {node}: hastmonctl replica confirm {resource}"
            ));
            if !order.is_serving {
                report.state = CopyState::Failed;
            }
        } else if !order.is_serving {
            report.refused = self.pull.as_ref().and_then(|pull| pull.refused).filter(|it| it.needs_operator());
            (report.state, report.detail) = self.standby_state(&store, order);
        }
        self.add_warnings(&store, &mut report);
        report
    }

    fn standby_state(&self, store: &Store, order: &Order) -> (CopyState, Option<String>) {
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        if !self.has_passed {
            return (CopyState::Preparing, Some("reading the directories".to_owned()));
        }
        let differences = self.comparer.last.as_ref().and_then(|comparison| comparison.describe(node));
        let Some(pull) = &self.pull else {
            return (CopyState::Standby, differences.filter(|_| !order.evidence.files.rivals.is_empty()));
        };
        let primary = &pull.peer.node;
        match (pull.refused, &pull.follower) {
            (Some(Refusal::Unrelated), _) => {
                let differences = differences.map(|text| format!("; {text}")).unwrap_or_default();
                let text = format!(
                    "it has other files than the primary{differences}. To set them aside, run on {node}: hastmonctl \
                     replica rebuild {resource}"
                );
                (CopyState::Diverged, Some(text))
            }
            (Some(refusal), _) => (CopyState::Diverged, Some(refusal.explain(resource, node))),
            (None, Some(_)) if store.record.partial.is_empty() && identity::emptied(store).is_none() => {
                (CopyState::Streaming, None)
            }
            (None, Some(follower)) => (CopyState::Preparing, Some(progress(store, follower, primary))),
            (None, None) => {
                (CopyState::Standby, pull.failure.as_ref().map(|why| format!("cannot copy from {primary}: {why}")))
            }
        }
    }

    fn add_warnings(&self, store: &Store, report: &mut Report) {
        let (resource, node) = (&self.shared.setup.resource, &self.shared.setup.node);
        let follower = self.pull.as_ref().and_then(|pull| pull.follower.as_ref());
        let lasting = store.skipped.iter().filter(|(key, it)| {
            store.is_recording
                && it.last >= it.first + PATIENCE
                && now() < it.last + SKIP_MEMORY
                && store.index.get(key).is_some()
        });
        let troubles = lasting
            .map(|(key, it)| (key, &it.trouble))
            .chain(follower.iter().flat_map(|it| it.backlog.troubles(now())));
        let troubles = troubles.map(|(key, trouble)| (key, trouble.explain(&store.roots.show(key)))).take(MAX_NAMED);
        let mut warn = |subject: String, text: String| {
            if report.warnings.iter().all(|warning| warning.text != text) {
                report.add_warning(Warning { kind: WarningKind::Files, subject, text });
            }
        };
        for (key, text) in store.problems.iter().map(|(key, text)| (key, text.clone())).take(MAX_NAMED).chain(troubles)
        {
            warn(store.roots.show(key), text);
        }
        if self.scanner.is_blind() {
            let text = "changes are noticed late: raise the sysctls fs.inotify.max_user_watches and max_user_instances";
            warn("inotify".to_owned(), text.to_owned());
        }
        if let Some(stranger) = follower.and_then(Follower::stranger) {
            let remedy =
                format!("Add owners=numbers, or create it and run on {node}: hastmonctl replica rebuild {resource}");
            warn(
                "owners".to_owned(),
                format!("the {stranger} does not exist on {node}, so its files keep their number. {remedy}"),
            );
        }
        if let Some((why, _)) = &store.unsaved {
            warn("index".to_owned(), format!("cannot write to {}: {why}", self.shared.setup.state_dir.display()));
        }
        if let Some((_, kept)) = self.inventory.kept.iter().find(|(shelf, _)| *shelf == Shelf::SetAside) {
            let text = format!(
                "files that the primary lacks were set aside in {}. Delete them, or run on {node}: hastmonctl replica \
                 recover {resource}",
                kept.path
            );
            report.warn(WarningKind::SetAside, Some(text));
        }
    }
}
