//! `hastmonctl drain` and `undrain`: sends the requests of the real [`Drain`], as `crates/ctl/src/operate.rs` does.

use std::time::Duration;

use hastmon_cluster::drain::{Answer, Ask, Drain};
use hastmon_cluster::procedure::Failure;
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, Reply, StatusReply, SwitchoverReply};
use hastmon_core::wire::request::Request;

use super::{decode, run_procedure};
use crate::kernel::ids::HostId;
use crate::world::World;
use crate::world::calls::Message;
use crate::world::tasks::Task;

/// The daemons enforce all time limits, so the command needs no real one.
const TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Drains `target`. Its success is recorded as one command, so that `operations.rs` checks what the operator was told.
pub(crate) async fn drain(task: &Task, target: HostId) -> Result<(), Failure> {
    let (node, resources) = begin(task, "drain", target).await;
    let began = task.with(|world| world.now()).await;
    run(task, Drain::new(&node, resources)).await?;
    task.with(move |world| {
        world.count("completed drains");
        world.kernel.record_success(Operation::Restrict(Scope::Node(node)), began);
    })
    .await;
    Ok(())
}

pub(crate) async fn undrain(task: &Task, target: HostId) -> Result<(), Failure> {
    let (node, resources) = begin(task, "undrain", target).await;
    run(task, Drain::undo(&node, resources)).await
}

async fn begin(task: &Task, command: &str, target: HostId) -> (String, Vec<String>) {
    let host = task.host;
    let names =
        move |world: &mut World| (world.kernel.host(target).name.clone(), world.kernel.host(host).resource_names());
    let (node, resources) = task.with(names).await;
    task.log("ctl", format!("{command} {node}")).await;
    (node, resources)
}

async fn run(task: &Task, drain: Drain) -> Result<(), Failure> {
    let send_round = async |asks: Vec<Ask>| {
        let mut replies = Vec::new();
        for ask in asks {
            replies.push(send(task, ask).await);
        }
        replies
    };
    run_procedure(task, drain, send_round).await
}

async fn send(task: &Task, ask: Ask) -> Result<Answer, Failure> {
    match ask {
        Ask::Operate(resources, operation) => {
            let request = Request::Operate { resources, operation, by: "operator".to_string() };
            let outcome = task.call(task.host, Message::Core(request), TIMEOUT).await;
            decode(outcome, PauseReply::decode).map(Answer::Operated)
        }
        Ask::Locate(resource) => Ok(Answer::Located(holder(task, &resource).await)),
        Ask::Switchover(resource) => {
            let to = match holder(task, &resource).await {
                Some(node) => task.with(move |world| world.host_named(&node)).await,
                None => task.host,
            };
            let outcome = task.call(to, Message::Core(Request::Switchover { resource, to: None }), TIMEOUT).await;
            decode(outcome, SwitchoverReply::decode).map(Answer::Switched)
        }
    }
}

/// The node that runs the resource, or is in contact and holds its lease, according to the local `status`.
async fn holder(task: &Task, resource: &str) -> Option<String> {
    let request = Request::Status { resources: vec![resource.to_string()] };
    let outcome = task.call(task.host, Message::Core(request), TIMEOUT).await;
    let Reply::Entries(mut entries) = decode(outcome, StatusReply::decode).ok()? else { return None };
    let detail = entries.pop()?.outcome.ok()?.detail?;
    let is_primary = |node: &String| detail.nodes.iter().any(|of| of.node == *node && of.role == Some(Role::Primary));
    detail.runs_on.clone().or(detail.bound.clone().map(|(node, _)| node).filter(is_primary))
}
