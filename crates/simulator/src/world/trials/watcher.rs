//! The daemon's task that watches an open trial: stores each phase, asks the other nodes, and performs the undo. It
//! follows `crates/daemon/src/daemon/apply/trial/undo.rs`. All simulated nodes have the same release.

use std::time::Duration;

use hastmon_cluster::rollout::guard::{Act, Guard};
use hastmon_cluster::rollout::{Order, Standings};
use hastmon_core::time::Instant;
use hastmon_core::wire::reply::ReloadReply;
use hastmon_core::wire::request::Request;

use crate::world::World;
use crate::world::calls::{Call, Message, ORDER_TIMEOUT, Reply};
use crate::world::tasks::Task;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause after a failed action.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

async fn with_guard<T: 'static>(task: &Task, job: impl FnOnce(&mut Guard, Instant) -> T + 'static) -> T {
    let (host, now) = (task.host, task.clock().await);
    task.with(move |world| job(&mut world.trial_node(host).guard, now)).await
}

pub(super) async fn run(task: Task) {
    let host = task.host;
    while with_guard(&task, |guard, _| guard.record().phase.is_open() || !guard.is_stored()).await {
        let order = with_guard(&task, Guard::poll).await;
        let mut outcome = Ok(());
        if !with_guard(&task, |guard, _| guard.is_stored()).await {
            outcome = task.with(move |world| world.store_trial(host)).await;
            let phase =
                with_guard(&task, |guard, _| format!("{:?} {}", guard.record().phase, guard.record().why)).await;
            task.log("trial", format!("stores {phase}: {outcome:?}")).await;
        }
        if let Some(order) = order {
            outcome = advance(&task, order).await.and(outcome);
        }
        let interval = with_guard(&task, |guard, _| guard.record().terms.poll_interval()).await;
        task.sleep(if outcome.is_ok() { interval } else { RETRY_INTERVAL }).await;
    }
    task.with(move |world| {
        world.trial_node(host).is_watched = false;
        world.check_trial_end(host);
    })
    .await;
}

async fn advance(task: &Task, order: Order) -> Result<(), String> {
    let (host, terms) = (task.host, with_guard(task, |guard, _| guard.record().terms.clone()).await);
    let (id, all) = (terms.id, task.ask_nodes(&terms.nodes, &order).await);
    let me = task.with(move |world| world.kernel.host(host).name.clone()).await;
    let step = move |guard: &mut Guard, now| {
        let is_current = guard.record().terms.id == id && guard.poll(now) == Some(order);
        if is_current { guard.step(now, &me, &all) } else { None }
    };
    let Some(act) = with_guard(task, step).await else { return Ok(()) };
    task.log("trial", format!("{act:?}")).await;
    let (to, request) = match act {
        Act::Restore => return restore(task).await,
        Act::Switchover(from, resource, to) => {
            (task.with(move |world| world.host_named(&from)).await, Request::Switchover { resource, to: Some(to) })
        }
        Act::Operate(resources, operation) => (host, Request::Operate { resources, operation, by: "undo".into() }),
    };
    // The next look shows the result.
    let _ = task.call(to, Message::Core(request), ORDER_TIMEOUT).await;
    Ok(())
}

async fn restore(task: &Task) -> Result<(), String> {
    let host = task.host;
    let write = move |world: &mut World| {
        // A full state directory must not keep the service down.
        let _ = world.store_trial(host);
        let old = world.trial_node(host).sets.old;
        world.write_files(host, old)
    };
    task.with(write).await?;
    if with_guard(task, |guard, _| guard.has_new()).await {
        match task.call(host, Message::Core(Request::Reload), RELOAD_TIMEOUT).await {
            Ok(Reply::Core(reply)) if matches!(ReloadReply::decode(&reply), Ok(ReloadReply::Done(_))) => {}
            other => return Err(format!("{other:?}")),
        }
    }
    with_guard(task, |guard, _| guard.on_restored()).await;
    Ok(())
}

impl Task {
    /// Sends an order to these nodes, and returns the replies of those that answer.
    pub(crate) async fn ask_nodes(&self, nodes: &[String], order: &Order) -> Standings {
        let (names, message) = (nodes.to_vec(), Message::Order(order.clone()));
        let calls = self.with(move |world| {
            let call =
                |node: &String| Call { to: world.host_named(node), message: message.clone(), timeout: ORDER_TIMEOUT };
            names.iter().map(call).collect()
        });
        let mut all = Standings::new();
        for (node, outcome) in nodes.iter().zip(self.call_all(calls.await).await) {
            if let Ok(Reply::Standing(standing)) = outcome {
                all.insert(node.clone(), *standing);
            }
        }
        all
    }
}
