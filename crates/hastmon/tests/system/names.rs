//! Tests of nodes configured by host name. Neither a dead DNS server nor a firewall that drops one IP version may cause
//! a failover. These tests need root, and fail without it unless HASTMON_SKIP_NETNS=1 skips them.

use std::time::Duration;

use crate::hostile::names::HangingDns;
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{assert_stays, wait_for};

const NODES: [&str; 3] = ["a", "b", "w"];
/// Longer than the lease in these tests, and than the wait for a name lookup.
const LONG_ENOUGH: Duration = Duration::from_secs(8);

/// Writes a configuration that refers to all nodes only by host name.
fn write_config(lab: &Lab) {
    let mut text =
        "secret \"of the laboratory alone\"\nheartbeat_interval 1\ntimeout 2\nlease 3\nstop_timeout 3\n".to_owned();
    for node in NODES {
        let keyword = if node == "w" { "witness" } else { "node" };
        let (control, listens) = (lab.control_socket(node), lab.listen_address(node));
        text += &format!("{keyword} {node} {node}.test\n");
        text += &format!("on {node} {{ control {} listen tcp4://{listens} }}\n", control.display());
    }
    text += "resource res {\n";
    for node in NODES {
        text += &format!("on {node} {{ exec {} }}\n", lab.script(node).display());
    }
    lab.write_config(&(text + "}\n"));
}

fn names(lab: &Lab) -> String {
    NODES.map(|node| format!("{} {node}.test\n", lab.ip(node))).concat()
}

/// Waits until all nodes are connected. Returns the primary and the standby.
fn wait_healthy(lab: &Lab) -> (&'static str, &'static str) {
    let mut runs = ("", "");
    wait_for("it runs, and the other node could take over", || {
        runs = if lab.running("a") == 1 { ("a", "b") } else { ("b", "a") };
        lab.res(runs.0).field("lease").contains("3 of 3 votes") && lab.res(runs.1).field("standby").starts_with("would")
    });
    runs
}

#[test]
fn unresponsive_dns_is_reported_as_such_and_not_as_a_firewall() {
    let Some(plan) = Plan::new(&NODES).private_dns() else { return };
    let lab = plan.loopback();
    write_config(&lab);
    let name_service = HangingDns::start(&lab);
    name_service.serve(&lab);
    lab.start("a");
    wait_for("the event is reported", || lab.log_text("a").contains("the name b.test cannot be looked up: "));
    assert!(!lab.log_text("a").contains("firewall"), "{}", lab.log_text("a"));
    // A damaged name cache is not an error, and a DNS result is used as soon as there is one.
    assert_eq!(lab.stop("a"), 0);
    std::fs::write(lab.state_dir("a").join("names"), "hastmon names 1\nb.test 192.0.2.1\n").unwrap();
    lab.write_names(&names(&lab), "");
    lab.start_all();
    wait_healthy(&lab);
}

fn lose_old_addresses(resources: usize, are_awake: bool) {
    let Some(lab) = Plan::new(&NODES).private_dns().and_then(Plan::hosts) else { return };
    write_config(&lab);
    let config = std::fs::read_to_string(lab.config()).unwrap();
    let everywhere = |text: String, node| text.replace(&format!("listen tcp4://{}", lab.listen_address(node)), "");
    let section = &config[config.find("resource res").unwrap()..];
    let more: String = (1..resources).map(|at| section.replace("resource res", &format!("resource r{at}"))).collect();
    lab.write_config(&NODES.into_iter().fold(config + &more, everywhere));
    lab.write_names(&names(&lab), "");
    lab.start_all();
    let all_run = || lab.running("a") + lab.running("b") == resources;
    let is_healthy = |node| lab.ctl(node, &["status", "--probe"]).code == 0;
    wait_for("all run, and could be taken over", || all_run() && NODES.into_iter().all(is_healthy));
    let on =
        |node, line: String| assert_eq!(run(lab.hosts().command(node, "sh").args(["-c", &line])).code, 0, "{line}");
    let new = |node| std::net::Ipv4Addr::from_bits(lab.ip(node).to_bits() + 10);
    for node in NODES {
        on(
            node,
            format!(
                "echo 1 >/proc/sys/net/ipv4/conf/eth0/promote_secondaries && ip addr add {}/24 dev eth0",
                new(node)
            ),
        );
    }
    lab.write_names(&NODES.map(|node| format!("{} {node}.test\n", new(node))).concat(), "");
    for node in NODES {
        assert_eq!(lab.ctl(node, &["reload"]).code, 0);
        wait_for("the names are looked up", || {
            let text = std::fs::read_to_string(lab.state_dir(node).join("names")).unwrap_or_default();
            NODES.into_iter().filter(|other| *other != node).all(|other| text.contains(&format!(" {}\n", new(other))))
        });
    }
    // Wait until the resources are steady.
    assert_stays(LONG_ENOUGH, "all run on", all_run);
    if are_awake {
        for command in ["pause", "resume"] {
            wait_for(command, || lab.ctl("a", &[command, "all"]).code == 0);
        }
    }
    NODES.into_iter().for_each(|node| on(node, format!("ip addr del {}/24 dev eth0", lab.ip(node))));
    assert_stays(LONG_ENOUGH, "all run on", all_run);
    wait_for("all are connected again", || NODES.into_iter().all(is_healthy));
    assert!(lab.events().iter().all(|event| event.what != "down"));
}

