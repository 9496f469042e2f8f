//! `hastmonctl stop`, `start`, `restart`, `switchover`, `drain` and `undrain`. The core decides each step and their order.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::CallError;
use hastmon_cluster::detach::guards_data;
use hastmon_cluster::drain::{Answer, Ask, Drain};
use hastmon_cluster::procedure::Failure;
use hastmon_cluster::takeover::CONTACT_TIME;
use hastmon_cluster::verdict::Verdict;
use hastmon_cluster::view::ClusterView;
use hastmon_core::readiness::Cause;
use hastmon_core::restriction::Scope;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::{Request, Via};
use hastmon_host::os::{clock, sysexits};
use hastmon_host::script::printable;
use hastmon_part::detached::DetachMark;

use crate::client::{ControlError, call, confirm, done, operator, print, status};
use crate::forward::{self, ask, detail_of, holder, remote_holder};
use crate::images::{self, Order};
use crate::replies::{show_pause_reply, steps_text};
use crate::{cluster, procedure, unlogged, verdict};

pub(super) fn request(
    control: &Path,
    node: Option<&str>,
    names: &[String],
    operation: Operation,
) -> Result<PauseReply, ControlError> {
    request_as(operator(), control, node, names, operation)
}

/// Like [`request`], with the author that the cluster records.
pub(super) fn request_as(
    by: String,
    control: &Path,
    node: Option<&str>,
    names: &[String],
    operation: Operation,
) -> Result<PauseReply, ControlError> {
    if names.is_empty() {
        return Ok(PauseReply { entries: Vec::new() });
    }
    ask(control, node, &Request::Operate { resources: names.to_vec(), operation, by }, PauseReply::decode)
}

pub(super) fn stop(control: &Path, names: &[String], yes: bool) -> Result<u8, ControlError> {
    if !unlogged::may_drop(control, names, |_| true, yes)? {
        return Ok(sysexits::USAGE);
    }
    for name in names {
        let detail = detail_of(control, name);
        // A forced primary runs without a quorum, and so can the only in-sync copy.
        if detail.is_some_and(|detail| detail.runs_on.is_some() && detail.lacks_quorum()) {
            log::warn!(
                "{name} runs without a quorum. It cannot start again until more nodes are back, or you force it."
            );
        }
    }
    show_pause_reply(&request(control, None, names, Operation::Restrict(Scope::Everywhere))?)
}

fn is_answering(control: &Path, node: &str) -> bool {
    let reply = call(control, Some(node), &Request::About.encode(Via::ControlSocket), CONTACT_TIME);
    !matches!(reply, Err(CallError::Unreachable(_) | CallError::Lost(_)))
}

/// The resources that would start with earlier files than the last primary may have. The daemon needs a few heartbeats
/// to notice that a node has come or gone, so a doubt counts only if it lasts.
fn with_earlier_files(control: &Path, names: &[String]) -> Result<Vec<String>, ControlError> {
    let (began, mut answers) = (clock::now(), BTreeMap::new());
    let mut is_affected = |detail: &StatusDetail| {
        // The request itself reports a missing quorum and an unfinished task.
        if detail.restrictions.stop().is_none() || detail.restrictions.maintenance().is_some() || detail.needs_takeover
        {
            return false;
        }
        let copies = detail.replication.iter().flat_map(|data| data.copies.iter().chain(&data.files));
        let mut heard = copies.filter(|copy| copy.has_files && copy.state.is_some() && copy.node != detail.node);
        detail.starts_earlier_files
            || !heard.all(|copy| *answers.entry(copy.node.clone()).or_insert_with(|| is_answering(control, &copy.node)))
    };
    let mut entries = Vec::new();
    let look = || {
        let is_last = clock::now().since(began) >= CONTACT_TIME;
        entries = status(control, names).unwrap_or_default();
        entries.retain(|entry| entry.outcome.as_ref().is_ok_and(|it| it.detail.as_ref().is_some_and(&mut is_affected)));
        if entries.is_empty() || is_last {
            return Verdict::Passed;
        }
        Verdict::Pending(verdict::DAEMON_TIME, "trying to reach the last primary".into())
    };
    verdict::wait("examining the files", Duration::ZERO, look).map_err(ControlError::Refused)?;
    Ok(entries.into_iter().map(|entry| entry.resource).collect())
}

