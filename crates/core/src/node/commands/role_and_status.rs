//! Handles the operator commands for roles, status and switchovers.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;
use hastmon_replica::message::Message;

use crate::config::{Address, Resource};
use crate::event::RoleReason;
use crate::io::caller::Credentials;
use crate::io::session::RemoteReport;
use crate::node::{Client, ConnId, Daemon, DaemonStep, STOPPING};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{ErrorCode, Role};
use crate::wire::detail::LostPath;
use crate::wire::nv::List;
use crate::wire::reply::{
    Entry, RemoteStatus, Reply, ResourceStatus, RoleReply, StatusReply, SwitchoverReply, WorkerStatus,
};
use crate::wire::request::ALL_RESOURCES;

/// Maximum number of resources in one network request. The status of each takes more than 300 bytes, so more would not
/// fit into a message. The limit stops clients from keeping the daemon busy with replies that cannot be sent.
pub const MAX_REQUESTED_RESOURCES: usize = 200;

impl Daemon {
    pub(super) fn on_set_role(
        &mut self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        auth: &Credentials,
        (role, force): (Role, bool),
        names: &[String],
    ) {
        let asked_by = auth.client.to_string();
        let mut entries = Vec::new();
        let Some(selected) = self.select(step, conn, auth, names) else { return };
        for (name, found) in selected {
            let outcome = match found {
                None => Err(ErrorCode::NoEntry),
                Some(at) => self.set_role(step, at, auth, (role, force), &asked_by),
            };
            if outcome == Err(ErrorCode::Authentication) {
                let why = alloc::format!("set role {role} for {name}: not signed with a configured key");
                step.log_refusal(&auth.client, why);
            }
            entries.push(Entry { resource: name, outcome: outcome.map_err(ErrorCode::to_wire) });
        }
        step.reply(conn, Reply::Entries(entries).encode());
    }

    /// Sets the role of a resource and returns the previous one. A network client must prove that it has the key,
    /// because an address alone is too easy to spoof.
    pub(in crate::node) fn set_role(
        &mut self,
        step: &mut DaemonStep<'_>,
        at: usize,
        auth: &Credentials,
        (role, force): (Role, bool),
        who: &str,
    ) -> Result<Role, ErrorCode> {
        if self.common.stopping {
            return Err(ErrorCode::Invalid);
        }
        let supervisor = self.resources.get(at).ok_or(ErrorCode::NoEntry)?;
        if supervisor.is_leaving() {
            return Err(ErrorCode::NoEntry);
        }
        let settings = supervisor.settings();
        let is_allowed = match auth.client {
            Client::ControlSocket(_) => true,
            Client::Network { peer, .. } => {
                self.is_friend(peer.ip(), supervisor)
                    && settings.key.as_ref().is_some_and(|key| auth.verify(Some(key)).is_ok())
            }
        };
        if !is_allowed {
            return Err(ErrorCode::Authentication);
        }
        if supervisor.is_paused() {
            return Err(ErrorCode::Paused);
        }
        if settings.is_vote_only && matches!(role, Role::Primary | Role::Secondary) {
            return Err(ErrorCode::Invalid);
        }
        // Only the role primary can be forced. A witness runs nothing.
        let takes_back = force || role == Role::Witness;
        if self.dismissal(&settings.name).is_some() && !takes_back && role != Role::Init {
            return Err(ErrorCode::Dismissed);
        }
        let before = supervisor.role();
        let command = alloc::format!("role {role}{}", if force { " --force" } else { "" });
        step.log_command(Some(&settings.name), &command, &auth.client);
        let reason = RoleReason::Operator(who.to_string());
        if takes_back {
            self.with_resource(step, at, |supervisor, cx| cx.end_dismissal(supervisor.settings(), who));
        }
        if force && role == Role::Primary {
            self.with_resource(step, at, |supervisor, cx| supervisor.override_restrictions(cx, auth.unix_now_s));
            self.with_resource(step, at, |supervisor, cx| supervisor.force(cx, reason));
        } else {
            self.with_resource(step, at, |supervisor, cx| supervisor.assign_role(cx, role, reason));
        }
        Ok(before)
    }

