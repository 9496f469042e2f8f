//! The steps of a client hold across all proxies of a resource: test the logins, record the hold here and on the
//! standbys, and only then hold the clients. Any node with the record can therefore end the hold.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use hastmon_core::config::{ClientProxy, Resource};
use hastmon_core::event::Event;
use hastmon_core::io::clients::ClientReport;
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::wire::nv::List;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_local};

use super::proxy::{Command, Context, Notice, Outcome, Proxy, Request, Stage};
use super::record::Record;
use crate::cluster::call::{failure, json_of};
use crate::cluster::peer::Peer;
use crate::os::thread;

/// The commands that may wait for one proxy. If a release is dropped, it still takes place at the time limit.
const QUEUE_SIZE: usize = 32;

pub(super) struct Holds {
    context: Rc<Context>,
    /// The queue of each task, by resource and proxy.
    tasks: RefCell<BTreeMap<(String, String), Queue>>,
}

#[derive(Clone)]
struct Queue(mpsc::Sender<Request>);

impl Queue {
    /// Queues the command at once. The receiver may be dropped.
    fn send(&self, command: Command) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        let _ = self.0.try_send((command, reply));
        outcome
    }
}

/// Queues a command for several proxies at once. The future yields their outcomes in order.
fn run_all(proxies: &[(ClientProxy, Queue)], command: &Command) -> impl Future<Output = Vec<Outcome>> + use<> {
    let replies: Vec<_> = proxies.iter().map(|(_, queue)| queue.send(command.clone())).collect();
    async move {
        let mut outcomes = Vec::new();
        for reply in replies {
            outcomes.push(reply.await.unwrap_or_else(|_| Err("too many commands are waiting".to_owned())));
        }
        outcomes
    }
}

impl Holds {
    pub(super) fn start(context: Context) -> Rc<Self> {
        let holds = Rc::new(Self { context: Rc::new(context), tasks: RefCell::default() });
        let (this, statedir) = (Rc::clone(&holds), holds.context.statedir.clone());
        spawn_local(async move {
            for (record, age) in
                thread::run("client hold", move || Record::load_all(&statedir)).await.unwrap_or_default()
            {
                this.queue(&record).send(Command::Recover(age));
            }
        });
        holds
    }

    fn queue(&self, record: &Record) -> Queue {
        let start = || {
            let (queue, requests) = mpsc::channel(QUEUE_SIZE);
            spawn_local(Proxy::run(Rc::clone(&self.context), record.clone(), requests));
            Queue(queue)
        };
        self.tasks.borrow_mut().entry(record.key()).or_insert_with(start).clone()
    }

    /// The proxies of a resource that are `wanted`, with their tasks brought up to date.
    fn proxies(
        &self,
        daemon: &Daemon,
        of: &Resource,
        wanted: impl Fn(&&ClientProxy) -> bool,
    ) -> Vec<(ClientProxy, Queue)> {
        let configure = |proxy: &ClientProxy| {
            let record = Record { node: daemon.own_name().to_owned(), resource: of.name.clone(), proxy: proxy.clone() };
            let queue = self.queue(&record);
            queue.send(Command::Configure(Box::new(record), Peer::all(daemon.config(), [of])));
            (proxy.clone(), queue)
        };
        of.proxies.iter().filter(wanted).map(configure).collect()
    }

    pub(super) fn hold(&self, daemon: &Daemon, of: &Supervisor, id: u64, goes_ahead: bool) {
        let proxies = self.proxies(daemon, of.settings(), |_| true);
        let mut standbys = Peer::all(daemon.config(), [of.settings()]);
        standbys.retain(|peer| of.standbys().any(|node| node == peer.name));
        let attempt =
            Attempt { context: Rc::clone(&self.context), resource: of.settings().name.clone(), id, goes_ahead };
        spawn_local(async move {
            let result = attempt.run(proxies, standbys).await;
            attempt.context.report(&attempt.resource, ClientReport::Held(id, result)).await;
        });
    }

    pub(super) fn release(&self, resource: &str, id: u64) {
        for (_, queue) in self.tasks.borrow().iter().filter(|((of, _), _)| of == resource) {
            queue.send(Command::Release(id));
        }
    }

