//! A role machine's view of the other nodes of a resource, and its claim to the lease. It keeps a protocol 1 session
//! open to each peer and sends a heartbeat at every interval (at every third while idle). Legacy mode has no lease and
//! does not use this module.
//!
//! This file decides when to send heartbeats to which peer, and which lease request they carry.
//! `role/quorum/election.rs` decides when to request votes, and [`Claim`] counts them. The role reads the result
//! through `role/quorum/lease_view.rs`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::guardian::words::RESTART_TIME;
use crate::hooks::Hook;
use crate::lease::claim::Claim;
use crate::lease::counts::Counts;
use crate::lease::rules::{Rule, is_off};
use crate::lease::{Ask, Budget, GivenBack, Refusal, Release, Unasked, Voters};
use crate::pair::{is_pair, outgrows_pair};
use crate::routine::REST_BEATS;
use crate::tenure::action::Action;
use crate::tenure::assignment::LeasePart;
use crate::tenure::base::Base;
use crate::time::{Instant, next_beat};
use crate::timing::terms;
use crate::types::{Role, State};
use crate::wire::peer::{Heard, Said};

mod answers;
mod candidate;
mod free;
mod lender;
mod links;
mod member;
mod release;
mod routine;
mod terms;
mod told;

use member::{Link, Member};

/// Candidates campaign one after another, the best first. The gap between them is the heartbeat interval divided by
/// this number: long enough for a round of votes, and too short to matter as a delay.
const STEP_PARTS: u32 = 16;

/// After requesting a handover, this node does not skip heartbeats for this many intervals, because the replies bring
/// the result.
const AWAKE_BEATS: u32 = 8;

/// A holder that has lost contact with its quorum reconnects after the heartbeat interval divided by this number.
const CALL_PARTS: u32 = 8;

/// An event that the role must react to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// A peer has replied that it is primary and runs the resource.
    PrimaryRuns,
    /// Another node is primary and has a better priority.
    Outranked { remote: String, theirs: i32 },
    /// Another node runs the resource because an operator forced it.
    Forced { remote: String },
    /// Another node holds a later lease.
    Gone { holder: String, epoch: u64 },
}

/// The lease and the outbound sessions to the peers, with their latest replies.
#[derive(Debug)]
pub struct Members {
    began: Instant,
    /// The time of the last step. The state at that time remains valid while the resource is steady.
    looked: Instant,
    role: Role,
    claim: Claim,
    /// The end of the lease that the previous role machine held.
    keep_until: Option<Instant>,
    /// The stop budget of the previous role machine's lease, on which the voters' promises are based.
    promised: Option<Budget>,
    /// An earlier role machine held the lease, and no other node is known to have held it since.
    has_held: bool,
    /// The lease comes from the previous role machine, and this one has not renewed it yet.
    is_inherited: bool,
    /// A resource left running by an earlier role machine is not known to have stopped, so its votes must stay bound.
    may_run: bool,
    /// A release that is withheld until the resource has stopped.
    withheld: Option<Release>,
    list: Vec<Member>,
    next_beat: Instant,
    /// The number of intervals that have passed since the last heartbeat was sent.
    rested: u32,
    /// The number of remaining intervals in which no heartbeat may be skipped.
    awake: u32,
    candidacy: Option<Candidacy>,
    random: u64,
    news: Vec<News>,
    /// The state that was last sent to the peers.
    told_state: State,
    /// The digest of the voter set that was in use at the last heartbeat.
    asked_by: u64,
    /// The voters that refused the last request, each with the reason and the time.
    refusals: BTreeMap<String, (Refusal, Instant)>,
    /// The refusals that were last logged, without their times, so that repeated requests do not log them again.
    told_refusals: Option<BTreeMap<String, Refusal>>,
    /// The last released lease that this node knows of.
    given_back: Option<Over>,
    /// The configured voter set, while the current lease still uses a different one.
    new_voters: Option<Voters>,
    /// With two nodes: the peer, if it is off or has announced its shutdown. Its daemon may still reply for a moment.
    left: Option<String>,
    /// With two nodes and a fence script: the peer, if it has pinned its vote to the lease held here.
    kept_by: Option<String>,
    pub(crate) counts: Counts,
    /// This role machine is about to leave the resource running, so it requests pins without a time limit, even in a
    /// timed pause.
    leaves: bool,
    /// The daemon is being replaced, and the lease is too short to last through that. Votes are pinned until this time.
    bridges_until: Option<Instant>,
    /// This node's own voter cannot write its vote.
    own_vote_fails: bool,
    /// The lease is renewed with its old terms, because no majority could vote for the reloaded ones.
    are_terms_postponed: bool,
}

