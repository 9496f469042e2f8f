//! Elastic IPs. A write ends the association that was read and replaces no other, so AWS refuses a late one.

use hastmon_core::route::{Call, Fault, Reading};

use super::super::Api;
use super::super::rest::text;
use super::{ec2, interface, not_compared, own_interface, require_right, require_this_host};

pub(in super::super) struct Elastic;

fn association<'a>(own_id: &'a str, seen: &'a Reading) -> [(&'a str, &'a str); 3] {
    [("AllocationId", seen.handle.as_str()), ("NetworkInterfaceId", own_id), ("AllowReassociation", "false")]
}

impl Api for Elastic {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        own_interface(call)
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let found = ec2(call, "DescribeAddresses", &[("PublicIp.1", call.route.target.as_str())])?;
        let address = found.pointer("/addressesSet/0").ok_or_else(|| Fault::denied("there is no such elastic IP"))?;
        let reading = Reading {
            holder: text(address, "/networkInterfaceId"),
            handle: text(address, "/allocationId"),
            version: text(address, "/associationId"),
            ..Reading::default()
        };
        if call.epoch.is_none() && reading.holder != own_id {
            require_right(call, "AssociateAddress", &association(own_id, &reading))?;
        }
        Ok(reading)
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        if !seen.version.is_empty() {
            // A denial of the second step would leave the address nowhere.
            require_right(call, "AssociateAddress", &association(own_id, seen))?;
            ec2(call, "DisassociateAddress", &[("AssociationId", seen.version.as_str())])?;
        }
        ec2(call, "AssociateAddress", &association(own_id, seen)).map(drop)
    }

    fn compare(&self, call: &Call, own_id: &str, _: &[String]) -> Result<Vec<String>, Fault> {
        match interface(call, own_id) {
            Ok(own) => require_this_host(call, &own).map(|()| Vec::new()),
            Err(fault) => Ok(not_compared(&fault)),
        }
    }
}
