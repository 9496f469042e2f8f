//! Tests with two networks between the nodes: losing one causes no disruption while the other works. Also tests a
//! network that carries only small packets, and one that lets a witness make no calls.

use serde_json::Value;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{assert_stays, now_ns, seconds, wait_for};

use crate::one_resource;

const NODES: [&str; 3] = ["a", "b", "w"];
const SECOND: [u8; 3] = [10, 78, 0];

/// Longer than any lease in these tests, and than the timeout of a network path.
const LONG_ENOUGH: std::time::Duration = std::time::Duration::from_secs(6);

/// Short enough that losing the only network would lose the lease, and long enough for a busy machine.
const TIMES: &str = "timeout 2\nlease 3\nstop_timeout 3\n";

/// The address of a node in the second network.
fn second(lab: &Lab, node: &str) -> String {
    let [a, b, c] = SECOND;
    format!("{a}.{b}.{c}.{}", lab.ip(node).octets()[3])
}

fn config(lab: &Lab, heartbeat: &str, both: bool) -> String {
    let mut text = format!("secret \"of the laboratory alone\"\nheartbeat_interval {heartbeat}\n{TIMES}realtime on\n");
    for node in NODES {
        let keyword = if node == "w" { "witness" } else { "node" };
        let more = if both { second(lab, node) } else { String::new() };
        text += &format!("{keyword} {node} {} {more}\n", lab.ip(node));
        text += &format!("on {node} {{ control {} }}\n", lab.control_socket(node).display());
    }
    text += "failback on\nresource res {\n";
    for node in NODES {
        text += &format!("on {node} {{ exec {} }}\n", lab.script(node).display());
    }
    text + "}\n"
}

/// A cluster with two networks in which the resource runs on a.
fn cluster(heartbeat: &str) -> Option<Lab> {
    let lab = Plan::new(&NODES).hosts()?;
    lab.hosts().add_network(SECOND);
    lab.write_config(&config(&lab, heartbeat, true));
    lab.start_with_primary("a");
    wait_healthy(&lab);
    Some(lab)
}

/// The lines about failed networks in a node's `status`.
fn lost(lab: &Lab, node: &str) -> String {
    let text = lab.ctl(node, &["status"]).stdout;
    text.lines().filter(|line| line.starts_with("  network: ")).collect::<Vec<_>>().join("\n")
}

/// Waits until all nodes reach each other over both networks.
fn wait_healthy(lab: &Lab) {
    wait_for("all is well", || {
        lab.res("a").field("lease").contains("3 of 3 votes")
            && lab.res("b").field("standby").starts_with("would")
            && lab.res("w").state.as_deref() == Some("run")
            && NODES.iter().all(|node| lost(lab, node).is_empty())
    });
}

/// The events in a node's history that indicate a change of a connection, vote, lease or role. A witness's observations
/// are left out, because they also change on a busy machine.
fn disruptions(lab: &Lab, node: &str) -> Vec<String> {
    const KINDS: [&str; 7] =
        ["disconnected", "peer_gone", "lease_released", "lease_won", "role_changed", "vote_freed", "votes_refused"];
    let reported = lab.ctl_history(node, &["--json"]);
    let reported = reported.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    reported
        .filter(|event| event["kind"].as_str().is_some_and(|kind| KINDS.contains(&kind)))
        .map(|event| event.to_string())
        .collect()
}

/// The remaining lease time in seconds, parsed from a `status` line.
fn lease_seconds_left(lease: &str) -> f64 {
    let number = lease.split('+').nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no lease: {lease}"))
}

fn check_network_loss(heartbeat: &str) {
    let Some(lab) = cluster(heartbeat) else { return };
    let before = NODES.map(|node| disruptions(&lab, node));
    assert!(before.iter().all(|reported| !reported.is_empty()), "the history has the events: {before:?}");
    for network in [1, 0, 1] {
        let lost = if network == 0 { lab.ip("b").to_string() } else { second(&lab, "b") };
        for one_way in [false, true] {
            if one_way {
                lab.hosts().drop_incoming("b", network);
            } else {
                lab.hosts().cut_network(network);
            }
            let cut_at = now_ns();
            wait_for(&format!("a says that b is not reached at {lost}"), || self::lost(&lab, "a").contains(&lost));
            let reported_after = seconds(now_ns() - cut_at);
            let mut least = f64::MAX;
            assert_stays(LONG_ENOUGH, "nothing follows from that", || {
                let lease = lab.res("a").field("lease").to_owned();
                least = least.min(lease_seconds_left(&lease));
                lab.running("a") == 1 && lease.contains("3 of 3 votes")
            });
            println!(
                "heartbeat {heartbeat}: {lost} reported after {reported_after:.1} s, {least:.1} s of the lease left at least"
            );
            lab.hosts().heal();
            wait_healthy(&lab);
        }
    }
    assert_eq!(NODES.map(|node| disruptions(&lab, node)), before);
    assert_eq!((lab.count("a", "start res"), lab.count("b", "start res")), (1, 0));
}

