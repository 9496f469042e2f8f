//! The trunks that this daemon has opened to those of other nodes, a task for each. Talks and tells; decides nothing.

use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

use hastmon_core::config::Address;
use hastmon_core::daemon::{Input, TrunkCall, TrunkId};
use hastmon_core::ways::Reporter;
use hastmon_core::wire::nv::List;
use tokio::sync::mpsc;

use super::News;
use crate::net::{Dialer, literal};
use crate::outbox::outbox;
use crate::resolver::Resolver;
use crate::session::SessionError;
use crate::ways::{Call, Heard, Kept};

/// Messages that may wait for a node to read them: the rounds of some heartbeats.
const MAX_UNSENT: usize = 64;

#[derive(Debug)]
pub(super) struct Trunks {
    news: mpsc::Sender<News>,
    dialer: Dialer,
    open: HashMap<TrunkId, Kept>,
}

impl Trunks {
    pub(super) fn new(news: mpsc::Sender<News>, resolver: Resolver) -> Self {
        Self { news, dialer: Dialer { source: None, own: Rc::default(), resolver }, open: HashMap::new() }
    }

    /// Connections that are made from now on leave from this address, or from one of those that the others call.
    pub(super) fn set_source<'a>(&mut self, source: Option<IpAddr>, called: impl Iterator<Item = &'a Address>) {
        (self.dialer.source, self.dialer.own) = (source, literal(called));
    }

    /// Opens a trunk, and keeps it.
    pub(super) fn open(&mut self, id: TrunkId, TrunkCall { address, not_there, key, timeout, greeting }: TrunkCall) {
        let (outbox, unsent) = outbox(MAX_UNSENT);
        let (dialer, news) = (self.dialer.clone(), self.news.clone());
        let task = tokio::task::spawn_local(async move {
            let place = address.to_string();
            let why = match Box::new(Call { dialer, address, not_there, key, hello: greeting, timeout }).open().await {
                Ok((line, _)) => {
                    let _ = news.send(News::Input(Input::TrunkUp(id))).await;
                    let hear = async |heard| {
                        let input = match heard {
                            Heard::Message(message) => Input::TrunkSaid(id, message),
                            Heard::Way(report) => Input::Way(Reporter::Trunk(id), report),
                        };
                        let _ = news.send(News::Input(input)).await;
                        Ok(())
                    };
                    line.converse(unsent, hear).await.unwrap_or(SessionError::Over).to_string()
                }
                Err(error) => error.to_string(),
            };
            log::debug!("no trunk to {place}: {why}");
            let _ = news.send(News::Input(Input::TrunkLost(id))).await;
        });
        self.open.insert(id, Kept { task: task.abort_handle(), outbox });
    }

    /// Says something; says whether the trunk is lost, because the other node does not read what it is told.
    pub(super) fn say(&mut self, id: TrunkId, message: List) -> bool {
        let is_lost = self.open.get(&id).is_some_and(|open| open.outbox.put(message).is_err());
        if is_lost {
            self.open.remove(&id);
        }
        is_lost
    }

    pub(super) fn close(&mut self, id: TrunkId) {
        self.open.remove(&id);
    }
}
