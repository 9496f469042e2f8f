//! The connections of a worker, a task for each. Talks and tells; decides nothing but what the protocol leaves no choice about.
//!
//! It calls the main daemon of each other node, and that node's worker calls the one here: a connection in each direction, which ends with the
//! process whose word it carries.

use std::cell::Cell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::config::{Address, Host, Key, Resource};
use hastmon_core::lease::Voters;
use hastmon_core::names::Names;
use hastmon_core::types::Role;
use hastmon_core::ways::Report;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::{Heard, Hello, PROTOCOLS, Said, Welcome};
use hastmon_core::wire::tag;
use hastmon_core::worker::{Input, LinkEvent, LinkId};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinHandle};

mod originals;

use super::{News, apart};
use crate::net::{Dialer, NetError, literal};
use crate::outbox::{Outbox, outbox};
use crate::resolver::Resolver;
use crate::session::SessionError;
use crate::ways::{self, Call, CallError, Line};

/// Messages that may wait for a peer to read them: questions for votes and releases come beside the heartbeats.
const MAX_UNSENT_SAID: usize = 16;
/// Connections that may be on their way out: one to each node, and some that were replaced.
const MAX_CLOSING: usize = 256;
/// How long what was said last may take to leave.
const CLOSE_TIME: Duration = Duration::from_secs(1);
/// Complaints on their way at once: one for each remote, and a slow remote must not pile them up.
const MAX_COMPLAINTS: usize = 64;

/// Why a connection is given up over which messages pile up.
const DOES_NOT_READ: &str = "it does not read what is sent to it";

/// All connections of this worker.
#[derive(Debug)]
pub(super) struct Links {
    news: News,
    /// Where it is told which networks are lost.
    ways: Rc<Outbox<Report>>,
    dialer: Dialer,
    open: HashMap<LinkId, Open>,
    complaints: Arc<Semaphore>,
    /// How this worker introduces itself by protocol 1; `None`: it speaks protocol 0.
    introduction: Option<Introduction>,
    /// Connections that are closed as soon as what was said over them has left.
    closing: Vec<JoinHandle<()>>,
}

/// What this worker says of itself.
#[derive(Clone, Debug)]
pub(super) struct Introduction {
    pub(super) node: String,
    pub(super) role: Role,
    pub(super) life: Option<u64>,
}

#[derive(Debug)]
struct Open {
    /// To be ended with this.
    task: Option<AbortHandle>,
    outbox: Option<Outbox<List>>,
    /// What it is when it has something to say before it ends.
    last_words: Option<LastWords>,
}

#[derive(Debug)]
struct LastWords {
    task: JoinHandle<()>,
    /// The other side has welcomed us: something may have been said.
    is_up: Rc<Cell<bool>>,
}

impl Drop for Open {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Links {
    pub(super) fn new(
        news: News,
        ways: Rc<Outbox<Report>>,
        source: Option<IpAddr>,
        introduction: Option<Introduction>,
        names: &Names,
    ) -> Self {
        let dialer = Dialer { source, own: Rc::default(), resolver: Resolver::knowing(names) };
        let complaints = Arc::new(Semaphore::new(MAX_COMPLAINTS));
        Self { news, ways, dialer, open: HashMap::new(), complaints, introduction, closing: Vec::new() }
    }

    /// Connections that are made from now on leave from this address.
    pub(super) const fn set_source(&mut self, source: Option<IpAddr>) {
        self.dialer.source = source;
    }

    /// The main daemon has found other addresses for a name.
    pub(super) fn on_moved(&self, name: String, addresses: Vec<IpAddr>) {
        self.dialer.resolver.learn(name, addresses);
    }

    /// Makes a connection to another node and keeps it.
    pub(super) fn connect(&mut self, link: LinkId, address: Address, resource: &Resource) {
        match self.introduction.clone() {
            Some(introduction) => self.join(link, address, resource, introduction),
            None => self.connect_to_secondary(link, address, resource),
        }
    }

