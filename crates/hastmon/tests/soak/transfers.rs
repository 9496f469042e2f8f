//! The streams between real daemons: who gets one, a change of the secret, and a link that a transfer fills.

use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{self, NodeName};
use hastmon_host::net::Dialer;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::net::stream::admission::{DataPeer, Offers};

use crate::recoveries::stays_up;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::protocols::reach;
use hastmon_harness::cluster::settings::{Limits, Settings};
use hastmon_harness::cluster::site::{WITNESS, address};
use hastmon_harness::cluster::wiki::TREE;
use hastmon_harness::cluster::{CONFIG, Cluster};
use hastmon_harness::time::{WAIT_TIMEOUT, wait_some_within};
use hastmon_harness::waiting::now;

/// Requests a stream on the witness's host, with its configuration, and returns the refusal.
fn refusal_for_the_witness(cluster: &Cluster, claimed: &str, to: &str) -> String {
    let text = cluster.site.machine(WITNESS).read(CONFIG);
    cluster.site.hosts.inside(WITNESS, || {
        let config = config::load(&text, &NodeName::new(claimed).unwrap()).config.unwrap();
        let dialer = Dialer { source: None, own: Rc::default(), resolver: Resolver::new() };
        let peer = DataPeer::new(config.resource("wiki").unwrap(), claimed, to, dialer, Offers::default()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(peer.call("files")).unwrap_err().to_string()
    })
}

/// Creates a file, and repeats `meanwhile` until the standby has it.
fn transfer([primary, standby]: [&Machine; 2], size: &str, mut meanwhile: impl FnMut()) {
    let file = format!("{TREE}/{}", now().as_nanos());
    primary.shell(&format!("head -c {size} /dev/urandom >/var/lib/new; mv /var/lib/new {file}"));
    wait_some_within(WAIT_TIMEOUT * 2, "the standby has the file", || {
        meanwhile();
        standby.path(&file).exists().then_some(())
    });
    assert!(standby.read(&file) == primary.read(&file));
}

mod slow {
    use super::*;

    #[test]
    fn files_reach_only_data_nodes_also_over_a_slow_link_and_with_a_new_secret() {
        let settings = Settings { uses_pgbouncer: false, limits: Limits::PATIENT, ..Settings::from_environment() };
        let settings = Settings { members: &["a", "b", "w"], resources: &["wiki"], ..settings };
        let Some(mut cluster) = Cluster::start(&settings) else { return };
        cluster.stop_clients();
        let primary = cluster.site.holder("wiki").unwrap();
        let nodes = [primary, cluster.site.nodes().find(|node| node.name != primary.name).unwrap()];

        for (claimed, to, why) in
            [("w", "a", "not another data node"), ("b", "a", "not confirm"), ("a", "b", "not confirm")]
        {
            let refusal = refusal_for_the_witness(&cluster, claimed, to);
            assert!(refusal.contains(why), "{refusal}");
        }

        for member in cluster.site.members() {
            member.save(CONFIG, &member.read(CONFIG).replace("a secret only", "a new secret only"));
            assert_eq!(cluster.order(member.name, "reload"), Some(0));
            transfer(nodes, "100k", || {});
        }

        // The queue holds several leases' worth of data. It is behind the host, where the sender's kernel does not see it.
        let queue = format!("qdisc add dev to-{}0 root tbf rate 2mbit burst 16kb latency 20s", nodes[1].name);
        assert!(cluster.site.hosts.command("bridge", "tc").args(queue.split(' ')).status().unwrap().success());
        let (began, mut longest) = (now(), Duration::ZERO);
        let ping = || {
            let sent = now();
            cluster
                .site
                .hosts
                .inside(primary.name, || reach(address(nodes[1].name)))
                .expect("the link's queue is short");
            longest = longest.max(now() - sent);
        };
        assert_eq!(stays_up(&cluster, "wiki", || transfer(nodes, "4M", ping)), Ok(()));
        println!("4 MiB at 2 Mbit/s took {:?}; the longest round trip took {longest:?}", now() - began);
    }
}
