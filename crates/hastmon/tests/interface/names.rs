//! Names that strum and clap derive from Rust names, and string literals that other programs depend on.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use hastmon_core::config::{AlertTarget, Algorithm, ClientProxy};
use hastmon_core::event::{Event, Level};
use hastmon_core::hooks::Hook;
use hastmon_core::lease::Voters;
use hastmon_core::types::{Role, State};
use hastmon_ctl::cli::CtlArgs;
use hastmon_daemon::ipc;
use hastmon_host::cli::DaemonArgs;
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::store::file_name::file_name;
use hastmon_replica::cause::CauseName;
use hastmon_testing::golden::{self, samples};

fn add_command(parent: &str, command: &Command, found: &mut BTreeSet<String>) {
    let path = format!("{parent} {}", command.get_name());
    found.insert(path.clone());
    for argument in command.get_arguments() {
        let short = argument.get_short().map(|letter| format!("-{letter}"));
        let long = argument.get_long().map(|word| format!("--{word}"));
        let position = argument.get_index().map(|index| format!("argument {index}"));
        for name in [short, long, position].into_iter().flatten() {
            found.extend(
                argument.get_possible_values().iter().map(|value| format!("{path} {name} {}", value.get_name())),
            );
            found.insert(format!("{path} {name}"));
        }
    }
    let commands = command.get_subcommands().filter(|command| command.get_name() != "help");
    commands.for_each(|command| add_command(&path, command, found));
}

/// The values of `apply_key` that belong to the key files.
fn apply_keys() -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    for name in ["apply.key", "apply.key.old"] {
        fs::write(directory.path().join(name), format!("the text of {name}\n")).unwrap();
    }
    ApplyKey::all(&directory.path().join("hastmon.conf")).unwrap().iter().map(ApplyKey::public).collect()
}

/// The names by which nodes identify a proxy to each other, and from which the file name of a client hold is derived.
fn proxy_names() -> Vec<String> {
    let proxies = samples("json.txt").into_iter().filter(|(name, _)| name == "client_proxy");
    proxies.map(|(_, json)| serde_json::from_value::<ClientProxy>(json).unwrap().to_string()).collect()
}

#[test]
fn released_names_still_exist() {
    let mut found = BTreeSet::new();
    found.extend(Event::KINDS.iter().map(|kind| format!("event {kind}")));
    let headings = include_str!("../../../../docs/troubleshooting.md").lines();
    let causes = headings.filter_map(|line| line.strip_prefix("### ")?.parse::<CauseName>().ok());
    found.extend(causes.map(|name| format!("cause {name}")));
    found.extend(Hook::NAMES.iter().map(|name| format!("hook {name}")));
    found.extend(Level::ALL.map(|level| format!("level {} {}", level.as_str(), serde_json::json!(level))));
    found.extend(Role::ALL.map(|role| format!("role {} {role}", role.to_wire())));
    found.extend(State::ALL.map(|state| format!("state {} {state}", state.to_wire())));
    found.extend(Role::ALL.map(|role| format!("title {}", ipc::worker_title("web", role))));
    found.extend(Algorithm::ALL.map(|algorithm| format!("algorithm {algorithm}")));
    found.extend(["a b/c~".to_owned(), "r".repeat(100)].map(|resource| format!("file_name {}", file_name(&resource))));
    found.insert(format!("voters_digest {}", Voters::new(["a", "b", "w"].map(str::to_owned)).digest()));
    found.insert(format!("worker_protocol {}", ipc::VERSION));
    found.extend(apply_keys().iter().map(|public| format!("apply_key {public}")));
    found.extend(proxy_names().iter().map(|name| format!("proxy {name}")));
    let receiver = AlertTarget::Mail { to: "ops@example.org".to_owned(), from: None };
    found.insert(format!("alert_id {} {}", receiver.address(), receiver.id()));
    for mut command in [DaemonArgs::command(), CtlArgs::command()] {
        command.build();
        add_command("command", &command, &mut found);
    }
    assert_eq!(golden::missing("names.txt", &found), [""; 0], "released names are gone");
}

/// Appends the code below `path`, without comments and tests.
fn add_code(path: &Path, code: &mut String) {
    let name = path.file_stem().unwrap().to_string_lossy();
    if name.ends_with("tests") || name == "testing" {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| add_code(&entry.unwrap().path(), code));
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
        code.extend(lines.filter(|line| !line.trim_start().starts_with("//")));
    }
}

/// A weaker check than the others, for formats that only show under faults, with root or with systemd: it finds a
/// literal that was reworded, but not one that is no longer used for its purpose.
#[test]
fn released_literals_are_still_in_the_code() {
    let (crates, mut code) = (Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap(), String::new());
    for folder in fs::read_dir(crates).unwrap().map(|entry| entry.unwrap().path()) {
        // A literal in test code does not count.
        if !["harness", "simulator", "testing"].iter().any(|name| folder.ends_with(name)) {
            add_code(&folder.join("src"), &mut code);
        }
    }
    let missing: Vec<_> = golden::lines("literals.txt").into_iter().filter(|literal| !code.contains(literal)).collect();
    assert_eq!(missing, [""; 0], "released literals are gone");
}
