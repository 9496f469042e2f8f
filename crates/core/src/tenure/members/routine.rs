//! The quorum's part of the steady plan: what is sent to the peers at each heartbeat while nothing changes.

use alloc::vec::Vec;

use super::member::{Link, Member};
use super::{Members, REST_BEATS};
use crate::routine::{CALL_BEATS, FIRST_CALL_BEATS, Held};
use crate::tenure::base::Base;
use crate::tenure::session::SessionId;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::Heard;

impl Members {
    /// Whether heartbeats may be skipped: the peers already know everything that a heartbeat would carry, and this node
    /// needs nothing from them.
    pub(super) fn may_rest(&self, base: &Base) -> bool {
        let is_idle = self.candidacy.is_none() && self.claim.epoch().is_none() && self.new_voters.is_none();
        let knows = |member: &Member| member.knows_file && self.knows_pause(member, base);
        self.role != Role::Primary
            && self.awake == 0
            && is_idle
            && self.list.iter().filter(|member| member.is_up()).all(knows)
    }

    /// Whether a peer has confirmed that it knows this node's version of the pause flag.
    fn knows_pause(&self, member: &Member, base: &Base) -> bool {
        let pause = base.flag.pause();
        let knows = |heard: &Heard| pause.version == 0 || heard.pause.as_ref().is_some_and(|told| told.is(pause));
        member.heard.as_ref().is_some_and(knows)
    }

    /// The sessions and the renewal to repeat at each heartbeat while nothing changes, and when the next heartbeat is
    /// due. `None` if something is in progress. An unreachable peer does not prevent the steady state.
    pub(crate) fn routine(&self, now: Instant, base: &Base) -> Option<(Vec<SessionId>, Option<Held>, Instant)> {
        let is_idle = self.candidacy.is_none() && self.new_voters.is_none() && !self.are_terms_postponed;
        let is_clear =
            !self.may_run && self.withheld.is_none() && self.keep_until.is_none() && self.refusals.is_empty();
        if !is_idle || !is_clear || self.awake > 0 || self.told_state != base.state {
            return None;
        }
        // The steady path repeats the last request. If that used the previous voter set, the peers would never activate
        // the new one.
        if self.asked_by != self.claim.voters().digest() {
            return None;
        }
        let mut sessions = Vec::new();
        for member in &self.list {
            match member.link {
                // The last heartbeat must have been answered, because it is the one that would be repeated.
                Link::Up { id, seq, waits_since: None }
                    if member.knows_file
                        && !member.is_outdated
                        && member.next.is_none()
                        && self.knows_pause(member, base)
                        && member.heard.as_ref().is_some_and(|heard| heard.seq == seq) =>
                {
                    sessions.push(id);
                }
                Link::Up { .. } => return None,
                Link::Connecting(_) | Link::Down if member.may_be_none() || member.unreached.why().is_some() => {}
                Link::Connecting(_) | Link::Down => return None,
            }
        }
        if sessions.is_empty() || sessions.len() + 1 < self.claim.voters().majority() {
            return None;
        }
        let lease = match self.role {
            // The vote of an absent peer has not expired yet. On the steady path, `status` would keep showing it.
            Role::Primary if self.claim.votes(now) != sessions.len() + 1 => return None,
            Role::Primary => {
                let (ask, lease) = (self.claim.again(now)?, self.claim.terms().lease);
                Some(Held { ask, lease, majority: self.claim.voters().majority() })
            }
            _ if self.claim.epoch().is_some() || self.claim.is_standing() => return None,
            _ => None,
        };
        Some((sessions, lease, self.next_beat.max(now)))
    }

    /// Records that the steady path has renewed the lease.
    pub(crate) fn carried_on(&mut self, now: Instant, until: Instant) {
        self.claim.epoch().into_iter().for_each(|epoch| self.claim.carried_on(now, epoch, until));
    }

    /// Sends the next heartbeat to all peers at once, as is needed on leaving the steady path.
    pub(crate) const fn wake(&mut self, now: Instant) {
        (self.next_beat, self.rested) = (now, REST_BEATS);
    }

    /// When to reconnect to missing peers, for a resource that has been steady from `since` on.
    pub(crate) fn calls_again(&self, since: Instant, heartbeat: Duration) -> Option<Instant> {
        // A peer that was never reached counts as lost since this role machine began, because the previous one may have
        // reached it.
        let lost = |at: usize| self.list.get(at)?.in_touch.map(|(_, answered)| answered);
        let newest = self.missing().map(lost).max()?.unwrap_or(self.began);
        let pause = since.since(newest) / 2;
        Some(since + pause.clamp(heartbeat * FIRST_CALL_BEATS, heartbeat * CALL_BEATS))
    }

    /// Forgets a failed attempt to connect to a peer that was already unreachable. Returns false if the session was not
    /// such an attempt.
    pub(crate) fn forget_attempt(&mut self, link: SessionId) -> bool {
        let called = self.list.iter_mut().find(|member| member.is(link) && !member.is_up());
        called.map(|member| member.link = Link::Down).is_some()
    }
}
