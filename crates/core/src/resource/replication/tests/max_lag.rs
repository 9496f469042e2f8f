//! Tests that no asynchronous failover loses more than `max_lag`.

use super::*;
use crate::testing::s;

/// More than the default of `max_lag`.
const TOO_MUCH: u64 = 2 << 20;
const ASYNC: &str = "postgresql /data\nreplication async";

/// Lets b fall behind.
fn write_without_b(cluster: &mut Cluster) {
    cluster.stores[B].is_cut_off = true;
    cluster.stores[A].offset += TOO_MUCH;
    cluster.run(8000);
}

fn force_b(cluster: &mut Cluster) {
    cluster.assert_shows(B, "hastmonctl takeover");
    cluster.net.control(B, &Request::SetRole { role: Role::Primary, resources: [RESOURCE.into()].into(), force: true });
    assert!(cluster.run(8000));
    assert_eq!(cluster.primary(), Some(B));
}

#[test]
fn lagging_copy_replaces_an_empty_member_only_if_the_data_was_in_memory() {
    for (lines, takes_over) in [(ASYNC, false), ("redis /redis.conf", true)] {
        let mut cluster = Cluster::running("witness", lines);
        write_without_b(&mut cluster);
        assert_eq!(cluster.members(), ["a"]);
        cluster.crash_server(A);
        (cluster.stores[A].copy, cluster.stores[A].is_cut_off) = (None, true);
        cluster.run(15_000);
        assert_eq!(cluster.primary(), takes_over.then_some(B), "{lines}");
        if !takes_over {
            cluster.assert_shows(B, "no copy that is left is within it");
            force_b(&mut cluster);
        }
    }
}

#[test]
fn lag_counts_while_the_primary_cannot_record_the_removal_of_a_member() {
    let mut cluster = Cluster::running("witness", ASYNC);
    cluster.net.nodes[A].write_time = s(1000);
    // The removal of b is proposed. It then catches up, and falls behind again.
    write_without_b(&mut cluster);
    cluster.stores[B].is_cut_off = false;
    cluster.run(2000);
    write_without_b(&mut cluster);
    assert_eq!((cluster.primary(), cluster.members()), (Some(A), ["a", "b"].into()));
    cluster.power_off(A);
    cluster.run(15_000);
    assert_eq!(cluster.primary(), None);
}

#[test]
fn standby_does_not_replace_a_primary_that_was_lost_during_a_pause() {
    for is_lost_in_pause in [true, false] {
        let mut cluster = Cluster::running("witness", ASYNC);
        let pause = Request::Pause { resources: [RESOURCE.into()].into(), by: "root".into(), span: Some(s(20)) };
        cluster.net.control(A, &pause);
        cluster.run(3000);
        cluster.net.kill(A);
        if is_lost_in_pause {
            write_without_b(&mut cluster);
        } else {
            cluster.run(5000);
            cluster.net.start(A, &cluster.file);
            cluster.run(20_000);
        }
        cluster.power_off(A);
        cluster.run(40_000);
        assert_eq!(cluster.primary(), (!is_lost_in_pause).then_some(B));
        if is_lost_in_pause {
            cluster.assert_shows(B, "a was out of contact during the pause");
            force_b(&mut cluster);
        }
    }
}

#[test]
fn node_with_a_faulty_part_gives_up_no_writes_by_trying() {
    for (lines, tries) in [(ASYNC, false), ("redis /redis.conf", false), (DATABASE, true)] {
        let mut cluster = Cluster::running("witness", &format!("{lines}\nunit shop"));
        cluster.net.give(B, Input::PartsChecked { resource: RESOURCE.into(), result: Err("no such unit".into()) });
        cluster.run(3000);
        cluster.power_off(A);
        cluster.run(40_000);
        assert_eq!(cluster.net.calls(B, Hook::Start) > 0, tries, "{lines}");
        if !tries {
            cluster.assert_shows(B, "To try anyway: hastmonctl role primary");
            cluster.net.set_role(B, Role::Primary);
            cluster.run(15_000);
        }
        assert_eq!(cluster.primary(), Some(B), "{lines}");
    }
}

#[test]
fn question_of_a_takeover_says_when_the_copy_was_last_in_sync() {
    let mut cluster = Cluster::running("witness", ASYNC);
    [A, C].into_iter().for_each(|at| cluster.power_off(at));
    cluster.run(150_000);
    let warning = cluster.net.detail(B, RESOURCE).replication.unwrap().force_warning;
    assert!(warning.contains("when it last heard the other nodes, 3 minutes ago."), "{warning}");
}
