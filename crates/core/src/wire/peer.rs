//! Protocol 1: the messages that nodes exchange over a persistent connection.
//!
//! Each resource has a session with each peer, usually within a shared link (`bundle.rs`). A session begins with
//! [`Hello`] and [`Welcome`]. The connecting node then sends [`PeerMessage`] messages, and the receiver answers those
//! that need a reply with a [`HeartbeatReply`]. Unknown fields are ignored, so that later versions can add fields. This
//! module defines the format, not when to send.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub use self::missed::MissedNode;
use super::nv::{List, nth};
use super::probes::{probe, with_probe};
use super::routes::{route, with_route};
use super::sentences::{NO_TAKEOVER, NO_VOTE};
use super::{MissingField, reasons, replication, sentences, vetoes};
use crate::config::{MAX_NAME_LEN, MAX_PROBES, MAX_ROUTES, MAX_SHARED, SharedSettings};
use crate::images::{self, LastStart};
use crate::lease::{Release, VoteReply, VoteRequest, Voters};
use crate::pause::{MAX_VERSION, Pause, PauseDetails, sanitize_operator};
use crate::readiness::{NoFailover, Readiness};
use crate::reason::sanitize::sanitize;
use crate::replication::ReplicaStatus;
use crate::restriction::Restrictions;
use crate::time::Duration;
use crate::types::{Role, State};

mod fields;
mod missed;
mod vote;

use fields::{micros, role, span_of, state, text, u8_of, u64_of};
use vote::{
    MAX_VOTERS, decode_vote_reply, decode_vote_request, decode_voters, with_vote_reply, with_vote_request, with_voters,
};

/// The oldest and newest supported versions of the peer protocol.
pub const PROTOCOLS: (u8, u8) = (1, 1);

/// The first message of a session. It identifies the sender and the resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest and newest protocol versions that the sender supports.
    pub protocols: (u8, u8),
    /// The sender's program version.
    pub version: String,
    /// The sender's node name.
    pub node: String,
    /// The resource of this session.
    pub resource: String,
    /// The sender's role.
    pub role: Role,
    /// The sender's priority.
    pub priority: i32,
    /// The sender's voter set.
    pub voters: Voters,
    /// An arbitrary number that identifies the sending daemon process and is the same in all its sessions.
    pub instance_id: Option<u64>,
}

/// The reply to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The negotiated protocol version.
    pub protocol: u8,
    /// The responder's program version.
    pub version: String,
    /// The responder's node name.
    pub node: String,
    /// The responder's voter set.
    pub voters: Voters,
}

/// A message that the connecting node sends in an open session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A heartbeat, which gets a reply. A node that is not primary and is in contact with a primary sends only every
    /// third one.
    Heartbeat {
        /// Counts from 1 in each connection.
        seq: u64,
        /// The state of the resource on the sender.
        state: State,
        /// The digest of the voter set in the sender's configuration.
        voters: u64,
        /// A vote request, if any.
        vote_request: Option<VoteRequest>,
        /// The sender's cluster-wide settings. Included in the first heartbeat of a connection, and in the first one
        /// after they change.
        shared: Option<SharedSettings>,
        /// The pause state known to the sender.
        pause: Option<Pause>,
        /// The number of votes pinned to the sender.
        pinned_votes: u32,
        /// The sender's copy and in-sync set, if the resource is replicated.
        replica: Option<Box<ReplicaStatus>>,
    },
    /// A complaint from a witness.
    Complaint {
        /// Whether the lease was released, so that no node has to wait for it to expire.
        released: bool,
    },
    /// The sender releases the vote that is bound to it.
    Release(Release),
    /// Forwards another node's release to a voter that was not connected to that node at the time.
    RelayedRelease {
        /// The node that released its lease.
        node: String,
        /// The epoch of the released lease.
        epoch: u64,
    },
    /// A node is known to be off.
    Fenced {
        /// The node that is off.
        node: String,
        /// The highest epoch that the node may have held.
        epoch: u64,
    },
    /// An operator wants the resource on the sender, so the primary should hand it over.
    RequestHandover,
    /// The sender was given the primary role, and only the receiver's lease keeps a quorum from voting for it. The
    /// receiver should hand over unless its own priority is better.
    Outranks,
    /// The sender is about to hand the resource over, so the receiver should read its routes now.
    TestRoutes,
}

