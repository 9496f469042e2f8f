//! `hastmonctl stop`, `start`, `restart`, `drain` and `undrain`. The core decides each step and their order.

use std::collections::BTreeSet;
use std::path::Path;

use hastmon_core::restriction::Scope;
use hastmon_core::rollout::Failure;
use hastmon_core::rollout::drain::{Answer, Ask, Drain};
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::Request;

use crate::ctl::client::{ControlError, operator};
use crate::ctl::forward::{self, ask, detail_of, holder, remote_holder};
use crate::ctl::replies::show_pause_reply;
use crate::ctl::{cluster, procedure};
use crate::os::sysexits;

fn request(
    control: &Path,
    node: Option<&str>,
    names: &[String],
    operation: Operation,
) -> Result<PauseReply, ControlError> {
    if names.is_empty() {
        return Ok(PauseReply { entries: Vec::new() });
    }
    ask(control, node, &Request::Operate { resources: names.to_vec(), operation, by: operator() }, PauseReply::decode)
}

pub(super) fn stop(control: &Path, names: &[String]) -> Result<u8, ControlError> {
    show_pause_reply(&request(control, None, names, Operation::Restrict(Scope::Everywhere))?)
}

pub(super) fn start(control: &Path, names: &[String]) -> Result<u8, ControlError> {
    show_pause_reply(&request(control, None, names, Operation::Lift(Scope::Everywhere))?)
}

pub(super) fn restart(control: &Path, name: &str) -> Result<u8, ControlError> {
    let detail = detail_of(control, name);
    show_pause_reply(&request(control, detail.as_ref().and_then(remote_holder), &[name.into()], Operation::Restart)?)
}

/// The resources that `node` belongs to, including any that only other nodes know.
fn resources_of(control: &Path, node: &str) -> Result<Vec<String>, ControlError> {
    let view = cluster::fetch(control)?;
    let nodes: BTreeSet<&str> = view.nodes.iter().map(|known| known.name.as_str()).collect();
    if !nodes.contains(node) {
        return Err(ControlError::Refused(format!(
            "there is no node {node}; there are: {}",
            Vec::from_iter(nodes).join(", ")
        )));
    }
    let resources = view.resources.into_iter().filter(|resource| resource.nodes.iter().any(|on| on.node == node));
    Ok(resources.map(|resource| resource.name).collect())
}

pub(super) fn drain(control: &Path, node: &str) -> Result<u8, ControlError> {
    Ok(run(control, Drain::new(node, resources_of(control, node)?)))
}

pub(super) fn undrain(control: &Path, node: &str) -> Result<u8, ControlError> {
    Ok(run(control, Drain::undo(node, resources_of(control, node)?)))
}

/// Returns the exit code.
fn run(control: &Path, drain: Drain) -> u8 {
    let send = |ask: &Ask| match ask {
        Ask::Operate(names, operation) => request(control, None, names, operation.clone()).map(Answer::Operated),
        Ask::Locate(name) => Ok(Answer::Located(detail_of(control, name).as_ref().and_then(holder).map(String::from))),
        Ask::Switchover(name) => forward::switchover(control, name, None).map(Answer::Switched),
    };
    let outcome =
        procedure::run(drain, |round| round.iter().map(|ask| send(ask).map_err(procedure::failure)).collect());
    let Err(failure) = outcome else { return sysexits::OK };
    failure.to_string().lines().for_each(|line| log::error!("{line}"));
    if matches!(failure, Failure::Refused(_)) { sysexits::REFUSED } else { sysexits::OSERR }
}
