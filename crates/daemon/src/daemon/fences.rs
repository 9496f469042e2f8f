//! Runs fence scripts, with one task each, and reports their results. The core decides which node to fence.

use std::collections::BTreeMap;
use std::rc::Rc;

use hastmon_core::config::{Config, Part, Program, Resource};
use hastmon_core::node::{Daemon, Input};
use hastmon_core::resource::Supervisor;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::thread;
use hastmon_host::script::fence;
use hastmon_part::address::Address;
use tokio::sync::{mpsc, oneshot};

use super::LoopEvent;

pub(super) struct FenceRunner {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    resolver: Resolver,
    /// The handle that aborts the latest script, for each resource and node.
    aborts: BTreeMap<(String, String), oneshot::Sender<()>>,
    /// Dropping a handle ends the periodic test of one fence agent.
    monitors: Vec<oneshot::Receiver<()>>,
}

impl FenceRunner {
    pub(super) const fn new(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>, resolver: Resolver) -> Self {
        Self { to_loop, starter, resolver, aborts: BTreeMap::new(), monitors: Vec::new() }
    }

    /// Tests the fence agents of a new configuration, now and periodically.
    pub(super) fn monitor_agents<'a>(&mut self, config: &'a Config, resources: impl Iterator<Item = &'a Resource>) {
        self.monitors = super::checks::fence_agents::watch(&self.to_loop, &self.starter, config, resources);
    }

    /// Runs a resource's fence script for `node`.
    pub(super) fn run(&mut self, daemon: &Daemon, name: &str, node: String) {
        let settings = daemon.resource(name).map(Supervisor::settings);
        let Some((resource, path)) = settings.and_then(|settings| Some((settings.clone(), settings.fence.clone()?)))
        else {
            return;
        };
        let command = fence::command(&path, &resource, &daemon.config().node, &node);
        let (starter, to_loop, resolver) = (Rc::clone(&self.starter), self.to_loop.clone(), self.resolver.clone());
        let paths =
            resource.peer_names.iter().filter(|(_, name)| *name == node).flat_map(|(address, _)| address.paths());
        let paths: Vec<_> = paths.cloned().collect();
        let (stops, stop) = oneshot::channel();
        self.aborts.insert((resource.name.clone(), node.clone()), stops);
        spawn_local(async move {
            let cut_off = match fence::why_cut_off(&paths, &resolver).await {
                None => why_no_link(&resource).await,
                why => why,
            };
            let may_run = cut_off.is_none();
            let checked = Input::FencePrechecked { resource: resource.name.clone(), node: node.clone(), cut_off };
            let _ = to_loop.send(LoopEvent::Input(checked)).await;
            if may_run {
                let (exit, output) = fence::wait(&path, &resource, starter.start(command).await, stop).await;
                let ended = Input::FenceExited { resource: resource.name, node, exit, output };
                let _ = to_loop.send(LoopEvent::Input(ended)).await;
            }
        });
    }

    /// Aborts that script if it is still running.
    pub(super) fn abort(&mut self, resource: String, node: String) {
        let _ = self.aborts.remove(&(resource, node)).map(|stop| stop.send(()));
    }
}

/// Of two hosts: why the interface for an `address` of the resource has no link. This is checked at the moment of the
/// call, because the last `status` or check of the parts may be older than the fault.
async fn why_no_link(resource: &Resource) -> Option<String> {
    let (Program::Parts(parts), 2) = (&resource.exec, resource.nodes.len()) else { return None };
    // Such a part may bring the interface up when it starts.
    let may_raise_link = |part: &Part| matches!(part, Part::Exec(_) | Part::Ocf { .. } | Part::Unit(_));
    let addresses = parts.iter().take_while(|part| !may_raise_link(part)).filter_map(|part| match part {
        Part::Address { address, prefix, interface, .. } => Some(Address::new(*address, *prefix, interface.clone())),
        _ => None,
    });
    let addresses: Vec<Address> = addresses.collect();
    thread::run("interfaces", move || addresses.iter().find_map(Address::link_trouble)).await.ok()?
}
