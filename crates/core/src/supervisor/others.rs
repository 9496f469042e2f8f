//! What the other nodes say of one resource, and the vote of this node: protocol 1.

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
    /// Whether that node may ask about this resource.
    pub(crate) fn may_greet(&self, node: &str) -> Result<(), String> {
        if self.leaving {
            return Err(self.why_leaving().to_string());
        }
        self.peers.may_call(&self.settings, node)
    }

    /// What this node says of itself.
    pub(super) fn here(&self) -> Here {
        let known = self.state();
        // A primary that waits for this node must not start before it is known what runs here.
        let unknown = if self.role == Role::Secondary { State::Stopping } else { State::Unknown };
        Here {
            role: self.role,
            state: known.unwrap_or(unknown),
            waits_for_turn: self.waits_for_turn(),
            is_forced: self.runs_by_force(),
        }
    }

    /// Whether a vote could be written to disk.
    pub(crate) fn set_room(&mut self, room: &Result<(), String>) {
        self.peers.set_room(room);
    }

    /// Whether it can keep what it promises with its vote.
    pub fn gives_votes(&self) -> bool {
        self.is_legacy() || self.peers.no_votes().is_none()
    }

    /// The nodes that have connected, and the vote of this node.
    pub(crate) const fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Why the nodes of this resource cannot change now; `None`: they can.
    pub(crate) fn why_not_change_nodes(&self, new: &Voters) -> Option<String> {
        self.peers.why_not_change(new, self.members())
    }

    /// The epoch of the lease: of the one that is held here, or the highest that this node has voted for.
    pub fn epoch(&self) -> Option<u64> {
        let held = self.members().and_then(|lease| lease.epoch());
        let known = self.peers.voter().map(Voter::highest).filter(|epoch| *epoch > 0);
        held.or(known).filter(|_| !self.is_legacy())
    }

    /// The nodes whose votes count here, as soon as the record of the vote has been looked for. Those of the configuration may come into force later.
    pub fn voters_in_force(&self) -> Option<&Voters> {
        self.peers.voter().map(Voter::voters)
    }

    /// It votes when this other resource has ended here; `None`: as soon as it knows what it has promised.
    pub(crate) fn vote_after(&mut self, cx: &mut Context<'_>, old: Option<String>) {
        self.peers.vote_after(cx, &self.settings, old);
    }

    /// What was promised for a resource that this one may be by a new name counts for this one.
    pub(crate) fn inherit_vote(&mut self, until: Option<Instant>) {
        self.peers.inherit_vote(until);
    }

    pub(crate) fn on_record_found(&mut self, cx: &mut Context<'_>, found: Result<Option<Record>, NotFound>) {
        // This node voted for itself, and the vote was not kept: its daemon and its tenure may both have been killed while the resource ran.
        let may_run = |record: &Record| record.holder == self.peers.me() && !record.kept && !record.hold.is_zero();
        // A primary that has waited for this daemon has told until when its lease runs, or that it runs by the word of an operator.
        let has_waited = matches!(self.since, Some((_, RoleReason::RunsOn)));
        let is_unknown = match self.role {
            Role::Secondary => true,
            Role::Primary => self.lease_until.is_none() && !has_waited,
            Role::Init | Role::Watchdog => false,
        };
        // One that cannot be read may say the same. It is looked for again and again, and what is started after the first look is started on purpose.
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

    /// The node at the other end of a connection of this resource.
    pub(crate) fn node_of(&self, conn: ConnId) -> Option<&str> {
        self.peers.node(conn)
    }

    /// A node that has connected says something.
    pub(crate) fn on_said(&mut self, cx: &mut Context<'_>, conn: ConnId, said: Said) {
        if self.is_legacy()
            && self.role == Role::Primary
            && let Said::Beat { seq, ask: Some(ask), .. } = &said
        {
            // Without the lease this node has voted for itself, so to speak.
            let refused = NoVote::Bound { holder: self.peers.me().to_string(), left: self.settings.lease };
            let verdict = Verdict { round: ask.round, highest: 0, refused: Some(refused), kept: false };
            let here = self.here();
            self.peers.refuse(cx, conn, &self.settings, *seq, verdict, here);
            return;
        }
        if !self.peers.is_proven(conn) {
            // It may be missed here, and is called back.
            self.on_news(cx, false);
        }
        let unfit = standby::unfit(cx.now, self);
        self.peers.set_unfit(unfit);
        // Before the answer, which says what is known here.
        if let Said::Beat { pause: Some(pause), .. } = &said {
            self.on_pause_heard(cx, pause.clone());
        }
        if let Said::Beat { ask: Some(ask), voters, .. } = &said {
            self.next.on_ask(&self.settings, ask, *voters);
        }
        let here = self.here();
        let news = self.peers.on_said(cx, conn, &self.settings, said, here);
        // It may have got the file of this node.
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
                    // Whatever its own starts came to: the operator of a switchover wants it here.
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

    /// A primary beats.
    pub(super) fn on_primary(&mut self, cx: &mut Context<'_>, conn: ConnId, node: &str, priority: i32, state: State) {
        // One that waits for votes, in vain perhaps, must not keep this node from asking for them.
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

    /// This is the primary that this node stands by for.
    fn serve(&mut self, cx: &mut Context<'_>, conn: ConnId) {
        self.primary = Some(conn);
        self.complaints.clear();
        let primary = self.peers.address(conn).map(ToString::to_string);
        self.in_turn(cx, |tenure| tenure.served_by(primary));
    }

    /// The tenure asks for the vote of this node.
    pub(crate) fn on_asked(&mut self, cx: &mut Context<'_>, id: WorkerId, ask: &Ask) {
        let here = self.here();
        self.peers.on_ask(cx, &self.settings, Asker::Worker(id), ask, here);
        self.pass_verdicts(cx);
    }

    /// A verdict may have waited for the disk, and its tenure be over.
    fn pass_verdicts(&mut self, cx: &mut Context<'_>) {
        for (id, verdict) in core::mem::take(&mut self.peers.own_verdicts) {
            if self.worker() == Some(id) {
                self.attend(cx, |tenure| tenure.on_own_verdict(&verdict));
            }
        }
    }

    /// The tenure gives the vote of this node back.
    pub(crate) fn on_release_here(&mut self, cx: &mut Context<'_>, release: &Release) {
        if release.was_held || self.runs_for_ever() {
            self.lease_until = None;
            // It had won, and was told of another primary before it heard that its victory counts: the next tenure must win anew.
            self.next.grant.take_if(|grant| grant.epoch <= release.epoch);
        }
        self.peers.on_release(cx, &self.settings, release);
    }

    /// A connection of protocol 1 is gone.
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

    /// Whether the primary that was connected still is.
    pub(super) fn mind_primary(&mut self, cx: &mut Context<'_>) {
        let Some(conn) = self.primary else { return };
        if self.peers.has_heard(cx.now, &self.settings, conn) {
            return;
        }
        // One that was back only to give up is not the only one.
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