/// The reply to a [`PeerMessage::Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The sequence number of the heartbeat.
    pub seq: u64,
    /// The responder's role.
    pub role: Role,
    /// The responder's priority.
    pub priority: i32,
    /// The state of the resource on the responder.
    pub state: State,
    /// The reply to the vote request, if there was one.
    pub vote_reply: Option<VoteReply>,
    /// The node to which the responder's vote is bound.
    pub bound: Option<String>,
    /// The remaining time for which the vote is bound.
    pub bound_for: Duration,
    /// The highest epoch that the responder has voted for.
    pub epoch: u64,
    /// The digest of the voter set in the responder's configuration.
    pub voters: u64,
    /// The digest of the responder's active voter set.
    pub active_voters: u64,
    /// Why the responder refuses the requested handover.
    pub handover_refusal: Option<String>,
    /// Whether the responder's vote is pinned.
    pub is_pinned: bool,
    /// Whether the node that has the responder's vote has renewed it, and therefore holds the lease.
    pub is_renewed: bool,
    /// Whether the responder will become primary or campaign as soon as it gets a start slot.
    pub waits_for_slot: bool,
    /// Whether an operator forced the responder to run the resource without votes.
    pub is_forced: bool,
    /// The pause state known to the responder.
    pub pause: Option<Pause>,
    /// The nodes that the responder has lost contact with.
    pub missing_peers: Vec<MissedNode>,
    /// What would keep the responder from voting or taking over if the primary failed.
    pub readiness: Readiness,
}

const CMD_HEARTBEAT: u8 = 1;
const CMD_COMPLAINT: u8 = 2;
const CMD_RELEASE: u8 = 3;
const CMD_FENCED: u8 = 4;
const CMD_HANDOVER: u8 = 5;
const CMD_TEST_ROUTES: u8 = 6;

impl Hello {
    /// Encodes the message.
    pub fn encode(&self) -> List {
        let list = List::new()
            .with_u8("protocol_least", self.protocols.0)
            .with_u8("protocol_most", self.protocols.1)
            .with_str("version", &self.version)
            .with_str("node", &self.node)
            .with_str("resource", &self.resource)
            .with_u8("role", self.role.to_wire())
            .with_i32("priority", self.priority);
        with_voters(self.instance_id.into_iter().fold(list, |list, id| list.with_u64("life", id)), &self.voters)
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// Fails if a required field is missing or invalid.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        Ok(Self {
            protocols: (u8_of(list, "protocol_least")?, u8_of(list, "protocol_most")?),
            version: text(list, "version")?,
            node: text(list, "node")?,
            resource: text(list, "resource")?,
            role: role(list)?,
            priority: list.i32("priority").ok_or_else(|| MissingField::field("priority"))?,
            voters: decode_voters(list),
            instance_id: list.u64("life"),
        })
    }

    /// Returns the newest protocol version that both nodes support.
    pub fn common_protocol(&self) -> Option<u8> {
        let most = self.protocols.1.min(PROTOCOLS.1);
        (most >= self.protocols.0.max(PROTOCOLS.0)).then_some(most)
    }
}

impl Welcome {
    /// Encodes the message.
    pub fn encode(&self) -> List {
        let list = List::new()
            .with_u8("protocol", self.protocol)
            .with_str("version", &self.version)
            .with_str("node", &self.node);
        with_voters(list, &self.voters)
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// Fails if a required field is missing or invalid.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        Ok(Self {
            protocol: u8_of(list, "protocol")?,
            version: text(list, "version")?,
            node: text(list, "node")?,
            voters: decode_voters(list),
        })
    }
}

