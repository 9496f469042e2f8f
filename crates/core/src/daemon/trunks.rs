//! The trunks that this daemon has opened, one to each node and key, and what was said over them for workers that rest. Decides when one is
//! opened, and when it is lost; what is said, the keeper decides.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::action::Action;
use super::ids::{TrunkId, WorkerId};
use crate::config::{Address, Key, Resource};
use crate::supervisor::peers::silence_limit;
use crate::supervisor::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::wire::VERSION;
use crate::wire::trunk::{Greeting, MAX_SESSIONS, Sessions};

/// Trunks: one to each node for each key. Resources whose keys would need more do not rest.
const MAX_TRUNKS: usize = 64;
/// A trunk that could not be opened, or broke, is opened again after this pause.
const TRUNK_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Trunks {
    all: BTreeMap<TrunkId, Trunk>,
    /// What was said and has not been answered.
    rounds: BTreeMap<u64, Round>,
    last_round: u64,
}

#[derive(Debug)]
struct Trunk {
    address: Address,
    key: Option<Key>,
    /// How long the other daemon may take to answer. On a busy machine that is long, and to call it lost would wake many workers there.
    patience: Duration,
    state: State,
}

#[derive(Debug)]
enum State {
    Opening,
    Up { waits_since: Option<Instant> },
    Down { again: Instant },
}

#[derive(Debug)]
pub(super) struct Round {
    trunk: TrunkId,
    pub(super) began: Instant,
    pub(super) said_for: Vec<(WorkerId, u64)>,
}

impl Trunk {
    /// When it is lost, unless it answers.
    fn silent_at(&self) -> Option<Instant> {
        let State::Up { waits_since } = self.state else { return None };
        Some(waits_since? + self.patience)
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
            self.all.iter_mut().find(|(_, trunk)| trunk.address == *to && trunk.key == settings.key)
        {
            trunk.patience = trunk.patience.max(patience);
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
            let (address, key, timeout) = (to.clone(), settings.key.clone(), settings.timeout);
            let greeting =
                Greeting { version: VERSION.into(), node: me.into(), resource: settings.name.clone() }.encode();
            let not_there = settings.not_at(to);
            cx.out.push(Action::OpenTrunk {
                id,
                address: address.clone(),
                not_there,
                key: key.clone(),
                timeout,
                greeting,
            });
            self.all.insert(id, Trunk { address, key, patience, state: State::Opening });
        }
        None
    }

    /// Closes the others. What was said over them will not be answered.
    fn keep(&mut self, out: &mut Vec<Action>, is_needed: impl Fn(TrunkId, &Trunk) -> bool) {
        self.all.retain(|id, trunk| {
            let is_needed = is_needed(*id, trunk);
            if !is_needed {
                out.push(Action::CloseTrunk(*id));
            }
            is_needed
        });
        self.rounds.retain(|_, round| self.all.contains_key(&round.trunk));
    }

    pub(super) fn is_up(&self, id: TrunkId) -> bool {
        self.all.get(&id).is_some_and(|trunk| matches!(trunk.state, State::Up { .. }))
    }

    pub(super) fn on_up(&mut self, id: TrunkId) {
        if let Some(trunk) = self.all.get_mut(&id) {
            trunk.state = State::Up { waits_since: None };
        }
    }

    /// A new configuration: those are closed that no resource needs any more, and their keys forgotten.
    pub(super) fn on_reload(&mut self, resources: &[Supervisor], out: &mut Vec<Action>) {
        self.keep(out, |_, trunk| {
            let mut all = resources.iter().map(Supervisor::settings);
            all.any(|settings| settings.key == trunk.key && settings.addresses().any(|to| *to == trunk.address))
        });
    }

    /// One could not be opened, or is gone. Those for whom something is said over it wake at their next heartbeats, or later.
    pub(super) fn on_lost(&mut self, now: Instant, id: TrunkId) {
        if let Some(trunk) = self.all.get_mut(&id) {
            trunk.state = State::Down { again: now + TRUNK_PAUSE };
        }
        self.rounds.retain(|_, round| round.trunk != id);
    }

    pub(super) fn say(&mut self, cx: &mut Context<'_>, id: TrunkId, said_for: &[(WorkerId, u64)]) {
        for said_for in said_for.chunks(MAX_SESSIONS) {
            self.last_round += 1;
            let round = self.last_round;
            let numbers = said_for.iter().map(|(_, session)| *session).collect();
            cx.out.push(Action::SayOnTrunk { id, message: Sessions { round, numbers }.encode() });
            self.rounds.insert(round, Round { trunk: id, began: cx.now, said_for: said_for.to_vec() });
        }
        if let Some(Trunk { state: State::Up { waits_since }, .. }) = self.all.get_mut(&id) {
            waits_since.get_or_insert(cx.now);
        }
    }

    /// A node has answered; what it was asked.
    pub(super) fn on_answer(&mut self, id: TrunkId, answered: u64) -> Option<Round> {
        let trunk = self.all.get_mut(&id)?;
        let round = self.rounds.remove(&answered).filter(|round| round.trunk == id)?;
        if let State::Up { waits_since } = &mut trunk.state {
            *waits_since = None;
        }
        // What was said before that will not be answered any more.
        self.rounds.retain(|number, round| round.trunk != id || *number > answered);
        Some(round)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.all.values().filter_map(Trunk::silent_at).min()
    }

    pub(super) fn drop_silent(&mut self, cx: &mut Context<'_>) {
        while let Some((&id, _)) = self.all.iter().find(|(_, trunk)| trunk.silent_at().is_some_and(|at| cx.now >= at)) {
            cx.out.push(Action::CloseTrunk(id));
            self.on_lost(cx.now, id);
        }
    }
}
