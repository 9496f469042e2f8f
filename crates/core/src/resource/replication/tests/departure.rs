//! Tests of orderly shutdowns.

use super::*;

const PINNED: &str = "postgresql /data\nonly_copy_needs_quorum off";
const SCRIPT: &str = "exec /r\nreplication async\nonly_copy_needs_quorum off";

impl Cluster {
    fn without_third(third: &str, lines: &str) -> Self {
        let mut cluster = Self::running(third, lines);
        cluster.power_off(C);
        cluster.run(5000);
        cluster
    }

    /// Stops these daemons together, and turns each host off when its daemon has exited.
    #[track_caller]
    fn shut_down(&mut self, nodes: &[usize], within_ms: u64) {
        nodes.iter().for_each(|at| self.net.give(*at, Input::Stop));
        for _ in 0..within_ms / 50 {
            self.run(50);
            nodes.iter().for_each(|at| self.stores[*at].is_down |= !self.net.is_up(*at));
        }
        assert!(nodes.iter().all(|at| !self.net.is_up(*at)), "{}", self.logs());
    }

    fn power_on(&mut self, at: usize) {
        self.stores[at].is_down = false;
        self.net.start(at, &self.file);
    }

    fn logs(&self) -> String {
        let lines = |at| self.net.events(at).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        [A, B, C].map(lines).join("\n\n")
    }
}

#[test]
fn one_of_the_last_two_voters_serves_after_the_shutdown_of_the_other() {
    for (third, lines) in [("witness", PINNED), ("witness", SCRIPT), ("node", PINNED), ("node", SCRIPT)] {
        for (departs, stays) in [(B, A), (A, B)] {
            let mut cluster = Cluster::without_third(third, lines);
            cluster.net.nodes.iter_mut().for_each(|node| node.write_time = ms(100));
            cluster.shut_down(&[departs], 4000);
            assert!(cluster.run(10_000), "{third} {lines} {departs}: {}", cluster.logs());
            assert_eq!((cluster.primary(), cluster.net.calls(stays, Hook::Stop)), (Some(stays), 0));
            cluster.power_on(departs);
            cluster.power_on(C);
            assert!(cluster.run(10_000) && cluster.members().starts_with(&["a", "b"]), "{}", cluster.logs());
        }
    }
}

#[test]
fn primary_votes_for_a_standby_that_has_only_just_rejoined() {
    for delay_ms in [0, 50, 100, 200, 400, 800] {
        let mut cluster = Cluster::without_third("witness", PINNED);
        cluster.net.nodes.iter_mut().for_each(|node| node.write_time = ms(100));
        cluster.shut_down(&[B], 4000);
        cluster.power_on(B);
        let has_rejoined = (0..200).any(|_| {
            cluster.run(50);
            let set = cluster.net.resource(B, RESOURCE).inbound().in_sync().newest();
            set.is_some_and(|set| set.member_on("b").is_some())
        });
        assert!(has_rejoined, "{}", cluster.logs());
        cluster.run(delay_ms);
        cluster.shut_down(&[A], 6000);
        assert!(cluster.run(10_000), "{delay_ms}: {}", cluster.logs());
    }
}

#[test]
fn busy_primary_finishes_its_command_and_readmits_its_standby() {
    let mut cluster = Cluster::running("witness", SCRIPT);
    (cluster.stores[A].more.is_busy, cluster.stores[B].is_slow) = (true, true);
    cluster.stores[A].offset += 1 << 30;
    cluster.run(5000);
    assert_eq!(cluster.members(), ["a"]);
    cluster.net.give(A, Input::Stop);
    assert!(cluster.run(12_000) && cluster.net.calls(A, Hook::Stop) == 0);
    (cluster.stores[A].more.is_busy, cluster.stores[B].is_slow) = (false, false);
    assert!(cluster.run(5000) && cluster.primary() == Some(B), "{}", cluster.logs());
}

#[test]
fn slow_command_that_begins_during_a_shutdown_is_awaited_for_a_limited_time_and_reported() {
    let mut cluster = Cluster::running("witness", SCRIPT);
    cluster.stores[B].is_slow = true;
    cluster.run(200);
    cluster.net.give(A, Input::Stop);
    cluster.run(1000);
    (cluster.stores[A].more.is_busy, cluster.stores[B].is_slow) = (true, false);
    assert!(cluster.run(55_000) && cluster.net.calls(A, Hook::Stop) == 0);
    assert!(cluster.run(10_000) && cluster.primary() == Some(B));
    assert!(cluster.logs().contains("b may lack the last writes"), "{}", cluster.logs());
}

#[test]
fn last_node_serves_after_two_have_shut_down_together() {
    for (third, nodes) in [("witness", [B, C]), ("node", [B, C]), ("witness", [A, C]), ("node", [A, B])] {
        let mut cluster = Cluster::running(third, PINNED);
        cluster.shut_down(&nodes, 4000);
        assert!(cluster.run(10_000), "{third} {nodes:?}: {}", cluster.logs());
    }
}

#[test]
fn departing_witness_votes_until_a_dead_standby_is_removed() {
    let mut cluster = Cluster::running("witness", SCRIPT);
    cluster.power_off(B);
    cluster.run(3000);
    assert_eq!(cluster.members(), ["a", "b"]);
    cluster.shut_down(&[C], 3000);
    assert!(cluster.run(10_000), "{}", cluster.logs());
}