    /// By protocol 1.
    #[inline(never)]
    fn join(&mut self, link: LinkId, address: Address, resource: &Resource, introduction: Introduction) {
        let (outbox, unsent) = outbox(MAX_UNSENT_SAID);
        let hello = Hello {
            protocols: PROTOCOLS,
            version: env!("CARGO_PKG_VERSION").to_string(),
            node: introduction.node,
            resource: resource.name.clone(),
            role: introduction.role,
            priority: resource.priority,
            voters: Voters::of(resource),
            asks_holder: true,
            life: introduction.life,
        };
        let caller = Caller::new(&self.dialer, address, resource);
        let (news, networks) = (self.news.clone(), Rc::clone(&self.ways));
        let is_up = Rc::new(Cell::new(false));
        let up = Rc::clone(&is_up);
        // What the handshake needs is not kept for as long as the connection.
        let joined = apart(|| caller.call(&hello));
        let task = tokio::task::spawn_local(async move {
            let event = match joined.await {
                Ok((line, node)) => {
                    up.set(true);
                    let _ = news.send(Input::Link(link, LinkEvent::Welcome(node)).into()).await;
                    let hear = async |heard| {
                        match heard {
                            ways::Heard::Message(list) => {
                                let heard = Box::new(Heard::decode(&list).map_err(NetError::from)?);
                                let _ = news.send(Input::Link(link, LinkEvent::Heard(heard)).into()).await;
                            }
                            ways::Heard::Way(report) => _ = networks.put(report),
                        }
                        Ok(())
                    };
                    match line.converse(unsent, hear).await {
                        Some(error) => LinkEvent::Failed(error.to_string()),
                        // It was closed here.
                        None => return,
                    }
                }
                Err(JoinError::Call(CallError::Session(SessionError::Refused(list)))) => {
                    let message = list.str("errmsg").unwrap_or("without a reason").to_string();
                    LinkEvent::Refused { message, priority: None }
                }
                Err(error) => LinkEvent::Failed(error.to_string()),
            };
            let _ = news.send(Input::Link(link, event).into()).await;
        });
        let abort = Some(task.abort_handle());
        let open = Open { task: abort, outbox: Some(outbox), last_words: Some(LastWords { task, is_up }) };
        self.open.insert(link, open);
        self.forget_ended();
    }

    /// Says something over a connection of protocol 1.
    pub(super) fn say(&mut self, link: LinkId, said: &Said) {
        if !self.push(link, said.encode()) && self.open.remove(&link).is_some() {
            self.tell(Input::Link(link, LinkEvent::Failed(DOES_NOT_READ.to_string())));
        }
    }

    /// Waits until everything has left that was said over connections which are closed.
    pub(super) async fn say_all(&mut self) {
        for task in std::mem::take(&mut self.closing) {
            let _ = task.await;
        }
    }

    /// Closes a connection. What was said over one of protocol 1 leaves first.
    pub(super) fn disconnect(&mut self, link: LinkId) {
        let Some(mut open) = self.open.remove(&link) else { return };
        self.closing.retain(|task| !task.is_finished());
        // Over one that is still being made nothing has been said: a host that is cut off must not hold up the end.
        let last_words = open.last_words.take().filter(|words| words.is_up.get());
        if let (Some(LastWords { task, .. }), true) = (last_words, self.closing.len() < MAX_CLOSING) {
            open.outbox = None;
            let patience = tokio::task::spawn_local(async move {
                let abort = task.abort_handle();
                if tokio::time::timeout(CLOSE_TIME, task).await.is_err() {
                    abort.abort();
                }
            });
            self.closing.push(patience);
            // It ends by itself.
            open.task = None;
        }
    }

    /// Tells the core in the next turn.
    fn tell(&self, input: Input) {
        let news = self.news.clone();
        tokio::task::spawn_local(async move { news.send(input.into()).await });
    }

    fn push(&self, link: LinkId, message: List) -> bool {
        let outbox = self.open.get(&link).and_then(|open| open.outbox.as_ref());
        outbox.is_some_and(|outbox| outbox.put(message).is_ok())
    }

