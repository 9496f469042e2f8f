//! A worker that rests, and what the keeper (`keeper.rs`) does for it.

use super::{Context, Rests, Supervisor, standby};
use crate::config::Address;
use crate::daemon::ids::ConnId;
use crate::lease::Ask;
use crate::pair::is_fenced_pair;
use crate::rest::FIRST_CALL_BEATS;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::worker::order::Order;

impl Supervisor {
    /// Whether the worker may: nothing is under way that it does not know of yet.
    pub(crate) fn may_rest(&self, now: Instant) -> bool {
        let is_busy = self.leaving || self.is_paused() || self.switchover.is_some() || self.wanted_by.is_some();
        // Of two nodes the holder must be the first to notice that they do not hear each other.
        let must_watch = self.peers.fence.is_busy() || (self.latest.acts_as_primary && is_fenced_pair(&self.settings));
        // The keeper holds back what a watchdog is told, so one that rests must have been told last that a primary runs.
        let must_watch = must_watch || (self.role == Role::Watchdog && !self.latest.watch.is_heard);
        self.running().is_some() && !is_busy && !must_watch && !self.is_called_back(now)
    }

    /// A node has just connected that the worker does not reach: it calls that one first. What it has tried before that came to nothing.
    fn is_called_back(&self, now: Instant) -> bool {
        let missing = self.lease_report().into_iter().flat_map(|lease| &lease.missing);
        let span = self.settings.heartbeat_interval * FIRST_CALL_BEATS;
        missing.map(|(node, _)| node).any(|node| self.peers.has_just_come(now, node, span))
    }

    /// Until when the worker has said that it holds the lease.
    #[cfg(test)]
    pub(crate) const fn lease_until(&self) -> Option<Instant> {
        self.lease_until
    }

    /// The worker has been told to rest, and says whether it does.
    pub(crate) fn on_rest(&mut self, now: Instant) {
        self.latest.rests = Rests::Asked;
        self.expect_word(now);
    }

    /// It rests, and is alive.
    pub(crate) fn on_alive(&mut self, cx: &mut Context<'_>) {
        self.on_word(cx);
        if self.latest.rests == Rests::Asked {
            self.latest.rests = Rests::Sleeps;
        }
    }

    /// A worker that rests has been asked for a sign of life.
    pub(crate) fn on_sign_asked(&mut self, now: Instant) {
        if self.latest.rests == Rests::Sleeps {
            self.on_rest(now);
        }
    }

    /// How late `status` was called at worst for a worker that rests.
    pub(crate) fn note_lateness(&mut self, lateness: Option<Duration>) {
        self.report.iter_mut().for_each(|report| report.lateness = lateness);
    }

    /// A majority has renewed the lease of a worker that rests.
    pub(crate) fn on_lease_kept(&mut self, until: Instant) {
        self.lease_until = Some(until);
        if let Some(lease) = self.report.as_mut().and_then(|report| report.lease.as_mut()) {
            (lease.until, lease.runs_until) = (Some(until), Some(until));
        }
    }

    /// Its worker holds the lease, and renews it by itself.
    pub(crate) fn holds_awake(&self, now: Instant) -> bool {
        self.latest.rests == Rests::No && self.lease_until.is_some_and(|until| now < until)
    }

    /// The addresses of the nodes that its worker reaches.
    pub(crate) fn reached(&self) -> impl Iterator<Item = &Address> {
        let reaches =
            |node: &str| self.lease_report().is_some_and(|lease| lease.in_force.iter().any(|(of, _)| of == node));
        self.settings.addresses().filter(move |to| self.settings.node_at(to).is_some_and(reaches))
    }

    /// The connections to this address have died without a word.
    pub(crate) fn call_again(&self, cx: &mut Context<'_>, address: &Address) {
        if self.settings.addresses().any(|to| to == address) {
            self.order(cx, Order::CallAgain(address.clone()));
        }
    }

    /// It rests no more.
    pub(crate) fn on_woken(&mut self, now: Instant) {
        self.peers.fence.wake(now);
        self.latest.rests = Rests::No;
        self.expect_word(now);
    }

    /// Whether this node goes on voting for its own worker, as a matter of course.
    pub(crate) fn vote_again(&mut self, now: Instant, ask: &Ask) -> bool {
        self.peers.vote_again(now, &self.settings, ask)
    }

    /// The main daemon of another node repeats the last beat of a worker there; whether nothing follows from it but what followed from the last one, and
    /// the answer is the same. Otherwise it has to be heard as any ([`on_again`](Self::on_again)).
    pub(crate) fn goes_on(&mut self, now: Instant, conn: ConnId) -> bool {
        let is_calm =
            !self.is_legacy() && self.switchover.is_none() && standby::unfit(now, self) == *self.peers.unfit();
        if !is_calm || !self.peers.goes_on(now, &self.settings, conn, self.here()) {
            return false;
        }
        let Some((node, state)) = self.peers.primary(conn) else { return true };
        let holds = self.peers.has_heard(now, &self.settings, conn);
        let is_known = match self.role {
            Role::Init => true,
            Role::Primary => false,
            Role::Secondary => !holds || self.primary == Some(conn),
            Role::Watchdog => state != State::Run || self.latest.watch.goes_on(now),
        };
        if is_known && holds {
            self.notice.hear(now);
            self.yielded.hear(node);
        }
        is_known
    }

    /// The main daemon of another node repeats the last beat of a worker there; whether the answer is that of the last time.
    pub(crate) fn on_again(&mut self, cx: &mut Context<'_>, conn: ConnId) -> bool {
        let Some(said) = self.peers.repeat(conn) else { return false };
        self.on_said(cx, conn, said);
        self.peers.is_same(conn)
    }
}
