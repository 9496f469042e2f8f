//! Handles the peers' messages about one resource, and this node's vote (protocol 1).

use alloc::string::{String, ToString};

use super::calm::RESTART_GRACE;
use super::notice::Freed;
use super::{Context, Supervisor, standby};
use crate::config::Address;
use crate::daemon::ids::{ConnId, WorkerId};
use crate::event::RoleReason;
use crate::lease::record::{NotFound, Record};
use crate::lease::voter::Voter;
use crate::lease::{Ask, Refusal as NoVote, Release, Verdict, Voters};
use crate::supervisor::peers::{Asker, Here, News, Peers};
use crate::tenure::Tenure;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::peer::{Hello, Said};

impl Supervisor {
    /// Checks whether `node` may open a session for this resource.
    pub(crate) fn may_greet(&self, node: &str) -> Result<(), String> {
        if self.leaving {
            return Err(self.why_leaving().to_string());
        }
        self.peers.may_call(&self.settings, node)
    }

    /// The status that this node reports to its peers.
    pub(super) fn here(&self) -> Here {
        let known = self.state();
        // A primary that waits for this node must not start until it is known whether the resource runs here.
        let unknown = if self.role == Role::Secondary { State::Stopping } else { State::Unknown };
        Here {
            role: self.role,
            state: known.unwrap_or(unknown),
            waits_for_turn: self.waits_for_turn(),
            is_forced: self.runs_by_force(),
        }
    }

    /// Records whether a vote could be written to disk.
    pub(crate) fn set_room(&mut self, room: &Result<(), String>) {
        self.peers.set_room(room);
    }

    /// Whether this node can vote, which requires that it can keep the promise.
    pub fn gives_votes(&self) -> bool {
        self.is_legacy() || self.peers.no_votes().is_none()
    }

    /// The sessions that peers opened, and this node's vote.
    pub(crate) const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Why the voter set of this resource cannot change now; `None` if it can.
    pub(crate) fn why_not_change_nodes(&self, new: &Voters) -> Option<String> {
        self.peers.why_not_change(new, self.members())
    }

    /// The epoch of the lease held here, or else the highest epoch that this node's voter knows.
    pub fn epoch(&self) -> Option<u64> {
        let held = self.members().and_then(|lease| lease.epoch());
        let known = self.peers.voter().map(Voter::highest).filter(|epoch| *epoch > 0);
        held.or(known).filter(|_| !self.is_legacy())
    }

    /// The active voter set, once the vote record has been looked up. The configured set may become active later.
    pub fn voters_in_force(&self) -> Option<&Voters> {
        self.peers.voter().map(Voter::voters)
    }

    /// Allows voting once the resource `old` has ended on this node. With `None`, voting starts as soon as the vote
    /// record has been read.
    pub(crate) fn vote_after(&mut self, cx: &mut Context<'_>, old: Option<String>) {
        self.peers.vote_after(cx, &self.settings, old);
    }

    /// Carries over the promise made for another resource, because this one may be the same resource under a new name.
    pub(crate) fn inherit_vote(&mut self, until: Option<Instant>) {
        self.peers.inherit_vote(until);
    }

    pub(crate) fn on_record_found(&mut self, cx: &mut Context<'_>, found: Result<Option<Record>, NotFound>) {
        // This node voted for itself without a pin. Its daemon and its worker may both have been killed while the
        // resource ran.
        let may_run = |record: &Record| record.holder == self.peers.me() && !record.kept && !record.hold.is_zero();
        // A primary worker that waited for this daemon has reported the end of its lease, or that it was forced.
        let has_waited = matches!(self.since, Some((_, RoleReason::RunsOn)));
        let is_unknown = match self.role {
            Role::Secondary => true,
            Role::Primary => self.lease_until.is_none() && !has_waited,
            Role::Init | Role::Watchdog => false,
        };
        // An unreadable record may contain such a vote too. Only the first read counts: reads are retried, and anything
        // started after the first one was started on purpose.
        let may_run = found.as_ref().map_or(!self.peers.has_looked(), |record| record.as_ref().is_some_and(may_run));
        if is_unknown && may_run {
            self.ends.must_stop = true;
            self.in_role(cx, Tenure::must_stop);
        }
        self.peers.on_record_found(cx, &self.settings, found);
    }

