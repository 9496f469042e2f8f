//! Protocol 1: what nodes say to each other over a connection that stays open.
//!
//! Each resource has such a session with each other node, as a rule within a link (`bundle.rs`). [`Hello`] and [`Welcome`] begin it; then each [`Said`] of the caller is answered
//! by a [`Heard`] of the daemon, but for those that need none. Unknown names are ignored, so that a later version can add to it.
//! Decides what a message says; never whether it is due.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

use super::Lacks;
use super::nv::{List, nth};
use super::sentences::{self, NO_TAKEOVER, NO_VOTE};
use crate::config::{MAX_NAME_LEN, MAX_SHARED, Shared};
use crate::fence::missed::Missed;
use crate::fitness::{Unfit, clean};
use crate::lease::{Ask, Release, Verdict, Voters};
use crate::pause::{MAX_VERSION, Pause, Paused, operator};
use crate::reason::Reason;
use crate::time::Duration;
use crate::types::{Role, State};

mod fields;
mod vote;

use fields::{micros, role, span_of, state, text, u8_of, u64_of};
use vote::{MAX_VOTERS, ask, verdict, voters, with_ask, with_verdict, with_voters};

/// The oldest and the newest protocol of this kind that is spoken here.
pub const PROTOCOLS: (u8, u8) = (1, 1);

/// The first message: who calls, and about what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest and the newest protocol that the caller speaks.
    pub protocols: (u8, u8),
    /// The caller's program.
    pub version: String,
    /// The caller's name.
    pub node: String,
    /// What it is about.
    pub resource: String,
    /// The caller's role.
    pub role: Role,
    /// The caller's priority.
    pub priority: i32,
    /// Who votes, as the caller has it.
    pub voters: Voters,
    /// The caller asks a holder for the lease that it wants ([`Said::Outranks`]). Who does not expects that its beats are enough.
    pub asks_holder: bool,
    /// Any number that the calling daemon says in all its calls, and no other one. Earlier versions say none.
    pub life: Option<u64>,
}

/// The answer to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The protocol that is spoken from here on.
    pub protocol: u8,
    /// The program here.
    pub version: String,
    /// The name of this node.
    pub node: String,
    /// Who votes, as it has it.
    pub voters: Voters,
}

/// What the caller says over an open connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Said {
    /// At every heartbeat, or every third of who is no primary and hears one: I am here. Answered.
    Beat {
        /// Counts from 1 in each connection.
        seq: u64,
        /// What is known of the resource at the caller.
        state: State,
        /// The digest of the voters in the configuration there.
        voters: u64,
        /// A vote is asked for.
        ask: Option<Ask>,
        /// What its file says for all nodes alike: with the first beat of a connection, and with the first one after that has changed.
        shared: Option<Shared>,
        /// Whether the resource is paused, as it is known there.
        pause: Option<Pause>,
        /// How many votes are kept for the caller.
        votes_kept: u32,
    },
    /// A watchdog complains.
    Complaint {
        /// The lease was given back: nobody has to wait for its end.
        released: bool,
    },
    /// A vote is given back.
    Release(Release),
    /// Another node has given its lease back: for a voter that was not connected to it then.
    GivenBack {
        /// Which node.
        node: String,
        /// Its epoch.
        epoch: u64,
    },
    /// A node is off for certain.
    Fenced {
        /// Which.
        node: String,
        /// The epoch that it may have held at most.
        epoch: u64,
    },
    /// An operator wants the resource on the node that says so: its primary shall hand it over.
    Fetch,
    /// The node that says so was told to be primary, and a majority would vote for it but for the lease of the one that hears this: that shall
    /// hand it over, unless its priority is better. To older nodes it is a [`Fetch`](Self::Fetch), which they refuse to a primary.
    Outranks,
}

/// The answer to a [`Said::Beat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heard {
    /// That of the beat.
    pub seq: u64,
    /// The role of the node that answers.
    pub role: Role,
    /// Its priority.
    pub priority: i32,
    /// What it knows of the resource on itself.
    pub state: State,
    /// The answer to the question for a vote.
    pub verdict: Option<Verdict>,
    /// Who has its vote.
    pub bound: Option<String>,
    /// For how long.
    pub bound_for: Duration,
    /// The highest epoch that it has voted for.
    pub epoch: u64,
    /// The digest of the voters in its configuration.
    pub voters: u64,
    /// The digest of the voters that it has in force.
    pub in_force: u64,
    /// The caller has asked for the resource, and does not get it: why.
    pub no_fetch: Option<String>,
    /// Its vote is kept for who has it.
    pub bound_kept: bool,
    /// Who has it has renewed it, and so holds the lease.
    pub bound_holds: bool,
    /// It will be primary, or stand for the lease, as soon as it has its turn to start the resource.
    pub waits_for_turn: bool,
    /// It runs the resource by the word of an operator, without the votes for that.
    pub is_forced: bool,
    /// Whether the resource is paused, as it is known there.
    pub pause: Option<Pause>,
    /// Whom it misses; `None`: it is of a version that does not say so.
    pub misses: Option<Vec<Missed>>,
    /// What keeps it from its part when a primary fails.
    pub unfit: Unfit,
}

