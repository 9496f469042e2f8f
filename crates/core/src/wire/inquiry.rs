//! The question of a node that is about to try a script: what another one knows of the resource. It has a connection of its own, in the place of a
//! [`Hello`](super::peer::Hello); its answer is a [`StatusReply`](super::reply::StatusReply), and with a key only who has that can read it.
//! Decides what a message says; never what is known.

use alloc::borrow::ToOwned;
use alloc::string::String;

use super::nv::List;

/// The first message of such a connection, and the last but for its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The caller's program.
    pub version: String,
    /// The caller's name.
    pub node: String,
    /// What it is about.
    pub resource: String,
}

impl Inquiry {
    /// The message.
    pub fn encode(&self) -> List {
        let list = List::new().with_u8("inquiry", 1).with_str("version", &self.version);
        list.with_str("node", &self.node).with_str("resource", &self.resource)
    }

    /// Reads it; `None`: it is another first message.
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
    fn an_inquiry_reads_as_it_was_written_and_is_no_other_first_message() {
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
