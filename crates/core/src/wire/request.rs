//! Requests: the first message that a client sends, over the network or on the control socket.
//!
//! This module decodes requests and chooses the reply to a malformed one. Authorization happens elsewhere.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::nv::{List, nth};
use super::operation::Operation;
use super::v0_signature::Signature;
use crate::replication::{Discard, Initialization, ReplicaCommand};
use crate::time::Duration;
use crate::types::{ErrorCode, Role};

/// Maximum number of resources in one request. A node is not designed for this many, and `all` selects every resource
/// anyway.
pub const MAX_RESOURCES: usize = 10_000;
/// As the only name in a request, this selects every configured resource.
pub const ALL_RESOURCES: &str = "all";

const TYPE_CONTROL: u8 = 1;
const TYPE_COMPLAINT: u8 = 2;
const CMD_SET_ROLE: u8 = 1;
const CMD_STATUS: u8 = 2;
/// This command and the following ones are extensions. Legacy nodes reply to them with "not implemented".
const CMD_RELOAD: u8 = 3;
const CMD_SWITCHOVER: u8 = 4;
const CMD_PAUSE: u8 = 7;
const CMD_RESUME: u8 = 8;
const CMD_EXPLAIN: u8 = 16;
const CMD_ABOUT: u8 = 17;
const CMD_LEAVE: u8 = 18;
const CMD_IN_SYNC: u8 = 40;
const CMD_RESTART_REPLICA: u8 = 41;
const CMD_REBUILD_REPLICA: u8 = 42;
const CMD_CONFIRM_LOSS: u8 = 43;
const CMD_INIT_REPLICA: u8 = 44;
const CMD_INIT_SOURCE: u8 = 45;
const CMD_RECOVER_FILES: u8 = 46;
const CMD_YIELD_FILES: u8 = 47;
const CMD_REPLACE_FILES: u8 = 48;
const CMD_PREVIEW_RECOVERY: u8 = 49;
const CMD_OPERATE: u8 = 50;
const CMD_DISCARD_FILES: u8 = 51;

/// A random value that links the two connections of a handshake. Only the secondary and its primary know it.
pub type Token = [u8; 16];

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Request {
    /// The first step of a primary's handshake. The reply is a token or a refusal.
    Handshake {
        /// The resource for which the sender is primary.
        resource: String,
        /// The sender's priority; 0 if it sent none.
        priority: i32,
    },
    /// The second step of a primary's handshake, on a separate connection.
    HandshakeToken {
        /// The resource for which the sender is primary.
        resource: String,
        /// The token received in the first step.
        token: Token,
        /// Always 0 from a legacy node; also 0 if the field is missing.
        resuid: u64,
    },
    /// A witness sees no primary running the resource. There is no reply.
    Complaint {
        /// The resource that does not run.
        resource: String,
    },
    /// Sets a role. The reply contains the previous roles.
    SetRole {
        /// The new role.
        role: Role,
        /// At least one resource name; may be [`ALL_RESOURCES`].
        resources: Vec<String>,
        /// Extension: become primary without a quorum, because the operator asserts that no other node runs the
        /// resource.
        force: bool,
    },
    /// Hands a resource that runs here over to another node. An extension, for the control socket only.
    Switchover {
        /// The resource.
        resource: String,
        /// The target node; `None` selects the best node that is ready.
        to: Option<String>,
    },
    /// Acts on the replicated data of this node. The reply is a [`PauseReply`](super::reply::PauseReply) with one entry.
    /// An extension, for the control socket only.
    Replica {
        /// The resource.
        resource: String,
        /// The command.
        command: ReplicaCommand,
    },
    /// Asks why a resource runs where it does. An extension, for the control socket only.
    Explain {
        /// The resource.
        resource: String,
        /// Leave out the general rules.
        is_brief: bool,
    },
    /// Suspends starts, stops and takeovers in the whole cluster. An extension, for the control socket only.
    Pause {
        /// At least one resource name; may be [`ALL_RESOURCES`].
        resources: Vec<String>,
        /// The operator.
        by: String,
        /// The length of the pause, in millisecond precision; `None` means until it is resumed.
        span: Option<Duration>,
    },
    /// Ends a pause. An extension, for the control socket only.
    Resume {
        /// At least one resource name; may be [`ALL_RESOURCES`].
        resources: Vec<String>,
    },
    /// Stops, starts or restarts resources, or drains a node of them. The reply is that of a pause. An extension.
    Operate {
        /// At least one resource name; may be [`ALL_RESOURCES`].
        resources: Vec<String>,
        /// The command.
        operation: Operation,
        /// The operator.
        by: String,
    },
    /// Reloads the configuration. An extension, for the control socket only.
    Reload,
    /// Asks for the settings that the daemon actually uses, which may differ from the configuration. An extension, for
    /// the control socket only.
    About,
    /// Makes the daemon exit and leave its resources running for the next daemon. Closing the connection is the reply.
    /// An extension, for the control socket only.
    Leave,
    /// Asks for the status of resources. Witnesses also use this request to poll.
    Status {
        /// At least one resource name; may be [`ALL_RESOURCES`].
        resources: Vec<String>,
    },
}

