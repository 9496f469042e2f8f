//! Compares the defaults in hastmon.conf(5) with those that `hastmonctl dump` shows.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::command::run;
use crate::support::lab::hastmonctl;

const NODES: &str = "secret \"of the laboratory alone\"\nnode a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\n";
/// The keywords that these tests set, or whose default the manual describes in words.
const NOT_COMPARED: [&str; 8] = ["exec", "fence_shared", "friends", "key", "listen", "on", "remote", "resource"];

/// The `Default:` line of each keyword in the manual, without markup.
fn documented() -> BTreeMap<String, String> {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/man/hastmon.conf.5");
    let entry = |section: &str| {
        let line = section.lines().find_map(|line| line.strip_prefix(".It Sy Default : Ta "))?;
        let words: Vec<_> = line.split(' ').filter(|word| !["Cm", "No", "Pa"].contains(word)).collect();
        Some((section.lines().next()?.to_owned(), words.join(" ")))
    };
    fs::read_to_string(manual).unwrap().split("\n.Ss ").filter_map(entry).collect()
}

/// The settings of node a with this configuration.
fn dumped(config: &str) -> BTreeMap<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, config).unwrap();
    let output = run(Command::new(hastmonctl()).args(["dump", "-n", "a", "-c"]).arg(file.path()));
    assert_eq!(output.code, 0, "{output:?}");
    let own = output.stdout.lines().map(str::trim).take_while(|line| *line != "on b {");
    let settings = own.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    settings.map(|(keyword, value)| (keyword.to_owned(), value.replace("uds://", ""))).collect()
}

/// The value at the start of a description, written as `dump` writes it.
fn value(description: &str, settings: &BTreeMap<String, String>) -> String {
    let mut words = description.split([' ', ',', ';', ')']).filter(|word| !word.is_empty());
    let first = words.next().unwrap();
    let unit: u64 = match words.next() {
        Some("s") => 1,
        Some("min" | "minutes") => 60,
        Some("heartbeat" | "heartbeats") => settings["heartbeat_interval"].trim_end_matches('s').parse().unwrap(),
        _ => return first.to_owned(),
    };
    let seconds = unit * settings.get(first).map_or(first, String::as_str).parse::<u64>().unwrap();
    if seconds.is_multiple_of(60) { format!("{}m", seconds / 60) } else { format!("{seconds}s") }
}

/// Compares each setting. If a description contains `exception`, the value after that text applies.
fn assert_documented(config: &str, exception: Option<&str>) {
    let (manual, mut settings) = (documented(), dumped(config));
    settings.retain(|keyword, _| !NOT_COMPARED.contains(&keyword.as_str()));
    assert!(settings.len() > 20, "{settings:?}");
    for (keyword, actual) in &settings {
        let whole = manual.get(keyword).unwrap_or_else(|| panic!("the manual has no default for {keyword}"));
        let special = exception.and_then(|text| Some(whole.split_once(text)?.1.split_once(": ")?.1));
        assert_eq!(value(special.unwrap_or(whole), &settings), *actual, "{keyword}: {whole}");
    }
}

#[test]
fn manual_has_the_defaults_of_a_file_with_node_lines() {
    assert_documented(&format!("{NODES}resource r {{ exec /bin/true }}"), None);
}

#[test]
fn manual_has_the_defaults_of_a_file_without_node_lines() {
    let config = "resource r { exec /bin/true on a { remote 192.0.2.2 } on b { remote 192.0.2.1 } }";
    assert_documented(config, Some("(no node lines"));
}

#[test]
fn manual_has_the_stop_timeouts_of_parts_and_databases() {
    let description = &documented()["stop_timeout"];
    for (part, kind) in [("unit web", "parts"), ("postgresql /data", "database"), ("redis /redis.conf", "database")] {
        let settings = dumped(&format!("{NODES}resource r {{ {part} }}"));
        let clause = description.split(';').find(|clause| clause.contains(kind));
        let documented = clause.map(|clause| value(clause, &settings));
        assert_eq!(documented.as_ref(), settings.get("stop_timeout"), "{part}: {description}");
    }
}