/// Otherwise one node's replies would be attributed to the other, and its vote would be counted twice.
#[test]
fn swapped_second_addresses_are_reported_and_not_used() {
    let Some(lab) = Plan::new(&NODES).hosts() else { return };
    lab.hosts().add_network(SECOND);
    let (of_b, of_w) = (format!(" {}\n", second(&lab, "b")), format!(" {}\n", second(&lab, "w")));
    lab.write_config(&config(&lab, "1s", true).replace(&of_b, "@").replace(&of_w, &of_b).replace('@', &of_w));
    // The link from a to b begins while nothing listens at b's second address, and that from a to w when b does.
    ["a", "b"].into_iter().for_each(|node| lab.start(node));
    wait_for("a finds nobody at that address", || lost(&lab, "a").contains("does not listen at that address"));
    lab.start("w");
    lab.wait_runs("a");
    wait_for("a says who answers where", || {
        let reported = lost(&lab, "a");
        reported.contains("w answers at that address") && reported.contains("b answers at that address")
    });
    wait_for("a has all votes", || lab.res("a").field("lease").contains("3 of 3 votes"));
    let before = disruptions(&lab, "a");
    assert_stays(LONG_ENOUGH, "the first network carries all", || lab.res("a").field("lease").contains("3 of 3 votes"));
    assert_eq!(disruptions(&lab, "a"), before);
}

#[test]
fn name_in_one_network_and_address_in_the_other_work_like_two_addresses() {
    let Some(lab) = Plan::new(&NODES).private_dns().and_then(Plan::hosts) else { return };
    lab.hosts().add_network(SECOND);
    let by_name =
        |text: String, node| text.replace(&format!(" {node} {} ", lab.ip(node)), &format!(" {node} {node}.test "));
    lab.write_config(&NODES.into_iter().fold(config(&lab, "1", true), by_name));
    lab.write_names(&NODES.map(|node| format!("{} {node}.test\n", lab.ip(node))).concat(), "");
    lab.start_with_primary("a");
    wait_healthy(&lab);
    assert_eq!(
        hastmon_harness::command::run(lab.hosts().command("a", "ip").args(["link", "set", "eth1", "down"])).code,
        0
    );
    assert_stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
}

#[test]
fn witness_that_cannot_call_the_nodes_counts_their_calls() {
    let Some(lab) = &one_resource::create() else { return };
    let hosts = lab.hosts();
    assert_eq!(run(hosts.command("w", "iptables").args("-w -I OUTPUT -p tcp --syn -j DROP".split(' '))).code, 0);
    one_resource::configure(lab, "address 192.0.2.10/24 eth0");
    lab.start_all();
    let probe = |node| lab.ctl(node, &["status", "--probe"]);
    wait_for("all nodes say OK", || lab.nodes().all(|node| probe(node).code == 0));
    wait_for("the cluster is OK", || lab.ctl("a", &["cluster"]).stdout.starts_with("OK"));
    hosts.isolate("w");
    wait_for("a witness without calls says so", || probe("w").stdout.contains("no quorum"));
}

mod slow {
    use super::*;
    mod heavy {
        use super::super::*;

        #[test]
        fn losing_one_of_two_networks_causes_no_disruption_at_100_ms_heartbeat() {
            check_network_loss("100ms");
        }
    }

    /// This models a tunnel that drops large packets without notifying the sender.
    #[test]
    fn failover_works_on_a_network_that_drops_large_packets() {
        let Some(lab) = Plan::new(&NODES).hosts() else { return };
        lab.hosts().drop_larger_than(1280);
        lab.write_config(&config(&lab, "1s", false));
        lab.start_with_primary("a");
        wait_healthy(&lab);
        lab.hosts().isolate("a");
        lab.wait_runs("b");
        assert_stays(LONG_ENOUGH, "it runs on b", || lab.running("b") == 1);
    }

    #[test]
    fn losing_one_of_two_networks_causes_no_disruption_at_1_s_heartbeat() {
        check_network_loss("1s");
    }

    #[test]
    fn second_network_is_added_and_removed_by_reloads_without_interruption() {
        let Some(lab) = Plan::new(&NODES).hosts() else { return };
        lab.hosts().add_network(SECOND);
        lab.write_config(&config(&lab, "1s", false));
        lab.start_with_primary("a");
        wait_healthy(&lab);
        for both in [true, false] {
            lab.write_config(&config(&lab, "1s", both));
            for node in NODES {
                assert_eq!(lab.ctl(node, &["reload"]).code, 0);
            }
            wait_healthy(&lab);
            // Cut the first network to show that the second is in use. Once the second is removed, cut that one.
            lab.hosts().cut_network(usize::from(!both));
            assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1);
            lab.hosts().heal();
            wait_healthy(&lab);
        }
        assert_eq!((lab.count("a", "start res"), lab.count("b", "start res")), (1, 0));
    }
}