/// The transport of a request. Legacy nodes order the fields differently for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via<'a> {
    /// From hastmonctl to its own daemon.
    ControlSocket,
    /// To another node, signed when there is a key.
    Network(Option<&'a Signature>),
}

/// Why a list is not a valid request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// A handshake or complaint names no resource.
    #[error("the request names no resource")]
    NoResource,
    /// The type is neither control nor complaint.
    #[error("the request has the unknown type {0}")]
    UnknownType(u8),
    /// The token has the wrong length.
    #[error("the request has a token of {0} bytes")]
    TokenSize(usize),
    /// A control request has no command.
    #[error("the control request has no command")]
    NoCommand,
    /// A control request has an unknown command.
    #[error("the control request has the unknown command {0}")]
    UnknownCommand(u8),
    /// A control request names no resource.
    #[error("the control request names no resource")]
    NoResources,
    /// A control request names more than [`MAX_RESOURCES`] resources.
    #[error("the control request names more than {MAX_RESOURCES} resources")]
    TooManyResources,
    /// A set role request has no role, or an unknown role number.
    #[error("the control request asks for a role that does not exist")]
    NotARole,
}

impl RequestError {
    /// Returns the error code to send before closing the connection. `None` means no reply, which matches legacy nodes.
    pub const fn reply_code(self) -> Option<ErrorCode> {
        match self {
            Self::NoResource | Self::UnknownType(_) | Self::TokenSize(_) => None,
            Self::UnknownCommand(_) => Some(ErrorCode::NotImplemented),
            Self::NoCommand | Self::NoResources | Self::TooManyResources | Self::NotARole => Some(ErrorCode::Invalid),
        }
    }
}

impl Request {
    /// The request that makes the receiving node primary without a vote.
    pub fn force_primary(resource: &str) -> Self {
        Self::SetRole { role: Role::Primary, resources: [resource.to_owned()].into(), force: true }
    }

    /// Encodes the request with the field order of legacy nodes. The signature comes last in the first handshake step,
    /// and first in all other requests.
    pub fn encode(&self, via: Via<'_>) -> List {
        match self {
            Self::Handshake { resource, priority } => {
                sign(via, List::new().with_str("resource", resource).with_i32("priority", *priority))
            }
            Self::HandshakeToken { resource, token, resuid } => sign(via, List::new())
                .with_str("resource", resource)
                .with_u8s("token", token)
                .with_u64("resuid", *resuid),
            Self::Complaint { resource } => {
                sign(via, List::new()).with_str("resource", resource).with_u8("type", TYPE_COMPLAINT)
            }
            Self::SetRole { role, resources, force } => {
                encode_control(via, CMD_SET_ROLE, Some(*role), resources).with_flag("force", *force)
            }
            Self::Switchover { resource, to } => {
                encode_control(via, CMD_SWITCHOVER, None, core::slice::from_ref(resource))
                    .with_some(to.as_ref(), |list, node| list.with_str("node", node))
            }
            Self::Replica { resource, command } => {
                let (cmd, nodes): (u8, &[String]) = match command {
                    ReplicaCommand::InSync(nodes) => (CMD_IN_SYNC, nodes),
                    ReplicaCommand::Restart => (CMD_RESTART_REPLICA, &[]),
                    ReplicaCommand::Rebuild => (CMD_REBUILD_REPLICA, &[]),
                    ReplicaCommand::Recover => (CMD_RECOVER_FILES, &[]),
                    ReplicaCommand::PreviewRecovery => (CMD_PREVIEW_RECOVERY, &[]),
                    ReplicaCommand::RecoverReplacing => (CMD_REPLACE_FILES, &[]),
                    ReplicaCommand::Discard(_) => (CMD_DISCARD_FILES, &[]),
                    ReplicaCommand::YieldFiles => (CMD_YIELD_FILES, &[]),
                    ReplicaCommand::Confirm => (CMD_CONFIRM_LOSS, &[]),
                    ReplicaCommand::Init(Initialization::Replica) => (CMD_INIT_REPLICA, &[]),
                    ReplicaCommand::Init(_) => (CMD_INIT_SOURCE, &[]),
                };
                let mut list = encode_control(via, cmd, None, core::slice::from_ref(resource));
                if let ReplicaCommand::Init(Initialization::Format(kind)) = command {
                    list = list.with_str("format", kind);
                }
                if let ReplicaCommand::Discard(Discard { node, listed }) = command {
                    list = list
                        .with_str("listed", listed)
                        .with_some(node.as_ref(), |list, node| list.with_str("node", node));
                }
                nodes.iter().enumerate().fold(list, |list, (at, node)| list.with_str(&nth("node", at), node))
            }
            Self::Explain { resource, is_brief } => {
                encode_control(via, CMD_EXPLAIN, None, core::slice::from_ref(resource)).with_flag("brief", *is_brief)
            }
            Self::Status { resources } => encode_control(via, CMD_STATUS, None, resources),
            Self::Operate { resources, operation, by } => {
                operation.append_to(encode_control(via, CMD_OPERATE, None, resources)).with_str("by", by)
            }
            Self::Reload => encode_control(via, CMD_RELOAD, None, &[]),
            Self::About => encode_control(via, CMD_ABOUT, None, &[]),
            Self::Leave => encode_control(via, CMD_LEAVE, None, &[]),
            Self::Pause { resources, by, span } => {
                let list = encode_control(via, CMD_PAUSE, None, resources).with_str("by", by);
                let ms = span.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
                list.with_some(ms, |list, ms| list.with_u64("span_ms", ms))
            }
            Self::Resume { resources } => encode_control(via, CMD_RESUME, None, resources),
        }
    }

