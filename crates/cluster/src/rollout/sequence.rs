//! The sequence of a confirmed `hastmonctl apply`: lock all nodes, run a [`Trial`], and unlock them. With `--at-once`,
//! the trial is replaced by: stop the removed resources, write all files, and reload one node after the other.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_core::time::Instant;

use super::Plan;
use super::ask::{self, Round, each};
pub use super::ask::{Answer, Ask};
use super::message::{Report, Step};
pub use super::trial::Trial;
use crate::procedure::{Failure, Next, Procedure, Replies};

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
    /// Runs when no round is left.
    trial: Option<Trial>,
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
        rounds.extend(ask::stops(&plan.order, &plan.stops));
        rounds.push_back(each(&plan.order, &Ask::Step(Step::Write)));
        for node in &plan.order {
            rounds.extend([each([node], &Ask::Step(Step::Renew)), each([node], &Ask::Reload)]);
        }
        rounds.push_back(each(&plan.order, &Ask::Step(Step::Unlock)));
        let order = plan.order.iter().map(ToString::to_string).collect();
        let stops = plan.stops.keys().map(ToString::to_string).collect();
        Self { me: me.into(), is_rollback, order, stops, rounds, ..Self::default() }
    }

    /// Leaves the change itself to `trial`.
    #[must_use]
    pub fn with_trial(mut self, trial: Trial) -> Self {
        self.rounds.retain(|round| matches!(round.as_slice(), [(_, Ask::Step(Step::Lock { .. }))]));
        Self { trial: Some(trial), ..self }
    }

    fn next(&mut self, now: Instant, mut replies: Replies<Answer>, shown: &mut String) -> Next<(String, Ask)> {
        let own = if self.sent.is_empty() { Vec::new() } else { core::mem::take(&mut replies) };
        for ((node, ask), reply) in core::mem::take(&mut self.sent).into_iter().zip(own) {
            match reply {
                Ok(Answer::Reloaded(changes)) => {
                    *shown += &format!("{node}: reloaded. Resources: {changes}\n");
                    self.reloaded.push(node);
                }
                Ok(_) => {}
                Err(failure) => self.on_failure(&node, &ask, &failure),
            }
        }
        if let Some(trial) = self.trial.as_mut().filter(|_| self.rounds.is_empty()) {
            match trial.step(now, replies, shown) {
                Next::End(outcome) => self.end(outcome.err().map(|failure| failure.to_string())),
                round => return round,
            }
        }
        let Some(round) = self.rounds.pop_front() else {
            return Next::End(self.failure.take().map_or(Ok(()), |text| Err(Failure::Refused(text))));
        };
        self.sent.clone_from(&round);
        Next::now(round)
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

    fn end(&mut self, failure: impl Into<Option<String>>) {
        self.trial = None;
        (self.failure, self.rounds) = (failure.into(), [each(&self.order, &Ask::Step(Step::Unlock))].into());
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

    fn step(&mut self, now: Instant, replies: Replies<Answer>, shown: &mut String) -> Next<Self::Ask> {
        let next = self.next(now, replies, shown);
        if let Next::Round(_, round) = &next
            && let [(node, Ask::Stop(names))] = round.as_slice()
        {
            *shown += &format!("{node}: stopping {}\n", names.join(", "));
        }
        next
    }

    fn waits_for(&self) -> Option<String> {
        self.trial.as_ref()?.waits_for()
    }
}

#[cfg(test)]
mod tests;
