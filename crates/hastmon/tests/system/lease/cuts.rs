//! Tests of network partitions. For three nodes they cover every subset of the one-way links. For five nodes they cover
//! every single link, every division into two groups, and more. The same hosts go through many cuts. The network heals
//! after each, and the next cut starts with the primary wherever it is then.
//!
//! The resource must never run twice. The other expected results follow from which nodes reach each other; a connection
//! needs both directions.
//!
//! By default, each run takes a different sample of every second or third cut. `HASTMON_ALL_CUTS=1` runs both lists in
//! full (4 minutes). The extended test runs every set of pairs of five nodes.

use std::collections::BTreeSet;

use super::plan;
use hastmon_harness::lab::Lab;
use hastmon_harness::time::{pause, wait_for};

const ALL_CUTS_VAR: &str = "HASTMON_ALL_CUTS";

/// (lease 2 s + stop_timeout 2 s) x 1.01, plus the time for an election.
const HOLD: std::time::Duration = std::time::Duration::from_millis(4_600);

/// One direction of a link: (sender, receiver).
type OneWay = (&'static str, &'static str);
type Cut = BTreeSet<OneWay>;

const THREE: [&str; 3] = ["a", "b", "w"];
const FIVE: [&str; 5] = ["a", "b", "c", "w", "v"];

fn runs_resource(node: &str) -> bool {
    !matches!(node, "w" | "v")
}

/// All one-way links.
fn links(nodes: &[&'static str]) -> Vec<OneWay> {
    let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
    pairs.filter(|(from, to)| from != to).collect()
}

/// The links whose bits are set in `bits`.
fn chosen(links: &[OneWay], bits: usize) -> Cut {
    links.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1).map(|(_, link)| *link).collect()
}

/// Whether two nodes reach each other in both directions.
fn are_connected(cut: &Cut, one: &str, other: &str) -> bool {
    !cut.iter().any(|(from, to)| (*from, *to) == (one, other) || (*from, *to) == (other, one))
}

/// The number of voters that a node reaches, including itself.
fn reachable_votes(nodes: &[&str], cut: &Cut, node: &str) -> usize {
    nodes.iter().filter(|other| **other == node || are_connected(cut, node, other)).count()
}

fn running(lab: &Lab) -> Vec<String> {
    lab.nodes().filter(|node| lab.running(node) > 0).map(str::to_owned).collect()
}

/// Applies one cut, checks the result, heals the network and waits for recovery.
fn check_cut(lab: &Lab, nodes: &[&str], cut: &Cut) {
    let quorum = nodes.len() / 2 + 1;
    let primary = running(lab).first().cloned().expect("it runs");
    lab.hosts().cut_all(cut.iter().copied());
    pause(HOLD);
    let keeps = reachable_votes(nodes, cut, &primary) >= quorum;
    if nodes.iter().any(|node| runs_resource(node) && reachable_votes(nodes, cut, node) >= quorum) {
        wait_for(&format!("somebody runs it, {primary} did, lost: {cut:?}"), || !running(lab).is_empty());
    } else {
        wait_for(&format!("{primary} stops, lost: {cut:?}"), || running(lab).is_empty());
    }
    if !keeps {
        lab.wait_stopped(&primary);
    }
    lab.assert_no_overlap();
    lab.hosts().heal();
    wait_for(&format!("all is well after {cut:?}"), || {
        let Some(primary) = running(lab).first().cloned() else { return false };
        let all = format!("{0} of {0} votes", nodes.len());
        lab.res(&primary).field("lease").contains(&all)
            && nodes.iter().all(|node| {
                let block = lab.res(node);
                match block.role.as_str() {
                    "primary" => *node == primary && block.state.as_deref() == Some("run"),
                    "secondary" => {
                        block.field("standby").starts_with("would") && block.field("lease").contains(&primary)
                    }
                    role => role == "watchdog" && block.state.as_deref() == Some("run"),
                }
            })
    });
    lab.assert_no_overlap();
}

