//! Messages between nodes and on the control socket. A sample is a name-value list, written as `{"NAME:TYPE": VALUE}`.
//! The types `list` (an encoded list) and `json` (a string) are written out, so that they may gain fields too.
//! The binary encoding of such lists and the signatures of protocol 0 are pinned by the core's `recorded_traffic` test.

use std::error::Error;

use hastmon_cluster::call;
use hastmon_core::wire::bundle::{self, Bundle};
use hastmon_core::wire::multipath::{PathHeader, SequenceHeader};
use hastmon_core::wire::nv::{self, List};
use hastmon_core::wire::peer::{HeartbeatReply, Hello, PeerMessage, Welcome};
use hastmon_core::wire::remote_status::Inquiry;
use hastmon_core::wire::reply::{
    AboutReply, ExplainReply, PauseReply, ReloadReply, Reply, RoleReply, StatusReply, SwitchoverReply,
};
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::v0_session::{Heartbeat, LegacyReply};
use hastmon_host::cluster::{apply, trial};
use hastmon_testing::golden::{assert_rewritten, samples, with_dropped};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

fn typed<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).unwrap()
}

fn to_list(sample: &Value) -> List {
    let mut pairs: Vec<_> = sample.as_object().unwrap().iter().collect();
    // In a reply, the fields of each resource follow its name.
    let index = |key: &str| key.chars().find(char::is_ascii_digit);
    let name = |key: &str| key.split_once(':').unwrap().0.to_owned();
    pairs.sort_by_key(|(key, _)| (index(&name(key)), !key.starts_with("resource") && !key.starts_with("text")));
    pairs.into_iter().fold(List::new(), |list, (key, value)| match key.split_once(':').unwrap() {
        (name, "str") => list.with_str(name, value.as_str().unwrap()),
        (name, "u8") => list.with_u8(name, typed(value)),
        (name, "i16") => list.with_i16(name, typed(value)),
        (name, "i32") => list.with_i32(name, typed(value)),
        (name, "u64") => list.with_u64(name, typed(value)),
        (name, "u8s") => list.with_u8s(name, &typed::<Vec<u8>>(value)),
        (name, "u64s") => list.with_u64s(name, &typed::<Vec<u64>>(value)),
        (name, "list") => list.with_u8s(name, &to_list(value).encode()),
        (name, "json") => list.with_str(name, &value.to_string()),
        _ => panic!("unknown type in {key}"),
    })
}

fn to_sample(list: &List) -> Value {
    let field = |(name, value): (&str, &nv::Value)| {
        let (kind, value) = match value {
            nv::Value::Str(text) if name.starts_with("findings") => {
                ("json", serde_json::from_str(text.as_str()).unwrap())
            }
            nv::Value::U8s(bytes) if name == "files" && list.flag("replicated") => {
                ("list", to_sample(&List::decode(bytes).unwrap()))
            }
            nv::Value::Str(text) => ("str", json!(text.as_str())),
            nv::Value::U8(number) => ("u8", json!(number)),
            nv::Value::I16(number) => ("i16", json!(number)),
            nv::Value::I32(number) => ("i32", json!(number)),
            nv::Value::U64(number) => ("u64", json!(number)),
            nv::Value::U8s(numbers) => ("u8s", json!(numbers)),
            nv::Value::U64s(numbers) => ("u64s", json!(numbers)),
            _ => ("other", Value::Null),
        };
        (format!("{name}:{kind}"), value)
    };
    list.pairs().map(field).collect()
}

/// The fields that are added to other messages, for links over several networks and for bundles.
fn rewrite_link_fields(old: &List) -> Option<List> {
    let new = SequenceHeader::decode(old).ok()?.add_to(PathHeader::decode(old)?.add_to(List::new()));
    let new = bundle::with_first_session(new, bundle::first_session(old)?);
    PathHeader::is_multipath_accepted(old).then(|| PathHeader::accept_multipath(new))
}

fn rewrite(name: &str, old: &List) -> Result<List, Box<dyn Error>> {
    Ok(match name {
        "hello" => Hello::decode(old)?.encode(),
        "welcome" => Welcome::decode(old)?.encode(),
        "inquiry" => Inquiry::decode(old).ok_or("refused")?.encode(),
        "path" => rewrite_link_fields(old).ok_or("refused")?,
        "bundle" => Bundle::decode(old)?.encode(),
        "peer_message" => PeerMessage::decode(old, "a")?.encode(),
        "peer_reply" => HeartbeatReply::decode(old)?.encode(),
        "request" => Request::decode(old)?.encode(Via::ControlSocket),
        "legacy_heartbeat" => Heartbeat::decode(old)?.encode(),
        "legacy_reply" => LegacyReply::decode(old)?.encode(),
        "reload_reply" => ReloadReply::decode(old)?.encode(),
        "about_reply" => AboutReply::decode(old)?.encode(),
        "pause_reply" => PauseReply::decode(old)?.encode(),
        "switchover_reply" => SwitchoverReply::decode(old)?.encode(),
        "explain_reply" => ExplainReply::decode(old)?.encode(),
        "role_reply" => RoleReply::decode(old)?.encode(),
        "status_reply" => StatusReply::decode(old)?.encode(),
        "apply_request" => apply::request(call::json_of(old)?, apply::files(old).as_ref()),
        "trial_request" => trial::request(&call::json_of(old)?),
        "call_error" => call::CallError::decode(old).ok_or("refused")?.encode(),
        _ => return Err("unknown kind of sample".into()),
    })
}

/// The fields that 1.0.0-rc.3 sends only for 1.0.0-rc.2, and a flag for which `copy_doubt` now stands.
const DROPPED: &[&str] = &[
    "copy_sorts_differently:u8",
    "asks_holder:u8",
    "reads_notice:u8",
    "sync_clears:u8",
    "trouble0.0:str",
    "is_public_trouble0.0:u8",
    "public_trouble0.0:str",
    "is_grave0.0:u8",
];

#[test]
fn released_messages_are_read_and_written() {
    assert_rewritten("wire.txt", |name, old| {
        let new = rewrite(name, &to_list(old)).map_err(|error| error.to_string())?;
        Ok(with_dropped(to_sample(&new), old, DROPPED))
    });
}

/// Each sample is the output for one of the status replies in `wire.txt`, and is named by the number of that reply.
#[test]
fn status_json_has_the_released_keys_and_values() {
    let replies: Vec<_> = samples("wire.txt").into_iter().filter(|(name, _)| name == "status_reply").collect();
    assert_rewritten("status_json.txt", |number, _| {
        let (_, reply) = &replies[number.parse::<usize>().unwrap()];
        match StatusReply::decode(&to_list(reply)) {
            Ok(Reply::Entries(entries)) => Ok(hastmon_cluster::view::status::json(&entries)),
            other => Err(format!("{other:?}")),
        }
    });
}
