//! Secondary private addresses. An assignment is asynchronous, and has no condition.

use hastmon_core::route::{Call, Fault, Reading};

use super::super::Api;
use super::super::local::is_in_range;
use super::super::rest::{items, text};
use super::{ec2, interface, not_compared, own_interface, require_this_host};

pub(in super::super) struct Private;

fn outside(subnet: &str) -> Fault {
    Fault::denied(format!(
        "the address is outside this node's subnet {subnet}, and only aws_route_table crosses subnets"
    ))
}

impl Api for Private {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        own_interface(call)
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let filter =
            [("Filter.1.Name", "addresses.private-ip-address"), ("Filter.1.Value.1", call.route.target.as_str())];
        let found = ec2(call, "DescribeNetworkInterfaces", &filter)?;
        let holders = items(&found, "/networkInterfaceSet");
        if holders.iter().any(|it| text(it, "/networkInterfaceId") == own_id) {
            return Ok(Reading { holder: own_id.to_owned(), ..Reading::default() });
        }
        let own = interface(call, own_id)?;
        // Another VPC may use the same address.
        match holders.iter().find(|it| text(it, "/vpcId") == text(&own, "/vpcId")) {
            Some(holder) if text(holder, "/subnetId") != text(&own, "/subnetId") => {
                Err(outside(&text(&own, "/subnetId")))
            }
            Some(holder) => Ok(Reading { holder: text(holder, "/networkInterfaceId"), ..Reading::default() }),
            None => Ok(Reading::default()),
        }
    }

    fn assign(&self, call: &Call, own_id: &str, _: &Reading) -> Result<(), Fault> {
        let address = ("PrivateIpAddress.1", call.route.target.as_str());
        ec2(call, "AssignPrivateIpAddresses", &[("NetworkInterfaceId", own_id), address, ("AllowReassignment", "true")])
            .map(drop)
    }

    fn compare(&self, call: &Call, own_id: &str, _: &[String]) -> Result<Vec<String>, Fault> {
        let own = interface(call, own_id)?;
        require_this_host(call, &own)?;
        let range = match ec2(call, "DescribeSubnets", &[("SubnetId.1", text(&own, "/subnetId").as_str())]) {
            Ok(found) => text(&found, "/subnetSet/0/cidrBlock"),
            Err(fault) => return Ok(not_compared(&fault)),
        };
        if is_in_range(&call.route, &range) == Some(false) { Err(outside(&range)) } else { Ok(Vec::new()) }
    }
}
