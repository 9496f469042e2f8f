//! Carries out the orders about the clients of routes: resets stray ones, connects like one, and reads proxies' caches.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{failure, with_json};
use hastmon_core::client_hold::CONSOLE_TIMEOUT;
use hastmon_core::config::{ProxyControl, Resource};
use hastmon_core::io::clients::ClientReport;
use hastmon_core::node::{Daemon, Input};
use hastmon_core::resource::Supervisor;
use hastmon_core::route::{Entrance, Reach};
use hastmon_core::wire::nv::List;
use hastmon_host::client_proxy::in_console;
use hastmon_host::cluster::incoming::Call;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{realtime, thread};
use hastmon_host::route::{local, reach};
use hastmon_part::address::connections;
use tokio::sync::mpsc;

use crate::daemon::LoopEvent;

pub(super) struct Routed {
    to_loop: mpsc::Sender<LoopEvent>,
    resolver: Resolver,
}

impl Routed {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>, resolver: Resolver) -> Rc<Self> {
        Rc::new(Self { to_loop, resolver })
    }

    pub(super) fn connect(self: &Rc<Self>, of: &Supervisor, route: &str) {
        let Some(entrance) = entrance_of(of, route) else { return };
        let (this, resource, route) = (Rc::clone(self), Box::new(of.settings().clone()), route.to_owned());
        spawn_local(async move {
            let name = resource.name.clone();
            let attempts = attempt_all(resource, vec![entrance]).await.unwrap_or_default();
            let reach = attempts.first().map_or(Reach::Untested, |attempt| attempt.reach);
            this.report(name, ClientReport::Reached(route, reach)).await;
        });
    }

    pub(super) fn read_caches(self: &Rc<Self>, resource: &Resource) {
        let (this, name, proxies) = (Rc::clone(self), resource.name.clone(), resource.proxies.clone());
        spawn_local(async move {
            let mut longest = Duration::ZERO;
            for proxy in &proxies {
                let ProxyControl::Pgbouncer(pooler) = &proxy.control else { continue };
                let left = in_console(pooler, &this.resolver, CONSOLE_TIMEOUT, |console, of| console.cache_time(of));
                // The release that follows reports a proxy that fails.
                longest = longest.max(left.await.unwrap_or_default().min(proxy.limit));
            }
            this.report(name, ClientReport::CachedFor(longest)).await;
        });
    }

    async fn report(&self, resource: String, report: ClientReport) {
        let _ = self.to_loop.send(LoopEvent::Input(Input::Clients(resource, report))).await;
    }
}

/// Answers the call with which a drill connects through the routes of a resource.
pub(in crate::daemon) fn try_routes(daemon: &Daemon, Call { message, reply, .. }: Call) {
    let Some(of) = message.str("resource0").and_then(|name| daemon.resource(name)) else {
        return drop(reply.send(failure("there is no such resource")));
    };
    let attempts = attempt_all(Box::new(of.settings().clone()), of.entrances());
    spawn_local(async move {
        let _ = reply.send(match attempts.await {
            Ok(attempts) => with_json(List::new(), &attempts),
            Err(error) => failure(&format!("cannot start a thread: {error}")),
        });
    });
}

async fn attempt_all(resource: Box<Resource>, entrances: Vec<Entrance>) -> io::Result<Vec<reach::Attempt>> {
    let work = move || {
        realtime::leave();
        entrances.iter().map(|entrance| reach::attempt(&resource, entrance)).collect()
    };
    thread::run("routes", work).await
}

fn entrance_of(of: &Supervisor, route: &str) -> Option<Entrance> {
    of.entrances().into_iter().find(|entrance| entrance.route.to_string() == route)
}

/// Resets the connections to the service's ports at the addresses of a route.
pub(super) fn reset_strays(of: &Supervisor, route: &str) {
    let Some(entrance) = entrance_of(of, route) else { return };
    let ports = reach::service_ports(of.settings(), &entrance);
    if ports.is_empty() {
        return;
    }
    let (name, route) = (of.settings().name.clone(), route.to_owned());
    let work = move || {
        realtime::leave();
        let arrivals = local::arrivals(&entrance.route, entrance.own_id.as_deref());
        connections::reset(&mut |local, _| ports.contains(&local.port()) && arrivals.contains(&local.ip()))
    };
    spawn_local(async move {
        match thread::run("strays", work).await.unwrap_or_else(Err) {
            Ok(0) => {}
            Ok(count) => log::info!("[{name}] reset {count} connections that {route} may have led to this standby"),
            Err(error) => log::warn!(
                "[{name}] cannot reset the connections that {route} has led to this standby: {error}. Restart clients \
                 that get read-only errors"
            ),
        }
    });
}