/// Runs one part of a list of cuts in its own lab, so that the parts can run in parallel.
fn run_part(nodes: &[&'static str], cuts: &[Cut], part: usize, of: usize) {
    let plan = plan(nodes)
        .set("heartbeat_interval", "250ms")
        .set("timeout", "1")
        .set("complaint_interval", "5")
        .set("lease", "2")
        .set("stop_timeout", "2");
    let Some(lab) = plan.hosts() else { return };
    lab.run_standard();
    let mine: Vec<&Cut> = cuts.iter().skip(part).step_by(of).collect();
    for cut in &mine {
        check_cut(&lab, nodes, cut);
    }
    println!("{} cuts of {} nodes, never two at once", mine.len(), nodes.len());
}

/// Every subset of the six one-way links.
fn cuts_of_three() -> Vec<Cut> {
    let links = links(&THREE);
    (1..1 << links.len()).map(|bits| chosen(&links, bits)).collect()
}

/// The one-way links between two groups.
fn between(group: usize, both_ways: bool) -> Cut {
    let inside = |node: &str| FIVE.iter().position(|name| *name == node).is_some_and(|at| group >> at & 1 == 1);
    let crosses = |(from, to): &OneWay| inside(from) != inside(to) && (both_ways || inside(from));
    links(&FIVE).into_iter().filter(crosses).collect()
}

/// The most informative cuts of five nodes: each one-way link alone, each division into two groups, and each group cut
/// off in one direction only. A two-way division needs only half of the groups, because the rest are their complements.
fn main_cuts_of_five() -> Vec<Cut> {
    let alone = links(&FIVE).into_iter().map(|link| Cut::from([link]));
    let divided = (1..16).map(|group| between(group, true));
    let one_way = (1..31).map(|group| between(group, false));
    alone.chain(divided).chain(one_way).collect()
}

/// Every set of pairs that cannot communicate. A connection needs both directions, so a one-way cut has the same effect
/// as a full one.
fn all_cuts_of_five() -> Vec<Cut> {
    let links = links(&FIVE);
    let pairs: Vec<OneWay> = links.into_iter().filter(|(from, to)| from < to).collect();
    // Vary the direction: one way, the other way, or both.
    let cut = |bits: usize| -> Cut {
        let links = chosen(&pairs, bits).into_iter().enumerate();
        links
            .flat_map(|(at, (from, to))| match (bits + at) % 3 {
                0 => vec![(from, to)],
                1 => vec![(to, from)],
                _ => vec![(from, to), (to, from)],
            })
            .collect()
    };
    (1..1 << pairs.len()).map(cut).collect()
}

/// A sample of at most `most` cuts that depends on `HASTMON_TEST_SEED`, or all cuts if the environment variable asks for that.
fn sample(cuts: Vec<Cut>, most: usize) -> Vec<Cut> {
    if std::env::var_os(ALL_CUTS_VAR).is_some_and(|value| value == "1") || cuts.len() <= most {
        return cuts;
    }
    let step = cuts.len().div_ceil(most);
    let first = std::env::var("HASTMON_TEST_SEED").map_or(0, |seed| seed.parse::<usize>().unwrap()) % step;
    println!("every {step}th of {} cuts, from number {first} on; {ALL_CUTS_VAR}=1 takes all", cuts.len());
    cuts.into_iter().skip(first).step_by(step).collect()
}

#[test]
fn every_cut_of_three_nodes_part_1() {
    run_part(&THREE, &sample(cuts_of_three(), 32), 0, 4);
}

#[test]
fn every_cut_of_three_nodes_part_2() {
    run_part(&THREE, &sample(cuts_of_three(), 32), 1, 4);
}

#[test]
fn every_cut_of_three_nodes_part_3() {
    run_part(&THREE, &sample(cuts_of_three(), 32), 2, 4);
}

#[test]
fn every_cut_of_three_nodes_part_4() {
    run_part(&THREE, &sample(cuts_of_three(), 32), 3, 4);
}

#[test]
fn reload_to_an_unreachable_listen_address_is_refused() {
    let Some(lab) = plan(&["a", "b", "w"]).hosts() else { return };
    lab.run_standard();
    let config = std::fs::read_to_string(lab.config()).unwrap();
    let listen = format!("listen {}", lab.address("a"));
    assert!(config.contains(&listen), "{config}");
    lab.write_config(&config.replace(&listen, "listen 127.0.0.1"));
    let refused = lab.ctl("a", &["reload"]);
    assert!(refused.code != 0 && refused.stderr.contains("a loopback address"), "{refused:?}");
    super::wait_field(&lab, "a", "lease", "3 of 3 votes");
}

mod slow {
    use super::*;

    #[test]
    fn cuts_of_five_nodes_part_1() {
        run_part(&FIVE, &sample(main_cuts_of_five(), 24), 0, 4);
    }

    #[test]
    fn cuts_of_five_nodes_part_2() {
        run_part(&FIVE, &sample(main_cuts_of_five(), 24), 1, 4);
    }

    #[test]
    fn cuts_of_five_nodes_part_3() {
        run_part(&FIVE, &sample(main_cuts_of_five(), 24), 2, 4);
    }

    #[test]
    fn cuts_of_five_nodes_part_4() {
        run_part(&FIVE, &sample(main_cuts_of_five(), 24), 3, 4);
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "applies 1,023 cuts to forty daemons"]
    fn all_cuts_of_five_nodes() {
        let cuts = all_cuts_of_five();
        std::thread::scope(|scope| {
            for at in 0..8 {
                let cuts = &cuts;
                scope.spawn(move || run_part(&FIVE, cuts, at, 8));
            }
        });
    }
}
