//! `hastmonctl detach`: gives a running resource back to its host, or takes it back.
//!
//! The other nodes are drained first, so that none can start the resource. A mark then makes this node's hooks leave
//! the parts alone, and the cluster records a stop, which no longer reaches them. The undo goes the same way backwards.

mod boot_units;
pub(crate) mod notice;

use std::path::PathBuf;

use hastmon_core::config::{Part, Program, ReplicatedKind, Resource};
use hastmon_core::hooks::failures::public_name;
use hastmon_core::replication::CopyState;
use hastmon_core::restriction::{DETACH_AUTHOR, Maintenance, Scope, UNDO_AUTHOR};
use hastmon_core::rollout::maintenance::{Facts, Place};
use hastmon_core::rollout::verdict::Verdict;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::RoleReply;
use hastmon_core::wire::request::Request;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::helper::parts::named;
use hastmon_host::os::sysexits;
use hastmon_parts::Part as _;
use hastmon_parts::detached::DetachMark;
use hastmon_parts::marker::Marker;
use hastmon_parts::postgresql::{Postgresql, Task};
use hastmon_parts::sequence::Named;

use crate::cli::{CtlArgs, PostgresqlArgs, PostgresqlTask};
use crate::client::ControlError::{self, Refused};
use crate::client::{confirm, control_in_use, done, operator, print, query, status};
use crate::replies::{describe_maintenance, no_resource};
use crate::{forward, operate, verdict};

/// A resource on this node.
struct Subject<'a> {
    args: &'a CtlArgs,
    control: PathBuf,
    node: String,
    settings: Resource,
    parts: Vec<Part>,
    mark: DetachMark,
}

pub(crate) fn detach(args: &CtlArgs, name: &str, yes: bool) -> Result<u8, ControlError> {
    let subject = Subject::open(args, name)?;
    let node = &subject.node;
    if !subject.mark.is_set() {
        let check = || {
            let detail = subject.detail()?;
            subject.check(&detail).map_err(|why| Refused(format!("{why}. Nothing was changed.")))?;
            Ok::<_, ControlError>(detail)
        };
        check()?;
        let restart = if subject.settings.exec.database().is_some() { " Its database may restart once." } else { "" };
        let warning = format!("{name} will keep running on {node}, WITHOUT failover and replication.{restart}\n");
        if !yes && !confirm(&warning, "you are sure", &format!("detach {name}"))? {
            return Ok(sysexits::USAGE);
        }
        // The question may have been open for hours, and another command may have set the mark meanwhile.
        if !subject.mark.is_set() {
            subject.set_mark(&check()?)?;
        }
    }
    subject.give_back().map_err(|error| {
        Refused(format!(
            "{error}. {name} is partly detached, so do not undrain another node. Repeat the command, or run: hastmonctl detach --undo {name}"
        ))
    })?;
    done(&format!(
        "{name} runs on {node} without hastmon. You can now remove it from the configuration, or remove hastmon.\n\
         To take it back: hastmonctl detach --undo {name}\n"
    ))
}

/// `name` may also be a data directory of PostgreSQL, or a resource that is no longer configured.
pub(crate) fn undo(args: &CtlArgs, name: &str, off: &[String]) -> Result<u8, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let is_configured = match source.read() {
        Ok((config, _)) => config.resource(name).is_some(),
        Err(LoadError::Missing { .. }) => false,
        Err(error) => return Err(error.into()),
    };
    if !is_configured || is_unknown_to_daemon(args, name)? {
        return forget(name, source.node());
    }
    let subject = Subject::open(args, name)?;
    let detail = subject.detail()?;
    match detail.restrictions.maintenance() {
        Some((Maintenance::Detach, of)) if of.node == subject.node => {}
        _ if subject.mark.is_set() => {}
        Some((Maintenance::Detach, of)) => {
            let node = &of.node;
            return Err(Refused(format!(
                "{name} is detached on {node}: run the command there. Only if {node} is off for good: hastmonctl takeover {name}"
            )));
        }
        _ => return done(&format!("{name} is not detached.\n")),
    }
    subject.take_back(&detail, off)?;
    done(&format!("hastmon runs {name} again.\n"))
}

/// Whether the resource is in the file, but has not been applied.
fn is_unknown_to_daemon(args: &CtlArgs, name: &str) -> Result<bool, ControlError> {
    let entries = status(&control_in_use(args)?, &[name.to_owned()]).map_err(Refused)?;
    Ok(entries.iter().all(|entry| entry.outcome.is_err()))
}

