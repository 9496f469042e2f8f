//! Fuzzes a worker and a daemon in lease mode, with peers that send arbitrary messages and extreme numbers. Invariants:
//!
//! - nothing overflows, and no deadline lies in the past;
//! - only a primary runs `start`, and only while it holds an epoch;
//! - messages are sent only on open connections, replies go only to connected peers, and connection ids are unique;
//! - a voter's highest epoch never decreases, and no vote is sent before its record is written;
//! - both can always shut down.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::OnceLock;

use hastmon_core::config::Config;
use hastmon_core::hooks::{Exit, Hook};
use hastmon_core::lease::record::RecordLoadError;
use hastmon_core::lease::{Grant, LeaseTerms, Refusal, Release, VoteKind, VoteReply, VoteRequest, Voters};
use hastmon_core::node::{
    Action, Client, ConnId, Daemon, Input as DaemonInput, LinkError, LinkId, PeerProtocol, StatusResult,
};
use hastmon_core::pause::Pause;
use hastmon_core::resource::WorkerExit;
use hastmon_core::role::{ExitReason, LeaseSetup, RoleSetup, SessionEvent, SessionId};
use hastmon_core::time::{Duration, Instant};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::bundle::{self, Bundle, BundleItem};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::MissedNode;
use hastmon_core::wire::peer::{HeartbeatReply, Hello, PeerMessage, Welcome};
use hastmon_core::wire::request::{Request, Via};

use super::input::FuzzInput;
use super::joined::{Action as WorkerAction, Input as WorkerInput, RoleAndWorker};
use super::workers::Workers;

mod called;
mod daemon;
mod worker;

pub(super) use daemon::daemon;
pub(super) use worker::worker;

/// The first byte that selects lease mode in the targets `daemon` and `worker`.
pub(super) const LEASE_MARKER: u8 = 0xfe;

const START: Instant = Instant::from_nanos(1_000_000_000_000);
const STEPS_MS: [u64; 8] = [0, 1, 100, 500, 1_000, 2_000, 10_000, 120_000];
const MAX_STEPS: usize = 400;
/// Maximum actions for one input: a few for each node, plus queued hooks.
const MAX_ACTIONS: usize = 200;
/// Maximum steps of the shutdown. Retries of `stop` are seconds apart, while heartbeats may be 5 ms.
const MAX_SHUTDOWN_STEPS: usize = 10_000;
/// Maximum steps of one fault-free phase.
const MAX_HEALTHY_STEPS: usize = 400;
const NODES: [&str; 5] = ["b", "c", "a", "d", "x"];
const RESOURCE: &str = "web";

/// The configurations; the first is in effect at the start. They differ in their nodes or their lease terms.
fn configs() -> &'static [Config] {
    static CONFIGS: OnceLock<Vec<Config>> = OnceLock::new();
    CONFIGS.get_or_init(|| {
        let text = |nodes: &[&str], rest: &str| {
            let sections: String =
                nodes.iter().map(|node| format!("on {node} {{ remote tcp4://192.0.2.9 }}\n")).collect();
            format!(
                "timeout 2 heartbeat_interval 1 attempts 2 start_timeout 8 status_timeout 2 hook_timeout 3\n\
                 resource {RESOURCE} {{ exec /run role_on_start secondary {rest}\n\
                 on a {{ remote tcp4://192.0.2.2 tcp4://192.0.2.3 friends 192.0.2.4 }}\n{sections} }}"
            )
        };
        let texts = [
            text(&["b", "c"], ""),
            text(&["b", "c"], "fence /off on_stop_failure fence"),
            text(&["b", "c", "d"], "fence /off on_stop_failure reboot"),
            text(&["b"], "heartbeat_interval 600"),
            text(&["b", "c"], "heartbeat_interval 5ms"),
        ];
        texts.iter().map(|text| super::load_valid(text)).collect()
    })
}

