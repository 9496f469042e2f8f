//! Queries about health probes and the moves that they cause.

use hastmon_core::types::State;

use super::World;
use crate::event_queue::Time;
use crate::kernel::ids::ResourceId;

impl World {
    /// Whether each resource runs on one host and does not hang, and its daemon finds that all configured probes pass.
    pub(crate) fn passes_probes(&self) -> bool {
        self.kernel.resources().zip(self.kernel.exclusions()).all(|(resource, of)| {
            let &[host] = of.running() else { return false };
            let Some(found) = self.daemon(host).and_then(|daemon| daemon.core.resource(&resource.name())) else {
                return false;
            };
            let configured = found.settings().checks.len() + found.settings().requirements.len();
            found.health().probes().filter(|(report, _)| report.is_sound()).count() == configured
                && found.state() == Some(State::Run)
                && !self.kernel.site_state((host, resource)).is_hung
        })
    }

    /// How often, after `since`, a resource has started on a host other than the one where it stopped.
    pub(crate) fn moves_since(&self, resource: ResourceId, since: Time) -> usize {
        let Some(of) = self.kernel.exclusions().nth(resource.0) else { return 0 };
        let pairs = of.changes.iter().zip(of.changes.iter().skip(1));
        pairs.filter(|((_, from, _), (at, to, starts))| *starts && *at >= since && from != to).count()
    }
}