/// Removes the marks of a service that is in no cluster any more, so that `apply` or `setup` can take it over.
fn forget(name: &str, node: &str) -> Result<u8, ControlError> {
    let marks = [node, node.split('.').next().unwrap_or(node)].map(|node| DetachMark::new(name, node));
    let server = Postgresql::new(name, &[]);
    if let Some(mark) = marks.iter().find(|mark| mark.is_set()) {
        boot_units::remove(name).and_then(|()| mark.clear()).map_err(Refused)?;
    } else if name.starts_with('/') && server.is_detached() {
        server.take_back(&Task::Detach).map_err(Refused)?;
    } else {
        return Err(Refused(format!("nothing named {name} is detached on this host")));
    }
    done(&format!("{name} may no longer start at boot. Now add it to a cluster, with hastmonctl apply or setup.\n"))
}

impl<'a> Subject<'a> {
    fn open(args: &'a CtlArgs, name: &str) -> Result<Self, ControlError> {
        let config = ConfigSource::new(&args.common)?.read()?.0;
        let unknown = || Refused(no_resource(name, config.resources.iter().map(|known| known.name.as_str())));
        let (settings, node) = (config.resource(name).ok_or_else(unknown)?.clone(), config.own_name().to_owned());
        let parts = match &settings.exec {
            Program::Script(path) => vec![Part::Exec(path.clone())],
            Program::Parts(parts) => parts.clone(),
        };
        Ok(Self { args, control: control_in_use(args)?, mark: DetachMark::new(name, &node), node, settings, parts })
    }

    fn names(&self) -> &[String] {
        std::slice::from_ref(&self.settings.name)
    }

    fn detail(&self) -> Result<StatusDetail, ControlError> {
        let unknown = || Refused(format!("hastmon does not report on {}: see hastmonctl status", self.settings.name));
        forward::detail_of(&self.control, &self.settings.name).ok_or_else(unknown)
    }

    fn operate(&self, operation: Operation) -> Result<(), ControlError> {
        self.operate_as(operator(), operation)
    }

    fn operate_as(&self, by: String, operation: Operation) -> Result<(), ControlError> {
        let reply = operate::request_as(by, &self.control, None, self.names(), operation)?;
        reply.entries.into_iter().try_for_each(|entry| entry.map(drop).map_err(Refused))
    }

    fn has_postgresql(&self) -> bool {
        self.parts.iter().any(Part::is_postgresql)
    }

    /// The parts except for PostgreSQL, which has a task of its own.
    fn runnable(&self) -> Result<Vec<(&Part, Named)>, ControlError> {
        let named = named(&self.parts, &self.node, self.names()).map_err(Refused)?;
        Ok(self.parts.iter().zip(named).filter(|(part, _)| !part.is_postgresql()).collect())
    }

    fn run_postgresql(&self, task: PostgresqlTask, off: Vec<String>) -> Result<(), ControlError> {
        crate::postgresql::postgresql(self.args, &PostgresqlArgs::confirmed(task, &self.settings.name, off)).map(drop)
    }

    fn check(&self, detail: &StatusDetail) -> Result<(), String> {
        let name = &self.settings.name;
        if let Some(other) = describe_maintenance(detail, name) {
            return Err(other);
        }
        let mut reports = status(&self.control, self.names())?.into_iter().filter_map(|entry| entry.outcome.ok());
        if !reports.all(|report| self.settings.exec.is_shown_as(&report.exec)) {
            return Err(format!("the file has other parts than {name} has now; first run: hastmonctl apply"));
        }
        match &detail.runs_on {
            None => Err(format!("{name} does not run; see: hastmonctl explain {name}")),
            Some(node) if *node != self.node => Err(format!("{name} runs on {node}: run the command there")),
            Some(_) => self.operate(Operation::CheckDetach).map_err(|error| error.to_string()),
        }
    }

    /// Keeps the resource off the other nodes, and this node's hooks off the parts.
    fn set_mark(&self, detail: &StatusDetail) -> Result<(), ControlError> {
        let name = &self.settings.name;
        let others = detail.nodes.iter().filter(|of| of.node != self.node && of.role != Some(Role::Witness));
        let others: Vec<String> = others.map(|of| of.node.clone()).collect();
        let mut drained = others.clone();
        drained.retain(|node| detail.restrictions.drain_of(node).is_none());
        let attempt = || {
            // An existing drain is repeated, because a quorum may not have recorded it.
            for node in &others {
                self.operate_as(DETACH_AUTHOR.into(), Operation::Restrict(Scope::Node(node.clone())))?;
            }
            // Another node may have taken over before the drains reached it. From now on, none can.
            self.operate(Operation::CheckDetach)?;
            // With the mark, `status` reports this marker instead of the parts.
            Marker::new(name, &self.node).start().map_err(Refused)?;
            self.mark.set(&drained).map_err(Refused)?;
            // `undrain` was allowed on this node until the mark was set.
            let restrictions = self.detail()?.restrictions;
            match others.iter().find(|node| restrictions.drain_of(node).is_none()) {
                Some(node) => Err(Refused(format!("{node} was undrained meanwhile"))),
                None => Ok(()),
            }
        };
        let Err(error) = attempt() else { return Ok(()) };
        self.mark.clear().map_err(|why| Refused(format!("{error}; {why}")))?;
        Err(Refused(match self.undrain(&drained) {
            Ok(()) => format!("{error}. {name} was not detached."),
            Err(why) => format!(
                "{error}. {name} was not detached, but its drains may remain ({why}). They can STOP {name} on another node. \
                 Once the nodes are in contact, run here for {}: hastmonctl undrain NODE",
                others.join(" and ")
            ),
        }))
    }

