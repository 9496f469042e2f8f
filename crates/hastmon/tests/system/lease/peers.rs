//! Tests of nodes with mismatched configurations. Both sides must report the difference.

use std::time::Duration;

use super::{cluster, plan, wait_field, wait_line};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{complain, poll};
use hastmon_harness::time::{pause, wait_for};

const KEY: &str = "\tkey {\n\t\talgorithm SHA256\n\t\tsecret \"one secret that is long enough\"\n\t}\n";

/// Starts a node with a different configuration than the others.
fn start_with(lab: &Lab, node: &str, text: &str) {
    lab.write_config(text);
    lab.start(node);
}

#[test]
fn failover_works_with_a_key() {
    let lab = plan(&["a", "b", "w"]).in_resource(KEY).loopback();
    lab.run_standard();
    lab.kill("a");
    lab.wait_status("b", "primary", "run");
}

#[test]
fn different_keys_are_logged_on_both_sides_and_prevent_voting() {
    let lab = plan(&["a", "b", "w"]).in_resource(KEY).loopback();
    let good = lab.standard_config();
    let other = good.replace("one secret", "another secret");
    lab.start("a");
    start_with(&lab, "b", &other);
    lab.start("w");
    lab.write_config(&good);
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.role("w", "watchdog");
    for node in ["a", "b", "w"] {
        wait_line(&lab, node, &["refused", "the keys differ"]);
        if node != "w" {
            wait_line(&lab, node, &["no connection to", "the keys differ"]);
        }
    }
    wait_field(&lab, "a", "waits", "1 of 3 nodes in reach, needs 2");
    assert_eq!(lab.count("a", "start res"), 0);
}

#[test]
fn missing_key_on_one_node_is_logged_on_both_sides() {
    let lab = plan(&["a", "b", "w"]).in_resource(KEY).loopback();
    let good = lab.standard_config();
    lab.start("a");
    start_with(&lab, "b", &good.replace(KEY, ""));
    lab.start("w");
    lab.write_config(&good);
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_line(&lab, "a", &["the peer has no key"]);
    wait_line(&lab, "b", &["here none is configured"]);
    assert_eq!(lab.count("a", "start res"), 0);
}

#[test]
fn protocol_0_is_refused_with_a_hint_to_legacy_peers() {
    let lab = cluster();
    let answer = poll(lab.ip("b"), lab.listen_address("a"), "res", None);
    complain(lab.ip("w"), lab.listen_address("b"), "res", None);
    for node in ["a", "b"] {
        wait_line(&lab, node, &["refused", "protocol 0", "--legacy-peers"]);
    }
    assert!(answer.is_none_or(|bytes| bytes.len() < 200), "the reply reveals nothing about the resource");
    assert_eq!((lab.count("b", "complain res"), lab.res("a").role.as_str()), (0, "primary"));
}

#[test]
fn legacy_primary_is_refused_and_logs_why() {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.set_lease("a", false);
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_line(&lab, "a", &["refused", "--legacy-peers"]);
    wait_line(&lab, "b", &["refused", "--legacy-peers"]);
    wait_for("a says that nothing protects it", || {
        lab.res("a").field("protection").contains("none: legacy peers are allowed")
    });
}

#[test]
fn different_voter_sets_are_logged_on_both_sides_and_prevent_voting() {
    let lab = plan(&["a", "b", "w", "c"]).loopback();
    let good = lab.standard_config();
    let smaller = {
        // The resource without c.
        let at = good.rfind("\ton c {").unwrap();
        good[..at].to_owned() + "}\n"
    };
    lab.start("a");
    start_with(&lab, "b", &smaller);
    start_with(&lab, "w", &smaller);
    lab.write_config(&good);
    lab.role("b", "secondary");
    lab.role("w", "watchdog");
    lab.role("a", "primary");
    wait_line(&lab, "a", &["[ERROR]", "has other nodes for the resource", "there a b w", "here a b c w"]);
    wait_line(&lab, "b", &["[ERROR]", "has other nodes for the resource", "there a b c w", "here a b w"]);
    wait_field(&lab, "a", "waits", "other nodes for the resource: a b w");
    assert_eq!(lab.count("a", "start res"), 0);
}

mod slow {
    use super::*;

    /// The node that takes over opens new connections, including to the node with the changed secret.
    #[test]
    fn node_with_a_different_secret_is_reported_everywhere_and_failover_works() {
        let lab = plan(&["a", "b", "w"]).in_resource(KEY).loopback();
        lab.run_standard();
        wait_field(&lab, "a", "lease", "3 of 3 votes");
        let good = lab.standard_config();
        lab.write_config(&good.replace("one secret", "another secret"));
        assert_eq!(lab.ctl("w", &["reload"]).code, 0);
        for (node, others) in [("a", ["w"].as_slice()), ("b", &["w"]), ("w", &["a", "b"])] {
            for (command, other) in
                ["status", "explain", "check"].into_iter().flat_map(|c| others.iter().map(move |o| (c, o)))
            {
                let names = [format!("{other} has a different secret"), format!("different secret (also {other})")];
                let arguments = if command == "explain" { vec![command, "res"] } else { vec![command] };
                wait_for(&format!("{command} of {node} names the secret of {other}"), || {
                    let text = lab.ctl(node, &arguments).stdout;
                    names.iter().any(|name| text.contains(name)) && text.contains(": copy the configuration")
                });
            }
        }
        lab.power_off("a");
        lab.wait_status("b", "primary", "run");
        // Wait longer than any lease that b held before its new worker started.
        pause(Duration::from_secs(10));
        lab.wait_status("b", "primary", "run");
        assert_eq!((lab.count("b", "start res"), lab.count("b", "stop res")), (1, 0));
        lab.write_config(&good);
        assert_eq!(lab.ctl("w", &["reload"]).code, 0);
        wait_for("the fault is fixed", || {
            ["b", "w"].iter().all(|node| !lab.ctl(node, &["status"]).stdout.contains("different secret"))
        });
        assert_eq!(lab.count("b", "stop res"), 0);
    }

    /// The primary is reloaded last, more than a lease after the others. It continues over its existing connections.
    #[test]
    fn secret_can_be_changed_node_by_node_without_interruption() {
        let lab = plan(&["a", "b", "w"]).in_resource(KEY).loopback();
        lab.run_standard();
        wait_field(&lab, "a", "lease", "3 of 3 votes");
        lab.write_config(&lab.standard_config().replace("one secret", "another secret"));
        for node in ["b", "w", "a"] {
            assert_eq!(lab.ctl(node, &["reload"]).code, 0);
            pause(Duration::from_secs(7));
        }
        wait_field(&lab, "a", "lease", "3 of 3 votes");
        assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res"), lab.count("b", "start res")), (1, 0, 0));
    }
}
