//! Carries out the core's orders about a resource's clients, and answers the calls of other nodes about them. All work
//! runs in tasks and threads, and uses no link that carries a lease.

mod connections;
mod hold;
mod record;
mod routed;
mod work;

use std::rc::Rc;

use hastmon_cluster::call::{CLIENT_HOLD, failure, json_of};
use hastmon_core::client_hold::Notice;
use hastmon_core::config::{Config, Resource};
use hastmon_core::io::clients::ClientOrder;
use hastmon_core::node::{Daemon, RemoteOperator};
use hastmon_core::types::Role;
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::realtime::Starter;
use tokio::sync::mpsc;

use self::connections::Connections;
pub(super) use self::connections::Served;
use self::hold::HoldDriver;
use self::routed::Routed;
pub(super) use self::routed::try_routes;
use self::work::Tools;
use super::LoopEvent;

pub(super) struct Clients {
    connections: Rc<Connections>,
    holds: Rc<HoldDriver>,
    routed: Rc<Routed>,
}

impl Clients {
    /// Also ends the client holds that an earlier daemon has recorded.
    pub(super) fn new(
        to_loop: &mpsc::Sender<LoopEvent>,
        starter: &Rc<Starter>,
        resolver: &Resolver,
        config: &Config,
    ) -> Self {
        let tools =
            Tools { starter: Rc::clone(starter), resolver: resolver.clone(), statedir: config.statedir.clone().into() };
        Self {
            connections: Connections::start(to_loop.clone(), resolver.clone()),
            holds: HoldDriver::start(to_loop.clone(), tools, config),
            routed: Routed::new(to_loop.clone(), resolver.clone()),
        }
    }

    /// Makes the releases that are pending use the current configuration.
    pub(super) fn configure(&self, daemon: &Daemon) {
        self.holds.configure(daemon);
    }

    pub(super) fn execute(&self, daemon: &Daemon, resource: &str, order: &ClientOrder) {
        match (order, daemon.resource(resource)) {
            (ClientOrder::Serve, Some(of)) => self.connections.wake(of),
            (ClientOrder::ResetStrays(route), Some(of)) => routed::reset_strays(of, route),
            (ClientOrder::Connect(route), Some(of)) => self.routed.connect(of, route),
            (ClientOrder::ReadCaches, Some(of)) => self.routed.read_caches(of.settings()),
            (ClientOrder::Hold { .. } | ClientOrder::Release(_), _) | (_, None) => {}
        }
        self.holds.execute(daemon, resource, order);
    }

    pub(super) fn on_call(&self, daemon: &Daemon, Call { caller, message, reply }: Call) {
        let Caller::Remote(from) = caller else { return };
        let mut shared = daemon.resources().iter().map(|of| of.settings()).filter(|of| is_shared(of, &from));
        if message.str("op") != Some(CLIENT_HOLD) {
            let _ = reply.send(self.connections.on_call(shared, &message));
        } else if let Ok(notice) = json_of::<Notice>(&message) {
            if shared.any(|of| of.name == notice.resource) {
                self.holds.on_notice(daemon, from.node.clone(), notice, reply);
            } else {
                let _ = reply.send(failure(&format!("the configuration on {} has other proxies", daemon.own_name())));
            }
        }
    }

    /// Releases the clients that no other node would release, because the daemon exits.
    pub(super) async fn end(&self) {
        self.holds.end().await;
    }
}

/// Whether the caller is a node of a resource that may run here.
fn is_shared(resource: &Resource, from: &RemoteOperator) -> bool {
    let is_proved = from.has_secret || resource.key.is_none();
    is_proved && resource.nodes.contains(&from.node) && resource.role_on_start != Role::Witness
}