    pub(super) fn on_status(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, auth: &Credentials, names: &[String]) {
        // Encode each entry immediately. Holding a thousand at once would take memory that this process would never
        // return.
        let (mut reply, mut count) = (List::new(), 0);
        let mut add = |entry: Entry<ResourceStatus>| {
            reply = entry.append_to(core::mem::take(&mut reply), count);
            count += 1;
        };
        let mut unproven = None;
        let Some(selected) = self.select(step, conn, auth, names) else { return };
        for (resource, found) in selected {
            let Some((at, supervisor)) = found.and_then(|at| Some((at, self.resources.get(at)?))) else {
                if auth.client.is_local() {
                    add(Entry { resource, outcome: Err(ErrorCode::NoEntry.to_wire()) });
                }
                continue;
            };
            if let Client::Network { peer, .. } = auth.client {
                if !self.is_friend(peer.ip(), supervisor) {
                    continue;
                }
                if let Err(why) = auth.verify(supervisor.settings().key.as_ref()) {
                    unproven = Some((resource, why));
                    continue;
                }
            }
            let mut status = self.status_of(step.now, supervisor);
            if !auth.client.is_local() {
                // A network client is a legacy node, so send only the fields that it expects.
                (status.lines, status.detail) = (Vec::new(), None);
            }
            add(Entry { resource, outcome: Ok(status) });
            if !auth.client.is_local() {
                self.with_resource(step, at, |supervisor, cx| supervisor.on_polled(cx));
            }
        }
        match unproven {
            Some((resource, why)) if count == 0 => {
                step.log_refusal(&auth.client, alloc::format!("status of {resource}: {why}"));
                step.reply(conn, StatusReply::Failed(ErrorCode::Authentication.to_wire()).encode());
            }
            None if count == 0 && !auth.client.is_local() => {
                step.log_refusal(
                    &auth.client,
                    alloc::format!("status of {}: no such resource, or not its friend", names.join(" ")),
                );
                step.close(conn);
            }
            Some(_) | None if auth.client.is_local() => {
                step.reply(conn, reply.with_str("version", crate::wire::VERSION))
            }
            Some(_) | None => step.reply(conn, reply),
        }
    }

    /// Returns the resources that a request names, with their indexes. If there are too many, sends an error reply and
    /// returns `None`.
    pub(super) fn select(
        &self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        auth: &Credentials,
        names: &[String],
    ) -> Option<Vec<(String, Option<usize>)>> {
        let selected: Vec<_> = if names.iter().any(|name| name == ALL_RESOURCES) {
            let all = self.resources.iter().enumerate();
            all.map(|(at, supervisor)| (supervisor.settings().name.clone(), Some(at))).collect()
        } else {
            // hastmonctl gets one entry for each name, including duplicates, as in hastmon 0.3. For network clients,
            // duplicates are removed.
            let mut seen = BTreeSet::new();
            let names = names.iter().filter(|name| auth.client.is_local() || seen.insert(*name));
            names.map(|name| (name.clone(), self.find(name).map(|(at, _)| at))).collect()
        };
        if auth.client.is_local() || selected.len() <= MAX_REQUESTED_RESOURCES {
            return Some(selected);
        }
        let why =
            alloc::format!("it asks for {} resources at once; {MAX_REQUESTED_RESOURCES} are allowed", selected.len());
        step.log_refusal(&auth.client, why);
        step.reply(conn, RoleReply::Failed(ErrorCode::Invalid.to_wire()).encode());
        None
    }

