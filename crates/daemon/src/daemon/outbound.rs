//! The links that this daemon has opened to other nodes, with one task each. Forwards messages without interpreting
//! them.

use std::cell::Cell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

use hastmon_core::config::{Address, Host};
use hastmon_core::node::{Input, LinkError, LinkId, LinkParams};
use hastmon_core::reason::NoContact;
use hastmon_core::wire::nv::List;
use hastmon_host::net::multipath::{ClosingLinks, DialError, DialRequest, LinkEvent, LinkTask};
use hastmon_host::net::outbox::{OutboxError, outbox};
use hastmon_host::net::resolver::Resolver;
use hastmon_host::net::secure::{SessionError, refusal_text};
use hastmon_host::net::{Dialer, literal_ips};
use hastmon_host::os::task::spawn_local;
use tokio::sync::mpsc;

use super::LoopEvent;

/// The maximum number of unsent messages per link: the few that await a reply, plus the shutdown messages of all
/// resources.
const MAX_UNSENT: usize = 1024;

#[derive(Debug)]
pub(super) struct OutboundConnections {
    to_loop: mpsc::Sender<LoopEvent>,
    resolver: Resolver,
    /// The source address of new connections.
    pub(super) source: Option<IpAddr>,
    open: HashMap<LinkId, OpenLink>,
    closing: ClosingLinks,
}

#[derive(Debug)]
struct OpenLink {
    task: LinkTask,
    /// The peer has accepted the link, so messages may have been sent.
    is_up: Rc<Cell<bool>>,
}

impl OutboundConnections {
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>, resolver: Resolver) -> Self {
        Self { to_loop, resolver, source: None, open: HashMap::new(), closing: ClosingLinks::default() }
    }

    /// The dialer for this node, which its peers expect at the addresses `called`.
    pub(super) fn dialer(&self, called: &[Address]) -> Dialer {
        Dialer { source: self.source, own: literal_ips(called), resolver: self.resolver.clone() }
    }

    /// Opens a link and starts its task.
    pub(super) fn open(
        &mut self,
        id: LinkId,
        LinkParams { address, excluded_nodes, key, timeout, hello, own_addresses }: LinkParams,
    ) {
        let (outbox, unsent) = outbox(MAX_UNSENT);
        let is_up = Rc::new(Cell::new(false));
        let (to_loop, up, has_key) = (self.to_loop.clone(), Rc::clone(&is_up), key.is_some());
        // Boxed, so that the handshake's memory is not kept for the life of the link.
        let opened = Box::pin(
            Box::new(DialRequest {
                dialer: self.dialer(&own_addresses),
                address,
                not_there: excluded_nodes,
                key,
                hello,
                timeout,
            })
            .open(),
        );
        let task = spawn_local(async move {
            let report = async |input| _ = to_loop.send(LoopEvent::Input(input)).await;
            let (line, welcome) = match opened.await {
                Ok(opened) => opened,
                Err(error) => return report(Input::LinkLost(id, loss_of(&error, &own_addresses, has_key))).await,
            };
            up.set(true);
            report(Input::LinkUp(id, welcome)).await;
            let on_receive = async |received| {
                let input = match received {
                    LinkEvent::Message(message) => Input::LinkReply(id, message),
                    LinkEvent::NetPath(path_report) => Input::PathReport(id, path_report),
                };
                report(input).await;
                Ok(())
            };
            if let Some(error) = line.run(unsent, on_receive).await {
                report(Input::LinkLost(id, LinkError::Failed(error.to_string()))).await;
            }
        });
        self.open.insert(id, OpenLink { task: LinkTask::new(task, outbox), is_up });
    }

    /// Sends a message. Returns the loss of the link if the peer does not read its messages.
    pub(super) fn send(&mut self, id: LinkId, message: List) -> Option<Input> {
        (self.open.get(&id)?.task.outbox.put(message) == Err(OutboxError::Full)).then(|| {
            self.forget(id);
            Input::LinkLost(id, LinkError::Failed(SessionError::Behind.to_string()))
        })
    }

    /// Forgets a lost link.
    pub(super) fn forget(&mut self, id: LinkId) {
        self.open.remove(&id);
    }

    /// Closes a link after its queued messages have been sent.
    pub(super) fn close(&mut self, id: LinkId) {
        // Nothing was sent on a link that is not up. Do not let an unreachable host delay the shutdown.
        self.open.remove(&id).into_iter().filter(|open| open.is_up.get()).for_each(|open| self.closing.add(open.task));
    }

    /// Closes all links and waits until that is done.
    pub(super) async fn end(mut self) {
        let open: Vec<LinkId> = self.open.keys().copied().collect();
        open.into_iter().for_each(|id| self.close(id));
        self.closing.end().await;
    }
}

