//! Tests of which copy serves after an outage. After a power loss of all hosts, the old primary starts first, so that its
//! last commits need no decision.

use hastmon_replica::ClientWrites;

use super::*;

impl Cluster {
    fn boot(&mut self, at: usize) {
        self.net.start(at, &self.file);
        (self.read[at], self.stores[at].goal) = (0, None);
    }

    /// The standby b has been ready for a while when the other hosts boot. The server of a has not started.
    fn with_early_standby() -> Self {
        let mut cluster = Self::running("witness", DATABASE);
        [A, B, C].into_iter().for_each(|at| cluster.power_off(at));
        cluster.stores[A].offset += 1;
        cluster.boot(B);
        cluster.run(1000);
        cluster.stores[B].is_down = false;
        cluster.run(30_000);
        cluster.boot(A);
        cluster.run(2000);
        cluster.boot(C);
        cluster.run(3000);
        cluster
    }
}

#[test]
fn restarted_standby_waits_for_the_recovery_of_the_old_primary_which_does_not_wait_for_it() {
    let mut cluster = Cluster::with_early_standby();
    assert_eq!((cluster.primary(), cluster.stores[A].has_spare), (None, false));
    (cluster.stores[A].is_down, cluster.stores[A].is_recovering) = (false, true);
    cluster.run(40_000);
    assert_eq!(cluster.primary(), None);
    cluster.stores[A].is_recovering = false;
    cluster.run(5000);
    assert_eq!(cluster.primary(), Some(A));
}

#[test]
fn restarted_standby_takes_over_if_the_old_primary_does_not_start() {
    for (is_recovering, limit_ms) in [(false, 10_000), (true, 70_000)] {
        let mut cluster = Cluster::with_early_standby();
        (cluster.stores[A].is_down, cluster.stores[A].is_recovering) = (!is_recovering, is_recovering);
        cluster.run(limit_ms);
        assert_eq!(cluster.primary(), Some(B));
    }
}

#[test]
fn old_primary_does_not_wait_for_the_recovery_of_a_standby() {
    let mut cluster = Cluster::running("witness", DATABASE);
    [A, B, C].into_iter().for_each(|at| cluster.power_off(at));
    [A, B, C].into_iter().for_each(|at| cluster.boot(at));
    cluster.run(1000);
    (cluster.stores[A].is_down, cluster.stores[B].is_down, cluster.stores[B].is_recovering) = (false, false, true);
    cluster.run(15_000);
    assert_eq!(cluster.primary(), Some(A));
}

#[test]
fn old_primary_with_further_commits_replaces_a_stopped_successor_unless_clients_have_written_there() {
    for (writes_on_b, expected) in [(0, A), (1, B)] {
        let mut cluster = Cluster::starting("witness", DATABASE, A);
        for store in &mut cluster.stores {
            store.more.ancestry.origin = Origin::Cluster;
            store.more.ancestry.branches.push(Branch { generation: 0, begin: 0, id: None });
        }
        assert!(cluster.run(15_000));
        [A, B, C].into_iter().for_each(|at| cluster.power_off(at));
        let fork = cluster.stores[B].offset;
        cluster.stores[A].offset += 3;
        [B, C].into_iter().for_each(|at| cluster.boot(at));
        cluster.run(1000);
        cluster.stores[B].is_down = false;
        assert!(cluster.run(30_000));
        cluster.stores[B].more.ancestry.branches.push(Branch { generation: 1, begin: fork, id: None });
        cluster.net.set_role(B, Role::Init);
        cluster.run(5000);
        for (at, count) in [(A, 3), (B, writes_on_b)] {
            let until = Position { generation: 0, offset: cluster.stores[at].offset };
            let writes = ClientWrites { after: fork, until, count, is_complete: true, ..ClientWrites::default() };
            cluster.stores[at].more.client_writes = Some(writes);
        }
        cluster.boot(A);
        cluster.run(1000);
        cluster.stores[A].is_down = false;
        cluster.run(5000);
        let starts_on_b = cluster.net.calls(B, Hook::Start);
        cluster.net.set_role(B, Role::Secondary);
        cluster.run(15_000);
        assert_eq!(cluster.primary(), Some(expected), "{:?}", cluster.net.events(A));
        assert_eq!(cluster.net.calls(B, Hook::Start) > starts_on_b, expected == B);
    }
}

#[test]
fn primary_that_was_rebooted_during_a_pause_takes_the_resource_back_only_with_failback() {
    for (failback, expected) in [("off", B), ("on", A)] {
        let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nnodes a b\nfailback {failback}"));
        let resources = Vec::from([RESOURCE.to_string()]);
        cluster.net.control(A, &Request::Pause { resources: resources.clone(), by: "root".into(), span: None });
        cluster.run(5000);
        cluster.power_off(A);
        cluster.run(30_000);
        cluster.boot(A);
        cluster.run(5000);
        cluster.net.control(A, &Request::Resume { resources });
        cluster.run(15_000);
        assert_eq!(cluster.primary(), Some(B), "{:?}", cluster.net.events(A));
        cluster.stores[A].is_down = false;
        assert!(cluster.run(60_000));
        assert_eq!((cluster.primary(), cluster.members().len()), (Some(expected), 2), "{:?}", cluster.net.events(A));
    }
}

#[test]
fn adopted_primary_whose_server_has_died_does_not_take_the_resource_back() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.net.kill(A);
    cluster.crash_server(A);
    cluster.boot(A);
    cluster.run(15_000);
    assert_eq!(cluster.primary(), Some(B), "{:?}", cluster.net.events(A));
    cluster.stores[A].is_down = false;
    assert!(cluster.run(60_000));
    assert_eq!((cluster.primary(), cluster.members().len()), (Some(B), 2), "{:?}", cluster.net.events(A));
}
