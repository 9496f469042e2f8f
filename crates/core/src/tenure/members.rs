//! The other nodes of a resource, as a tenure sees them: a connection of protocol 1 to each, kept open, with a beat at every heartbeat
//! (at every third while there is nothing to say); and over them the claim on the lease. Without the lease (among originals) there are none.
//!
//! Decides when to beat to whom, and what of the claim goes with it. `members/candidate.rs` decides when to ask for votes, [`Claim`] what they come to,
//! and the role what follows from it, by the questions of `members/lender.rs`.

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

/// Candidates stand one after the other, the best first, in steps of this part of a heartbeat: long enough for a round of votes, short enough
/// to be no delay.
const STEP_PARTS: u32 = 16;

/// After it has asked for something it beats at every heartbeat for so many of them: the answers to beats bring what came of it.
const AWAKE_BEATS: u32 = 8;

/// A holder that is cut off calls the others again after this part of a heartbeat.
const CALL_PARTS: u32 = 8;

/// What the role must know of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// A member has answered that it is primary and runs the resource.
    PrimaryRuns,
    /// Another node is primary, and better.
    Outranked { remote: String, theirs: i32 },
    /// Another node runs it by the word of an operator.
    Forced { remote: String },
    /// Another node holds a later lease.
    Gone { holder: String, epoch: u64 },
}

/// The lease, and the other nodes as they answer this one.
#[derive(Debug)]
pub struct Members {
    began: Instant,
    /// The last turn. What was so then is so for as long as the resource is calm.
    looked: Instant,
    role: Role,
    claim: Claim,
    /// Until when the lease runs that the tenure before held.
    keep_until: Option<Instant>,
    /// Its end then, as the voters were promised.
    promised: Option<Budget>,
    /// A tenure before had the lease, and no other node has been heard to have it since.
    has_held: bool,
    /// The lease is that of the tenure before, and has not been renewed here yet.
    is_inherited: bool,
    /// What an earlier tenure has left running is not known to be stopped: the votes that it had must stay bound.
    may_run: bool,
    /// What is to be given back when that is stopped.
    withheld: Option<Release>,
    list: Vec<Member>,
    next_beat: Instant,
    /// Heartbeats since the last beat at which there was none.
    rested: u32,
    /// Heartbeats at which there is a beat whatever else holds.
    awake: u32,
    candidacy: Option<Candidacy>,
    random: u64,
    news: Vec<News>,
    /// The state that the others have been told.
    told_state: State,
    /// The digest of the voters by which the others were asked last.
    asked_by: u64,
    /// Who has refused its vote when it was asked last, why, and when.
    refusals: BTreeMap<String, (Refusal, Instant)>,
    /// The same without times, as told to the administrator: it is asked again and again.
    told_refusals: Option<BTreeMap<String, Refusal>>,
    /// The lease that was given back last, as this node knows.
    given_back: Option<Over>,
    /// Those of the configuration, when the lease that is held still counts others.
    new_voters: Option<Voters>,
    /// Of two nodes the other one: it is off, or has said that it ends. Its daemon may answer for a moment more.
    left: Option<String>,
    /// Of two nodes that turn each other off the other one, which keeps its vote for the lease that is held here.
    kept_by: Option<String>,
    pub(crate) counts: Counts,
    /// This tenure is about to leave what runs: its votes shall be kept without end, however long the pause lasts.
    leaves: bool,
    /// The daemon is being replaced, and the lease is too short for that: votes shall be kept until then.
    bridges_until: Option<Instant>,
    /// This node's own voter cannot write its vote.
    own_vote_fails: bool,
    /// The lease is renewed with its old terms, because no majority could vote for the reloaded ones.
    are_terms_postponed: bool,
}

/// A lease that is over. Who was not connected to its holder then has not heard of it, and would keep its vote until the end.
#[derive(Debug)]
struct Over {
    lease: GivenBack,
    /// Who has heard it from here.
    told: BTreeSet<String>,
}

