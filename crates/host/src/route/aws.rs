//! Calls the query API of EC2, for all its kinds of route. A node's ID is that of its network interface.
//!
//! curl makes the requests, because AWS's own client needs more than a second of processor time for each. That
//! client serves the hosts that lack curl, or have settings that only it knows.

mod credentials;
mod elastic;
mod own_client;
mod private;
mod route_table;
mod signature;

use hastmon_core::route::{Call, Fault, FaultKind};
use serde_json::Value;

pub(super) use self::elastic::Elastic;
use self::own_client::AWS;
pub(super) use self::private::Private;
pub(super) use self::route_table::RouteTable;
use super::client::Client;
use super::rest::{CURL, curl, escape, items, text};
use super::{Server, about_server, only_server};

const VERSION: &str = "2016-11-15";
/// The error codes of EC2 that only an operator can end.
const DENIALS: &str = "AuthFailure UnauthorizedOperation InvalidClientTokenId SignatureDoesNotMatch OptInRequired Blocked \
    InvalidAddress.NotFound InvalidInstanceID.NotFound InvalidNetworkInterfaceID.NotFound InvalidRouteTableID.NotFound \
    InvalidParameterValue PrivateIpAddressLimitExceeded RouteLimitExceeded";
/// No element that hastmon reads is nested more deeply.
const MAX_DEPTH: u32 = 12;

type Parameters<'a> = [(&'a str, &'a str)];

/// The program that the host needs at least.
pub(super) fn programs() -> &'static [Client] {
    if AWS.path().is_ok() { &[AWS] } else { &[CURL] }
}

/// Makes one request, and returns the answer in the form of JSON.
fn ec2(call: &Call, action: &str, parameters: &Parameters<'_>) -> Result<Value, Fault> {
    let region = call.route.option("region").unwrap_or_default();
    let has_other_domain = region.contains("-iso") || region.starts_with("eusc-");
    let keys =
        if has_other_domain || CURL.path().is_err() { None } else { credentials::load(call.route.token_file())? };
    let Some(keys) = keys else {
        return own_client::request(call, action, parameters)?.or_else(|(code, text)| refusal(&code, text));
    };
    let url = match call.route.option("api") {
        Some(url) => format!("{}/", url.trim_end_matches('/')),
        None if region.starts_with("cn-") => format!("https://ec2.{region}.amazonaws.com.cn/"),
        None => format!("https://ec2.{region}.amazonaws.com/"),
    };
    let mut body = format!("Action={action}&Version={VERSION}");
    body.extend(parameters.iter().map(|(name, value)| format!("&{name}={}", escape(value))));
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let headers = signature::headers(&keys, region, &url, &time, &body);
    let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let (status, answer) = curl(&url, &["--data-raw", &body], &headers)?;
    parse(action, &status, &answer).map_err(|fault| Fault { kind: fault.kind, text: keys.mask(&fault.text) })
}

fn parse(action: &str, status: &str, answer: &str) -> Result<Value, Fault> {
    let unknown = || Fault::unavailable(format!("the API answers HTTP {status}: no known message"));
    let document = roxmltree::Document::parse(answer.trim()).map_err(|_| unknown())?;
    let (root, found) = (document.root_element(), to_json(document.root_element(), MAX_DEPTH));
    let code = text(&found, "/Errors/Error/Code");
    match code.as_str() {
        "" if status == "200" && root.tag_name().name().ends_with("Response") => Ok(found),
        "" => Err(unknown()),
        _ => refusal(&code, format!("{action} fails with {code}: {}", text(&found, "/Errors/Error/Message"))),
    }
}

/// The result for an error code of the API.
fn refusal(code: &str, text: String) -> Result<Value, Fault> {
    let kind = match code {
        "DryRunOperation" => return Ok(Value::Null),
        "RequestLimitExceeded" => FaultKind::Limited,
        _ if DENIALS.split(' ').any(|known| known == code) => FaultKind::Denied,
        _ => FaultKind::Unavailable,
    };
    Err(Fault { kind, text })
}

