//! Pins the files and the messages of 9f09a7a0. A missing field gets its default, so a renamed one would silently
//! let a node start another version of an image.

use std::fs;

use hastmon_testing::golden::assert_kept;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::decide::Memory;
use super::kept::Kept;
use super::plan::Plan;
use super::store::{Blob, Store};
use super::transfer::{self, Offer};

const ARCHIVE: &str =
    r#"{"settings":"2b","files":[["layer.tar",{"digest":"3c","size":4}]],"links":[["1/layer.tar","../layer.tar"]]}"#;
const SURROUNDINGS: &str = r#"{"host_names":{"shop/web#1":"ab"},
    "networks":{"proxy":{"options":["--internal"],"addresses":["--subnet=172.20.0.0/16"]}},
    "own_networks":{"shop_default":["{}",{"options":[],"addresses":["--subnet=172.21.0.0/16"]}]}}"#;

#[track_caller]
fn assert_kept_by<T: Serialize + DeserializeOwned>(old: &str) {
    assert_kept(old, &json!(serde_json::from_str::<T>(old).unwrap()));
}

fn manifest() -> String {
    let entries = r#"{"shop/web":{"version":"1a","name":"shop","id":"f","is_outrun":true}}"#;
    format!(r#"{{"node":"a","generation":3,"entries":{entries},"surroundings":{SURROUNDINGS},"is_up":true}}"#)
}

#[test]
fn state_keeps_its_fields() {
    let followed = r#"{"shop/web":{"version":"1a","settings":"2b","named":"1a","created_name":"shop","foreign":"4d"}}"#;
    assert_kept_by::<Memory>(&format!(r#"{{"manifest":{},"followed":{followed},"outdated":["5e"]}}"#, manifest()));
}

#[test]
fn plan_keeps_its_fields() {
    assert_kept_by::<Plan>(&format!(
        r#"{{"kept":{{"repository":"localhost/hastmon/web","store":"/var/lib/hastmon/containers-web"}},
            "versions":{{"shop/web":"1a"}},"names":{{"shop/web":"shop"}},"ids":{{"f":"1a"}},"skipped":["shop/new"],
            "surroundings":{SURROUNDINGS}}}"#
    ));
}

#[test]
fn stored_image_is_found() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("blobs")).unwrap();
    fs::write(directory.path().join("blobs/3c"), "text").unwrap();
    fs::write(directory.path().join("1a.json"), ARCHIVE).unwrap();
    assert_kept(ARCHIVE, &json!(Store(directory.path().to_owned()).archive("1a").unwrap()));
}

#[test]
fn images_keep_their_names_in_an_engine() {
    let kept = |resource: &str| Kept::new(resource, Store::default());
    assert_eq!(kept("web").name("1a"), "localhost/hastmon/web:1a");
    assert_eq!(kept("My-Web").name("1a"), "localhost/hastmon/myweb29e5675d:1a");
    assert_eq!(kept("web").displaced_name("shop"), "localhost/hastmon/web:displaced-8d9001d3");
}

#[test]
fn messages_of_a_transfer_keep_their_fields() {
    assert_eq!(transfer::SERVICE, "images");
    assert_kept_by::<Offer>(&format!(
        r#"{{"architecture":"x86_64","manifest":{},"archives":{{"1a":{ARCHIVE}}}}}"#,
        manifest()
    ));
    assert_kept_by::<Result<Vec<Blob>, String>>(r#"{"Ok":[{"digest":"3c","size":4}]}"#);
}