/// A released lease, remembered so that the release can be forwarded. A voter that was not connected to the holder
/// missed it, and would stay bound until its vote expires.
#[derive(Debug)]
struct Over {
    lease: GivenBack,
    /// The voters to which this node has forwarded the release.
    told: BTreeSet<String>,
}

/// This node's campaign for the lease.
#[derive(Debug, Default)]
struct Candidacy {
    /// When the campaign ends, unless it is ordered again.
    until: Instant,
    /// When to request votes (again), if a quorum has free votes by then.
    ask_at: Instant,
    /// When votes last became free for certain, whatever was reported about them before.
    freed_at: Option<Instant>,
    /// When to check again: the time at which enough votes may be free, according to the latest replies.
    look_at: Option<Instant>,
    /// When this node last asked the holder to give up the lease.
    claimed_at: Option<Instant>,
    /// When an undecided round is abandoned.
    round_ends: Instant,
}

impl Members {
    pub(crate) fn new(now: Instant, base: &Base, role: Role, part: &LeasePart) -> Self {
        let resource = &base.resource;
        let (voters, new_voters) = match part.voters_before.clone() {
            Some(before) => (before, Some(Voters::of(resource))),
            None => (Voters::of(resource), None),
        };
        let mut claim = Claim::new(&base.node, voters, terms(resource));
        match part.grant {
            Some(grant) if now < grant.until => claim.resume(grant),
            // The lease expired before this machine started. Request a new one; the votes are bound to this node.
            Some(grant) => claim.note_epoch(grant.epoch),
            None => {}
        }
        claim.note_epoch(part.highest);
        // A peer entry is large, and `collect` would reserve space for four.
        let mut list = Vec::with_capacity(Member::all(resource).count());
        list.extend(Member::all(resource));
        let is_inherited = claim.epoch().is_some() && base.ward.has_begun();
        let keep_until = part.keep_until.filter(|_| !is_inherited);
        let mut members = Self {
            began: now,
            looked: now,
            role,
            claim,
            keep_until,
            has_held: role == Role::Primary && (part.has_held || keep_until.is_some()),
            is_inherited,
            promised: part.promised,
            may_run: keep_until.is_some() && !is_off(Rule::KeepVotes),
            withheld: None,
            list,
            next_beat: now,
            rested: 0,
            awake: 0,
            candidacy: None,
            // The random generator would never leave a state of zero.
            random: part.seed | 1,
            news: Vec::new(),
            told_state: State::Unknown,
            asked_by: 0,
            refusals: BTreeMap::new(),
            told_refusals: None,
            given_back: None,
            new_voters,
            left: None,
            kept_by: None,
            counts: part.counts.clone(),
            leaves: false,
            bridges_until: None,
            own_vote_fails: false,
            are_terms_postponed: false,
        };
        members.counts.tell(members.configured().0);
        part.unasked.iter().for_each(|other| members.stand_in_for(other.clone()));
        if role == Role::Primary {
            members.stand(now, base, Instant::from_nanos(u64::MAX));
        }
        members
    }

    /// Records that the worker has started. Connections to the peers begin now.
    pub(crate) const fn begin(&mut self, now: Instant) {
        self.began = now;
    }

    /// When connections to the peers began.
    pub(crate) const fn began(&self) -> Instant {
        self.began
    }

    pub(crate) fn take_news(&mut self) -> Vec<News> {
        core::mem::take(&mut self.news)
    }

    pub(crate) fn next_deadline(&self, base: &Base, hears_primary: bool) -> Instant {
        let answer = self.list.iter().filter_map(|member| match member.link {
            Link::Up { waits_since, .. } => waits_since,
            Link::Down | Link::Connecting(_) => None,
        });
        let silence = answer.min().map(|since| since + base.answer_time());
        let candidacy = self.candidacy.as_ref().map(|candidacy| {
            let due = if self.claim.is_standing() { Some(candidacy.round_ends) } else { candidacy.look_at };
            due.map_or(candidacy.until, |due| due.min(candidacy.until))
        });
        let next_beat = if hears_primary && self.may_rest(base) && self.missing().next().is_none() {
            // An idle node that hears the primary and misses no peer sends one heartbeat in `REST_BEATS`.
            self.next_beat + base.heartbeat() * REST_BEATS.saturating_sub(self.rested + 1)
        } else {
            self.next_beat
        };
        [Some(next_beat), silence, candidacy].into_iter().flatten().min().unwrap_or(next_beat)
    }

