//! Switchover: a primary hands the resource over, or a secondary requests it. The primary shuts down only for a node
//! that has just confirmed that it is ready.

mod preparation;

use alloc::format;
use alloc::string::{String, ToString};

use hastmon_replica::veto::Order;

use self::preparation::{Preparation, Stage};
use super::action::Action;
use super::shared::ShutdownMode;
use super::{RoleMachine, RoleState};
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::worker::exit::ExitReason;

/// The target of a handover has this long to reply, or one heartbeat if that is longer, because a busy host can be
/// slow.
const MIN_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const SHUTTING_DOWN: &str = "another role change is under way";

/// A handover that is waiting for the target node to confirm that it is ready.
#[derive(Debug)]
pub(super) struct Handover {
    to: String,
    /// The deadline for the target's reply.
    reply_deadline: Instant,
    /// A target that has only just got its role must know by this time whether the resource runs there.
    status_deadline: Instant,
    preparation: Preparation,
    clients: ClientHold,
    /// Why the resource has not been stopped yet.
    waits_for: String,
}

/// The last phase before the stop, which the supervisor carries out.
#[derive(Debug, PartialEq, Eq)]
enum ClientHold {
    NotYet,
    Wanted,
    Done(Result<(), String>),
}

impl RoleMachine {
    /// Requests a switchover. A primary hands the resource over to the node `to` if that is ready, or without `to` to
    /// the best ready node. A secondary requests the resource for itself.
    pub fn switch_over(&mut self, to: Option<String>) {
        self.pending_handover = Some((self.now, to));
        let Some(quorum) = &mut self.quorum else { return };
        // A missing node may have returned since the last connection attempt.
        quorum.connect_missing(&mut self.base);
        if matches!(self.role_state, RoleState::Secondary(_)) {
            // The last replies may be from before the primary's election, because an idle node seldom asks.
            quorum.beat_all(self.now, &mut self.base);
        }
    }

    /// Begins a handover from this primary, or reports why it is not possible.
    fn hand_over(&mut self, now: Instant, to: Option<String>) {
        let reply_deadline = self.reply_deadline_from(now);
        let Some(quorum) = &mut self.quorum else { return };
        let is_named = to.is_some();
        let Some(to) = to.or_else(|| quorum.best_successor()) else {
            return self.base.act(Action::RefuseHandover("no secondary is connected".to_string()));
        };
        let why_not = if self.base.shutdown.is_some() {
            Some(SHUTTING_DOWN.to_string())
        } else if !quorum.holds(now) {
            Some("this node does not hold the lease".to_string())
        } else if let Some(veto) = quorum.reply_of(&to).and_then(|reply| reply.readiness.veto.as_ref())
            && veto.order == Order::Switchover
            && !is_named
        {
            Some(veto.finding(&self.base.resource.name, &to, false).text().to_string())
        } else if quorum.may_be_ready_soon(&to) {
            None
        } else {
            quorum.why_not_ready(&to)
        };
        if let Some(why) = why_not {
            return self.base.act(Action::RefuseHandover(why));
        }
        quorum.test_routes(&to, &mut self.base);
        quorum.beat_all(now, &mut self.base);
        let status_deadline = now + self.base.resource.status_timeout;
        let preparation = Preparation::new(now, self.base.resource.longest_stop(), self.base.resource.exec.has_files());
        let clients = if self.base.resource.proxies.is_empty() { ClientHold::Done(Ok(())) } else { ClientHold::NotYet };
        let waits_for = format!("{to} has not confirmed that it is ready");
        self.handover = Some(Handover { to, reply_deadline, status_deadline, preparation, clients, waits_for });
    }

    /// Why a handover has not begun to stop the resource.
    pub(crate) fn why_handover_waits(&self) -> Option<&str> {
        self.handover.as_ref().map(|handover| handover.waits_for.as_str())
    }

    /// Refuses a handover that has not begun to stop the resource.
    pub(crate) fn cancel_handover(&mut self, why: &str) {
        if self.handover.take().is_some() {
            self.base.act(Action::RefuseHandover(why.to_string()));
        }
    }

