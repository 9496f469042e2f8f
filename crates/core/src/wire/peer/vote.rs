//! Encodes and decodes vote requests and vote replies as message fields.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

use super::fields::{micros, span_of, text, u64_of};
use crate::lease::{Ask, Kind, Refusal, Verdict, Voters};
use crate::time::Duration;
use crate::wire::Lacks;
use crate::wire::nv::{List, nth};

/// Maximum number of voters of a resource. Further entries in a message are not read.
pub(super) const MAX_VOTERS: usize = crate::config::MAX_NODES;

const ASK_VOTE: u8 = 1;
const ASK_RENEW: u8 = 2;

const GRANTED: u8 = 0;
const BOUND: u8 = 1;
const RESERVED: u8 = 2;
const WAITS: u8 = 3;
const STALE: u8 = 4;
const OTHER_VOTERS: u8 = 5;
const NOT_RECORDED: u8 = 6;
const KEPT: u8 = 7;
const LEAVING: u8 = 8;

pub(super) fn with_ask(list: List, ask: &Ask) -> List {
    let kind = match ask.kind {
        Kind::Vote | Kind::First => ASK_VOTE,
        Kind::Renew => ASK_RENEW,
    };
    list.with_u8("ask", kind)
        .with_u64("epoch", ask.epoch)
        .with_u64("hold_us", micros(ask.hold))
        .with_u64("round", ask.round)
        .with_u64("voters", ask.voters)
        .with_flag("first", ask.kind == Kind::First)
        .with_flag("kept", ask.kept)
        .with_some(ask.carried, |list, so| list.with_u8("carried", u8::from(so)))
        .with_some(ask.kept_for, |list, span| list.with_u64("kept_us", micros(span)))
}

pub(super) fn ask(list: &List, kind: u8, node: &str) -> Result<Ask, Lacks> {
    let kind = match kind {
        ASK_VOTE if list.flag("first") => Kind::First,
        ASK_VOTE => Kind::Vote,
        ASK_RENEW => Kind::Renew,
        _ => return Err(Lacks::field("ask")),
    };
    Ok(Ask {
        node: node.to_owned(),
        kind,
        epoch: u64_of(list, "epoch")?,
        hold: span_of(list, "hold_us")?,
        round: u64_of(list, "round")?,
        voters: u64_of(list, "voters")?,
        kept: list.flag("kept"),
        kept_for: list.u64("kept_us").map(Duration::from_micros),
        carried: list.u8("carried").map(|so| so != 0),
    })
}

pub(super) fn with_verdict(list: List, verdict: &Verdict) -> List {
    let list =
        list.with_u64("round", verdict.round).with_u64("highest", verdict.highest).with_flag("kept", verdict.kept);
    match &verdict.refused {
        None => list.with_u8("verdict", GRANTED),
        Some(Refusal::Bound { holder, left }) => {
            list.with_u8("verdict", BOUND).with_str("holder", holder).with_u64("left_us", micros(*left))
        }
        Some(Refusal::Kept { holder }) => list.with_u8("verdict", KEPT).with_str("holder", holder),
        Some(Refusal::Reserved { successor, left }) => {
            list.with_u8("verdict", RESERVED).with_str("holder", successor).with_u64("left_us", micros(*left))
        }
        Some(Refusal::Waits { left }) => list.with_u8("verdict", WAITS).with_u64("left_us", micros(*left)),
        Some(Refusal::New { left }) => {
            list.with_u8("verdict", WAITS).with_u64("left_us", micros(*left)).with_u8("never_voted", 1)
        }
        Some(Refusal::Stale) => list.with_u8("verdict", STALE),
        Some(Refusal::Voters { ours }) => with_voters(list.with_u8("verdict", OTHER_VOTERS), ours),
        Some(Refusal::NotRecorded) => list.with_u8("verdict", NOT_RECORDED),
        Some(Refusal::Leaving) => list.with_u8("verdict", LEAVING),
    }
}

pub(super) fn verdict(list: &List, kind: u8) -> Result<Verdict, Lacks> {
    let left = || u64_of(list, "left_us").map(Duration::from_micros);
    let refused = match kind {
        GRANTED => None,
        BOUND => Some(Refusal::Bound { holder: text(list, "holder")?, left: left()? }),
        KEPT => Some(Refusal::Kept { holder: text(list, "holder")? }),
        RESERVED => Some(Refusal::Reserved { successor: text(list, "holder")?, left: left()? }),
        WAITS if list.flag("never_voted") => Some(Refusal::New { left: left()? }),
        WAITS => Some(Refusal::Waits { left: left()? }),
        STALE => Some(Refusal::Stale),
        OTHER_VOTERS => Some(Refusal::Voters { ours: voters(list) }),
        NOT_RECORDED => Some(Refusal::NotRecorded),
        LEAVING => Some(Refusal::Leaving),
        _ => return Err(Lacks::field("verdict")),
    };
    let (round, highest) = (u64_of(list, "round")?, u64_of(list, "highest")?);
    Ok(Verdict { round, highest, refused, kept: list.flag("kept") })
}

pub(super) fn with_voters(list: List, voters: &Voters) -> List {
    voters.iter().enumerate().fold(list, |list, (at, node)| list.with_str(&nth("voter", at), node))
}

pub(super) fn voters(list: &List) -> Voters {
    let nodes: Vec<String> =
        (0..MAX_VOTERS).map_while(|at| list.str(&nth("voter", at))).map(ToOwned::to_owned).collect();
    Voters::new(nodes)
}
