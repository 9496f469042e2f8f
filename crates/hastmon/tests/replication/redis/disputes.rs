//! A primary that returns after a takeover on a replica that it had lost.

use super::*;

/// The bytes of the pings that an idle primary sends in two leases.
const PINGS: u64 = 10 * 14;

/// Returns the old primary, which has run `commands` alone, and the new one.
fn take_over_behind(cluster: &Cluster, commands: &str) -> (&'static str, &'static str) {
    start_all(cluster);
    let old = wait_in_sync(cluster);
    let new = other(cluster, old);
    let offset = |node| info(cluster, node, "master_repl_offset").parse::<u64>().unwrap();
    call(cluster, old, "SET shared 1");
    let written = offset(old);
    wait_for("the replica has the key and later pings", || offset(new) > written + 28);
    cluster.site.hosts.cut(old, new);
    wait_for("the primary has run alone for a while", || offset(old) > offset(new) + PINGS);
    call(cluster, old, commands);
    power_off(cluster, "w");
    wait_for("the primary is demoted", || info(cluster, old, "role") == "slave");
    order(cluster, new, &["takeover", "--yes"]);
    wait_for("the new primary takes a write", || call(cluster, new, "SET later 1").matches("+OK").count() == 3);
    cluster.site.hosts.heal();
    start(cluster, "w");
    (old, new)
}

#[test]
fn copy_that_is_ahead_only_by_pings_rejoins() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (old, new) = take_over_behind(cluster, "GET shared");
    assert_eq!(wait_in_sync(cluster), new);
    assert!(call(cluster, old, "EXISTS shared later").contains(":2"));
    assert!(!log(cluster, old).contains("acknowledged writes that the primary lacks"));
}

#[test]
fn dispute_shows_the_changes_on_each_side() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (old, new) = take_over_behind(cluster, "MSET x 1 y 2");
    wait_for("both sides are counted", || {
        let text = cluster.ctl("w", &["cluster"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        let sides =
            ["clients wrote 2 changes (at 2", &format!("on {old}, and 1 change (at 2"), &format!("on {new} - data")];
        sides.iter().all(|words| text.contains(words))
    });
    assert!(call(cluster, old, "EXISTS x y").contains(":2"));
    order(cluster, old, &["replica", "rebuild", "--yes"]);
    assert_eq!(wait_in_sync(cluster), new);
}

#[test]
fn advised_takeover_serves_the_kept_copy() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (old, new) = take_over_behind(cluster, "MSET x 1 y 2");
    let await_advice = |advice: String| {
        let text = || cluster.ctl("w", &["cluster"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        wait_for(&advice, || text().contains(&advice));
    };
    await_advice(format!("run on {old}: hastmonctl takeover"));
    order(cluster, old, &["takeover", "--yes"]);
    await_advice(format!("run on {new}: hastmonctl replica rebuild"));
    assert!(call(cluster, new, "EXISTS later").contains(":1"));
    order(cluster, new, &["replica", "rebuild", "--yes"]);
    assert_eq!(wait_in_sync(cluster), old);
    assert!(call(cluster, new, "EXISTS x y later").contains(":2"));
}
