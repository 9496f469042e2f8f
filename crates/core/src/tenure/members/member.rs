//! One other node: the connection to it, and what it has said last.

use alloc::format;
use alloc::string::{String, ToString};

use crate::config::{Address, Resource};
use crate::event::Event;
use crate::fence::Witness;
use crate::fitness::Unfit;
use crate::hooks::Hook;
use crate::lease::{Ask, Refusal};
use crate::reason::{NoContact, Reason};
use crate::tenure::action::Action;
use crate::tenure::base::Base;
use crate::tenure::session::SessionId;
use crate::tenure::unreached::Unreached;
use crate::time::Instant;
use crate::types::Role;
use crate::wire::peer::{Heard, Said};

/// Friends that are called: among them may be nodes, watchdogs above all, and other hosts that only ask for the status. Those are called only
/// while a node is missing, and nobody is told that they do not answer.
const MAX_FRIENDS_CALLED: usize = 64;

/// Why a node that counts other voters and this one do not vote for each other.
pub(super) const OTHER_NODES: &str = "its file has other nodes for the resource: put the same file on all nodes, and stop hastmon on one that is no longer in it";

#[derive(Debug)]
pub(super) struct Member {
    pub(super) address: Address,
    pub(super) link: Link,
    pub(super) node: Option<String>,
    pub(super) heard: Option<Heard>,
    /// When that was.
    pub(super) heard_at: Instant,
    /// A lease was released after its last reply. It may be shutting down or have failed, so it does not count until it replies again.
    pub(super) may_leave: bool,
    pub(super) unreached: Unreached,
    /// The script knows of the connection.
    pub(super) script_knows: bool,
    /// It is no remote, only a friend.
    pub(super) is_friend: bool,
    /// It has been told what the file says for all nodes alike.
    pub(super) knows_file: bool,
    /// The voters that it has been told of last over this connection, and in which beat first.
    pub(super) knows_voters: Option<(u64, u64)>,
    /// The connection was made by settings that are not in force any more. It is in use until the next one is up.
    pub(super) is_outdated: bool,
    /// That one is being made.
    pub(super) next: Option<SessionId>,
    /// It was asked for the resource over this connection, after this beat, and has not answered a later one.
    pub(super) fetched: Option<(SessionId, u64)>,
    /// Since when it is connected, and when it has answered last; the same of before, when it is not.
    pub(super) in_touch: Option<(Instant, Instant)>,
}

#[derive(Debug)]
pub(super) enum Link {
    Down,
    Connecting(SessionId),
    Up { id: SessionId, seq: u64, waits_since: Option<Instant> },
}

impl Member {
    pub(super) fn new(address: Address, is_friend: bool) -> Self {
        Self {
            address,
            link: Link::Down,
            node: None,
            heard: None,
            heard_at: Instant::from_nanos(0),
            may_leave: false,
            unreached: Unreached::default(),
            script_knows: false,
            is_friend,
            knows_file: false,
            knows_voters: None,
            is_outdated: false,
            next: None,
            fetched: None,
            in_touch: None,
        }
    }

    /// All that may be nodes of the resource: its remotes, then its friends.
    pub(super) fn all(resource: &Resource) -> impl Iterator<Item = Self> {
        let remotes = resource.remotes.iter().map(|address| Self::new(address.clone(), false));
        let is_remote = |friend: &Address| resource.remotes.iter().any(|remote| remote.same_place(friend));
        let friends = resource.friends.iter().filter(move |friend| !is_remote(friend));
        remotes.chain(friends.take(MAX_FRIENDS_CALLED).map(|address| Self::new(address.clone(), true)))
    }

    /// It has never answered as a node.
    pub(super) const fn may_be_none(&self) -> bool {
        self.is_friend && self.node.is_none()
    }

    pub(super) const fn is_up(&self) -> bool {
        matches!(self.link, Link::Up { .. })
    }

    pub(super) fn is(&self, link: SessionId) -> bool {
        match self.link {
            Link::Down => false,
            Link::Connecting(id) | Link::Up { id, .. } => id == link,
        }
    }

    pub(super) fn beat(&mut self, now: Instant, base: &mut Base, (voters, votes_kept): (u64, u32), ask: Option<Ask>) {
        if let Link::Up { id, seq, waits_since } = &mut self.link {
            *seq += 1;
            waits_since.get_or_insert(now);
            self.knows_voters =
                self.knows_voters.filter(|(told, _)| *told == voters && *seq > 1).or(Some((voters, *seq)));
            let shared = (!core::mem::replace(&mut self.knows_file, true)).then(|| base.resource.shared.clone());
            let (state, pause) = (base.state, base.flag.message(now));
            let said = Said::Beat { seq: *seq, state, voters, ask, shared, pause, votes_kept };
            base.act(Action::Say(*id, said));
        }
    }

    pub(super) fn say(&self, base: &mut Base, said: Said) {
        if let Link::Up { id, .. } = self.link {
            base.act(Action::Say(id, said));
        }
    }