pub(super) fn start(control: &Path, names: &[String], yes: bool) -> Result<u8, ControlError> {
    let affected = if yes { Vec::new() } else { with_earlier_files(control, names)? };
    if !affected.is_empty() {
        let warning = format!(
            "{}: the last primary is unreachable or drained. Another node would start with the files\n\
             from the time of the stop, and files that were changed since would be set aside.\n\
             To start with the changed files, first bring the last primary back, or undrain it.\n",
            affected.join(", ")
        );
        if !confirm(&warning, "you accept the earlier files", "start with the earlier files")? {
            return Ok(sysexits::USAGE);
        }
    }
    let mut orders = Vec::new();
    for name in names {
        let Some(node) = images::last_node(control, name) else { continue };
        if detail_of(control, name).is_some_and(|detail| detail.restrictions.stop().is_some())
            && !orders.push_mut(Order::new(control, name, Some(&node), None)).upgrade(yes)?
        {
            return Ok(sysexits::USAGE);
        }
    }
    show_pause_reply(&request(control, None, names, Operation::Lift(Scope::Everywhere))?)
}

pub(super) fn restart(control: &Path, name: &str, part: Option<String>, yes: bool) -> Result<u8, ControlError> {
    if part.is_none() && !unlogged::may_drop(control, &[name.into()], |_| true, yes)? {
        return Ok(sysexits::USAGE);
    }
    let last_node = images::last_node(control, name);
    let mut order = Order::new(control, name, last_node.as_deref(), part.clone());
    if last_node.is_some() && !order.upgrade(yes)? {
        return Ok(sysexits::USAGE);
    }
    let operation = part.map_or(Operation::Restart, Operation::RestartPart);
    let detail = detail_of(control, name);
    show_pause_reply(&request(control, detail.as_ref().and_then(remote_holder), &[name.into()], operation)?)
}

/// The target and the warning about it, if its server would misread the primary's indexes. Without `to`, that is the only
/// standby.
fn other_sorting(control: &Path, name: &str, to: Option<&str>) -> Option<(String, String)> {
    let mut targets = detail_of(control, name)?.standbys;
    targets.retain(|verdict| to.is_none_or(|to| to == verdict.node));
    let [target] = targets.as_slice() else { return None };
    let (_, why) = target.causes.iter().find(|(cause, _)| *cause == Cause::Sorting)?;
    Some((target.node.clone(), printable::line(&format!("{}: {why}", target.node)) + "\n"))
}

pub(super) fn switchover(control: &Path, name: &str, to: Option<&str>, yes: bool) -> Result<u8, ControlError> {
    if !unlogged::may_drop(control, &[name.into()], |_| true, yes)? {
        return Ok(sysexits::USAGE);
    }
    let mut order = Order::new(control, name, to, None);
    if let Some(last_node) = images::last_node(control, name) {
        images::refresh(control, name, &last_node);
        if to.is_some_and(|to| to != last_node) && !order.upgrade(yes)? {
            return Ok(sysexits::USAGE);
        }
    }
    // Such a node takes over only if the request names it.
    let (named, warning) = other_sorting(control, name, to).unzip();
    let (to, warning) = (named.as_deref().or(to), warning.unwrap_or_default());
    if yes {
        eprint!("{warning}");
    } else if !warning.is_empty() && !confirm(&warning, "you will rebuild the indexes", &format!("move {name}"))? {
        return Ok(sysexits::USAGE);
    }
    let before = verdict::before(control, name);
    let reply = forward::switchover(control, name, to)?;
    print(&steps_text(&reply.steps))?;
    reply.outcome.map_err(ControlError::Refused)?;
    let checked = before.map_or(Ok(()), |before| verdict::of_primary(control, name, &before));
    match checked.and_then(|()| check_steady(control, name)) {
        Ok(()) => Ok(sysexits::OK),
        Err(why) => Err(ControlError::Refused(format!(
            "{name} has moved, but {why}. Correct that, or move it back with: hastmonctl switchover {name}"
        ))),
    }
}

/// Fails if the service has exited on its new primary. A stack counts as started while it retries such a container.
fn check_steady(control: &Path, name: &str) -> Result<(), String> {
    let Some(own) = detail_of(control, name) else { return Ok(()) };
    let detail = match remote_holder(&own) {
        Some(node) => forward::status_on(control, node, name).ok().and_then(|mut all| all.pop()?.outcome.ok()?.detail),
        None => Some(own),
    };
    match detail {
        Some(detail) if detail.is_unsteady => {
            Err(format!("it does not stay up on {}: see hastmonctl explain {name}", detail.node))
        }
        _ => Ok(()),
    }
}