    pub(crate) fn on_recorded(&mut self, cx: &mut Context<'_>, id: u64, result: Result<(), String>) {
        let here = self.here();
        self.peers.on_recorded(cx, &self.settings, id, result, here);
        self.pass_verdicts(cx);
    }

    pub(crate) fn on_hello(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        address: Address,
        hello: Hello,
        version: &str,
    ) -> Result<(), String> {
        if self.leaving {
            return Err(self.why_leaving().to_string());
        }
        self.peers.on_hello(cx, conn, &self.settings, address, hello, version)
    }

    pub(crate) fn close_peers(&mut self, cx: &mut Context<'_>) {
        self.peers.close_all(cx);
    }

    /// The peer at the other end of one of this resource's connections.
    pub(crate) fn node_of(&self, conn: ConnId) -> Option<&str> {
        self.peers.node(conn)
    }

    /// Handles a message from a connected peer.
    pub(crate) fn on_said(&mut self, cx: &mut Context<'_>, conn: ConnId, said: Said) {
        if self.is_legacy()
            && self.role == Role::Primary
            && let Said::Beat { seq, ask: Some(ask), .. } = &said
        {
            // A primary in legacy mode has, in effect, voted for itself.
            let refused = NoVote::Bound { holder: self.peers.me().to_string(), left: self.settings.lease };
            let verdict = Verdict { round: ask.round, highest: 0, refused: Some(refused), kept: false };
            let here = self.here();
            self.peers.refuse(cx, conn, &self.settings, *seq, verdict, here);
            return;
        }
        if !self.peers.is_proven(conn) {
            // This peer may be considered unreachable here, so connect back to it.
            self.on_news(cx, false);
        }
        let unfit = standby::unfit(cx.now, self);
        self.peers.set_unfit(unfit);
        // Apply the pause first, because the reply reports this node's pause state.
        if let Said::Beat { pause: Some(pause), .. } = &said {
            self.on_pause_heard(cx, pause.clone());
        }
        if let Said::Beat { ask: Some(ask), voters, .. } = &said {
            self.next.on_ask(&self.settings, ask, *voters);
        }
        let here = self.here();
        let news = self.peers.on_said(cx, conn, &self.settings, said, here);
        // The peer may now have the same configuration as this node.
        if let Some(lease) = self.latest.members() {
            self.peers.mind_voters(cx, &self.settings, lease);
        }
        match news {
            News::Primary { node, priority, state } => self.on_primary(cx, conn, &node, priority, state),
            News::Complaint { node, released: false } => self.on_complaint(cx, node),
            News::Complaint { released: true, .. } => {
                self.told_of_release = self.primary.map(|_| cx.now);
                self.on_freed(cx, Freed::Released, false);
            }
            News::Released { to_us, reserve } => {
                self.watch_release(cx);
                if to_us {
                    // Ignore earlier failed starts: the operator's switchover asks for the resource to run here.
                    self.hold_off_until = None;
                }
                self.mind_primary(cx);
                if let Some(switchover) = self.switchover.as_mut().filter(|_| to_us) {
                    switchover.on_released_to_us(cx.now);
                }
                if to_us || self.switchover.is_some() {
                    self.on_freed(cx, Freed::Released, true);
                } else if self.role == Role::Primary {
                    self.on_freed(cx, Freed::Released, false);
                } else {
                    self.on_lease_free(cx, reserve);
                }
            }
            News::Left { node, epoch } => self.in_role(cx, |tenure| tenure.on_fenced(node, epoch, true)),
            News::Wanted { node } => self.on_wanted(cx, conn, node),
            News::Outranked { node, priority } => self.yield_to(cx, node, priority),
            News::Nothing => {}
        }
        self.on_polled(cx);
        self.mind_switchover(cx);
    }

