//! Whether the script of a resource may be tried on this node. That starts it here, so it may run nowhere else, and nobody may start it meanwhile.
//! Decides by what each node says of the resource; asks nobody, and starts nothing.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use crate::reason::{NoContact, Reason};
use crate::types::Role;
use crate::wire::detail::Detail;
use crate::wire::reply::ResourceStatus;

/// What speaks against it, in sentences without their ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Objections {
    /// It runs, or hastmon would interfere here: whatever an operator says.
    pub certain: Vec<String>,
    /// It may run, or be started: unless an operator knows better.
    pub possible: Vec<String>,
}

/// What another node says, or why it says nothing.
pub type Answer = (String, Result<ResourceStatus, Reason<NoContact>>);

impl Objections {
    /// `here`: what the daemon of this node says; `others`: each other node of the resource.
    pub fn to(name: &str, here: &ResourceStatus, others: &[Answer]) -> Self {
        let mut found = Self::default();
        let me = here.detail.as_ref().map_or("", |detail| &detail.node);
        found.look_at_role_here(name, here);
        here.detail.iter().for_each(|detail| found.look_at_detail(name, me, me, detail));
        for (node, answer) in others {
            match answer {
                Ok(status) => found.look_at_other(name, me, node, status),
                Err(why) => found.may(format!("{node} cannot be asked, and {name} may run there: {why}")),
            }
        }
        found
    }

    fn may(&mut self, why: String) {
        add(&mut self.possible, why);
    }

    fn look_at_role_here(&mut self, name: &str, here: &ResourceStatus) {
        // Where it runs is told, which says more.
        if here.detail.as_ref().is_some_and(|detail| detail.runs_on.is_some()) {
            return;
        }
        match here.role {
            Role::Init if here.workerpid == 0 => {}
            Role::Init => add(&mut self.certain, format!("{name} is still being stopped here")),
            role => add(
                &mut self.certain,
                format!(
                    "{name} has the role {role} here, and hastmon would interfere. Before: hastmonctl role init {name}, on all nodes"
                ),
            ),
        }
    }

    fn look_at_other(&mut self, name: &str, me: &str, node: &str, status: &ResourceStatus) {
        match status.role {
            Role::Primary | Role::Secondary => self.may(format!(
                "{name} has the role {} on {node}, which may start it at any moment. Before: hastmonctl role init {name}, on all nodes",
                status.role
            )),
            Role::Init if status.workerpid != 0 => self.may(format!("{name} is still being stopped on {node}")),
            Role::Init | Role::Watchdog => {}
        }
        status.detail.iter().for_each(|detail| self.look_at_detail(name, me, node, detail));
    }

    /// What a node knows of others, this one or another.
    fn look_at_detail(&mut self, name: &str, me: &str, node: &str, detail: &Detail) {
        if let Some(runs_on) = &detail.runs_on {
            add(&mut self.certain, format!("{name} runs on {runs_on}"));
        }
        if let Some((on, paused)) = &detail.pause {
            let by = &paused.by;
            self.may(format!("{name} is paused by {by} on {on}, and may have been left running without hastmon"));
        }
        match &detail.bound {
            // Its own vote binds it to nothing but what it runs itself, and that is what is tried.
            Some((holder, _)) if holder == me => {}
            Some((holder, _)) if detail.is_bound_kept => {
                self.may(format!("{node} keeps its vote for {holder}, where {name} may run"));
            }
            Some((holder, left)) => self.may(format!(
                "{node} has voted for {holder}, where {name} may run; that vote ends in {:.0} s",
                left.as_secs_f64().ceil()
            )),
            None => {}
        }
        if let Some(why) = &detail.no_votes {
            self.may(format!("{node} does not know for whom it has voted: {why}"));
        }
    }
}

/// Two nodes may know the same.
fn add(list: &mut Vec<String>, why: String) {
    if !list.contains(&why) {
        list.push(why.to_string());
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::pause::Paused;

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
            detail: Some(Detail { node: node.into(), ..Detail::default() }),
        }
    }

    fn with(mut status: ResourceStatus, change: impl FnOnce(&mut Detail)) -> ResourceStatus {
        change(status.detail.as_mut().unwrap());
        status
    }

    fn others(a: Result<ResourceStatus, Reason<NoContact>>) -> Vec<Answer> {
        Vec::from([("a".into(), a), ("w".into(), Ok(status("w", Role::Watchdog)))])
    }

    #[test]
    fn a_resource_that_is_off_on_all_nodes_may_be_tried() {
        let found = Objections::to("web", &status("b", Role::Init), &others(Ok(status("a", Role::Init))));
        assert_eq!(found, Objections::default());
        // The vote of this node for itself is from before.
        let here = with(status("b", Role::Init), |detail| detail.bound = Some(("b".into(), Duration::from_secs(3))));
        assert_eq!(Objections::to("web", &here, &others(Ok(status("a", Role::Init)))), Objections::default());
    }

    #[test]
    fn where_it_runs_no_word_of_an_operator_helps_whoever_knows_it() {
        let runs = |node, role| with(status(node, role), |detail| detail.runs_on = Some("a".into()));
        let init = || status("b", Role::Init);
        for (here, a) in [
            (runs("b", Role::Secondary), Ok(runs("a", Role::Primary))),
            (init(), Ok(runs("a", Role::Primary))),
            (runs("b", Role::Init), Err("it is silent".into())),
        ] {
            assert_eq!(Objections::to("web", &here, &others(a)).certain, ["web runs on a"]);
        }
        let found = Objections::to("web", &status("b", Role::Secondary), &others(Ok(status("a", Role::Init))));
        assert!(found.certain[0].contains("has the role secondary here"), "{found:?}");
    }

    #[test]
    fn where_it_may_run_unseen_an_operator_has_to_know_better() {
        let init = |node| status(node, Role::Init);
        let bound = |kept| {
            with(init("b"), |detail| {
                (detail.bound, detail.is_bound_kept) = (Some(("a".into(), Duration::from_millis(2100))), kept);
            })
        };
        let paused = Paused { by: "eve".into(), since_unix_s: 0, left: None };
        let paused = with(init("b"), |detail| detail.pause = Some(("a".into(), paused)));
        for (here, a, part) in [
            (bound(true), Ok(init("a")), "b keeps its vote for a, where web may run"),
            (bound(false), Ok(init("a")), "b has voted for a, where web may run; that vote ends in 3 s"),
            (paused, Ok(init("a")), "web is paused by eve on a"),
            (init("b"), Err("it is off".into()), "a cannot be asked, and web may run there: it is off"),
            (init("b"), Ok(status("a", Role::Secondary)), "web has the role secondary on a"),
        ] {
            let found = Objections::to("web", &here, &others(a));
            assert!(found.certain.is_empty() && found.possible.len() == 1, "{part}: {found:?}");
            assert!(found.possible[0].contains(part), "{part}: {found:?}");
        }
    }
}
