//! Decides whether a test run (`test-exec`) of a resource's script is safe on this node. A test run starts the resource
//! here, so it must not be running elsewhere, and no node may start it meanwhile. The decision uses the status that
//! each node reported; this module sends no requests and starts nothing.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use crate::reason::{NoContact, Reason};
use crate::types::Role;
use crate::wire::detail::StatusDetail;
use crate::wire::reply::ResourceStatus;

/// The reasons against a test run, as sentences without a final period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Objections {
    /// Reasons that an operator cannot override: the resource is running, or hastmon would interfere on this node.
    pub certain: Vec<String>,
    /// Reasons that an operator can override: the resource may be running or may be started.
    pub possible: Vec<String>,
}

/// A peer's name and its status, or the reason why the status is unavailable.
pub type PeerStatusResult = (String, Result<ResourceStatus, Reason<NoContact>>);

impl Objections {
    /// Collects the objections. `here` is the status from the local daemon; `others` has an entry for each other node
    /// of the resource.
    pub fn collect(name: &str, here: &ResourceStatus, others: &[PeerStatusResult]) -> Self {
        let mut found = Self::default();
        let me = here.detail.as_ref().map_or("", |detail| &detail.node);
        found.check_local_role(name, here);
        here.detail.iter().for_each(|detail| found.check_detail(name, me, me, detail));
        for (node, answer) in others {
            match answer {
                Ok(status) => found.check_peer(name, me, node, status),
                Err(why) => found.add_possible(format!("{node} cannot be queried, and {name} may run there: {why}")),
            }
        }
        found
    }

    fn add_possible(&mut self, why: String) {
        add_unique(&mut self.possible, why);
    }

    fn check_local_role(&mut self, name: &str, here: &ResourceStatus) {
        // Another objection names the node that runs the resource, which is more informative.
        if here.detail.as_ref().is_some_and(|detail| detail.runs_on.is_some()) {
            return;
        }
        match here.role {
            Role::Init if here.workerpid == 0 => {}
            Role::Init => add_unique(&mut self.certain, format!("{name} is still being stopped here")),
            role => add_unique(
                &mut self.certain,
                format!(
                    "{name} has the role {role} here, and hastmon would interfere. First run hastmonctl role init {name} on all nodes"
                ),
            ),
        }
    }

    fn check_peer(&mut self, name: &str, me: &str, node: &str, status: &ResourceStatus) {
        match status.role {
            Role::Primary | Role::Secondary => self.add_possible(format!(
                "{name} has the role {} on {node}, which may start it at any moment. First run hastmonctl role init {name} on all nodes",
                status.role
            )),
            Role::Init if status.workerpid != 0 => self.add_possible(format!("{name} is still being stopped on {node}")),
            Role::Init | Role::Witness => {}
        }
        status.detail.iter().for_each(|detail| self.check_detail(name, me, node, detail));
    }

    /// Checks what one node, local or remote, knows about the cluster.
    fn check_detail(&mut self, name: &str, me: &str, node: &str, detail: &StatusDetail) {
        if let Some(runs_on) = &detail.runs_on {
            add_unique(&mut self.certain, format!("{name} runs on {runs_on}"));
        }
        if let Some((on, paused)) = &detail.pause {
            let by = &paused.by;
            self.add_possible(format!(
                "{name} is paused by {by} on {on}, and may have been left running without hastmon"
            ));
        }
        match &detail.bound {
            // A vote bound to this node covers only what this node runs, and that is the subject of the test run.
            Some((holder, _)) if holder == me => {}
            Some((holder, _)) if detail.is_vote_pinned => {
                self.add_possible(format!("{node} keeps its vote for {holder}, where {name} may run"));
            }
            Some((holder, left)) => self.add_possible(format!(
                "{node} has voted for {holder}, where {name} may run; that vote ends in {:.0} s",
                left.as_secs_f64().ceil()
            )),
            None => {}
        }
        if let Some(why) = &detail.why_no_votes {
            self.add_possible(format!("{node} does not know for whom it has voted: {why}"));
        }
    }
}

