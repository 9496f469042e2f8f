//! Calls EC2 through AWS's own client, for both kinds of address. A node's ID is that of its network interface.

mod elastic;
mod private;

use hastmon_core::route::{Call, Fault, FaultKind};
use serde_json::Value;

pub(super) use self::elastic::Elastic;
pub(super) use self::private::Private;
use super::client::{self, Client};
use super::only_server;
use super::rest::{list, text};

pub(super) const AWS: Client = Client { program: "aws", package: "awscli" };
const OPTIONS: &str = "--output json --cli-connect-timeout 4 --cli-read-timeout 8";
/// The exit code of version 2 for missing credentials.
const NOT_CONFIGURED: i32 = 253;
/// The error codes of EC2 that only an operator can end.
const DENIALS: &str = "AuthFailure UnauthorizedOperation InvalidClientTokenId SignatureDoesNotMatch OptInRequired Blocked \
    InvalidAddress.NotFound InvalidInstanceID.NotFound InvalidNetworkInterfaceID.NotFound";

/// Runs `aws ec2` with these arguments.
fn ec2(call: &Call, arguments: &[&str]) -> Result<Value, Fault> {
    let mut command = AWS.command()?;
    command.arg("ec2").args(arguments).args(OPTIONS.split(' ')).envs([("AWS_MAX_ATTEMPTS", "1"), ("AWS_PAGER", "")]);
    command.args(["--region", call.route.option("region").unwrap_or_default()]);
    command.args(call.route.option("api").into_iter().flat_map(|url| ["--endpoint-url", url]));
    if let Some(path) = call.route.token_file() {
        // A faulty file must not be replaced silently by the instance's role.
        command.envs([("AWS_SHARED_CREDENTIALS_FILE", path), ("AWS_EC2_METADATA_DISABLED", "true")]);
    }
    let ended = client::run(&mut command, "")?;
    if ended.code == Some(0) {
        return Ok(serde_json::from_str(&ended.output).unwrap_or_default());
    }
    // The client prints the API's error code in parentheses, and has no other way to report it.
    let code = ended.error.split_once('(').and_then(|(_, rest)| rest.split_once(')')).map_or("", |(code, _)| code);
    let kind = match code {
        "RequestLimitExceeded" => FaultKind::Limited,
        _ if ended.code == Some(NOT_CONFIGURED) || DENIALS.split(' ').any(|known| known == code) => FaultKind::Denied,
        _ => FaultKind::Unavailable,
    };
    Err(Fault { kind, text: ended.error })
}

/// The first interface of the instance that the line names, or else of that with the node's name.
fn own_interface(call: &Call) -> Result<String, Fault> {
    let filter = match call.route.id_of(&call.node) {
        Some(id) => format!("Name=instance-id,Values={id}"),
        None => format!("Name=tag:Name,Values={}", call.node),
    };
    let found = ec2(call, &["describe-instances", "--filters", &filter, "Name=instance-state-name,Values=running"])?;
    let instances = list(&found, "/Reservations")?.iter().flat_map(|it| list(it, "/Instances").unwrap_or_default());
    let interfaces = instances.flat_map(|it| list(it, "/NetworkInterfaces").unwrap_or_default());
    let first = interfaces.filter(|it| text(it, "/Attachment/DeviceIndex") == "0");
    only_server(call, first.map(|it| text(it, "/NetworkInterfaceId")).collect())
}
