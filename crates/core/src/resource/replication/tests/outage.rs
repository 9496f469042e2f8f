//! Tests that the old primary starts first after a power loss of all hosts, so that its last commits need no decision.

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
