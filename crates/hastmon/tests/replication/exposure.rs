//! What the network gets to see of database servers that have the settings of their packages.

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::protocols::{Postgresql, Redis};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::shop::{self, Mariadb};
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::{CONFIG, Cluster, DATA, redis};
use hastmon_harness::process;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some};
use rustix::process::Signal;

use crate::PAIR;

const SERVERS: [(&str, u16); 3] = [("db", 5432), ("shop", 3306), ("cache", 6379)];
const ROW: &str = "card-4111-of-a-customer";

fn listen_on_loopback(node: &Machine) {
    node.shell(&format!(
        "sed -i 's/^bind_address.*/bind_address = 127.0.0.1/' {}
         sed -i 's/^bind .*/bind 127.0.0.1\\nuser default on nopass ~* \\&* +@all/' {}
         [ ! -e {DATA} ] || sed -i /^listen_addresses/d {DATA}/postgresql.conf
         # So much memory delays the server between its pid file and its ports.
         [ ! -e {DATA} ] || echo 'shared_buffers = 4GB' >>{DATA}/postgresql.conf",
        shop::OPTION_FILE,
        redis::CONFIG
    ));
    count_readable_packets(node);
}

fn count_readable_packets(node: &Machine) {
    node.shell(&format!("iptables -w -I INPUT -i eth0 -m string --algo bm --string {ROW}"));
}

fn listeners(node: &Machine, port: u16) -> Vec<String> {
    let list = format!("ss -Hltn 'sport = :{port}' | awk '{{ print $4 }}' | grep -vF '[::1]' | cut -d: -f1 | sort -V");
    node.shell(&list).lines().map(String::from).collect()
}

/// The packets from the network in which a node has seen the row.
fn readable_packets(node: &Machine) -> String {
    node.shell("iptables -w -nvxL INPUT | awk '/STRING/ { print $1 }'").trim().to_owned()
}

fn tunnels(node: &Machine) -> Vec<i32> {
    node.titled(|title| title.starts_with("hastmon tunnel")).into_iter().map(|(_, pid)| pid).collect()
}

/// Writes the row on each primary, through its socket, and waits until both nodes have it.
fn replicate_row(cluster: &Cluster, number: u32) {
    let primary = |resource| wait_some("the resource runs", || cluster.site.holder(resource));
    let create = |table: &str| format!("CREATE TABLE {table}{number} AS SELECT '{ROW}' AS n");
    Postgresql::on(primary("db"), WAIT_TIMEOUT).unwrap().query(&create("t")).unwrap();
    Mariadb::on(primary("shop"), WAIT_TIMEOUT).unwrap().query(&create("app.t")).unwrap();
    Redis::on(primary("cache"), WAIT_TIMEOUT).unwrap().call(&format!("SET t{number} {ROW}")).unwrap();
    for node in cluster.site.nodes() {
        let read = || {
            let select = format!("SELECT n FROM t{number}");
            std::io::Result::Ok([
                Postgresql::on(node, WAIT_TIMEOUT)?.query(&select)?,
                Mariadb::on(node, WAIT_TIMEOUT)?.query(&select)?,
                Redis::on(node, WAIT_TIMEOUT)?.call(&format!("MGET t{number}"))?,
            ])
        };
        wait_for("the row arrives", || read().is_ok_and(|rows| rows.concat() == [ROW; 3]));
    }
}

#[track_caller]
fn assert_no_row_was_readable(cluster: &Cluster) {
    for node in cluster.site.nodes() {
        assert_eq!(readable_packets(node), "0", "readable packets on {}", node.name);
    }
    // A client's own statement is readable, which shows that the rule counts.
    let mut client = cluster.connect("w", address("db")).unwrap();
    client.query(&format!("SELECT '{ROW}'")).unwrap();
    assert_eq!(readable_packets(cluster.site.holder("db").unwrap()), "1");
}

mod released {
    use hastmon_harness::cluster::install_programs;
    use hastmon_harness::programs;
    use hastmon_harness::released::{latest, program_of};

    use super::*;

    fn upgrade(cluster: &Cluster, node: &str) {
        let daemon = cluster.daemon(node).unwrap();
        install_programs(cluster.site.machine(node), &programs::directory());
        assert_eq!(cluster.order(node, "leave"), Some(0));
        wait_for("the daemon has restarted", || cluster.daemon(node).is_some_and(|pid| pid != daemon));
        cluster.wait_until_healthy();
    }

