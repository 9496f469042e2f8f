//! Protocol 0: the messages between a connected primary and secondary after the initial request, and the refusals of a
//! handshake.
//!
//! This module defines the format, not when to send a message or on which of the two connections.

use alloc::string::{String, ToString};

use super::nv::List;
use super::request::Token;
use super::v0_signature::SignatureError;
use super::{MissingField, error_number};
use crate::types::{Role, State};

const CMD_STATE: u8 = 1;
/// The refusal after which a primary waits for the remote instead of starting. Nodes compare this text.
pub(crate) const BUSY: &str = "Busy: try again.";

/// The message that the primary sends at every heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The primary's state of the resource.
    pub state: State,
    /// Counts from 1 in each session.
    pub seq: u64,
}

impl Heartbeat {
    /// Encodes the message with the field order of legacy nodes.
    pub fn encode(&self) -> List {
        List::new().with_u8("cmd", CMD_STATE).with_u8("state", self.state.to_wire()).with_u64("seq", self.seq)
    }

    /// Reads a heartbeat.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        list.u8("cmd").filter(|&cmd| cmd == CMD_STATE).ok_or_else(|| MissingField::field("cmd"))?;
        let state = list.u8("state").map(State::from_wire).ok_or_else(|| MissingField::field("state"))?;
        let seq = list.u64("seq").ok_or_else(|| MissingField::field("seq"))?;
        Ok(Self { state, seq })
    }
}

/// A reply from the secondary, or from a node that the primary took for one, on either connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LegacyReply {
    /// The first handshake step is accepted.
    Token(Token),
    /// The second handshake step is accepted.
    Resuid(u64),
    /// The reply to a heartbeat.
    Heartbeat {
        /// The sequence number of the heartbeat.
        seq: u64,
        /// The secondary's state of the resource, or an error number.
        state: Result<State, i16>,
    },
    /// A step of the handshake is refused; see [`HandshakeRefusal`].
    Refused {
        /// The error message, for the log.
        errmsg: String,
        /// The priority of the refusing node, if it is a primary with a better priority. The connecting node then gives
        /// up its role. A legacy node treats 0 as absent and stays primary.
        priority: Option<i32>,
    },
}

impl LegacyReply {
    /// Encodes the message with the field order of legacy nodes.
    pub fn encode(&self) -> List {
        match self {
            Self::Token(token) => List::new().with_u8s("token", token),
            Self::Resuid(resuid) => List::new().with_u64("resuid", *resuid),
            Self::Heartbeat { seq, state } => {
                let list = List::new().with_u64("seq", *seq);
                match state {
                    Ok(state) => list.with_u8("state", state.to_wire()),
                    Err(error) => list.with_i16("error", *error),
                }
            }
            Self::Refused { errmsg, priority } => {
                let list = List::new().with_str("errmsg", errmsg);
                list.with_some(*priority, |list, priority| list.with_i32("priority", priority))
            }
        }
    }

    /// Decodes a reply. A message with an error text is a refusal, whatever other fields it has.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        if let Some(errmsg) = list.str("errmsg") {
            return Ok(Self::Refused { errmsg: errmsg.into(), priority: list.i32("priority") });
        }
        if let Some(token) = list.u8s("token") {
            return token.try_into().map(Self::Token).map_err(|_| MissingField::field("token"));
        }
        if let Some(resuid) = list.u64("resuid") {
            return Ok(Self::Resuid(resuid));
        }
        let seq = list.u64("seq").ok_or_else(|| MissingField::field("seq"))?;
        let state = match error_number(list.fields(), "error") {
            Some(error) => Err(error),
            None => Ok(list.u8("state").map(State::from_wire).ok_or_else(|| MissingField::field("state"))?),
        };
        Ok(Self::Heartbeat { seq, state })
    }
}

