//! The trunks that this daemon has opened, one to each node and key, and what was said over them for workers that rest. Decides when one is
//! opened, and when it is lost; what is said, the keeper decides.
//!
//! An address that was taken away, or a firewall that has forgotten its connections, ends none of them. So a second trunk is opened beside one that
//! is silent, and the first of the two to answer stays. A node that is only busy answers in order: over the old one first.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::action::{Action, TrunkCall};
use super::ids::{TrunkId, WorkerId};
use crate::config::{Address, Resource};
use crate::rest::LEAST_HEARTBEAT;
use crate::supervisor::peers::silence_limit;
use crate::supervisor::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::wire::VERSION;
use crate::wire::trunk::{Greeting, MAX_SESSIONS, Sessions};

/// Trunks: one to each node for each key. Resources whose keys would need more do not rest.
const MAX_TRUNKS: usize = 64;
/// A trunk that could not be opened, or broke, is opened again after this pause.
const TRUNK_PAUSE: Duration = Duration::from_secs(1);
/// A second trunk is opened when an answer has been waited for this part of a heartbeat: in time for the next renewal of the leases. Not sooner than
/// with the shortest heartbeat of a rest: a busy machine is late by as much.
const BESIDE_PARTS: u32 = 2;
/// So many rounds are said again over the second one, the latest: those of two heartbeats.
const MAX_REPEATED: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Trunks {
    all: BTreeMap<TrunkId, Trunk>,
    /// What was said and has not been answered.
    rounds: BTreeMap<u64, Round>,
    last_round: u64,
}

#[derive(Debug)]
struct Trunk {
    call: TrunkCall,
    /// How long the other daemon may take to answer. On a busy machine that is long, and to call it lost would wake many workers there.
    patience: Duration,
    /// The shortest of the resources that use it.
    heartbeat: Duration,
    state: State,
}

#[derive(Debug)]
enum State {
    Opening,
    Up { silence: Option<Silence> },
    Down { again: Instant },
}

/// An answer is waited for.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Instant,
    second: Second,
}

/// The trunk beside one that is silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Second {
    /// The wait for it has begun then: with that for the answer, or when the last one had failed.
    NoneSince(Instant),
    Opening(TrunkId),
}

#[derive(Debug)]
pub(super) struct Round {
    trunk: TrunkId,
    pub(super) began: Instant,
    pub(super) said_for: Vec<(WorkerId, u64)>,
}

/// A trunk is opened in the name of any resource that has its address and key.
fn call(to: &Address, settings: &Resource, me: &str) -> TrunkCall {
    let greeting = Greeting { version: VERSION.into(), node: me.into(), resource: settings.name.clone() }.encode();
    TrunkCall {
        address: to.clone(),
        not_there: settings.not_at(to),
        key: settings.key.clone(),
        timeout: settings.timeout,
        greeting,
    }
}

impl Round {
    fn say(&self, number: u64) -> Action {
        let numbers = self.said_for.iter().map(|(_, session)| *session).collect();
        Action::SayOnTrunk { id: self.trunk, message: Sessions { round: number, numbers }.encode() }
    }
}

impl Trunk {
    const fn silence(&self) -> Option<Silence> {
        let State::Up { silence } = self.state else { return None };
        silence
    }

    /// When it is lost, unless it answers.
    fn silent_at(&self) -> Option<Instant> {
        Some(self.silence()?.since + self.patience)
    }

    /// When a second one is opened, unless it answers.
    fn second_at(&self) -> Option<Instant> {
        let Second::NoneSince(since) = self.silence()?.second else { return None };
        Some(since + self.heartbeat.max(LEAST_HEARTBEAT) / BESIDE_PARTS)
    }

    /// The second one, while it is being opened.
    fn second(&self) -> Option<TrunkId> {
        let Second::Opening(id) = self.silence()?.second else { return None };
        Some(id)
    }

    const fn set_second(&mut self, second: Second) {
        if let State::Up { silence: Some(silence) } = &mut self.state {
            silence.second = second;
        }
    }

    /// No second one is needed any more.
    fn close_second(&self, out: &mut Vec<Action>) {
        out.extend(self.second().map(Action::CloseTrunk));
    }
}

impl Trunks {
    /// The trunk to a node, if it is up; otherwise it is opened. Those that are not used make room for it.
    pub(super) fn to(
        &mut self,
        cx: &mut Context<'_>,
        to: &Address,
        settings: &Resource,
        me: &str,
        is_used: impl Fn(TrunkId) -> bool,
    ) -> Option<TrunkId> {
        // A few workers may wake, and find out for themselves: until then `status` counts the vote of a dead host.
        let patience = if cx.common.has_many() {
            silence_limit(settings)
        } else {
            settings.timeout.max(settings.heartbeat_interval * 2)
        };
        if let Some((&id, trunk)) =
            self.all.iter_mut().find(|(_, trunk)| trunk.call.address == *to && trunk.call.key == settings.key)
        {
            trunk.patience = trunk.patience.max(patience);
            trunk.heartbeat = trunk.heartbeat.min(settings.heartbeat_interval);
            match trunk.state {
                State::Up { .. } => return Some(id),
                State::Opening => return None,
                State::Down { again } if cx.now < again => return None,
                State::Down { .. } => _ = self.all.remove(&id),
            }
        }
        if self.all.len() >= MAX_TRUNKS {
            self.keep(cx.out, |id, _| is_used(id));
        }
        if self.all.len() < MAX_TRUNKS {
            let id = TrunkId(cx.new_id());
            let call = call(to, settings, me);
            cx.out.push(Action::OpenTrunk(id, call.clone()));
            let heartbeat = settings.heartbeat_interval;
            self.all.insert(id, Trunk { call, patience, heartbeat, state: State::Opening });
        }
        None
    }

