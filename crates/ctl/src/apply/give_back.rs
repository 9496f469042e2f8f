//! After a rollback, lets the services that the last `apply` adopted run without hastmon again.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_cluster::call::checked;
use hastmon_cluster::rollout::give_back;
use hastmon_core::preview::Effect;
use hastmon_host::cluster::apply::{RESOURCE, Report, Step, request};
use hastmon_host::script::printable;

use super::commit;
use super::nodes::Nodes;
use crate::cli::ApplyArgs;
use crate::client::{ControlError, print};
use crate::verdict;

/// Applies only if the node is lost. Its daemon enforces `start_timeout`.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The adopted parts that a rollback removes.
#[derive(Default)]
pub(super) struct GiveBack {
    /// The node, the resource and the parts of each service that is started again.
    services: Vec<(String, String, String)>,
    /// The lines that precede the operator's confirmation.
    pub(super) notes: String,
}

impl GiveBack {
    /// A service returns only to a node that runs it now, because any other may have old data. With `always`, it
    /// returns to its host in any case.
    pub(super) fn plan(options: &ApplyArgs, always: bool, reports: &BTreeMap<&str, Report>, absent: &[&str]) -> Self {
        let mut plan = Self::default();
        if !options.rollback {
            return plan;
        }
        let mut notes = BTreeMap::new();
        for (node, report) in reports {
            for (name, parts) in &report.adopted {
                let (effect, parts) = (report.preview.effects.get(name), printable::line(parts));
                let remedy = if options.at_once || !absent.is_empty() {
                    "roll back while all nodes answer, and without --at-once".to_owned()
                } else if always || matches!(effect, Some(Effect::Stopped | Effect::Restarted | Effect::Readdressed)) {
                    notes.insert(name, format!("{name}: {parts} will then run on {node} without hastmon, as before\n"));
                    plan.services.push((node.to_string(), name.clone(), parts));
                    continue;
                } else {
                    format!("first run: hastmonctl switchover {name} {node}")
                };
                let warning = format!("warning: {parts} will stay STOPPED. To give it back to {node}, {remedy}\n");
                notes.entry(name).or_insert(warning);
            }
        }
        Self { notes: notes.into_values().collect(), ..plan }
    }

    /// Call this when the rollback is in effect on the nodes `reached`.
    pub(super) fn run(&self, nodes: &Nodes<'_>, reached: &[&str]) -> Result<(), ControlError> {
        let (mut started, mut failures) = (String::new(), Vec::new());
        for (node, name, parts) in &self.services {
            let look = || give_back::has_stopped(name, reached.len(), &commit::look(nodes, reached));
            let outcome = verdict::wait(name, Duration::ZERO, look).and_then(|()| {
                let reply = nodes.send(node, &request(Step::GiveBack, None).with_str(RESOURCE, name), START_TIMEOUT);
                reply.and_then(checked).map_err(|error| printable::line(&error.to_string()))
            });
            match outcome {
                Ok(_) => started += &format!("{parts} runs on {node} without hastmon again.\n"),
                Err(why) => failures.push(format!(
                    "{parts} was not started: {why}. Make sure that no host runs it, then enable and start it on {node}"
                )),
            }
        }
        print(&started)?;
        if failures.is_empty() { Ok(()) } else { Err(ControlError::Refused(failures.join("\n"))) }
    }
}
