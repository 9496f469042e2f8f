//! The helper that keeps the images of one resource on one data node. It looks at the parts after each change and
//! regularly. A look reports the versions first, because the cluster's record must not wait for a large image.
//!
//! - `order`: an operator's order to upgrade; `names`: the images and their names in the engines; `standby`: the rehearsal

mod names;
mod order;
mod standby;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, SystemTime};

use hastmon_config::part_output::{MAX_IMAGES, MISSING_IMAGE, fault_line};
use hastmon_part::sequence::Named;
use hastmon_part::store::channel::Channel;
use hastmon_replica::cause::CauseName;
use hastmon_replica::{Finding, public};
use hastmon_sys::files::{self, Replace};
use hastmon_sys::program::now;

use self::order::Order;
use self::standby::Rehearsal;
use super::catalog::Catalog;
use super::decide::{Choice, Entry, Manifest, Memory, Seen, Upgrade};
use super::goal::{Goal, Report};
use super::image::Image;
use super::kept::Kept;
use super::peers::{self, Needs, Peers, Received};
use super::plan::Plan;
use super::store::Store;
use super::survey::{Source, Survey, Workload};
use super::transfer::Offer;
use crate::containers_of;

/// The time between two looks. A pull or a prune causes no event.
const LOOK_INTERVAL: Duration = Duration::from_secs(20);
/// The time until the next look after a fault, and after a change that may not be complete.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);
/// A new primary looks only after its start, or after this time, because the start needs the engine more.
const START_TIME: Duration = Duration::from_secs(10);
/// The time between two looks at the files that show a change.
const SIGN_INTERVAL: Duration = Duration::from_millis(500);
/// The file with the [`Memory`].
const STATE_FILE: &str = "state.json";

/// Wakes the helper.
pub enum Event {
    /// The daemon has sent a goal.
    Goal(Box<Goal>),
    /// Another node has sent images.
    Received(Box<Received>),
    /// A transfer to another node has ended.
    Sent,
}

/// One service in one look.
struct Service {
    /// The position of its part.
    part: usize,
    workload: Workload,
    seen: Seen,
    choice: Choice,
}

struct Keeper<'a> {
    goal: Goal,
    kept: Kept,
    memory: Memory,
    catalog: Catalog,
    needs: Needs,
    /// The versions whose archive is newer than the engine's image.
    to_load: BTreeSet<String>,
    peers: Peers,
    order: Option<Order>,
    rehearsal: Rehearsal,
    /// Why the last look could not keep the images.
    failures: Vec<String>,
    /// The services whose images' names refer to other versions on this standby.
    other_versions: Vec<String>,
    report: Report,
    send: &'a mut dyn FnMut(&Report),
    /// The files that show a change, each with its time.
    signs: Vec<(PathBuf, Option<SystemTime>)>,
}

