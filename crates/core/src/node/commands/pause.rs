//! Handles the pause and resume commands: decides whether they are allowed, and when to reply.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::io::caller::Credentials;
use crate::node::{ConnId, Daemon, DaemonStep, PeerProtocol, STOPPING};
use crate::pause::PauseDetails;
use crate::time::Instant;
use crate::wire::reply::PauseReply;

/// A pause or resume request whose reply waits until the peers know of the change.
#[derive(Debug)]
pub(in crate::node) struct PendingPause {
    conn: ConnId,
    /// The resource names, each with a flag that says whether a longer existing pause stays in effect.
    names: Vec<(String, bool)>,
    pub(in crate::node) until: Instant,
}

/// Maximum number of pending pause requests. None of them waits for long.
const MAX_PENDING_PAUSES: usize = 16;

/// How many heartbeats a request waits for all nodes to confirm the change: two for sending it and getting the reply,
/// and the rest for a slow node.
const PAUSE_WAIT_BEATS: u32 = 4;

/// Added to the reply if the requested pause would have shortened an existing one.
const LASTS_LONGER: &str =
    ". This earlier pause lasts longer than yours and stays in effect; hastmonctl resume ends it";

impl Daemon {
    /// Handles a pause request, or a resume request if `paused` is `None`.
    pub(super) fn on_pause(
        &mut self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        auth: &Credentials,
        names: &[String],
        paused: Option<&PauseDetails>,
    ) {
        let refuse = |step: &mut DaemonStep<'_>, why: &str| {
            let entries = Vec::from([Err(why.to_string())]);
            step.reply(conn, PauseReply { entries }.encode());
        };
        if self.common.stopping {
            return refuse(step, STOPPING);
        }
        if self.protocol == PeerProtocol::Legacy {
            return refuse(
                step,
                "a pause needs the lease, and there is no lease with hastmon 0.3 peers (--legacy-peers)",
            );
        }
        if self.pending_pauses.len() >= MAX_PENDING_PAUSES {
            return refuse(step, "too many pause and resume requests are already waiting");
        }
        let Some(selected) = self.select(step, conn, auth, names) else { return };
        // Refuse a pause during a switchover: the old primary would stop the resource, and the new one would not start
        // it.
        let mut found = selected.iter().filter_map(|(name, at)| Some((name, self.resources.get((*at)?)?)));
        if let Some((name, _)) = found.find(|(_, supervisor)| paused.is_some() && supervisor.is_switching(step.now)) {
            let why = alloc::format!("{name} is being switched over; pause it when it runs again");
            return refuse(step, &why);
        }
        let mut until = step.now;
        let mut known = Vec::new();
        let command = if paused.is_some() { "pause" } else { "resume" };
        for (name, at) in selected {
            let mut stays = false;
            if let Some((at, supervisor)) = at.and_then(|at| Some((at, self.resources.get(at)?))) {
                let settings = supervisor.settings();
                until = until.max(step.now + settings.heartbeat_interval * PAUSE_WAIT_BEATS + settings.timeout);
                step.log_command(Some(&name), command, &auth.client);
                stays = paused.is_some_and(|paused| supervisor.cuts_pause_short(step.now, paused));
                if !stays {
                    self.with_resource(step, at, |supervisor, cx| supervisor.change_pause(cx, paused.cloned()));
                }
            }
            known.push((name, stays));
        }
        self.pending_pauses.push(PendingPause { conn, names: known, until });
    }

    /// Replies to the pending pause requests that are confirmed or have timed out.
    pub(in crate::node) fn answer_pending_pauses(&mut self, step: &mut DaemonStep<'_>) {
        for pending in core::mem::take(&mut self.pending_pauses) {
            let is_last = step.now >= pending.until || self.common.stopping;
            let answer = |(name, stays): &(String, bool)| match self.find(name) {
                None => Some(Err(alloc::format!("there is no resource {name} on this node"))),
                Some((_, supervisor)) => {
                    let more = if *stays { LASTS_LONGER } else { "" };
                    Some(supervisor.pause_reply(step.now, is_last)?.map(|answer| answer + more))
                }
            };
            let answers: Vec<_> = pending.names.iter().map(answer).collect();
            match answers.into_iter().collect() {
                Some(entries) => step.reply(pending.conn, PauseReply { entries }.encode()),
                None => self.pending_pauses.push(pending),
            }
        }
    }
}
