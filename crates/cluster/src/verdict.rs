//! The verdict that ends a command: the servers pass their checks, or fail them as they did before it.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_core::condition::Condition;
use hastmon_core::replication::{Check, CopyState, FailedCheck, describe_finding};
use hastmon_core::time::Duration;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_replica::Audit;

use crate::rollout::overview::View;
use crate::rollout::terms::{PATIENCE, Standings, WORK_TIME, view_of};

/// How long the checks of a server may take. The slowest one waits a minute for a call of `archive_command`.
pub(crate) const CHECK_TIME: Duration = Duration::from_secs(90);

/// The result of one look at a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The command has done no harm.
    Passed,
    /// The resource cannot run before an operator has taken a further step.
    AwaitsOperator(String),
    /// There is no result yet. The text says what is missing, which may last for this time.
    Pending(Duration, String),
    /// The resource does not work, for this reason.
    Failed(String),
}

/// The findings about the servers of one resource before a command, each list with whether it is the primary's.
#[derive(Clone, Debug, Default)]
pub struct Before(Vec<(bool, Vec<FailedCheck>)>);

impl Before {
    /// The findings in a status.
    pub fn of(detail: &StatusDetail) -> Self {
        let copies = detail.replication.iter().flat_map(|data| &data.copies);
        Self(copies.map(|copy| (copy.state == Some(CopyState::Writable), copy.findings.clone())).collect())
    }

    pub(crate) fn in_view(view: &View, name: &str) -> Self {
        Self(view.of(name).map(|(_, it)| (it.is_primary, it.findings.clone())).collect())
    }

    /// A fault that only a standby had does not excuse failing clients, who did not notice it.
    fn has(&self, is_primary: bool, new: &FailedCheck) -> bool {
        let is_excused = |was_primary: bool| was_primary || !is_primary || !new.check.affects_clients();
        self.0.iter().filter(|(was_primary, _)| is_excused(*was_primary)).any(|(_, old)| {
            // A failed login and a full list both hide further findings.
            let is_full = old.len() >= Audit::MAX_FINDINGS;
            old.iter().any(|old| old.is_same(new) || old.check == Check::Login || (is_full && old.check == new.check))
        })
    }

    /// The verdict on the server of one node.
    pub(crate) fn judge(&self, node: &str, is_primary: bool, findings: &[FailedCheck], is_pending: bool) -> Verdict {
        match findings.iter().find(|finding| !self.has(is_primary, finding)) {
            Some(new) => Verdict::Failed(describe_finding(node, is_primary, new).to_string()),
            None if is_pending => Verdict::Pending(CHECK_TIME, format!("the server on {node} is being tested")),
            None => Verdict::Passed,
        }
    }
}

/// The verdict on the running server of a resource. A resource without a server has no checks.
pub fn of_primary(before: &Before, detail: &StatusDetail) -> Verdict {
    let Some(data) = &detail.replication else { return Verdict::Passed };
    let mut writable = data.copies.iter().filter(|copy| copy.state == Some(CopyState::Writable));
    match writable.find(|copy| detail.runs_on.as_ref() == Some(&copy.node)) {
        Some(copy) => before.judge(&copy.node, true, &copy.findings, copy.is_pending),
        None => Verdict::Pending(PATIENCE, "no node is known to have a writable copy".into()),
    }
}

/// The verdict on a resource that `apply` has added.
pub fn of_added(name: &str, all: &Standings) -> Verdict {
    let view = view_of(all);
    let any = |is: fn(&Condition) -> bool| view.of(name).any(|(_, it)| is(it));
    let first = |text: fn(&Condition) -> Option<&String>| {
        view.of(name).find_map(|(node, it)| Some(format!("on {node}: {}", text(it)?)))
    };
    let mut copies = view.of(name).filter_map(|(_, it)| it.copy.as_ref()).peekable();
    let has_no_data = copies.peek().is_some() && copies.all(|(state, _)| *state == CopyState::Empty);
    let failed_probe = first(|it| it.failed_probe.as_ref());
    if let Some((node, it)) = view.of(name).find(|(_, it)| it.runs && !it.is_probing && it.failed_probe.is_none()) {
        Before::default().judge(node, true, &it.findings, it.is_pending)
    } else if let Some(failure) = first(|it| it.failure.as_ref()) {
        Verdict::Failed(failed_probe.map_or(failure.clone(), |probe| format!("{failure}; {probe}")))
    } else if any(|it| it.is_stopped) || !any(|it| it.may_run) {
        Verdict::AwaitsOperator("it is stopped, or no node has a role in which it would run".into())
    } else if has_no_data || any(|it| it.needs_operator) {
        Verdict::AwaitsOperator("it has no data to start with yet".into())
    } else {
        let limit = if any(Condition::is_working) { WORK_TIME } else { PATIENCE };
        Verdict::Pending(limit, failed_probe.unwrap_or_else(|| "it is not running yet".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rollout::Standing;

    #[test]
    fn finding_fails_a_command_unless_the_same_role_had_it_before() {
        let finding = |check, subject| FailedCheck::new(check, subject, "text");
        let (shop, start) = (finding(Check::Database, "shop"), finding(Check::Start, ""));
        let passes = |was_primary, old: &FailedCheck, is_primary, new: &FailedCheck| {
            let before = Before([(was_primary, [old.clone()].into())].into());
            before.judge("b", is_primary, core::slice::from_ref(new), false) == Verdict::Passed
        };
        assert!(passes(true, &shop, true, &shop) && passes(true, &shop, false, &shop));
        assert!(passes(false, &start, true, &start) && passes(true, &finding(Check::Login, ""), true, &shop));
        assert!(!passes(false, &shop, true, &shop) && !passes(true, &finding(Check::Database, "other"), true, &shop));
        assert!(matches!(Before::default().judge("b", true, &[], true), Verdict::Pending(..)));
    }

    #[test]
    fn added_resource_must_run_unless_it_waits_for_an_operator() {
        let verdict = |it: Condition| {
            let conditions = [("r".into(), Condition { may_run: true, ..it })].into();
            of_added("r", &[("a".into(), Standing { conditions, ..Standing::default() })].into())
        };
        let nothing = Condition::default;
        assert_eq!(verdict(Condition { runs: true, ..nothing() }), Verdict::Passed);
        assert!(matches!(verdict(Condition { runs: true, is_probing: true, ..nothing() }), Verdict::Pending(..)));
        assert!(matches!(verdict(Condition { is_busy: true, ..nothing() }), Verdict::Pending(WORK_TIME, _)));
        let failed = Condition { failure: Some("start failed".into()), ..nothing() };
        assert_eq!(verdict(failed), Verdict::Failed("on a: start failed".into()));
        let empty = Condition { copy: Some((CopyState::Empty, String::new())), ..nothing() };
        assert!(matches!(verdict(empty), Verdict::AwaitsOperator(_)));
    }
}
