//! The eligibility test: whether this node may become primary. [`check`] is the only place for such conditions.
//!
//! | Who asks | Where |
//! |---|---|
//! | takeover and cold start | `why_stay_secondary` in `resource/failover/eligibility.rs` |
//! | `role primary` on a standby | `why_primary_deferred` in `resource/failover/start_slot.rs` |
//! | `failback`, `role_on_start primary`, a role restored after a pause | `why_withdraw` in `role/primary.rs` |
//! | asking a healthy primary for the lease | `claim_from_holder` in `role/quorum/prevote.rs` |
//! | fencing the other one of two hosts | `why_unfit_to_fence` in `resource/failover/fencing.rs` |
//! | `status`, `explain` and `--probe` | `takeover_outlook` in `resource/failover/outlook.rs` |
//!
//! A standby sends the result with every heartbeat reply. A primary reads it for a switchover or a drill
//! (`why_not_ready` in `role/quorum/report.rs`) and before it gives the resource up ([`is_eligible_peer`]).
//! Only a takeover by an operator skips the test. A primary that restarts its own resource is not tested again.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_replica::Veto;
use hastmon_replica::message::Message;

use crate::config::Program;
use crate::hooks::failures::Failure;
use crate::hooks::{Exit, HookOutcome};
use crate::readiness::NoFailover;
use crate::reason::Reason;
use crate::types::{Role, State};
use crate::wire::peer::HeartbeatReply;

/// The exit codes of a shell for a program that cannot be run or is not found.
const NOT_RUNNABLE: [i32; 2] = [126, 127];

/// The inputs of the test that outlive a role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostFacts {
    /// Why `stop` or `drain` keeps the resource off this node.
    pub(crate) restriction: Option<String>,
    /// Why a part of the resource cannot work here.
    pub(crate) parts: Option<Message>,
    /// Set while `parts` is, and the promotion of this node's database would give up writes of an unreachable node.
    pub(crate) lossy_attempt: Option<Message>,
    /// Why a move to this node would do harm, with the explanation for the operator.
    pub(crate) veto: Option<(Veto, Message)>,
    /// Set while this node alone reaches no other node on the network of the resource's address.
    pub(crate) network: Option<String>,
    /// A `require` line that this node does not meet.
    pub(crate) requirement: Option<Message>,
    /// An unmet requirement bars even the last node, as with `allow_address_on_both`.
    pub(crate) is_requirement_strict: bool,
    /// A `require` line has no result yet.
    pub(crate) awaits_requirements: bool,
    /// `parts` or `network` may be about to report a fault.
    pub(crate) is_checking: bool,
    /// The worker does not respond.
    pub(crate) is_worker_silent: bool,
    /// The last start on this node has failed. That is no part of the test, because a drill must be able to end it.
    pub(crate) has_failed_start: bool,
    /// An operator has asked for `role primary` here.
    pub(crate) by_operator: bool,
    /// The service ran here before it became a resource, and the first election is not over.
    pub(crate) was_found_running: bool,
    pub(crate) copy: CopyFacts,
}

/// The state of this node's copy of replicated data, from `resource/replication/promotion.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyFacts {
    /// Why this node must not become or remain primary. The text is served over HTTP, like that of `wait`.
    pub(crate) bar: Option<String>,
    /// Why `start` must wait.
    pub(crate) wait: Option<String>,
    /// A switchover must wait for a checkpoint of the writable copy.
    pub(crate) needs_checkpoint: bool,
    /// Why a switchover must wait for a successful test of replication.
    pub(crate) unproven: Option<String>,
    /// A switchover must wait for the end of a slow command.
    pub(crate) is_busy: bool,
    /// A primary that has stopped must keep the lease, because a standby may still receive its last writes.
    pub(crate) hands_over_writes: bool,
    /// The standbys for whose files a switchover must wait.
    pub(crate) files_delays: Vec<(String, FilesDelay)>,
    /// `bar` ends when this standby has a recent moment of the files, which a planned move sends after the stop.
    pub(crate) lacks_only_moment: bool,
    /// Why this primary refuses a switchover until an operator has decided about its files.
    pub(crate) undecided_files: Option<String>,
    pub(crate) members: Members,
}

/// Why a standby would not get the last changes of files at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FilesDelay {
    /// The standby is still receiving. Its own explanation is included for the operator, if it has given one.
    Lagging(Option<String>),
    /// The standby receives nothing.
    Detached,
}

/// The members of the newest in-sync set, as far as they decide whether this node's votes are pinned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Members {
    /// There is no set, it is not committed, or the only copy needs a quorum.
    #[default]
    Undecided,
    /// This primary has committed a set with only its own copy, and keeps serving without a quorum.
    OnlyThisCopy,
    /// Another node has a member.
    OtherCopies,
}

