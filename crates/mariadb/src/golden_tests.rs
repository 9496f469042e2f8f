//! Pins the files and the messages of the releases. Nodes are upgraded while their servers keep running.

use std::fs;
use std::io::ErrorKind;

use hastmon_part::names::run_directory;
use hastmon_testing::golden::{assert_rewritten, with_dropped};
use serde_json::{from_str, from_value, json};

use super::compare::catalog::Catalog;
use super::compare::digest::{Digest, Range};
use super::instance::{Instance, Mark, read_record};
use super::link::{Order, Status};
use super::settings::Line;

#[test]
fn released_records_and_messages_are_read_and_written() {
    let data = tempfile::tempdir().unwrap();
    assert_rewritten("mariadb.txt", |name, old| {
        let new = match name {
            "record" => {
                fs::write(data.path().join("hastmon.json"), old.to_string()).unwrap();
                read_record(data.path()).unwrap().map(|record| json!(record))
            }
            // An entry of `pending` is also the form of a row in the journal.
            "catalog" => from_value::<Catalog>(old.clone()).ok().map(|catalog| json!(catalog)),
            "status" => from_value::<Status>(old.clone()).ok().map(|status| json!(status)),
            "order" => from_value::<Order>(old.clone())
                .ok()
                .map(|order| with_dropped(json!(order), old, &["compares_definitions"])),
            "range" => from_value::<Range>(old.clone()).ok().map(|range| json!(range)),
            // The keys of the sums are numbers, which only the parser of text reads.
            "digest" => from_str::<Result<Option<Digest>, String>>(&old.to_string()).ok().map(|digest| json!(digest)),
            _ => None,
        };
        new.ok_or_else(|| "refused".to_owned())
    });
}

#[test]
fn marks_keep_their_paths() {
    let instance = Instance::new(Line::new("/data", &[]), "db", "a", || Err(ErrorKind::Unsupported.into()));
    for (mark, name) in [
        (Mark::Process, "/process"),
        (Mark::Socket, "/socket"),
        (Mark::ErrorLog, "/error-log"),
        (Mark::RunsEvents, "/runs-events"),
        (Mark::ParallelMode, "/parallel-mode"),
        (Mark::Prepared, "/prepared"),
        (Mark::Replayed, "/replayed"),
        (Mark::ReplayFailed, "/replay-failed"),
        (Mark::Upstream, "/upstream"),
        (Mark::Promoted, "/promoted"),
        (Mark::Writable, "/writable"),
        (Mark::Ending, "/ending"),
        (Mark::UnsyncedRelayLog, "/unsynced-relay-log"),
        (Mark::LogClosed, "/log-closed"),
        (Mark::Counters, "/counters"),
        (Mark::AwaitsClone, ".awaits-clone"),
    ] {
        assert_eq!(instance.path(mark), run_directory().join(format!("hastmon/resource-db/mariadb@a{name}")));
    }
}