    /// Asks it for the resource.
    pub(super) fn fetch(&mut self, base: &mut Base) {
        if let Link::Up { id, seq, .. } = self.link {
            self.fetched = Some((id, seq));
            self.say(base, Said::Fetch);
        }
    }

    /// Why it does not hand the resource over, by its answer. A question that was lost with its connection is refused by nobody: the operator would wait
    /// for as long as all scripts may take.
    pub(super) fn why_not_fetched(&mut self, link: SessionId, heard: &Heard) -> Option<String> {
        let is_lost =
            self.fetched.take_if(|(over, seq)| *over != link || heard.seq > *seq).is_some_and(|(over, _)| over != link);
        let node = self.node.as_deref().unwrap_or_default();
        match &heard.no_fetch {
            Some(why) => Some(format!("{node} does not hand it over: {why}")),
            None => (is_lost && heard.says_it_runs())
                .then(|| format!("the connection to {node} was lost, and is back: it still runs there. Try again")),
        }
    }

    /// The others know this node by what it has said, and shown to have, when it connected.
    pub(super) fn outdate(&mut self, base: &mut Base) {
        self.drop_next(base);
        match self.link {
            Link::Down => {}
            Link::Connecting(id) => {
                base.act(Action::Disconnect(id));
                self.link = Link::Down;
            }
            Link::Up { .. } => self.is_outdated = true,
        }
    }

    /// Begins the connection that is to take the place of the one in use.
    pub(super) fn call_next(&mut self, base: &mut Base) {
        let link = base.new_link();
        self.next = Some(link);
        base.act(Action::Connect(link, self.address.clone()));
    }

    pub(super) fn drop_next(&mut self, base: &mut Base) {
        self.is_outdated = false;
        self.next.take().into_iter().for_each(|next| base.act(Action::Disconnect(next)));
    }

    /// The next connection could not be made. The one in use goes on.
    pub(super) fn lose_next(&mut self, base: &mut Base, why: impl Into<Reason<NoContact>>) {
        self.next = None;
        if self.is_outdated {
            let remote = self.name();
            self.unreached.tell(base, remote, why.into());
        }
    }

    /// The connection, or the attempt to make it, has come to nothing.
    pub(super) fn lose(&mut self, base: &mut Base, why: impl Into<Reason<NoContact>>) {
        let why = why.into();
        let was_up = self.is_up();
        self.link = Link::Down;
        self.drop_next(base);
        self.heard = None;
        let remote = self.name();
        if self.may_be_none() {
            self.unreached.keep(why);
            return;
        }
        if was_up {
            base.event(Event::Disconnected { remote, why: why.to_string() });
            if core::mem::take(&mut self.script_knows) {
                base.call(Hook::Disconnect, "connection to a secondary lost");
            }
        } else {
            self.unreached.tell(base, remote, why);
        }
    }

    pub(super) fn name(&self) -> String {
        match &self.node {
            Some(node) => format!("{node} ({})", self.address),
            None => self.address.to_string(),
        }
    }
}

impl Member {
    pub(super) fn role(&self) -> Option<Role> {
        self.heard.as_ref().map(|heard| heard.role)
    }

    /// It is in reach, and is known not to be on its way out.
    pub(super) fn stays(&self) -> bool {
        !self.may_leave && self.heard.as_ref().is_some_and(|heard| !heard.unfit.is_leaving())
    }

    pub(super) fn witness(&self) -> Option<Witness<'_>> {
        let (since, answered) = self.in_touch?;
        Some(Witness { node: self.node.as_deref()?, since, answered, heard: self.heard.as_ref() })
    }

    /// Why it is not in reach, as the log has it.
    pub(super) fn why_missing(&self, resource: &Resource) -> Option<(String, &Reason<NoContact>)> {
        let why = self.unreached.why().filter(|_| !self.is_up() || self.is_outdated)?;
        let node = self.node.as_deref().or_else(|| resource.node_at(&self.address));
        // A friend that is no node is not missed.
        node.map(str::to_string).or_else(|| (!self.is_friend).then(|| self.address.to_string())).zip(Some(why))
    }

    /// What it says that keeps it from its part when a primary fails. One of an earlier version tells of a kept vote alone.
    /// `needs`: the digest of the voters by which this node would ask for its vote.
    pub(super) fn unfit(&self, me: &str, needs: Option<u64>) -> Option<(&str, Unfit)> {
        let heard = self.heard.as_ref()?;
        let mut unfit = heard.unfit.clone();
        let holder = heard.bound.as_ref().filter(|holder| heard.bound_kept && *holder != me);
        // The end of this node's lease frees it.
        unfit.vote.take_if(|why| heard.bound.as_deref() == Some(me) && *why == Reason::kept_for(me));
        unfit.vote = unfit.vote.or_else(|| Some(Reason::kept_for(holder?)));
        let refused = heard.verdict.as_ref().and_then(|verdict| verdict.refused.as_ref());
        if needs.is_some_and(|ours| heard.counts_others_than(ours)) || matches!(refused, Some(Refusal::Voters { .. })) {
            unfit.vote = Some(OTHER_NODES.into());
        }
        Some((self.node.as_deref()?, unfit))
    }
}