    /// Whether a handover waits for a checkpoint of this node's data.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.preparation.wants_checkpoint)
    }

    /// Whether a handover waits only for the client hold.
    pub(crate) fn wants_client_hold(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.clients == ClientHold::Wanted)
    }

    /// Whether a handover is about to stop the resource while its clients are held.
    pub(crate) fn has_client_hold(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.clients == ClientHold::Done(Ok(())))
    }

    /// Continues a handover that waits for the client hold. The target must confirm again, because seconds may have passed.
    pub(crate) fn on_client_hold(&mut self, result: Result<(), String>) {
        let reply_deadline = self.reply_deadline_from(self.now);
        let waiting = self.handover.as_mut().filter(|handover| handover.clients == ClientHold::Wanted);
        if let Some((handover, quorum)) = waiting.zip(self.quorum.as_mut()) {
            (handover.clients, handover.reply_deadline) = (ClientHold::Done(result), reply_deadline);
            quorum.beat_all(self.now, &mut self.base);
        }
    }

    /// When a pending switchover may begin. It waits for the first replies to a new role machine, and for a connection
    /// to the node that it needs. A secondary waits for a reply from the primary.
    fn handover_start(&self) -> Option<Instant> {
        let ((asked, to), quorum) = self.pending_handover.as_ref().zip(self.quorum.as_deref())?;
        let is_requester = matches!(self.role_state, RoleState::Secondary(_));
        let has_partner = quorum.replies().any(|(node, reply)| match to {
            _ if is_requester => reply.role == Role::Primary,
            Some(to) => node == to,
            None => reply.role == Role::Secondary,
        });
        Some(if !has_partner && (is_requester || quorum.awaits_first_reply()) {
            *asked + MIN_REPLY_TIMEOUT
        } else if is_requester || (quorum.holds(self.now) && quorum.reaches_all()) {
            *asked
        } else {
            quorum.began() + MIN_REPLY_TIMEOUT
        })
    }

    /// Begins the switchover that an operator has requested, from this node or to it.
    fn begin_switchover(&mut self, now: Instant, to: Option<String>) {
        match self.role_state {
            RoleState::Primary(_) => self.hand_over(now, to),
            RoleState::Secondary(_) => self.request_handover(now),
            RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => {}
        }
    }

    fn reply_deadline_from(&self, asked: Instant) -> Instant {
        asked + self.base.heartbeat().max(MIN_REPLY_TIMEOUT)
    }

    /// The next deadline of a switchover: for the target's reply, for this node to become ready, or for a pending one
    /// to begin.
    pub(super) fn handover_deadline(&self) -> Option<Instant> {
        self.handover
            .as_ref()
            .map(|handover| handover.reply_deadline)
            .or_else(|| self.ready_by())
            .or_else(|| self.handover_start())
    }

    /// Makes this secondary request a handover from the primary, as soon as it is ready.
    fn request_handover(&mut self, now: Instant) {
        self.request_handover_until = Some(now + self.base.resource.status_timeout);
    }

    /// The time by which this secondary must be ready to request a handover. A new role machine must first run `status`
    /// and connect to the peers, as happens when switching back right after a switchover.
    fn ready_by(&self) -> Option<Instant> {
        let (until, began) = (self.request_handover_until?, self.quorum.as_deref()?.began());
        Some(if self.base.has_status() { until.min(began + MIN_REPLY_TIMEOUT) } else { until })
    }

    pub(super) fn check_handover_request(&mut self, now: Instant) {
        let (Some(ready_by), Some(quorum)) = (self.ready_by(), &mut self.quorum) else { return };
        let why_not = match self.base.shutdown {
            Some(_) => Some(SHUTTING_DOWN.to_string()),
            None => match quorum.request_handover(now, &mut self.base) {
                Err(_) if now < ready_by => return,
                asked => asked.err(),
            },
        };
        self.request_handover_until = None;
        why_not.into_iter().for_each(|why| self.base.act(Action::RefuseHandover(why)));
    }

    /// Advances a handover. Nothing is stopped until the target has replied again, because its earlier reply may be
    /// some heartbeats old and the node may be off by now.
    pub(super) fn check_handover(&mut self, now: Instant) {
        let is_due = self.handover_start().is_some_and(|at| now >= at);
        if is_due && let Some((_, to)) = self.pending_handover.take() {
            self.begin_switchover(now, to);
        }
        let reply_deadline = self.reply_deadline_from(now);
        let (Some(handover), Some(quorum)) = (&mut self.handover, &mut self.quorum) else { return };
        let to = &handover.to;
        let why_not = match quorum.has_replied(to) {
            _ if self.base.shutdown.is_some() => Some(SHUTTING_DOWN.to_string()),
            // Wait for the target to become ready. This happens when switching back right after a switchover, and saves
            // the operator from repeating the command.
            true if (quorum.may_be_ready_soon(to) || quorum.tests_routes(to)) && now < handover.status_deadline => {
                handover.reply_deadline = reply_deadline;
                return quorum.beat_soon(now, &self.base);
            }
            true => {
                let target = quorum.reply_of(to).and_then(|reply| reply.readiness.replica.as_ref()?.report.as_ref());
                let prepare = || handover.preparation.step(now, (to, target), &self.base.host.copy);
                let why_not = quorum.why_not_ready(to).or_else(|| quorum.why_no_routes(to));
                let stage = match (why_not.map_or_else(prepare, Err), &mut handover.clients) {
                    (Ok(Stage::Ready), ClientHold::Done(result)) => result.clone().map(|()| Stage::Ready),
                    (Ok(Stage::Ready), clients) => {
                        *clients = ClientHold::Wanted;
                        Ok(Stage::Waits("the proxies do not hold the clients yet".into()))
                    }
                    (other, _) => other,
                };
                if let Ok(Stage::Waits(why)) = stage {
                    quorum.beat_soon(now, &self.base);
                    (handover.reply_deadline, handover.waits_for) = (reply_deadline, why);
                    return;
                }
                stage.err()
            }
            false if now < handover.reply_deadline => return,
            false if quorum.is_connected(to) => Some(format!(
                "{to} does not answer: nothing was stopped for it. If it is up, try again in a few seconds"
            )),
            false => quorum.why_not_ready(to),
        };
        let Some(Handover { to, .. }) = self.handover.take() else { return };
        match why_not {
            Some(why) => self.base.act(Action::RefuseHandover(why)),
            None => {
                let reason = format!("handing over to {to}");
                self.base.successor = Some(to.clone());
                self.shut_down(ExitReason::HandedOver(to), reason, ShutdownMode::Hurried);
            }
        }
    }
}
