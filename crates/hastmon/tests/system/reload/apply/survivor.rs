//! One of two hosts is dead for good, and `apply` changes the nodes while the survivor serves.

use super::*;

/// A pair whose host b has died, and whose survivor has been told so.
fn survivor() -> Lab {
    let lab = prepare();
    edit(&lab, "a", &node_lines(&lab, "w"), "");
    fs::write(path(&lab, "b"), text(&lab, "a")).unwrap();
    ["a", "b"].into_iter().for_each(|node| start_under(&lab, node, &[]));
    wait_for("the pair is whole", || ctl(&lab, "a", "cluster").stdout.starts_with("OK"));
    if lab.running("b") == 1 {
        expect(&lab, "a", "switchover res a", 0, "runs on a");
    }
    lab.power_off("b");
    wait_for("cluster names the command", || ctl(&lab, "a", "cluster").stdout.contains("takeover"));
    lab
}

#[test]
fn dead_host_is_replaced_by_one_with_another_name() {
    let lab = survivor();
    let stops = lab.count("a", "stop res");
    edit(&lab, "a", &node_lines(&lab, "b"), "");
    edit(&lab, "a", &format!("on b {{ exec {} }}", lab.script("b").display()), "");
    expect(&lab, "a", "apply --yes", 78, "hastmonctl takeover res");
    expect(&lab, "a", "takeover --yes res", 0, "is not interrupted");
    expect(&lab, "a", "apply --yes", 0, "");
    wait_for("a is the only node", || ctl(&lab, "a", "cluster").stdout.contains("1 node"));

    let successor = node_lines(&lab, "v").replace("witness", "node");
    edit(
        &lab,
        "a",
        "resource res {",
        &format!("{successor}resource res {{\non v {{ exec {} }}", lab.script("v").display()),
    );
    fs::write(path(&lab, "v"), text(&lab, "a")).unwrap();
    start_under(&lab, "v", &[]);
    expect(&lab, "a", "apply --yes", 0, "");
    wait_for("the new pair is whole", || {
        ctl(&lab, "v", "cluster").stdout.starts_with("OK: 1 resource running, 2 nodes")
    });
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, stops));
    expect(&lab, "a", "switchover res v", 0, "runs on v");
}

#[test]
fn witness_is_added_while_the_other_host_is_dead() {
    let lab = survivor();
    let stops = lab.count("a", "stop res");
    expect(&lab, "a", "takeover --yes res", 0, "is not interrupted");
    edit(&lab, "a", "resource res {", &format!("{}primary_needs_peer on\nresource res {{", node_lines(&lab, "w")));
    expect(&lab, "a", "apply --yes", 78, "Keep the line");
    edit(&lab, "a", "primary_needs_peer on\n", "");
    fs::write(path(&lab, "w"), text(&lab, "a")).unwrap();
    start_under(&lab, "w", &[]);
    expect(&lab, "a", "apply --yes", 75, "b was not reached");
    wait_for("the witness votes", || ctl(&lab, "a", "status").stdout.contains("2 of 3 votes"));
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, stops));
}
