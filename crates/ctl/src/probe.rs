//! `status --probe` and `cluster --probe`: one line and an exit code, as Nagios, Icinga, Zabbix and Monit expect them.

use std::time::Duration;

use hastmon_cluster::view::status::runs;
use hastmon_cluster::view::{ClusterView, Severity};
use hastmon_core::restriction::LONG_DRAIN;
use hastmon_core::types::Role;
use hastmon_core::wire::reply::{Entry, ResourceStatus};
use hastmon_host::os::clock;
use hastmon_host::script::printable;
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;

use crate::view;

/// The plugin status; its value is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProbeStatus {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

impl ProbeStatus {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// The output line and the exit code. `found`: the daemon's status, or why there is none. That is critical, because
/// nothing fails over without a daemon.
pub(crate) fn line(found: Result<&[Entry<ResourceStatus>], &str>) -> (String, u8) {
    let (level, text) = match found {
        Err(why) => (ProbeStatus::Critical, why.lines().collect::<Vec<_>>().join(" ")),
        Ok(entries) => judge(entries),
    };
    plugin_output(level, &text)
}

/// The same for the whole cluster.
pub(crate) fn cluster_line(view: &ClusterView) -> (String, u8) {
    let level = match view.level {
        Severity::Ok => ProbeStatus::Ok,
        Severity::Warning => ProbeStatus::Warning,
        Severity::Critical => ProbeStatus::Critical,
    };
    plugin_output(level, &view.summary)
}

fn plugin_output(level: ProbeStatus, text: &str) -> (String, u8) {
    // In plugin output, `|` starts the performance data.
    let text = printable::line(text).replace('|', "/");
    (format!("{}: {text}\n", level.as_str()), level as u8)
}

fn judge(entries: &[Entry<ResourceStatus>]) -> (ProbeStatus, String) {
    let unknown: Vec<&str> =
        entries.iter().filter(|entry| entry.outcome.is_err()).map(|entry| entry.resource.as_str()).collect();
    if !unknown.is_empty() {
        return (ProbeStatus::Unknown, format!("no such resource on this node: {}", unknown.join(", ")));
    }
    // Problems are reported in the detail, so a reply without it does not show that all is well.
    let lacks_detail = |entry: &&Entry<ResourceStatus>| matches!(&entry.outcome, Ok(status) if status.detail.is_none());
    if let Some(Entry { resource, .. }) = entries.iter().find(lacks_detail) {
        return (
            ProbeStatus::Unknown,
            format!("the daemon's reply about {resource} is incomplete (hastmonctl status {resource})"),
        );
    }
    let unlisted = |entry: &Entry<ResourceStatus>| {
        init_without_primary(entry).or_else(|| down_without_reason(entry)).or_else(|| long_drain(entry))
    };
    let extra: Vec<_> = entries.iter().filter_map(|entry| Some((entry.resource.as_str(), unlisted(entry)?))).collect();
    let view::StatusSummary { counts, verdict, .. } = view::summarize(entries.iter(), &extra);
    match verdict {
        None => (ProbeStatus::Ok, counts),
        Some((false, text)) => (ProbeStatus::Warning, format!("{counts}; {text}")),
        Some((true, text)) => (ProbeStatus::Critical, format!("{counts}; {text}")),
    }
}

/// Reports a drain that may have been forgotten. It outlasts reboots, so its age follows from the time of day.
fn long_drain(entry: &Entry<ResourceStatus>) -> Option<Finding> {
    let mut drains = entry.outcome.as_ref().ok()?.detail.as_ref()?.restrictions.drains();
    let age = |since_unix_s| Duration::from_secs(clock::unix_time_s().saturating_sub(since_unix_s));
    let (node, _) = drains.find(|(_, drain)| drain.maintenance.is_none() && age(drain.since_unix_s) > LONG_DRAIN)?;
    let text = format!("{node} has been drained for over a day (hastmonctl undrain {node})");
    Some(Finding::new(CauseName::Drained, false, text))
}

/// Reports a resource in role init that runs nowhere, which the daemon does not list as a problem. With legacy nodes it
/// is only a warning, because an init node receives nothing from the primary.
fn init_without_primary(entry: &Entry<ResourceStatus>) -> Option<Finding> {
    let status = entry.outcome.as_ref().ok().filter(|status| status.role == Role::Init && !runs(status))?;
    let has_cause = status.detail.iter().flat_map(|detail| &detail.findings).any(Finding::is_severe);
    if has_cause || status.detail.as_ref().is_some_and(|detail| detail.restrictions.stop().is_some()) {
        return None;
    }
    let has_lease = status.detail.as_ref().is_some_and(|detail| detail.voters > 0);
    let text = "role init here, and no primary is known (see hastmonctl explain)";
    Some(Finding::new(CauseName::NotRunning, has_lease, text))
}

/// A resource that is not known to run is never OK, even if the reply has no problem.
fn down_without_reason(entry: &Entry<ResourceStatus>) -> Option<Finding> {
    let status = entry.outcome.as_ref().ok().filter(|status| status.role != Role::Init && !runs(status))?;
    status.detail.as_ref().filter(|detail| detail.voters > 0 && detail.findings.is_empty())?;
    Some(Finding::new(CauseName::NotRunning, true, "not known to run, and the daemon's reply gives no reason"))
}

#[cfg(test)]
mod tests {
    use hastmon_core::types::State;

