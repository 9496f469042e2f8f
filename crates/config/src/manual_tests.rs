//! Compares hastmon.conf(5) with the parameter table and with the defaults of loaded files.
//!
//! An entry of the manual begins with `.It Ic KEYWORD`, a `Scope:` line and, if there is a default, a `Default:` line.
//! The usual default comes first, and each exception follows a semicolon, as in `Default: 5 s; 5 minutes with redis.`

extern crate std;

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::format::format_duration;
use super::params::{self, Name, PARAMETERS, Parameter, Scope, ValueKind};
use super::{Config, NodeName, dump, load};
use crate::time::Duration;

const NODES: &str = "secret \"a long random text\"\nnode a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\n";
/// The check is there because `on_check_failure` has no value without one.
const SCRIPT: &str = "exec /web\ncheck tcp://127.0.0.1:80\n";
const WITHOUT_NODE_LINES: &str = "without node lines";
/// The parameters that these tests set, whose default is a list of nodes, or that need two nodes or data (see `pair.rs`).
const NOT_COMPARED: [Name; 7] = [
    Name::Exec,
    Name::Key,
    Name::Nodes,
    Name::Remote,
    Name::Friends,
    Name::OnlyCopyNeedsQuorum,
    Name::PrimaryNeedsPeer,
];
/// The other conditions that a clause may have, each with a node and a resource that meet it.
const CONDITIONS: [(&str, &str, &str); 14] = [
    ("on a witness", "w", SCRIPT),
    ("with node lines and fencing", "a", "exec /web\nfence /fence"),
    ("with a kill_timeout", "a", "exec /web\nkill_timeout 1s"),
    ("with postgresql", "a", "postgresql /data"),
    ("with mariadb", "a", "mariadb /data"),
    ("with only directories", "a", "directory /data"),
    ("with drbd", "a", "drbd /dev/data"),
    ("with redis", "a", "redis /redis.conf"),
    ("with asynchronous replication", "a", "postgresql /data\nreplication async"),
    ("with a database", "a", "postgresql /data"),
    ("with a database", "a", "redis /redis.conf"),
    ("with only killable parts", "a", "address 192.0.2.9/24\nunit web\nprocess /web\npostgresql /data"),
    ("with only killable parts", "a", "redis /redis.conf"),
    ("with other parts", "a", "filesystem /dev/www /www\nunit web"),
];
const KEYWORDS_OF_0_3: &str = "algorithm attempts complaint_count complaint_interval control exec friends \
    heartbeat_interval key listen on priority remote resource role_on_start secret timeout";

struct Entry {
    parameter: &'static Parameter,
    scope: String,
    default: String,
}

fn manual() -> String {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/man/hastmon.conf.5")).unwrap()
}

fn entries() -> Vec<Entry> {
    let entry = |text: &str| {
        let keyword = text.split_whitespace().next().unwrap();
        let field = |name: &str| text.lines().take(3).find_map(|line| line.strip_prefix(name)?.strip_suffix('.'));
        Entry {
            parameter: params::find(keyword).unwrap_or_else(|| panic!("{keyword} is only in the manual")),
            scope: field("Scope: ").unwrap_or_default().to_owned(),
            default: field("Default: ").unwrap_or("none").to_owned(),
        }
    };
    manual().split("\n.It Ic ").skip(1).map(entry).collect()
}

fn config_of(top: &str, node: &str, resource: &str) -> Config {
    let text = format!("{top}resource r {{\n{resource}\n}}\n");
    load(&text, &NodeName::new(node).unwrap()).config.unwrap_or_else(|| panic!("invalid: {text}"))
}

