//! Passes the findings of the periodic checks to the resources that they concern.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_replica::finding::{Finding, Source};

use super::{Action, Daemon, DaemonStep};
use crate::event::Event;

impl Daemon {
    pub(super) fn on_findings(&mut self, step: &mut DaemonStep<'_>, source: &Source, findings: &[Finding]) {
        let (mut outdated, mut had_findings) = (Vec::<String>::new(), false);
        for of in self.resources() {
            let is_concerned = match source {
                Source::NextStart => true,
                Source::FenceAgent(node) => of.settings().fence_agent(node).is_some(),
                Source::Hosts(resource) | Source::Images(resource) => of.settings().name == *resource,
            };
            let known = of.inbound().findings_of(source);
            if is_concerned && known != findings {
                outdated.push(of.settings().name.clone());
                had_findings |= !known.is_empty();
            }
        }
        for name in &outdated {
            self.with_named(step, name, |supervisor, _| supervisor.set_findings(source, findings));
        }
        // The history has each change of a fence agent once, for all resources.
        let Source::FenceAgent(node) = source.clone() else { return };
        let event = match findings.first() {
            Some(first) if !had_findings && !outdated.is_empty() => {
                Event::FenceAgentFailed { node, why: first.detail.to_string() }
            }
            None if had_findings => Event::FenceAgentRecovered { node },
            _ => return,
        };
        step.out.push(Action::Event(None, event));
    }
}
