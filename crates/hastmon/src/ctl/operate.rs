//! `hastmonctl stop`, `start`, `restart`, `drain` and `undrain`. The daemon decides each step; this module puts the
//! steps in order and shows the progress.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use hastmon_core::restriction::Scope;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::Request;

use crate::ctl::client::{ControlError, done, operator, print};
use crate::ctl::cluster;
use crate::ctl::forward::{self, ask, detail_of, holder, remote_holder};
use crate::ctl::replies::show_pause_reply;
use crate::os::log::clean;

/// This node may not have heard of a switchover that has just finished. A drain retries each step this often.
const RETRIES: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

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

/// Runs one step of a drain. If it fails, logs why and returns `consequence` as the error.
fn step(control: &Path, names: &[String], operation: &Operation, consequence: &str) -> Result<(), ControlError> {
    let until = crate::os::clock::now() + RETRY_INTERVAL * RETRIES;
    loop {
        let entries = request(control, None, names, operation.clone())?.entries;
        let errors: Vec<String> = entries.into_iter().filter_map(Result::err).collect();
        if errors.is_empty() {
            return Ok(());
        }
        if crate::os::clock::now() >= until {
            errors.iter().for_each(|why| log::error!("{why}"));
            return Err(ControlError::Refused(consequence.to_string()));
        }
        crate::ctl::sleep(RETRY_INTERVAL);
    }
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

/// A resource is barred from the node only after its switchover, so that it can return if it does not start elsewhere.
pub(super) fn drain(control: &Path, node: &str) -> Result<u8, ControlError> {
    let names = resources_of(control, node)?;
    step(
        control,
        &names,
        &Operation::CheckDrain(node.into()),
        &format!("{node} is not drained. Nothing was changed."),
    )?;
    let is_there = |name: &String| detail_of(control, name).is_some_and(|detail| holder(&detail) == Some(node));
    let (there, elsewhere): (Vec<String>, Vec<String>) = names.into_iter().partition(is_there);
    let bar = Operation::Restrict(Scope::Node(node.into()));
    let unfinished = format!("{node} is NOT fully drained. Repeat the command, or undo it: hastmonctl undrain {node}");
    step(control, &elsewhere, &bar, &unfinished)?;
    for (number, name) in (1..).zip(&there) {
        print(&format!("[{number}/{}] moving {name}\n", there.len()))?;
        // The resource may have failed over while the others were moved.
        if is_there(name) {
            let reply = forward::switchover(control, name, None)?;
            reply.outcome.map_err(|why| ControlError::Refused(format!("{name}: {why}. {unfinished}")))?;
            let took = reply.steps.iter().map(|(_, took)| took.as_secs_f64()).sum::<f64>();
            let last = reply.steps.last().map_or("moved", |(step, _)| step);
            print(&format!("      {} after {took:.3} s\n", clean(last)))?;
        }
        step(control, std::slice::from_ref(name), &bar, &unfinished)?;
    }
    done(&format!("{node} is drained. It keeps voting, and runs nothing until: hastmonctl undrain {node}\n"))
}

pub(super) fn undrain(control: &Path, node: &str) -> Result<u8, ControlError> {
    let lift = Operation::Lift(Scope::Node(node.into()));
    step(
        control,
        &resources_of(control, node)?,
        &lift,
        &format!("{node} may still be drained: see hastmonctl cluster"),
    )?;
    done(&format!("{node} may run resources again.\n"))
}
