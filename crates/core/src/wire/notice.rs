//! The notice to a host that was replaced or removed. It takes the place of the welcome, so the handshake authenticates
//! it, unlike a refusal.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::nv::{List, nth};
use crate::config::MAX_NODES;
use crate::hosts::{Fate, NodeHost};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notice {
    /// The sender.
    pub(crate) node: String,
    pub(crate) fate: Fate,
    /// The highest epoch that the sender knows.
    pub(crate) epoch: u64,
    /// The other hosts that have dropped the receiver too.
    pub(crate) confirmed_by: Vec<NodeHost>,
}

impl Notice {
    pub(crate) fn encode(&self) -> List {
        let list = List::new().with_str("node", &self.node).with_str("dismissed", &self.fate.to_string());
        self.confirmed_by.iter().enumerate().fold(list.with_u64("epoch", self.epoch), |list, (at, host)| {
            list.with_str(&nth("by", at), &host.node).with_str(&nth("endpoints", at), &host.endpoints)
        })
    }

    /// Returns `None` for any other answer to a hello.
    pub(crate) fn decode(list: &List) -> Option<Self> {
        let host = |at| {
            let endpoints = list.str(&nth("endpoints", at)).unwrap_or_default().into();
            Some(NodeHost { node: list.str(&nth("by", at))?.into(), endpoints })
        };
        Some(Self {
            fate: list.str("dismissed")?.parse().ok()?,
            node: list.str("node")?.into(),
            epoch: list.u64("epoch")?,
            confirmed_by: (0..MAX_NODES).map_while(host).collect(),
        })
    }

    /// The notice as the text of a refusal. Both sides log it.
    pub(crate) fn describe(&self, former: &str) -> String {
        alloc::format!(
            "according to {}, the host that connects as {former} was {}: stop and disable hastmon on that host",
            self.node,
            self.fate
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_notice_is_read_and_written() {
        for (word, fate) in [("replaced", Fate::Replaced), ("removed", Fate::Removed)] {
            let list = List::new().with_str("node", "a").with_str("dismissed", word).with_u64("epoch", 7);
            let list = list.with_str("by0", "w").with_str("endpoints0", "192.0.2.3 8457");
            let confirmed_by = [NodeHost { node: "w".into(), endpoints: "192.0.2.3 8457".into() }].into();
            let notice = Notice { node: "a".into(), fate, epoch: 7, confirmed_by };
            assert_eq!(notice.encode(), list);
            assert_eq!(Notice::decode(&list), Some(notice));
        }
    }
}
