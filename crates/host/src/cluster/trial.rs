//! Encodes the orders about a configuration on trial, and stands in for nodes whose release does not know them.

use std::time::Duration;

use hastmon_core::rollout::{Condition, Order, Standing};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{Reply, StatusReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request, Via};

use super::apply::{self, Report, Step};
use super::call::{CallError, checked, json_of, op, with_json};
use crate::config_file::snapshot::Snapshot;

/// The name of the operation. It needs only the secret, because the change may have switched `remote_apply` off.
pub const OP: &str = "trial";
/// The field of [`Step::Begin`] with the terms.
pub const TERMS: &str = "terms";
/// The time for an order that a daemon answers from memory. A lost node delays each look at the others by this much.
pub const TIMEOUT: Duration = Duration::from_millis(1500);

/// The request that carries an order to a node.
pub fn request(order: &Order) -> List {
    with_json(op(OP), order)
}

/// The requests that replace `order` for an earlier release. Only an undo needs to know which files the node has.
pub fn earlier_requests(order: &Order, new: &Snapshot) -> Vec<List> {
    let mut all = vec![Request::Status { resources: vec![ALL_RESOURCES.into()] }.encode(Via::ControlSocket)];
    if matches!(order, Order::Undo(..)) {
        all.extend([Some(new), None].map(|files| apply::request(Step::Validate { salt: 0 }, files)));
    }
    all
}

/// Reads the replies to [`earlier_requests`].
pub fn earlier_standing(replies: Vec<List>) -> Result<Standing, CallError> {
    let mut replies = replies.into_iter();
    let Some(Ok(Reply::Entries(entries))) = replies.next().as_ref().map(StatusReply::decode) else {
        return Err(CallError::Refused("its status cannot be read".into()));
    };
    let conditions = entries.into_iter().filter_map(|it| Some((it.resource, Condition::of(&it.outcome.ok()?.detail?))));
    let mut diffs = replies.map(|reply| Ok::<_, CallError>(json_of::<Report>(&checked(reply)?)?.diff));
    let (to_new, to_disk) = (diffs.next().transpose()?, diffs.next().and_then(Result::ok));
    // The new files are in effect, or on disk.
    let has_new = to_new.is_some_and(|diff| diff.is_empty() || Some(diff) == to_disk);
    Ok(Standing { is_earlier: true, has_new, conditions: conditions.collect(), ..Standing::default() })
}
