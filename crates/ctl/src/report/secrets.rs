//! Masks a report. A node masks the output of programs when it records it, but it knows only the secrets of the part
//! that ran. A report leaves the cluster, so all that this host knows is masked again.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use hastmon_core::config::{
    Config, MASK, NodeName, Part, ProbeTarget, ProcessLine, Program, is_like_secret, masked_output,
};
use hastmon_host::config_file::ConfigSource;

/// A shorter variable or argument is masked only if its name suggests a secret. Values such as `true`, `8080` or
/// `primary` would be masked in every line of the report.
const MIN_VALUE_LEN: usize = 8;
/// The time for systemd to show the variables of one unit.
#[cfg(target_os = "linux")]
const UNIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// The text without the secrets of the configuration, the variables and arguments of programs, and whatever else looks
/// like a password. `config` is this node's configuration, if it can be loaded.
pub(super) fn masked(mut text: String, source: &ConfigSource, config: Option<&Config>) -> String {
    let resources = config.iter().flat_map(|config| &config.resources);
    let nodes: BTreeSet<&String> = resources.flat_map(|resource| &resource.nodes).collect();
    // The `on` sections of other nodes may have further passwords.
    let read_as = |node: &String| Some(source.read_as(&NodeName::new(node).ok()?).ok()?.0);
    let others: Vec<Config> = nodes.into_iter().filter_map(read_as).collect();
    let (mut parts, mut values) = (BTreeSet::new(), Vec::new());
    for config in config.into_iter().chain(&others) {
        text = config.without_secrets(text);
        for resource in &config.resources {
            if let Program::Parts(of_resource) = &resource.exec {
                parts.extend(of_resource.iter().map(Part::plain));
            }
            for probe in resource.checks.iter().chain(&resource.requirements) {
                if let ProbeTarget::Command(words) = &probe.target {
                    values.extend(arguments(words));
                }
            }
        }
    }
    let mut known = Vec::new();
    for part in parts {
        if let Part::Process(words) = part {
            values.extend(arguments(ProcessLine::of(words).command));
        }
        for (name, value) in variables(part) {
            text = replace_word(&text, &format!("{name}={value}"), &format!("{name}={MASK}"));
            if is_like_secret(&name) { known.push(value) } else { values.push(value) }
        }
    }
    values.retain(|value| value.len() >= MIN_VALUE_LEN && !value.starts_with('/'));
    // A value may contain another one.
    values.sort_by_key(|value| Reverse(value.len()));
    for value in values {
        let as_quoted = value.replace('\\', "\\\\").replace('"', "\\\"");
        text = replace_word(&replace_word(&text, &value, MASK), &as_quoted, MASK);
    }
    masked_output(&text, &known)
}

/// The arguments of a command, without the names of options. Only the program knows which of them are secret.
fn arguments(command: &[String]) -> impl Iterator<Item = String> {
    command.iter().skip(1).filter_map(|word| match word.strip_prefix('-') {
        Some(option) => option.split_once('=').map(|(_, value)| value.to_owned()),
        None => Some(word.clone()),
    })
}

/// Replaces `word` unless it is a part of a longer one, as `postgres` is of `postgresql`.
fn replace_word(text: &str, word: &str, by: &str) -> String {
    let mut pieces = text.split(word);
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for after in pieces {
        let is_within = result.ends_with(char::is_alphanumeric) || after.starts_with(char::is_alphanumeric);
        result.extend([if is_within { word } else { by }, after]);
    }
    result
}

/// The names and values of the variables that a part's service gets on this host.
fn variables(part: &Part) -> Vec<(String, String)> {
    match part {
        Part::Process(words) => {
            ProcessLine::of(words).environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
        }
        #[cfg(target_os = "linux")]
        Part::Compose(line) => hastmon_services::compose::variables(line),
        #[cfg(target_os = "linux")]
        Part::Unit(name) => hastmon_services::unit::variables(name, UNIT_TIMEOUT),
        _ => Vec::new(),
    }
}