const CMD_BEAT: u8 = 1;
const CMD_COMPLAINT: u8 = 2;
const CMD_RELEASE: u8 = 3;
const CMD_FENCED: u8 = 4;
const CMD_FETCH: u8 = 5;

impl Hello {
    /// The message.
    pub fn encode(&self) -> List {
        let list = List::new()
            .with_u8("protocol_least", self.protocols.0)
            .with_u8("protocol_most", self.protocols.1)
            .with_str("version", &self.version)
            .with_str("node", &self.node)
            .with_str("resource", &self.resource)
            .with_u8("role", self.role.to_wire())
            .with_i32("priority", self.priority)
            .with_flag("asks_holder", self.asks_holder);
        with_voters(self.life.into_iter().fold(list, |list, life| list.with_u64("life", life)), &self.voters)
    }

    /// Reads it.
    ///
    /// # Errors
    /// What it lacks.
    pub fn decode(list: &List) -> Result<Self, Lacks> {
        Ok(Self {
            protocols: (u8_of(list, "protocol_least")?, u8_of(list, "protocol_most")?),
            version: text(list, "version")?,
            node: text(list, "node")?,
            resource: text(list, "resource")?,
            role: role(list)?,
            priority: list.i32("priority").ok_or_else(|| Lacks::field("priority"))?,
            voters: voters(list),
            asks_holder: list.flag("asks_holder"),
            life: list.u64("life"),
        })
    }

    /// The protocol that both speak.
    pub fn common_protocol(&self) -> Option<u8> {
        let most = self.protocols.1.min(PROTOCOLS.1);
        (most >= self.protocols.0.max(PROTOCOLS.0)).then_some(most)
    }
}

impl Welcome {
    /// The message.
    pub fn encode(&self) -> List {
        let list = List::new()
            .with_u8("protocol", self.protocol)
            .with_str("version", &self.version)
            .with_str("node", &self.node);
        with_voters(list, &self.voters)
    }

    /// Reads it.
    ///
    /// # Errors
    /// What it lacks.
    pub fn decode(list: &List) -> Result<Self, Lacks> {
        Ok(Self {
            protocol: u8_of(list, "protocol")?,
            version: text(list, "version")?,
            node: text(list, "node")?,
            voters: voters(list),
        })
    }
}

impl Said {
    /// The message.
    pub fn encode(&self) -> List {
        match self {
            Self::Beat { seq, state, voters, ask, shared, pause, votes_kept } => {
                let list = List::new()
                    .with_u8("cmd", CMD_BEAT)
                    .with_u64("seq", *seq)
                    .with_u8("state", state.to_wire())
                    .with_u64("configured", *voters)
                    .with_some(Some(*votes_kept).filter(|kept| *kept > 0), |list, kept| {
                        list.with_u64("votes_kept", kept.into())
                    })
                    .with_some(pause.as_ref(), with_pause);
                let pairs = shared.iter().flat_map(Shared::iter).enumerate();
                let list = pairs.fold(list, |list, (at, (name, value))| {
                    list.with_str(&nth("setting", at), name).with_str(&nth("value", at), value)
                });
                list.with_some(ask.as_ref(), with_ask)
            }
            Self::Complaint { released } => {
                List::new().with_u8("cmd", CMD_COMPLAINT).with_u8("released", u8::from(*released))
            }
            Self::Release(release) => List::new()
                .with_u8("cmd", CMD_RELEASE)
                .with_u64("epoch", release.epoch)
                .with_u64("reserve_us", micros(release.reserve))
                .with_u8("was_held", u8::from(release.was_held))
                .with_some(release.successor.as_ref(), |list, node| list.with_str("successor", node)),
            // An earlier version takes it for a release of its own sender, which has no such lease.
            Self::GivenBack { node, epoch } => List::new()
                .with_u8("cmd", CMD_RELEASE)
                .with_u64("epoch", *epoch)
                .with_u64("reserve_us", 0)
                .with_u8("was_held", 0)
                .with_str("of", node),
            Self::Fenced { node, epoch } => {
                List::new().with_u8("cmd", CMD_FENCED).with_str("holder", node).with_u64("epoch", *epoch)
            }
            Self::Fetch => List::new().with_u8("cmd", CMD_FETCH),
            Self::Outranks => List::new().with_u8("cmd", CMD_FETCH).with_u8("outranks", 1),
        }
    }