#[test]
fn no_write_waits_for_a_standby_that_shuts_down() {
    for (third, mode) in [("witness", "sync"), ("node", "strict")] {
        let mut cluster = Cluster::running(third, &format!("{DATABASE}\nreplication {mode}"));
        cluster.net.give(B, Input::Stop);
        for _ in 0..100 {
            cluster.stores[B].is_down = !cluster.net.is_up(B);
            assert!(cluster.run(50), "{}", cluster.logs());
        }
        assert!(!cluster.net.is_up(B));
    }
}

#[test]
fn standby_stays_a_member_if_its_removal_would_not_keep_the_primary_serving() {
    let strict = format!("{DATABASE}\nreplication strict");
    let unpinned = format!("{DATABASE}\nonly_copy_needs_quorum on");
    for (lines, nodes) in [(&*strict, &[B][..]), (&unpinned, &[B, C]), (PINNED, &[B, C, A]), (SCRIPT, &[B, C, A])] {
        let mut cluster = Cluster::running("witness", lines);
        cluster.shut_down(nodes, 4000);
        assert_eq!(cluster.net.calls(B, Hook::Start), 0);
        cluster.power_off(A);
        nodes.iter().filter(|at| **at != A).for_each(|at| cluster.power_on(*at));
        cluster.run(10_000);
        assert_eq!(cluster.primary(), Some(B), "{lines}: {}", cluster.logs());
    }
}

#[test]
fn shutdown_during_a_pause_removes_a_standby_and_leaves_a_primary_running() {
    for (lines, at) in [(PINNED, B), (SCRIPT, A)] {
        let mut cluster = Cluster::without_third("witness", lines);
        cluster.net.control(A, &Request::Pause { resources: [RESOURCE.into()].into(), by: "root".into(), span: None });
        cluster.run(3000);
        assert!(cluster.net.resource(B, RESOURCE).is_paused());
        cluster.shut_down(&[at], 3000);
        // The ideal store acknowledges nothing without its daemon.
        assert_eq!(cluster.run(20_000), at == B, "{}", cluster.logs());
        assert_eq!((cluster.primary(), cluster.net.calls(A, Hook::Stop)), (Some(A), 0));
    }
}

#[test]
fn restart_of_a_daemon_is_no_departure() {
    let mut cluster = Cluster::running("witness", PINNED);
    cluster.net.control(B, &Request::Leave);
    assert!(cluster.run(5000) && !cluster.net.is_up(B));
    assert_eq!(cluster.members(), ["a", "b"]);
}

#[test]
fn standby_of_a_synchronous_script_stops_its_replica_and_waits_for_a_limited_time() {
    for reacts in [true, false] {
        let mut cluster = Cluster::without_third("witness", "exec /r\nreplication sync\nonly_copy_needs_quorum off");
        cluster.command(A, ReplicaCommand::InSync(["b".into()].into()));
        cluster.run(3000);
        cluster.net.give(B, Input::Stop);
        cluster.run(3000);
        assert!(cluster.net.is_up(B) && matches!(cluster.stores[B].goal, Some((_, Goal::Stop))));
        if reacts {
            cluster.command(A, ReplicaCommand::InSync(["a".into()].into()));
        }
        cluster.run(if reacts { 2000 } else { 18_000 });
        assert!(!cluster.net.is_up(B));
        assert_eq!(cluster.run(20_000), reacts);
    }
}

#[test]
fn departing_primary_waits_for_its_standby_before_and_after_the_stop() {
    let mut cluster = Cluster::running("witness", SCRIPT);
    cluster.stores[B].is_slow = true;
    cluster.run(1000);
    let at_request = cluster.stores[A].offset;
    cluster.net.give(A, Input::Stop);
    assert!(cluster.run(5000));
    cluster.stores[B].offset = at_request;
    cluster.run(15_000);
    assert!(cluster.primary().is_none() && cluster.streams(B), "{}", cluster.logs());
    cluster.stores[B].offset = cluster.stores[A].offset;
    assert!(cluster.run(1000) && cluster.primary() == Some(B), "{}", cluster.logs());
    assert!(!cluster.logs().contains("of writes"), "{}", cluster.logs());
}

#[test]
fn writes_that_never_arrive_are_reported_until_their_node_returns() {
    for (is_cut_off, within_ms) in [(true, 14_000), (false, 34_000)] {
        let mut cluster = Cluster::running("witness", SCRIPT);
        (cluster.stores[B].is_slow, cluster.stores[B].is_cut_off) = (true, is_cut_off);
        cluster.run(1000);
        let received = cluster.stores[B].offset;
        cluster.shut_down(&[A], within_ms);
        assert!(cluster.run(10_000));
        let loss = format!("at least {} B of writes on a were lost", cluster.stores[A].offset - received);
        assert_eq!(cluster.logs().matches(&loss).count(), 1, "{}", cluster.logs());
        assert!(cluster.logs().contains("b has not confirmed the last"));
        [B, C].into_iter().for_each(|at| cluster.assert_shows(at, &loss));
        cluster.power_on(A);
        cluster.run(15_000);
        assert_eq!(cluster.net.detail(C, RESOURCE).findings, []);
    }
}