/// The value at the start of a clause, as the dump writes it.
fn documented(clause: &str, heartbeat: Duration) -> String {
    let mut words = clause.split([' ', ',']);
    let first = words.next().unwrap();
    let unit = match words.next() {
        Some("s") => Duration::from_secs(1),
        Some("minutes") => Duration::from_secs(60),
        Some("heartbeat" | "heartbeats") => heartbeat,
        _ => return first.to_owned(),
    };
    let (count, divisor) = first.split_once('/').unwrap_or((first, "1"));
    let ms = unit.as_millis() * count.parse::<u128>().unwrap() / divisor.parse::<u128>().unwrap();
    format_duration(Duration::from_millis(ms.try_into().unwrap()))
}

/// Describes the difference between a clause and the value in `config`, if there is one.
fn mismatch(parameter: &Parameter, clause: &str, config: &Config) -> Option<String> {
    let resource = config.resource("r").unwrap();
    let value = dump::top_value(config, parameter.name).or_else(|| dump::value(resource, parameter.name));
    let absent = match parameter.kind {
        ValueKind::Switch => "off",
        _ => "none",
    };
    let actual = value.as_deref().unwrap_or(absent).trim_start_matches("uds://");
    (documented(clause, resource.heartbeat_interval) != actual)
        .then(|| format!("{}: the manual has `{clause}`, the code `{actual}`", parameter.keyword))
}

#[test]
fn manual_has_each_keyword_once_with_its_scopes() {
    let entries = entries();
    for parameter in PARAMETERS {
        let names = parameter.scopes.iter().map(|scope| match scope {
            Scope::Top => "global",
            Scope::TopNode => "node",
            Scope::Resource => "resource",
            Scope::ResourceNode => "resource-node",
            Scope::Key => "key",
        });
        let scope = names.collect::<Vec<_>>().join(", ").replace("global, node, resource, resource-node", "any");
        let found = entries.iter().filter(|entry| entry.parameter.name == parameter.name);
        assert_eq!(found.map(|entry| &entry.scope).collect::<Vec<_>>(), [&scope], "{}", parameter.keyword);
    }
}

#[test]
fn index_has_each_keyword_with_its_section_and_marks_those_of_0_3() {
    let (manual, mut section) = (manual(), "");
    let mut expected = Vec::new();
    for line in manual.lines() {
        section = line.strip_prefix(".Sh ").unwrap_or(section);
        if let Some(keyword) = line.strip_prefix(".It Ic ").and_then(|rest| rest.split(' ').next()) {
            let is_legacy = KEYWORDS_OF_0_3.split(' ').any(|legacy| legacy == keyword);
            expected.push(format!(".It Cm {keyword} Ta {} Ta Sx {section}", if is_legacy { "yes" } else { "no" }));
        }
    }
    expected.sort();
    let index = manual.split("\n.Sh ").find(|text| text.starts_with("KEYWORD INDEX")).unwrap();
    assert_eq!(index.lines().filter(|line| line.starts_with(".It Cm ")).collect::<Vec<_>>(), expected);
}

#[test]
fn manual_has_the_defaults_of_the_code() {
    let with_lines = config_of(NODES, "a", SCRIPT);
    let without = config_of("", "a", &format!("{SCRIPT}on a {{ remote 192.0.2.2 }}\non b {{ remote 192.0.2.1 }}"));
    let mut wrong = Vec::new();
    for entry in entries().iter().filter(|entry| !NOT_COMPARED.contains(&entry.parameter.name)) {
        let mut clauses = entry.default.split("; ");
        let usual = clauses.next().unwrap();
        let (legacy, others): (Vec<_>, Vec<_>) = clauses.partition(|clause| clause.ends_with(WITHOUT_NODE_LINES));
        wrong.extend(mismatch(entry.parameter, usual, &with_lines));
        wrong.extend(mismatch(entry.parameter, legacy.first().unwrap_or(&usual), &without));
        for clause in others {
            let cases: Vec<_> = CONDITIONS.iter().filter(|(condition, ..)| clause.ends_with(condition)).collect();
            assert!(!cases.is_empty(), "add the condition of `{clause}` to CONDITIONS");
            for (_, node, resource) in cases {
                wrong.extend(mismatch(entry.parameter, clause, &config_of(NODES, node, resource)));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
