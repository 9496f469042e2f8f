//! The decisions of `hastmonctl takeover`: whether this node is the place for it, what the operator must be asked, and
//! when it has succeeded.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_core::replication::{CopyDetail, CopyState};
use hastmon_core::restriction::Maintenance;
use hastmon_core::time::Duration;
use hastmon_core::types::{Role, State};
use hastmon_core::wire::detail::StatusDetail;

use super::verdict::Verdict;
use crate::rollout::terms::WORK_TIME;

/// How long a start may fail or wait without progress. That allows for a few attempts, and for an examination of the copy.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// How long a takeover listens for the missing nodes. A connection and a first heartbeat take less.
pub const CONTACT_TIME: Duration = Duration::from_secs(3);
/// How long it waits for the state of a reachable copy. A copy that takes longer is shown as it is.
const EXAMINATION_TIME: Duration = Duration::from_secs(15);

/// The effect of a takeover on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The resource runs here, and the order would change nothing.
    Nothing,
    /// The resource runs here, and will no longer depend on the other one of two hosts.
    GoesOnAlone,
    /// The resource is started here.
    Starts,
}

/// The facts to which the operator agrees. If they change while the question is open, the answer does not count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The effect of the order.
    pub effect: Effect,
    /// The nodes that are not heard, and must be off.
    pub missing: Vec<String>,
    /// The nodes in reach whose copies may have writes that this one lacks.
    pub outvoted: Vec<String>,
    /// A pause must end first.
    pub is_paused: bool,
    /// A task of this node has not ended. Its own command must end it, because it alone knows the state of the data.
    pub own_task: Option<Maintenance>,
}

fn role_on(detail: &StatusDetail, node: &str) -> Option<Role> {
    detail.nodes.iter().find(|of| of.node == node)?.role
}

/// Whether this node's copy waits for an operator's decision, so that a takeover stops a running primary.
fn is_disputed(detail: &StatusDetail) -> bool {
    detail.replication.as_ref().is_some_and(|data| data.is_disputed)
}

/// A reachable copy whose state is not known yet.
pub fn unexamined_copy(detail: &StatusDetail) -> Option<&CopyDetail> {
    let missing = detail.missing_nodes();
    let mut copies = detail.replication.iter().flat_map(|data| &data.copies);
    copies.find(|copy| !missing.contains(&copy.node) && matches!(copy.state, None | Some(CopyState::Preparing)))
}

/// Whether this status is fit for a [`plan`], `waited` after the command began. A daemon that has just started has
/// neither heard the other nodes nor examined its copy, and must not take a host with better data for a missing one.
pub fn readiness(detail: &StatusDetail, waited: Duration) -> Verdict {
    if detail.runs_on.as_ref() == Some(&detail.node) {
        return Verdict::Passed;
    }
    let missing = detail.missing_nodes();
    match unexamined_copy(detail) {
        Some(copy) if waited < EXAMINATION_TIME => {
            Verdict::Pending(WORK_TIME, format!("the copy on {} is being examined", copy.node))
        }
        _ if !missing.is_empty() && waited < CONTACT_TIME => {
            Verdict::Pending(WORK_TIME, format!("trying to reach {}", missing.join(" and ")))
        }
        _ => Verdict::Passed,
    }
}

/// Plans the takeover of the resource `name` on the node whose status this is.
///
/// # Errors
/// Why it must not happen here, with the command to run instead.
pub fn plan(name: &str, detail: &StatusDetail) -> Result<Plan, String> {
    let me = &detail.node;
    let mut plan = Plan {
        effect: Effect::Starts,
        missing: detail.missing_nodes(),
        outvoted: detail.replication.as_ref().map(|data| data.outvoted.clone()).unwrap_or_default(),
        is_paused: detail.pause.is_some(),
        own_task: detail.restrictions.maintenance().filter(|(_, of)| of.node == *me).map(|(task, _)| task),
    };
    if detail.runs_on.as_ref() == Some(me) && plan.own_task.is_none() {
        let is_last_of_two = detail.voters == 2 && !plan.missing.is_empty();
        plan.effect = if is_last_of_two { Effect::GoesOnAlone } else { Effect::Nothing };
        return Ok(plan);
    }
    check_other_nodes(name, detail)?;
    // A regular start also brings the files that were edited on the last primary during the stop.
    if plan.missing.is_empty() && plan.own_task.is_none() && detail.restrictions.stop().is_some() {
        return Err(format!(
            "it is stopped, and all nodes are reachable. To start it without a loss: hastmonctl start {name}"
        ));
    }
    if plan.own_task.is_none() {
        check_copy(name, detail)?;
    }
    Ok(plan)
}

