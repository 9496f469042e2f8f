//! Requests of operators on other nodes: who may send them, which of them need the secret, and the facts that this node
//! contributes to the view of the cluster.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use crate::config::Key;
use crate::event::RoleReason;
use crate::io::caller::{Client, Credentials, NEEDS_SECRET, RemoteOperator};
use crate::node::{ConnId, Daemon, DaemonStep};
use crate::replication::ReplicaCommand;
use crate::resource::Supervisor;
use crate::restriction::Scope;
use crate::time::{Duration, Instant};
use crate::wire::nv::List;
use crate::wire::operation::Operation;
use crate::wire::remote_status::Inquiry;
use crate::wire::reply::{Entry, ReloadReply, ResourceStatus};
use crate::wire::request::Request;

impl Daemon {
    /// Admits a connection that announces an operator's request, and returns the key that the peer must then prove. The
    /// named resource need not exist here, because the request may be meant to repair the configuration.
    pub fn admit_operator(&self, client: IpAddr, first: &List) -> Option<(RemoteOperator, Option<Key>)> {
        let Inquiry { node, resource, .. } = Inquiry::decode(first)?;
        let shared = self.resources.iter().map(Supervisor::settings).filter(|settings| settings.nodes.contains(&node));
        // A resource without a key must not open the way to those that have one.
        let settings = shared.min_by_key(|settings| (settings.key.is_none(), settings.name != resource))?;
        let is_known = self.known_by_address(&settings.name, client).is_some() || self.has_tag(first);
        let (resource, has_secret) = (settings.name.clone(), settings.key.is_some());
        (is_known && node != settings.own_name(&self.config.node))
            .then(|| (RemoteOperator { by: String::new(), node, resource, has_secret }, settings.key.clone()))
    }

    pub(in crate::node) fn on_remote_request(
        &mut self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        from: &RemoteOperator,
        message: &List,
        unix_now_s: u64,
    ) {
        let auth = Credentials { client: Client::ControlSocket(None), signature: None, unix_now_s };
        let why = match Request::decode(message) {
            Ok(Request::Status { resources }) => return self.on_status(step, conn, &auth, &resources),
            Ok(request @ Request::Explain { .. }) => return self.on_local_request(step, conn, &auth, request),
            Ok(Request::About) if from.has_secret => return self.on_local_request(step, conn, &auth, Request::About),
            Ok(Request::Switchover { resource, to }) if self.may_change(from, &resource) => {
                let command = format!("switchover {}", to.as_deref().unwrap_or_default());
                step.log_command(Some(&resource), command.trim_end(), from);
                return self.on_switchover(step, conn, &resource, to);
            }
            Ok(Request::Operate {
                resources,
                operation:
                    operation @ (Operation::Restart
                    | Operation::RestartPart(_)
                    | Operation::CheckOff(_)
                    | Operation::Restrict(Scope::Everywhere)),
                ..
            }) if resources.iter().all(|name| self.may_change(from, name)) => {
                return self.on_operation(step, conn, &auth, (&resources, operation), (&from.by, &from.node));
            }
            Ok(Request::Replica {
                resource,
                command: command @ (ReplicaCommand::Restart | ReplicaCommand::Init(_)),
            }) if self.may_change(from, &resource) => {
                return self.on_replica_command(step, conn, from, &resource, command);
            }
            // A restore needs this. The primary decides what a standby's data is in any case.
            Ok(Request::Replica { resource, command: ReplicaCommand::Rebuild })
                if self.may_change(from, &resource) && self.runs_on(step.now, &resource, &from.node) =>
            {
                return self.on_replica_command(step, conn, from, &resource, ReplicaCommand::Rebuild);
            }
            Ok(Request::Reload) if self.may_change(from, &from.resource) => {
                step.log_command(None, "reload", from);
                return self.on_reload_requested(step, Some(conn));
            }
            Ok(Request::Switchover { .. } | Request::Reload | Request::About) => NEEDS_SECRET.to_string(),
            Ok(_) | Err(_) => format!("{} does not accept this request from another node", self.own_name()),
        };
        step.log_refusal(from, why.clone());
        step.reply(conn, ReloadReply::Refused(why).encode());
    }

    /// Whether the operator's node belongs to the resource and has proved its key.
    fn may_change(&self, from: &RemoteOperator, resource: &str) -> bool {
        let key_of = |name: &str| {
            let settings = self.resource(name)?.settings();
            settings.key.as_ref().filter(|_| settings.nodes.contains(&from.node)).map(|key| &key.secret)
        };
        from.has_secret && key_of(resource).is_some_and(|key| key_of(&from.resource) == Some(key))
    }

    fn runs_on(&self, now: Instant, resource: &str, node: &str) -> bool {
        let detail = self.resource(resource).and_then(|supervisor| self.status_of(now, supervisor).detail);
        detail.is_some_and(|detail| detail.runs_on.as_deref() == Some(node))
    }

    /// The name under which the other nodes know this one.
    pub fn own_name(&self) -> &str {
        self.resources.first().map_or(&self.config.node, |first| first.inbound().me())
    }

    /// The status of all resources.
    pub fn statuses(&self, now: Instant) -> Vec<Entry<ResourceStatus>> {
        let entry =
            |of: &Supervisor| Entry { resource: of.settings().name.clone(), outcome: Ok(self.status_of(now, of)) };
        self.resources.iter().map(entry).collect()
    }

    /// When each other node was last heard.
    pub fn last_heard(&self) -> impl Iterator<Item = (&str, Instant)> {
        self.connections.last_heard.iter().map(|(node, at)| (node.as_str(), *at))
    }

    /// How long a resource has had its role here, and whether it had that role before this daemon started.
    pub fn role_age(&self, now: Instant, resource: &str) -> Option<(Duration, bool)> {
        let (since, reason) = self.resource(resource)?.role_since()?;
        Some((now.since(*since), matches!(reason, RoleReason::RunsOn | RoleReason::Paused)))
    }
}
