//! The sequence of `hastmonctl drain` and `undrain`. A resource is barred from the node only after its switchover, so
//! that it can return if it does not start elsewhere. Repeating the command resumes it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::restriction::Scope;
use hastmon_core::time::{Duration, Instant};
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, SwitchoverReply};

use crate::procedure::{Failure, Next, Procedure, Replies};

/// The local node may not have heard of a switchover that has just finished, so a refusal is retried for this long.
const RETRY_TIME: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A request to the local daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// An operation on these resources.
    Operate(Vec<String>, Operation),
    /// Asks which node holds this resource.
    Locate(String),
    /// A switchover of this resource, which is passed on to its holder.
    Switchover(String),
}

/// The reply to an [`Ask`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The outcome for each resource.
    Operated(PauseReply),
    /// The holder, if one is known.
    Located(Option<String>),
    /// The outcome of the switchover.
    Switched(SwitchoverReply),
}

/// The round whose replies are awaited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Check,
    LocateAll,
    Bar,
    /// The resource may have failed over while the others were moved.
    LocateNext,
    Switchover,
    Lift,
}

/// A `drain` or an `undrain`.
#[derive(Clone, Debug)]
pub struct Drain {
    node: String,
    stage: Stage,
    /// When the stage began. `None` before the first step.
    since: Option<Instant>,
    /// The resources that the stage is about.
    names: Vec<String>,
    /// The resources that were on the node, and how many of them have been begun.
    to_move: Vec<String>,
    begun: usize,
}

impl Drain {
    /// Drains `node`, which belongs to the resources `names`.
    pub fn new(node: &str, names: Vec<String>) -> Self {
        Self { node: node.into(), stage: Stage::Check, since: None, names, to_move: Vec::new(), begun: 0 }
    }

    /// Ends the drain of `node`.
    pub fn undo(node: &str, names: Vec<String>) -> Self {
        Self { stage: Stage::Lift, ..Self::new(node, names) }
    }

    fn asks(&self) -> Vec<Ask> {
        let (node, names) = (self.node.clone(), self.names.iter().cloned());
        let operation = match self.stage {
            _ if self.names.is_empty() => return Vec::new(),
            Stage::LocateAll | Stage::LocateNext => return names.map(Ask::Locate).collect(),
            Stage::Switchover => return names.map(Ask::Switchover).collect(),
            Stage::Check => Operation::CheckDrain(node),
            Stage::Bar => Operation::Restrict(Scope::Node(node)),
            Stage::Lift => Operation::Lift(Scope::Node(node)),
        };
        Vec::from([Ask::Operate(names.collect(), operation)])
    }

    fn enter(&mut self, now: Instant, stage: Stage) -> Next<Ask> {
        (self.stage, self.since) = (stage, Some(now));
        Next::now(self.asks())
    }

    /// The state in which a failure of this stage leaves the node.
    fn consequence(&self) -> String {
        let node = &self.node;
        match self.stage {
            Stage::Check | Stage::LocateAll => format!("{node} is not drained. Nothing was changed."),
            Stage::Lift => format!("{node} may still be drained: see hastmonctl cluster"),
            _ => format!("{node} is NOT fully drained. Repeat the command, or undo it: hastmonctl undrain {node}"),
        }
    }

    /// Continues after a stage that has succeeded. `there` are the resources that it has found on the node.
    fn advance(&mut self, now: Instant, there: Vec<String>, shown: &mut String) -> Next<Ask> {
        let node = &self.node;
        let stage = match (self.stage, self.to_move.get(self.begun)) {
            (Stage::Check, _) => Stage::LocateAll,
            (Stage::LocateAll, _) => {
                self.names.retain(|name| !there.contains(name));
                self.to_move = there;
                Stage::Bar
            }
            (Stage::LocateNext, _) if !there.is_empty() => Stage::Switchover,
            (Stage::LocateNext | Stage::Switchover, _) => Stage::Bar,
            (Stage::Bar, Some(name)) => {
                (self.names, self.begun) = (Vec::from([name.clone()]), self.begun + 1);
                *shown += &format!("[{}/{}] moving {name}\n", self.begun, self.to_move.len());
                Stage::LocateNext
            }
            (Stage::Bar, None) => {
                *shown +=
                    &format!("{node} is drained. It keeps voting, and runs nothing until: hastmonctl undrain {node}\n");
                return Next::End(Ok(()));
            }
            (Stage::Lift, _) => {
                *shown += &format!("{node} may run resources again.\n");
                return Next::End(Ok(()));
            }
        };
        self.enter(now, stage)
    }
}

impl Procedure for Drain {
    type Ask = Ask;
    type Answer = Answer;