/// The inputs of the test that come from the resource's script in the current role.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScriptFacts<'a> {
    /// A `status` has ended.
    pub(crate) has_status: bool,
    /// What the last `status` printed after `not ready: `.
    pub(crate) not_ready: Option<&'a str>,
    /// A call for which [`shows_broken_script`] holds.
    pub(crate) broken: Option<&'a Failure>,
}

/// The result of the test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Eligibility {
    /// This includes a node whose `status` answers "cannot tell": many init scripts never exit with 1.
    Eligible,
    /// The first `status`, or the first test of a requirement, has not ended. The node may win an election, and is tested again before `start`.
    Pending,
    /// A start would probably fail. Nothing is stopped or fenced for this node, and an eligible node goes first.
    /// If there is none, it tries anyway: the resource is down, and the diagnosis may be wrong.
    LastResort(Reason<NoFailover>),
    /// A start could succeed and do harm, for example by serving a stale copy of the data.
    Barred(Reason<NoFailover>),
}

/// The test. Conditions that bar a node come first, so that a milder one cannot hide them.
pub(crate) fn check(host: &HostFacts, script: ScriptFacts<'_>) -> Eligibility {
    if let Some(why) = &host.restriction {
        return Eligibility::Barred(Reason::new(NoFailover::Restricted, Message::public(why)));
    }
    let rest = check_without_data(host, script);
    let Some(why) = &host.copy.bar else { return rest };
    // A planned move goes ahead despite a missing moment, so that reason must not hide another one.
    let kind = match rest {
        Eligibility::Eligible | Eligibility::Pending if host.copy.lacks_only_moment => NoFailover::AwaitsMoment,
        Eligibility::Barred(_) if host.copy.lacks_only_moment => return rest,
        _ => NoFailover::Data,
    };
    Eligibility::Barred(Reason::new(kind, Message::public(why)))
}

fn check_without_data(host: &HostFacts, script: ScriptFacts<'_>) -> Eligibility {
    if let Some(why) = &host.requirement
        && host.is_requirement_strict
    {
        return Eligibility::Barred(why.clone().into());
    }
    if let Some(why) = script.not_ready {
        let why = Reason::new(NoFailover::NotReady, why.to_string());
        // On the last node, `role primary` is the operator's decision to go on with a stale copy.
        return if host.by_operator { Eligibility::LastResort(why) } else { Eligibility::Barred(why) };
    }
    if let Some((veto, why)) = &host.veto
        && veto.bars(host.by_operator)
    {
        return Eligibility::Barred(Reason::new(NoFailover::Vetoed, why.clone()));
    }
    if let Some(why) = &host.lossy_attempt
        && !host.by_operator
    {
        return Eligibility::Barred(why.clone().into());
    }
    if host.is_worker_silent {
        return Eligibility::LastResort(Reason::new(NoFailover::WorkerSilent, ""));
    }
    if let Some(failure) = script.broken {
        return Eligibility::LastResort(Reason::new(NoFailover::BrokenScript, failure.message(&Program::default())));
    }
    let network = host.network.as_ref().map(Message::public);
    if let Some(why) = host.parts.clone().or(network).or_else(|| host.requirement.clone()) {
        return Eligibility::LastResort(why.into());
    }
    if script.has_status && !host.awaits_requirements { Eligibility::Eligible } else { Eligibility::Pending }
}

impl Eligibility {
    /// Why the node fails the test.
    pub(crate) fn reason(self) -> Option<Reason<NoFailover>> {
        self.objection(|| true)
    }

    /// Why the node must not become primary now. `has_alternative`: another node runs the resource, or would.
    pub(crate) fn objection(self, has_alternative: impl FnOnce() -> bool) -> Option<Reason<NoFailover>> {
        match self {
            Self::Eligible | Self::Pending => None,
            Self::LastResort(why) => has_alternative().then_some(why),
            Self::Barred(why) => Some(why),
        }
    }
}

/// Whether a failed call shows that the script cannot do its work at all.
pub(crate) fn shows_broken_script(failure: &Failure) -> bool {
    let is_not_runnable =
        matches!(failure.outcome, HookOutcome::Ended(Exit::Code(code)) if NOT_RUNNABLE.contains(&code));
    failure.outcome.shows_broken_script(failure.hook) || (failure.is_status_unknown() && is_not_runnable)
}

/// Whether another node reports that it passes the test and would take over a resource that is given up.
pub(crate) fn is_eligible_peer(heard: &HeartbeatReply) -> bool {
    // A standby reports `Unknown` before its first `status`, and after a `stop` that succeeded but is not confirmed.
    let is_idle = heard.state == State::Stopped || (heard.state == State::Unknown && heard.readiness.script.is_some());
    heard.role == Role::Secondary && is_idle && heard.readiness.would_follow()
}

/// Whether another node reports that it would take over once it has the final position of the files.
pub(crate) fn awaits_moment(heard: &HeartbeatReply) -> bool {
    heard.role == Role::Secondary && heard.readiness.has(NoFailover::AwaitsMoment)
}

#[cfg(test)]
mod tests;
