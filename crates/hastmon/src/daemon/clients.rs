//! Carries out the core's orders about a resource's clients, and answers the calls of other nodes about them. All work
//! runs in tasks and threads, and uses no link that carries a lease.

mod connections;
mod hold;
mod proxy;
mod record;

use std::rc::Rc;

use hastmon_core::config::Resource;
use hastmon_core::io::clients::ClientOrder;
use hastmon_core::node::{Daemon, RemoteOperator};
use hastmon_core::types::Role;
use tokio::sync::mpsc;

use self::connections::Connections;
pub(super) use self::connections::Served;
use self::hold::Holds;
use super::LoopEvent;
use crate::cluster::call::{CLIENT_HOLD, Call, Caller};
use crate::net::resolver::Resolver;
use crate::os::realtime::Starter;

pub(super) struct Clients {
    connections: Rc<Connections>,
    holds: Rc<Holds>,
}

impl Clients {
    /// Also ends the client holds that an earlier daemon has recorded.
    pub(super) fn new(
        to_loop: &mpsc::Sender<LoopEvent>,
        starter: &Rc<Starter>,
        resolver: &Resolver,
        statedir: &str,
    ) -> Self {
        let context = proxy::Context::new(to_loop.clone(), Rc::clone(starter), resolver.clone(), statedir);
        Self { connections: Connections::start(to_loop.clone(), resolver.clone()), holds: Holds::start(context) }
    }

    pub(super) fn execute(&self, daemon: &Daemon, resource: &str, order: &ClientOrder) {
        match (order, daemon.resource(resource)) {
            (ClientOrder::Release(id), _) => self.holds.release(resource, *id),
            (ClientOrder::Hold { id, goes_ahead }, Some(of)) => self.holds.hold(daemon, of, *id, *goes_ahead),
            (ClientOrder::Serve, Some(of)) => {
                self.connections.wake(of.settings());
                self.holds.serve(daemon, of.settings());
            }
            (_, None) => {}
        }
    }

    pub(super) fn on_call(&self, daemon: &Daemon, Call { caller, message, reply }: Call) {
        let Caller::Remote(from) = caller else { return };
        let shared = daemon.resources().iter().map(|of| of.settings()).filter(|of| is_shared(of, &from));
        if message.str("op") == Some(CLIENT_HOLD) {
            self.holds.on_call(daemon, shared, &message, reply);
        } else {
            let _ = reply.send(self.connections.on_call(shared, &message));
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
