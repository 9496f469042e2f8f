//! Compares the hosts of each resource whose primary this node is, one resource at a time, and gives the differences that
//! affect the service to the core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::node::{Daemon, Input};
use hastmon_core::report::serving::is_primary;
use hastmon_core::types::Role;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use hastmon_host::script::printable;
use hastmon_left_behind::{Entry, Order, Scope, Signs, is_compared};
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Source};
use hastmon_replica::message::Message;
use tokio::sync::mpsc;

use super::{Search, new_order};
use crate::daemon::LoopEvent;
use crate::daemon::checks::schedule::{Pace, Schedule};

const PACE: Pace = Pace {
    // The service opens its files and sockets meanwhile.
    settle: Duration::from_secs(15),
    first_pause: Duration::from_secs(30),
    needs_confirmation: true,
    interval: Duration::from_secs(3600),
    // A repair on a standby leaves no sign.
    open_interval: Duration::from_secs(600),
    average_pause: Duration::from_secs(300),
};
/// Leaves room on a screen for other problems. `check` lists more.
const MAX_FINDINGS: usize = 5;
/// With more resources, their accounts and jobs are not compared, nor the owners in the usual places.
const MAX_WHOLE_COMPARISONS: usize = 20;

/// The state that the main loop shares with the task.
#[derive(Default)]
pub(in crate::daemon) struct Comparisons {
    schedules: RefCell<BTreeMap<String, Schedule>>,
    /// The signs of each resource. The task takes them while it runs.
    signs: Cell<BTreeMap<String, Signs>>,
    is_busy: Cell<bool>,
}

impl Comparisons {
    /// Compares one resource or all of them again soon, because an operator may have repaired something.
    pub(in crate::daemon) fn request(&self, resource: Option<&str>) {
        for (name, schedule) in self.schedules.borrow_mut().iter_mut() {
            if resource.is_none_or(|resource| resource == name) {
                schedule.on_request(clock::now());
            }
        }
    }

    /// Call this every few seconds.
    pub(in crate::daemon) fn tick(
        self: &Rc<Self>,
        daemon: &Daemon,
        (starter, resolver): (&Rc<Starter>, &Resolver),
        to_loop: &mpsc::Sender<LoopEvent>,
    ) {
        if self.is_busy.get() {
            return;
        }
        let (now, mut schedules) = (clock::now(), self.schedules.borrow_mut());
        let (mut old, mut running) = (std::mem::take(&mut *schedules), Vec::new());
        for of in daemon.resources().iter().filter(|of| of.role() == Role::Primary && is_compared(of.settings())) {
            let (name, runs) = (&of.settings().name, is_primary(now, of));
            if let Some(schedule) = old.remove(name).or_else(|| runs.then(|| Schedule::new(now, PACE))) {
                running.extend(runs.then(|| (schedule.due(), of.settings())));
                schedules.insert(name.clone(), schedule);
            }
        }
        let ended = old.into_keys().map(|resource| Input::Checked(Source::Hosts(resource), Vec::new()));
        let mut inputs: Vec<Input> = ended.collect();
        if schedules.is_empty() && inputs.is_empty() {
            return;
        }
        let next = running.into_iter().filter(|(due, _)| *due <= Some(now)).min_by_key(|(due, _)| *due);
        let search = next.map(|(_, resource)| Search::new(daemon, resource, Rc::clone(starter), resolver.clone()));
        self.is_busy.set(true);
        let (this, to_loop) = (Rc::clone(self), to_loop.clone());
        spawn_local(async move {
            this.examine_signs().await;
            if let Some(search) = search {
                inputs.extend(this.compare(&search).await);
            }
            for input in inputs {
                let _ = to_loop.send(LoopEvent::Input(input)).await;
            }
            this.is_busy.set(false);
        });
    }

    async fn examine_signs(&self) {
        let mut all = self.signs.take();
        all.retain(|name, _| self.schedules.borrow().contains_key(name));
        let examine = move || {
            let changed = all.iter_mut().filter_map(|(name, signs)| signs.have_changed().then(|| name.clone()));
            (changed.collect::<Vec<_>>(), all)
        };
        // If no thread can be started, the signs return with the next comparison.
        let Ok((changed, all)) = thread::run("signs", examine).await else { return };
        self.signs.set(all);
        for name in changed {
            self.schedules.borrow_mut().entry(name).and_modify(|schedule| schedule.on_change(clock::now()));
        }
    }

    async fn compare(&self, search: &Search) -> Option<Input> {
        let name = &search.resource.name;
        self.schedules.borrow_mut().get_mut(name)?.on_begin();
        let (found, is_complete) = self.differences(search).await.unwrap_or_else(|error| {
            let subject = format!("the files of {} were not examined", search.node);
            (vec![Entry::of_store(subject.clone(), format!("{subject}: {error}"))], false)
        });
        let mut schedules = self.schedules.borrow_mut();
        let schedule = schedules.get_mut(name)?;
        let found = found.iter().filter(|entry| entry.is_used).map(finding).collect();
        for new in schedule.on_checked(clock::now(), Duration::ZERO, found, is_complete) {
            log::warn!(target: name, "{}", new.detail);
        }
        let mut findings = schedule.reported().to_vec();
        if let more @ 1.. = findings.len().saturating_sub(MAX_FINDINGS) {
            findings.truncate(MAX_FINDINGS);
            let summary = Message::public(format!("{more} more would stay behind in a move"));
            findings.push(Finding::new(CauseName::LeftBehind, false, summary));
        }
        Some(Input::Checked(Source::Hosts(name.clone()), findings))
    }

    /// The entries of one comparison, and whether it has reached all standbys.
    async fn differences(&self, search: &Search) -> io::Result<(Vec<Entry>, bool)> {
        let scope = match search.resource.key {
            // An inventory must not travel in clear text.
            None => Scope::Stores,
            Some(_) if self.schedules.borrow().len() > MAX_WHOLE_COMPARISONS => Scope::Service,
            Some(_) => Scope::Host,
        };
        let (survey, signs) = search.compare_with_standbys(&Order { is_only_used: true, ..new_order(scope)? }).await?;
        let mut all = self.signs.take();
        all.insert(search.resource.name.clone(), signs);
        self.signs.set(all);
        let comparison = survey.comparison;
        let stores = survey.data.into_iter().map(|(subject, text)| Entry::of_store(subject, text));
        Ok((stores.chain(comparison.entries).collect(), comparison.gaps.is_empty()))
    }
}

fn finding(entry: &Entry) -> Finding {
    let subject = printable::line(&entry.subject);
    // The text may name accounts, and the files of users.
    let detail = Message::new(printable::line(&entry.text), subject.as_str());
    let finding = Finding::new(CauseName::LeftBehind, false, "a move may fail or lose data").because(detail);
    Finding { gist: Message::public(&subject), subject, ..finding }
}
