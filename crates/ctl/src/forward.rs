//! Sends a request to the node that can answer it, so that a command works on any node.

use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{CallError, checked};
use hastmon_core::types::Role;
use hastmon_core::wire::MissingField;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{Entry, ExplainReply, Reply, ResourceStatus, StatusReply, SwitchoverReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request, Via};

use crate::client::{ControlError, call, query, query_within, status};

/// The daemons enforce the time limits of the hooks and detect a dead node, so a command needs no real limit here.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The time limit for a request that another node answers at once.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a request to `node`, or to the local daemon, and waits as long as it takes.
pub(super) fn ask<T>(
    control: &Path,
    node: Option<&str>,
    request: &Request,
    decode: fn(&List) -> Result<T, MissingField>,
) -> Result<T, ControlError> {
    if node.is_none() {
        return query_within(control, request, decode, None);
    }
    let reply = call(control, node, &request.encode(Via::ControlSocket), COMMAND_TIMEOUT)?;
    decode(&reply).map_err(|error| CallError::Lost(error.to_string()).into())
}

pub(super) fn detail_of(control: &Path, resource: &str) -> Option<StatusDetail> {
    let entry = status(control, &[resource.to_string()]).ok()?.pop().filter(|_| resource != ALL_RESOURCES)?;
    entry.outcome.ok()?.detail
}

fn role_on(detail: &StatusDetail, node: &str) -> Option<Role> {
    detail.nodes.iter().find(|known| known.node == node)?.role
}

/// The node that runs the resource, or is in contact and holds its lease.
pub(super) fn holder(detail: &StatusDetail) -> Option<&str> {
    let bound = detail.bound.as_ref().map(|(node, _)| node.as_str());
    detail.runs_on.as_deref().or(bound.filter(|node| role_on(detail, node) == Some(Role::Primary)))
}

/// The holder, unless it is this node.
pub(super) fn remote_holder(detail: &StatusDetail) -> Option<&str> {
    holder(detail).filter(|node| *node != detail.node)
}

/// The other node that holds the resource, if it accepts commands from this one. Otherwise logs why it does not.
pub(super) fn controllable_holder(control: &Path, resource: &str) -> Option<String> {
    let holder = remote_holder(&detail_of(control, resource)?)?.to_string();
    // Like a command, this request needs the secret.
    let about = call(control, Some(&holder), &Request::About.encode(Via::ControlSocket), QUERY_TIMEOUT);
    about.and_then(checked).inspect_err(|error| log::warn!("{error}")).is_ok().then_some(holder)
}

/// The status of a resource on another node.
pub(super) fn status_on(control: &Path, node: &str, resource: &str) -> Result<Vec<Entry<ResourceStatus>>, String> {
    let request = Request::Status { resources: vec![resource.to_string()] };
    match ask(control, Some(node), &request, StatusReply::decode).map_err(|error| error.to_string())? {
        Reply::Entries(entries) => Ok(entries),
        Reply::Failed(error) => Err(format!("Received error {error} from hastmon on {node}.")),
    }
}

/// Requests a switchover from the node that runs the resource. A node requests one to itself over its own link.
pub(super) fn switchover(control: &Path, resource: &str, to: Option<&str>) -> Result<SwitchoverReply, ControlError> {
    let request = Request::Switchover { resource: resource.to_string(), to: to.map(ToString::to_string) };
    let detail = detail_of(control, resource);
    let detail = detail.filter(|detail| to != Some(&detail.node));
    let Some(holder) = detail.as_ref().and_then(remote_holder) else {
        return ask(control, None, &request, SwitchoverReply::decode);
    };
    match ask(control, Some(holder), &request, SwitchoverReply::decode) {
        Ok(reply) => Ok(SwitchoverReply {
            outcome: reply.outcome.map_err(|why| format!("on {holder}: {why}")),
            steps: steps_on(holder, reply.steps),
        }),
        // The holder has done nothing. The local refusal says where to run the command instead.
        Err(ControlError::Call(error)) if !matches!(error, CallError::Lost(_)) => {
            let reply = ask(control, None, &request, SwitchoverReply::decode)?;
            let outcome = reply.outcome.map_err(|why| format!("{why}. The request was not passed on: {error}"));
            Ok(SwitchoverReply { outcome, ..reply })
        }
        Err(error) => Err(error),
    }
}

/// Rewords the steps of a switchover on `node` for a reader on another node.
fn steps_on(node: &str, steps: Vec<(String, Duration)>) -> Vec<(String, Duration)> {
    let reword = |step: String| step.strip_suffix(" here").map_or(step.clone(), |what| format!("{what} on {node}"));
    steps.into_iter().map(|(step, took)| (reword(step), took)).collect()
}

/// This node's explanation. A witness sees neither scripts nor checks, so it adds the explanation of the primary, or if
/// there is none, those of the standbys.
pub(super) fn explain(control: &Path, resource: &str, is_brief: bool) -> Result<Vec<(String, String)>, ControlError> {
    let request = Request::Explain { resource: resource.to_string(), is_brief };
    let mut sentences = query(control, &request, ExplainReply::decode)?.0.map_err(ControlError::Refused)?;
    let needs_more =
        |of: &StatusDetail| role_on(of, &of.node) == Some(Role::Witness) && of.restrictions.stop().is_none();
    let Some(detail) = detail_of(control, resource).filter(needs_more) else { return Ok(sentences) };
    let candidates = detail.nodes.iter().filter(|node| matches!(node.role, Some(Role::Primary | Role::Secondary)));
    for node in candidates.map(|node| node.node.as_str()).filter(|node| holder(&detail).is_none_or(|it| it == *node)) {
        let reply = call(control, Some(node), &request.encode(Via::ControlSocket), QUERY_TIMEOUT);
        let reply = reply.map_err(|error| error.to_string());
        match reply.and_then(|reply| ExplainReply::decode(&reply).map_err(|error| error.to_string())?.0) {
            Ok(mut more) => {
                more.retain(|sentence| !sentences.contains(sentence));
                sentences.extend(more.into_iter().map(|(title, text)| (format!("{title}, on {node}"), text)));
            }
            Err(why) => sentences.push((format!("On {node}"), why)),
        }
    }
    Ok(sentences)
}
