//! JSON between the daemon, its workers and its helper processes, in calls between nodes, and in the history. The
//! samples have every variant and every field.

use std::collections::BTreeMap;

use hastmon_cluster::call::CallError;
use hastmon_cluster::rollout;
use hastmon_cluster::view::ClusterView;
use hastmon_cluster::view::report::NodeFacts;
use hastmon_core::config::{ClientProxy, Config, FenceAgent, Part, ReplicatedKind};
use hastmon_core::event::Event;
use hastmon_core::reload_plan::Definitions;
use hastmon_core::{client_hold, route};
use hastmon_host::alert::delivery::TestResults;
use hastmon_host::cluster::apply;
use hastmon_host::cluster::history::{Excerpt, HistoryQuery, MergedHistory};
use hastmon_host::cluster::images::{self, ImageCall, ImageReply};
use hastmon_host::history;
use hastmon_host::route::reach::Attempt;
use hastmon_left_behind as left_behind;
use hastmon_services::unit::timers::LastRuns;
use hastmon_testing::golden::{assert_kept, assert_rewritten, with_dropped};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::helper::{fork_server, replica, status_runner, streams, watchdog_feeder};
use crate::ipc;

fn read<T: DeserializeOwned>(old: &Value) -> Result<T, String> {
    serde_json::from_str(&old.to_string()).map_err(|error| error.to_string())
}

fn rewrite<T: Serialize + DeserializeOwned>(old: &Value) -> Result<Value, String> {
    Ok(serde_json::to_value(read::<T>(old)?).unwrap())
}

/// The text of the event is free, so the sample supplies it.
fn rewrite_history(old: &Value) -> Result<Value, String> {
    let bytes = old.to_string().into_bytes();
    let line = history::HistoryLine::parse(&bytes).ok_or("not a line of the history")?;
    let seq = old["seq"].as_u64().unwrap();
    let record =
        history::HistoryRecord::new(line.unix_ms, seq, &line.node, line.resource.as_deref(), line.epoch, read(old)?);
    let record = history::HistoryRecord { text: line.text.to_string(), ..record };
    Ok(serde_json::from_slice(&record.to_line()).unwrap())
}

#[test]
fn released_json_is_read_and_written() {
    assert_rewritten("json.txt", |name, old| match name {
        "parts" => rewrite::<Vec<Part>>(old),
        "config" => rewrite::<Config>(old),
        "event" => Ok(with_dropped(rewrite::<Event>(old)?, old, &["takeover"])),
        "history" => rewrite_history(old),
        "greeting" => Ok(with_dropped(rewrite::<ipc::Greeting>(old)?, old, &["changes_addresses", "restarts_parts"])),
        "to_worker" => rewrite::<ipc::ToWorker>(old),
        "from_worker" => rewrite::<ipc::FromWorker>(old),
        "to_fork_server" => rewrite::<fork_server::ForkRequest>(old),
        "fork_started" => rewrite::<fork_server::ForkReply>(old),
        "fork_ended" => rewrite::<fork_server::ExitReply>(old),
        "to_status_runner" => rewrite::<Vec<status_runner::StatusRequest>>(old),
        "status_ended" => rewrite::<Vec<status_runner::RunResult>>(old),
        "watchdog_setup" => rewrite::<watchdog_feeder::FeederSetup>(old),
        "watchdog_armed" => rewrite::<watchdog_feeder::Armed>(old),
        "to_watchdog_feeder" => rewrite::<watchdog_feeder::FeederMessage>(old),
        "replica_setup" => rewrite::<replica::HelperSetup>(old),
        "replica_goal" => rewrite::<hastmon_replica::Goal>(old),
        "replica_order" => Ok(with_dropped(rewrite::<replica::HelperOrder>(old)?, old, &["direct_peers"])),
        "replica_report" => Ok(with_dropped(
            rewrite::<hastmon_replica::Report>(old)?,
            old,
            &["lacks_tunnels", "sorts_differently", "warnings"],
        )),
        "to_probes" => rewrite::<hastmon_probes::Request>(old),
        "from_probes" => rewrite::<hastmon_probes::Report>(old),
        "fence_agent" => rewrite::<FenceAgent>(old),
        "apply_step" => rewrite::<apply::Step>(old),
        "apply_report" => rewrite::<apply::Report>(old),
        "trial_terms" => rewrite::<rollout::Terms>(old),
        "trial_order" => rewrite::<rollout::Order>(old),
        "trial_standing" => rewrite::<rollout::Standing>(old),
        "lineage" => rewrite::<rollout::Lineage>(old),
        "reload_plan" => rewrite::<Definitions>(old),
        "client_proxy" => rewrite::<ClientProxy>(old),
        "hold_record" => rewrite::<client_hold::Record>(old),
        "hold_notice" => rewrite::<client_hold::Notice>(old),
        "route_call" => rewrite::<route::Call>(old),
        "route_result" => rewrite::<Result<route::Answer, route::Fault>>(old),
        "route_attempts" => rewrite::<Vec<Attempt>>(old),
        "alert_test" => rewrite::<TestResults>(old),
        "left_behind" => rewrite::<left_behind::Survey>(old),
        "inventory_order" => rewrite::<left_behind::Order>(old),
        "inventory" => rewrite::<left_behind::Inventory>(old),
        "timer_runs" => rewrite::<BTreeMap<String, LastRuns>>(old),
        "stream_request" => rewrite::<streams::Request>(old),
        "stream_outcome" => rewrite::<streams::Outcome>(old),
        "stream_incoming" => rewrite::<streams::Incoming>(old),
        "call_error" => rewrite::<CallError>(old),
        "history_query" => rewrite::<HistoryQuery>(old),
        "history_excerpt" => rewrite::<Excerpt>(old),
        "merged_history" => rewrite::<MergedHistory>(old),
        "node_facts" => rewrite::<NodeFacts>(old),
        "cluster_view" => rewrite::<ClusterView>(old),
        _ => Err("unknown kind of sample".to_owned()),
    });
}