    fn forget_ended(&mut self) {
        self.open.retain(|_, open| open.task.as_ref().is_some_and(|task| !task.is_finished()));
    }
}

/// Why there is no session.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    /// It knows us neither by address nor by key, as a rule: strangers are not answered.
    #[error("it closes the connection from {from} without an answer. {}", why_strange(from, called, *has_key))]
    HungUp { from: IpAddr, called: Vec<Address>, has_key: bool },
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Net(#[from] NetError),
}

/// Why another node does not know this one. `called`: where the others expect it, by its own file.
fn why_strange(from: &IpAddr, called: &[Address], has_key: bool) -> String {
    let ways: Vec<&Address> = called.iter().flat_map(Address::ways).collect();
    let is_elsewhere = !ways.is_empty() && ways.iter().all(|way| matches!(way.host, Host::Ip(ip) if ip != *from));
    let names = ways.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ");
    let known = if names.is_empty() {
        "its log says who may call".to_string()
    } else {
        format!("the file here says that it is {names}")
    };
    if has_key {
        return format!(
            "As a rule the file there does not have this node yet, or has another secret: copy the file there, and type there: hastmonctl reload. Or it \
             is being restarted, or is of a version that knows nodes by their addresses alone ({known})"
        );
    }
    if is_elsewhere {
        return format!(
            "The file here says that this node is {names}, and so do the others, as a rule: if it has moved, correct its address in the file, copy \
             that to all nodes, and type there: hastmonctl reload. With a `secret` it is heard from any address"
        );
    }
    format!(
        "As a rule the file there does not have this node yet: copy the file there, and type there: hastmonctl reload. Or it is being restarted, or \
         knows this node by another address ({known}); with a `secret` it is heard from any"
    )
}

/// What one task needs to talk to a remote.
#[derive(Debug)]
struct Caller {
    called: Vec<Address>,
    dialer: Dialer,
    address: Address,
    not_there: Vec<String>,
    resource: String,
    key: Option<Key>,
    timeout: Duration,
}

impl Caller {
    fn new(dialer: &Dialer, address: Address, resource: &Resource) -> Self {
        Self {
            called: resource.called.clone(),
            dialer: Dialer { own: literal(&resource.called), ..dialer.clone() },
            not_there: resource.not_at(&address),
            address,
            resource: resource.name.clone(),
            key: resource.key.clone(),
            timeout: resource.timeout,
        }
    }

    /// Opens a link of protocol 1; says who is at its other end.
    fn call(self, hello: &Hello) -> impl Future<Output = Result<(Line, String), JoinError>> + use<> {
        let Self { called, dialer, address, not_there, key, timeout, .. } = self;
        let has_key = key.is_some();
        let hello = if has_key { tag::with_called(hello.encode(), &called) } else { hello.encode() };
        let call = Box::new(Call { dialer, address, not_there, key, hello, timeout });
        async move {
            let (line, answer) = call.open().await.map_err(|error| match error {
                CallError::HungUp { from } => JoinError::HungUp { from, called, has_key },
                error => error.into(),
            })?;
            Ok((line, Welcome::decode(&answer).map_err(NetError::from)?.node))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_others_do_not_have_in_their_file_yet_hears_what_to_do() {
        let told =
            JoinError::HungUp { from: IpAddr::from([192, 0, 2, 1]), called: Vec::new(), has_key: false }.to_string();
        let usual = "As a rule the file there does not have this node yet: copy the file there, and type there: hastmonctl reload.";
        assert!(
            told.starts_with("it closes the connection from 192.0.2.1 without an answer. ") && told.contains(usual),
            "{told}"
        );
        let called = ["192.0.2.7", "192.0.2.1"].map(|address| address.parse().unwrap());
        let of = |called: &[Address]| why_strange(&IpAddr::from([192, 0, 2, 1]), called, false);
        assert!(of(&called).starts_with(usual), "it calls from one of its addresses");
        assert!(of(&called[..1]).starts_with("The file here says that this node is 192.0.2.7"));
        let with_key = why_strange(&IpAddr::from([192, 0, 2, 1]), &called[..1], true);
        assert!(with_key.contains("another secret") && with_key.contains("it is 192.0.2.7"), "{with_key}");
    }
}
