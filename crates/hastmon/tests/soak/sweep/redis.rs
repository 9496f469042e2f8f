//! The cases of Redis: the other value for each setting that is `yes` or `no`.

use std::io;

use super::{CLIENT_TIMEOUT, Case, End, Server};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::protocols::{Redis as Session, tcp};
use hastmon_harness::cluster::site::{CLIENT_HOST, address};
use hastmon_harness::waiting::{now, within};

const FILE: &str = "/var/lib/redis/redis.conf";
/// Precedes a key in the operator's log that all running copies have had.
const SAFE_KEY: &str = "all copies have the key ";

pub(super) struct Redis;

fn line(case: &Case) -> String {
    format!("{} {}\n", case.name, case.value)
}

fn opposite(value: &str) -> &'static str {
    if value == "yes" { "no" } else { "yes" }
}

/// A setting that cannot be changed in this way stays until the next case restarts the servers.
fn set_while_running(cluster: &Cluster, name: &str, value: &str) {
    for node in cluster.site.nodes() {
        let reply = Session::on(node, CLIENT_TIMEOUT).unwrap().call(&format!("CONFIG SET {name} {value}"));
        cluster.site.log(&format!("{}: CONFIG SET {name} {value}: {reply:?}", node.name));
    }
}

/// Runs a command in a new session.
fn call(cluster: &Cluster, command: &str) -> Result<Vec<String>, String> {
    let open = || Session::open(&tcp(address("cache"), 6379), CLIENT_TIMEOUT);
    let reply = cluster.site.hosts.inside(CLIENT_HOST, open).and_then(|mut session| session.call(command));
    reply.map_err(|error: io::Error| format!("a new client fails: {error}"))
}

impl Server for Redis {
    const RESOURCE: &str = "cache";

    fn prepare(_: &Machine) {}

    fn cases(cluster: &Cluster) -> Vec<Case> {
        let mut cases = Vec::new();
        for pair in call(cluster, "CONFIG GET *").unwrap().chunks(2) {
            let is_switch = ["yes", "no"].contains(&pair[1].as_str());
            cases.extend(is_switch.then(|| Case { name: pair[0].clone(), value: opposite(&pair[1]).to_owned() }));
        }
        // The cluster's file has this value already, but Redis's default is the other one.
        cases.push(Case { name: "appendonly".to_owned(), value: "yes".to_owned() });
        cases.sort_by(|one, other| one.name.cmp(&other.name));
        cases
    }

    fn change(cluster: &Cluster, case: &Case) -> Result<(), End> {
        set_while_running(cluster, &case.name, opposite(&case.value));
        cluster.site.nodes().for_each(|node| node.save(FILE, &(node.read(FILE) + &line(case))));
        Ok(())
    }

    fn revert(cluster: &Cluster, case: &Case) -> bool {
        cluster.site.nodes().for_each(|node| node.save(FILE, node.read(FILE).strip_suffix(&line(case)).unwrap()));
        let is_in_file = cluster.site.machine("a").read(FILE).contains(&line(case));
        set_while_running(cluster, &case.name, if is_in_file { &case.value } else { opposite(&case.value) });
        true
    }

    /// Redis acknowledges a write before a replica has it. Only a key that has reached all of them counts as safe.
    fn try_service(cluster: &Cluster, standbys: usize) -> Result<(), String> {
        let key = now().as_micros().to_string();
        call(cluster, &format!("SADD swept {key}"))?;
        let has_key = |node: &&Machine| {
            let keys = Session::on(node, CLIENT_TIMEOUT).and_then(|mut session| session.call("SMEMBERS swept"));
            keys.is_ok_and(|keys| keys.contains(&key))
        };
        if !within(CLIENT_TIMEOUT / 5, || cluster.site.nodes().filter(has_key).count() > standbys) {
            return Err("a replica does not receive a write".to_owned());
        }
        cluster.site.log(&format!("{SAFE_KEY}{key}"));
        Ok(())
    }

    fn check_data(cluster: &Cluster) -> Result<(), String> {
        let log = std::fs::read_to_string(cluster.site.logs().join("operator.log")).unwrap();
        let stored = call(cluster, "SMEMBERS swept")?;
        let safe = log.lines().filter_map(|line| Some(line.split_once(SAFE_KEY)?.1.to_owned()));
        match safe.filter(|key| !stored.contains(key)).count() {
            0 => Ok(()),
            lost => Err(format!("{lost} keys are lost that all copies had")),
        }
    }

    fn process(node: &Machine) -> Option<i32> {
        let reply = Session::on(node, CLIENT_TIMEOUT).and_then(|session| session.info("process_id"));
        reply.ok()?.parse().ok()
    }
}

mod extended {
    use crate::sweep::sweep;

    #[test]
    #[ignore = "takes a minute or two for each setting"]
    fn flipped_redis_settings() {
        sweep::<super::Redis>();
    }
}
