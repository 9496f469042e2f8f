//! Dispatches requests that get a single reply. Only local operators may send them, except in legacy mode.

use alloc::string::ToString;

use super::caller::{Caller, Proof};
use super::ids::ConnId;
use super::{Daemon, Pass, PeerProtocol};
use crate::pause::{Paused, operator};
use crate::types::ErrorCode;
use crate::wire::nv::List;
use crate::wire::reply::{AboutReply, ExplainReply, RoleReply};
use crate::wire::request::Request;
use crate::wire::signature::Signature;

impl Daemon {
    pub(super) fn on_message(
        &mut self,
        pass: &mut Pass<'_>,
        conn: ConnId,
        caller: Caller,
        message: &List,
        unix_now_s: u64,
        random: [u8; 16],
    ) {
        let signature = Signature::decode(message);
        let proof = Proof { caller, signature, unix_now_s };
        let request = match Request::decode(message) {
            Ok(request) => request,
            Err(error) => {
                pass.refused(&caller, error.to_string());
                return match error.answer() {
                    Some(code) => pass.reply(conn, RoleReply::Failed(code.to_wire()).encode()),
                    None => pass.close(conn),
                };
            }
        };
        if self.peers == PeerProtocol::Lease && !caller.is_local() {
            return pass.refuse_legacy(conn, &caller, &request);
        }
        match request {
            Request::SetRole { role, resources, force } => {
                self.on_set_role(pass, conn, &proof, (role, force), &resources);
            }
            Request::Status { resources } => self.on_status(pass, conn, &proof, &resources),
            Request::Complaint { resource } => self.on_complaint(pass, conn, &proof, &resource),
            Request::Handshake { resource, priority } => {
                self.shake_hands(pass, (conn, random), &proof, &resource, |supervisor, cx, call| {
                    supervisor.on_handshake(cx, call, priority)
                });
            }
            Request::HandshakeToken { resource, token, resuid } => {
                self.shake_hands(pass, (conn, token), &proof, &resource, |supervisor, cx, call| {
                    supervisor.on_token(cx, &call, resuid)
                });
            }
            request @ (Request::Reload
            | Request::About
            | Request::Leave
            | Request::Switchover { .. }
            | Request::Explain { .. }
            | Request::Pause { .. }
            | Request::Resume { .. }) => self.on_local_request(pass, conn, &proof, request),
        }
    }

    /// Handles the requests that only a local operator may send.
    fn on_local_request(&mut self, pass: &mut Pass<'_>, conn: ConnId, proof: &Proof, request: Request) {
        let caller = proof.caller;
        match request {
            Request::Reload if caller.is_local() => {
                pass.commanded(None, "reload", &caller);
                self.on_reload_asked(pass, Some(conn));
            }
            Request::Switchover { resource, to } if caller.is_local() => {
                if self.find(&resource).is_some() {
                    let command = alloc::format!("switchover {}", to.as_deref().unwrap_or_default());
                    pass.commanded(Some(&resource), command.trim_end(), &caller);
                }
                self.on_switchover(pass, conn, &resource, to);
            }
            Request::Explain { resource } if matches!(caller, Caller::ControlSocket(_)) => {
                let explained = match self.find(&resource) {
                    Some((_, supervisor)) => {
                        let now = (pass.now, proof.unix_now_s);
                        let found = crate::told::explain::explain(now, supervisor, self.why_no_turn(supervisor));
                        let lost = self.lost_ways(pass.now, supervisor.settings());
                        let found = found.with_ways(proof.unix_now_s, &resource, &lost);
                        Ok(found.with_hardware_watchdog(self.hardware_watchdog.as_ref()).into_sentences())
                    }
                    None => Err(alloc::format!("there is no resource {resource} on this node")),
                };
                pass.reply(conn, ExplainReply(explained).encode());
            }
            Request::About if caller.is_local() => {
                let leaves = self.peers == PeerProtocol::Lease;
                let runs = Some((self.config.node.clone(), self.digest));
                pass.reply(conn, AboutReply { statedir: self.config.statedir.clone(), leaves, runs }.encode());
            }
            // The workers wait for the next daemon, just as they do when this one is killed.
            Request::Leave if caller.is_local() && self.peers == PeerProtocol::Lease && !self.common.stopping => {
                pass.commanded(None, "leave", &caller);
                self.makes_way_since.get_or_insert(pass.now);
                self.each(pass, |supervisor, cx| supervisor.bridge(cx));
            }
            Request::Pause { resources, by, span } if caller.is_local() => {
                let paused = Paused { by: operator(&by), since_unix_s: proof.unix_now_s, left: span };
                self.on_pause(pass, conn, proof, &resources, Some(&paused));
            }
            Request::Resume { resources } if caller.is_local() => {
                self.on_pause(pass, conn, proof, &resources, None);
            }
            request => {
                let what: &str = request.into();
                pass.refused(&caller, alloc::format!("{what}: only hastmonctl on this node may ask for it"));
                pass.reply(conn, RoleReply::Failed(ErrorCode::NotImplemented.to_wire()).encode());
            }
        }
    }
}
