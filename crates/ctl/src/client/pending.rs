//! Finds out why a daemon has not replied to a request yet.

use std::path::Path;
use std::time::Duration;

use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::reply::{Reply, StatusReply};
use hastmon_core::wire::request::{Request, Via};

use super::{call, read_reply, send};
use crate::waiting::progress::Work;
use crate::waiting::{Look, Wait};

/// The time for a daemon to send the status with the reason. It never blocks.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The wait for a request that the daemon of `node`, or else the local one, usually answers at once.
pub(super) fn wait_for_daemon(node: Option<&str>) -> Wait {
    Wait::new(no_reply(node))
}

/// The wait for the reply of the daemon of `node`, or else of the local one.
pub(super) fn wait_for(control: &Path, node: Option<&str>, request: &Request) -> Wait {
    let (names, usual) = match request {
        Request::Operate { resources, .. } => (resources.clone(), "the command has not finished"),
        Request::Switchover { resource, .. } => (vec![resource.clone()], "the switchover has not finished"),
        Request::Replica { resource, .. } => (vec![resource.clone()], "the copy has not finished the command"),
        Request::Pause { resources, .. } | Request::Resume { resources } => {
            (resources.clone(), "the other nodes have not confirmed the change")
        }
        Request::Reload => {
            let place = node.unwrap_or("this host");
            return Wait::new(format!("hastmon on {place} reads the configuration and checks its parts"));
        }
        _ => return wait_for_daemon(node),
    };
    let (control, node, request) = (control.to_owned(), node.map(str::to_owned), request.clone());
    Wait::asking(move || match look_up(&control, node.as_deref(), &names, &request) {
        Ok(Some(look)) => look,
        Ok(None) => Look::Reason(format!("{}: {usual}", names.first().map_or("", String::as_str))),
        Err(silence) => Look::Reason(silence),
    })
}

fn no_reply(node: Option<&str>) -> String {
    format!("hastmon on {} has not replied yet", node.unwrap_or("this host"))
}

/// The reason that a daemon gives, if any. The error names a daemon that does not answer.
fn look_up(control: &Path, node: Option<&str>, names: &[String], request: &Request) -> Result<Option<Look>, String> {
    let mut details = details_on(control, None, names).ok_or_else(|| no_reply(None))?;
    if node.is_some() {
        details = details_on(control, node, names).ok_or_else(|| no_reply(node))?;
    }
    if matches!(request, Request::Switchover { .. } | Request::Replica { .. })
        && let Some(work) = details.iter().find_map(|(name, detail)| Work::of(name, detail))
    {
        return Ok(Some(Look::Work(work)));
    }
    match (request, details.first()) {
        // Only the primary knows why it has not begun to stop.
        (Request::Switchover { .. }, Some((_, detail))) => {
            let primary = detail.runs_on.as_deref().filter(|primary| *primary != detail.node);
            let of_primary = primary.and_then(|primary| details_on(control, Some(primary), names));
            details.splice(..0, of_primary.unwrap_or_default());
        }
        (Request::Replica { .. }, Some((name, detail))) => {
            let Some(data) = &detail.replication else { return Ok(None) };
            let own = data.copies.iter().find(|copy| copy.node == detail.node);
            let state = own.map(|copy| copy.describe(data.is_synchronous));
            return Ok(
                state.map(|state| Look::Reason(format!("{name}: the command has not finished. The copy on {state}")))
            );
        }
        _ => {}
    }
    let reason =
        details.iter().find_map(|(name, detail)| Some(format!("{name}: {}", detail.command_waits_for.as_ref()?)));
    Ok(reason.map(Look::Reason))
}

fn details_on(control: &Path, node: Option<&str>, names: &[String]) -> Option<Vec<(String, StatusDetail)>> {
    let request = Request::Status { resources: names.to_vec() };
    let reply = match node {
        Some(_) => StatusReply::decode(&call(control, node, &request.encode(Via::ControlSocket), TIMEOUT).ok()?).ok(),
        None => read_reply(send(control, &request, Some(TIMEOUT)), control, StatusReply::decode).ok(),
    };
    let Reply::Entries(entries) = reply? else { return None };
    Some(entries.into_iter().filter_map(|entry| Some((entry.resource, entry.outcome.ok()?.detail?))).collect())
}
