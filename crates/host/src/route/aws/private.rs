//! Secondary private addresses. An assignment is asynchronous, and has no condition.

use hastmon_core::route::{Call, Fault, Reading};

use super::super::Api;
use super::super::rest::{list, text};
use super::{ec2, own_interface};

pub(in super::super) struct Private;

impl Api for Private {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        own_interface(call)
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let filter = format!("Name=addresses.private-ip-address,Values={}", call.route.target);
        let found = ec2(call, &["describe-network-interfaces", "--filters", &filter])?;
        let holders = list(&found, "/NetworkInterfaces")?.iter().map(|it| text(it, "/NetworkInterfaceId"));
        // Another VPC may use the same address.
        let holder = holders.max_by_key(|id| id == own_id).unwrap_or_default();
        Ok(Reading { holder, ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, _: &Reading) -> Result<(), Fault> {
        let target = ["--network-interface-id", own_id, "--private-ip-addresses", &call.route.target];
        ec2(call, &[&["assign-private-ip-addresses", "--allow-reassignment"], target.as_slice()].concat()).map(drop)
    }
}
