//! An address outside the range of a VPC, which route tables send to one interface in any availability zone. A write has
//! no condition.

use hastmon_core::route::{Call, Fault, Reading};
use serde_json::Value;

use super::super::Api;
use super::super::local::is_in_range;
use super::super::rest::{items, text};
use super::{ec2, interface, own_interface, require_right, require_this_host};

pub(in super::super) struct RouteTable;

/// One table of the line.
struct Table<'a> {
    id: &'a str,
    vpc: String,
    /// The interface in the table's entry for the address, if it has such an entry.
    holder: Option<String>,
}

fn destination(call: &Call) -> String {
    format!("{}/32", call.route.target)
}

fn tables(call: &Call) -> Result<Vec<Table<'_>>, Fault> {
    let mut tables = Vec::new();
    for id in call.route.option("table").unwrap_or_default().split(',') {
        let found = ec2(call, "DescribeRouteTables", &[("RouteTableId.1", id)])?;
        let table =
            found.pointer("/routeTableSet/0").ok_or_else(|| Fault::denied(format!("there is no table {id}")))?;
        let (entries, range_of) = (items(table, "/routeSet"), |entry: &Value| text(entry, "/destinationCidrBlock"));
        let mut local = entries.iter().filter(|entry| text(entry, "/gatewayId") == "local").map(range_of);
        if let Some(range) = local.find(|range| is_in_range(&call.route, range) == Some(true)) {
            return Err(Fault::denied(format!("the address must be outside the range of the VPC, {range}")));
        }
        let entry = entries.iter().find(|entry| range_of(entry) == destination(call));
        tables.push(Table { id, vpc: text(table, "/vpcId"), holder: entry.map(|it| text(it, "/networkInterfaceId")) });
    }
    Ok(tables)
}

fn entry<'a>(table: &'a str, destination: &'a str, interface: &'a str) -> [(&'a str, &'a str); 3] {
    [("RouteTableId", table), ("DestinationCidrBlock", destination), ("NetworkInterfaceId", interface)]
}

impl Api for RouteTable {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        own_interface(call)
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let (own, tables) = (interface(call, own_id)?, tables(call)?);
        if text(&own, "/sourceDestCheck") == "true" {
            return Err(Fault::denied(format!(
                "{own_id} would drop the packets: turn its source/destination check off"
            )));
        }
        if let Some(table) = tables.iter().find(|table| table.vpc != text(&own, "/vpcId")) {
            return Err(Fault::denied(format!("the table {} is in another VPC than this node", table.id)));
        }
        let mut holders: Vec<String> = tables.into_iter().map(|table| table.holder.unwrap_or_default()).collect();
        holders.dedup();
        Ok(Reading { holder: holders.join(","), ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, _: &Reading) -> Result<(), Fault> {
        for table in tables(call)?.iter().filter(|table| table.holder.as_deref() != Some(own_id)) {
            let action = if table.holder.is_some() { "ReplaceRoute" } else { "CreateRoute" };
            ec2(call, action, &entry(table.id, &destination(call), own_id))?;
        }
        Ok(())
    }

    fn compare(&self, call: &Call, own_id: &str, _: &[String]) -> Result<Vec<String>, Fault> {
        require_this_host(call, &interface(call, own_id)?)?;
        for Table { id, holder, .. } in tables(call)? {
            // The right is one to the table, so the dry run can leave the entry's interface as it is.
            if let Some(holder) = holder.filter(|holder| !holder.is_empty()) {
                require_right(call, "ReplaceRoute", &entry(id, &destination(call), &holder))?;
            }
        }
        Ok(Vec::new())
    }
}
