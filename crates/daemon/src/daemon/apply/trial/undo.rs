//! The task that watches an open trial: stores each phase, asks the other nodes, and performs the undo.

use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{CallError, json_of};
use hastmon_cluster::rollout::guard::Act;
use hastmon_cluster::rollout::{Order, Phase, Standing, Standings, give_back};
use hastmon_core::event::Event;
use hastmon_core::wire::request::{Request, Via};
use hastmon_host::cluster::trial::{self, TIMEOUT};
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::script::printable;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::journal::Sets;
use super::{BY, Nodes, Trial};
use crate::daemon::LoopEvent;
use crate::daemon::apply::disk::Disk;
use crate::daemon::part_checks::RunningParts;

/// The time for a request that reads files and checks parts.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause after a failed action, each of which leaves a line in the history.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Adopted parts are not started later than this after an undo, because the operator may have started them elsewhere.
const GIVE_BACK_TIME: Duration = Duration::from_secs(300);

pub(super) struct Watcher {
    pub(super) trial: Rc<Trial>,
    pub(super) nodes: Nodes,
    pub(super) disk: Disk,
    pub(super) starter: Rc<Starter>,
    pub(super) me: String,
}

impl Watcher {
    pub(super) async fn run(self) {
        let (guard, mut was_undoing, mut last_error) = (&self.trial.guard, false, String::new());
        loop {
            if guard.borrow().is_stored() {
                self.give_back_adopted().await;
            }
            if !self.trial.is_open() && guard.borrow().is_stored() {
                self.trial.sets.replace(Sets::default());
                last_error.clear();
                self.trial.changed.notified().await;
            }
            let order = guard.borrow_mut().poll(clock::now());
            if let (Some(Order::Undo(_, why)), false) = (&order, was_undoing) {
                self.emit(Event::ApplyFailed { why: printable::line(why) }).await;
            }
            was_undoing = matches!(order, Some(Order::Undo(..)));
            let outcome = self.advance(order).await;
            if was_undoing && guard.borrow().record().phase == Phase::Undone && guard.borrow().has_new() {
                self.emit(Event::UndoFailed { why: printable::line(&last_error) }).await;
            }
            let pause = if outcome.is_ok() { guard.borrow().record().terms.poll_interval() } else { RETRY_INTERVAL };
            if let Some(why) = outcome.err().filter(|why| *why != last_error) {
                log::warn!("cannot end the apply yet: {why}");
                last_error = why;
            }
            sleep(pause).await;
        }
    }

    /// After an undo, starts the adopted parts without hastmon, once no other node can run them.
    async fn give_back_adopted(&self) {
        let (guard, adopted, began) = (&self.trial.guard, &self.trial.adopted, clock::now());
        let mut unsafe_at = began;
        while guard.borrow().record().phase == Phase::Undone && !adopted.borrow().is_empty() {
            let all = self.ask_all(&Order::Look).await;
            let (terms, now) = (guard.borrow().record().terms.clone(), clock::now());
            let delay = |parts: &RunningParts| give_back::delay(&terms, &all, &parts.resource, parts.lease);
            for parts in adopted.take() {
                match delay(&parts) {
                    Some(delay) if now.since(unsafe_at) >= delay => {
                        spawn_local(parts.give_back(Rc::clone(&self.starter)));
                    }
                    None if now.since(began) >= GIVE_BACK_TIME => parts.abandon("another node may still run it"),
                    _ => adopted.borrow_mut().push(parts),
                }
            }
            if adopted.borrow().iter().any(|parts| delay(parts).is_none()) {
                unsafe_at = now;
            }
            sleep(terms.poll_interval()).await;
        }
    }

    async fn emit(&self, event: Event) {
        let _ = self.nodes.0.send(LoopEvent::Event(None, Box::new(event))).await;
    }

    async fn advance(&self, order: Option<Order>) -> Result<(), String> {
        let guard = &self.trial.guard;
        let (is_stored, id) = (guard.borrow().is_stored(), guard.borrow().record().terms.id);
        // The other nodes learn of an undo even if this disk hangs.
        let store = async { if is_stored { Ok(()) } else { self.trial.store(&self.disk, |saved, _, _| saved).await } };
        let Some(order) = order else { return store.await };
        let (stored, all) = tokio::join!(store, self.ask_all(&order));
        // The replies are of no use if the trial has moved on meanwhile.
        let is_current = guard.borrow().record().terms.id == id && guard.borrow_mut().poll(clock::now()) == Some(order);
        let act = if is_current { guard.borrow_mut().step(clock::now(), &self.me, &all) } else { None };
        let (node, request) = match act {
            None => return guard.borrow().postponed().map_or(stored, |why| Err(format!("{} {why}", self.me))),
            Some(Act::Restore) => return self.restore().await,
            Some(Act::Switchover(from, resource, to)) => (from, Request::Switchover { resource, to: Some(to) }),
            Some(Act::Operate(resources, operation)) => {
                (self.me.clone(), Request::Operate { resources, operation, by: BY.into() })
            }
        };
        // The next look shows the result.
        let _ = self.nodes.send(&node, request.encode(Via::ControlSocket), TIMEOUT).await;
        stored
    }

    async fn ask_all(&self, order: &Order) -> Standings {
        let mut calls = JoinSet::new();
        for node in self.trial.guard.borrow().record().terms.nodes.iter().cloned() {
            let (nodes, request) = (self.nodes.clone(), trial::request(order));
            calls.spawn_local(async move {
                let standing = json_of::<Standing>(&nodes.send(&node, request, TIMEOUT).await?)?;
                Ok::<_, CallError>((node, standing))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    async fn restore(&self) -> Result<(), String> {
        let is_origin = self.trial.guard.borrow().record().terms.origin == self.me;
        // A full state directory must not keep the service down.
        self.trial.store(&self.disk, move |_, disk, sets| disk.restore(&sets.old, &sets.new, is_origin)).await?;
        if self.trial.guard.borrow().has_new() {
            self.nodes.ask(&self.me, Request::Reload.encode(Via::ControlSocket), RELOAD_TIMEOUT).await?;
        }
        self.trial.guard.borrow_mut().on_restored();
        Ok(())
    }
}
