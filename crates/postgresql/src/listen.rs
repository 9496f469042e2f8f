//! Makes the server listen on the cluster's addresses too.

use std::net::IpAddr;

use hastmon_part::server::listening::Expected;

use super::files;
use super::instance::Instance;
use super::settings::quote;
use super::side::Entry;

/// Writes the setting for the next start. Returns the addresses that it adds to those of the administrator.
pub(super) fn write(instance: &Instance, expected: &Expected) -> Result<Vec<IpAddr>, String> {
    let configured = instance.configured("listen_addresses")?;
    let mut hosts: Vec<&str> = configured.split([',', ' ', '"']).filter(|host| !host.is_empty()).collect();
    let added = expected.missing_in(&hosts);
    let more: Vec<String> = added.iter().map(IpAddr::to_string).collect();
    hosts.extend(more.iter().map(String::as_str));
    let line =
        if added.is_empty() { String::new() } else { format!("listen_addresses = {}\n", quote(&hosts.join(","))) };
    files::replace_unsynced(&instance.path(Entry::ListenConfig), &line).map(|_| added)
}

/// The addresses in the setting that was last written.
pub(super) fn written(instance: &Instance) -> Vec<IpAddr> {
    files::text(&instance.path(Entry::ListenConfig)).split([',', '\'']).flat_map(str::parse).collect()
}
