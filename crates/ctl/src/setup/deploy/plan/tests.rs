use super::super::protocol::Daemon;
use super::*;

/// Fresh hosts. w is a witness.
fn fresh(names: &str) -> Vec<Host> {
    let member = |name| Member { host: format!("{name}=192.0.2.1").parse().unwrap(), is_witness: name == "w" };
    names.split(' ').map(|name| Host { member: member(name), facts: Facts::default() }).collect()
}

/// The hosts `names`, of which `running` are up in a cluster of `voters`.
fn cluster(names: &str, voters: &str, running: &str) -> Vec<Host> {
    let list = |names: &str| names.split(' ').map(String::from).collect::<Vec<_>>();
    let mut hosts = fresh(names);
    for host in hosts.iter_mut().filter(|host| running.contains(host.name())) {
        host.facts.daemon = Some(Daemon { version: VERSION.into(), up: list(running), ..Daemon::default() });
        host.facts.voters = Some(list(voters));
        host.facts.diff = Some(if names == voters { "" } else { "+node" }.into());
    }
    hosts
}

/// Gives the data nodes a database each: its ID, or 0 for none, and whether it is used.
fn with_data(mut hosts: Vec<Host>, data: &[(u64, bool)]) -> Vec<Host> {
    for (host, (id, is_used)) in hosts.iter_mut().zip(data) {
        let (id, use_sign) = (Some(*id).filter(|id| *id != 0), is_used.then(|| "it has tables".into()));
        host.facts.replicates = true;
        host.facts.databases = vec![Database {
            resource: "db".into(),
            directory: "/d".into(),
            id,
            use_sign,
            major: Some(15),
            programs: vec![15, 16],
            ..Database::default()
        }];
    }
    hosts
}

fn refusal(hosts: &[Host]) -> String {
    plan(hosts).unwrap_err().join("\n")
}

#[test]
fn preferred_node_starts_first_and_the_node_with_the_data_last() {
    assert_eq!(plan(&fresh("a b w")).unwrap().start, ["a", "w", "b"]);
    assert_eq!(plan(&with_data(fresh("a b w"), &[(1, false), (2, false)])).unwrap().start, ["w", "b", "a"]);
    assert_eq!(plan(&with_data(fresh("a b w"), &[(1, false), (2, true)])).unwrap().start, ["w", "a", "b"]);
}

#[test]
fn only_an_unused_database_that_is_no_copy_is_set_aside() {
    for (data, keeper, aside) in [
        ([(1, false), (2, false)], "a", "b"),
        ([(1, true), (2, false)], "a", "b"),
        ([(1, false), (2, true)], "b", "a"),
        ([(1, true), (1, false)], "a", "b"),
        ([(1, false), (1, true)], "b", "a"),
        ([(1, false), (1, false)], "a", "b"),
        ([(0, false), (2, false)], "b", ""),
    ] {
        let plan = plan(&with_data(fresh("a b w"), &data)).unwrap();
        assert_eq!((plan.keep[0].0.as_str(), plan.set_aside.into_keys().collect::<String>()), (keeper, aside.into()));
    }
}

#[test]
fn used_databases_from_one_image_are_refused_unless_one_is_a_replica() {
    let mut hosts = with_data(fresh("a b w"), &[(1, true), (1, true)]);
    assert!(refusal(&hosts).contains("both may be in use"));
    hosts[1].facts.databases[0].is_replica = true;
    assert_eq!(plan(&hosts).unwrap().set_aside.len(), 0);
}

#[test]
fn server_that_chooses_its_data_itself_is_refused_what_its_first_start_would_refuse() {
    let hosts = |data: [(u64, bool); 2], series: [&str; 2]| {
        let mut hosts = with_data(fresh("a b w"), &data);
        for (database, series) in hosts.iter_mut().flat_map(|host| &mut host.facts.databases).zip(series) {
            (database.is_replaced_if_unused, database.series) = (true, Some(series.into()));
        }
        hosts
    };
    let (same, other, unused, managed) = (["11.8"; 2], ["10.11", "11.8"], (0, false), (0, true));
    assert!(refusal(&hosts([(1, true), (2, true)], same)).contains("both may be in use"));
    assert!(refusal(&hosts([managed, (2, true)], same)).contains("both may be in use"));
    assert!(refusal(&hosts([(1, true), unused], other)).contains("b has 11.8, but a has 10.11"));
    let chosen = plan(&hosts([unused, (2, true)], same)).unwrap();
    assert_eq!((chosen.start.concat().as_str(), chosen.set_aside.len()), ("wab", 0));
    assert_eq!(plan(&hosts([unused; 2], same)).unwrap().keep, []);
    assert_eq!(plan(&hosts([managed; 2], other)).unwrap().keep, []);
}

#[test]
fn failed_deployment_is_undone_unless_its_daemons_can_run_the_service() {
    let undone = |hosts: Vec<Host>| [0, 1, 2, 3].map(|started| needs_undo(&hosts, started));
    assert_eq!(undone(fresh("a b w")), [true, true, false, false]);
    assert_eq!(undone(with_data(fresh("a b w"), &[(1, true), (0, false)])), [true, true, true, false]);
    assert_eq!(undone(cluster("a b w", "a b w", "b w")), [false; 4]);
}