    /// Decodes a request. Use [`Signature::decode`] to read its signature, if any.
    pub fn decode(list: &List) -> Result<Self, RequestError> {
        match list.u8("type") {
            Some(TYPE_CONTROL) => decode_control(list),
            Some(TYPE_COMPLAINT) => Ok(Self::Complaint { resource: decode_resource(list)? }),
            Some(number) => Err(RequestError::UnknownType(number)),
            None => decode_handshake(list),
        }
    }
}

fn sign(via: Via<'_>, list: List) -> List {
    match via {
        Via::Network(Some(signature)) => signature.append_to(list),
        Via::Network(None) | Via::ControlSocket => list,
    }
}

fn encode_control(via: Via<'_>, cmd: u8, role: Option<Role>, resources: &[String]) -> List {
    let mut list = sign(via, List::new());
    if via != Via::ControlSocket {
        list = list.with_u8("type", TYPE_CONTROL);
    }
    list = list.with_u8("cmd", cmd).with_some(role, |list, role| list.with_u8("role", role.to_wire()));
    for (i, resource) in resources.iter().enumerate() {
        list = list.with_str(&format!("resource{i}"), resource);
    }
    if via == Via::ControlSocket {
        list = list.with_u8("type", TYPE_CONTROL);
    }
    list
}

