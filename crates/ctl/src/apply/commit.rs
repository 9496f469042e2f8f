//! Sends the requests of a confirmed `apply`, and keeps its locks.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hastmon_cluster::call::{CallError, checked, json_of};
use hastmon_cluster::procedure::Failure;
use hastmon_cluster::rollout::sequence::{Answer, Apply, Ask};
use hastmon_cluster::rollout::{GRACE, LOCK_TIME, Order, Standing, Standings, Step};
use hastmon_core::replication::ReplicaCommand;
use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, ReloadReply, SwitchoverReply};
use hastmon_core::wire::request::{Request, Via};
use hastmon_host::cluster::{apply, trial};
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::os::clock;
use hastmon_host::script::printable;

use super::nodes::{Nodes, TIMEOUT, at_once, refusal};
use crate::client::{operator, print};
use crate::procedure::{self, failure};
use crate::waiting::Wait;

/// How often a lock or a trial is renewed within its time. This leaves room for requests that get no reply.
const RENEWALS: u32 = 6;
/// The pause between two looks at an undo that an earlier run has left.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Applies only if the node is lost. Its daemon enforces the time limits of `stop`.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);

/// A node refuses a new node list while the nodes before it reconnect, because it cannot see their lists. That takes a
/// heartbeat or two, so its reload is repeated this often, after this pause.
const NODE_LIST_RETRIES: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Puts `files` into effect on the nodes `reached`.
pub(super) fn run(
    apply: Apply,
    nodes: &Nodes<'_>,
    reached: &[&str],
    files: &Snapshot,
    changes_nodes: bool,
) -> Result<(), Failure> {
    let retries = if changes_nodes { NODE_LIST_RETRIES } else { 0 };
    std::thread::scope(|scope| {
        // Each has a thread, so that a silent node delays no other. The threads end with their senders.
        let mut running = Vec::new();
        let renewals = [(LOCK_TIME, apply::request(Step::Renew, None)), (GRACE, trial::request(&Order::Renew))];
        for (node, (time, message)) in reached.iter().flat_map(|node| renewals.clone().map(|it| (node, it))) {
            let (sender, ended) = mpsc::channel::<()>();
            running.push(sender);
            let renew = move || {
                while ended.recv_timeout(time / RENEWALS) == Err(RecvTimeoutError::Timeout) {
                    let _ = nodes.send(node, &message, trial::TIMEOUT.max(time / RENEWALS));
                }
            };
            std::thread::Builder::new().spawn_scoped(scope, renew).map_err(failure)?;
        }
        procedure::run(apply, |round| {
            let replies = at_once(round, |(node, ask)| send(nodes, node, ask, files, retries));
            replies.into_iter().map(|reply| reply.map_err(failure)).collect()
        })
    })
}

/// The present state of those of the nodes `reached` that answer.
pub(super) fn look(nodes: &Nodes<'_>, reached: &[&str]) -> Standings {
    let look = |node: &&str| order(nodes, node, &Order::Look).map(|of| (node.to_string(), of));
    at_once(reached, look).into_iter().flatten().collect()
}

/// Waits for a limited time until the undo of an interrupted run has ended. Returns `false` if there is none.
pub(super) fn await_undo(nodes: &Nodes<'_>, reached: &[&str]) -> bool {
    let is_undoing = || look(nodes, reached).values().any(|of| of.delays(nodes.me, nodes.identity));
    if !is_undoing() {
        return false;
    }
    let _ = print("Waiting until an interrupted apply has been undone.\n");
    let (until, _wait) = (clock::now() + TIMEOUT, Wait::new("the nodes are still undoing that apply"));
    while clock::now() < until && is_undoing() {
        crate::sleep(POLL_INTERVAL);
    }
    true
}

fn order(nodes: &Nodes<'_>, node: &str, order: &Order) -> Result<Standing, CallError> {
    // The node may itself wait for others.
    let reply = nodes.send(node, &trial::request(order), trial::TIMEOUT * 2)?;
    json_of(&checked(reply).map_err(|why| refusal(node, &why.to_string()))?)
}

/// Repeats a reload that the state of the cluster prevents. Faulty files stay faulty.
fn retry(retries: u32, mut reload: impl FnMut() -> Result<ReloadReply, CallError>) -> Result<ReloadReply, CallError> {
    for _ in 0..retries {
        match reload()? {
            ReloadReply::Refused(_) => crate::sleep(RETRY_INTERVAL),
            reply => return Ok(reply),
        }
    }
    reload()
}

fn send(nodes: &Nodes<'_>, node: &str, ask: &Ask, files: &Snapshot, retries: u32) -> Result<Answer, CallError> {
    let request = |request: Request, timeout| nodes.send(node, &request.encode(Via::ControlSocket), timeout);
    let unreadable = |error| CallError::Lost(format!("node {node}: {error}"));
    let operate = |operation| {
        let entries = PauseReply::decode(&checked(request(operation, STOP_TIMEOUT)?)?).map_err(unreadable)?.entries;
        entries.into_iter().find_map(Result::err).map_or(Ok(Answer::Done), |why| Err(refusal(node, &why)))
    };
    let reload = || ReloadReply::decode(&request(Request::Reload, TIMEOUT)?).map_err(unreadable);
    match ask {
        Ask::Step(step) => nodes.step(node, *step, (*step == Step::Write).then_some(files)).map(|_| Answer::Done),
        Ask::Stop(names) => {
            let operation = Operation::Restrict(Scope::Everywhere);
            operate(Request::Operate { resources: names.clone(), operation, by: operator() })
        }
        Ask::RestartCopy(name) => {
            operate(Request::Replica { resource: name.clone(), command: ReplicaCommand::Restart })
        }
        Ask::Begin(terms) => {
            let terms = serde_json::to_vec(terms).unwrap_or_default();
            let reply =
                nodes.send(node, &apply::request(Step::Begin, Some(files)).with_u8s(trial::TERMS, &terms), TIMEOUT)?;
            json_of(&checked(reply).map_err(|why| refusal(node, &why.to_string()))?).map(Answer::Begun)
        }
        Ask::Order(it) => order(nodes, node, it).map(|standing| Answer::Standing(standing.into())),
        Ask::Switchover(name, to) => {
            let reply = request(Request::Switchover { resource: name.clone(), to: Some(to.clone()) }, trial::TIMEOUT)?;
            match SwitchoverReply::decode(&reply).map_err(unreadable)? {
                SwitchoverReply { outcome: Ok(()), .. } => Ok(Answer::Done),
                SwitchoverReply { outcome: Err(why), steps } if steps.is_empty() => {
                    Ok(Answer::NotYet(format!("{name}: {why}")))
                }
                SwitchoverReply { outcome: Err(why), .. } => Err(refusal(node, &format!("{name}: {why}"))),
            }
        }
        Ask::Reload => match retry(retries, reload)? {
            ReloadReply::Done(changes) => Ok(Answer::Reloaded(printable::line(&changes))),
            ReloadReply::Refused(why) | ReloadReply::Faulty(why) => Err(refusal(node, &why)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_reload_is_repeated_within_the_limit() {
        let (refused, done) = (ReloadReply::Refused("wait".into()), ReloadReply::Done("1 changed".into()));
        let faulty = ReloadReply::Faulty("line 1".into());
        for (retries, first, last) in [(1, &refused, &done), (0, &refused, &refused), (1, &faulty, &faulty)] {
            let mut replies = [first, &done].into_iter().cloned();
            assert_eq!(retry(retries, || Ok(replies.next().unwrap())).ok().as_ref(), Some(last));
        }
    }
}
