//! Decides when the proxies of a resource hold and release its clients. A planned stop waits for the client hold; a
//! failover never does. The lease is renewed meanwhile.
//!
//! [`Clients`] reads the rest of the resource only through [`Facts`] and [`Routes`]. `drive_service.rs` acts on its results.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::context::Context;
use super::facts::Facts;
use super::routes::Routes;
use crate::io::clients::ClientOrder;
use crate::io::ids::WorkerId;
use crate::time::{Duration, Instant};

/// The time to log in to the proxies and record the client hold, before any client is held.
const SETUP_TIME: Duration = Duration::from_secs(15);
/// The new primary has this long to make the proxies reconnect and release them, before the old one releases them.
const SUCCESSOR_TIME: Duration = Duration::from_secs(2);

/// A stop that waits for the client hold.
#[derive(Debug)]
pub(super) enum PlannedStop {
    Handover,
    Restart,
    Failback { node: String, theirs: i32 },
    Shutdown(&'static str),
}

/// A stop whose wait for the proxies is over.
pub(super) struct AnsweredStop {
    pub(super) stop: PlannedStop,
    /// An error if the clients are not held.
    pub(super) result: Result<(), String>,
}

/// The client hold of one resource.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    hold: Option<Box<Hold>>,
    is_served: bool,
    /// Why the last `restart` did not take place.
    pub(super) restart_refusal: Option<String>,
    /// The proxies whose release has failed, each with the error.
    pub(super) unreleased: Vec<(String, String)>,
}

#[derive(Debug)]
struct Hold {
    id: u64,
    /// The worker that is to stop the resource.
    worker: Option<WorkerId>,
    /// Present until the proxies have answered.
    waiting: Option<PlannedStop>,
    deadline: Instant,
}

impl Clients {
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(self.hold.as_ref()?.deadline)
    }

    /// Whether a client hold has been requested and has not ended.
    pub(super) const fn has_hold(&self) -> bool {
        self.hold.is_some()
    }

    /// Whether a planned stop is waiting for the proxies.
    pub(super) fn is_awaited(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.waiting.is_some())
    }

    /// The proxies that may still hold clients, for `status`.
    pub(crate) fn unreleased_proxies(&self) -> &[(String, String)] {
        &self.unreleased
    }

    /// Requests a client hold if the stop needs one. Returns true if the stop must wait.
    pub(super) fn request(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, stop: PlannedStop) -> bool {
        self.restart_refusal = None;
        let Some(wait) = facts.settings.proxies.iter().map(|proxy| proxy.wait).max() else { return false };
        if !facts.serves_clients {
            return false;
        }
        if self.hold.is_none() {
            let id = cx.common.seed ^ cx.now.as_nanos();
            // No operator would see the refusal of these.
            let goes_ahead = matches!(stop, PlannedStop::Failback { .. } | PlannedStop::Shutdown(_));
            let deadline = cx.now + SETUP_TIME + wait;
            self.hold = Some(Box::new(Hold { id, worker: facts.active_worker, waiting: Some(stop), deadline }));
            cx.order(facts.settings, ClientOrder::Hold { id, goes_ahead });
        }
        self.is_awaited()
    }

    /// Handles the answer of the proxies, and returns the stop that has waited for it. If that stop is then refused,
    /// `end_unneeded_hold` finds the resource running.
    pub(super) fn on_held(
        &mut self,
        cx: &mut Context<'_>,
        facts: &Facts<'_>,
        id: u64,
        result: Result<(), String>,
    ) -> Option<AnsweredStop> {
        let Some(hold) = self.hold.as_mut().filter(|hold| hold.id == id) else {
            cx.order(facts.settings, ClientOrder::Release(id));
            return None;
        };
        let limit = facts.settings.proxies.iter().map(|proxy| proxy.limit).max();
        hold.deadline = cx.now + limit.unwrap_or_default();
        let stop = hold.waiting.take()?;
        if hold.worker != facts.active_worker {
            return None;
        }
        let result = result.map_err(|why| {
            format!("the clients cannot be held, so nothing was stopped: {why}. To go ahead despite that, set optional=on in its line")
        });
        Some(AnsweredStop { stop, result })
    }

    /// Orders the proxies to serve, each time that clients begin to reach the resource on this node.
    pub(super) fn check_served(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, routes: &Routes) {
        let has_clients = !facts.settings.proxies.is_empty()
            || facts.settings.routes.iter().any(|route| route.address().is_some())
            || facts.program.has_machine()
            || facts.program.floating_addresses().next().is_some();
        let is_served = has_clients && facts.serves_clients && routes.lead_here(facts);
        if is_served && !self.is_served {
            cx.order(facts.settings, ClientOrder::Serve);
        }
        self.is_served = is_served;
    }

    /// Ends a wait for proxies that do not answer, and returns the stop that has waited.
    pub(super) fn check_timeout(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<AnsweredStop> {
        let hold = self.hold.as_ref()?;
        if hold.waiting.is_none() || cx.now < hold.deadline {
            return None;
        }
        self.on_held(cx, facts, hold.id, Err("a proxy has not answered in time".to_string()))
    }

    /// Releases the clients if the resource stays here or their time is over. Shortens that time once another node serves.
    pub(super) fn end_unneeded_hold(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>, routes: &Routes) {
        let Some(hold) = &mut self.hold else { return };
        let stays = facts.serves_clients && facts.machine.is_some_and(|machine| !machine.has_client_hold());
        if hold.waiting.is_none() && (stays || cx.now >= hold.deadline) {
            cx.order(facts.settings, ClientOrder::Release(hold.id));
            self.hold = None;
        } else if let Some(successor) = facts.inbound.runs_on()
            && routes.awaited_on(facts, successor).is_none()
        {
            hold.deadline = hold.deadline.min(cx.now + SUCCESSOR_TIME);
        }
    }
}

#[cfg(test)]
mod tests;
