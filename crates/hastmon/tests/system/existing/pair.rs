//! An address on two hosts without a witness or fencing.

use std::time::Duration;

use super::configure;
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{assert_stays, wait_for, wait_some};

const ADDRESS: &str = "10.77.0.154/32";

fn holders(lab: &Lab) -> Vec<&'static str> {
    let has_it = |node: &&str| run(lab.hosts().command(node, "ip").arg("address")).stdout.contains(ADDRESS);
    ["a", "b"].into_iter().filter(has_it).collect()
}

/// Waits until one host has the address and the other votes for it. Returns the two in that order.
fn settle(lab: &Lab) -> [&'static str; 2] {
    wait_some("one host has the address and both votes", || {
        let [holder] = holders(lab)[..] else { return None };
        let other = if holder == "a" { "b" } else { "a" };
        lab.res(other).field("lease").starts_with(&format!("held by node {holder}")).then_some([holder, other])
    })
}

#[test]
fn address_stays_in_a_partition_and_moves_by_one_command() {
    let Some(lab) = Plan::new(&["a", "b"]).hosts() else { return };
    configure(&lab, "", "dns", &format!("address {ADDRESS}\nlease 5"));
    lab.start_all();
    let [primary, standby] = settle(&lab);
    wait_for("the primary has the casting vote", || {
        lab.ctl(primary, &["explain", "dns"]).stdout.contains("keeps running")
    });
    lab.hosts().cut("a", "b");
    assert_stays(Duration::from_secs(7), "only the primary has it", || holders(&lab) == [primary]);
    assert_eq!(lab.stop(primary), 0);
    wait_for("cluster names the command", || lab.ctl(standby, &["cluster"]).stdout.contains("hastmonctl takeover dns"));
    assert_eq!(lab.ctl(standby, &["role", "--force", "--yes", "primary", "dns"]).code, 0);
    wait_for("the lease is regular", || lab.res(standby).field("lease").starts_with("held here"));
    lab.start(primary);
    assert_eq!(lab.stop(standby), 0);
    lab.start(standby);
    wait_for("only the survivor starts alone", || holders(&lab) == [standby]);
    lab.hosts().heal();
    assert_eq!(settle(&lab), [standby, primary]);
}

#[test]
fn address_that_may_be_on_both_fails_over_and_ends_on_one() {
    let Some(lab) = Plan::new(&["a", "b"]).hosts() else { return };
    configure(&lab, "", "dns", &format!("address {ADDRESS}\nallow_address_on_both on\nlease 4"));
    lab.start("b");
    wait_for("a host that boots alone takes it", || holders(&lab) == ["b"]);
    lab.start("a");
    settle(&lab);
    assert!(lab.ctl("a", &["cluster"]).stdout.contains("allow_address_on_both is on for dns"));
    lab.hosts().cut("a", "b");
    wait_for("both have it", || holders(&lab).len() == 2);
    lab.hosts().heal();
    let [holder, other] = settle(&lab);
    lab.kill(holder);
    wait_for("it leaves the dead daemon", || holders(&lab) == [other]);
}

#[test]
fn takeover_refuses_while_another_host_answers_for_an_address() {
    const SECOND: &str = "fd00:77::154";
    let Some(lab) = Plan::new(&["a", "b"]).hosts() else { return };
    let ip = |node: &str, words: &str| assert_eq!(run(lab.hosts().command(node, "ip").args(words.split(' '))).code, 0);
    configure(&lab, "primary_needs_peer off", "dns", &format!("address {ADDRESS}\naddress {SECOND}/64 eth0"));
    lab.start_all();
    let [primary, standby] = settle(&lab);
    wait_for("the primary has the casting vote", || {
        lab.ctl(primary, &["explain", "dns"]).stdout.contains("keeps running")
    });
    lab.hosts().cut("a", "b");
    wait_for("cluster names the command", || lab.ctl(standby, &["cluster"]).stdout.contains("hastmonctl takeover dns"));
    // The command sends the probes itself, so it must run on the host's network.
    let takeover = |node: &str, options: &[&str]| {
        let mut command = lab.hosts().command(node, hastmonctl().to_str().unwrap());
        run(command.args(["takeover", "-n", node, "-c"]).arg(lab.config()).args(options).arg("dns"))
    };
    let assert_refused = |node: &str, address: &str| {
        let output = takeover(node, &["--yes"]);
        let wanted = [&format!("answers for {address},"), "hastmonctl role --force primary dns"];
        assert!(output.code == 1 && wanted.iter().all(|text| output.stderr.contains(text)), "{output:?}");
    };
    assert_refused(standby, "10.77.0.154");
    assert_eq!(holders(&lab), [primary]);

    assert_eq!(lab.stop(primary), 0);
    ip(primary, &format!("address add {SECOND}/64 dev eth0 nodad"));
    assert_refused(standby, SECOND);
    assert_eq!(lab.ctl(standby, &["role", "--force", "--yes", "primary", "dns"]).code, 0);
    wait_for("it runs on the standby", || lab.ctl(standby, &["status"]).stdout.contains("is on another host"));
    assert_refused(standby, SECOND);
    ip(primary, &format!("address del {SECOND}/64 dev eth0"));
    let question = takeover(standby, &[]);
    assert!(question.stderr.contains("add --yes") && !question.stdout.contains("unknown"), "{question:?}");
}
