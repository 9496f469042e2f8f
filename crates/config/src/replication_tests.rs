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
                    server_lines: Vec::new(),
                    mode,
                    max_lag,
                    data_nodes: ["a".into(), "b".into()].into(),
                    replica_only: [].into(),
                    pins_only_copy: true,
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
fn only_a_setting_that_needs_a_restart_changes_the_part() {
    let lines = "postgresql /db\npg_setting Work_Mem = 8MB\npg_hba host a,b \"c d\" ::1/128 ldap ldapbasedn=o=x,c=y";
    let (plain, restarted) = (resource("postgresql /db", "a"), format!("{lines}\npg_setting wal_level logical"));
    assert_eq!(resource(lines, "a").exec, plain.exec);
    let found = resource(&restarted, "a");
    assert!(found.exec != plain.exec && found.exec.to_string() == "postgresql /db");
    let Some(Part::Replicated { options, .. }) = found.replica_part() else { panic!() };
    let values: Vec<_> = options.into_iter().map(|option| option.1).collect();
    assert_eq!(values, ["logical", "host a,b \"c d\" ::1/128 ldap \"ldapbasedn=o=x,c=y\"", "8MB"]);
    assert_eq!(Program::from_lines(&found.exec.lines().unwrap()).as_ref(), Some(&found.exec));
    assert_eq!(config(&config(&file(&restarted), "a").dump(), "a").resources[0].replica_part(), found.replica_part());
    short(&ConfigFiles::new("", file(&restarted).into())).unwrap();
    let secrets = format!("{lines} ldapbindpasswd=\"a hunter2\"\npg_setting app.jwt_secret hunter2");
    assert!(!config(&file(&secrets), "a").dump().contains("hunter2"));
}

#[test]
fn faulty_settings_and_access_rules_are_refused() {
    let is_valid = |lines: &str| load(&file(lines), &NodeName::new("a").unwrap()).config.is_some();
    assert!(is_valid("postgresql /db\npg_hba local all all peer\npg_hba host all all 10.0.0.0 255.0.0.0 md5"));
    assert!(!is_valid("redis /r\npg_setting work_mem 8MB"));
    for line in [
        "pg_setting work_mem",
        "pg_setting work_mem =",
        "pg_setting work_mem 8 MB",
        "pg_setting work-mem 8MB",
        "pg_setting work_mem 8MB\npg_setting WORK_MEM 9MB",
        "pg_setting synchronous_standby_names b",
        "pg_setting include /x",
        "pg_hba",
        "pg_hba hots all all all md5",
        "pg_hba host all all md5",
        "pg_hba host all all 10.0.0.1 md5",
        "pg_hba host all all 10.0.0.0/33 md5",
        "pg_hba host all all all peer",
        "pg_hba local all all scram",
    ] {
        assert!(!is_valid(&format!("postgresql /db\n{line}")), "{line}");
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

#[test]
fn replica_only_names_data_nodes_and_leaves_enough_others() {
    let on_a = resource("postgresql /db\nreplica_only b", "a");
    assert!(on_a.is_replica_only("b") && !on_a.is_replica_only("a"));
    for lines in ["replica_only w", "replica_only a b", "replica_only b\nreplication strict"] {
        let outcome = load(&file(&format!("postgresql /db\n{lines}")), &NodeName::new("a").unwrap());
        assert!(outcome.config.is_none(), "{lines}");
    }
}

#[test]
fn setting_is_read_as_postgresql_reads_its_own_file() {
    let value = |line: &str| {
        let lines = resource(&format!("postgresql /db\npg_setting {line}\n"), "a").server_lines().to_vec();
        assert_eq!(lines.len(), 1, "{line}");
        lines[0].option()
    };
    for line in ["x.y 200", "x.y=200", "x.y =200", "x.y= 200", "x.y\t=\t200 # 'note", "x.y='200'", "x.y '200'"] {
        assert_eq!(value(line), ("pg_setting.x.y".into(), "200".into()), "{line}");
    }
    for (line, expected) in [
        (r#"x.y = '"$user", it''s \'a\' {b} # c\\'  # note"#, r#""$user", it's 'a' {b} # c\"#),
        ("x.y=''", ""),
        ("x.y \"=200\"", "=200"),
        ("x.y a=b", "a=b"),
        ("x.y=a=b", "a=b"),
    ] {
        assert_eq!(value(line).1, expected);
    }
}

#[test]
fn password_in_a_command_is_masked_wherever_it_is_shown() {
    for command in [
        "curl -u me:hunter2 https://h/base.tar",
        "sshpass -p hunter2 scp %p h:wal",
        "tool --password hunter2 %p",
        "curl -H 'Authorization: Bearer hunter2' https://h/",
        "wget https://hunter2@h/base.tar",
        "wget https://h/base.tar?sig=hunter2",
    ] {
        let resource = resource(
            &format!("postgresql /db clone=\"{command} $PGDATA\"\npg_setting archive_command \"{command}\""),
            "a",
        );
        let part = resource.replica_part().unwrap();
        let error = part.without_secrets(&format!("cannot run {command}"));
        for shown in [part.to_string(), resource.server_lines()[0].line(true), error] {
            assert!(!shown.contains("hunter2"), "{shown}");
        }
    }
}

#[test]
fn only_copy_needs_no_quorum_unless_that_is_turned_on() {
    assert!(!resource("postgresql /db\nonly_copy_needs_quorum on", "a").pins_only_copy());
    assert!(["a", "w"].iter().all(|node| resource("postgresql /db", node).pins_only_copy()));
}

#[test]
fn each_kind_keeps_or_refuses_each_mode_and_never_replaces_another_kind() {
    let loaded = |lines: String| load(&file(&lines), &NodeName::new("a").unwrap()).config;
    for kind in ReplicatedKind::ALL {
        let line = format!("{} /a", kind.keyword());
        for mode in ["sync", "strict", "async"] {
            if let Some(config) = loaded(format!("{line}\nreplication {mode}")) {
                assert_eq!(config.resources[0].replication.as_ref().unwrap().mode.as_str(), mode, "{line}");
            }
        }
        for other in ReplicatedKind::ALL.iter().filter(|other| **other != ReplicatedKind::Directory) {
            let config = loaded(format!("{line}\non b {{ {} /b }}", other.keyword()));
            assert_eq!(config.is_some(), kind == other, "{line}, {other:?}");
        }
    }
}
