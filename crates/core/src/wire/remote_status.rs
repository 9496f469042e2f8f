//! The status request that a node sends to a peer before a test run of a script. It uses a dedicated connection and
//! replaces the [`Hello`](super::peer::Hello). The reply is a [`StatusReply`](super::reply::StatusReply); if a key is
//! configured, only a node that has the key can read it. This module defines only the message format.

use alloc::borrow::ToOwned;
use alloc::string::String;

use super::nv::List;

/// A status request from a peer. It is the only message on its connection besides the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The sender's program version.
    pub version: String,
    /// The sender's node name.
    pub node: String,
    /// The resource whose status is requested.
    pub resource: String,
}

impl Inquiry {
    /// Encodes the message.
    pub fn encode(&self) -> List {
        let list = List::new().with_u8("inquiry", 1).with_str("version", &self.version);
        list.with_str("node", &self.node).with_str("resource", &self.resource)
    }

    /// Decodes the message. Returns `None` if it is another kind of first message.
    pub fn decode(list: &List) -> Option<Self> {
        list.u8("inquiry").filter(|inquiry| *inquiry == 1)?;
        let text = |name: &str| list.str(name).map(ToOwned::to_owned);
        Some(Self { version: text("version")?, node: text("node")?, resource: text("resource")? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inquiry_round_trips_and_is_distinct_from_hello() {
        let (version, node, resource) = ("1".to_owned(), "b".to_owned(), "web".to_owned());
        let inquiry = Inquiry { version, node, resource };
        assert_eq!(Inquiry::decode(&inquiry.encode()), Some(inquiry.clone()));
        assert!(crate::wire::peer::Hello::decode(&inquiry.encode()).is_err());
        assert_eq!(
            Inquiry::decode(&crate::testing::DaemonBench::hello_of("b", crate::types::Role::Primary, 1).encode()),
            None
        );
    }
}
