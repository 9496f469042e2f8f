//! The format of calls: requests that need I/O, so that the daemon answers them outside the core. A call is a list with
//! the field `op`. It arrives on the control socket or from another node.

use alloc::format;
use alloc::string::{String, ToString};
use core::time::Duration;

use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::Request;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Sends the enclosed request to another node.
pub const RELAY: &str = "relay";
/// Asks for the view of the whole cluster.
pub const CLUSTER: &str = "cluster";
/// Asks for one node's part of that view.
pub const REPORT: &str = "report";
/// Asks for the merged history of all nodes.
pub const CLUSTER_HISTORY: &str = "cluster_history";
/// Asks for one node's history.
pub const HISTORY: &str = "history";
/// Asks which configurations a node has had.
pub const LINEAGE: &str = "lineage";
/// The field of that reply with advice, if the node knows that it is outdated.
pub const OUTDATED: &str = "outdated";
/// Asks what a reload would interrupt. The caller has parsed the file, so the daemon reads and runs nothing. It does not
/// count as read-only, because its reply would confirm a guessed password.
pub const RELOAD_PLAN: &str = "reload_plan";
/// Has a node send a test to the receivers of its alerts.
pub const ALERT_TEST: &str = "alert_test";
/// Sends a standby the TCP connections of floating addresses.
pub const CONNECTIONS: &str = "connections";
/// Reports the beginning or the end of a client hold.
pub const CLIENT_HOLD: &str = "client_hold";

/// The field that replaces any reply on the control socket if the user may not send the request. It holds the reason.
pub const DENIED: &str = "denied";

/// A call looks like a control request with this command number.
const CMD_CALL: u8 = 200;

/// Advice for a host that does not answer.
pub const UNREACHABLE_ADVICE: &str =
    "check the power, cable and firewall of that host, and its address in the local configuration";

/// Why a call has no result. Each text names the node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum CallError {
    /// The request was not sent.
    #[error("{0}")]
    Unreachable(String),
    /// The node's release does not know the request, and has done nothing.
    #[error("{0}")]
    TooOld(String),
    /// The request was sent, and its outcome is unknown.
    #[error("{0}")]
    Lost(String),
    #[error("{0}")]
    Refused(String),
}

impl CallError {
    /// The error for a node whose release does not know a request.
    pub fn too_old(node: &str) -> Self {
        Self::TooOld(format!("{node} runs an earlier release of hastmon that does not know this request: upgrade it"))
    }

    /// The reply of a daemon that could not relay a request.
    pub fn encode(&self) -> List {
        List::new().with_u8s("call_error", &serde_json::to_vec(self).unwrap_or_default())
    }

    /// Returns `None` if the reply is not an error.
    pub fn decode(reply: &List) -> Option<Self> {
        serde_json::from_slice(reply.u8s("call_error")?).ok()
    }
}

/// Begins a call.
pub fn op(name: &str) -> List {
    List::new().with_u8("cmd", CMD_CALL).with_u8("type", 1).with_str("op", name)
}

/// The reply to a call that has failed.
pub fn failure(why: &str) -> List {
    List::new().with_str("errmsg", why)
}

/// Turns a [`failure`] into an error.
pub fn checked(reply: List) -> Result<List, CallError> {
    match reply.str("errmsg") {
        Some(why) => Err(CallError::Refused(why.to_string())),
        None => Ok(reply),
    }
}

/// Adds a value to a call or a reply.
pub fn with_json(list: List, value: &impl Serialize) -> List {
    list.with_u8s("json", &serde_json::to_vec(value).unwrap_or_default())
}

/// Reads the value that [`with_json`] has added.
pub fn json_of<T: DeserializeOwned>(list: &List) -> Result<T, CallError> {
    serde_json::from_slice(list.u8s("json").unwrap_or_default())
        .map_err(|error| CallError::Refused(format!("a message of hastmon cannot be read: {error}")))
}

/// A request for another node.
#[derive(Debug)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Relay {
    pub to: String,
    /// The operator's user name.
    pub by: String,
    pub timeout: Duration,
    pub message: List,
}

impl Relay {
    /// The request for the control socket.
    pub fn encode(&self) -> List {
        let timeout_ms = u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX);
        let list = op(RELAY).with_str("to", &self.to).with_str("by", &self.by).with_u32("timeout_ms", timeout_ms);
        list.with_u8s("message", &self.message.encode())
    }

    /// Returns `None` for a malformed request, and for one that would be relayed again.
    pub fn decode(list: &List) -> Option<Self> {
        Some(Self {
            to: list.str("to")?.to_string(),
            by: list.str("by")?.to_string(),
            timeout: Duration::from_millis(list.u32("timeout_ms")?.into()),
            message: List::decode(list.u8s("message")?).ok().filter(|message| message.str("op") != Some(RELAY))?,
        })
    }
}

/// Whether a request or a call changes nothing on any node.
pub fn is_read_only(message: &List) -> bool {
    match message.str("op") {
        Some(RELAY) => Relay::decode(message).is_some_and(|relay| is_read_only(&relay.message)),
        Some(op) => [CLUSTER, REPORT, LINEAGE, CLUSTER_HISTORY, HISTORY].contains(&op),
        None => {
            matches!(Request::decode(message), Ok(Request::Status { .. } | Request::Explain { .. } | Request::About))
        }
    }
}