    pub(in crate::node) fn status_of(&self, now: Instant, supervisor: &Supervisor) -> ResourceStatus {
        let settings = supervisor.settings();
        let remotes = supervisor.role_machine().map_or_else(Vec::new, |machine| machine.remotes(now));
        let remote_status = |(at, address): (usize, &Address)| {
            let (state, role) = match remotes.get(at) {
                None => (None, None),
                Some(RemoteReport::Connected(true)) => (Some("connected".to_string()), None),
                Some(RemoteReport::Connected(false)) => (Some("disconnected".to_string()), None),
                Some(RemoteReport::Polled(role, state)) => {
                    (Some(state.to_string()), Some(role.map_or("unknown", Role::as_str).to_string()))
                }
            };
            RemoteStatus { addr: address.to_string(), state, role }
        };
        let mut detail = crate::report::status::detail(now, supervisor, self.queue_reason(supervisor));
        if supervisor.role() != Role::Init {
            crate::report::status::add_lost_paths(&mut detail, self.lost_paths(now, settings));
            crate::report::status::add_hardware_watchdog(&mut detail, self.hardware_watchdog.as_ref());
        }
        crate::report::replication::add_start_risks(now, supervisor, &mut detail);
        detail.command_waits_for =
            supervisor.why_switchover_waits(now).or_else(|| self.why_operation_waits(&settings.name, &detail));
        let mut lines = Vec::new();
        if let Some(dismissal) = self.dismissal(&settings.name) {
            lines.push(("dismissed".to_string(), dismissal.to_string()));
            detail
                .findings
                .insert(0, Finding::new(CauseName::HostRemoved, true, Message::public(dismissal.to_string())));
            // The cluster no longer reports to this host.
            detail.is_location_uncertain = true;
            if let Some(data) = &mut detail.replication {
                data.copies.clear();
                data.files.clear();
                data.force_warning = alloc::format!(
                    "{dismissal}. The current hosts MAY STILL BE SERVING: switch them off first. Their later writes will be LOST."
                );
            }
        }
        lines.extend(crate::report::status::lines(&supervisor.settings().name, supervisor.role(), &detail));
        ResourceStatus {
            exec: settings.exec.to_string(),
            attempts_max: settings.attempts,
            remotes: settings.remotes.iter().enumerate().map(remote_status).collect(),
            role: supervisor.role(),
            workerpid: supervisor.worker().and_then(|id| self.pids.get(&id)).copied().unwrap_or(0),
            complaints: supervisor.complaints(now),
            complaints_critical: settings.complaint_count,
            complaints_interval: settings.complaint_interval,
            heartbeat: settings.heartbeat_interval,
            worker: supervisor
                .role_machine()
                .map(|machine| WorkerStatus { state: machine.state(), attempts: machine.attempts() }),
            stuck_for: supervisor.stuck_for(now),
            lines,
            detail: Some(detail),
        }
    }

    pub(super) fn lost_paths(&self, now: Instant, settings: &Resource) -> Vec<LostPath> {
        self.path_health.lost_paths(now, settings, |by| self.common.links.has(by))
    }

    pub(super) fn on_switchover(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, name: &str, to: Option<String>) {
        let why_not = match self.find(name) {
            _ if self.common.stopping => Some(STOPPING.to_string()),
            None if name == ALL_RESOURCES => Some(
                "only one resource at a time can be switched over; to move all off a node: hastmonctl drain NODE"
                    .to_string(),
            ),
            None => {
                let hint = self.swapped_arguments_hint(name, to.as_deref()).unwrap_or_default();
                Some(alloc::format!("there is no resource {name} on this node{hint}"))
            }
            Some((_, supervisor)) => to.as_ref().filter(|to| !supervisor.settings().nodes.contains(to)).map(|to| {
                alloc::format!("{to} is not a node of the resource: {}", supervisor.settings().nodes.join(" "))
            }),
        };
        match why_not {
            Some(why) => step.reply(conn, SwitchoverReply::refused(why).encode()),
            None => self.with_named(step, name, |supervisor, cx| supervisor.switch_over(cx, conn, to)),
        }
    }

    /// Returns a hint if the operator has swapped the node and the resource.
    fn swapped_arguments_hint(&self, name: &str, to: Option<&str>) -> Option<String> {
        let (_, supervisor) = self.find(to?)?;
        let Resource { name: resource, nodes, .. } = supervisor.settings();
        let is_node = nodes.iter().any(|node| node == name);
        is_node.then(|| alloc::format!(", but a node of that name: hastmonctl switchover {resource} {name}"))
    }
}
