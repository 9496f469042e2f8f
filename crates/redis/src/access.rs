//! The way by which replicas reach a server, and their password.
//!
//! Redis cannot limit a user to certain hosts, and a witness can derive the shared password. The replication user
//! therefore gets a password that never leaves this host, and the exit of a tunnel puts it in place of the shared one.

use std::sync::Arc;
use std::time::Duration;

use hastmon_part::server::tunnel::Tunnels;
use hastmon_part::store::replica::ReplicaSetup;
use rustix::process::Pid;

use super::client::Client;
use super::instance::Instance;
use super::settings::{CONTROL_USER, REPLICATION_USER};

/// The time after which a replica gives up a silent network. That may begin a full synchronization again.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) struct Access {
    pub(super) tunnels: Tunnels,
    /// The server that was last prepared.
    prepared: Option<Pid>,
}

impl Access {
    pub(super) fn new(instance: &Instance, setup: &ReplicaSetup) -> Self {
        let (line, names, launcher) =
            (instance.line.clone(), [&setup.resource, &setup.node].map(String::clone), setup.launcher);
        let caller = move || {
            let storage = Instance::new(line.clone(), &names[0], &names[1], launcher).storage()?;
            Ok((storage.account().uid, PATIENCE))
        };
        let mut tunnels = Tunnels::new(setup, Arc::new(caller));
        tunnels.has_own_tls = instance.line.load().is_ok_and(|(settings, _)| settings.replicates_with_tls());
        Self { tunnels, prepared: None }
    }

    /// Sets the passwords of a server that has answered, and opens the exit. The secret may have changed since its launch.
    pub(super) fn update(
        &mut self,
        (instance, setup): (&Instance, &ReplicaSetup),
        (process, client): (Pid, &mut Client),
    ) -> Result<(), String> {
        if self.prepared == Some(process) {
            return Ok(());
        }
        let [socket, user, own, _] = instance.access().map_err(|error| error.to_string())?;
        if let Some(value) = client.setting("tls-replication")? {
            self.tunnels.has_own_tls = value == "yes";
        }
        let mut replacement = None;
        if let Some(shared) = &setup.password
            && user == CONTROL_USER
        {
            // While `tls-replication` changes node by node, a replica may already come to the TLS port.
            let has_tls_port = self.tunnels.has_own_tls || client.setting("tls-port")?.is_some_and(|port| port != "0");
            let rules = [format!(">{own}"), format!(">{}", if has_tls_port { shared } else { &own })];
            if client
                .ask_if_allowed(&["ACL", "SETUSER", REPLICATION_USER, "resetpass", &rules[0], &rules[1]])?
                .is_some()
            {
                replacement = Some([shared, &own].map(|password| format!("${}\r\n{password}\r\n", password.len())));
            }
            client.call_if_allowed(&["CONFIG", "SET", "masterauth", shared])?;
        }
        self.tunnels.set_exit(socket.into(), instance.storage()?.account(), replacement);
        self.prepared = Some(process);
        Ok(())
    }
}
