//! Encodes and decodes vote requests and vote replies as message fields.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

use super::fields::{micros, span_of, text, u64_of};
use crate::lease::{Refusal, VoteKind, VoteReply, VoteRequest, Voters};
use crate::time::Duration;
use crate::wire::MissingField;
use crate::wire::nv::{List, nth};

/// Maximum number of voters of a resource. Further entries in a message are not read.
pub(super) const MAX_VOTERS: usize = crate::config::MAX_NODES;

const REQUEST_VOTE: u8 = 1;
const REQUEST_RENEW: u8 = 2;

const GRANTED: u8 = 0;
const BOUND: u8 = 1;
const RESERVED: u8 = 2;
const WAITS: u8 = 3;
const STALE: u8 = 4;
const OTHER_VOTERS: u8 = 5;
const NOT_RECORDED: u8 = 6;
const PINNED: u8 = 7;
const SHUTTING_DOWN: u8 = 8;

pub(super) fn with_vote_request(list: List, request: &VoteRequest) -> List {
    let kind = match request.kind {
        VoteKind::Vote | VoteKind::Bootstrap | VoteKind::Repeat => REQUEST_VOTE,
        VoteKind::Renew => REQUEST_RENEW,
    };
    list.with_u8("ask", kind)
        .with_u64("epoch", request.epoch)
        .with_u64("hold_us", micros(request.hold))
        .with_u64("round", request.round)
        .with_u64("voters", request.voters)
        .with_flag("first", request.kind == VoteKind::Bootstrap)
        .with_flag("repeated", request.kind == VoteKind::Repeat)
        .with_flag("kept", request.pinned)
        .with_flag("only_copy", request.is_only_copy)
        .with_some(request.has_quorum, |list, flag| list.with_u8("carried", u8::from(flag)))
        .with_some(request.pinned_for, |list, span| list.with_u64("kept_us", micros(span)))
}

pub(super) fn decode_vote_request(list: &List, kind: u8, node: &str) -> Result<VoteRequest, MissingField> {
    let kind = match kind {
        REQUEST_VOTE if list.flag("first") => VoteKind::Bootstrap,
        REQUEST_VOTE if list.flag("repeated") => VoteKind::Repeat,
        REQUEST_VOTE => VoteKind::Vote,
        REQUEST_RENEW => VoteKind::Renew,
        _ => return Err(MissingField::field("ask")),
    };
    Ok(VoteRequest {
        node: node.to_owned(),
        kind,
        epoch: u64_of(list, "epoch")?,
        hold: span_of(list, "hold_us")?,
        round: u64_of(list, "round")?,
        voters: u64_of(list, "voters")?,
        pinned: list.flag("kept"),
        pinned_for: list.u64("kept_us").map(Duration::from_micros),
        is_only_copy: list.flag("only_copy"),
        has_quorum: list.u8("carried").map(|flag| flag != 0),
    })
}

pub(super) fn with_vote_reply(list: List, reply: &VoteReply) -> List {
    let list =
        list.with_u64("round", reply.round).with_u64("highest", reply.highest_epoch).with_flag("kept", reply.pinned);
    match &reply.refused {
        None => list.with_u8("verdict", GRANTED),
        Some(Refusal::Bound { holder, left }) => {
            list.with_u8("verdict", BOUND).with_str("holder", holder).with_u64("left_us", micros(*left))
        }
        Some(Refusal::Pinned { holder }) => list.with_u8("verdict", PINNED).with_str("holder", holder),
        Some(Refusal::Reserved { successor, left }) => {
            list.with_u8("verdict", RESERVED).with_str("holder", successor).with_u64("left_us", micros(*left))
        }
        Some(Refusal::UnsureOfRecord { left }) => list.with_u8("verdict", WAITS).with_u64("left_us", micros(*left)),
        Some(Refusal::NeverVoted { left }) => {
            list.with_u8("verdict", WAITS).with_u64("left_us", micros(*left)).with_u8("never_voted", 1)
        }
        Some(Refusal::Stale) => list.with_u8("verdict", STALE),
        Some(Refusal::OtherVoters { ours }) => with_voters(list.with_u8("verdict", OTHER_VOTERS), ours),
        Some(Refusal::NotRecorded) => list.with_u8("verdict", NOT_RECORDED),
        Some(Refusal::ShuttingDown) => list.with_u8("verdict", SHUTTING_DOWN),
        Some(Refusal::Data(veto)) => list.with_u8("verdict", NOT_RECORDED).with_str("veto", veto.into()),
    }
}

pub(super) fn decode_vote_reply(list: &List, kind: u8) -> Result<VoteReply, MissingField> {
    let left = || u64_of(list, "left_us").map(Duration::from_micros);
    let refused = match kind {
        GRANTED => None,
        BOUND => Some(Refusal::Bound { holder: text(list, "holder")?, left: left()? }),
        PINNED => Some(Refusal::Pinned { holder: text(list, "holder")? }),
        RESERVED => Some(Refusal::Reserved { successor: text(list, "holder")?, left: left()? }),
        WAITS if list.flag("never_voted") => Some(Refusal::NeverVoted { left: left()? }),
        WAITS => Some(Refusal::UnsureOfRecord { left: left()? }),
        STALE => Some(Refusal::Stale),
        OTHER_VOTERS => Some(Refusal::OtherVoters { ours: decode_voters(list) }),
        NOT_RECORDED => {
            Some(list.str("veto").and_then(|name| name.parse().ok()).map_or(Refusal::NotRecorded, Refusal::Data))
        }
        SHUTTING_DOWN => Some(Refusal::ShuttingDown),
        _ => return Err(MissingField::field("verdict")),
    };
    let (round, highest_epoch) = (u64_of(list, "round")?, u64_of(list, "highest")?);
    Ok(VoteReply { round, highest_epoch, refused, pinned: list.flag("kept") })
}

pub(super) fn with_voters(list: List, voters: &Voters) -> List {
    voters.iter().enumerate().fold(list, |list, (at, node)| list.with_str(&nth("voter", at), node))
}

pub(super) fn decode_voters(list: &List) -> Voters {
    let nodes: Vec<String> =
        (0..MAX_VOTERS).map_while(|at| list.str(&nth("voter", at))).map(ToOwned::to_owned).collect();
    Voters::new(nodes)
}
