//! One peer of the quorum: the session to it, and its latest reply.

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

/// The maximum number of `friends` entries to connect to. They may be nodes (mostly witnesses) or hosts that only query
/// the status. The latter are tried only while a node is missing, and failures to reach them are not logged.
const MAX_FRIENDS_CALLED: usize = 64;

/// The reason shown when this node and a peer do not vote for each other because their voter sets differ.
pub(super) const OTHER_NODES: &str = "its file has other nodes for the resource: put the same file on all nodes, and stop hastmon on one that is no longer in it";

#[derive(Debug)]
pub(super) struct Member {
    pub(super) address: Address,
    pub(super) link: Link,
    pub(super) node: Option<String>,
    pub(super) heard: Option<Heard>,
    /// When the latest reply arrived.
    pub(super) heard_at: Instant,
    /// A lease was released after its last reply. It may be shutting down or have failed, so it does not count until it replies again.
    pub(super) may_leave: bool,
    pub(super) unreached: Unreached,
    /// The script has been notified of the connection.
    pub(super) script_knows: bool,
    /// The peer is listed only in `friends`, not as a `remote`.
    pub(super) is_friend: bool,
    /// This peer has been sent the current cluster-wide settings.
    pub(super) knows_file: bool,
    /// The digest of the voter set last announced on this session, and the number of the first heartbeat that announced
    /// it.
    pub(super) knows_voters: Option<(u64, u64)>,
    /// The session was opened with settings that are no longer in effect. It stays in use until its replacement is
    /// established.
    pub(super) is_outdated: bool,
    /// The replacement session that is being opened.
    pub(super) next: Option<SessionId>,
    /// A pending handover request: its session, and the last heartbeat before it. Cleared when the peer replies to a
    /// later heartbeat.
    pub(super) fetched: Option<(SessionId, u64)>,
    /// When the peer connected, and when it last replied. After a disconnect, these are the times of the last session.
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

    /// All possible peers of the resource: its remotes, then its friends.
    pub(super) fn all(resource: &Resource) -> impl Iterator<Item = Self> {
        let remotes = resource.remotes.iter().map(|address| Self::new(address.clone(), false));
        let is_remote = |friend: &Address| resource.remotes.iter().any(|remote| remote.same_place(friend));
        let friends = resource.friends.iter().filter(move |friend| !is_remote(friend));
        remotes.chain(friends.take(MAX_FRIENDS_CALLED).map(|address| Self::new(address.clone(), true)))
    }

    /// Whether this is a `friends` entry that has never identified itself as a node.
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

    /// Asks the peer to hand the resource over.
    pub(super) fn fetch(&mut self, base: &mut Base) {
        if let Link::Up { id, seq, .. } = self.link {
            self.fetched = Some((id, seq));
            self.say(base, Said::Fetch);
        }
    }

    /// Why the peer does not hand the resource over, according to its reply. A request that was lost with its session
    /// is reported too: nobody would refuse it, and the operator would wait for as long as all scripts may take.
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

    /// Marks the session for replacement, because a peer knows this node only by the priority and key that it presented
    /// when it connected.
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

    /// Opens the session that will replace the current one.
    pub(super) fn call_next(&mut self, base: &mut Base) {
        let link = base.new_link();
        self.next = Some(link);
        base.act(Action::Connect(link, self.address.clone()));
    }

    pub(super) fn drop_next(&mut self, base: &mut Base) {
        self.is_outdated = false;
        self.next.take().into_iter().for_each(|next| base.act(Action::Disconnect(next)));
    }

    /// Handles the failure to open the replacement session. The current session stays in use.
    pub(super) fn lose_next(&mut self, base: &mut Base, why: impl Into<Reason<NoContact>>) {
        self.next = None;
        if self.is_outdated {
            let remote = self.name();
            self.unreached.tell(base, remote, why.into());
        }
    }

    /// Handles the loss of the session, or the failure to open it.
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

    /// Whether the peer is reachable and known not to be shutting down.
    pub(super) fn stays(&self) -> bool {
        !self.may_leave && self.heard.as_ref().is_some_and(|heard| !heard.unfit.is_leaving())
    }

    pub(super) fn witness(&self) -> Option<Witness<'_>> {
        let (since, answered) = self.in_touch?;
        Some(Witness { node: self.node.as_deref()?, since, answered, heard: self.heard.as_ref() })
    }

    /// The peer's name and the logged reason why it is unreachable.
    pub(super) fn why_missing(&self, resource: &Resource) -> Option<(String, &Reason<NoContact>)> {
        let why = self.unreached.why().filter(|_| !self.is_up() || self.is_outdated)?;
        let node = self.node.as_deref().or_else(|| resource.node_at(&self.address));
        // A `friends` entry that is not a node is not reported as missing.
        node.map(str::to_string).or_else(|| (!self.is_friend).then(|| self.address.to_string())).zip(Some(why))
    }

    /// What the peer reports that would keep it from voting or taking over if the primary failed. An older version of
    /// hastmon reports only a pinned vote. `needs` is the digest of the voter set with which this node would request
    /// its vote.
    pub(super) fn unfit(&self, me: &str, needs: Option<u64>) -> Option<(&str, Unfit)> {
        let heard = self.heard.as_ref()?;
        let mut unfit = heard.unfit.clone();
        let holder = heard.bound.as_ref().filter(|holder| heard.bound_kept && *holder != me);
        // A vote pinned to this node is no obstacle: it becomes free when this node's lease ends.
        unfit.vote.take_if(|why| heard.bound.as_deref() == Some(me) && *why == Reason::kept_for(me));
        unfit.vote = unfit.vote.or_else(|| Some(Reason::kept_for(holder?)));
        let refused = heard.verdict.as_ref().and_then(|verdict| verdict.refused.as_ref());
        if needs.is_some_and(|ours| heard.counts_others_than(ours)) || matches!(refused, Some(Refusal::Voters { .. })) {
            unfit.vote = Some(OTHER_NODES.into());
        }
        Some((self.node.as_deref()?, unfit))
    }
}