/// This node wants the lease.
#[derive(Debug, Default)]
struct Candidacy {
    /// Until when, unless the reasons are heard again.
    until: Instant,
    /// When it asks (again), if a majority has free votes by then.
    ask_at: Instant,
    /// When votes have become free for certain, last, whatever was heard of them before.
    freed_at: Option<Instant>,
    /// When they may be, by what was heard last.
    look_at: Option<Instant>,
    /// When the holder was asked for the lease, last.
    claimed_at: Option<Instant>,
    /// When a round that is open is given up.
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
            // This process was slow to begin: it asks again, and the votes are bound to this node.
            Some(grant) => claim.note_epoch(grant.epoch),
            None => {}
        }
        claim.note_epoch(part.highest);
        // Members are large, and `collect` sets room aside for four.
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
            // Zero would stay zero.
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

    /// The guardian has begun, and with it the calls to the others.
    pub(crate) const fn begin(&mut self, now: Instant) {
        self.began = now;
    }

    /// When that was.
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
            // Who has nothing to say, and nobody to call, sleeps.
            self.next_beat + base.heartbeat() * REST_BEATS.saturating_sub(self.rested + 1)
        } else {
            self.next_beat
        };
        [Some(next_beat), silence, candidacy].into_iter().flatten().min().unwrap_or(next_beat)
    }

    /// Whether this node stands for the lease, or would if enough others were in reach.
    pub(crate) const fn wants_lease(&self) -> bool {
        self.candidacy.is_some()
    }

    /// An epoch that somebody has voted for.
    pub(crate) fn note_epoch(&mut self, epoch: u64) {
        self.claim.note_epoch(epoch);
    }

    /// The other nodes whose votes count now. One that a reload has added may be connected before.
    fn voting(&self) -> impl Iterator<Item = &Member> {
        let counts = |member: &&Member| member.node.as_ref().is_none_or(|node| self.claim.voters().contains(node));
        self.list.iter().filter(counts)
    }

    /// The nodes in reach that vote, this one included.
    pub(crate) fn reachable(&self) -> usize {
        1 + self.voting().filter(|member| member.heard.is_some()).count()
    }

    /// Whether a node is being called: for the first time, or while none is in reach that could run the resource.
    pub(crate) fn is_greeting(&self) -> bool {
        let is_first = |member: &Member| member.in_touch.is_none() && member.unreached.why().is_none();
        let matters = |member: &Member| is_first(member) || !self.hears_a_runner();
        self.list.iter().any(|member| matches!(member.link, Link::Connecting(_)) && matters(member))
    }

    /// Whether the first answer of any node may be on its way.
    pub(crate) fn is_calling(&self) -> bool {
        self.list.iter().any(|member| !matches!(member.link, Link::Down) && member.heard.is_none())
    }

    /// Whether a node is in reach that runs the resource, or could.
    pub(crate) fn hears_a_runner(&self) -> bool {
        self.list.iter().any(|member| matches!(member.role(), Some(Role::Primary | Role::Secondary)))
    }

    /// Whether all nodes that vote are in reach.
    pub(crate) fn hears_all(&self) -> bool {
        self.reachable() >= self.claim.voters().len()
    }

    /// What depends on the time alone. `hears_primary`: the primary beats to this node.
    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut Base, hears_primary: bool) {
        self.looked = now;
        self.drop_silent(now, base);

        self.count_on_kept();
        if self.role == Role::Secondary && matches!(base.state, State::Run | State::Stopping | State::Failed) {
            // Votes carry what a secondary finds running, even if this node has lost all record of them: they stay bound until it is stopped.
            self.may_run = !is_off(Rule::KeepVotes);
        }
        if base.state == State::Stopped {
            self.may_run = false;
            if !self.claim.is_standing() && self.withheld.is_some() {
                self.release(base, None);
            }
        }
        if self.role == Role::Secondary && self.claim.until().is_some_and(|until| now >= until) {
            // Won, and not taken up in time.
            self.release(base, None);
        }
        if now >= self.next_beat {
            // Those that it has slept through count as well.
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
            // Nodes that are started again at the same time are back in a moment.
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

    /// The lease ends soon, and too few nodes are connected to renew it. Among many resources the calls would be what keeps the daemon from answering.
    fn is_cut_off(&self, now: Instant, base: &Base) -> bool {
        let ends_soon = self.lease_ends().is_some_and(|ends| now < ends && ends <= now + base.resource.lease);
        ends_soon && !self.can_win() && base.ending.is_none() && !base.spacing.is_one_of_many()
    }

    /// What the others say of themselves changes in the next heartbeats, and an operator looks.
    pub(crate) fn listen_closely(&mut self) {
        self.awake = self.awake.max(REST_BEATS);
    }

    /// Something is waited for that the answer to a beat tells.
    pub(crate) fn beat_soon(&mut self, now: Instant, base: &Base) {
        self.next_beat = self.next_beat.min(now + base.heartbeat() / STEP_PARTS);
    }

    /// Whoever waits for a new state, a watchdog or an operator, need not wait for the heartbeat.
    pub(crate) fn tell_state(&mut self, now: Instant, base: &mut Base) {
        if self.told_state != base.state {
            self.beat_all(now, base);
        }
    }

    /// Those that are not connected, by their places; but no friend that may be no node, when all nodes are there.
    fn missing(&self) -> impl Iterator<Item = usize> {
        let nodes = self.claim.voters().len().max(self.new_voters.as_ref().map_or(0, Voters::len));
        let is_complete = self.list.iter().filter(|member| member.is_up()).count() + 1 >= nodes;
        let down = self.list.iter().enumerate().filter(|(_, member)| !member.is_up());
        down.filter(move |(_, member)| !(is_complete && member.may_be_none())).map(|(at, _)| at)
    }

    /// Calls those that are not connected, or by old settings.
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

    /// The digest of the voters in the configuration, and how many votes are kept for this node.
    fn configured(&self) -> (u64, u32) {
        let voters = self.new_voters.as_ref().unwrap_or_else(|| self.claim.voters()).digest();
        (voters, self.kept())
    }

    /// From now on votes are asked for that are kept without end.
    pub(crate) fn leave(&mut self, now: Instant, base: &mut Base) {
        self.leaves = true;
        self.beat_all(now, base);
    }

    /// Renews the lease for the time in which there is no daemon.
    pub(crate) fn bridge(&mut self, now: Instant, base: &mut Base) {
        self.bridges_until = (self.claim.terms().lease < RESTART_TIME).then(|| now + RESTART_TIME);
        self.beat_all(now, base);
    }

    /// What is asked for next shall be kept while what runs, or may run, is paused. After that, too, as long as it would end the lease and could not
    /// renew it: nobody else can start what a majority keeps its votes for.
    fn mind_pause(&mut self, now: Instant, base: &Base) {
        let is_alone = self.is_kept() && self.reachable() < self.claim.voters().majority();
        let may_run = self.claim.epoch().is_some() || self.keep_until.is_some();
        let bridge = self.bridges_until.filter(|_| !base.is_paused() && !is_alone);
        let span = bridge.or(base.flag.ends().filter(|_| !self.leaves)).map(|ends| ends.since(now));
        self.claim
            .keep(self.role == Role::Primary && may_run && (base.is_paused() || is_alone || bridge.is_some()), span);
    }

    /// What an earlier tenure has left running may go on at most until the votes run out that are asked for now: whoever hears this question keeps its
    /// vote no longer than it says, whatever was promised before.
    fn note_asked(&mut self, now: Instant, ask: &Ask) {
        if !ask.kept || ask.kept_for.is_some() {
            let end = now + ask.kept_for.unwrap_or_default() + self.claim.wanted().lease;
            self.keep_until = self.keep_until.map(|until| until.min(end));
        }
    }

    /// Tells all that are connected how it stands here; a holder renews its lease with it.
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

    /// Who keeps its vote until this node is off need not renew it: this one is not. So the loss of the node that stands by ends nothing, also when the fence
    /// script cannot tell that it is off.
    fn count_on_kept(&mut self) {
        let is_up = |node: &String| self.list.iter().any(|member| member.is_up() && member.node.as_ref() == Some(node));
        if let Some(node) = self.kept_by.clone().filter(|node| self.claim.epoch().is_some() && !is_up(node)) {
            self.claim.stand_in_for(node);
        }
    }

    fn tell_all(&self, base: &mut Base, said: &Said) {
        self.list.iter().for_each(|member| member.say(base, said.clone()));
    }

    /// Complains to the secondaries.
    pub(crate) fn complain(&self, base: &mut Base, released: bool) {
        for member in self.list.iter().filter(|member| member.role() == Some(Role::Secondary)) {
            member.say(base, Said::Complaint { released });
        }
    }

    /// Asks the primary to hand the resource over to this node; or says why that would be in vain.
    pub(crate) fn fetch(&mut self, now: Instant, base: &mut Base) -> Result<(), String> {
        let (of, needed, in_reach) = (self.claim.voters().len(), self.claim.voters().majority(), self.reachable());
        if base.state != State::Stopped {
            let why = base.why_unknown().map_or(String::new(), |why| format!(" ({why})"));
            return Err(format!("the state of the resource on this node is {}{why}", base.state));
        }
        if in_reach < needed {
            return Err(format!("{in_reach} of {of} nodes are in reach of this node, which needs {needed}"));
        }
        // Another one may be primary as well, and wait for the lease.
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

    /// New settings: connections to nodes that stay are kept.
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
                // The connection to a node that has another address now is in use until it answers there.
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
            // One may be the same node with another address: it is called there at once.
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

    /// A lease that is held counts the voters of before, until a majority of the new ones has them in its configuration: they would refuse. One that
    /// kept votes alone still carry waits for the end of the pause as well, where fewer than a majority of the new ones keep theirs.
    fn adopt_voters(&mut self, now: Instant) {
        let Some(new) = &self.new_voters else { return };
        // One that comes back may have its vote bound to the holder of its time.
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
                // The voters take them into force with that, also for the next daemon here.
                self.next_beat = now;
            }
            self.left.take_if(|_| next.voters() != self.claim.voters());
            (self.claim, self.new_voters) = (next, None);
        }
    }

    /// A node is off for certain: whoever has voted for it is told, and votes are asked for at once. `is_one_of_two`: its own vote counts as given.
    pub(crate) fn on_fenced(&mut self, now: Instant, base: &mut Base, node: String, epoch: u64, is_one_of_two: bool) {
        self.tell_all(base, &Said::Fenced { node: node.clone(), epoch });
        self.claim.note_epoch(epoch);
        if is_one_of_two {
            self.stand_in_for(Unasked::Off(node));
        }
        self.ask_now(now);
    }

    /// The vote of the other node counts as given, unless it has had other voters in force: with a third one it could win when it is back.
    fn stand_in_for(&mut self, other: Unasked) {
        let is_same = self.counts.agrees(other.node(), self.claim.voters().digest()) != Some(false);
        if is_pair(self.claim.voters().len()) && is_same && !self.tells_of_a_third() {
            self.claim.stand_in_for(other.node().to_string());
            match other {
                Unasked::Off(node) => self.left = Some(node),
                // It may be well, and cut off.
                Unasked::Keeps(node) => self.kept_by = Some(node),
            }
        }
    }

    /// It counts two nodes, and says that its file has more: the other one may go by those from then on.
    fn tells_of_a_third(&self) -> bool {
        self.new_voters.as_ref().is_some_and(|new| outgrows_pair(self.claim.voters().len(), new.len()))
    }

    /// The daemon of this node ends, and it runs nothing. Of two nodes the other one counts on that: it goes on without this one's vote, and need not have it fenced.
    pub(crate) fn say_last_word(&self, base: &mut Base) {
        if is_pair(self.claim.voters().len()) {
            let (node, epoch) = (self.claim.me().to_string(), self.claim.highest());
            self.tell_all(base, &Said::Fenced { node, epoch });
        }
    }
}

#[cfg(test)]
mod tests;