    pub(super) fn serve(&self, daemon: &Daemon, resource: &Resource) {
        for (_, queue) in self.proxies(daemon, resource, |_| true) {
            queue.send(Command::Serve);
        }
    }

    /// Handles a [`Notice`] about one of the `shared` resources.
    pub(super) fn on_call<'a>(
        &self,
        daemon: &Daemon,
        mut shared: impl Iterator<Item = &'a Resource>,
        message: &List,
        reply: oneshot::Sender<List>,
    ) {
        let Ok(Notice { resource, proxies: names, id, stage }) = json_of(message) else { return };
        let named = |of| self.proxies(daemon, of, |proxy| names.contains(&proxy.to_string()));
        let proxies = shared.find(|of| of.name == resource).map(named).unwrap_or_default();
        let command = match stage {
            Stage::Begins => Command::Record(id),
            Stage::Released => Command::Released(id),
            Stage::ReleaseFailed => Command::Release(id),
        };
        let (done, me) = (run_all(&proxies, &command), daemon.own_name());
        let lacks_one = proxies.len() < names.len();
        let answer =
            if lacks_one { failure(&format!("the configuration on {me} has other proxies")) } else { List::new() };
        spawn_local(async move {
            // A record that is only in memory still ends the hold.
            done.await;
            reply.send(answer)
        });
    }

    pub(super) async fn end(&self) {
        let replies: Vec<_> = self.tasks.borrow().values().map(|queue| queue.send(Command::Exit)).collect();
        for reply in replies {
            let _ = reply.await;
        }
    }
}

/// One attempt to hold the clients of a resource.
struct Attempt {
    context: Rc<Context>,
    resource: String,
    id: u64,
    goes_ahead: bool,
}

impl Attempt {
    /// After an error, the core orders the release.
    async fn run(&self, proxies: Vec<(ClientProxy, Queue)>, standbys: Vec<Peer>) -> Result<(), String> {
        let (id, is_shared) = (self.id, !standbys.is_empty());
        let prepared = run_all(&proxies, &Command::Prepare).await;
        let proxies = self.remaining(proxies, prepared).await?;
        let saved = run_all(&proxies, &Command::Record(id));
        let recorded = if is_shared {
            let names = proxies.iter().map(|(proxy, _)| proxy.to_string()).collect();
            vec![self.share(standbys, names).await; proxies.len()]
        } else {
            saved.await
        };
        let proxies = self.remaining(proxies, recorded).await?;
        let held = run_all(&proxies, &Command::Hold { id, is_shared }).await;
        self.remaining(proxies, held).await.map(drop)
    }

    /// Sends the record to all standbys. One of them is enough to end the hold if this host is lost.
    async fn share(&self, standbys: Vec<Peer>, proxies: Vec<String>) -> Outcome {
        let notice = Notice { resource: self.resource.clone(), proxies, id: self.id, stage: Stage::Begins };
        let mut calls = JoinSet::new();
        for peer in standbys {
            calls.spawn_local(Rc::clone(&self.context).notify(peer, notice.clone()));
        }
        let any = calls.join_all().await.into_iter().reduce(Result::or).unwrap_or(Ok(()));
        any.map(|()| true).map_err(|why| format!("no standby has recorded the client hold: {why}"))
    }

    /// The proxies for the next step. Fails if one has failed that is not optional.
    async fn remaining(
        &self,
        proxies: Vec<(ClientProxy, Queue)>,
        outcomes: Vec<Outcome>,
    ) -> Result<Vec<(ClientProxy, Queue)>, String> {
        let mut remaining = Vec::new();
        for ((proxy, queue), outcome) in proxies.into_iter().zip(outcomes) {
            match outcome {
                Ok(is_needed) => remaining.extend(is_needed.then_some((proxy, queue))),
                Err(why) => {
                    let (refusal, action) = (format!("{proxy}: {why}"), "hold its clients".to_owned());
                    self.context
                        .event(&self.resource, Event::ProxyFailed { proxy: proxy.to_string(), action, why })
                        .await;
                    if !proxy.is_optional && !self.goes_ahead {
                        return Err(refusal);
                    }
                }
            }
        }
        Ok(remaining)
    }
}
