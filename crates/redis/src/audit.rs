//! Examines a running server. `clients` and `next_start` test results. This file finds what would differ after a
//! failover: the settings, users, memory and space, and writes that a replica lacks.

mod clients;
mod hazards;
mod next_start;

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_part::server::audit::{Memory, QUERY_TIMEOUT, Sample, Waits, lack_of_space};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_sys::program::now;

use super::client::Info;
use super::instance::Instance;
use super::settings::{CONTROL_USER, REPLICATION_USER};

/// The settings that clients notice, or that decide whether their writes are kept.
const COMPARED: [&str; 12] = [
    "appendonly",
    "databases",
    "maxclients",
    "maxmemory-policy",
    "min-replicas-to-write",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "protected-mode",
    "requirepass",
    "save",
    "timeout",
    "tls-auth-clients",
];
/// The free space that is wanted even for a small data set, whose append-only file grows between rewrites.
const MIN_SPARE_BYTES: u64 = 1 << 30;
/// A replica may receive for this long without applying anything. One large value can take seconds to arrive.
const MAX_STANDSTILL: Duration = Duration::from_secs(10);

pub(super) fn sample(instance: &Instance, setup: &ReplicaSetup, mut memory: Memory) -> Result<Sample, String> {
    let began = now();
    if let Some(why) = instance.observation().and_then(|seen| seen.stall) {
        return Err(why);
    }
    let mut client = instance.connect(QUERY_TIMEOUT)?;
    let (info, mut settings) = (client.info()?, BTreeMap::new());
    for name in COMPARED {
        let value =
            client.setting(name)?.map(|value| if name == "save" { value.is_empty().to_string() } else { value });
        settings.insert(name.to_owned(), value);
    }
    // Each node listens on its own addresses. The server checks test the floating ones.
    settings.insert("bind".to_owned(), None);
    settings.insert("modules".to_owned(), Some(info.modules().join(" ")));
    settings.insert("ACL users".to_owned(), client.ask_if_allowed(&["ACL", "LIST"])?.as_deref().map(users));

    // A replica ignores its limit until it is promoted.
    let (size, limit) = (info.number("used_memory_dataset"), info.number("maxmemory"));
    let is_full = !info.is_writable() && (1..size).contains(&limit) && info.text("maxmemory_policy") == "noeviction";
    let lack_of_memory =
        is_full.then(|| "its data exceeds its maxmemory, so it would refuse writes: raise maxmemory there".to_owned());
    let snapshot = instance.storage()?.snapshot;
    let space = lack_of_memory.or_else(|| lack_of_space("its data", snapshot.parent()?, size.max(MIN_SPARE_BYTES)));
    let replay = standstill(&info, &mut memory.stuck_replay);
    // Each series has its own defaults, and its own way to list users.
    let series = |field| info.text(field).rsplit_once('.').unwrap_or_default().0;
    let scheme = format!("2 {} {}", series("redis_version"), series("valkey_version"));
    hazards::test(setup, &mut client, &info, &mut memory.hazards)?;
    let mut findings = Vec::new();
    let is_pending = clients::test((instance, setup), (client, &info), &mut memory.rota, &mut findings)?;
    if !findings.is_empty() && instance.observation().is_some_and(|seen| seen.stalled_at > began) {
        // A test that has timed out behind a slow command says nothing about writes or addresses.
        return Err("the server is busy".to_owned());
    }
    findings.extend(next_start::test(instance, setup, &mut memory.next_start));
    let writes_no_log = settings.get("appendonly").is_some_and(|value| value.as_deref() == Some("no"));
    findings.extend(writes_no_log.then(|| next_start::outdated_log(instance)).flatten());
    Ok(Sample { scheme, settings, space, findings, is_pending, memory, replay })
}

/// Reports a replica that receives from its primary, but applies nothing. Even the primary's pings advance the offset.
fn standstill(info: &Info, waits: &mut Waits) -> Option<String> {
    waits.stands_still(info.is_receiving().then(|| info.offset()), now(), MAX_STANDSTILL).then(|| {
        let seconds = MAX_STANDSTILL.as_secs();
        format!(
            "it has applied none of the primary's writes for {seconds} s: if it is paused, run CLIENT UNPAUSE there"
        )
    })
}

/// The application's users. The order of passwords and patterns, and the payload flag, depend on how a user was made.
fn users(list: &str) -> String {
    let is_own = |line: &str| matches!(line.split(' ').nth(1), Some(CONTROL_USER | REPLICATION_USER));
    let rules = list.lines().filter(|line| !is_own(line)).map(|line| {
        let mut words: Vec<&str> = line.split(' ').filter(|word| *word != "sanitize-payload").collect();
        words.sort_unstable();
        words.join(" ") + "\n"
    });
    rules.collect()
}