    /// Closes the others. What was said over them will not be answered.
    fn keep(&mut self, out: &mut Vec<Action>, is_needed: impl Fn(TrunkId, &mut Trunk) -> bool) {
        self.all.retain(|id, trunk| {
            let is_needed = is_needed(*id, trunk);
            if !is_needed {
                out.push(Action::CloseTrunk(*id));
                trunk.close_second(out);
            }
            is_needed
        });
        self.rounds.retain(|_, round| self.all.contains_key(&round.trunk));
    }

    pub(super) fn is_up(&self, id: TrunkId) -> bool {
        self.all.get(&id).is_some_and(|trunk| matches!(trunk.state, State::Up { .. }))
    }

    /// One is up. If it takes the place of one that is silent: which that was, and the address of both.
    pub(super) fn on_up(&mut self, id: TrunkId, out: &mut Vec<Action>) -> Option<(TrunkId, Address)> {
        if let Some(trunk) = self.all.get_mut(&id) {
            trunk.state = State::Up { silence: None };
            return None;
        }
        let old = *self.all.iter().find(|(_, trunk)| trunk.second() == Some(id))?.0;
        let trunk = self.all.remove(&old)?;
        out.push(Action::CloseTrunk(old));
        let open = self.rounds.values().filter(|round| round.trunk == old).count();
        for (number, round) in
            self.rounds.iter_mut().filter(|(_, round)| round.trunk == old).skip(open.saturating_sub(MAX_REPEATED))
        {
            round.trunk = id;
            out.push(round.say(*number));
        }
        self.rounds.retain(|_, round| round.trunk != old);
        let address = trunk.call.address.clone();
        self.all.insert(id, Trunk { state: State::Up { silence: None }, ..trunk });
        Some((old, address))
    }

    /// A new configuration: those are closed that no resource needs any more, and their keys forgotten.
    pub(super) fn on_reload(&mut self, resources: &[Supervisor], out: &mut Vec<Action>) {
        self.keep(out, |_, trunk| {
            let TrunkCall { address, key, .. } = &trunk.call;
            let uses =
                |of: &&Supervisor| of.settings().key == *key && of.settings().addresses().any(|to| to == address);
            let Some(user) = resources.iter().find(uses) else { return false };
            // The resource may be gone in whose name it was opened.
            trunk.call = call(address, user.settings(), user.peers().me());
            true
        });
    }

    /// One could not be opened, or is gone. Those for whom something is said over it wake at their next heartbeats, or later.
    pub(super) fn on_lost(&mut self, now: Instant, id: TrunkId, out: &mut Vec<Action>) {
        if let Some(trunk) = self.all.get_mut(&id) {
            trunk.close_second(out);
            trunk.state = State::Down { again: now + TRUNK_PAUSE };
        }
        let first = self.all.values_mut().find(|trunk| trunk.second() == Some(id));
        first.into_iter().for_each(|trunk| trunk.set_second(Second::NoneSince(now)));
        self.rounds.retain(|_, round| round.trunk != id);
    }

    pub(super) fn say(&mut self, cx: &mut Context<'_>, id: TrunkId, said_for: &[(WorkerId, u64)]) {
        for said_for in said_for.chunks(MAX_SESSIONS).chain(said_for.is_empty().then_some(said_for)) {
            self.last_round += 1;
            let round = Round { trunk: id, began: cx.now, said_for: said_for.to_vec() };
            cx.out.push(round.say(self.last_round));
            self.rounds.insert(self.last_round, round);
        }
        if let Some(Trunk { state: State::Up { silence }, .. }) = self.all.get_mut(&id) {
            silence.get_or_insert(Silence { since: cx.now, second: Second::NoneSince(cx.now) });
        }
    }

    /// A node has answered; what it was asked.
    pub(super) fn on_answer(&mut self, id: TrunkId, answered: u64, out: &mut Vec<Action>) -> Option<Round> {
        let trunk = self.all.get_mut(&id)?;
        let round = self.rounds.remove(&answered).filter(|round| round.trunk == id)?;
        trunk.close_second(out);
        trunk.state = State::Up { silence: None };
        // What was said before that will not be answered any more.
        self.rounds.retain(|number, round| round.trunk != id || *number > answered);
        Some(round)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.all.values().flat_map(|trunk| [trunk.second_at(), trunk.silent_at()]).flatten().min()
    }

    /// Gives up those that have been silent for too long, and opens second ones beside others.
    pub(super) fn mind_silence(&mut self, cx: &mut Context<'_>) {
        while let Some((&id, _)) = self.all.iter().find(|(_, trunk)| trunk.silent_at().is_some_and(|at| cx.now >= at)) {
            cx.out.push(Action::CloseTrunk(id));
            self.on_lost(cx.now, id, cx.out);
        }
        let now = cx.now;
        for trunk in self.all.values_mut().filter(|trunk| trunk.second_at().is_some_and(|at| now >= at)) {
            let id = TrunkId(cx.new_id());
            trunk.set_second(Second::Opening(id));
            cx.out.push(Action::OpenTrunk(id, trunk.call.clone()));
        }
    }
}
