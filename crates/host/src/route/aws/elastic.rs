//! Elastic IPs. A write ends the association that was read and replaces no other, so AWS refuses a late one.

use hastmon_core::route::{Call, Fault, Reading};

use super::super::Api;
use super::super::rest::{list, text};
use super::{ec2, own_interface};

pub(in super::super) struct Elastic;

impl Api for Elastic {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        own_interface(call)
    }

    fn current(&self, call: &Call, _: &str) -> Result<Reading, Fault> {
        let found = ec2(call, &["describe-addresses", "--public-ips", &call.route.target])?;
        let address =
            list(&found, "/Addresses")?.first().ok_or_else(|| Fault::denied("there is no such elastic IP"))?;
        Ok(Reading {
            holder: text(address, "/NetworkInterfaceId"),
            handle: text(address, "/AllocationId"),
            version: text(address, "/AssociationId"),
            is_outdated: false,
        })
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        if !seen.version.is_empty() {
            ec2(call, &["disassociate-address", "--association-id", &seen.version])?;
        }
        let target = ["--allocation-id", &seen.handle, "--network-interface-id", own_id];
        ec2(call, &[&["associate-address", "--no-allow-reassociation"], target.as_slice()].concat()).map(drop)
    }
}