/// An arbitrary number, often an extreme one.
fn number(input: &mut FuzzInput<'_>) -> u64 {
    match input.byte() % 8 {
        0..=3 => input.byte().into(),
        4 => u64::MAX,
        5 => u64::MAX - 1,
        6 => u64::MAX / 1_000,
        _ => input.int64(),
    }
}

fn duration(input: &mut FuzzInput<'_>) -> Duration {
    if input.flag() { Duration::from_millis(input.byte().into()) } else { Duration::from_micros(number(input)) }
}

fn node(input: &mut FuzzInput<'_>) -> String {
    input.one_of(&NODES).unwrap_or_default().to_string()
}

fn voters(input: &mut FuzzInput<'_>) -> Voters {
    let nodes = &configs()[input.below(configs().len())].resources[0].nodes;
    Voters::new(nodes.iter().cloned())
}

fn refusal(input: &mut FuzzInput<'_>) -> Option<Refusal> {
    match input.byte() % 10 {
        0 => Some(Refusal::Bound { holder: node(input), left: duration(input) }),
        1 => Some(Refusal::Reserved { successor: node(input), left: duration(input) }),
        2 => Some(Refusal::UnsureOfRecord { left: duration(input) }),
        3 => Some(Refusal::Stale),
        4 => Some(Refusal::OtherVoters { ours: voters(input) }),
        5 => Some(Refusal::NotRecorded),
        6 => Some(Refusal::ShuttingDown),
        _ => None,
    }
}

fn vote_reply(input: &mut FuzzInput<'_>, round: u64) -> VoteReply {
    let round = if input.byte().is_multiple_of(4) { number(input) } else { round };
    VoteReply { round, highest_epoch: number(input), refused: refusal(input), pinned: false }
}

fn vote_request(input: &mut FuzzInput<'_>, node: String) -> VoteRequest {
    let kind = if input.flag() { VoteKind::Vote } else { VoteKind::Renew };
    VoteRequest {
        node,
        kind,
        epoch: number(input),
        hold: duration(input),
        round: number(input),
        voters: voters(input).digest(),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_quorum: None,
    }
}

fn release(input: &mut FuzzInput<'_>, of: String) -> Release {
    let successor = input.flag().then(|| node(input));
    Release { node: of, epoch: number(input), successor, reserve: duration(input), was_held: input.flag() }
}

/// An arbitrary reply to the heartbeat with sequence number `request_seq`, whose vote request had this `round`.
fn heartbeat_reply(input: &mut FuzzInput<'_>, request_seq: u64, round: u64) -> HeartbeatReply {
    let bound = input.flag().then(|| node(input));
    HeartbeatReply {
        seq: if input.byte().is_multiple_of(16) { number(input) } else { request_seq },
        role: role(input),
        priority: input.int32(),
        state: state(input),
        vote_reply: input.flag().then(|| vote_reply(input, round)),
        bound,
        bound_for: duration(input),
        epoch: number(input),
        voters: voters(input).digest(),
        active_voters: voters(input).digest(),
        handover_refusal: input.byte().is_multiple_of(16).then(|| input.text()),
        is_pinned: false,
        is_renewed: false,
        waits_for_slot: input.flag(),
        is_forced: input.flag(),
        pause: None,
        missing_peers: Vec::from_iter(input.flag().then(|| MissedNode {
            node: node(input),
            epoch: number(input),
            is_being_fenced: input.flag(),
        })),
        readiness: Default::default(),
    }
}

fn role(input: &mut FuzzInput<'_>) -> Role {
    input.one_of(&Role::ALL).unwrap_or(Role::Init)
}

fn state(input: &mut FuzzInput<'_>) -> State {
    input.one_of(&State::ALL).unwrap_or_default()
}

// The terms are capped: no daemon can be configured with longer ones, and a message could not carry them.
fn grant(input: &mut FuzzInput<'_>) -> Grant {
    let until = START + duration(input);
    let epoch = number(input);
    let mut setting = || duration(input).min(Duration::from_secs(86_400));
    let terms = LeaseTerms::with_stop(setting(), setting());
    Grant { epoch, until, terms }
}
