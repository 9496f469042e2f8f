//! Dispatches requests that get a single reply. Only local operators may send them, except in legacy mode.

pub(super) mod operation;
pub(super) mod pause;
mod remote;
mod remote_status;
mod replica;
pub(super) mod role_and_status;

use alloc::string::ToString;

use super::{Daemon, DaemonStep, PeerProtocol};
use crate::io::caller::{Client, Credentials};
use crate::io::ids::ConnId;
use crate::pause::{PauseDetails, sanitize_operator};
use crate::types::ErrorCode;
use crate::wire::nv::List;
use crate::wire::reply::{AboutReply, ExplainReply, RoleReply};
use crate::wire::request::Request;
use crate::wire::v0_signature::Signature;

impl Daemon {
    pub(super) fn on_message(
        &mut self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        client: Client,
        message: &List,
        unix_now_s: u64,
        random: [u8; 16],
    ) {
        let signature = Signature::decode(message);
        let auth = Credentials { client, signature, unix_now_s };
        let request = match Request::decode(message) {
            Ok(request) => request,
            Err(error) => {
                step.log_refusal(&client, error.to_string());
                return match error.reply_code() {
                    Some(code) => step.reply(conn, RoleReply::Failed(code.to_wire()).encode()),
                    None => step.close(conn),
                };
            }
        };
        if self.protocol == PeerProtocol::Lease && !client.is_local() {
            return step.refuse_legacy(conn, &client, &request);
        }
        match request {
            Request::SetRole { role, resources, force } => {
                self.on_set_role(step, conn, &auth, (role, force), &resources);
            }
            Request::Status { resources } => self.on_status(step, conn, &auth, &resources),
            Request::Complaint { resource } => self.on_complaint(step, conn, &auth, &resource),
            Request::Handshake { resource, priority } => {
                self.on_handshake_step(step, (conn, random), &auth, &resource, |supervisor, cx, call| {
                    supervisor.on_handshake(cx, call, priority)
                });
            }
            Request::HandshakeToken { resource, token, resuid } => {
                self.on_handshake_step(step, (conn, token), &auth, &resource, |supervisor, cx, call| {
                    supervisor.on_token(cx, &call, resuid)
                });
            }
            request @ (Request::Reload
            | Request::About
            | Request::Leave
            | Request::Switchover { .. }
            | Request::Explain { .. }
            | Request::Replica { .. }
            | Request::Operate { .. }
            | Request::Pause { .. }
            | Request::Resume { .. }) => self.on_local_request(step, conn, &auth, request),
        }
    }

    /// Handles the requests that only a local operator may send.
    fn on_local_request(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, auth: &Credentials, request: Request) {
        let client = auth.client;
        match request {
            Request::Reload if client.is_local() => {
                step.log_command(None, "reload", &client);
                self.on_reload_requested(step, Some(conn));
            }
            Request::Switchover { resource, to } if client.is_local() => {
                if self.find(&resource).is_some() {
                    let command = alloc::format!("switchover {}", to.as_deref().unwrap_or_default());
                    step.log_command(Some(&resource), command.trim_end(), &client);
                }
                self.on_switchover(step, conn, &resource, to);
            }
            Request::Explain { resource, is_brief } if matches!(client, Client::ControlSocket(_)) => {
                let explained = match (self.resource(&resource), self.dismissal(&resource)) {
                    (Some(supervisor), Some(dismissal)) if !supervisor.may_still_run() => {
                        Ok(crate::report::explain::explain_dismissal(supervisor, dismissal).into_sentences())
                    }
                    (Some(supervisor), _) => {
                        let now = (step.now, auth.unix_now_s);
                        let found =
                            crate::report::explain::explain(now, supervisor, self.queue_reason(supervisor), is_brief);
                        let lost = self.lost_paths(step.now, supervisor.settings());
                        let found = found.with_lost_paths(auth.unix_now_s, &resource, &lost);
                        Ok(found.with_hardware_watchdog(self.hardware_watchdog.as_ref()).into_sentences())
                    }
                    (None, _) => Err(alloc::format!("there is no resource {resource} on this node")),
                };
                step.reply(conn, ExplainReply(explained).encode());
            }
            Request::Replica { resource, command } if client.is_local() => {
                self.on_replica_command(step, conn, &client, &resource, command)
            }
            Request::About if client.is_local() => {
                let can_leave = self.protocol == PeerProtocol::Lease;
                let identity = (self.config.node.clone(), self.digest);
                step.reply(conn, AboutReply { statedir: self.config.statedir.clone(), can_leave, identity }.encode());
            }
            // The workers wait for the next daemon, just as they do when this one is killed.
            Request::Leave if client.is_local() && self.protocol == PeerProtocol::Lease && !self.common.stopping => {
                step.log_command(None, "leave", &client);
                self.leave_requested_at.get_or_insert(step.now);
                self.for_each_resource(step, |supervisor, cx| supervisor.extend_for_restart(cx));
            }
            Request::Pause { resources, by, span } if client.is_local() => {
                let paused = PauseDetails { by: sanitize_operator(&by), since_unix_s: auth.unix_now_s, left: span };
                self.on_pause(step, conn, auth, &resources, Some(&paused));
            }
            Request::Operate { resources, operation, by } if client.is_local() => {
                let node = self.own_name().to_string();
                self.on_operation(step, conn, auth, (&resources, operation), (&by, &node));
            }
            Request::Resume { resources } if client.is_local() => {
                self.on_pause(step, conn, auth, &resources, None);
            }
            request => {
                let what: &str = request.into();
                step.log_refusal(&client, alloc::format!("{what}: only hastmonctl on this node may ask for it"));
                step.reply(conn, RoleReply::Failed(ErrorCode::NotImplemented.to_wire()).encode());
            }
        }
    }
}
