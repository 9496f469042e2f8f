//! Creates a daemon in lease mode whose only resource has a given role. A primary holds the lease and runs the
//! resource.

use super::DaemonBench;
use crate::types::Role;

pub(crate) fn daemon_in_role(role: Role, here: &str, inside: &str) -> DaemonBench {
    let bench = DaemonBench::with_lease(here, inside).in_role(role);
    assert_eq!(bench.runs(), role == Role::Primary);
    bench
}
