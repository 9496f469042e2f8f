//! One step of the daemon: its time, the actions collected so far, and helpers for replying to clients.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::Event;
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::time::Instant;
use crate::wire::nv::List;
use crate::wire::reply::ReloadReply;
use crate::wire::v0_session::LegacyReply;

/// The context of one call of [`Daemon::handle`](super::Daemon::handle).
pub(super) struct DaemonStep<'a> {
    pub(crate) now: Instant,
    pub(crate) out: &'a mut Vec<Action>,
}

impl DaemonStep<'_> {
    pub(super) fn log_refusal(&mut self, client: &impl ToString, why: String) {
        self.out.push(Action::Event(None, Event::CallerRefused { caller: client.to_string(), why }));
    }

    pub(super) fn log_command(&mut self, resource: Option<&str>, command: &str, who: &impl ToString) {
        let event = Event::Commanded { command: command.to_string(), who: who.to_string() };
        self.out.push(Action::Event(resource.map(ToString::to_string), event));
    }

    /// Refuses the first message of a peer. `about` is put before the reason in the log.
    pub(super) fn refuse_hello(&mut self, conn: ConnId, client: &impl ToString, about: &str, why: String) {
        self.log_refusal(client, alloc::format!("{about}{why}"));
        self.reply(conn, LegacyReply::Refused { errmsg: why, priority: None }.encode());
    }

    pub(crate) fn reply(&mut self, conn: ConnId, message: List) {
        self.out.push(Action::Reply { conn, message, keep: false });
    }

    pub(super) fn reply_to_reload(&mut self, client: Option<ConnId>, reply: &ReloadReply) {
        client.into_iter().for_each(|conn| self.reply(conn, reply.encode()));
    }

    pub(crate) fn close(&mut self, conn: ConnId) {
        self.out.push(Action::Close(conn));
    }
}