/// Adds a reason unless it is already listed; two nodes may report the same fact.
fn add_unique(list: &mut Vec<String>, why: String) {
    if !list.contains(&why) {
        list.push(why.to_string());
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::pause::PauseDetails;

    fn status(node: &str, role: Role) -> ResourceStatus {
        ResourceStatus {
            exec: String::new(),
            attempts_max: 5,
            remotes: Vec::new(),
            role,
            workerpid: 0,
            complaints: 0,
            complaints_critical: 3,
            complaints_interval: Duration::from_secs(60),
            heartbeat: Duration::from_secs(1),
            worker: None,
            stuck_for: None,
            lines: Vec::new(),
            detail: Some(StatusDetail { node: node.into(), ..StatusDetail::default() }),
        }
    }

    fn with(mut status: ResourceStatus, change: impl FnOnce(&mut StatusDetail)) -> ResourceStatus {
        change(status.detail.as_mut().unwrap());
        status
    }

    fn others(a: Result<ResourceStatus, Reason<NoContact>>) -> Vec<PeerStatusResult> {
        Vec::from([("a".into(), a), ("w".into(), Ok(status("w", Role::Witness)))])
    }

    #[test]
    fn test_run_is_allowed_if_the_resource_is_off_on_all_nodes() {
        let found = Objections::collect("web", &status("b", Role::Init), &others(Ok(status("a", Role::Init))));
        assert_eq!(found, Objections::default());
        // This node's vote for itself is left over from an earlier lease.
        let here = with(status("b", Role::Init), |detail| detail.bound = Some(("b".into(), Duration::from_secs(3))));
        assert_eq!(Objections::collect("web", &here, &others(Ok(status("a", Role::Init)))), Objections::default());
    }

    #[test]
    fn running_resource_is_a_certain_objection_whichever_node_reports_it() {
        let runs = |node, role| with(status(node, role), |detail| detail.runs_on = Some("a".into()));
        let init = || status("b", Role::Init);
        for (here, a) in [
            (runs("b", Role::Secondary), Ok(runs("a", Role::Primary))),
            (init(), Ok(runs("a", Role::Primary))),
            (runs("b", Role::Init), Err("it is silent".into())),
        ] {
            assert_eq!(Objections::collect("web", &here, &others(a)).certain, ["web runs on a"]);
        }
        let found = Objections::collect("web", &status("b", Role::Secondary), &others(Ok(status("a", Role::Init))));
        assert!(found.certain[0].contains("has the role secondary here"), "{found:?}");
    }

    #[test]
    fn possibly_running_resource_is_an_objection_that_can_be_overridden() {
        let init = |node| status(node, Role::Init);
        let bound = |kept| {
            with(init("b"), |detail| {
                (detail.bound, detail.is_vote_pinned) = (Some(("a".into(), Duration::from_millis(2100))), kept);
            })
        };
        let paused = PauseDetails { by: "eve".into(), since_unix_s: 0, left: None };
        let paused = with(init("b"), |detail| detail.pause = Some(("a".into(), paused)));
        for (here, a, part) in [
            (bound(true), Ok(init("a")), "b keeps its vote for a, where web may run"),
            (bound(false), Ok(init("a")), "b has voted for a, where web may run; that vote ends in 3 s"),
            (paused, Ok(init("a")), "web is paused by eve on a"),
            (init("b"), Err("it is off".into()), "a cannot be queried, and web may run there: it is off"),
            (init("b"), Ok(status("a", Role::Secondary)), "web has the role secondary on a"),
        ] {
            let found = Objections::collect("web", &here, &others(a));
            assert!(found.certain.is_empty() && found.possible.len() == 1, "{part}: {found:?}");
            assert!(found.possible[0].contains(part), "{part}: {found:?}");
        }
    }
}
