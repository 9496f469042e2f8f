//! Reads traffic and output that were recorded from legacy nodes.

use std::path::Path;

use serde_json::Value as Json;

use crate::peer::{Fields, Value, decode, encode};

/// Loads one file of recordings.
pub fn load(name: &str) -> Json {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/tests/recorded").join(name);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap()
}

/// Bytes of a recorded message.
pub fn bytes(message: &Json) -> Vec<u8> {
    let hex = message["hex"].as_str().expect("a recorded message has its bytes");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Normalizes a message: zeroes the padding, in which legacy nodes send uninitialized memory, and replaces the given
/// texts.
pub fn normalize(message: &[u8], replace: &[(&str, &str)]) -> Vec<u8> {
    let mut all: Fields = decode(message);
    for (_, value) in &mut all {
        if let Value::Text(text) = value {
            for (from, to) in replace {
                *text = text.replace(from, to);
            }
        }
    }
    encode(&all)
}

/// The standard output of the first recorded `hastmonctl COMMAND` on a node.
pub fn printed(recording: &Json, node: &str, command: &str) -> String {
    let all = recording["control"].as_array().unwrap();
    let found = all.iter().find(|entry| entry["on"] == node && entry["command"] == command);
    found.expect("it was recorded")["stdout"].as_str().unwrap().to_owned()
}

/// The `nth` recorded connection from a client to a server, both named as in the recording (`a`, `b`, `w`).
pub fn sent<'a>(recording: &'a Json, client: &str, server: &str, nth: usize) -> &'a Json {
    let address = |node: &str| format!("{}:", recording["hosts"][node].as_str().unwrap());
    let (client, server) = (address(client), address(server));
    let all = recording["network"].as_array().unwrap();
    let starts = |entry: &Json, end: &str, with: &str| entry[end].as_str().unwrap().starts_with(with);
    let mut found = all.iter().filter(|entry| starts(entry, "client", &client) && starts(entry, "server", &server));
    found.nth(nth).expect("it was recorded")
}
