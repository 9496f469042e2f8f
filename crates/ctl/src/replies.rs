//! Formats the daemon's replies for hastmonctl, compatibly with hastmon 0.3.

use std::fmt::Write as _;
use std::time::Duration;

use hastmon_core::time::seconds;
use hastmon_core::types::ErrorCode;
use hastmon_core::wire::reply::{Entry, PauseReply, Reply, ResourceStatus, RoleReply, StatusReply};
use hastmon_host::os::{log as log_sink, sysexits};

use crate::client::{ControlError, print};
use crate::view;

/// The maximum number of resource names listed after an unknown name.
const MAX_LISTED_NAMES: usize = 20;

/// The error message for an unknown resource name. `known`: the resources of this node.
pub(crate) fn no_resource<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let known: Vec<&str> = known.collect();
    if known.contains(&name) {
        return format!("resource {name} was removed from this node's configuration and is being stopped");
    }
    let are = match known.as_slice() {
        [] => String::new(),
        [only] => format!("; there is: {only}"),
        _ => {
            let more = known.len().saturating_sub(MAX_LISTED_NAMES);
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            format!(
                "; there are: {}{more}",
                known.iter().take(MAX_LISTED_NAMES).copied().collect::<Vec<_>>().join(", ")
            )
        }
    };
    format!("there is no resource {name} on this node{are}")
}

/// The entries of a reply. Logs the error and returns `None` if the whole request failed.
fn entries_of<T>(reply: &Reply<T>) -> Option<&[Entry<T>]> {
    match reply {
        Reply::Entries(entries) => return Some(entries),
        Reply::Failed(error) => log::warn!("Received error {error} from hastmon."),
    }
    None
}

pub(crate) fn show_role_reply(reply: &RoleReply) -> u8 {
    let Some(entries) = entries_of(reply) else { return sysexits::REFUSED };
    for Entry { resource, outcome } in entries {
        let Err(error) = outcome else { continue };
        if *error == ErrorCode::Paused.to_wire() {
            log::error!(target: resource, "The resource is paused (hastmonctl status shows by whom): run hastmonctl resume {resource} first.");
        }
        if *error == ErrorCode::Dismissed.to_wire() {
            log::error!(target: resource, "This host was replaced or removed: hastmonctl explain {resource} shows how to take it back.");
        }
        log::warn!(target: resource, "Received error {error} from hastmon.");
    }
    exit_code_of(entries)
}

pub(crate) fn show_pause_reply(reply: &PauseReply) -> Result<u8, ControlError> {
    let mut code = sysexits::OK;
    for entry in &reply.entries {
        match entry {
            Ok(text) => print(&format!("{text}\n"))?,
            Err(why) => {
                log::error!("{why}");
                code = sysexits::REFUSED;
            }
        }
    }
    Ok(code)
}

/// A line for each step with its duration, and one with the total.
pub(crate) fn steps_text(steps: &[(String, Duration)]) -> String {
    let mut text = String::new();
    for (step, took) in steps {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{step}: {:.3} s", took.as_secs_f64());
    }
    if steps.len() > 1 {
        let all = steps.iter().fold(Duration::ZERO, |sum, (_, took)| sum.saturating_add(*took));
        let _ = writeln!(text, "together: {:.3} s", all.as_secs_f64());
    }
    text
}

pub(crate) fn show_status_reply(reply: &StatusReply) -> Result<u8, ControlError> {
    let Some(entries) = entries_of(reply) else { return Ok(sysexits::REFUSED) };
    let blocks = entries.iter().map(|entry| (entry, status_text(entry)));
    print(&match view::Screen::of_stdout() {
        // Scripts parse this output, so add nothing to it.
        None => blocks.map(|(_, text)| text).collect(),
        Some(screen) => view::for_terminal(&blocks.collect::<Vec<_>>(), screen),
    })?;
    Ok(exit_code_of(entries))
}

/// The status block of one resource. Scripts parse it, so it matches hastmon 0.3 byte for byte, followed by our
/// additional lines.
pub(crate) fn status_text(entry: &Entry<ResourceStatus>) -> String {
    let mut text = format!("{}:\n", entry.resource);
    // Writing to a string cannot fail.
    let _ = match &entry.outcome {
        Err(error) => writeln!(text, "  error: {error}"),
        Ok(status) => write_status(&mut text, status),
    };
    text
}

