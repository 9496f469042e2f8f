//! Makes a request through AWS's own client, in version 1 or 2. It is slow, but knows every source of credentials.

use hastmon_core::route::{Call, Fault};
use serde_json::{Map, Value, json};

use super::super::client::{self, Client};

pub(super) const AWS: Client = Client { program: "aws", package: "awscli" };
const OPTIONS: &str = "--output json --cli-connect-timeout 4 --cli-read-timeout 8";
/// The exit code of version 2 for missing credentials.
const NOT_CONFIGURED: i32 = 253;

/// Returns the answer with the names of the query API, or else the API's error code and the message.
pub(super) fn request(
    call: &Call,
    action: &str,
    parameters: &[(&str, &str)],
) -> Result<Result<Value, (String, String)>, Fault> {
    let mut command = AWS.command()?;
    command.arg("ec2").arg(subcommand(action)).arg("--cli-input-json").arg(input(parameters).to_string());
    command.args(OPTIONS.split(' ')).envs([("AWS_MAX_ATTEMPTS", "1"), ("AWS_PAGER", "")]);
    command.args(["--region", call.route.option("region").unwrap_or_default()]);
    command.args(call.route.option("api").into_iter().flat_map(|url| ["--endpoint-url", url]));
    if let Some(path) = call.route.token_file() {
        command.envs([("AWS_SHARED_CREDENTIALS_FILE", path), ("AWS_EC2_METADATA_DISABLED", "true")]);
    }
    let ended = client::run(&mut command, "")?;
    // The client prints the API's error code in parentheses, and has no other way to report it.
    let code = ended.error.split_once('(').and_then(|(_, rest)| rest.split_once(')')).map(|(code, _)| code.to_owned());
    match (ended.code, code) {
        (Some(0), _) => Ok(Ok(renamed(serde_json::from_str(&ended.output).unwrap_or_default()))),
        (Some(NOT_CONFIGURED), _) => Err(Fault::denied(ended.error)),
        (_, Some(code)) => Ok(Err((code, ended.error))),
        (_, None) => Err(Fault::unreachable(ended.error)),
    }
}

/// Turns `DescribeAddresses` into `describe-addresses`.
fn subcommand(action: &str) -> String {
    let mut word = String::new();
    for letter in action.chars() {
        if letter.is_ascii_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(letter.to_ascii_lowercase());
    }
    word
}

/// The parameters of the query API as the client takes them. A filter's name is followed by its only value.
fn input(parameters: &[(&str, &str)]) -> Value {
    let (mut input, mut filters, mut filter) = (Map::new(), Vec::new(), "");
    for &(name, value) in parameters {
        if name.ends_with(".Name") {
            filter = value;
        } else if name.starts_with("Filter.") {
            filters.push(json!({ "Name": filter, "Values": [value] }));
            input.insert("Filters".to_owned(), json!(filters));
        } else if let Some(item) = name.strip_suffix(".1") {
            let plural = if item.ends_with('s') { "es" } else { "s" };
            input.insert(format!("{item}{plural}"), json!([value]));
        } else {
            input.insert(name.to_owned(), value.parse::<bool>().map_or_else(|_| json!(value), Value::Bool));
        }
    }
    Value::Object(input)
}

/// Gives the fields that hastmon reads the names and types that they have in the query API.
fn renamed(answer: Value) -> Value {
    match answer {
        Value::Object(fields) => {
            Value::Object(fields.into_iter().map(|(name, value)| (query_name(name, &value), renamed(value))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(renamed).collect()),
        Value::Bool(flag) => Value::String(flag.to_string()),
        other => other,
    }
}

fn query_name(mut name: String, value: &Value) -> String {
    if let Some(first) = name.get_mut(..1) {
        first.make_ascii_lowercase();
    }
    if !value.is_array() {
        return name;
    }
    match name.as_str() {
        "addresses" | "instances" => format!("{name}Set"),
        plural => format!("{}Set", plural.trim_end_matches('s')),
    }
}
