//! Records the results of the periodic tests of fence agents. They only warn: an agent is used even after it failed one.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Action, Daemon, DaemonStep};
use crate::event::Event;

impl Daemon {
    /// Passes a result to the resources that use the agent, and reports a change once for all of them.
    pub(super) fn on_fence_agent_checked(&mut self, step: &mut DaemonStep<'_>, node: String, fault: Option<String>) {
        let users = self.resources().iter().filter(|of| of.settings().fence_agent(&node).is_some());
        let outdated = users.filter(|of| of.inbound().fence.agent_faults.get(&node) != fault.as_ref());
        let names: Vec<String> = outdated.map(|of| of.settings().name.clone()).collect();
        let mut had_failed = false;
        for name in &names {
            self.with_named(step, name, |supervisor, _| had_failed |= supervisor.set_agent_fault(&node, fault.clone()));
        }
        let event = match fault {
            Some(why) if !had_failed && !names.is_empty() => Event::FenceAgentFailed { node, why },
            None if had_failed => Event::FenceAgentRecovered { node },
            _ => return,
        };
        step.out.push(Action::Event(None, event));
    }
}
