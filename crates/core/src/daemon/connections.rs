//! Connections that other nodes have made to this daemon: what is known of each, and when that is good no more. What comes over them is heard in
//! `nodes.rs`.

use alloc::string::String;
use core::net::IpAddr;

use super::{Action, ConnId, Daemon, Pass};
use crate::config::Key;

/// A connection of protocol 1.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) resource: String,
    /// The trunk that has been found to speak for its worker.
    pub(super) spoken_for_over: Option<ConnId>,
}

/// The main daemon of another node, as far as it speaks for workers there.
#[derive(Debug)]
pub(super) struct Trunk {
    pub(super) node: String,
    /// Where it calls from: it speaks for workers of that node.
    pub(super) from: IpAddr,
    /// What it has proved to have: it speaks for resources with this key alone.
    pub(super) key: Option<Key>,
    /// It has spoken, so it has the key.
    pub(super) is_proven: bool,
    /// By the secret before, which is good only as long as another node may have no other.
    pub(super) by_former: bool,
}

impl Daemon {
    /// Connections that were closed from here. The loss of a host closes one of each resource, so none may cost a look at all others.
    pub(super) fn forget_closed(&mut self, out: &[Action]) {
        for action in out {
            if let Action::Close(conn) = action {
                self.sessions.remove(conn);
            }
        }
    }

    /// Who may speak for whom is to be looked at again.
    pub(super) fn distrust_trunks(&mut self) {
        self.sessions.values_mut().for_each(|session| session.spoken_for_over = None);
    }

    /// Trunks whose keys or addresses are in no settings any more, of this node and of others.
    pub(super) fn close_outdated_trunks(&mut self, pass: &mut Pass<'_>) {
        self.keeper.trunks.on_reload(&self.resources, pass.out);
        self.distrust_trunks();
        let is_good = |key: &Option<Key>, trunk: &Trunk| {
            let is_same = Key::is_same(key.as_ref(), trunk.key.as_ref());
            is_same && (!trunk.by_former || key.as_ref().is_some_and(|key| key.former.is_some()))
        };
        self.trunks.retain(|conn, trunk| {
            let is_known = self.resources.iter().any(|supervisor| is_good(&supervisor.settings().key, trunk));
            if !is_known {
                pass.close(*conn);
            }
            is_known
        });
    }
}
