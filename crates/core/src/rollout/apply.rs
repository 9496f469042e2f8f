//! The sequence of a confirmed `hastmonctl apply`: lock all nodes, stop the removed resources, write all files, and then
//! reload one node after the other. Each step may be repeated, so an interrupted run needs no cleanup.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Plan;
use super::message::{Report, Step};
use super::round::{Failure, Next, Procedure, Replies};
use crate::time::Instant;

/// A request to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// The sender attaches the new files to [`Step::Write`].
    Step(Step),
    /// Stops these resources on all nodes.
    Stop(Vec<String>),
    /// An ordinary reload.
    Reload,
}

/// The reply to an [`Ask`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The request has succeeded.
    Done,
    /// The summary of a reload.
    Reloaded(String),
}

/// Requests that run at the same time, each with its node.
type Round = Vec<(String, Ask)>;

fn each(nodes: impl IntoIterator<Item: ToString>, ask: &Ask) -> Round {
    nodes.into_iter().map(|node| (node.to_string(), ask.clone())).collect()
}

/// A confirmed `apply`. A request can take longer than a lock lasts, so the sender also repeats [`Step::Renew`].
#[derive(Clone, Debug, Default)]
pub struct Apply {
    me: String,
    is_rollback: bool,
    order: Vec<String>,
    stops: Vec<String>,
    /// The round whose replies are awaited, and those that follow unless it fails.
    sent: Round,
    rounds: VecDeque<Round>,
    reloaded: Vec<String>,
    /// The text for the operator, once a step has failed.
    failure: Option<String>,
}

impl Apply {
    /// An `apply` from the node `me`.
    pub fn new(me: &str, plan: &Plan<'_>, reports: &BTreeMap<&str, Report>, is_rollback: bool) -> Self {
        // Every run locks in the order of the names, so one of two runs gets all locks.
        let locks = reports.iter().map(|(node, of)| each([node], &Ask::Step(Step::Lock { generation: of.generation })));
        let mut rounds: VecDeque<Round> = locks.collect();
        for node in &plan.order {
            let there = plan.stops.iter().filter(|(_, holder)| *holder == node);
            let there: Vec<String> = there.map(|(name, _)| name.to_string()).collect();
            rounds.extend((!there.is_empty()).then(|| each([node], &Ask::Stop(there))));
        }
        rounds.push_back(each(&plan.order, &Ask::Step(Step::Write)));
        for node in &plan.order {
            rounds.extend([each([node], &Ask::Step(Step::Renew)), each([node], &Ask::Reload)]);
        }
        rounds.push_back(each(&plan.order, &Ask::Step(Step::Unlock)));
        let order = plan.order.iter().map(ToString::to_string).collect();
        let stops = plan.stops.keys().map(ToString::to_string).collect();
        Self { me: me.into(), is_rollback, order, stops, rounds, ..Self::default() }
    }

    fn on_failure(&mut self, node: &String, ask: &Ask, failure: &Failure) {
        match (ask, &mut self.failure) {
            (Ask::Step(Step::Undo), Some(text)) => {
                *text += &format!("\n{node} may have the new files, and use them when hastmon restarts.");
            }
            // A lock that cannot be released expires.
            (Ask::Step(Step::Unlock), _) | (_, Some(_)) => {}
            (Ask::Step(Step::Lock { .. }), None) => self.end(format!("{failure}\nNothing was changed.")),
            (Ask::Stop(_), None) => self.end(self.advice(failure, None)),
            (_, None) => {
                // A reload without a reply may still be reading the files, so they stay. So do the operator's edits.
                let unsure = matches!((ask, failure), (Ask::Reload, Failure::Lost(_))).then_some(node);
                self.end(self.advice(failure, unsure));
                let rest = self.order.iter().filter(|node| !self.reloaded.contains(node) && Some(*node) != unsure);
                let rest = rest.filter(|node| self.is_rollback || **node != self.me);
                self.rounds.push_front(each(rest, &Ask::Step(Step::Undo)));
            }
        }
    }

    fn end(&mut self, failure: String) {
        (self.failure, self.rounds) = (Some(failure), [each(&self.order, &Ask::Step(Step::Unlock))].into());
    }

    /// `unsure` is a node that may have reloaded.
    fn advice(&self, failure: &Failure, unsure: Option<&String>) -> String {
        let state = match (self.reloaded.join(", ").as_str(), unsure) {
            ("", None) => "No node has confirmed the new configuration".to_string(),
            ("", Some(node)) => {
                format!("No node has confirmed the new configuration, but it may be in effect on {node}")
            }
            (done, None) => format!("The new configuration is in effect only on {done}"),
            (done, Some(node)) => {
                format!("The new configuration is in effect on {done}, and may be in effect on {node}")
            }
        };
        let next = match (self.is_rollback, self.reloaded.iter().chain(unsure).any(|node| *node == self.me)) {
            (true, false) => "hastmonctl apply --rollback",
            (true, true) => "hastmonctl apply",
            (false, _) => "hastmonctl apply. To go back: hastmonctl apply --rollback",
        };
        let mut text = format!("{failure}\n{state}. To finish: {next}");
        let stopped = self.stops.iter();
        text.extend(stopped.map(|name| format!("\n{name} may be stopped. If you keep it: hastmonctl start {name}")));
        text
    }
}

impl Procedure for Apply {
    type Ask = (String, Ask);
    type Answer = Answer;

    fn step(&mut self, _: Instant, replies: Replies<Answer>, shown: &mut String) -> Next<Self::Ask> {
        for ((node, ask), reply) in core::mem::take(&mut self.sent).into_iter().zip(replies) {
            match reply {
                Ok(Answer::Done) => {}
                Ok(Answer::Reloaded(changes)) => {
                    *shown += &format!("{node}: reloaded. Resources: {changes}\n");
                    self.reloaded.push(node);
                }
                Err(failure) => self.on_failure(&node, &ask, &failure),
            }
        }
        let Some(round) = self.rounds.pop_front() else {
            return Next::End(self.failure.take().map_or(Ok(()), |text| Err(Failure::Refused(text))));
        };
        if let [(node, Ask::Stop(names))] = round.as_slice() {
            *shown += &format!("{node}: stopping {}\n", names.join(", "));
        }
        self.sent.clone_from(&round);
        Next::now(round)
    }
}

#[cfg(test)]
mod tests;