impl PeerMessage {
    /// Encodes the message.
    pub fn encode(&self) -> List {
        match self {
            Self::Heartbeat { seq, state, voters, vote_request, shared, pause, pinned_votes, replica } => {
                let list = List::new()
                    .with_u8("cmd", CMD_HEARTBEAT)
                    .with_u64("seq", *seq)
                    .with_u8("state", state.to_wire())
                    .with_u64("configured", *voters)
                    .with_some(Some(*pinned_votes).filter(|pinned| *pinned > 0), |list, pinned| {
                        list.with_u64("votes_kept", pinned.into())
                    })
                    .with_some(replica.as_deref(), replication::with_status)
                    .with_some(pause.as_ref(), with_pause);
                let pairs = shared.iter().flat_map(SharedSettings::iter).enumerate();
                let list = pairs.fold(list, |list, (at, (name, value))| {
                    list.with_str(&nth("setting", at), name).with_str(&nth("value", at), value)
                });
                list.with_some(vote_request.as_ref(), with_vote_request)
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
            Self::RelayedRelease { node, epoch } => List::new()
                .with_u8("cmd", CMD_RELEASE)
                .with_u64("epoch", *epoch)
                .with_u64("reserve_us", 0)
                .with_u8("was_held", 0)
                .with_str("of", node),
            Self::Fenced { node, epoch } => {
                List::new().with_u8("cmd", CMD_FENCED).with_str("holder", node).with_u64("epoch", *epoch)
            }
            Self::RequestHandover => List::new().with_u8("cmd", CMD_HANDOVER),
            Self::TestRoutes => List::new().with_u8("cmd", CMD_TEST_ROUTES),
            Self::Outranks => List::new().with_u8("cmd", CMD_HANDOVER).with_u8("outranks", 1),
        }
    }

    /// Decodes a message from `node`. Vote requests and releases are always attributed to `node`, so a peer cannot make
    /// them in another node's name.
    ///
    /// # Errors
    /// Fails if a required field is missing or invalid.
    pub fn decode(list: &List, node: &str) -> Result<Self, MissingField> {
        match u8_of(list, "cmd")? {
            CMD_HEARTBEAT => Ok(Self::Heartbeat {
                seq: u64_of(list, "seq")?,
                state: state(list)?,
                voters: u64_of(list, "configured")?,
                vote_request: list.u8("ask").map(|kind| decode_vote_request(list, kind, node)).transpose()?,
                shared: shared(list),
                pause: pause(list)?,
                pinned_votes: list.u64("votes_kept").and_then(|pinned| pinned.try_into().ok()).unwrap_or_default(),
                replica: replication::status(list),
            }),
            CMD_COMPLAINT => Ok(Self::Complaint { released: list.flag("released") }),
            CMD_RELEASE if list.str("of").is_some() => {
                Ok(Self::RelayedRelease { node: text(list, "of")?, epoch: u64_of(list, "epoch")? })
            }
            CMD_RELEASE => Ok(Self::Release(Release {
                node: node.to_owned(),
                epoch: u64_of(list, "epoch")?,
                successor: list.str("successor").map(ToOwned::to_owned),
                reserve: span_of(list, "reserve_us")?,
                was_held: list.flag("was_held"),
            })),
            CMD_FENCED => Ok(Self::Fenced { node: text(list, "holder")?, epoch: u64_of(list, "epoch")? }),
            CMD_HANDOVER => Ok(if list.flag("outranks") { Self::Outranks } else { Self::RequestHandover }),
            CMD_TEST_ROUTES => Ok(Self::TestRoutes),
            _ => Err(MissingField::field("cmd")),
        }
    }
}

/// Reads the cluster-wide settings, or returns `None` if the message has none.
fn shared(list: &List) -> Option<SharedSettings> {
    // Fast path: most heartbeats carry no settings.
    list.str("setting0")?;
    let text = |field: &str, at: usize| list.str(&nth(field, at)).map(ToOwned::to_owned);
    let pairs = (0..MAX_SHARED).map_while(|at| text("setting", at).zip(text("value", at)));
    Some(SharedSettings::from_peer(pairs)).filter(|shared| shared.iter().next().is_some())
}

impl HeartbeatReply {
    /// Whether the responder would refuse a candidate with this voter set digest. A node that has not read its vote
    /// record reports no digest.
    pub(crate) const fn has_other_voters(&self, voters: u64) -> bool {
        self.voters != 0 && self.voters != voters
    }

    /// Whether the responder reports that it is primary and runs the resource.
    pub(crate) fn is_running_primary(&self) -> bool {
        self.role == Role::Primary && self.state == State::Run
    }

    /// Encodes the message.
    pub fn encode(&self) -> List {
        let list = List::new()
            .with_u64("seq", self.seq)
            .with_u8("role", self.role.to_wire())
            .with_i32("priority", self.priority)
            .with_u8("state", self.state.to_wire())
            .with_u64("epoch", self.epoch)
            .with_u64("voters", self.voters)
            .with_u64("in_force", self.active_voters)
            .with_some(self.bound.as_ref(), |list, holder| {
                list.with_str("bound", holder).with_u64("bound_us", micros(self.bound_for))
            })
            .with_some(self.handover_refusal.as_ref(), |list, why| list.with_str("no_fetch", why))
            .with_flag("bound_kept", self.is_pinned)
            .with_flag("bound_holds", self.is_renewed)
            .with_flag("waits_for_turn", self.waits_for_slot)
            .with_flag("forced", self.is_forced)
            .with_flag("needs_primary", self.readiness.needs_primary);
        with_readiness(with_missed(list, &self.missing_peers), &self.readiness)
            .with_some(self.readiness.replica.as_deref(), replication::with_status)
            .with_some(self.pause.as_ref(), with_pause)
            .with_some(self.vote_reply.as_ref(), with_vote_reply)
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// Fails if a required field is missing or invalid.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        let bound = list.str("bound").map(ToOwned::to_owned);
        Ok(Self {
            seq: u64_of(list, "seq")?,
            role: role(list)?,
            priority: list.i32("priority").ok_or_else(|| MissingField::field("priority"))?,
            state: state(list)?,
            vote_reply: list.u8("verdict").map(|kind| decode_vote_reply(list, kind)).transpose()?,
            bound_for: bound.as_ref().and(list.u64("bound_us")).map_or(Duration::ZERO, Duration::from_micros),
            bound,
            epoch: u64_of(list, "epoch")?,
            voters: u64_of(list, "voters")?,
            active_voters: u64_of(list, "in_force")?,
            handover_refusal: list.str("no_fetch").map(ToOwned::to_owned),
            is_pinned: list.flag("bound_kept"),
            is_renewed: list.flag("bound_holds"),
            waits_for_slot: list.flag("waits_for_turn"),
            is_forced: list.flag("forced"),
            pause: pause(list)?,
            missing_peers: decode_missed(list),
            readiness: decode_readiness(list),
        })
    }