/// An element becomes a list if it has `item` elements, an object if it has others, and otherwise its text.
fn to_json(element: roxmltree::Node<'_, '_>, depth: u32) -> Value {
    let children = element.children().filter(|child| child.is_element());
    match element.first_element_child().filter(|_| depth > 0) {
        None => element.text().unwrap_or_default().trim().into(),
        Some(first) if first.tag_name().name() == "item" => children.map(|it| to_json(it, depth - 1)).collect(),
        Some(_) => {
            Value::Object(children.map(|it| (it.tag_name().name().to_owned(), to_json(it, depth - 1))).collect())
        }
    }
}

/// Fails if EC2 would deny this write. Changes nothing.
fn require_right(call: &Call, action: &str, parameters: &Parameters<'_>) -> Result<(), Fault> {
    match ec2(call, action, &[parameters, [("DryRun", "true")].as_slice()].concat()) {
        Err(fault) if fault.kind == FaultKind::Denied => Err(fault),
        _ => Ok(()),
    }
}

/// The first interface of the instance that the line names, or else of that with the node's name.
fn own_interface(call: &Call) -> Result<String, Fault> {
    let (name, value) = call.route.id_of(&call.node).map_or(("tag:Name", call.node.as_str()), |id| ("instance-id", id));
    let filters = [
        ("Filter.1.Name", name),
        ("Filter.1.Value.1", value),
        ("Filter.2.Name", "instance-state-name"),
        ("Filter.2.Value.1", "running"),
    ];
    let found = ec2(call, "DescribeInstances", &filters)?;
    let instances = items(&found, "/reservationSet").iter().flat_map(|it| items(it, "/instancesSet"));
    let interfaces = instances.flat_map(|it| items(it, "/networkInterfaceSet"));
    let first = interfaces.filter(|it| text(it, "/attachment/deviceIndex") == "0");
    only_server(call, first.map(|it| text(it, "/networkInterfaceId")).collect())
}

/// The description of an interface.
fn interface(call: &Call, id: &str) -> Result<Value, Fault> {
    let found = ec2(call, "DescribeNetworkInterfaces", &[("NetworkInterfaceId.1", id)])
        .map_err(|fault| about_server(id, &fault))?;
    found.pointer("/networkInterfaceSet/0").cloned().ok_or_else(|| Fault::denied(format!("there is no interface {id}")))
}

/// Fails if an interface belongs to another host.
fn require_this_host(call: &Call, interface: &Value) -> Result<(), Fault> {
    let (id, addresses) = (text(interface, "/networkInterfaceId"), vec![text(interface, "/privateIpAddress")]);
    Server { id: &id, name: String::new(), addresses }.require_this_host(call, &[])
}

/// The warning for a comparison that has failed. A move does not need the right to make it.
fn not_compared(fault: &Fault) -> Vec<String> {
    vec![format!("cannot compare it with this host: {}", fault.text)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_told_apart_by_their_code() {
        let kind = |status, answer: &str| parse("Get", status, answer).err().map(|fault| fault.kind);
        let error = |code| format!("<Response><Errors><Error><Code>{code}</Code></Error></Errors></Response>");
        assert_eq!(kind("412", &error("DryRunOperation")), None);
        assert_eq!(kind("403", &error("UnauthorizedOperation")), Some(FaultKind::Denied));
        assert_eq!(kind("503", &error("RequestLimitExceeded")), Some(FaultKind::Limited));
        assert_eq!(kind("200", "<html>a proxy</html>"), Some(FaultKind::Unavailable));
        let found = parse("Get", "200", "<GetResponse xmlns='x'><set> <item><id>7</id></item></set></GetResponse>");
        assert_eq!(text(&found.unwrap(), "/set/0/id"), "7");
    }
}
