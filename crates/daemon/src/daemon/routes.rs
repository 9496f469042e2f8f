//! Runs the calls to the providers of routes, each in a helper process, and reports their results.

use std::collections::BTreeMap;
use std::rc::Rc;

use hastmon_core::node::Input;
use hastmon_core::route::Call;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use tokio::sync::{mpsc, oneshot};

use super::LoopEvent;
use crate::helper::route;

pub(super) struct RouteCaller {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    /// Dropping a handle cancels its call.
    handles: BTreeMap<u64, oneshot::Sender<()>>,
}

impl RouteCaller {
    pub(super) const fn new(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) -> Self {
        Self { to_loop, starter, handles: BTreeMap::new() }
    }

    pub(super) fn start(&mut self, call: Call) {
        let (handle, cancelled) = oneshot::channel();
        self.handles.retain(|_, handle| !handle.is_closed());
        self.handles.insert(call.id, handle);
        let (starter, to_loop) = (Rc::clone(&self.starter), self.to_loop.clone());
        spawn_local(async move {
            let result = route::result(starter.start(route::command(&call)).await, cancelled).await;
            // The core ignores the result of a cancelled call.
            let input = Input::RouteResult { resource: call.resource, id: call.id, result };
            let _ = to_loop.send(LoopEvent::Input(input)).await;
        });
    }

    pub(super) fn cancel(&mut self, id: u64) {
        self.handles.remove(&id);
    }
}