/// Why a handshake is refused. The first four texts are those of hastmon 0.3, including its spelling, because users
/// grep for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRefusal {
    /// This node is not secondary for the resource.
    #[error("Remote node acts as {0} for the resource and not as secondary.")]
    ActsAs(
        /// This node's role.
        Role,
    ),
    /// This node is primary and has a better priority.
    #[error("Remote node acts as primary with higher priority (prioty number {0}).")]
    HigherPriority(
        /// The priority of this node.
        i32,
    ),
    /// The configuration has no such resource.
    #[error("Resource not configured.")]
    NotConfigured,
    /// The peer is a friend, but not a `remote` of the resource.
    #[error("No access to the resource.")]
    NoAccess,
    /// No pending handshake has this token.
    #[error("Token is wrong or no longer valid: begin the handshake anew.")]
    WrongToken,
    /// Too many handshakes for the resource are pending, or its worker is being restarted.
    #[error("{}", BUSY)]
    Busy,
    /// The resource has a key here, and the request has no signature.
    #[error("Request is not signed: give both nodes the same key (algorithm and secret).")]
    NotSigned,
    /// The request has an invalid signature.
    #[error(transparent)]
    Signature(#[from] SignatureError),
}

impl From<HandshakeRefusal> for LegacyReply {
    fn from(refusal: HandshakeRefusal) -> Self {
        let priority = match refusal {
            HandshakeRefusal::HigherPriority(priority) => Some(priority),
            _ => None,
        };
        Self::Refused { errmsg: refusal.to_string(), priority }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    #[test]
    fn a_heartbeat_needs_its_command_state_and_number() {
        let list = List::new().with_u8("state", 3).with_u64("seq", 1);
        assert_eq!(Heartbeat::decode(&list), Err(MissingField("cmd".into())));
        assert_eq!(Heartbeat::decode(&list.clone().with_u8("cmd", 2)), Err(MissingField("cmd".into())));
        assert_eq!(Heartbeat::decode(&list.with_u8("cmd", 1)), Ok(Heartbeat { state: State::Run, seq: 1 }));
        assert_eq!(Heartbeat::decode(&List::new().with_u8("cmd", 1)), Err(MissingField("state".into())));
        let list = List::new().with_u8("cmd", 1).with_u8("state", 3).with_i32("seq", 1);
        assert_eq!(Heartbeat::decode(&list), Err(MissingField("seq".into())));
    }

    #[test]
    fn incomplete_or_malformed_reply_is_an_error() {
        assert_eq!(LegacyReply::decode(&List::new()), Err(MissingField("seq".into())));
        assert_eq!(LegacyReply::decode(&List::new().with_u64("seq", 1)), Err(MissingField("state".into())));
        assert_eq!(LegacyReply::decode(&List::new().with_u8s("token", &[1; 17])), Err(MissingField("token".into())));
    }

    #[test]
    fn reply_with_an_error_text_is_a_refusal_despite_other_fields() {
        let list = List::new().with_u8s("token", &[1; 16]).with_u64("resuid", 0).with_str("errmsg", "no");
        assert_eq!(LegacyReply::decode(&list), Ok(LegacyReply::Refused { errmsg: "no".into(), priority: None }));
    }

    #[test]
    fn an_error_number_of_zero_is_no_error() {
        let list = List::new().with_u64("seq", 1).with_i16("error", 0).with_u8("state", 5);
        assert_eq!(LegacyReply::decode(&list), Ok(LegacyReply::Heartbeat { seq: 1, state: Ok(State::Stopped) }));
    }

    fn any_reply() -> impl Strategy<Value = LegacyReply> {
        let state = prop_oneof![
            select(&State::ALL[..]).prop_map(Ok),
            any::<i16>().prop_filter("0 is no error", |&error| error != 0).prop_map(Err)
        ];
        prop_oneof![
            any::<Token>().prop_map(LegacyReply::Token),
            any::<u64>().prop_map(LegacyReply::Resuid),
            (any::<u64>(), state).prop_map(|(seq, state)| LegacyReply::Heartbeat { seq, state }),
            ("[^\0]{0,40}", option::of(any::<i32>()))
                .prop_map(|(errmsg, priority)| LegacyReply::Refused { errmsg, priority }),
        ]
    }

    proptest! {
        #[test]
        fn replies_and_heartbeats_round_trip(answer in any_reply(), state in select(&State::ALL[..]), seq: u64) {
            prop_assert_eq!(LegacyReply::decode(&answer.encode()), Ok(answer));
            let heartbeat = Heartbeat { state, seq };
            prop_assert_eq!(Heartbeat::decode(&heartbeat.encode()), Ok(heartbeat));
        }
    }
}
