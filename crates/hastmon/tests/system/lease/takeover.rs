//! Tests of `hastmonctl takeover` without replicated data.

use std::time::Duration;

use super::{cluster, plan};
use hastmon_harness::lab::Lab;
use hastmon_harness::time::{assert_stays, wait_for};

/// Runs a command that must end with `code` and print all that is `wanted`.
#[track_caller]
fn expect(lab: &Lab, node: &str, words: &str, code: i32, wanted: &[&str]) {
    let output = lab.ctl(node, &Vec::from_iter(words.split(' ')));
    let all = output.stdout + &output.stderr;
    println!("{node}# hastmonctl {words}\n{all}");
    assert!(output.code == code && wanted.iter().all(|text| all.contains(text)), "exit code {}: {all}", output.code);
}

fn await_advice(lab: &Lab, node: &str) {
    let unwrapped = |words| lab.ctl(node, words).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    let choice = format!(" off, and take over. Run on {node}: hastmonctl takeover res");
    wait_for("cluster gives the choice", || unwrapped(&["cluster"]).contains(&choice));
    wait_for("explain begins with the cause and the choice", || {
        let text = unwrapped(&["explain", "res"]);
        let opening = text.split(" Why:").next().unwrap_or_default();
        opening.starts_with("! ") && opening.contains("That loses nothing") && opening.contains(&choice)
    });
}

#[test]
fn takeover_asks_first_and_starts_nothing_beside_a_primary() {
    let lab = cluster();
    expect(&lab, "a", "takeover res", 0, &["It runs on a already"]);
    wait_for("b hears a", || lab.ctl("b", &["cluster"]).stdout.starts_with("OK"));
    expect(&lab, "b", "takeover --yes res", 1, &["Nothing was done", "hastmonctl switchover res b"]);
    expect(&lab, "w", "takeover --yes res", 1, &["w is a witness"]);
    expect(&lab, "b", "takeover --yes rez", 1, &["rez"]);
    expect(&lab, "a", "pause res", 0, &[]);
    ["w", "a"].into_iter().for_each(|node| lab.power_off(node));
    wait_for("b misses both", || lab.ctl("b", &["takeover", "res"]).stderr.contains("If a and w are off, add --yes"));
    // The hosts refuse connections, so they are up, and a paused service may well run without its daemon.
    assert!(!lab.ctl("b", &["cluster"]).stdout.contains("and take over"));
    assert_eq!(lab.count("b", "start res"), 0);
    expect(&lab, "b", "takeover --yes res", 0, &["This ends the pause", "res: runs on b", "There is no quorum"]);
    assert_eq!(lab.running("b"), 1);
}

#[test]
fn takeover_ends_a_stop_and_a_pause_also_for_the_host_that_returns() {
    let lab =
        plan(&["a", "b"]).set("secret", "\"of the laboratory alone\"").set("primary_needs_peer", "off").loopback();
    lab.start_all();
    ["a", "b"].into_iter().for_each(|node| lab.role(node, "secondary"));
    wait_for("the pair is whole", || lab.ctl("b", &["cluster"]).stdout.starts_with("OK"));
    expect(&lab, "a", "stop res", 0, &[]);
    expect(&lab, "b", "takeover --yes res", 1, &["hastmonctl start res"]);
    lab.power_off("b");
    lab.ctl("a", &["pause", "res"]);
    assert!(lab.ctl("a", &["status"]).stdout.contains("paused"));
    lab.power_off("a");
    lab.start("b");
    lab.role("b", "secondary");
    await_advice(&lab, "b");
    expect(&lab, "b", "takeover --yes res", 0, &["This ends the stop", "res: runs on b"]);
    let stops = lab.count("b", "stop res");
    lab.start("a");
    wait_for("the pause of a has ended", || lab.ctl("a", &["role", "secondary", "res"]).code == 0);
    wait_for("the pair is whole again", || lab.ctl("a", &["cluster"]).stdout.starts_with("OK"));
    assert_stays(Duration::from_secs(2), "b runs it", || (lab.running("b"), lab.count("b", "stop res")) == (1, stops));
}

#[test]
fn takeover_listens_for_the_other_nodes_first() {
    let lab = cluster();
    lab.stop("b");
    lab.start("b");
    expect(&lab, "b", "takeover --yes res", 1, &["Nothing was done", "it runs on a"]);
}

mod slow {
    use super::*;

    #[test]
    fn takeover_fails_if_the_service_does_not_start() {
        let lab = plan(&["a", "b"]).loopback();
        lab.before_hook("a", "start", "echo no disk >&2; exit 1");
        lab.start("a");
        expect(&lab, "a", "takeover --yes res", 1, &["does NOT RUN on a"]);
    }
}

/// Follows "The disk with hastmon's programs has failed" in docs/recovery.md.
#[test]
fn service_leaves_a_host_that_cannot_run_its_programs_once_that_is_off() {
    for nodes in [&["a", "b", "w"][..], &["a", "b"]] {
        let lab = plan(nodes).set("secret", "\"of the laboratory alone\"").set("primary_needs_peer", "off").loopback();
        lab.run_standard();
        std::fs::remove_file(lab.script("a")).unwrap();
        lab.kill_service("a", "res");
        wait_for("cluster reports the outage", || lab.ctl("b", &["cluster"]).stdout.starts_with("CRITICAL"));
        assert_eq!(lab.running("b"), 0);
        lab.power_off("a");
        if nodes.len() == 2 {
            wait_for("the takeover is accepted", || lab.ctl("b", &["takeover", "--yes", "res"]).code == 0);
        }
        lab.wait_runs("b");
    }
}