fn loss_of(error: &DialError, called: &[Address], has_key: bool) -> LinkError {
    match error {
        DialError::Session(SessionError::Refused(list)) => LinkError::Refused(refusal_text(list).to_string()),
        DialError::HungUp { from } => {
            LinkError::HandshakeFailed(format!("{error}. {}", why_unknown_to_peer(from, called, has_key)))
        }
        DialError::Session(_) => LinkError::HandshakeFailed(error.to_string()),
        _ if error.kind() == NoContact::NotListening => LinkError::NotListening(error.to_string()),
        DialError::Net(_) | DialError::WrongNode(_) | DialError::AllPathsFailed(_) => {
            LinkError::Failed(error.to_string())
        }
    }
}

/// The likely reasons why a peer does not know this node. `called` holds this node's addresses in its own
/// configuration.
fn why_unknown_to_peer(from: &IpAddr, called: &[Address], has_key: bool) -> String {
    let paths: Vec<&Address> = called.iter().flat_map(Address::paths).collect();
    let is_elsewhere = !paths.is_empty() && paths.iter().all(|path| matches!(path.host, Host::Ip(ip) if ip != *from));
    let names = paths.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ");
    let known = if names.is_empty() {
        "its log shows which addresses it accepts".to_string()
    } else {
        format!("the local configuration lists this node as {names}")
    };
    if has_key {
        return format!(
            "Usually its configuration does not list this node, or has another secret. If this host was removed, stop \
             hastmon here. Otherwise give both the current configuration, and run: hastmonctl reload. \
             Or it is restarting ({known})"
        );
    }
    if is_elsewhere {
        return format!(
            "The local configuration lists this node as {names}, and the others probably do too: if this node has \
             moved, correct its address, copy the configuration to all nodes, and run there: hastmonctl reload. With \
             a `secret`, it is accepted from any address"
        );
    }
    format!(
        "Usually its configuration does not list this node yet: copy the configuration there and run there: \
         hastmonctl reload. Or it is restarting, or knows this node by another address ({known}); with a `secret`, \
         any address is accepted"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_unknown_to_its_peer_gets_advice() {
        let hung_up = DialError::HungUp { from: IpAddr::from([192, 0, 2, 1]) };
        let LinkError::HandshakeFailed(text) = loss_of(&hung_up, &[], false) else { panic!() };
        let usual = "Usually its configuration does not list this node yet: copy the configuration there and run there: \
                     hastmonctl reload.";
        assert!(
            text.starts_with("it closes the connection from 192.0.2.1 without an answer. ") && text.contains(usual),
            "{text}"
        );
        let called = ["192.0.2.7", "192.0.2.1"].map(|address| address.parse().unwrap());
        let of = |called: &[Address]| why_unknown_to_peer(&IpAddr::from([192, 0, 2, 1]), called, false);
        assert!(of(&called).starts_with(usual), "it calls from one of its addresses");
        assert!(of(&called[..1]).starts_with("The local configuration lists this node as 192.0.2.7"));
        let with_key = why_unknown_to_peer(&IpAddr::from([192, 0, 2, 1]), &called[..1], true);
        assert!(with_key.contains("another secret") && with_key.contains("lists this node as 192.0.2.7"), "{with_key}");
    }
}