    /// Whether this node campaigns for the lease, or would if enough peers were reachable.
    pub(crate) const fn wants_lease(&self) -> bool {
        self.candidacy.is_some()
    }

    /// Records an epoch that some node has voted for.
    pub(crate) fn note_epoch(&mut self, epoch: u64) {
        self.claim.note_epoch(epoch);
    }

    /// The peers whose votes count now. A node added by a reload may be connected before it counts.
    fn voting(&self) -> impl Iterator<Item = &Member> {
        let counts = |member: &&Member| member.node.as_ref().is_none_or(|node| self.claim.voters().contains(node));
        self.list.iter().filter(counts)
    }

    /// The number of reachable voters, including this node.
    pub(crate) fn reachable(&self) -> usize {
        1 + self.voting().filter(|member| member.heard.is_some()).count()
    }

    /// Whether a connection attempt worth waiting for is in progress: the first one to a peer, or any one while no
    /// reachable peer could run the resource.
    pub(crate) fn is_greeting(&self) -> bool {
        let is_first = |member: &Member| member.in_touch.is_none() && member.unreached.why().is_none();
        let matters = |member: &Member| is_first(member) || !self.hears_a_runner();
        self.list.iter().any(|member| matches!(member.link, Link::Connecting(_)) && matters(member))
    }

    /// Whether the first reply of any peer may still be on its way.
    pub(crate) fn is_calling(&self) -> bool {
        self.list.iter().any(|member| !matches!(member.link, Link::Down) && member.heard.is_none())
    }

    /// Whether a primary or a secondary is reachable: a peer that runs the resource, or could.
    pub(crate) fn hears_a_runner(&self) -> bool {
        self.list.iter().any(|member| matches!(member.role(), Some(Role::Primary | Role::Secondary)))
    }

    /// Whether all voters are reachable.
    pub(crate) fn hears_all(&self) -> bool {
        self.reachable() >= self.claim.voters().len()
    }

