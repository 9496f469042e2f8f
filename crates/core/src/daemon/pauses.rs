//! Handles the pause and resume commands: decides whether they are allowed, and when to reply.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::caller::Proof;
use super::{ConnId, Daemon, Pass, PeerProtocol, STOPPING};
use crate::pause::Paused;
use crate::time::Instant;
use crate::wire::reply::PauseReply;

/// A pause or resume request whose reply waits until the peers know of the change.
#[derive(Debug)]
pub(super) struct WaitsForPause {
    conn: ConnId,
    /// The resource names, each with a flag that says whether a longer existing pause stays in effect.
    names: Vec<(String, bool)>,
    pub(super) until: Instant,
}

/// Maximum number of pending pause requests. None of them waits for long.
const MAX_WAITING_FOR_PAUSE: usize = 16;

/// How many heartbeats a request waits for all nodes to confirm the change: two for sending it and getting the reply,
/// and the rest for a slow node.
const PAUSE_BEATS: u32 = 4;

/// Added to the reply if the requested pause would have shortened an existing one.
const LASTS_LONGER: &str =
    ". That pause was there before, lasts longer than yours, and stays; hastmonctl resume ends it";

impl Daemon {
    /// Handles a pause request, or a resume request if `paused` is `None`.
    pub(super) fn on_pause(
        &mut self,
        pass: &mut Pass<'_>,
        conn: ConnId,
        proof: &Proof,
        names: &[String],
        paused: Option<&Paused>,
    ) {
        let refuse = |pass: &mut Pass<'_>, why: &str| {
            let entries = Vec::from([Err(why.to_string())]);
            pass.reply(conn, PauseReply { entries }.encode());
        };
        if self.common.stopping {
            return refuse(pass, STOPPING);
        }
        if self.peers == PeerProtocol::Legacy {
            return refuse(
                pass,
                "among hastmon 0.3 (--legacy-peers) there is no lease, and without one a pause would not hold",
            );
        }
        if self.waiting.len() >= MAX_WAITING_FOR_PAUSE {
            return refuse(pass, "too many wait already for a pause to be known");
        }
        let Some(selected) = self.select(pass, conn, proof, names) else { return };
        // Refuse a pause during a switchover: the old primary would stop the resource, and the new one would not start
        // it.
        let mut found = selected.iter().filter_map(|(name, at)| Some((name, self.resources.get((*at)?)?)));
        if let Some((name, _)) = found.find(|(_, supervisor)| paused.is_some() && supervisor.is_switching(pass.now)) {
            let why = alloc::format!("{name} is being switched over; pause it when it runs again");
            return refuse(pass, &why);
        }
        let mut until = pass.now;
        let mut known = Vec::new();
        let command = if paused.is_some() { "pause" } else { "resume" };
        for (name, at) in selected {
            let mut stays = false;
            if let Some((at, supervisor)) = at.and_then(|at| Some((at, self.resources.get(at)?))) {
                let settings = supervisor.settings();
                until = until.max(pass.now + settings.heartbeat_interval * PAUSE_BEATS + settings.timeout);
                pass.commanded(Some(&name), command, &proof.caller);
                stays = paused.is_some_and(|paused| supervisor.cuts_pause_short(pass.now, paused));
                if !stays {
                    self.on(pass, at, |supervisor, cx| supervisor.change_pause(cx, paused.cloned()));
                }
            }
            known.push((name, stays));
        }
        self.waiting.push(WaitsForPause { conn, names: known, until });
    }

    /// Replies to the pending pause requests that are confirmed or have timed out.
    pub(super) fn answer_waiting(&mut self, pass: &mut Pass<'_>) {
        for waits in core::mem::take(&mut self.waiting) {
            let is_last = pass.now >= waits.until || self.common.stopping;
            let answer = |(name, stays): &(String, bool)| match self.find(name) {
                None => Some(Err(alloc::format!("there is no resource {name} on this node"))),
                Some((_, supervisor)) => {
                    let more = if *stays { LASTS_LONGER } else { "" };
                    Some(supervisor.pause_answer(pass.now, is_last)?.map(|answer| answer + more))
                }
            };
            let answers: Vec<_> = waits.names.iter().map(answer).collect();
            match answers.into_iter().collect() {
                Some(entries) => pass.reply(waits.conn, PauseReply { entries }.encode()),
                None => self.waiting.push(waits),
            }
        }
    }
}