    /// Lifts the drains of `nodes`. The other drains are older than the detach, and become ordinary ones again.
    fn undrain(&self, nodes: &[String]) -> Result<(), ControlError> {
        let mut nodes = nodes.iter().filter(|node| self.settings.nodes.contains(node));
        nodes.try_for_each(|node| self.operate(Operation::Lift(Scope::Node(node.clone()))))?;
        for (node, drain) in self.detail()?.restrictions.drains() {
            if drain.is_for_detach() && drain.node == self.node {
                self.operate_as(UNDO_AUTHOR.into(), Operation::Restrict(Scope::Node(node.into())))?;
            }
        }
        Ok(())
    }

    fn give_back(&self) -> Result<(), ControlError> {
        match (self.detail()?.restrictions.maintenance(), self.has_postgresql()) {
            (None, true) => self.run_postgresql(PostgresqlTask::Detach, Vec::new())?,
            (Some(_), true) => self.run_postgresql(PostgresqlTask::Continue, Vec::new())?,
            (None, false) => self.operate(Operation::BeginMaintenance(Maintenance::Detach))?,
            (Some(_), false) => {}
        }
        // `continue` undoes a task that was interrupted early.
        if self.detail()?.restrictions.maintenance().is_none() {
            return Err(Refused("the cluster has not recorded the detach".into()));
        }
        let parts = self.runnable()?;
        let covered = boot_units::install(&self.settings.name, &parts).map_err(Refused)?;
        for (part, named) in parts {
            if let Some((_, unit)) = covered.iter().find(|(covered, _)| *covered == part) {
                print(&format!("{}: {unit} starts it at boot\n", public_name(part)))?;
                // Only a copy depends on hastmon while it runs.
                if !part.is_replicated() {
                    continue;
                }
            }
            for note in named.part.give_back().map_err(|why| Refused(format!("{part}: {why}")))? {
                print(&format!("{}: {note}\n", public_name(part)))?;
            }
        }
        Ok(())
    }

    /// A takeover has stated that the hosts in `off` are off.
    fn take_back(&self, detail: &StatusDetail, off: &[String]) -> Result<(), ControlError> {
        let (name, drained) = (&self.settings.name, self.mark.drained());
        if detail.lacks_quorum() && off.is_empty() {
            return Err(Refused(format!(
                "this node reaches no quorum: bring back the other nodes first. Nothing was changed. If they are off: \
                 hastmonctl takeover {name}"
            )));
        }
        let has_redis =
            self.parts.iter().any(|part| matches!(part, Part::Replicated { kind: ReplicatedKind::Redis, .. }));
        // The record shows that no other node has run the resource, and the mark that this host was not reinstalled.
        let has_newest_redis = has_redis && Facts::new(detail, &[]).is_reserved;
        let may_force = has_newest_redis && self.mark.is_set();
        self.runnable()?.iter().try_for_each(|(_, named)| named.tell(named.part.adopt())).map_err(Refused)?;
        boot_units::remove(name).map_err(Refused)?;
        // A copy becomes writable only in a real start, so such a resource is restarted.
        let needs_start = self.parts.iter().any(|part| part.is_replicated() && !part.is_postgresql());
        if needs_start { self.mark.clear() } else { self.mark.begin_return() }.map_err(Refused)?;
        if self.has_postgresql() {
            self.run_postgresql(PostgresqlTask::Undo, off.to_vec())?;
        } else {
            if !off.is_empty() {
                query(&self.control, &self.force_request(), RoleReply::decode)?;
            }
            self.operate(Operation::EndMaintenance)?;
        }
        self.await_primary(may_force).map_err(|why| {
            let remedy = format!("If no other node runs it, to keep this data: hastmonctl takeover {name}. ");
            let remedy = if has_newest_redis { remedy.as_str() } else { "" };
            let last_step =
                if self.mark.is_set() { "repeat this command" } else { "run here: hastmonctl undrain NODE" };
            Refused(format!(
                "{name}: {why}. Next: hastmonctl explain {name}. {remedy}\
                 The other nodes stay drained, because their data may be old. Only when it runs here, {last_step}. \
                 To give up this host's data, switch it off, and force another node."
            ))
        })?;
        self.mark.clear().map_err(Refused)?;
        self.undrain(&drained)
    }

