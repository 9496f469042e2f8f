//! Helpers for event messages that need more than inserting a name or a number. Simpler messages are written at the
//! event's definition.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use super::reasons::StaysSecondary;
use crate::hooks::Exit;
use crate::time::{Duration, HumanDuration};

/// Formats an optional detail as a suffix.
pub(super) fn detail_suffix(what: Option<&String>) -> String {
    what.map_or(String::new(), |what| format!(": {what}"))
}

/// Formats the list of hosts that may connect, if there is one.
pub(super) fn expected(who: &str) -> String {
    if who.is_empty() { String::new() } else { format!("; allowed hosts: {who}") }
}

/// Describes how the fence script ended.
pub(super) fn describe_exit(exit: &Exit) -> String {
    match exit {
        Exit::NotStarted(why) => why.clone(),
        exit => exit.to_string(),
    }
}

/// Warns if one more node failure would cost the quorum.
pub(super) const fn quorum_warning(is_last: bool) -> &'static str {
    if is_last { ": if another node fails now, the resource may not run" } else { "" }
}

/// Describes how many complaints a takeover needs, and why this node stays secondary.
pub(super) fn complaint_effect(threshold: u32, is_advisory: bool, stays: Option<StaysSecondary>) -> String {
    let needed = if is_advisory { String::new() } else { format!("; a takeover needs more than {threshold}") };
    needed + &stays.map_or(String::new(), |why| format!("; staying secondary: {why}"))
}

pub(super) fn successor(node: Option<&str>) -> String {
    node.map_or(String::new(), |node| format!(" to {node}"))
}

pub(super) fn no_majority(why: &str) -> String {
    if why.is_empty() {
        return "no majority has voted for this node".to_string();
    }
    format!("no majority votes for this node ({why})")
}

/// Explains why a paused resource cannot keep running without its worker.
pub(super) fn why_stopped(kept: usize, of: usize, is_busy: bool) -> String {
    if is_busy {
        return "the script was starting or stopping the resource".to_string();
    }
    if kept > of / 2 {
        return "the votes are kept only until the pause ends, and no majority has agreed in time to keep them beyond that".to_string();
    }
    format!("only {kept} of {of} votes are kept for this node, so another node could start the resource")
}

/// Lists the resources that need an unresolved host name, and says whether its previous addresses stay in use.
pub(super) fn needed_for(resources: &[String], was_known: bool) -> String {
    let resources = if resources.is_empty() { "all".to_string() } else { resources.join(", ") };
    let meanwhile = if was_known { ", using the previous addresses meanwhile" } else { "" };
    format!("needed for: {resources}; trying again{meanwhile}")
}

pub(super) fn join_addresses(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Describes how a configuration change affects the running resource.
pub(super) const fn reload_effect(restart: bool, after_pause: bool) -> &'static str {
    match (restart, after_pause) {
        (_, true) => {
            ": the script or parts have changed; the resource is paused, and will be restarted when the pause ends"
        }
        (true, false) => ": the script or parts have changed, so the resource is restarted",
        (false, false) => "",
    }
}

/// Describes what a worker does without its daemon.
pub(super) fn without_daemon(span: Duration, fenced_in: Option<Duration>) -> String {
    if span.is_zero() {
        return "ending this worker".to_string();
    }
    if span > crate::config::MAX_DURATION {
        return "the resource keeps running as the only in-sync copy, unmonitored until hastmon is started again"
            .into();
    }
    let fence = fenced_in.map_or(String::new(), |left| {
        format!("; but after {} the other host will fence this one (power OFF)", HumanDuration(left))
    });
    format!(
        "the resource keeps running, and is stopped unless hastmon is started again within {}{fence}",
        HumanDuration(span)
    )
}
