//! The calls of fence scripts for other nodes, a task for each. Calls and tells; who is to be turned off is the core's to decide.

use std::collections::BTreeMap;
use std::rc::Rc;

use hastmon_core::daemon::{Daemon, Input};
use hastmon_core::supervisor::Supervisor;
use tokio::sync::{mpsc, oneshot};

use super::News;
use crate::fence;
use crate::os::realtime::Starter;
use crate::resolver::Resolver;

pub(super) struct Fences {
    news: mpsc::Sender<News>,
    starter: Rc<Starter>,
    resolver: Resolver,
    /// The scripts that were called last, for each resource and node: what ends them.
    called: BTreeMap<(String, String), oneshot::Sender<()>>,
}

impl Fences {
    pub(super) const fn new(news: mpsc::Sender<News>, starter: Rc<Starter>, resolver: Resolver) -> Self {
        Self { news, starter, resolver, called: BTreeMap::new() }
    }

    /// Calls the fence script of a resource for a node.
    pub(super) fn call(&mut self, daemon: &Daemon, name: &str, node: String) {
        let settings = daemon.resource(name).map(Supervisor::settings);
        let Some((resource, path)) = settings.and_then(|settings| Some((settings.clone(), settings.fence.clone()?)))
        else {
            return;
        };
        let command = fence::command(&path, &resource, &daemon.config().node, &node);
        let (starter, news, resolver) = (Rc::clone(&self.starter), self.news.clone(), self.resolver.clone());
        let ways = resource.others.iter().filter(|(_, name)| *name == node).flat_map(|(address, _)| address.ways());
        let ways: Vec<_> = ways.cloned().collect();
        let (stops, stop) = oneshot::channel();
        self.called.insert((resource.name.clone(), node.clone()), stops);
        tokio::task::spawn_local(async move {
            let cut_off = fence::why_cut_off(&ways, &resolver).await;
            let is_called = cut_off.is_none();
            let looked = Input::FenceLooked { resource: resource.name.clone(), node: node.clone(), cut_off };
            let _ = news.send(News::Input(looked)).await;
            if is_called {
                let (exit, output) = fence::end(&path, &resource, starter.start(command).await, stop).await;
                let ended = Input::FenceExited { resource: resource.name, node, exit, output };
                let _ = news.send(News::Input(ended)).await;
            }
        });
    }

    /// Ends that call, unless it has ended.
    pub(super) fn end(&mut self, resource: String, node: String) {
        let _ = self.called.remove(&(resource, node)).map(|stop| stop.send(()));
    }
}