    fn force_request(&self) -> Request {
        Request::SetRole { role: Role::Primary, resources: self.names().to_vec(), force: true }
    }

    fn await_primary(&self, may_force: bool) -> Result<(), String> {
        let (limit, mut has_forced) = (self.settings.start_timeout + self.settings.lease, false);
        let force = self.force_request();
        verdict::wait(&self.settings.name, limit, || {
            let detail = self.detail().unwrap_or_default();
            if may_force && !has_forced && needs_force(&detail) {
                has_forced = query(&self.control, &force, RoleReply::decode).is_ok();
            }
            match Facts::new(&detail, &[]).place {
                Place::Nowhere => Verdict::Pending(limit, "it has no primary yet".into()),
                Place::HereUnrecorded if has_forced => {
                    Verdict::Pending(limit, "the other nodes have not recorded its data yet".into())
                }
                _ if !self.has_postgresql() && has_stale_member(&detail) => {
                    Verdict::Pending(limit, "a copy from before the detach still counts as in sync".into())
                }
                _ => Verdict::Passed,
            }
        })
    }
}

/// Whether another copy could be promoted although it receives nothing. Its node must stay drained.
fn has_stale_member(detail: &StatusDetail) -> bool {
    let mut copies = detail.replication.iter().flat_map(|data| &data.copies);
    copies.any(|copy| copy.node != detail.node && copy.is_in_sync && copy.state != Some(CopyState::Streaming))
}

/// A restarted Redis is a new copy, so the in-sync set admits only the replicas with the data from before the detach.
/// Forcing this copy is safe while all of them are heard and drained.
fn needs_force(detail: &StatusDetail) -> bool {
    let Some(data) = &detail.replication else { return false };
    let is_stuck = data.copies.iter().all(|copy| {
        let is_drained = detail.restrictions.drain_of(&copy.node).is_some();
        if copy.node == detail.node {
            !is_drained && !copy.is_in_sync && copy.state == Some(CopyState::Standby)
        } else {
            is_drained && copy.state.is_some_and(|state| state != CopyState::Writable)
        }
    });
    is_stuck && detail.runs_on.is_none() && detail.restrictions.stop().is_none()
}

#[cfg(test)]
mod tests {
    use hastmon_core::replication::{CopyDetail, ReplicationDetail};

    use super::*;

    #[test]
    fn member_that_does_not_stream_is_stale() {
        for (state, is_in_sync, expected) in [
            (Some(CopyState::Standby), true, true),
            (None, true, true),
            (Some(CopyState::Standby), false, false),
            (Some(CopyState::Streaming), true, false),
        ] {
            let copies = vec![CopyDetail { node: "b".into(), state, is_in_sync, ..CopyDetail::default() }];
            let replication = Some(ReplicationDetail { copies, ..ReplicationDetail::default() });
            let detail = StatusDetail { node: "a".into(), replication, ..StatusDetail::default() };
            assert_eq!(has_stale_member(&detail), expected, "{detail:?}");
        }
    }

    #[test]
    fn restarted_copy_is_forced_only_while_the_other_is_heard_and_drained() {
        let standby = Some(CopyState::Standby);
        for (own, is_in_sync, other, is_lifted, expected) in [
            (standby, false, standby, false, true),
            (standby, true, standby, false, false),
            (standby, false, standby, true, false),
            (standby, false, None, false, false),
            (standby, false, Some(CopyState::Writable), false, false),
            (Some(CopyState::Preparing), false, standby, false, false),
        ] {
            let copies = vec![
                CopyDetail { node: "a".into(), state: own, is_in_sync, ..CopyDetail::default() },
                CopyDetail { node: "b".into(), state: other, is_in_sync: true, ..CopyDetail::default() },
            ];
            let replication = Some(ReplicationDetail { copies, ..ReplicationDetail::default() });
            let mut detail = StatusDetail { node: "a".into(), replication, ..StatusDetail::default() };
            let scope = Scope::Node("b".into());
            let drain = detail.restrictions.next(&scope, is_lifted, "root", "a", 0);
            detail.restrictions.insert(scope, drain);
            assert_eq!(needs_force(&detail), expected, "{detail:?}");
        }
    }
}
