//! Masks a report. A node masks the output of programs when it records it, but it knows only the secrets of the part
//! that ran, and earlier releases mask less. A report leaves the cluster, so all that this host knows is masked again.

use std::collections::BTreeSet;

use hastmon_core::config::{Config, NodeName, Part, ProcessLine, Program, is_like_secret, masked_output};
use hastmon_host::config_file::ConfigSource;

/// A shorter value of a variable is masked only if its name suggests a secret. Values such as `true`, `8080` or
/// `primary` would be masked in every line of the report.
const MIN_VALUE_LEN: usize = 8;
/// The time for systemd to show the variables of one unit.
#[cfg(target_os = "linux")]
const UNIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// The text without the secrets of the configuration, the values of the services' variables, and whatever else looks
/// like a password. `config` is this node's configuration, if it can be loaded.
pub(super) fn masked(mut text: String, source: &ConfigSource, config: Option<&Config>) -> String {
    let resources = config.iter().flat_map(|config| &config.resources);
    let nodes: BTreeSet<&String> = resources.flat_map(|resource| &resource.nodes).collect();
    // The `on` sections of other nodes may have further passwords.
    let read_as = |node: &String| Some(source.read_as(&NodeName::new(node).ok()?).ok()?.0);
    let others: Vec<Config> = nodes.into_iter().filter_map(read_as).collect();
    let mut parts = BTreeSet::new();
    for config in config.into_iter().chain(&others) {
        text = config.without_secrets(text);
        for resource in &config.resources {
            if let Program::Parts(of_resource) = &resource.exec {
                parts.extend(of_resource.iter().map(Part::plain));
            }
        }
    }
    let mut known = Vec::new();
    for (name, value) in parts.into_iter().flat_map(variables) {
        if value.len() >= MIN_VALUE_LEN || is_like_secret(&name) {
            known.push(value);
        }
    }
    masked_output(&text, &known)
}

/// The names and values of the variables that a part's service gets on this host.
fn variables(part: &Part) -> Vec<(String, String)> {
    match part {
        Part::Process(words) => {
            ProcessLine::of(words).environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
        }
        #[cfg(target_os = "linux")]
        Part::Compose(line) => hastmon_parts::compose::variables(line),
        #[cfg(target_os = "linux")]
        Part::Unit(name) => hastmon_parts::unit::variables(name, UNIT_TIMEOUT),
        _ => Vec::new(),
    }
}