/// The kind is derived twice: by serde for JSON, and by strum for metrics and `HASTMON_EVENT`.
#[test]
fn each_released_event_has_the_same_kind_everywhere() {
    for (_, old) in hastmon_testing::golden::samples("json.txt").iter().filter(|(name, _)| name == "event") {
        // A repeated event has the kind of the event within it.
        let kind = old.pointer("/detail/last/kind").unwrap_or(&old["kind"]);
        assert_eq!(read::<Event>(old).unwrap().kind(), *kind);
    }
}

#[test]
fn replicated_parts_have_exactly_the_released_json() {
    for &kind in ReplicatedKind::ALL {
        let json = match kind {
            ReplicatedKind::Postgresql => r#"{"Postgresql":{"directory":"/a","options":[["b","c"]]}}"#,
            ReplicatedKind::Mariadb => r#"{"Mariadb":{"path":"/a","options":[["b","c"]]}}"#,
            ReplicatedKind::Redis => r#"{"Redis":{"config":"/a","options":[["b","c"]]}}"#,
            ReplicatedKind::Directory => r#"{"Directory":{"path":"/a","options":[["b","c"]]}}"#,
            ReplicatedKind::Drbd => r#"{"Drbd":{"disk":"/a","options":[["b","c"]]}}"#,
        };
        let part = Part::Replicated { kind, path: "/a".into(), options: vec![("b".into(), "c".into())] };
        assert_eq!(serde_json::to_string(&part).unwrap(), json);
        assert_eq!(serde_json::from_str::<Part>(json).unwrap(), part);
    }
    for json in ["{}", r#"{"Unknown":{"path":"/a","options":[]}}"#, r#"{"Redis":{"options":[]}}"#] {
        assert!(serde_json::from_str::<Part>(json).is_err(), "{json}");
    }
}

#[test]
fn image_call_of_9f09a7a0_keeps_its_fields() {
    assert_eq!(images::OP, "images");
    for kind in ["null", r#""refresh""#, r#""upgrade""#, r#""confirmed_upgrade""#] {
        let old = format!(r#"{{"id":41,"kind":{kind},"part":"compose /srv/shop"}}"#);
        assert_kept(&old, &serde_json::json!(serde_json::from_str::<ImageCall>(&old).unwrap()));
    }
    for answer in [
        "null",
        r#""waiting""#,
        r#"{"copying":"text"}"#,
        r#"{"done":["shop/web"]}"#,
        r#"{"risky":"why"}"#,
        r#"{"refused":"why"}"#,
    ] {
        let old = format!(r#"{{"last_node":"a","answer":{answer}}}"#);
        assert_kept(&old, &serde_json::json!(serde_json::from_str::<ImageReply>(&old).unwrap()));
    }
}
