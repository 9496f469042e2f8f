//! The faults of a resource on one node, in a form that `apply` can compare with those before its change.

use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

/// The source of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// A failed `start` or `stop`, or a crash loop.
    Hook,
    /// A probe that fails, or has failed and never passed.
    Probe,
    /// A problem of a running part or its network, or a route that has not arrived. Kinds of later releases count as this.
    #[serde(other)]
    Part,
}

/// One fault. It is sent and stored, so it may only gain optional fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// What has failed.
    pub kind: FaultKind,
    /// The name of the hook, probe or part. It is unknown for a part that was replaced.
    pub subject: Option<String>,
    /// The error.
    pub text: String,
}

impl Fault {
    /// A fault of the hook, probe or part that `subject` names.
    pub fn new(kind: FaultKind, subject: String, text: &dyn ToString) -> Self {
        Self { kind, subject: Some(subject), text: text.to_string() }
    }

    /// Whether both may be the same fault. The text does not count, because it has times and process IDs.
    pub fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && (self.subject == other.subject || self.subject.is_none() || other.subject.is_none())
    }
}
