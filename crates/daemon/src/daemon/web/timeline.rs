//! Selects the events from which the page draws its timeline. Only the listed fields of the listed events are served.

use hastmon_core::event::{Event, GiveUpReason, RoleReason};
use hastmon_core::types::{Role, State};
use hastmon_host::cluster::history::{HistoryQuery, MergedHistory};
use hastmon_host::history::HistoryLine;
use hastmon_replica::message::HIDDEN;
use serde::Serialize;

/// The longest range that the page shows.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The kinds of events that show where a resource ran, or why it stopped.
const KINDS: [&str; 11] = [
    "state_changed",
    "role_changed",
    "vote_given",
    "vote_freed",
    "commanded",
    "giving_up",
    "lease_lost",
    "probe_failed",
    "starts_in_vain",
    "part_failed",
    "address_lost",
];

/// The events of the last day, from all nodes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Timeline {
    /// The events are complete from this time on.
    since_ms: u64,
    /// The nodes whose history could not be read.
    missing: Vec<String>,
    events: Vec<Entry>,
}

#[derive(Debug, Serialize)]
struct Entry {
    unix_ms: u64,
    node: String,
    /// `None` for a command that concerns the whole node.
    resource: Option<String>,
    kind: &'static str,
    #[serde(flatten)]
    detail: Detail,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Detail {
    State { old: &'static str, new: &'static str },
    Vote { peer: String },
    Takeover { text: String, silent_ms: u64 },
    Reason { text: String, is_planned: bool },
}

impl Timeline {
    pub(super) fn query(unix_now_ms: u64) -> HistoryQuery {
        let since_ms = Some(unix_now_ms.saturating_sub(DAY_MS));
        HistoryQuery { since_ms, kinds: KINDS.map(String::from).into(), ..HistoryQuery::default() }
    }

    /// Replaces the events. Those of a node that is now out of reach are kept.
    pub(super) fn update(&mut self, unix_now_ms: u64, history: MergedHistory) {
        self.missing = history.missing.into_iter().map(|(node, _)| node).collect();
        self.events.retain(|entry| self.missing.contains(&entry.node));
        self.events.extend(history.lines.iter().filter_map(|line| Entry::parse(line)));
        self.events.sort_by_key(|entry| entry.unix_ms);
        let oldest = history.truncated.iter().filter_map(|node| self.events.iter().find(|entry| entry.node == *node));
        self.since_ms = oldest.map(|entry| entry.unix_ms).fold(unix_now_ms.saturating_sub(DAY_MS), u64::max);
        self.events.retain(|entry| entry.unix_ms >= self.since_ms);
    }
}

impl Entry {
    fn parse(text: &str) -> Option<Self> {
        let line = HistoryLine::parse(text.as_bytes())?;
        let event: Event = serde_json::from_slice(text.as_bytes()).ok()?;
        let (node, resource) = (line.node.into_owned(), line.resource.map(|name| name.into_owned()));
        Some(Self { unix_ms: line.unix_ms, node, resource, kind: event.kind(), detail: Detail::of(event)? })
    }
}

impl Detail {
    fn of(mut event: Event) -> Option<Self> {
        match &mut event {
            Event::ProbeFailed { error, is_public: false, .. } => *error = HIDDEN.into(),
            Event::GivingUp(why) | Event::RoleChanged { reason: RoleReason::GaveUp(why), .. } => hide(why),
            _ => {}
        }
        let is_planned = is_planned(&event);
        Some(match event {
            Event::StateChanged { old: State::Stopped | State::Stopping, new } if new != State::Run => return None,
            Event::StateChanged { old, new } => Self::State { old: old.as_str(), new: new.as_str() },
            Event::VoteGiven { to: peer, .. } | Event::VoteFreed { holder: peer, .. } => Self::Vote { peer },
            Event::RoleChanged { reason: reason @ RoleReason::NoPrimary { silent_for, .. }, .. } => {
                Self::Takeover { text: reason.to_string(), silent_ms: silent_for.as_millis().try_into().ok()? }
            }
            Event::RoleChanged { reason, .. } if reason.is_takeover() => {
                Self::Takeover { text: reason.to_string(), silent_ms: 0 }
            }
            Event::RoleChanged { old: Role::Primary, reason, .. } => {
                Self::Reason { text: reason.to_string(), is_planned }
            }
            Event::Commanded { .. }
            | Event::GivingUp(_)
            | Event::PartFailed { .. }
            | Event::AddressLost
            | Event::LeaseLost { .. }
            | Event::ProbeFailed { .. }
            | Event::StartsInVain { .. } => Self::Reason { text: event.to_string(), is_planned },
            _ => return None,
        })
    }
}

/// Whether the event follows from a command or from the configuration, and not from a failure.
fn is_planned(event: &Event) -> bool {
    match event {
        Event::GivingUp(why) | Event::RoleChanged { reason: RoleReason::GaveUp(why), .. } => {
            matches!(why, GiveUpReason::HandedOver { .. } | GiveUpReason::Outranked { .. })
        }
        Event::RoleChanged { reason, .. } => !matches!(reason, RoleReason::WorkerFailed),
        _ => matches!(event, Event::Commanded { .. }),
    }
}

/// Replaces the text that may quote a program. The history has only its full form.
fn hide(reason: &mut GiveUpReason) {
    match reason {
        GiveUpReason::Ineligible(why) => *why = HIDDEN.into(),
        GiveUpReason::CopyFailed(why) => *why = "the writable copy of the data has failed".into(),
        GiveUpReason::CheckFailed { why, .. } => *why = "a check fails".into(),
        GiveUpReason::RequirementFailed { why, .. } => *why = "a requirement fails".into(),
        GiveUpReason::StartsFailed(_)
        | GiveUpReason::EndsOften { .. }
        | GiveUpReason::ScriptFails(_)
        | GiveUpReason::NetworkLost(_)
        | GiveUpReason::Isolated(_)
        | GiveUpReason::LeaseLost { .. }
        | GiveUpReason::HandedOver { .. }
        | GiveUpReason::NotStopped { .. }
        | GiveUpReason::Outranked { .. }
        | GiveUpReason::Declined { .. }
        | GiveUpReason::Forced { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_for_giving_up_are_served_without_output() {
        let why = || "hunter2".to_string();
        for reason in [
            GiveUpReason::Ineligible(why()),
            GiveUpReason::CopyFailed(why()),
            GiveUpReason::CheckFailed { why: why(), to: "b".into() },
            GiveUpReason::RequirementFailed { why: why(), to: "b".into() },
        ] {
            let changed = Event::RoleChanged {
                old: Role::Primary,
                new: Role::Secondary,
                reason: RoleReason::GaveUp(reason.clone()),
            };
            for event in [changed, Event::GivingUp(reason)] {
                assert!(matches!(Detail::of(event), Some(Detail::Reason { text, .. }) if !text.contains("hunter2")));
            }
        }
    }
}
