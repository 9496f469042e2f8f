//! The call by which a command prepares the container images of a resource on one node.

use hastmon_services::images::{Answer, RequestKind};
use serde::{Deserialize, Serialize};

/// The name of the call. The field `resource0` names the resource.
pub const OP: &str = "images";

/// The command repeats a call until its answer is final.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageCall {
    /// Tells one request from the next.
    pub id: u64,
    /// `None` ends the request with this ID.
    pub kind: Option<RequestKind>,
    /// The only part that will start.
    pub part: Option<String>,
}

/// The reply to an [`ImageCall`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageReply {
    /// The node that has last started containers of the resource. Empty if none has.
    pub last_node: String,
    /// `None` if this node keeps no images for the resource.
    pub answer: Option<Answer>,
}
