//! Pins the files of 0014a6ba. A new release stops the containers that an earlier one has started.

use std::path::Path;

use hastmon_testing::golden::assert_kept;

use super::model::Service;
use super::record::{Fact, Record};

#[test]
fn facts_keep_their_paths() {
    let directory = Path::new("/run/hastmon/resource-web/compose=2fsrv=2fshop");
    for (fact, name) in [
        (Fact::Ids, "ids"),
        (Fact::Services, "services"),
        (Fact::Controlled, "controlled"),
        (Fact::MayStart, "may-start"),
        (Fact::Override, "override.json"),
    ] {
        assert_eq!(Record::new("web", "/srv/shop").path(fact), directory.join(name));
    }
}

#[test]
fn services_keep_their_fields() {
    let old = r#"[{"name":"app","image":"shop:1","restart":"always","may_finish":true}]"#;
    assert_kept(old, &serde_json::json!(serde_json::from_str::<Vec<Service>>(old).unwrap()));
}
