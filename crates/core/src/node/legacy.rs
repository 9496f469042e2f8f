//! The daemon's entry point to [`legacy`](crate::legacy). It decides which legacy nodes may complain or start a
//! handshake, and refuses all of them in lease mode.

use alloc::string::ToString;

use super::{ConnId, Daemon, DaemonStep};
use crate::config::Address;
use crate::io::caller::{Client, Credentials};
use crate::legacy::primaries::HandshakeStep;
use crate::resource::{Context, Supervisor};
use crate::types::ErrorCode;
use crate::wire::reply::RoleReply;
use crate::wire::request::Request;
use crate::wire::v0_session::{HandshakeRefusal, LegacyReply};

/// The reason for refusing protocol 0, written for the administrator of a cluster that is being upgraded.
const NO_LEGACY: &str = "the peer uses protocol 0 of hastmon 0.3, which cannot prevent two primaries; to allow it: hastmon \
     --legacy-peers (see hastmon(8), UPGRADE FROM 0.3)";

impl DaemonStep<'_> {
    /// Refuses a protocol 0 request in lease mode, because serving it would bypass the lease.
    pub(super) fn refuse_legacy(&mut self, conn: ConnId, client: &Client, request: &Request) {
        self.log_refusal(client, NO_LEGACY.to_string());
        match request {
            Request::Handshake { .. } | Request::HandshakeToken { .. } => {
                self.reply(conn, LegacyReply::Refused { errmsg: NO_LEGACY.to_string(), priority: None }.encode());
            }
            Request::Complaint { .. } => self.close(conn),
            _ => self.reply(conn, RoleReply::Failed(ErrorCode::NotImplemented.to_wire()).encode()),
        }
    }
}

impl Daemon {
    /// Handles a complaint from a witness, which expects no reply.
    pub(super) fn on_complaint(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, auth: &Credentials, name: &str) {
        step.close(conn);
        let Client::Network { peer, .. } = auth.client else { return };
        let result = match self.find(name) {
            None => Err(HandshakeRefusal::NotConfigured),
            Some((_, supervisor)) if !self.is_friend(peer.ip(), supervisor) => Err(HandshakeRefusal::NoAccess),
            Some((at, supervisor)) => auth.verify(supervisor.settings().key.as_ref()).map(|()| at),
        };
        let from = peer.ip().to_canonical().to_string();
        match result {
            Ok(at) => self.with_resource(step, at, |supervisor, cx| supervisor.on_complaint(cx, from)),
            Err(why) => step.log_refusal(&auth.client, alloc::format!("complaint about {name}: {why}")),
        }
    }

    /// Handles one step of a primary's handshake, if the primary is authorized.
    pub(super) fn on_handshake_step(
        &mut self,
        step: &mut DaemonStep<'_>,
        (conn, token): (ConnId, [u8; 16]),
        auth: &Credentials,
        name: &str,
        handler: impl FnOnce(&mut Supervisor, &mut Context<'_>, HandshakeStep),
    ) {
        match self.authorize_handshake(auth, name) {
            Ok((at, remote)) => self.with_resource(step, at, |supervisor, cx| {
                handler(supervisor, cx, HandshakeStep { conn, remote, token })
            }),
            Err(refusal) => {
                step.log_refusal(&auth.client, alloc::format!("handshake for {name}: {refusal}"));
                step.reply(conn, LegacyReply::from(refusal).encode());
            }
        }
    }

    /// Only a `remote` of the resource may be its primary.
    fn authorize_handshake(&self, auth: &Credentials, name: &str) -> Result<(usize, Address), HandshakeRefusal> {
        let (at, supervisor) = self.find(name).ok_or(HandshakeRefusal::NotConfigured)?;
        let Client::Network { peer, .. } = auth.client else { return Err(HandshakeRefusal::NoAccess) };
        let settings = supervisor.settings();
        let remote = settings.remotes.iter().find(|remote| self.matches_address(remote, peer.ip()));
        let remote = remote.cloned().ok_or(HandshakeRefusal::NoAccess)?;
        auth.verify(settings.key.as_ref())?;
        Ok((at, remote))
    }
}