    fn step(&mut self, now: Instant, replies: Replies<Answer>, shown: &mut String) -> Next<Ask> {
        let Some(since) = self.since else { return self.enter(now, self.stage) };
        let (mut there, mut refusals) = (Vec::new(), Vec::new());
        for (name, reply) in self.names.iter().zip(replies) {
            match reply {
                Err(failure) => return Next::End(Err(failure.followed_by(&self.consequence()))),
                Ok(Answer::Operated(reply)) => refusals.extend(reply.entries.into_iter().filter_map(Result::err)),
                Ok(Answer::Located(holder)) => there.extend(holder.filter(|it| *it == self.node).map(|_| name.clone())),
                Ok(Answer::Switched(SwitchoverReply { outcome: Err(why), .. })) => {
                    return Next::End(Err(Failure::Refused(format!("{name}: {why}. {}", self.consequence()))));
                }
                Ok(Answer::Switched(SwitchoverReply { steps, .. })) => {
                    let took = steps.iter().map(|(_, took)| took.as_secs_f64()).sum::<f64>();
                    *shown += &format!("      {} after {took:.3} s\n", steps.last().map_or("moved", |(step, _)| step));
                }
            }
        }
        if refusals.is_empty() {
            self.advance(now, there, shown)
        } else if now.since(since) < RETRY_TIME {
            Next::Round(RETRY_INTERVAL, self.asks())
        } else {
            Next::End(Err(Failure::Refused(refusals.join("\n")).followed_by(&self.consequence())))
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::string::ToString;

    use super::*;

    /// The resources x and y begin on node a, and z elsewhere.
    #[derive(Default)]
    struct Cluster {
        moved: BTreeSet<String>,
        barred: BTreeSet<String>,
        refusals: usize,
    }

    impl Cluster {
        fn answer(&mut self, ask: Ask) -> Answer {
            let is_there = |name: &String| name != "z" && !self.moved.contains(name);
            let mut entries = Vec::new();
            match ask {
                Ask::Locate(name) => return Answer::Located(Some(if is_there(&name) { "a" } else { "b" }.into())),
                Ask::Switchover(name) => {
                    assert!(is_there(&name) && self.moved.insert(name));
                    return Answer::Switched(SwitchoverReply { outcome: Ok(()), steps: Vec::new() });
                }
                Ask::Operate(..) if self.refusals > 0 => {
                    self.refusals -= 1;
                    entries.push(Err("x: no".into()));
                }
                Ask::Operate(names, Operation::Restrict(_)) => {
                    assert!(!names.iter().any(is_there));
                    self.barred.extend(names);
                }
                Ask::Operate(..) => {}
            }
            Answer::Operated(PauseReply { entries })
        }

        /// Drains a. The request with the number `at` fails with `failure`.
        fn drain(&mut self, at: usize, failure: &Failure) -> Result<(), String> {
            let mut drain = Drain::new("a", ["x", "y", "z"].map(String::from).into());
            let (mut now, mut replies, mut numbers) = (Instant::default(), Vec::new(), 0..1000);
            loop {
                let (wait, asks) = match drain.step(now, replies, &mut String::new()) {
                    Next::Round(wait, asks) => (wait, asks),
                    Next::End(outcome) => return outcome.map_err(|failure| failure.to_string()),
                };
                let reply = |ask| {
                    let fails = numbers.next().unwrap() == at;
                    let answer = (!fails || matches!(failure, Failure::Lost(_))).then(|| self.answer(ask));
                    answer.filter(|_| !fails).ok_or(failure.clone())
                };
                (now, replies) = (now + wait, asks.into_iter().map(reply).collect());
            }
        }
    }

    /// No request follows a failed round, so this also covers a command that is killed.
    #[test]
    fn drain_that_loses_a_request_or_a_reply_reports_the_state_and_can_be_repeated() {
        for failure in [Failure::Unsent("down".into()), Failure::Lost("silent".into())] {
            for at in 0..11 {
                let mut cluster = Cluster::default();
                let text = cluster.drain(at, &failure).unwrap_err();
                let is_unchanged = text.ends_with("Nothing was changed.") && cluster.barred.is_empty();
                assert!(is_unchanged || text.contains("a is NOT fully drained"), "{at}: {text}");
                assert_eq!((cluster.drain(11, &failure), cluster.barred.len()), (Ok(()), 3));
            }
        }
    }

    #[test]
    fn refusal_is_retried_for_a_limited_time() {
        let drain = |refusals| Cluster { refusals, ..Cluster::default() }.drain(999, &Failure::Lost(String::new()));
        assert_eq!(drain(30), Ok(()));
        assert_eq!(drain(31), Err("x: no\na is not drained. Nothing was changed.".into()));
    }
}