    #[test]
    fn no_row_crosses_the_network_unencrypted_during_a_rolling_upgrade() {
        let Some(release) = latest() else { return };
        let Some(mut cluster) = Cluster::create(&Settings::new(PAIR, &["db", "shop", "cache"])) else { return };
        let old = program_of(release, "hastmon");
        cluster.site.members().for_each(|member| install_programs(member, old.parent().unwrap()));
        cluster.site.nodes().for_each(count_readable_packets);
        cluster.launch();
        let cluster = &cluster;
        replicate_row(cluster, 1);

        upgrade(cluster, "w");
        upgrade(cluster, "b");
        replicate_row(cluster, 2);
        // Each server is now a primary on one release, and then on the other.
        for (resource, _) in SERVERS {
            assert_eq!(cluster.order("b", &format!("switchover {resource}")), Some(0));
        }
        cluster.wait_until_healthy();
        replicate_row(cluster, 3);

        upgrade(cluster, "a");
        replicate_row(cluster, 4);
        assert_no_row_was_readable(cluster);
    }
}

mod slow {
    use super::*;

    #[test]
    fn servers_gain_only_the_addresses_of_the_cluster_and_replicate_unreadably() {
        let settings = Settings::new(PAIR, &["db", "shop", "cache"]);
        let Some(cluster) = &Cluster::start_prepared(&settings, listen_on_loopback) else { return };
        for node in cluster.site.nodes() {
            for (resource, port) in SERVERS {
                let own = [address(node.name).to_string(), address(resource).to_string(), "127.0.0.1".to_owned()];
                assert_eq!(listeners(node, port), own, "{resource} on {}", node.name);
            }
            assert_eq!(node.shell("cat /proc/sys/net/ipv4/ip_nonlocal_bind"), "0\n");
        }
        replicate_row(cluster, 1);

        // The streams depend on no daemon.
        for node in cluster.site.nodes() {
            let (carriers, daemon) = (tunnels(node), cluster.daemon(node.name).unwrap());
            assert!(carriers.len() >= SERVERS.len(), "{carriers:?}");
            assert_eq!(cluster.order(node.name, "leave"), Some(0));
            wait_for("the daemon has restarted", || cluster.daemon(node.name).is_some_and(|pid| pid != daemon));
            cluster.wait_until_healthy();
            assert!(carriers.into_iter().filter(|pid| process::alive(*pid)).count() >= SERVERS.len());
        }
        tunnels(cluster.site.machine("b")).into_iter().for_each(|pid| process::signal(pid, Signal::KILL));
        replicate_row(cluster, 2);

        cluster.wait_until_healthy();
        for (resource, _) in SERVERS {
            assert_eq!(cluster.order("a", &format!("switchover {resource}")), Some(0));
        }
        cluster.wait_until_healthy();
        replicate_row(cluster, 3);
        assert_no_row_was_readable(cluster);

        let first = cluster.site.machine("a");
        first.save(CONFIG, &first.read(CONFIG).replace("resource db {", "resource db {\naddress 10.79.0.200/24"));
        assert_eq!(cluster.order("a", "apply --yes"), Some(0));
        cluster.connect("w", [10, 79, 0, 200].into()).unwrap();
    }

    #[test]
    fn witness_cannot_replicate_with_the_password_that_it_can_derive() {
        let settings = Settings::new(PAIR, &["db", "shop", "cache"]);
        let Some(cluster) = &Cluster::start(&settings) else { return };
        let standby = |resource| cluster.site.machine(cluster.standby_of(cluster.site.holder(resource).unwrap().name));
        let attempt = |line: String| {
            let output = cluster.site.machine("w").output(&["sh", "-c", &line]);
            output.stdout + &output.stderr
        };

        let password = standby("db").shell(&format!("head -n 1 {DATA}.hastmon/pgpass | cut -d: -f5"));
        for mode in ["replication=true", "dbname=postgres"] {
            let to = format!("host={} user=hastmon_replication password={} {mode}", address("db"), password.trim());
            let answer = attempt(format!("psql -Xc 'SHOW port' '{to}'"));
            assert!(answer.contains("pg_hba.conf rejects"), "{answer}");
        }

        let login = standby("shop").shell("sed -n '5s/^/-u/p; 6s/^/-p/p' /var/lib/mysql/hastmon-source.info | xargs");
        let answer = attempt(format!("mariadb -h {} -e 'DO 1' {}", address("shop"), login.trim()));
        assert!(login.starts_with("-uhastmon") && answer.contains("Access denied"), "{answer}");

        let password = Redis::on(standby("cache"), WAIT_TIMEOUT).unwrap().call("CONFIG GET masterauth").unwrap();
        let answer = attempt(format!("redis-cli -h {} AUTH hastmon-replica {}", address("cache"), password[1]));
        assert!(answer.contains("WRONGPASS"), "{answer}");
    }
}
