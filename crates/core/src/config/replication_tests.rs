//! Tests of replicating parts and their settings. The wording of their errors is in messages.txt.

use super::*;
use alloc::format;
use alloc::string::ToString as _;

fn file(lines: &str) -> String {
    format!("secret x\nnode a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\nresource r {{\n{lines}\n}}\n")
}

fn config(text: &str, node: &str) -> Config {
    load(text, &NodeName::new(node).unwrap()).config.expect(text)
}

fn resource(lines: &str, node: &str) -> Resource {
    config(&file(lines), node).resources.remove(0)
}

#[test]
fn all_nodes_agree_on_replication_and_it_survives_rewriting() {
    use ReplicationMode::{Async, Strict, Sync};
    for (lines, mode, max_lag) in [
        ("postgresql /db port=5433", Sync, 1 << 20),
        ("on a { postgresql /a }\non b { postgresql /b }\nreplication strict", Strict, 1 << 20),
        ("redis /r.conf\nmax_lag 16kB", Async, 16 << 10),
        ("exec /x\nreplication async\nmax_lag 0", Async, 0),
        ("exec /x\nunit y\nreplication sync", Sync, 1 << 20),
    ] {
        for node in ["a", "b", "w"] {
            let found = resource(lines, node);
            assert_eq!(
                found.replication,
                Some(Replication {
                    mode,
                    max_lag,
                    data_nodes: ["a".into(), "b".into()].into(),
                    replica_only: [].into()
                })
            );
            assert!(found.exec.replicated_part().is_some());
            assert_eq!(Program::from_lines(&found.exec.lines().unwrap()).as_ref(), Some(&found.exec));
            let again = config(&config(&file(lines), node).dump(), node).resources.remove(0);
            assert_eq!((again.exec, again.replication), (found.exec, found.replication));
        }
        assert!(config(&file(lines), "a").why_not_legacy().is_some());
        short(&ConfigFiles::new("", file(lines).into())).expect(lines);
    }
}

#[test]
fn path_of_a_database_may_differ_between_nodes() {
    let found = resource("postgresql /a\nunit x\non b { postgresql /b/ }", "b");
    assert_eq!(found.exec.to_string(), "postgresql /b; unit x");
    assert!(found.promises_kill());
    let differences = |lines| found.shared.differences(&resource(lines, "a").shared).count();
    assert_eq!(differences("postgresql /c\nunit x"), 0);
    assert_eq!(differences("postgresql /c\nunit x\nreplication async"), 1);
}

#[test]
fn resource_may_consist_of_requirements() {
    let found = resource("require link lo", "a");
    assert_eq!((&found.exec, found.replication), (&Program::Parts(Vec::new()), None));
    assert_eq!(Program::from_lines(&found.exec.lines().unwrap()), Some(found.exec));
}

#[test]
fn hosts_may_be_named_like_services() {
    let text = "node a 192.0.2.1 redis\nfriends x\nhttp y\nresource r { exec /x friends x\nredis y\nreplication z }";
    let found = config(text, "a");
    assert_eq!((found.friends.len(), found.resources[0].friends.len()), (3, 5));
}

#[test]
fn wrong_options_of_postgresql_are_refused() {
    resource("postgresql /db bin=/b config=/c user=u port=1 waldir=/w sslmode=verify-full sslrootcert=/r", "a");
    for option in ["prot=5432", "port=0", "port=65536", "bin=bin", "user=root", "sslmode=on"] {
        let outcome = load(&file(&format!("postgresql /db {option}")), &NodeName::new("a").unwrap());
        assert!(outcome.config.is_none(), "{option}");
    }
}
