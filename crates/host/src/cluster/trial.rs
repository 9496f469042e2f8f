//! Encodes the orders about a configuration on trial.

use std::time::Duration;

use hastmon_cluster::call::{op, with_json};
use hastmon_cluster::rollout::Order;
use hastmon_core::wire::nv::List;

/// The name of the operation. It needs only the secret, because the change may have switched `remote_apply` off.
pub const OP: &str = "trial";
/// The field of [`Step::Begin`](super::apply::Step::Begin) with the terms.
pub const TERMS: &str = "terms";
/// The time for an order that a daemon answers from memory. A lost node delays each look at the others by this much.
pub const TIMEOUT: Duration = Duration::from_millis(1500);

/// The request that carries an order to a node.
pub fn request(order: &Order) -> List {
    with_json(op(OP), order)
}