pub(crate) fn write_status(text: &mut String, status: &ResourceStatus) -> std::fmt::Result {
    writeln!(text, "  role: {}", status.role)?;
    if status.workerpid != 0 {
        writeln!(text, "  workerpid: {}", status.workerpid)?;
    }
    writeln!(text, "  exec: {}", status.exec)?;
    writeln!(text, "  remote:")?;
    for remote in &status.remotes {
        match (&remote.role, &remote.state) {
            (Some(role), Some(state)) => writeln!(text, "    {} ({role}/{state})", remote.addr)?,
            (None, Some(state)) => writeln!(text, "    {} ({state})", remote.addr)?,
            (_, None) => writeln!(text, "    {}", remote.addr)?,
        }
    }
    if let Some(worker) = &status.worker {
        writeln!(text, "  state: {}", worker.state)?;
        writeln!(text, "  attempts: {} from {}", worker.attempts, status.attempts_max)?;
    }
    let interval = seconds(status.complaints_interval);
    writeln!(
        text,
        "  complaints: {} for last {interval} sec (threshold {})",
        status.complaints, status.complaints_critical
    )?;
    writeln!(text, "  heartbeat: {} sec", seconds(status.heartbeat))?;
    if let Some(silent_for) = status.stuck_for {
        writeln!(
            text,
            "  stuck: the worker has been silent for {} sec; the values above are stale",
            silent_for.as_secs()
        )?;
    }
    for (name, value) in &status.lines {
        // The values may contain script output.
        writeln!(text, "  {name}: {}", log_sink::clean(value))?;
    }
    writeln!(text)
}

pub(crate) fn exit_code_of<T>(entries: &[Entry<T>]) -> u8 {
    if entries.iter().all(|entry| entry.outcome.is_ok()) { sysexits::OK } else { sysexits::REFUSED }
}

#[cfg(test)]
mod tests {
    use hastmon_core::types::Role;
    use hastmon_core::wire::nv::List;

    use super::*;

    #[test]
    fn unknown_resource_error_lists_the_known_ones() {
        let message = |known: &[&str]| no_resource("wep", known.iter().copied());
        assert_eq!(message(&[]), "there is no resource wep on this node");
        assert_eq!(message(&["web"]), "there is no resource wep on this node; there is: web");
        assert!(message(&["web", "db"]).ends_with("; there are: web, db"));
        assert_eq!(
            message(&["wep", "db"]),
            "resource wep was removed from this node's configuration and is being stopped"
        );
        assert!(message(&["x"; 1000]).ends_with("x, x and 980 more"));
    }

    #[test]
    fn a_resource_without_a_worker_shows_neither_pid_nor_state() {
        let status = ResourceStatus {
            exec: "/lab/res.sh".to_string(),
            attempts_max: 5,
            remotes: vec![hastmon_core::wire::reply::RemoteStatus {
                addr: "tcp4://10.77.0.2".to_string(),
                state: None,
                role: None,
            }],
            role: Role::Init,
            workerpid: 0,
            complaints: 0,
            complaints_critical: 3,
            complaints_interval: Duration::from_secs(60),
            heartbeat: Duration::from_secs(10),
            worker: None,
            stuck_for: None,
            lines: Vec::new(),
            detail: None,
        };
        let entry = Entry { resource: "res".to_string(), outcome: Ok(status) };
        let expected = "res:\n  role: init\n  exec: /lab/res.sh\n  remote:\n    tcp4://10.77.0.2\n  \
                        complaints: 0 for last 60 sec (threshold 3)\n  heartbeat: 10 sec\n\n";
        assert_eq!(status_text(&entry), expected);
    }

    #[test]
    fn extra_lines_follow_the_legacy_lines() {
        let mut list = List::new().with_str("resource0", "res").with_str("exec0", "/x").with_i32("attempts_max0", 5);
        for name in ["workerpid0", "complaints0"] {
            list = list.with_i32(name, 0);
        }
        let list = list
            .with_u8("role0", Role::Primary.to_wire())
            .with_i32("complaints_critical0", 3)
            .with_i32("complaints_interval0", 60)
            .with_i32("heartbeat0", 1)
            .with_str("extra0.0", "epoch")
            .with_str("extravalue0.0", "17")
            .with_str("extra0.1", "lease")
            .with_str("extravalue0.1", "none");
        let Reply::Entries(entries) = StatusReply::decode(&list).unwrap() else { panic!("{list:?}") };
        let text = status_text(&entries[0]);
        assert!(text.ends_with("  heartbeat: 1 sec\n  epoch: 17\n  lease: none\n\n"), "{text}");
    }

    #[test]
    fn switchover_steps_show_durations_and_total() {
        let steps = [("stopped on a", 1_250_400), ("started on b", 80_000)];
        let steps = steps.map(|(step, took_us)| (step.to_string(), Duration::from_micros(took_us)));
        assert_eq!(steps_text(&steps), "stopped on a: 1.250 s\nstarted on b: 0.080 s\ntogether: 1.330 s\n");
        assert_eq!(steps_text(&steps[..1]), "stopped on a: 1.250 s\n");
        assert_eq!(steps_text(&[]), "");
    }
}