    /// Reads what `node` says: it asks for itself alone, and gives back its own votes alone.
    ///
    /// # Errors
    /// What it lacks.
    pub fn decode(list: &List, node: &str) -> Result<Self, Lacks> {
        match u8_of(list, "cmd")? {
            CMD_BEAT => Ok(Self::Beat {
                seq: u64_of(list, "seq")?,
                state: state(list)?,
                voters: u64_of(list, "configured")?,
                ask: list.u8("ask").map(|kind| ask(list, kind, node)).transpose()?,
                shared: shared(list),
                pause: pause(list)?,
                votes_kept: list.u64("votes_kept").and_then(|kept| kept.try_into().ok()).unwrap_or_default(),
            }),
            CMD_COMPLAINT => Ok(Self::Complaint { released: list.flag("released") }),
            CMD_RELEASE if list.str("of").is_some() => {
                Ok(Self::GivenBack { node: text(list, "of")?, epoch: u64_of(list, "epoch")? })
            }
            CMD_RELEASE => Ok(Self::Release(Release {
                node: node.to_owned(),
                epoch: u64_of(list, "epoch")?,
                successor: list.str("successor").map(ToOwned::to_owned),
                reserve: span_of(list, "reserve_us")?,
                was_held: list.flag("was_held"),
            })),
            CMD_FENCED => Ok(Self::Fenced { node: text(list, "holder")?, epoch: u64_of(list, "epoch")? }),
            CMD_FETCH => Ok(if list.flag("outranks") { Self::Outranks } else { Self::Fetch }),
            _ => Err(Lacks::field("cmd")),
        }
    }
}

/// `None` when there are none.
fn shared(list: &List) -> Option<Shared> {
    // Only the first beat of a connection has any.
    list.str("setting0")?;
    let text = |field: &str, at: usize| list.str(&nth(field, at)).map(ToOwned::to_owned);
    let pairs = (0..MAX_SHARED).map_while(|at| text("setting", at).zip(text("value", at)));
    Some(Shared::told(pairs)).filter(|shared| shared.iter().next().is_some())
}

impl Heard {
    /// It would refuse a candidate that counts the voters of this digest. One that has not read its record names none.
    pub(crate) const fn counts_others_than(&self, voters: u64) -> bool {
        self.voters != 0 && self.voters != voters
    }

    /// It is primary, and runs the resource, by its own word.
    pub(crate) fn says_it_runs(&self) -> bool {
        self.role == Role::Primary && self.state == State::Run
    }

    /// The message.
    pub fn encode(&self) -> List {
        let list = List::new()
            .with_u64("seq", self.seq)
            .with_u8("role", self.role.to_wire())
            .with_i32("priority", self.priority)
            .with_u8("state", self.state.to_wire())
            .with_u64("epoch", self.epoch)
            .with_u64("voters", self.voters)
            .with_u64("in_force", self.in_force)
            .with_some(self.bound.as_ref(), |list, holder| {
                list.with_str("bound", holder).with_u64("bound_us", micros(self.bound_for))
            })
            .with_some(self.no_fetch.as_ref(), |list, why| list.with_str("no_fetch", why))
            .with_flag("bound_kept", self.bound_kept)
            .with_flag("bound_holds", self.bound_holds)
            .with_flag("waits_for_turn", self.waits_for_turn)
            .with_flag("forced", self.is_forced)
            .with_flag("needs_primary", self.unfit.needs_primary)
            .with_some(self.misses.as_deref(), with_missed);
        with_unfit(list, &self.unfit)
            .with_some(self.pause.as_ref(), with_pause)
            .with_some(self.verdict.as_ref(), with_verdict)
    }

    /// Reads it.
    ///
    /// # Errors
    /// What it lacks.
    pub fn decode(list: &List) -> Result<Self, Lacks> {
        let bound = list.str("bound").map(ToOwned::to_owned);
        Ok(Self {
            seq: u64_of(list, "seq")?,
            role: role(list)?,
            priority: list.i32("priority").ok_or_else(|| Lacks::field("priority"))?,
            state: state(list)?,
            verdict: list.u8("verdict").map(|kind| verdict(list, kind)).transpose()?,
            bound_for: bound.as_ref().and(list.u64("bound_us")).map_or(Duration::ZERO, Duration::from_micros),
            bound,
            epoch: u64_of(list, "epoch")?,
            voters: u64_of(list, "voters")?,
            in_force: u64_of(list, "in_force")?,
            no_fetch: list.str("no_fetch").map(ToOwned::to_owned),
            bound_kept: list.flag("bound_kept"),
            bound_holds: list.flag("bound_holds"),
            waits_for_turn: list.flag("waits_for_turn"),
            is_forced: list.flag("forced"),
            pause: pause(list)?,
            misses: missed(list),
            unfit: unfit(list),
        })
    }