    /// Whether `later` is equivalent to this reply apart from elapsed time, above all in the vote that it grants. A
    /// refusal never counts as equivalent.
    pub(crate) fn is_repeated_by(&self, later: &Self) -> bool {
        let granted =
            |reply: &Self| reply.vote_reply.as_ref().map(|verdict| (verdict.refused.is_none(), verdict.pinned));
        let plain =
            |reply: &Self| (reply.role, reply.priority, reply.state, reply.epoch, reply.voters, reply.active_voters);
        let bound = |reply: &Self| (reply.is_pinned, reply.waits_for_slot, reply.is_forced);
        let pause = |reply: &Self| reply.pause.as_ref().map(|pause| (pause.version, pause.paused.is_some()));
        let is_refused = matches!(granted(later), Some((false, _)));
        !is_refused
            && granted(self) == granted(later)
            && plain(self) == plain(later)
            && bound(self) == bound(later)
            && self.bound == later.bound
            && self.readiness == later.readiness
            && later.handover_refusal.is_none()
            && pause(self) == pause(later)
            && self.pause.as_ref().map(|of| &of.restrictions) == later.pause.as_ref().map(|of| &of.restrictions)
            && self.missing_peers == later.missing_peers
    }
}

fn with_readiness(list: List, reasons: &Readiness) -> List {
    let list = list
        .with_flag("reaches_network", reasons.reaches_network)
        .with_flag("check_failed", reasons.check_failed)
        .with_flag("found_running", reasons.was_found_running)
        .with_flag("awaits_rehearsal", reasons.awaits_rehearsal)
        .with_flag("stack_starting", reasons.is_stack_starting)
        .with_flag("gave_up", reasons.has_given_up)
        .with_flag("last_resort", reasons.is_last_resort)
        .with_flag("slow_disk", reasons.has_slow_disk)
        .with_flag("unstopped", reasons.is_unstopped)
        .with_some(reasons.unstopped_peer.as_ref(), |list, node| list.with_str("unstopped_peer", node));
    let list = (0..)
        .zip(&reasons.probes)
        .fold(list, |list, (at, report): (usize, _)| with_probe(list, &at.to_string(), report));
    let routes = reasons.routes.iter().enumerate();
    let list = routes.fold(list, |list, (at, report)| with_route(list, &at.to_string(), report));
    let list = if reasons.images.is_empty() { list } else { list.with_str("images", &reasons.images.join("\n")) };
    let last_start = Some(&reasons.last_start).filter(|start| start.is_known());
    let list = list.with_some(last_start, |list, start| list.with_str("last_start", &start.to_lines()));
    let list = list.with_some(reasons.recorded_restrictions, |list, digest| list.with_u64("recorded", digest));
    let list = super::findings::append(list, "findings", &reasons.findings)
        .with_some(reasons.vote.as_ref(), |list, why| {
            reasons::append(list, "no_vote", &sentences::encode(NO_VOTE, why), why)
        })
        .with_some(reasons.takeover.as_ref(), |list, why| {
            reasons::append(list, "no_takeover", &sentences::of_takeover(why, reasons.veto.as_ref()), why)
        })
        .with_some(reasons.veto.as_ref(), |list, veto| vetoes::append(list, "veto", veto));
    [
        ("script", &reasons.script),
        ("parts", &reasons.parts),
        ("trouble", &reasons.trouble),
        ("optional", &reasons.optional),
    ]
    .into_iter()
    .fold(list, |list, (name, text)| list.with_some(text.as_ref(), |list, text| list.with_message(name, text)))
}

/// The texts end up in logs and on terminals, so they are cleaned here.
fn decode_readiness(list: &List) -> Readiness {
    let message = |name| list.fields().message(name).map(|text| text.map(sanitize));
    let mut takeover = reasons::decode(list.fields(), "no_takeover", NO_TAKEOVER);
    let mut veto = vetoes::decode(list.fields(), "veto");
    if let (Some(reason), None) = (&mut takeover, list.str("no_takeover_kind"))
        && let Some(in_sentence) = sentences::veto_in(&reason.detail)
    {
        (reason.kind, veto) = (NoFailover::Vetoed, Some(in_sentence));
    }
    Readiness {
        vote: reasons::decode(list.fields(), "no_vote", NO_VOTE),
        takeover,
        veto,
        needs_primary: list.flag("needs_primary"),
        has_slow_disk: list.flag("slow_disk"),
        is_unstopped: list.flag("unstopped"),
        unstopped_peer: list.str("unstopped_peer").map(sanitize),
        reaches_network: list.flag("reaches_network"),
        probes: (0..2 * MAX_PROBES).map_while(|at| probe(list.fields(), &at.to_string())).collect(),
        routes: (0..MAX_ROUTES).map_while(|at| route(list.fields(), &at.to_string())).collect(),
        recorded_restrictions: list.u64("recorded"),
        images: images::clean(list.str("images").unwrap_or_default().lines()),
        last_start: list.str("last_start").and_then(LastStart::from_lines).unwrap_or_default(),
        check_failed: list.flag("check_failed"),
        script: message("script"),
        parts: message("parts"),
        trouble: message("trouble"),
        optional: message("optional"),
        was_found_running: list.flag("found_running"),
        awaits_rehearsal: list.flag("awaits_rehearsal"),
        is_stack_starting: list.flag("stack_starting"),
        has_given_up: list.flag("gave_up"),
        is_last_resort: list.flag("last_resort"),
        findings: super::findings::decode(list.fields(), "findings"),
        replica: replication::status(list),
    }
}

fn with_missed(list: List, missed: &[MissedNode]) -> List {
    let list = list.with_u64("misses", u64::try_from(missed.len()).unwrap_or(u64::MAX));
    missed.iter().enumerate().fold(list, |list, (at, MissedNode { node, epoch, is_being_fenced })| {
        list.with_str(&nth("missed", at), node)
            .with_u64(&nth("missed_epoch", at), *epoch)
            .with_flag(&nth("missed_fenced", at), *is_being_fenced)
    })
}

fn decode_missed(list: &List) -> Vec<MissedNode> {
    let count = usize::try_from(list.u64("misses").unwrap_or(0)).unwrap_or(MAX_VOTERS).min(MAX_VOTERS);
    let of = |at| {
        Some(MissedNode {
            node: list.str(&nth("missed", at))?.to_owned(),
            epoch: list.u64(&nth("missed_epoch", at))?,
            is_being_fenced: list.flag(&nth("missed_fenced", at)),
        })
    };
    (0..count).map_while(of).collect()
}

fn with_pause(list: List, Pause { version, node, paused, restrictions }: &Pause) -> List {
    let list = list.with_u64("pause", *version).with_str("pause_node", node);
    let list = if restrictions.is_empty() { list } else { list.with_str("restrictions", &restrictions.to_text()) };
    list.with_some(paused.as_ref(), |list, PauseDetails { by, since_unix_s, left }| {
        let list = list.with_str("paused_by", by).with_u64("paused_since_s", *since_unix_s);
        list.with_some(*left, |list, left| list.with_u64("pause_left_us", micros(left)))
    })
}

fn pause(list: &List) -> Result<Option<Pause>, MissingField> {
    let Some(version) = list.u64("pause") else { return Ok(None) };
    if version > MAX_VERSION {
        return Err(MissingField::field("pause"));
    }
    let paused = list.str("paused_by").map(|by| PauseDetails {
        by: sanitize_operator(by),
        since_unix_s: list.u64("paused_since_s").unwrap_or_default(),
        left: list.u64("pause_left_us").map(Duration::from_micros),
    });
    // The name is written to a line-based file, so it must be validated.
    let node = text(list, "pause_node")?;
    if node.len() > MAX_NAME_LEN || node.contains(char::is_control) {
        return Err(MissingField::field("pause_node"));
    }
    let restrictions = Restrictions::from_text(list.str("restrictions").unwrap_or_default());
    Ok(Some(Pause { version, node, paused, restrictions }))
}

#[cfg(test)]
mod tests;
