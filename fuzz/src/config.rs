//! Fuzz target: any bytes yield either diagnostics or a configuration that survives a dump and reload.

use hastmon_core::config::{Config, MAX_FILE_LEN, NodeName, Secret, Severity, SharedSettings, decode, load};

/// Node names: one short, one with a domain.
const NODES: [&str; 2] = ["a", "b.example.org"];
/// A secret that is unlikely to appear by chance.
const SECRET: &str = "hunter2";

/// Loads the bytes as a configuration file for one of two nodes.
pub fn config(data: &[u8]) {
    let text = decode(data);
    // Using both nodes would take twice as long and find nothing more.
    let node = NODES[data.len() % NODES.len()];
    read(&text, &NodeName::new(node).expect("a valid name"));
}

fn read(text: &str, node: &NodeName) {
    let outcome = load(text, node);
    let mut shown = String::new();
    for diagnostic in &outcome.diagnostics {
        assert!(text.get(diagnostic.span.clone()).is_some(), "{:?} is no part of the text", diagnostic.span);
        shown.push_str(&diagnostic.render("hastmon.conf", text));
        let line = diagnostic.one_line("hastmon.conf", text);
        assert!(!line.contains('\n'), "{line}");
        shown.push_str(&line);
    }
    assert!(!shown.contains(is_terminal_control), "{shown:?}");
    let is_faulty = outcome.diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Error);
    assert_eq!(outcome.config.is_none(), is_faulty, "a configuration or an error");
    let Some(config) = outcome.config else { return };

    let dump = config.dump();
    let holds_secret = |key: &hastmon_core::config::Key| {
        key.secret.as_bytes().windows(SECRET.len()).any(|part| part == SECRET.as_bytes())
    };
    let mut keys = config.resources.iter().filter_map(|resource| resource.key.as_ref());
    if text.matches(SECRET).count() == 1 && keys.any(holds_secret) {
        assert!(!shown.contains(SECRET) && !dump.contains(SECRET), "a secret is shown");
    }
    // A dump can be too long to load, because inherited settings are repeated for each resource.
    if dump.len() > MAX_FILE_LEN {
        return;
    }
    let reloaded = load(&dump, node);
    let faults: Vec<_> = reloaded.diagnostics.iter().map(|diagnostic| diagnostic.render("dump", &dump)).collect();
    let Some(mut reloaded) = reloaded.config else { panic!("{}\n{dump}", faults.join("\n")) };
    assert_eq!(reloaded.dump(), dump);
    // A dump describes one node, so the fields derived from the whole file cannot be compared.
    reloaded.resources.iter_mut().for_each(clear_file_fields);
    assert_eq!(reloaded, masked(config), "{dump}");
}

/// Whether `c` is a control character other than newline or tab, or changes the text direction.
fn is_terminal_control(c: char) -> bool {
    (c.is_control() && c != '\n' && c != '\t')
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Clears the fields that are derived from the whole file.
fn clear_file_fields(resource: &mut hastmon_core::config::Resource) {
    (resource.shared, resource.own_addresses, resource.peer_names) =
        (SharedSettings::default(), Vec::new(), Vec::new());
}

/// The configuration as it is after a dump and reload: secrets masked, file-derived fields cleared.
fn masked(mut config: Config) -> Config {
    config.resources.iter_mut().for_each(clear_file_fields);
    for key in config.resources.iter_mut().filter_map(|resource| resource.key.as_mut()) {
        key.secret = Secret::new(String::from("********").into());
    }
    config
}