#[test]
fn check_reports_a_node_with_an_ipv6_address_that_listens_on_ipv4() {
    let lab = Plan::new(&NODES).loopback();
    lab.write_config("listen 0.0.0.0\nnode a [2001:db8::1]\nnode b [2001:db8::2]\nwitness w [2001:db8::3]\nresource res { exec /bin/true }");
    let checked = lab.ctl("a", &["check"]);
    assert!(format!("{checked:?}").contains("has only IPv6 addresses"), "{checked:?}");
}

#[test]
fn nodes_whose_names_have_only_ipv6_addresses_are_reachable() {
    let Some(lab) = Plan::new(&NODES).private_dns().and_then(Plan::hosts) else { return };
    let address = |node| format!("fd77::{}", lab.ip(node).octets()[3]);
    for node in NODES {
        let add = ["addr", "add", &format!("{}/64", address(node)), "dev", "eth0", "nodad"];
        assert_eq!(run(lab.hosts().command(node, "ip").args(add)).code, 0);
    }
    write_config(&lab);
    let everywhere = |text: String, node| text.replace(&format!("listen tcp4://{}", lab.listen_address(node)), "");
    lab.write_config(&NODES.into_iter().fold(std::fs::read_to_string(lab.config()).unwrap(), everywhere));
    lab.write_names(&NODES.map(|node| format!("{} {node}.test\n", address(node))).concat(), "");
    lab.start_all();
    wait_healthy(&lab);
}

#[test]
fn restart_does_not_wait_to_resolve_the_listen_name() {
    let Some(plan) = Plan::new(&NODES).private_dns() else { return };
    let lab = plan.loopback();
    let listen = format!("listen tcp4://{}:", lab.ip("a"));
    lab.write_config(&lab.standard_config().replace(&listen, "listen tcp4://a.test:"));
    lab.write_names(&names(&lab), "");
    lab.run_standard();
    let name_service = HangingDns::start(&lab);
    name_service.serve(&lab);
    lab.kill("a");
    lab.start("a");
    assert_stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
    assert_eq!(lab.count("a", "stop res"), 0);
}

mod slow {
    use super::*;

    mod heavy {
        use super::*;

        #[test]
        fn old_addresses_can_be_removed_with_many_steady_resources() {
            lose_old_addresses(33, false);
        }

        #[test]
        fn old_addresses_can_be_removed_with_many_resources_that_are_not_steady() {
            lose_old_addresses(33, true);
        }
    }

    #[test]
    fn dual_stack_nodes_connect_while_a_firewall_drops_ipv6() {
        let Some(lab) = Plan::new(&NODES).private_dns().and_then(Plan::hosts) else { return };
        write_config(&lab);
        let mut both = names(&lab);
        for (number, node) in (1..).zip(NODES) {
            let ip = |arguments: &str| {
                let output = run(lab.hosts().command(node, "ip").arg("-6").args(arguments.split(' ')));
                assert_eq!(output.code, 0, "ip -6 {arguments}: {}", output.stderr);
            };
            ip(&format!("addr add fd77::{number}/64 dev eth0 nodad"));
            // Send IPv6 packets to a hardware address that no host has.
            for other in (1..=3).filter(|other| *other != number) {
                ip(&format!("neigh add fd77::{other} lladdr 02:00:00:00:77:77 nud permanent dev eth0"));
            }
            both += &format!("fd77::{number} {node}.test\n");
        }
        lab.write_names(&both, "");
        lab.start_all();
        let (primary, other) = wait_healthy(&lab);
        lab.power_off(primary);
        lab.wait_runs(other);
        assert_stays(LONG_ENOUGH, "it goes on there", || lab.running(other) == 1);
        lab.assert_no_overlap();
    }

    #[test]
    fn old_addresses_can_be_removed_after_names_resolve_to_new_ones() {
        lose_old_addresses(1, false);
    }

    #[test]
    fn restart_failover_and_cold_start_work_while_dns_is_dead() {
        let Some(plan) = Plan::new(&NODES).private_dns() else { return };
        let lab = plan.loopback();
        write_config(&lab);
        lab.write_names(&names(&lab), "");
        lab.start_all();
        let (primary, other) = wait_healthy(&lab);
        for node in NODES {
            wait_for("the names are on disk", || {
                let text = std::fs::read_to_string(lab.state_dir(node).join("names")).unwrap_or_default();
                NODES
                    .iter()
                    .filter(|name| **name != node)
                    .all(|name| text.contains(&format!("{name}.test {}\n", lab.ip(name))))
            });
        }
        let name_service = HangingDns::start(&lab);
        name_service.serve(&lab);

        lab.kill(primary);
        lab.start(primary);
        assert_stays(LONG_ENOUGH, "it runs on", || lab.running(primary) == 1);
        assert_eq!((lab.count(primary, "start res"), lab.count(primary, "stop res")), (1, 0));

        wait_healthy(&lab);
        lab.power_off(primary);
        lab.wait_runs(other);
        assert_stays(LONG_ENOUGH, "it goes on there", || lab.running(other) == 1);
        assert_eq!((lab.count(other, "start res"), lab.count(other, "stop res")), (1, 0));

        lab.stop(other);
        lab.stop("w");
        lab.start_all();
        wait_healthy(&lab);
        assert!(name_service.has_received_query());
        lab.assert_no_overlap();
    }
}