/// The resources that `node` belongs to, including any that only other nodes know.
fn resources_of(view: ClusterView, node: &str) -> Result<Vec<String>, ControlError> {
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

/// With `for_shutdown`, the command succeeds only if the host can be switched off.
pub(super) fn drain(control: &Path, node: &str, for_shutdown: bool, yes: bool) -> Result<u8, ControlError> {
    let names = resources_of(cluster::fetch(control)?, node)?;
    if !unlogged::may_drop(control, &names, |detail| holder(detail) == Some(node), yes)? {
        return Ok(sysexits::USAGE);
    }
    let code = run(control, Drain::new(node, names));
    if code != sysexits::OK {
        return Ok(code);
    }
    let reasons = match why_needed(control, node) {
        Ok(reasons) if reasons.is_empty() => return done(&format!("{node} can be shut down now.\n")),
        Ok(reasons) => reasons,
        Err(error) => vec![format!("it is unknown whether {node} is needed ({error}): see hastmonctl cluster")],
    };
    reasons.iter().for_each(|why| log::warn!("{why}"));
    let flag = if for_shutdown { "--for-shutdown " } else { "" };
    print(&format!("Do NOT shut {node} down yet. To ask again: hastmonctl drain {flag}{node}\n"))?;
    Ok(if for_shutdown { sysexits::TEMPFAIL } else { sysexits::OK })
}

/// Asks the primary of each resource why it could not do without `node`.
fn why_needed(control: &Path, node: &str) -> Result<Vec<String>, ControlError> {
    let (mut by_primary, mut reasons) = (BTreeMap::<_, Vec<String>>::new(), Vec::new());
    for resource in cluster::fetch(control)?.resources {
        if resource.nodes.iter().any(|on| on.node == node) {
            by_primary.entry(resource.runs_on).or_default().push(resource.name);
        }
    }
    for (primary, names) in by_primary {
        let reply = request(control, primary.as_deref(), &names, Operation::CheckOff(node.into()))?;
        reasons.extend(reply.entries.into_iter().filter_map(Result::err));
    }
    Ok(reasons)
}

pub(super) fn undrain(control: &Path, node: &str) -> Result<u8, ControlError> {
    let view = cluster::fetch(control)?;
    let own = view.node.clone();
    let is_partly_detached = |name: &String| {
        let has_mark = DetachMark::new(name, &own).is_set();
        match detail_of(control, name) {
            _ if node == own => false,
            None => has_mark,
            // Once a detach is recorded, the daemon keeps its drains.
            Some(detail) if detail.restrictions.maintenance().is_some() => false,
            Some(detail) => (has_mark && detail.restrictions.drain_of(node).is_some()) || guards_data(&detail, node),
        }
    };
    let (kept, lifted): (Vec<_>, Vec<_>) = resources_of(view, node)?.into_iter().partition(is_partly_detached);
    if kept.is_empty() {
        return Ok(run(control, Drain::undo(node, lifted)));
    }
    show_pause_reply(&request(control, None, &lifted, Operation::Lift(Scope::Node(node.into())))?)?;
    for name in kept {
        log::error!(
            "{name} stays off {node}, because it is partly detached here. Next: hastmonctl detach --undo {name}"
        );
    }
    Ok(sysexits::REFUSED)
}

/// Returns the exit code.
fn run(control: &Path, drain: Drain) -> u8 {
    let send = |ask: &Ask| match ask {
        Ask::Operate(names, operation) => request(control, None, names, operation.clone()).map(Answer::Operated),
        Ask::Locate(name) => Ok(Answer::Located(detail_of(control, name).as_ref().and_then(holder).map(String::from))),
        Ask::Switchover(name) => {
            images::last_node(control, name).inspect(|node| images::refresh(control, name, node));
            forward::switchover(control, name, None).map(Answer::Switched)
        }
    };
    let outcome =
        procedure::run(drain, |round| round.iter().map(|ask| send(ask).map_err(procedure::failure)).collect());
    let Err(failure) = outcome else { return sysexits::OK };
    failure.to_string().lines().for_each(|line| log::error!("{line}"));
    if matches!(failure, Failure::Refused(_)) { sysexits::REFUSED } else { sysexits::OSERR }
}
