//! Pins the stored formats. Containers keep running through an upgrade.

use std::path::Path;

use hastmon_testing::golden::assert_kept;

use super::model::Service;
use super::phases::Phases;
use super::record::{Fact, Record};
use super::stops::Stops;

#[test]
fn facts_keep_their_paths() {
    let directory = Path::new("/run/hastmon/resource-web/compose=2fsrv=2fshop");
    for (fact, name) in [
        (Fact::Ids, "ids"),
        (Fact::Services, "services"),
        (Fact::Controlled, "controlled"),
        (Fact::MayStart, "may-start"),
        (Fact::Override, "override.json"),
        (Fact::Claimed, "claimed"),
        (Fact::Launcher, "launcher"),
        (Fact::Stops, "stops"),
        (Fact::Phases, "phases"),
        (Fact::RetriesUntil, "retries-until"),
        (Fact::LauncherOutput, "launcher.log"),
        (Fact::Stopping, "stopping"),
        (Fact::Rehearsal, "rehearsal.json"),
    ] {
        assert_eq!(Record::new("web", "/srv/shop").path(fact), directory.join(name));
    }
}

#[test]
fn services_keep_their_fields() {
    let old = r#"[{"name":"app","image":"shop:1","restart":"always","may_finish":true}]"#;
    assert_kept(old, &serde_json::json!(serde_json::from_str::<Vec<Service>>(old).unwrap()));
}

#[test]
fn dependencies_keep_their_fields() {
    for condition in ["Started", "Healthy", "Completed"] {
        let awaits = format!(r#"[{{"service":"db","condition":"{condition}","is_required":true}}]"#);
        let old = format!(r#"{{"name":"app","image":"shop:1","restart":"no","may_finish":true,"awaits":{awaits}}}"#);
        assert_kept(&old, &serde_json::json!(serde_json::from_str::<Service>(&old).unwrap()));
    }
}

#[test]
fn phases_keep_their_names() {
    let old = r#"{"1a 10:00":"Waiting","2b 10:01":{"Starting":{"secs":9,"nanos":5}},"3c 10:02":"Established"}"#;
    assert_kept(old, &serde_json::json!(serde_json::from_str::<Phases>(old).unwrap()));
}

#[test]
fn phases_of_9f09a7a0_keep_their_names() {
    let old = r#"{"1a 10:00":"Launched","2b 10:01":{"Retried":{"secs":9,"nanos":5}},"3c 10:02":"Passed"}"#;
    assert_kept(old, &serde_json::json!(serde_json::from_str::<Phases>(old).unwrap()));
}

#[test]
fn stops_keep_their_fields() {
    let old = r#"{"since":"1798591735.000000005","services":{"db":{"secs":9,"nanos":5}}}"#;
    assert_kept(old, &serde_json::json!(serde_json::from_str::<Stops>(old).unwrap()));
}