    /// Handles a heartbeat from a primary.
    pub(super) fn on_primary(&mut self, cx: &mut Context<'_>, conn: ConnId, node: &str, priority: i32, state: State) {
        // A primary that is still waiting for votes, and may never get them, must not keep this node from campaigning.
        let holds = self.peers.has_heard(cx.now, &self.settings, conn);
        if holds {
            self.notice.hear(cx.now);
            self.yielded.hear(node);
        }
        self.gave_away &= state != State::Run;
        match self.role {
            _ if self.running().is_none() => {}
            Role::Secondary if self.primary != Some(conn) && holds => self.serve(cx, conn),
            Role::Watchdog if state == State::Run => self.watch_primary(cx),
            Role::Primary if !holds && self.peers.expects_the_lease(conn) => {
                self.yield_to(cx, node.to_string(), priority);
            }
            Role::Init | Role::Primary | Role::Secondary | Role::Watchdog => {}
        }
    }

    /// Makes the peer on `conn` the primary that this node follows.
    fn serve(&mut self, cx: &mut Context<'_>, conn: ConnId) {
        self.primary = Some(conn);
        self.complaints.clear();
        let primary = self.peers.address(conn).map(ToString::to_string);
        self.in_turn(cx, |tenure| tenure.served_by(primary));
    }

    /// Handles the role machine's request for this node's own vote.
    pub(crate) fn on_asked(&mut self, cx: &mut Context<'_>, id: WorkerId, ask: &Ask) {
        let here = self.here();
        self.peers.on_ask(cx, &self.settings, Asker::Worker(id), ask, here);
        self.pass_verdicts(cx);
    }

    /// Passes the local voter's replies to the role machine. A reply may have waited for the disk, and its role machine
    /// may be gone by now.
    fn pass_verdicts(&mut self, cx: &mut Context<'_>) {
        for (id, verdict) in core::mem::take(&mut self.peers.own_verdicts) {
            if self.worker() == Some(id) {
                self.attend(cx, |tenure| tenure.on_own_verdict(&verdict));
            }
        }
    }

    /// Handles the role machine's release of this node's own vote.
    pub(crate) fn on_release_here(&mut self, cx: &mut Context<'_>, release: &Release) {
        if release.was_held || self.runs_for_ever() {
            self.lease_until = None;
            // The node won, but learned of another primary before the win took effect. The next role machine must win
            // again.
            self.next.grant.take_if(|grant| grant.epoch <= release.epoch);
        }
        self.peers.on_release(cx, &self.settings, release);
    }

    /// Handles the loss of a protocol 1 connection.
    pub(crate) fn on_peer_gone(&mut self, cx: &mut Context<'_>, conn: ConnId, why: Option<String>) {
        self.peers.on_gone(cx, &self.settings, conn, why);
        self.mind_primary(cx);
    }

    pub(super) fn mind_peers(&mut self, cx: &mut Context<'_>) {
        self.peers.mind_record(cx, &self.settings);
        self.peers.drop_silent(cx, &self.settings);
        self.peers.note_expired(cx, &self.settings);
        self.mind_primary(cx);
        self.mind_switchover(cx);
    }

    /// Checks whether the current primary is still heard.
    pub(super) fn mind_primary(&mut self, cx: &mut Context<'_>) {
        let Some(conn) = self.primary else { return };
        if self.peers.has_heard(cx.now, &self.settings, conn) {
            return;
        }
        // Another holder may be connected, for example if this primary returned only to give up.
        if let Some(other) = self.peers.holder_heard(cx.now, &self.settings) {
            return self.serve(cx, other);
        }
        self.primary = None;
        self.forget_early_complaints(cx.now);
        if self.settings.fence.is_some() {
            self.wake(cx, None);
        }
        self.put_off(cx, RESTART_GRACE);
        self.in_turn(cx, |tenure| tenure.served_by(None));
        let told = self.told_of_release.take();
        if told.is_some_and(|at| cx.now.since(at) < self.settings.heartbeat_interval) {
            self.on_freed(cx, Freed::Released, false);
        }
    }
}