    /// Does the work that depends only on the time. `hears_primary` means that the primary is sending heartbeats to
    /// this node.
    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut Base, hears_primary: bool) {
        self.looked = now;
        self.drop_silent(now, base);

        self.count_on_kept();
        if self.role == Role::Secondary && matches!(base.state, State::Run | State::Stopping | State::Failed) {
            // Votes may be protecting a resource that a secondary finds running, even if this node has lost all record
            // of them. They must stay bound until it is stopped.
            self.may_run = !is_off(Rule::KeepVotes);
        }
        if base.state == State::Stopped {
            self.may_run = false;
            if !self.claim.is_standing() && self.withheld.is_some() {
                self.release(base, None);
            }
        }
        if self.role == Role::Secondary && self.claim.until().is_some_and(|until| now >= until) {
            // The lease was won, but not taken up in time.
            self.release(base, None);
        }
        if now >= self.next_beat {
            // Also count the intervals that passed without a wake-up.
            let slept = now.since(self.next_beat).as_nanos() / base.heartbeat().as_nanos().max(1);
            let slept = u32::try_from(slept).unwrap_or(REST_BEATS).min(REST_BEATS);
            self.next_beat = next_beat(self.next_beat + base.heartbeat() * slept, now, base.heartbeat());
            self.rested += 1 + slept;
            self.awake = self.awake.saturating_sub(1);
            if self.rested >= REST_BEATS || !(hears_primary && self.may_rest(base)) {
                self.beat_all(now, base);
            }
            self.call_missing(base);
        }
        self.is_inherited &= self.claim.grant().is_some() && self.claim.votes(now) < self.claim.voters().majority();
        if self.is_inherited
            && self.list.iter().any(|member| matches!(member.link, Link::Down) || !base.spacing.is_one_of_many())
        {
            // Retry soon: peers that restart at the same time as this node will be back in a moment.
            self.next_beat = self.next_beat.min(now + base.heartbeat() / candidate::HASTE_PARTS);
        }
        if self.is_cut_off(now, base) {
            self.next_beat = self.next_beat.min(now + base.heartbeat() / CALL_PARTS);
        }
        if self.waits_for_a_stop(now, base) {
            self.beat_soon(now, base);
        }
        self.seek_votes(now, base);
    }

    /// Whether the lease expires soon and too few peers are connected to renew it, so that reconnecting faster is
    /// useful. Not with many resources, where the attempts would overload the daemon.
    fn is_cut_off(&self, now: Instant, base: &Base) -> bool {
        let ends_soon = self.lease_ends().is_some_and(|ends| now < ends && ends <= now + base.resource.lease);
        ends_soon && !self.can_win() && base.ending.is_none() && !base.spacing.is_one_of_many()
    }

    /// Skips no heartbeat for the next few intervals, because the peers' status is about to change and an operator is
    /// watching.
    pub(crate) fn listen_closely(&mut self) {
        self.awake = self.awake.max(REST_BEATS);
    }

    /// Sends the next heartbeat early, because its reply carries information that this node is waiting for.
    pub(crate) fn beat_soon(&mut self, now: Instant, base: &Base) {
        self.next_beat = self.next_beat.min(now + base.heartbeat() / STEP_PARTS);
    }

    /// Sends a changed state to the peers at once, so that a witness or an operator need not wait for the next
    /// heartbeat.
    pub(crate) fn tell_state(&mut self, now: Instant, base: &mut Base) {
        if self.told_state != base.state {
            self.beat_all(now, base);
        }
    }

    /// The indexes of the peers that are not connected. Once all nodes are connected, this omits entries of `friends`
    /// that may not be nodes.
    fn missing(&self) -> impl Iterator<Item = usize> {
        let nodes = self.claim.voters().len().max(self.new_voters.as_ref().map_or(0, Voters::len));
        let is_complete = self.list.iter().filter(|member| member.is_up()).count() + 1 >= nodes;
        let down = self.list.iter().enumerate().filter(|(_, member)| !member.is_up());
        down.filter(move |(_, member)| !(is_complete && member.may_be_none())).map(|(at, _)| at)
    }

    /// Connects to the peers that are not connected, or whose session uses outdated settings.
    pub(crate) fn call_missing(&mut self, base: &mut Base) {
        for member in self.list.iter_mut().filter(|member| member.is_outdated && member.next.is_none()) {
            member.call_next(base);
        }
        for at in self.missing().collect::<Vec<_>>() {
            let Some(member) = self.list.get_mut(at).filter(|member| matches!(member.link, Link::Down)) else {
                continue;
            };
            let link = base.new_link();
            member.link = Link::Connecting(link);
            base.act(Action::Connect(link, member.address.clone()));
        }
    }

    /// The digest of the configured voter set, and the number of votes pinned to this node.
    fn configured(&self) -> (u64, u32) {
        let voters = self.new_voters.as_ref().unwrap_or_else(|| self.claim.voters()).digest();
        (voters, self.kept())
    }

    /// Requests votes that are pinned without a time limit, from now on.
    pub(crate) fn leave(&mut self, now: Instant, base: &mut Base) {
        self.leaves = true;
        self.beat_all(now, base);
    }

    /// Renews the lease so that it covers the time without a daemon.
    pub(crate) fn bridge(&mut self, now: Instant, base: &mut Base) {
        self.bridges_until = (self.claim.terms().lease < RESTART_TIME).then(|| now + RESTART_TIME);
        self.beat_all(now, base);
    }

    /// Decides whether the next request asks for pins. It does while a resource that may be running is paused, or
    /// during a restart of the daemon. After a pause it continues to while no quorum is reachable: unpinning would end
    /// the lease without a way to renew it, and no other node can start the resource while a quorum is pinned.
    fn mind_pause(&mut self, now: Instant, base: &Base) {
        let is_alone = self.is_kept() && self.reachable() < self.claim.voters().majority();
        let may_run = self.claim.epoch().is_some() || self.keep_until.is_some();
        let bridge = self.bridges_until.filter(|_| !base.is_paused() && !is_alone);
        let span = bridge.or(base.flag.ends().filter(|_| !self.leaves)).map(|ends| ends.since(now));
        self.claim
            .keep(self.role == Role::Primary && may_run && (base.is_paused() || is_alone || bridge.is_some()), span);
    }

    /// Limits how long a resource left by an earlier role machine may run, according to this request. A voter that
    /// receives the request stays pinned no longer than it says, whatever was promised before.
    fn note_asked(&mut self, now: Instant, ask: &Ask) {
        if !ask.kept || ask.kept_for.is_some() {
            let end = now + ask.kept_for.unwrap_or_default() + self.claim.wanted().lease;
            self.keep_until = self.keep_until.map(|until| until.min(end));
        }
    }

    /// Sends a heartbeat with this node's state to all connected peers. A holder renews its lease with it.
    pub(crate) fn beat_all(&mut self, now: Instant, base: &mut Base) {
        (self.told_state, self.asked_by) = (base.state, self.claim.voters().digest());
        self.rested = 0;
        self.mind_pause(now, base);
        self.check_new_terms(now, base);
        let ask = self.claim.renew(now);
        let voters = self.configured();
        for member in &mut self.list {
            member.beat(now, base, voters, ask.clone());
        }
        if let Some(ask) = ask {
            base.act(Action::Ask(ask));
        }
    }

    fn drop_silent(&mut self, now: Instant, base: &mut Base) {
        let timeout = base.answer_time();
        for member in &mut self.list {
            if let Link::Up { id, waits_since: Some(since), .. } = member.link
                && now.since(since) >= timeout
            {
                member.lose(base, format!("no answer for {timeout:?}"));
                base.act(Action::Disconnect(id));
            }
        }
    }

    /// Assumes the vote of a disconnected peer that has pinned it to this holder. The pin lasts until this node is off,
    /// so it needs no renewal. The loss of the standby therefore does not end the lease, even if the fence script
    /// cannot confirm that it is off.
    fn count_on_kept(&mut self) {
        let is_up = |node: &String| self.list.iter().any(|member| member.is_up() && member.node.as_ref() == Some(node));
        if let Some(node) = self.kept_by.clone().filter(|node| self.claim.epoch().is_some() && !is_up(node)) {
            self.claim.stand_in_for(node);
        }
    }

    fn tell_all(&self, base: &mut Base, said: &Said) {
        self.list.iter().for_each(|member| member.say(base, said.clone()));
    }

    /// Sends a complaint to the secondaries.
    pub(crate) fn complain(&self, base: &mut Base, released: bool) {
        for member in self.list.iter().filter(|member| member.role() == Some(Role::Secondary)) {
            member.say(base, Said::Complaint { released });
        }
    }

    /// Asks the primary to hand the resource over to this node, or returns the reason why that cannot succeed.
    pub(crate) fn fetch(&mut self, now: Instant, base: &mut Base) -> Result<(), String> {
        let (of, needed, in_reach) = (self.claim.voters().len(), self.claim.voters().majority(), self.reachable());
        if base.state != State::Stopped {
            let why = base.why_unknown().map_or(String::new(), |why| format!(" ({why})"));
            return Err(format!("the state of the resource on this node is {}{why}", base.state));
        }
        if in_reach < needed {
            return Err(format!("{in_reach} of {of} nodes are in reach of this node, which needs {needed}"));
        }
        // Prefer the holder: another node may be primary too, and be waiting for the lease.
        let is_primary = |member: &&Member| member.role() == Some(Role::Primary);
        let primary = self.holder(now, base).or_else(|| self.list.iter().find(is_primary));
        let address = primary.ok_or("no primary is connected")?.address.clone();
        self.list.iter_mut().filter(|member| member.address == address).for_each(|primary| primary.fetch(base));
        self.awake = AWAKE_BEATS;
        Ok(())
    }

    pub(crate) fn close_all(&mut self, base: &mut Base) {
        for member in &mut self.list {
            if let Link::Connecting(id) | Link::Up { id, .. } = member.link {
                base.act(Action::Disconnect(id));
                if core::mem::take(&mut member.script_knows) {
                    base.call(Hook::Disconnect, "connection to a secondary closed");
                }
            }
            member.link = Link::Down;
            member.heard = None;
            member.drop_next(base);
        }
    }

    /// Applies a new configuration. Sessions to the nodes that remain are kept.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut Base, before: &Resource) {
        if base.resource.priority != before.priority || base.resource.key != before.key {
            self.list.iter_mut().for_each(|member| member.outdate(base));
            self.next_beat = now;
        }
        let mut old = core::mem::take(&mut self.list);
        let all: Vec<Member> = Member::all(&base.resource).collect();
        let addresses: Vec<Address> = all.iter().map(|member| member.address.clone()).collect();
        for new in all {
            let kept = old.iter().position(|member| member.address == new.address).map(|at| old.swap_remove(at));
            let kept = kept.or_else(|| {
                // If a node's address has changed, its old session stays in use until it answers at the new address.
                let node = base.resource.node_at(&new.address)?;
                let is_it = |member: &Member| member.is_up() && member.node.as_deref() == Some(node);
                let mut member = old
                    .swap_remove(old.iter().position(|member| is_it(member) && !addresses.contains(&member.address))?);
                member.outdate(base);
                Some(Member { address: new.address.clone(), ..member })
            });
            let knows_file = base.resource.shared == before.shared;
            let kept =
                kept.map(|kept| Member { is_friend: new.is_friend, knows_file: kept.knows_file && knows_file, ..kept });
            self.list.push(kept.unwrap_or(new));
        }
        if !old.is_empty() {
            // A removed peer may be the same node at a new address, so connect at once.
            self.next_beat = now;
        }
        for mut member in old {
            if let Link::Connecting(id) | Link::Up { id, .. } = member.link {
                member.lose(base, "it is no longer a remote".to_string());
                base.act(Action::Disconnect(id));
            }
        }
        self.new_voters = Some(Voters::of(&base.resource));
        self.counts.tell(self.configured().0);
        if self.tells_of_a_third() {
            (self.left, self.kept_by) = (None, None);
            self.claim.stand_in_for_nobody();
        }
        self.claim.reconfigure(self.claim.voters().clone(), terms(&base.resource));
        self.adopt_voters(now);
        self.next_beat = self.next_beat.min(now + base.heartbeat());
    }

    /// Switches to the configured voter set when that is possible. A held lease keeps the previous set until a quorum
    /// of the new one has it configured, because those voters would refuse. A lease that rests only on pinned votes
    /// also waits for the end of the pause, unless a quorum of the new set has pinned its votes.
    fn adopt_voters(&mut self, now: Instant) {
        let Some(new) = &self.new_voters else { return };
        // A returning node may still have its vote bound to an earlier holder.
        let would_vote = |heard: &Heard| {
            heard.voters == new.digest() && heard.bound.as_deref().is_none_or(|to| to == self.claim.me())
        };
        let is_ready = |member: &&Member| {
            member.node.as_ref().is_some_and(|node| new.contains(node)) && member.heard.as_ref().is_some_and(would_vote)
        };
        let ready = self.list.iter().filter(is_ready).count() + usize::from(new.contains(self.claim.me()));
        let may_run = self.claim.epoch().is_some() || (self.role == Role::Primary && self.keep_until.is_some());
        if may_run && ready < new.majority() {
            return;
        }
        let mut next = self.claim.clone();
        next.reconfigure(new.clone(), self.claim.wanted());
        if next.until() >= self.claim.until() || !self.claim.holds(now) {
            if may_run && next.voters() != self.claim.voters() {
                // Renew at once: the renewal makes the voters activate the new set, which the next daemon on this node
                // also needs.
                self.next_beat = now;
            }
            self.left.take_if(|_| next.voters() != self.claim.voters());
            (self.claim, self.new_voters) = (next, None);
        }
    }

    /// Handles the report that a node is certainly off: informs the voters, and requests votes at once. If
    /// `is_one_of_two` is set, that node's vote is assumed.
    pub(crate) fn on_fenced(&mut self, now: Instant, base: &mut Base, node: String, epoch: u64, is_one_of_two: bool) {
        self.tell_all(base, &Said::Fenced { node: node.clone(), epoch });
        self.claim.note_epoch(epoch);
        if is_one_of_two {
            self.stand_in_for(Unasked::Off(node));
        }
        self.ask_now(now);
    }

    /// Assumes the vote of the peer of a two-node cluster, unless the peer had a different active voter set. With a
    /// third node, it could win when it returns.
    fn stand_in_for(&mut self, other: Unasked) {
        let is_same = self.counts.agrees(other.node(), self.claim.voters().digest()) != Some(false);
        if is_pair(self.claim.voters().len()) && is_same && !self.tells_of_a_third() {
            self.claim.stand_in_for(other.node().to_string());
            match other {
                Unasked::Off(node) => self.left = Some(node),
                // The peer may be alive and only unreachable.
                Unasked::Keeps(node) => self.kept_by = Some(node),
            }
        }
    }

    /// Whether this node counts two voters but announces a configuration with more. The peer may switch to the larger
    /// set from then on.
    fn tells_of_a_third(&self) -> bool {
        self.new_voters.as_ref().is_some_and(|new| outgrows_pair(self.claim.voters().len(), new.len()))
    }

    /// Announces that this node's daemon is shutting down and runs nothing. With two nodes, the peer relies on this: it
    /// continues without this node's vote and need not fence it.
    pub(crate) fn say_last_word(&self, base: &mut Base) {
        if is_pair(self.claim.voters().len()) {
            let (node, epoch) = (self.claim.me().to_string(), self.claim.highest());
            self.tell_all(base, &Said::Fenced { node, epoch });
        }
    }
}

#[cfg(test)]
mod tests;
