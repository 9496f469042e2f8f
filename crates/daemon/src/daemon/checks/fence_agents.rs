//! Tests the fence agents now and then. An agent is used even after it has failed a test.

use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Config, Resource};
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::script::fence;
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Source};
use hastmon_replica::message::Message;
use tokio::sync::{mpsc, oneshot};

use super::schedule::Pace;
use crate::daemon::LoopEvent;

/// Some management controllers become unstable when they are polled often.
const INTERVAL: Duration = Duration::from_secs(3600);
const PACE: Pace = Pace {
    settle: Duration::ZERO,
    first_pause: INTERVAL,
    needs_confirmation: false,
    interval: INTERVAL,
    // More frequent logins with a wrong password could lock the account.
    open_interval: Duration::from_secs(600),
    average_pause: Duration::ZERO,
};

/// Tests the agents of a configuration, now and periodically. Dropping a handle ends the tests of one agent.
pub(in crate::daemon) fn watch<'a>(
    to_loop: &mpsc::Sender<LoopEvent>,
    starter: &Rc<Starter>,
    config: &'a Config,
    resources: impl Iterator<Item = &'a Resource>,
) -> Vec<oneshot::Receiver<()>> {
    let mut handles = Vec::new();
    for (agent, limit) in fence::agents_in_use(config, resources) {
        let (agent, starter, to_loop, me) = (agent.clone(), Rc::clone(starter), to_loop.clone(), config.node.clone());
        let (mut wanted, handle) = oneshot::channel();
        handles.push(handle);
        spawn_local(async move {
            let summary = Message::public(format!("the fence agent for {} does not work on {me}", agent.node));
            let check = async || {
                let fault =
                    fence::monitor_result(starter.start(fence::monitor_command(&agent)).await, limit).await.err();
                let finding = |why| Finding::new(CauseName::FencingFails, false, summary.clone()).because(why);
                Some((Vec::from_iter(fault.map(finding)), Duration::ZERO))
            };
            tokio::select! {
                biased;
                () = wanted.closed() => {}
                // The core logs the changes.
                () = super::repeat((Source::FenceAgent(agent.node.clone()), PACE), to_loop, check, |_| {}) => {}
            }
        });
    }
    handles
}
