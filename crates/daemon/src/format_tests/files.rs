//! The contents of files on disk. A node that is downgraded reads them too, so they must be written exactly as before.

use std::fs;

use hastmon_core::hosts::HostRecords;
use hastmon_core::images::LastStart;
use hastmon_core::lease::record::VoteRecord;
use hastmon_core::pause::PauseRecord;
use hastmon_core::resource::recovery::saved_roles::SavedRoles;
use hastmon_core::transport::dns_cache::DnsCache;
use hastmon_core::worker::leftover::Leftover;
use hastmon_host::config_file::install::Installation;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_testing::golden::assert_rewritten;
use serde_json::Value;

use crate::worker::offline_events;

/// The time of day for the samples of pauses: after their start and before their end.
const UNIX_NOW_S: u64 = 1000;

fn rewrite_offline_events(old: &str) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let (lock, file) = (directory.path().join("lock"), directory.path().join("lock~alone"));
    fs::write(&file, old).unwrap();
    offline_events::take(&lock).iter().for_each(|(_, event)| offline_events::save(&lock, event));
    // The event is written with the current time.
    let new = fs::read_to_string(file).ok()?;
    let time = |line: &str| Some(serde_json::from_str::<Value>(line).ok()?.get("unix_ms")?.to_string());
    Some(new.replace(&time(&new)?, &time(old)?))
}

/// Splits a saved configuration into its files, as a rollback does, and saves those again.
fn rewrite_snapshot(old: &str) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let (_, files) = Installation::new(&directory.path().join("hastmon.conf"), &Snapshot::from_text(old)).ok()?;
    (files.sources().count() > 1).then(|| Snapshot::of(&files).text().to_owned())
}

#[test]
fn released_files_are_read_and_written() {
    assert_rewritten("files.txt", |name, old| {
        let old = old.as_str().unwrap();
        let new = match name {
            "vote" => VoteRecord::from_text(old).ok().map(|record| record.to_text()),
            "pause" => PauseRecord::from_text(old, UNIX_NOW_S).map(|record| record.to_text(UNIX_NOW_S)),
            "leftover" => Leftover::from_text(old).and_then(|left| Leftover::text(&left.resource, &left.started_by)),
            "roles" => SavedRoles::from_text(old).and_then(|roles| roles.to_text()),
            "names" => DnsCache::from_text(old).map(|names| names.to_text()),
            "hosts" => HostRecords::from_text(old).map(|hosts| hosts.to_text()),
            "images" => LastStart::from_text(old).map(|start| start.to_text()),
            "offline_events" => rewrite_offline_events(old),
            "config_previous" => rewrite_snapshot(old),
            _ => None,
        };
        new.map(Value::from).ok_or_else(|| "refused".to_owned())
    });
}