fn decode_control(list: &List) -> Result<Request, RequestError> {
    let resource = || list.str("resource0").map(ToOwned::to_owned).ok_or(RequestError::NoResources);
    Ok(match list.u8("cmd").ok_or(RequestError::NoCommand)? {
        CMD_SET_ROLE => {
            let resources = decode_resources(list)?;
            let role = list.u8("role").and_then(Role::from_wire).ok_or(RequestError::NotARole)?;
            Request::SetRole { role, resources, force: list.flag("force") }
        }
        CMD_STATUS => Request::Status { resources: decode_resources(list)? },
        CMD_OPERATE => Request::Operate {
            operation: Operation::decode(list).ok_or(RequestError::UnknownCommand(CMD_OPERATE))?,
            resources: decode_resources(list)?,
            by: list.str("by").unwrap_or_default().to_owned(),
        },
        CMD_RELOAD => Request::Reload,
        CMD_SWITCHOVER => Request::Switchover { resource: resource()?, to: list.str("node").map(ToOwned::to_owned) },
        CMD_PAUSE => Request::Pause {
            resources: decode_resources(list)?,
            by: list.str("by").unwrap_or_default().to_owned(),
            span: list.u64("span_ms").map(Duration::from_millis),
        },
        CMD_RESUME => Request::Resume { resources: decode_resources(list)? },
        CMD_IN_SYNC => {
            let nodes = list.numbered("node").into_iter().map(ToOwned::to_owned).collect();
            Request::Replica { resource: resource()?, command: ReplicaCommand::InSync(nodes) }
        }
        CMD_RESTART_REPLICA => Request::Replica { resource: resource()?, command: ReplicaCommand::Restart },
        CMD_RECOVER_FILES => Request::Replica { resource: resource()?, command: ReplicaCommand::Recover },
        CMD_PREVIEW_RECOVERY => Request::Replica { resource: resource()?, command: ReplicaCommand::PreviewRecovery },
        CMD_REPLACE_FILES => Request::Replica { resource: resource()?, command: ReplicaCommand::RecoverReplacing },
        CMD_DISCARD_FILES => {
            let (node, listed) = (list.str("node").map(Into::into), list.str("listed").unwrap_or_default().into());
            Request::Replica { resource: resource()?, command: ReplicaCommand::Discard(Discard { node, listed }) }
        }
        CMD_YIELD_FILES => Request::Replica { resource: resource()?, command: ReplicaCommand::YieldFiles },
        CMD_CONFIRM_LOSS => Request::Replica { resource: resource()?, command: ReplicaCommand::Confirm },
        CMD_REBUILD_REPLICA => Request::Replica { resource: resource()?, command: ReplicaCommand::Rebuild },
        cmd @ (CMD_INIT_REPLICA | CMD_INIT_SOURCE) => {
            let source = list.str("format").map_or(Initialization::Source, |kind| Initialization::Format(kind.into()));
            let order = if cmd == CMD_INIT_SOURCE { source } else { Initialization::Replica };
            Request::Replica { resource: resource()?, command: ReplicaCommand::Init(order) }
        }
        CMD_EXPLAIN => Request::Explain { resource: resource()?, is_brief: list.flag("brief") },
        CMD_ABOUT => Request::About,
        CMD_LEAVE => Request::Leave,
        cmd => return Err(RequestError::UnknownCommand(cmd)),
    })
}

/// Decodes the resource names of a request. There must be at least one.
fn decode_resources(list: &List) -> Result<Vec<String>, RequestError> {
    let named = list.numbered("resource");
    match named.len() {
        0 => Err(RequestError::NoResources),
        1..=MAX_RESOURCES => Ok(named.into_iter().map(ToOwned::to_owned).collect()),
        _ => Err(RequestError::TooManyResources),
    }
}

fn decode_handshake(list: &List) -> Result<Request, RequestError> {
    let resource = decode_resource(list)?;
    let Some(token) = list.u8s("token") else {
        return Ok(Request::Handshake { resource, priority: list.i32("priority").unwrap_or(0) });
    };
    let token = token.try_into().map_err(|_| RequestError::TokenSize(token.len()))?;
    Ok(Request::HandshakeToken { resource, token, resuid: list.u64("resuid").unwrap_or(0) })
}

