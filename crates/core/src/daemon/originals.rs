//! The daemon's entry point to [`originals`](crate::originals). It decides which legacy nodes may complain or start a
//! handshake, and refuses all of them in lease mode.

use alloc::string::ToString;

use super::caller::{Caller, Proof};
use super::{ConnId, Daemon, Pass};
use crate::config::Address;
use crate::originals::primaries::Call;
use crate::supervisor::{Context, Supervisor};
use crate::types::ErrorCode;
use crate::wire::reply::RoleReply;
use crate::wire::request::Request;
use crate::wire::session::{Answer, Refusal};

/// The reason for refusing protocol 0, written for the administrator of a cluster that is being upgraded.
const NO_LEGACY: &str = "it speaks protocol 0 of hastmon 0.3, which cannot forbid two primaries; to let it: hastmon --legacy-peers (see hastmon(8), UPGRADE)";

impl Pass<'_> {
    /// Refuses a protocol 0 request in lease mode, because serving it would bypass the lease.
    pub(super) fn refuse_legacy(&mut self, conn: ConnId, caller: &Caller, request: &Request) {
        self.refused(caller, NO_LEGACY.to_string());
        match request {
            Request::Handshake { .. } | Request::HandshakeToken { .. } => {
                self.reply(conn, Answer::Refused { errmsg: NO_LEGACY.to_string(), priority: None }.encode());
            }
            Request::Complaint { .. } => self.close(conn),
            _ => self.reply(conn, RoleReply::Failed(ErrorCode::NotImplemented.to_wire()).encode()),
        }
    }
}

impl Daemon {
    /// Handles a complaint from a witness, which expects no reply.
    pub(super) fn on_complaint(&mut self, pass: &mut Pass<'_>, conn: ConnId, proof: &Proof, name: &str) {
        pass.close(conn);
        let Caller::Network { peer, .. } = proof.caller else { return };
        let verdict = match self.find(name) {
            None => Err(Refusal::NotConfigured),
            Some((_, supervisor)) if !self.is_friend(peer.ip(), supervisor) => Err(Refusal::NoAccess),
            Some((at, supervisor)) => proof.verify(supervisor.settings().key.as_ref()).map(|()| at),
        };
        let from = peer.ip().to_canonical().to_string();
        match verdict {
            Ok(at) => self.on(pass, at, |supervisor, cx| supervisor.on_complaint(cx, from)),
            Err(why) => pass.refused(&proof.caller, alloc::format!("complaint about {name}: {why}")),
        }
    }

    /// Handles one step of a primary's handshake, if the primary is authorized.
    pub(super) fn shake_hands(
        &mut self,
        pass: &mut Pass<'_>,
        (conn, token): (ConnId, [u8; 16]),
        proof: &Proof,
        name: &str,
        step: impl FnOnce(&mut Supervisor, &mut Context<'_>, Call),
    ) {
        match self.may_shake_hands(proof, name) {
            Ok((at, remote)) => self.on(pass, at, |supervisor, cx| step(supervisor, cx, Call { conn, remote, token })),
            Err(refusal) => {
                pass.refused(&proof.caller, alloc::format!("handshake for {name}: {refusal}"));
                pass.reply(conn, Answer::from(refusal).encode());
            }
        }
    }

    /// Only a `remote` of the resource may be its primary.
    fn may_shake_hands(&self, proof: &Proof, name: &str) -> Result<(usize, Address), Refusal> {
        let (at, supervisor) = self.find(name).ok_or(Refusal::NotConfigured)?;
        let Caller::Network { peer, .. } = proof.caller else { return Err(Refusal::NoAccess) };
        let settings = supervisor.settings();
        let remote = settings.remotes.iter().find(|remote| self.stands_for(remote, peer.ip()));
        let remote = remote.cloned().ok_or(Refusal::NoAccess)?;
        proof.verify(settings.key.as_ref())?;
        Ok((at, remote))
    }
}
