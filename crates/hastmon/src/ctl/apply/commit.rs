//! Sends the requests of a confirmed `apply`, and keeps its locks.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hastmon_core::restriction::Scope;
use hastmon_core::rollout::apply::{Answer, Apply, Ask};
use hastmon_core::rollout::{Failure, LOCK_TIME, Step};
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, ReloadReply};
use hastmon_core::wire::request::{Request, Via};

use super::nodes::{Nodes, TIMEOUT, at_once, refusal};
use crate::cluster::call::{CallError, checked};
use crate::config_file::snapshot::Snapshot;
use crate::ctl::client::operator;
use crate::ctl::procedure::{self, failure};
use crate::script::printable;

/// How often the locks are renewed within their time. This leaves room for a node that does not answer.
const RENEWALS: u32 = 6;
/// Applies only if the node is lost. Its daemon enforces the time limits of `stop`.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);

/// Puts `files` into effect on the nodes `reached`.
pub(super) fn run(apply: Apply, nodes: &Nodes<'_>, reached: &[&str], files: &Snapshot) -> Result<(), Failure> {
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        let renew = move || {
            while ended.recv_timeout(LOCK_TIME / RENEWALS) == Err(RecvTimeoutError::Timeout) {
                nodes.each(reached, Step::Renew, None);
            }
        };
        std::thread::Builder::new().spawn_scoped(scope, renew).map_err(failure)?;
        procedure::run(apply, |round| {
            let replies = at_once(round, |(node, ask)| send(nodes, node, ask, files));
            replies.into_iter().map(|reply| reply.map_err(failure)).collect()
        })
    })
}

fn send(nodes: &Nodes<'_>, node: &str, ask: &Ask, files: &Snapshot) -> Result<Answer, CallError> {
    let request = |request: Request, timeout| nodes.send(node, &request.encode(Via::ControlSocket), timeout);
    let unreadable = |error| CallError::Lost(format!("node {node}: {error}"));
    match ask {
        Ask::Step(step) => nodes.step(node, *step, (*step == Step::Write).then_some(files)).map(|_| Answer::Done),
        Ask::Stop(names) => {
            let operation = Operation::Restrict(Scope::Everywhere);
            let reply = request(Request::Operate { resources: names.clone(), operation, by: operator() }, STOP_TIMEOUT);
            let entries = PauseReply::decode(&checked(reply?)?).map_err(unreadable)?.entries;
            entries.into_iter().find_map(Result::err).map_or(Ok(Answer::Done), |why| Err(refusal(node, &why)))
        }
        Ask::Reload => match ReloadReply::decode(&request(Request::Reload, TIMEOUT)?).map_err(unreadable)? {
            ReloadReply::Done(changes) => Ok(Answer::Reloaded(printable::line(&changes))),
            ReloadReply::Refused(why) | ReloadReply::Faulty(why) => Err(refusal(node, &why)),
        },
    }
}
