//! Examines a running server for what would hurt its clients after a failover: its settings, users, memory and space.

use std::collections::BTreeMap;

use super::client::{Client, Error};
use super::instance::Instance;
use super::settings::{CONTROL_USER, REPLICATION_USER};
use crate::audit::{QUERY_TIMEOUT, Sample, lack_of_space, listens_everywhere};

/// The settings that clients notice, or that decide whether their writes are kept.
const COMPARED: [&str; 13] = [
    "appendonly",
    "bind",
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

pub(super) fn sample(instance: &Instance) -> Result<Sample, String> {
    let mut client = instance.connect(QUERY_TIMEOUT)?;
    let (info, mut settings) = (client.info()?, BTreeMap::new());
    for name in COMPARED {
        let reply = if_allowed(&mut client, &["CONFIG", "GET", name])?;
        let value = reply.as_ref().and_then(|reply| reply.lines().nth(1)).map(|value| match name {
            "bind" => listens_everywhere(if value.is_empty() { "*" } else { value }),
            "save" => value.is_empty().to_string(),
            _ => value.to_owned(),
        });
        settings.insert(name.to_owned(), value);
    }
    settings.insert("ACL users".to_owned(), if_allowed(&mut client, &["ACL", "LIST"])?.as_deref().map(users));

    // A replica ignores its limit until it is promoted.
    let (size, limit) = (info.number("used_memory_dataset"), info.number("maxmemory"));
    let memory = (!info.is_writable() && (1..size).contains(&limit)).then(|| {
        "its data exceeds its maxmemory, so it would evict keys or refuse writes: raise maxmemory there".to_owned()
    });
    let snapshot = instance.storage()?.snapshot;
    let space = memory.or_else(|| lack_of_space("its data", snapshot.parent()?, size.max(MIN_SPARE_BYTES)));
    // Each series has its own defaults, and its own way to list users.
    let series = |field| info.text(field).rsplit_once('.').unwrap_or_default().0;
    let scheme = format!("1 {} {}", series("redis_version"), series("valkey_version"));
    Ok(Sample { scheme, settings, space, ..Sample::default() })
}

/// `None` if the administrator has disabled the command.
fn if_allowed(client: &mut Client, words: &[&str]) -> Result<Option<String>, Error> {
    client.call(words).map(Some).or_else(|error| if error.is_disabled() { Ok(None) } else { Err(error) })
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