#[test]
fn database_under_a_running_daemon_is_never_set_aside() {
    let hosts = with_data(cluster("a b w", "a b w", "b w"), &[(1, false), (2, false)]);
    assert_eq!(plan(&hosts).unwrap().set_aside.into_keys().collect::<String>(), "a");
    assert!(refusal(&with_data(cluster("a b w", "a b w", "b w"), &[(1, true), (2, false)])).contains("both may be"));
}

#[test]
fn two_used_databases_none_or_an_unsuitable_server_are_refused() {
    assert!(refusal(&with_data(fresh("a b w"), &[(1, true), (2, true)])).contains("both may be in use"));
    assert!(refusal(&with_data(fresh("a b w"), &[(0, false), (0, false)])).contains("no node has a database"));
    let mut hosts = with_data(fresh("a b w"), &[(1, true), (0, false)]);
    for other in [14, 16] {
        hosts[1].facts.databases[0].programs = vec![other];
        assert_eq!(refusal(&hosts), format!("b has PostgreSQL {other}, but a has 15: install that"));
    }
    hosts[1].facts.databases[0].programs = vec![15];
    hosts[0].facts.databases[0].outer_config = Some("/etc/pg/postgresql.conf".into());
    assert_eq!(refusal(&hosts), "b has no configuration for PostgreSQL: copy /etc/pg from a");
}

#[test]
fn finished_cluster_needs_nothing() {
    let hosts = cluster("a b w", "a b w", "a b w");
    assert_eq!(plan(&hosts).unwrap().text(&hosts), "");
}

#[test]
fn taken_address_is_refused_unless_the_cluster_may_have_it() {
    for (running, is_refused) in [("", true), ("w", true), ("a w", false)] {
        let mut hosts = cluster("a b w", "a b w", running);
        hosts[1].facts.taken = vec!["it is taken".into()];
        assert_eq!(plan(&hosts).is_err(), is_refused, "{running}");
    }
}

#[test]
fn new_node_starts_and_an_old_one_applies() {
    let mut hosts = cluster("c a b w", "a b w", "a b w");
    let first = plan(&hosts).unwrap();
    assert_eq!((first.start, first.apply_on.as_deref()), (vec!["c".to_string()], Some("a")));
    // The run has failed after the start.
    hosts[0] = cluster("c a b w", "c a b w", "c").remove(0);
    let second = plan(&hosts).unwrap();
    assert_eq!((second.start.len(), second.apply_on.as_deref()), (0, Some("a")));
}

#[test]
fn one_node_changes_in_each_run() {
    assert!(refusal(&cluster("a b c d w", "a b w", "a b w")).starts_with("c and d would join or leave"));
    assert!(refusal(&cluster("a c w", "a b w", "a w")).starts_with("b and c would join or leave"));
    assert_eq!(plan(&cluster("a b w", "a b c w", "a b w")).unwrap().removed, ["c".to_string()].into());
}

#[test]
fn host_is_replaced_only_if_the_old_one_is_off_and_nothing_is_paused() {
    let replaced = plan(&cluster("a b w", "a b w", "a w")).unwrap();
    assert_eq!((replaced.start, replaced.apply_on), (vec!["b".to_string()], None));
    let changed = |change: fn(&mut Daemon)| {
        let mut hosts = cluster("a b w", "a b w", "a w");
        change(hosts[0].facts.daemon.as_mut().unwrap());
        refusal(&hosts)
    };
    assert!(changed(|daemon| daemon.up.push("b".into())).contains("another host called b"));
    assert!(changed(|daemon| daemon.paused.push("web".into())).contains("hastmonctl resume web"));
    assert!(changed(|daemon| daemon.version = "0.9".into()).starts_with("a: hastmon 0.9 runs there"));
}

#[test]
fn primary_that_one_voter_misses_is_replaced_only_once_it_is_stated_to_be_off() {
    let with_pin = |names| {
        let mut hosts = cluster(names, "a b w", "b w");
        hosts.last_mut().unwrap().facts.daemon.as_mut().unwrap().unseen_primaries.push(("db".into(), "a".into()));
        hosts
    };
    let mut hosts = with_pin("a b w");
    for off in [&[][..], &["b".into()]] {
        assert!(check_primaries(&hosts, off).unwrap_err()[0].ends_with("--host-is-off a"));
    }
    assert_eq!(check_primaries(&hosts, &["a".into()]), Ok(()));
    assert!(check_primaries(&with_pin("b w"), &["a".into()]).unwrap_err()[0].ends_with("takeover db"));
    // The old host itself only needs its daemon started, but its image at another address is a replacement.
    hosts[0].facts.voters = hosts[1].facts.voters.clone();
    assert_eq!(check_primaries(&hosts, &[]), Ok(()));
    hosts[1].facts.diff = Some("+node".into());
    assert!(check_primaries(&hosts, &[]).is_err());
}