/// A node in reach can be asked to hand the resource over, so no order may start a second instance beside it.
fn check_other_nodes(name: &str, detail: &StatusDetail) -> Result<(), String> {
    let me = &detail.node;
    if role_on(detail, me) == Some(Role::Witness) {
        return Err(format!("{me} is a witness. To find the node for a takeover: hastmonctl explain {name}"));
    }
    if let Some((task, of)) = detail.restrictions.maintenance()
        && of.node != *me
        && role_on(detail, &of.node).is_some()
    {
        let node = &of.node;
        return Err(format!(
            "the {task} on {node} has not ended, and {node} is reachable. Run on {node}: hastmonctl takeover {name}"
        ));
    }
    for other in detail.nodes.iter().filter(|of| of.node != *me && of.role != Some(Role::Witness)) {
        let node = &other.node;
        match (other.role, other.state) {
            (Some(_), Some(State::Failed)) => {
                return Err(format!(
                    "stop has failed on {node}, so it MAY STILL RUN there. Stop it there by hand, or switch {node} off"
                ));
            }
            (Some(Role::Primary), Some(State::Run)) if !is_disputed(detail) => {
                return Err(format!("it runs on {node}. To move it without a loss: hastmonctl switchover {name} {me}"));
            }
            (Some(Role::Primary), Some(state @ (State::Starting | State::Stopping))) => {
                return Err(format!("it is {state} on {node}, which is reachable. Next: hastmonctl explain {name}"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Why this node has no data that it could serve.
pub fn why_no_data(detail: &StatusDetail) -> Option<String> {
    let (me, data) = (&detail.node, detail.replication.as_ref()?);
    let own = || data.copies.iter().chain(&data.files).filter(|copy| copy.node == *me);
    // A disputed Redis reports the same state as a damaged copy.
    let is_damaged = |copy: &&CopyDetail| copy.state == Some(CopyState::Failed) && copy.needs_operator;
    match own().find(|copy| is_damaged(copy) && (copy.has_files || !data.is_disputed)) {
        Some(copy) => {
            Some(format!("{me} cannot serve its data: {}", copy.summary().as_deref().unwrap_or("it is damaged")))
        }
        None if detail.lacks_data || own().any(|copy| copy.state == Some(CopyState::Empty)) => {
            Some(format!("{me} has no copy of the data"))
        }
        None => None,
    }
}

fn check_copy(name: &str, detail: &StatusDetail) -> Result<(), String> {
    let me = &detail.node;
    match (why_no_data(detail), detail.replication.as_ref().and_then(|data| data.better_copy.as_ref())) {
        (Some(why), _) => Err(format!("{why}. To find a node that has the data: hastmonctl explain {name}")),
        (_, Some(node)) => Err(format!("{node} has better data than {me}. Run on {node}: hastmonctl takeover {name}")),
        _ => Ok(()),
    }
}

impl Plan {
    /// The lines for the operator: the copies, the orders that end, and the loss.
    pub fn describe(&self, detail: &StatusDetail) -> Vec<String> {
        let (me, missing) = (&detail.node, self.missing.join(" and "));
        match self.effect {
            Effect::Nothing => return [format!("It runs on {me} already.")].into(),
            Effect::GoesOnAlone => {
                let pause = if self.is_paused { " This ends the pause." } else { "" };
                return [format!(
                    "It runs on {me}, and is not interrupted. It will no longer wait for {missing}.{pause}"
                )]
                .into();
            }
            Effect::Starts => {}
        }
        let mut lines = Vec::new();
        if let Some(data) = &detail.replication {
            lines.extend(data.copies.iter().map(|copy| format!("The copy on {}.", copy.describe(data.is_synchronous))));
            lines.extend(data.files.iter().map(|copy| format!("The files on {}.", copy.describe(false))));
            lines.push(data.force_warning.clone());
        }
        for node in &self.outvoted {
            lines.push(format!(
                "{node} is reachable, and its copy may have writes that {me} lacks. They are not served."
            ));
        }
        if let Some((node, pause)) = &detail.pause {
            lines.push(format!("This ends the pause by {} on {node}.", pause.by));
        }
        match (detail.restrictions.maintenance(), detail.restrictions.stop()) {
            (Some((Maintenance::Detach, of)), _) if of.node != *me => lines.push(format!(
                "This ends the detach on {0}. Keep {0} off for good: it starts the service at boot, without hastmon.",
                of.node
            )),
            (Some((task, of)), _) => lines.push(format!("This ends the {task} {of}.")),
            (None, Some(stop)) => lines.push(format!("This ends the stop {stop}.")),
            (None, None) => {}
        }
        if let Some(drain) = detail.restrictions.drain_of(me).filter(|drain| drain.maintenance.is_none()) {
            lines.push(format!("This ends the drain of {me} {drain}."));
        }
        if lines.is_empty() {
            lines.push(format!("It is started on {me}. It has no replicated data, so hastmon discards nothing."));
        }
        lines
    }
}

/// The verdict on a takeover that this node has accepted.
pub fn verdict(detail: &StatusDetail) -> Verdict {
    let me = &detail.node;
    if detail.runs_on.as_ref() == Some(me) {
        // One of two hosts turns its forced lease into a regular one, which also outlasts a reboot.
        return if detail.is_forced && detail.continues_alone && !detail.may_be_on_both {
            Verdict::Pending(WORK_TIME, "it runs, and the takeover is being recorded".into())
        } else {
            Verdict::Passed
        };
    }
    if role_on(detail, me) == Some(Role::Init) {
        return Verdict::Failed(format!("{me} has taken the role init"));
    }
    let state = detail.nodes.iter().find(|of| of.node == *me).and_then(|own| own.state);
    let own_copy = detail.replication.iter().flat_map(|data| &data.copies).find(|copy| copy.node == *me);
    match (detail.script_failures.first(), &detail.runs_on) {
        (_, Some(node)) if is_disputed(detail) => Verdict::Pending(WORK_TIME, format!("{node} must stop it first")),
        (_, Some(node)) => Verdict::Failed(format!("{node} is reachable again, and runs it")),
        (Some(failure), None) if state != Some(State::Starting) => Verdict::Pending(RETRY_TIME, failure.to_string()),
        _ => {
            let why = detail.waiting_for.as_ref().map_or_else(|| "it is starting".into(), |why| why.to_string());
            let is_working =
                state == Some(State::Starting) || own_copy.is_some_and(|copy| copy.state == Some(CopyState::Preparing));
            Verdict::Pending(if is_working { WORK_TIME } else { RETRY_TIME }, why)
        }
    }
}