    use super::*;
    use crate::view::tests::entry;

    #[test]
    fn most_severe_problem_sets_the_status() {
        let web = |troubles: &[(bool, &str)]| entry("web", State::Run, Some("a"), troubles);
        let line = |entry: Entry<ResourceStatus>| super::line(Ok(&[entry]));
        assert_eq!(line(web(&[])), ("OK: 1 of 1 resource runs\n".to_string(), 0));
        let away = "2 of 3 votes, without b";
        assert_eq!(line(web(&[(false, away)])), (format!("WARNING: 1 of 1 resource runs; web: {away}\n"), 1));
        assert_eq!(line(web(&[(false, away), (true, "a|b")])).1, 2);
        assert!(line(web(&[(true, "a|b")])).0.ends_with("web: a/b\n"));
        let unknown = Entry { outcome: Err(1), ..web(&[]) };
        assert_eq!(line(unknown), ("UNKNOWN: no such resource on this node: web\n".to_string(), 3));
        assert_eq!(super::line(Err("it is\noff")), ("CRITICAL: it is off\n".to_string(), 2));
    }

    #[test]
    fn an_incomplete_reply_is_never_ok() {
        let mut entry = entry("web", State::Run, Some("a"), &[]);
        entry.outcome.as_mut().unwrap().detail = None;
        assert_eq!(line(Ok(&[entry])).1, 3);
    }

    #[test]
    fn a_resource_that_does_not_run_is_critical_even_if_the_reply_has_lost_its_troubles() {
        let mut entry = entry("web", State::Stopped, None, &[]);
        let status = entry.outcome.as_mut().unwrap();
        (status.role, status.detail.as_mut().unwrap().voters) = (Role::Primary, 1);
        assert_eq!(line(Ok(&[entry])).1, 2);
    }

    #[test]
    fn problem_shared_by_many_resources_is_listed_once() {
        let of = |name| entry(name, State::Run, Some("a"), &[(false, if name == "db" { "late" } else { "paused" })]);
        let all = ["r1", "db", "r2", "r3", "r4"].map(of);
        assert_eq!(line(Ok(&all)).0, "WARNING: 5 of 5 resources run; r1 and 3 more: paused (and 1 more problem)\n");
        assert!(line(Ok(&all[..4])).0.ends_with("r1, r2, r3: paused (and 1 more problem)\n"));
    }

    #[test]
    fn resource_running_nowhere_is_not_ok_in_role_init() {
        let code = |runs_on, voters| {
            let mut entry = entry("web", State::Unknown, runs_on, &[]);
            let status = entry.outcome.as_mut().unwrap();
            (status.role, status.detail.as_mut().unwrap().voters) = (Role::Init, voters);
            line(Ok(&[entry])).1
        };
        assert_eq!([code(Some("b"), 3), code(None, 3), code(None, 0)], [0, 2, 1]);
    }
}
