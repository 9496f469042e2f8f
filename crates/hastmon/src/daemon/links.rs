//! The links that this daemon has opened to other nodes, with one task each. Forwards messages without interpreting
//! them.

use std::cell::Cell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

use hastmon_core::config::{Address, Host};
use hastmon_core::daemon::{Input, LinkCall, LinkId, Loss};
use hastmon_core::reason::NoContact;
use hastmon_core::wire::nv::List;
use tokio::sync::mpsc;

use super::News;
use crate::net::{Dialer, literal};
use crate::outbox::{Refused, outbox};
use crate::resolver::Resolver;
use crate::session::{SessionError, refusal_text};
use crate::ways::{Call, CallError, Closing, Heard, Kept};

/// The maximum number of unsent messages per link: the few that await a reply, plus the shutdown messages of all
/// resources.
const MAX_UNSENT: usize = 1024;

#[derive(Debug)]
pub(super) struct Links {
    news: mpsc::Sender<News>,
    resolver: Resolver,
    /// The source address of new connections.
    pub(super) source: Option<IpAddr>,
    open: HashMap<LinkId, Open>,
    closing: Closing,
}

#[derive(Debug)]
struct Open {
    kept: Kept,
    /// The peer has accepted the link, so messages may have been sent.
    is_up: Rc<Cell<bool>>,
}

impl Links {
    pub(super) fn new(news: mpsc::Sender<News>, resolver: Resolver) -> Self {
        Self { news, resolver, source: None, open: HashMap::new(), closing: Closing::default() }
    }

    /// The dialer for this node, which its peers expect at the addresses `called`.
    pub(super) fn dialer(&self, called: &[Address]) -> Dialer {
        Dialer { source: self.source, own: literal(called), resolver: self.resolver.clone() }
    }

    /// Opens a link and starts its task.
    pub(super) fn open(&mut self, id: LinkId, LinkCall { address, not_there, key, timeout, hello, called }: LinkCall) {
        let (outbox, unsent) = outbox(MAX_UNSENT);
        let is_up = Rc::new(Cell::new(false));
        let (news, up, has_key) = (self.news.clone(), Rc::clone(&is_up), key.is_some());
        // Boxed, so that the handshake's memory is not kept for the life of the link.
        let opened =
            Box::pin(Box::new(Call { dialer: self.dialer(&called), address, not_there, key, hello, timeout }).open());
        let task = tokio::task::spawn_local(async move {
            let tell = async |input| _ = news.send(News::Input(input)).await;
            let (line, welcome) = match opened.await {
                Ok(opened) => opened,
                Err(error) => return tell(Input::LinkLost(id, loss_of(&error, &called, has_key))).await,
            };
            up.set(true);
            tell(Input::LinkUp(id, welcome)).await;
            let hear = async |heard| {
                let input = match heard {
                    Heard::Message(message) => Input::LinkSaid(id, message),
                    Heard::Way(report) => Input::Way(id, report),
                };
                tell(input).await;
                Ok(())
            };
            if let Some(error) = line.converse(unsent, hear).await {
                tell(Input::LinkLost(id, Loss::Failed(error.to_string()))).await;
            }
        });
        self.open.insert(id, Open { kept: Kept::new(task, outbox), is_up });
    }

    /// Sends a message. Returns the loss of the link if the peer does not read its messages.
    pub(super) fn say(&mut self, id: LinkId, message: List) -> Option<Input> {
        (self.open.get(&id)?.kept.outbox.put(message) == Err(Refused::Full)).then(|| {
            self.forget(id);
            Input::LinkLost(id, Loss::Failed(SessionError::Behind.to_string()))
        })
    }

    /// Forgets a lost link.
    pub(super) fn forget(&mut self, id: LinkId) {
        self.open.remove(&id);
    }

    /// Closes a link after its queued messages have been sent.
    pub(super) fn close(&mut self, id: LinkId) {
        // Nothing was sent on a link that is not up. Do not let an unreachable host delay the shutdown.
        self.open.remove(&id).into_iter().filter(|open| open.is_up.get()).for_each(|open| self.closing.add(open.kept));
    }

    /// Closes all links and waits until that is done.
    pub(super) async fn end(mut self) {
        let open: Vec<LinkId> = self.open.keys().copied().collect();
        open.into_iter().for_each(|id| self.close(id));
        self.closing.end().await;
    }
}

fn loss_of(error: &CallError, called: &[Address], has_key: bool) -> Loss {
    match error {
        CallError::Session(SessionError::Refused(list)) => Loss::Refused(refusal_text(list).to_string()),
        CallError::HungUp { from } => Loss::Unwelcome(format!("{error}. {}", why_strange(from, called, has_key))),
        CallError::Session(_) => Loss::Unwelcome(error.to_string()),
        _ if error.kind() == NoContact::NotListening => Loss::NotListening(error.to_string()),
        CallError::Net(_) | CallError::Another(_) | CallError::Everywhere(_) => Loss::Failed(error.to_string()),
    }
}

/// The likely reasons why a peer does not know this node. `called` holds this node's addresses in its own
/// configuration.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_others_do_not_have_in_their_file_yet_hears_what_to_do() {
        let hung_up = CallError::HungUp { from: IpAddr::from([192, 0, 2, 1]) };
        let Loss::Unwelcome(told) = loss_of(&hung_up, &[], false) else { panic!() };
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