/// Runs until the resource is removed. `parts` builds the parts of a goal, and `send` passes a report to the daemon. The
/// first event must be a goal.
///
/// # Errors
/// If no thread can be started.
pub fn run(
    channel: &Channel,
    (to_self, events): (Sender<Event>, Receiver<Event>),
    parts: &dyn Fn(&Goal) -> Vec<Named>,
    send: &mut dyn FnMut(&Report),
) -> io::Result<()> {
    let Ok(Event::Goal(goal)) = events.recv() else { return Ok(()) };
    let mut keeper = Keeper::new(*goal, send);
    let receiver = mpsc::Sender::clone(&to_self);
    let deliver = move |received| _ = receiver.send(Event::Received(Box::new(received)));
    peers::listen(channel, keeper.kept.store.clone(), Needs::clone(&keeper.needs), deliver)?;
    let wake = move || _ = to_self.send(Event::Sent);
    let (mut due, mut is_changed, mut waiting) = (now(), true, Vec::new());
    let mut quiet_until = Duration::ZERO;
    while !keeper.goal.is_removed {
        if now() < quiet_until && keeper.goal.is_primary && !keeper.goal.is_up && !keeper.has_open_request() {
            due = Duration::ZERO;
        } else if is_changed || now() >= due {
            let is_settled = keeper.look(&parts(&keeper.goal)) && !is_changed;
            due = now() + if is_settled { LOOK_INTERVAL } else { RECHECK_INTERVAL };
            waiting.clear();
        }
        keeper.peers.supply(&keeper.goal.peers, channel, &keeper.kept.store, &wake);
        is_changed = keeper.answer();
        keeper.publish();
        let first = match events.recv_timeout(if is_changed { Duration::ZERO } else { SIGN_INTERVAL }) {
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        for event in first.into_iter().chain(events.try_iter()) {
            match event {
                Event::Goal(goal) => {
                    if goal.is_primary && !keeper.goal.is_primary {
                        quiet_until = now() + START_TIME;
                    }
                    (keeper.goal, is_changed) = (*goal, true);
                }
                Event::Received(received) if keeper.accept(&received) => {
                    is_changed = true;
                    waiting.push(received);
                }
                Event::Received(_) | Event::Sent => {}
            }
        }
        is_changed |= keeper.signs.iter().any(|(path, time)| changed_at(path) != *time);
    }
    keeper.forget();
    Ok(())
}

fn changed_at(path: &std::path::Path) -> Option<SystemTime> {
    path.symlink_metadata().and_then(|file| file.modified()).ok()
}

impl<'a> Keeper<'a> {
    fn new(goal: Goal, send: &'a mut dyn FnMut(&Report)) -> Self {
        let kept = Kept::new(&goal.resource, Store(goal.directory.clone()));
        // Saving and receiving report a directory that cannot be written.
        let _ = kept.store.create();
        let stored = files::read(&goal.directory.join(STATE_FILE)).ok();
        Self {
            memory: stored.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default(),
            goal,
            kept,
            catalog: Catalog::default(),
            needs: Needs::default(),
            to_load: BTreeSet::new(),
            peers: Peers::default(),
            order: None,
            rehearsal: Rehearsal::default(),
            failures: Vec::new(),
            other_versions: Vec::new(),
            report: Report::default(),
            send,
            signs: Vec::new(),
        }
    }

    fn publish(&mut self) {
        let Goal { resource, node, .. } = &self.goal;
        let warning = |summary| Finding::new(CauseName::StackCannotStart, false, summary);
        let not_kept = |why: String| warning(public!("{node} cannot keep or copy the container images")).because(why);
        self.report.findings = self.failures.iter().cloned().chain(self.peers.failure()).map(not_kept).collect();
        if !self.other_versions.is_empty() {
            self.report.findings.push(
                warning(public!("{node} has another version of the image of {}", self.other_versions.join(", ")))
                    .because("a failover does not start that version")
                    .advise("To upgrade to it:", Some(format!("hastmonctl switchover {resource} {node}"))),
            );
        }
        (self.send)(&self.report);
    }

    /// Returns whether the offer has news.
    fn accept(&mut self, Received { peer, offer, changed, .. }: &Received) -> bool {
        self.to_load.extend(changed.iter().cloned());
        // A former primary may not know yet that another node has started.
        let is_current = |manifest: &&Manifest| {
            manifest.node == *peer
                && !self.goal.is_primary
                && (*peer == self.goal.last_node || manifest.generation > self.goal.generation)
        };
        let Some(manifest) = offer.manifest.as_ref().filter(is_current) else { return !changed.is_empty() };
        std::mem::replace(&mut self.memory.manifest, manifest.clone()) != *manifest || !changed.is_empty()
    }

    /// Returns whether all is well.
    fn look(&mut self, parts: &[Named]) -> bool {
        let recorded = self.memory.recorded(&self.goal);
        let signs = parts.iter().filter_map(|named| containers_of(&*named.part)).flat_map(|part| part.signs());
        self.signs = signs.map(|path| (path.clone(), changed_at(&path))).collect();
        self.catalog.expire();
        let (mut services, surveys, fault) = self.survey(parts, &recorded);
        self.apply_order(&mut services, fault.as_ref());
        let is_complete = fault.is_none();
        if self.goal.has_last_started() && (is_complete || self.goal.is_primary) {
            self.update_manifest(&services, &surveys, is_complete);
        }
        self.note_outdated(&surveys);
        let plan = self.plan(&services, &recorded);
        let fault = plan.write(&self.goal.resource).err().or(fault);
        let lacks = |it: &&Service| {
            it.choice == Choice::Missing && recorded.is_empty() && matches!(it.workload.source, Source::Stack(_))
        };
        let lack = services.iter().find(lacks).and_then(|it| {
            Some(fault_line(&parts.get(it.part)?.name, &format!("this host lacks the image of {}", it.seen.service)))
        });
        if fault.is_none() || self.goal.is_primary {
            self.report.images = Some(self.versions(&services, &recorded, is_complete));
        }
        let fault = fault.or(lack);
        let is_possible = fault.is_none() && services.iter().all(|it| it.choice != Choice::Missing);
        self.rehearsal.prepare(&self.goal, &surveys, &plan, is_possible);
        self.report_standby(fault.clone());
        self.publish();

        self.failures = Vec::from_iter(self.keep(&services).err());
        self.offer(&services);
        if is_possible {
            self.rehearsal.run(&self.goal, parts, &plan);
        }
        if is_complete && !self.goal.is_paused {
            let moved = self.move_names(&mut services);
            self.failures.extend(moved.err());
            self.remove_unneeded(&services, &recorded);
        }
        self.notice_other_versions(&services);
        self.report_standby(fault);
        let text = serde_json::to_string(&self.memory).unwrap_or_default();
        let saved = files::update_file(&self.goal.directory.join(STATE_FILE), &text, Replace::DURABLE);
        self.failures.extend(saved.err().map(|error| format!("{}: {error}", self.goal.directory.display())));
        is_possible && self.report.fault.is_none() && !self.report.awaits_rehearsal
    }

    /// The status reports the faults of a primary.
    fn report_standby(&mut self, fault: Option<String>) {
        self.report.fault = if self.goal.is_primary { None } else { fault.or_else(|| self.rehearsal.fault()) };
        self.report.awaits_rehearsal = self.rehearsal.is_awaited();
    }

    /// The services and the surveys of the parts that have answered, and the fault of another one.
    fn survey(
        &mut self,
        parts: &[Named],
        recorded: &BTreeMap<String, String>,
    ) -> (Vec<Service>, Vec<Survey>, Option<String>) {
        let (mut services, mut surveys, mut fault) = (Vec::new(), Vec::new(), None);
        for (part, named) in parts.iter().enumerate() {
            let Some(containers) = containers_of(&*named.part) else { continue };
            let found = containers.survey().and_then(|survey| {
                if services.len() + survey.workloads.len() > MAX_IMAGES {
                    return Err(format!(
                        "a resource can have {MAX_IMAGES} services: give this part to another resource"
                    ));
                }
                // A stack may run before it is added to a resource.
                let is_new = !recorded.keys().any(|service| service.starts_with(&survey.prefix));
                let counts = self.memory.counts(&self.goal, &survey, is_new);
                Ok((self.catalog.see(&survey, counts, (&self.kept, &self.memory), recorded)?, survey))
            });
            match found {
                Ok((seen, survey)) => {
                    let service = |(seen, workload): (Seen, &Workload)| Service {
                        part,
                        workload: workload.clone(),
                        choice: seen.choice(),
                        seen,
                    };
                    services.extend(seen.into_iter().zip(&survey.workloads).map(service));
                    surveys.push(survey);
                }
                // A node must take over even if an optional part cannot run there.
                Err(_) if named.is_optional && !self.goal.is_primary => {}
                Err(why) => fault = fault.or(Some(fault_line(&named.name, &why))),
            }
        }
        (services, surveys, fault)
    }

    fn update_manifest(&mut self, services: &[Service], surveys: &[Survey], is_complete: bool) {
        let manifest = &mut self.memory.manifest;
        let old = if is_complete { std::mem::take(&mut manifest.entries) } else { manifest.entries.clone() };
        for Service { workload, seen, choice, .. } in services {
            let Some(version) = choice.version().cloned() else { continue };
            let before = old.get(&seen.service).filter(|entry| entry.version == version).cloned().unwrap_or_default();
            let runs_it = seen.running.as_ref().is_some_and(|image| image.version == version);
            let (id, name) = if runs_it { workload.container.clone().unzip() } else { (None, None) };
            let is_named = seen.named.as_ref().is_some_and(|image| image.version == version);
            let name = name.filter(|name| !Kept::is_own_name(name));
            let name = name.or(before.name).or(if is_named { seen.name.clone() } else { None });
            let is_run = |named: &Image| services.iter().any(|it| it.choice.version() == Some(&named.version));
            let is_outrun = !is_named && seen.named.as_ref().is_some_and(is_run);
            manifest.entries.insert(seen.service.clone(), Entry { version, name, id: id.or(before.id), is_outrun });
        }
        // A stopped stack, and a container that is being replaced, keep what they had.
        for survey in surveys {
            manifest.surroundings.host_names.extend(survey.surroundings.host_names.clone());
            manifest.surroundings.networks.extend(survey.surroundings.networks.clone());
            manifest.surroundings.own_networks.extend(survey.surroundings.own_networks.clone());
        }
        let entries = &manifest.entries;
        let is_known = |key: &String| key.rsplit_once('#').is_some_and(|(service, _)| entries.contains_key(service));
        manifest.surroundings.host_names.retain(|key, _| is_known(key));
        let runs_all = services
            .iter()
            .all(|it| it.seen.running.as_ref().is_none_or(|image| Some(&image.version) == it.choice.version()));
        let is_recorded =
            entries.iter().all(|(service, entry)| self.goal.recorded.get(service) == Some(&entry.version));
        manifest.is_up =
            self.goal.is_up && is_complete && runs_all && is_recorded && surveys.iter().all(|it| !it.is_starting);
        (manifest.node, manifest.generation) = (self.goal.node.clone(), self.goal.generation);
    }

    fn note_outdated(&mut self, surveys: &[Survey]) {
        let outdated = &mut self.memory.outdated;
        if self.goal.is_standby() {
            *outdated = surveys.iter().flat_map(|survey| survey.containers.clone()).collect();
        } else if self.goal.is_primary && self.memory.manifest.is_up {
            outdated.clear();
        }
    }

    /// The record also covers a part that shows nothing now, such as a stack on a disk that only the primary mounts.
    fn plan(&self, services: &[Service], recorded: &BTreeMap<String, String>) -> Plan {
        let Manifest { entries, surroundings, .. } = &self.memory.manifest;
        let mut plan = Plan {
            kept: self.kept.clone(),
            versions: recorded.clone(),
            surroundings: surroundings.clone(),
            ..Plan::default()
        };
        plan.ids.extend(entries.values().filter_map(|entry| Some((entry.id.clone()?, entry.version.clone()))));
        for Service { workload, seen, choice, .. } in services {
            match choice.version() {
                Some(version) => plan.versions.insert(seen.service.clone(), version.clone()),
                None => plan.versions.remove(&seen.service),
            };
            if *choice == Choice::Skipped {
                plan.skipped.insert(seen.service.clone());
            }
            if let (Source::Unit(_), Some(name)) = (&workload.source, &seen.name) {
                plan.names.insert(seen.service.clone(), name.clone());
            }
        }
        plan
    }

    fn offer(&mut self, services: &[Service]) {
        let manifest = self.goal.has_last_started().then(|| self.memory.manifest.clone());
        let mut versions: Vec<&String> = self.ordered().map(|image| &image.version).collect();
        if manifest.is_some() {
            versions.extend(services.iter().filter_map(|it| it.choice.version()).chain(self.goal.recorded.values()));
        }
        let archives =
            versions.iter().filter_map(|version| Some(((*version).clone(), self.kept.store.archive(version)?)));
        let offer = Offer { architecture: std::env::consts::ARCH.to_owned(), manifest, archives: archives.collect() };
        self.peers.set_offer((!versions.is_empty()).then_some(offer));
    }

    fn notice_other_versions(&mut self, services: &[Service]) {
        let is_other =
            |it: &&Service| it.seen.has_recorded && matches!(it.seen.upgrade(&self.memory, false), Upgrade::To(_));
        let others = services.iter().filter(is_other).map(|it| it.seen.service.clone());
        self.other_versions = if self.goal.is_standby() { others.collect() } else { Vec::new() };
    }

    /// The versions for the cluster. The record stands in for the services of a part that has not answered.
    fn versions(&self, services: &[Service], recorded: &BTreeMap<String, String>, is_complete: bool) -> Vec<String> {
        let mut all = if is_complete { BTreeMap::new() } else { recorded.clone() };
        // The last primary needs no order to start its own containers again.
        let may_differ = self.goal.has_last_started() && !self.goal.is_primary;
        for Service { seen, choice, .. } in services.iter().filter(|it| it.choice != Choice::Skipped) {
            let version = match &seen.recorded {
                Some(recorded) if may_differ && seen.running.is_some() => Some(recorded),
                _ => choice.version(),
            };
            all.insert(seen.service.clone(), version.map_or(MISSING_IMAGE, String::as_str).to_owned());
        }
        all.iter().map(|(service, version)| format!("{service}={version}")).collect()
    }
}