fn decode_resource(list: &List) -> Result<String, RequestError> {
    list.str("resource").map(ToOwned::to_owned).ok_or(RequestError::NoResource)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::collection::vec as many;
    use proptest::prelude::*;

    #[test]
    fn fields_that_legacy_nodes_may_omit_default_to_zero() {
        let list = List::new().with_str("resource", "res");
        assert_eq!(Request::decode(&list), Ok(Request::Handshake { resource: "res".into(), priority: 0 }));
        let list = list.with_u8s("token", &[7; 16]);
        let request = Request::HandshakeToken { resource: "res".into(), token: [7; 16], resuid: 0 };
        assert_eq!(Request::decode(&list), Ok(request));
    }

    #[test]
    fn unforced_set_role_is_encoded_as_by_legacy_nodes() {
        let request = |force| Request::SetRole { role: Role::Primary, resources: vec!["res".into()], force };
        let list = request(false).encode(Via::ControlSocket);
        assert_eq!(list.u8("force"), None);
        assert_eq!(Request::decode(&list.clone().with_u8("force", 0)), Ok(request(false)));
        assert_eq!(request(true).encode(Via::ControlSocket), list.with_u8("force", 1));
    }

    #[test]
    fn resources_are_read_up_to_the_first_gap() {
        let list = List::new()
            .with_u8("type", 1)
            .with_u8("cmd", 2)
            .with_str("resource1", "b")
            .with_str("resource0", "a")
            .with_str("resource3", "d");
        assert_eq!(Request::decode(&list), Ok(Request::Status { resources: vec!["a".into(), "b".into()] }));
    }

    #[test]
    fn a_request_for_more_resources_than_the_limit_is_refused() {
        let request = |count| Request::Status { resources: vec!["res".into(); count] };
        let list = request(MAX_RESOURCES).encode(Via::ControlSocket);
        assert_eq!(Request::decode(&list), Ok(request(MAX_RESOURCES)));
        let list = request(MAX_RESOURCES + 1).encode(Via::ControlSocket);
        assert_eq!(Request::decode(&list), Err(RequestError::TooManyResources));
    }

    #[test]
    fn each_malformed_request_gets_its_own_error() {
        let control = || List::new().with_u8("type", 1);
        for (list, error, answer) in [
            (List::new(), RequestError::NoResource, None),
            (List::new().with_u8("type", 2), RequestError::NoResource, None),
            (List::new().with_u8("type", 3), RequestError::UnknownType(3), None),
            (List::new().with_str("resource", "r").with_u8s("token", &[0; 15]), RequestError::TokenSize(15), None),
            (control(), RequestError::NoCommand, Some(ErrorCode::Invalid)),
            (control().with_u8("cmd", 9), RequestError::UnknownCommand(9), Some(ErrorCode::NotImplemented)),
            (control().with_u8("cmd", 2), RequestError::NoResources, Some(ErrorCode::Invalid)),
            (control().with_u8("cmd", 4).with_str("node", "b"), RequestError::NoResources, Some(ErrorCode::Invalid)),
            (control().with_u8("cmd", 1).with_str("resource0", "r"), RequestError::NotARole, Some(ErrorCode::Invalid)),
        ] {
            assert_eq!(Request::decode(&list), Err(error));
            assert_eq!(error.reply_code(), answer);
        }
    }

    fn request() -> impl Strategy<Value = Request> {
        let resource = || "[a-z0-9]{0,20}";
        prop_oneof![
            (resource(), any::<i32>()).prop_map(|(resource, priority)| Request::Handshake { resource, priority }),
            (resource(), any::<Token>(), any::<u64>()).prop_map(|(resource, token, resuid)| Request::HandshakeToken {
                resource,
                token,
                resuid
            }),
            resource().prop_map(|resource| Request::Complaint { resource }),
            (proptest::sample::select(&Role::ALL[..]), many(resource(), 1..9), any::<bool>())
                .prop_map(|(role, resources, force)| Request::SetRole { role, resources, force }),
            (resource(), proptest::option::of(resource()))
                .prop_map(|(resource, to)| Request::Switchover { resource, to }),
            many(resource(), 1..9).prop_map(|resources| Request::Status { resources }),
            (resource(), any::<bool>()).prop_map(|(resource, is_brief)| Request::Explain { resource, is_brief }),
            (many(resource(), 1..9), resource(), proptest::option::of(any::<u64>().prop_map(Duration::from_millis)))
                .prop_map(|(resources, by, span)| Request::Pause { resources, by, span }),
            many(resource(), 1..9).prop_map(|resources| Request::Resume { resources }),
            Just(Request::Reload),
            Just(Request::Leave),
            Just(Request::About),
        ]
    }

    proptest! {
        #[test]
        fn request_round_trips_on_every_transport(request in request(), now_s: u64, auth_hash in many(any::<u8>(), 1..33)) {
            let signature = Signature { now_s, auth_hash };
            for via in [Via::ControlSocket, Via::Network(None), Via::Network(Some(&signature))] {
                let list = request.encode(via);
                prop_assert_eq!(Request::decode(&list), Ok(request.clone()));
                let signed = (via == Via::Network(Some(&signature))).then(|| signature.clone());
                prop_assert_eq!(Signature::decode(&list), signed);
            }
        }

        /// Combines the field names of requests with values of the right and the wrong type.
        #[test]
        fn any_list_gives_a_request_or_an_error(pairs in many((0..11_usize, 0..4_u8, 0..5_u8), 0..8)) {
            const NAMES: [&str; 11] = [
                "type", "cmd", "role", "resource", "resource0", "resource1", "token", "priority", "resuid", "force", "node",
            ];
            let list = pairs.iter().fold(List::new(), |list, &(name, kind, number)| match kind {
                0 => list.with_u8(NAMES[name], number),
                1 => list.with_str(NAMES[name], "res"),
                2 => list.with_u8s(NAMES[name], &[number; 16]),
                _ => list.with_u64(NAMES[name], number.into()),
            });
            if let Ok(request) = Request::decode(&list) {
                prop_assert_eq!(Request::decode(&request.encode(Via::Network(None))), Ok(request));
            }
        }
    }
}