    /// Whether a later answer says the same, but for the time that has passed: the vote that it gives, above all.
    pub(crate) fn is_repeated_by(&self, later: &Self) -> bool {
        let gives = |heard: &Self| heard.verdict.as_ref().map(|verdict| (verdict.refused.is_none(), verdict.kept));
        let plain = |heard: &Self| (heard.role, heard.priority, heard.state, heard.epoch, heard.voters, heard.in_force);
        let bound = |heard: &Self| (heard.bound_kept, heard.waits_for_turn, heard.is_forced);
        let pause = |heard: &Self| heard.pause.as_ref().map(|pause| (pause.version, pause.paused.is_some()));
        let is_refused = matches!(gives(later), Some((false, _)));
        !is_refused
            && gives(self) == gives(later)
            && plain(self) == plain(later)
            && bound(self) == bound(later)
            && self.bound == later.bound
            && self.unfit == later.unfit
            && later.no_fetch.is_none()
            && pause(self) == pause(later)
            && self.misses == later.misses
    }
}

fn with_unfit(list: List, unfit: &Unfit) -> List {
    let vote = unfit.vote.as_ref().map(|why| sentences::encode(NO_VOTE, why));
    let takeover = unfit.takeover.as_ref().map(|why| sentences::encode(NO_TAKEOVER, why));
    let list = list.with_flag("reaches_network", unfit.reaches_network);
    let texts = [
        ("no_vote", &vote),
        ("no_takeover", &takeover),
        ("script", &unfit.script),
        ("parts", &unfit.parts),
        ("trouble", &unfit.trouble),
    ];
    texts
        .into_iter()
        .fold(list, |list, (name, text)| list.with_some(text.as_ref(), |list, text| list.with_str(name, text)))
}

/// The texts end up in logs and on terminals, so they are cleaned here.
fn unfit(list: &List) -> Unfit {
    fn cleaned<K>(why: Reason<K>) -> Reason<K> {
        Reason::new(why.kind, clean(&why.detail))
    }
    Unfit {
        vote: list.str("no_vote").map(|text| cleaned(sentences::decode(NO_VOTE, text))),
        takeover: list.str("no_takeover").map(|text| cleaned(sentences::decode(NO_TAKEOVER, text))),
        needs_primary: list.flag("needs_primary"),
        reaches_network: list.flag("reaches_network"),
        script: list.str("script").map(clean),
        parts: list.str("parts").map(clean),
        trouble: list.str("trouble").map(clean),
    }
}

fn with_missed(list: List, missed: &[Missed]) -> List {
    let list = list.with_u64("misses", u64::try_from(missed.len()).unwrap_or(u64::MAX));
    missed.iter().enumerate().fold(list, |list, (at, Missed { node, epoch, is_fenced })| {
        list.with_str(&nth("missed", at), node)
            .with_u64(&nth("missed_epoch", at), *epoch)
            .with_flag(&nth("missed_fenced", at), *is_fenced)
    })
}

fn missed(list: &List) -> Option<Vec<Missed>> {
    let count = usize::try_from(list.u64("misses")?).unwrap_or(MAX_VOTERS).min(MAX_VOTERS);
    let of = |at| {
        Some(Missed {
            node: list.str(&nth("missed", at))?.to_owned(),
            epoch: list.u64(&nth("missed_epoch", at))?,
            is_fenced: list.flag(&nth("missed_fenced", at)),
        })
    };
    Some((0..count).map_while(of).collect())
}

fn with_pause(list: List, Pause { version, node, paused }: &Pause) -> List {
    let list = list.with_u64("pause", *version).with_str("pause_node", node);
    list.with_some(paused.as_ref(), |list, Paused { by, since_unix_s, left }| {
        let list = list.with_str("paused_by", by).with_u64("paused_since_s", *since_unix_s);
        list.with_some(*left, |list, left| list.with_u64("pause_left_us", micros(left)))
    })
}

fn pause(list: &List) -> Result<Option<Pause>, Lacks> {
    let Some(version) = list.u64("pause") else { return Ok(None) };
    if version > MAX_VERSION {
        return Err(Lacks::field("pause"));
    }
    let paused = list.str("paused_by").map(|by| Paused {
        by: operator(by),
        since_unix_s: list.u64("paused_since_s").unwrap_or_default(),
        left: list.u64("pause_left_us").map(Duration::from_micros),
    });
    // It goes into a file of lines.
    let node = text(list, "pause_node")?;
    if node.len() > MAX_NAME_LEN || node.contains(char::is_control) {
        return Err(Lacks::field("pause_node"));
    }
    Ok(Some(Pause { version, node, paused }))
}

#[cfg(test)]
mod tests;
