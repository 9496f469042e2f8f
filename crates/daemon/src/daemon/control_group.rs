//! Opens the control socket to the members of `control_group`, and recognizes them as clients that may only read.

use std::cell::{Cell, RefCell};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::rc::{Rc, Weak};

use hastmon_host::os::task::spawn_local;
use hastmon_host::os::thread;
use hastmon_sys::account::find_group;
use tokio::net::UnixStream;

use super::control_socket::ControlSocket;

/// The reply to any other request of such a client.
pub(super) const READ_ONLY: &str = "members of control_group may run only commands that change nothing: become root";

/// The group's access to the control socket.
#[derive(Debug, Default)]
pub(super) struct GroupAccess {
    /// The group that is wanted, and the socket for which it is.
    wanted: RefCell<(Option<String>, Weak<ControlSocket>)>,
    /// The access is granted, or the group is being looked up.
    is_handled: Cell<bool>,
    has_logged: Cell<bool>,
    /// Never reset, because a member may have connected just before the group was removed. If no group was ever
    /// configured, the socket's permissions alone decide.
    was_shared: Cell<bool>,
}

impl GroupAccess {
    /// Whether this client may only read.
    pub(super) fn is_reader(&self, client: &UnixStream) -> bool {
        let is_owner = |uid: u32| uid == 0 || uid == rustix::process::geteuid().as_raw();
        self.was_shared.get() && !client.peer_cred().is_ok_and(|peer| is_owner(peer.uid()))
    }

    /// Applies the configured group. Call it periodically: a group from a directory service may appear late.
    pub(super) fn update(self: &Rc<Self>, group: Option<&String>, socket: &Rc<ControlSocket>) {
        let socket = Rc::downgrade(socket);
        if !self.wants(group, &socket) {
            let (before, _) = self.wanted.replace((group.cloned(), socket.clone()));
            if let Some(Err(error)) = before.map(|_| set_group(&socket, None)) {
                log::warn!("cannot close the control socket to the previous control_group: {error}");
            }
            self.is_handled.set(false);
            self.has_logged.set(false);
        }
        if let Some(group) = group.filter(|_| !self.is_handled.replace(true)) {
            self.was_shared.set(true);
            spawn_local(Rc::clone(self).grant(group.clone(), socket));
        }
    }

    fn wants(&self, group: Option<&String>, socket: &Weak<ControlSocket>) -> bool {
        let wanted = self.wanted.borrow();
        wanted.0.as_ref() == group && wanted.1.ptr_eq(socket)
    }

    async fn grant(self: Rc<Self>, group: String, socket: Weak<ControlSocket>) {
        let name = group.clone();
        let found = thread::run("look-up", move || find_group(&name).map_err(io::Error::other)).await;
        if !self.wants(Some(&group), &socket) {
            return;
        }
        let found = found.and_then(|found| found?.ok_or_else(|| io::Error::other("this host has no such group")));
        if let Err(error) = found.and_then(|gid| set_group(&socket, Some(gid))) {
            self.is_handled.set(false);
            if !self.has_logged.replace(true) {
                log::warn!("control_group {group} has no access to the control socket: {error}; retrying");
            }
        }
    }
}

fn set_group(socket: &Weak<ControlSocket>, gid: Option<u32>) -> io::Result<()> {
    let Some(socket) = socket.upgrade().filter(|socket| socket.is_at(&socket.path.to_string_lossy())) else {
        return Ok(());
    };
    lchown(&socket.path, None, gid)?;
    std::fs::set_permissions(&socket.path, Permissions::from_mode(if gid.is_some() { 0o660 } else { 0o600 }))
}
