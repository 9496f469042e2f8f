//! Carries out a confirmed `apply`: locks all nodes, stops the removed resources, writes all files, and then reloads
//! one node after the other. Each step may be repeated, so an interrupted run needs no cleanup.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hastmon_core::restriction::Scope;
use hastmon_core::rollout::{LOCK_TIME, Plan};
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, ReloadReply};
use hastmon_core::wire::request::{Request, Via};

use super::nodes::{Nodes, TIMEOUT, refusal};
use crate::cluster::apply::{Report, Step};
use crate::cluster::call::{CallError, checked};
use crate::config_file::snapshot::Snapshot;
use crate::ctl::client::{ControlError, operator, print};
use crate::script::printable;

/// How often the locks are renewed within their time. This leaves room for a node that does not answer.
const RENEWALS: u32 = 6;
/// Applies only if the node is lost. Its daemon enforces the time limits of `stop`.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);

/// A confirmed `apply`.
pub(super) struct Commit<'a> {
    pub(super) nodes: &'a Nodes<'a>,
    pub(super) plan: &'a Plan<'a>,
    pub(super) files: &'a Snapshot,
    pub(super) is_rollback: bool,
}

impl Commit<'_> {
    /// Returns the text for the operator if a step fails.
    pub(super) fn run(&self, reports: &BTreeMap<&str, Report>) -> Result<(), String> {
        let outcome = std::thread::scope(|scope| {
            // Every run locks in the order of the names, so one of two runs gets all locks.
            for (node, Report { generation, .. }) in reports {
                let locked = self.nodes.step(node, Step::Lock { generation: *generation }, None);
                locked.map_err(|error| format!("{error}\nNothing was changed."))?;
            }
            let (_running, ended) = mpsc::channel::<()>();
            let renew = move || {
                while ended.recv_timeout(LOCK_TIME / RENEWALS) == Err(RecvTimeoutError::Timeout) {
                    self.nodes.each(&self.plan.order, Step::Renew, None);
                }
            };
            std::thread::Builder::new().spawn_scoped(scope, renew).map_err(|error| error.to_string())?;
            self.change()
        });
        // A lock that cannot be released expires.
        self.nodes.each(&self.plan.order, Step::Unlock, None);
        outcome
    }

    fn change(&self) -> Result<(), String> {
        self.stop_removed().map_err(|error| self.advice(&error, &[]))?;
        let mut written = self.nodes.each(&self.plan.order, Step::Write, Some(self.files)).into_iter();
        written.try_for_each(|(_, reply)| reply.map(drop)).map_err(|error| self.give_up(error, 0))?;
        let mut order = self.plan.order.iter().enumerate();
        order.try_for_each(|(done, node)| self.reload(node).map_err(|error| self.give_up(error, done)))
    }

    fn stop_removed(&self) -> Result<(), ControlError> {
        for node in &self.plan.order {
            let there = self.plan.stops.iter().filter(|(_, holder)| *holder == node);
            let resources: Vec<String> = there.map(|(name, _)| name.to_string()).collect();
            if resources.is_empty() {
                continue;
            }
            print(&format!("{node}: stopping {}\n", printable::line(&resources.join(", "))))?;
            let request =
                Request::Operate { resources, operation: Operation::Restrict(Scope::Everywhere), by: operator() };
            let reply = checked(self.nodes.send(node, &request.encode(Via::ControlSocket), STOP_TIMEOUT)?)?;
            let reply = PauseReply::decode(&reply).map_err(|error| refusal(node, &error.to_string()))?;
            reply.entries.into_iter().try_for_each(|entry| entry.map(drop)).map_err(|why| refusal(node, &why))?;
        }
        Ok(())
    }

    fn reload(&self, node: &str) -> Result<(), CallError> {
        self.nodes.step(node, Step::Renew, None)?;
        let reply = self.nodes.send(node, &Request::Reload.encode(Via::ControlSocket), TIMEOUT)?;
        match ReloadReply::decode(&reply).map_err(|error| refusal(node, &error.to_string()))? {
            // A lost terminal is no reason to stop halfway.
            ReloadReply::Done(changes) => {
                _ = print(&format!("{node}: reloaded. Resources: {}\n", printable::line(&changes)))
            }
            ReloadReply::Refused(why) | ReloadReply::Faulty(why) => return Err(refusal(node, &why)),
        }
        Ok(())
    }

    /// Restores the files of the nodes that have not reloaded, except for the operator's own edits.
    fn give_up(&self, error: CallError, done: usize) -> String {
        let (done, rest) = self.plan.order.split_at_checked(done).unwrap_or_default();
        let rest: Vec<&str> = rest.iter().copied().filter(|node| self.is_rollback || *node != self.nodes.me).collect();
        let failed = self.nodes.each(&rest, Step::Undo, None).into_iter().filter(|(_, reply)| reply.is_err());
        let mut text = self.advice(&error.into(), done);
        text.extend(
            failed.map(|(node, _)| format!("\n{node} may have the new files, and use them when hastmon restarts.")),
        );
        text
    }

    fn advice(&self, error: &ControlError, done: &[&str]) -> String {
        let state = match done {
            [] => "No node has confirmed the new configuration".to_string(),
            _ => format!("The new configuration is in effect only on {}", done.join(", ")),
        };
        let next = match (self.is_rollback, done.contains(&self.nodes.me)) {
            (true, false) => "hastmonctl apply --rollback",
            (true, true) => "hastmonctl apply",
            (false, _) => "hastmonctl apply. To go back: hastmonctl apply --rollback",
        };
        let mut text = format!("{error}\n{state}. To finish: {next}");
        let stopped = self.plan.stops.keys();
        text.extend(stopped.map(|name| format!("\n{name} may be stopped. If you keep it: hastmonctl start {name}")));
        text
    }
}
