//! One of two hosts answers, but cannot write.

use hastmon_replica::cause::CauseName;

use super::*;
use crate::hooks::Exit;
use crate::testing::s;

const CONTINUES: &str = "primary_needs_peer off";
const FENCED: &str = "fence /bin/fence";
const MODES: [&str; 3] = [CONTINUES, FENCED, ""];

/// Each mode with a disk that fails, and with one that hangs.
fn cases() -> impl Iterator<Item = (&'static str, bool)> {
    MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)])
}

impl Cluster {
    fn pair(mode: &str) -> Self {
        let nodes = "secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2";
        let file = format!("{nodes}\nresource {RESOURCE} {{\n{DATABASE}\n{mode}\n}}");
        let mut stores: [Store; 3] = Default::default();
        stores[A].copy = Some(CopyId(1));
        let mut cluster = Self { net: Net::of([file.as_str(); 2]), file, stores, read: [0; 3], acknowledged: 0 };
        assert!(cluster.run(7000));
        assert_eq!(cluster.primary(), Some(A));
        assert!(cluster.net.resource(B, RESOURCE).inbound().in_sync().published().unwrap().member_on("b").is_some());
        cluster
    }

    fn break_state_directory(&mut self, at: usize, hangs: bool) {
        self.net.nodes[at].is_disk_broken = true;
        self.net.nodes[at].write_time = if hangs { s(10_000) } else { s(0) };
    }

    fn reboot(&mut self, at: usize) {
        self.power_off(at);
        self.net.nodes[at].mend_disk();
        self.stores[at].is_down = false;
        self.net.start(at, &self.file.clone());
    }

    #[track_caller]
    fn await_write_on(&mut self, at: usize) {
        // With fencing, the vote that a restarted primary finds in its record stays bound for over a minute.
        let has_written = (0..80).any(|_| self.run(1000) && self.primary() == Some(at));
        assert!(has_written, "{}: {:?}", self.file, [A, B].map(|at| self.net.events(at)));
    }

    fn critical(&self, at: usize) -> Vec<(CauseName, String)> {
        let severe = self.net.detail(at, RESOURCE).findings.into_iter().filter(|problem| problem.is_severe());
        severe.map(|problem| (problem.cause, problem.text().to_string())).collect()
    }

    /// Lets time pass while the fence script of `at` succeeds.
    fn run_fencing(&mut self, at: usize, peer: &str) {
        for _ in 0..12 {
            self.run(1000);
            let (resource, node, exit, output) = (RESOURCE.into(), peer.into(), Exit::Code(0), Vec::new());
            self.net.give(at, Input::FenceExited { resource, node, exit, output });
        }
    }
}

/// The only disk of b has failed, and a has gone on alone.
fn without_standby(mode: &str, hangs: bool) -> Cluster {
    let mut cluster = Cluster::pair(mode);
    cluster.break_state_directory(B, hangs);
    cluster.stores[B].is_cut_off = true;
    assert!(cluster.run(if hangs { 13_000 } else { 3000 }), "{mode} {hangs}: {:?}", cluster.net.events(A));
    assert_eq!((cluster.primary(), cluster.net.calls(A, Hook::Stop), cluster.critical(A)), (Some(A), 0, Vec::new()));
    cluster
}

#[test]
fn primary_commits_without_a_standby_that_cannot_write_and_can_restart() {
    for (mode, hangs) in cases() {
        let mut cluster = without_standby(mode, hangs);
        cluster.assert_shows(B, "b cannot write its state directory");
        cluster.crash_server(A);
        cluster.run(1000);
        cluster.reboot(A);
        cluster.await_write_on(A);

        cluster.reboot(B);
        cluster.stores[B].is_cut_off = false;
        assert!(cluster.run(8000));
        cluster.switch_over(A, "b");
        cluster.await_write_on(B);
    }
}

#[test]
fn outdated_record_allows_no_takeover_after_reboots_in_any_order() {
    for mode in MODES {
        for has_shut_down in [false, true] {
            let mut cluster = without_standby(mode, false);
            if has_shut_down {
                cluster.net.give(A, Input::Stop);
                cluster.run(8000);
            }
            cluster.power_off(A);
            cluster.run_fencing(B, "a");
            cluster.reboot(B);
            cluster.run_fencing(B, "a");
            assert!(cluster.net.resource(B, RESOURCE).inbound().in_sync().newest().unwrap().member_on("b").is_some());
            assert_eq!(cluster.net.calls(B, Hook::Start), 0, "{mode}");
            if mode == CONTINUES {
                cluster.assert_shows(B, "b lacks all writes that a has taken alone");
            }
            cluster.reboot(A);
            cluster.await_write_on(A);
            assert_eq!(cluster.net.calls(B, Hook::Start), 0);
        }
    }
}

#[test]
fn standby_takes_over_from_a_primary_that_cannot_write() {
    for (mode, hangs) in cases() {
        let mut cluster = Cluster::pair(mode);
        cluster.break_state_directory(A, hangs);
        cluster.stores[A].more.disk = Some(if hangs { DiskFault::Hung } else { DiskFault::Unwritable });
        cluster.await_write_on(B);

        // The record on a still has a as the primary.
        cluster.stores[A].is_cut_off = true;
        assert!(cluster.run(3000));
        cluster.power_off(B);
        cluster.stores[A].more.disk = None;
        cluster.reboot(A);
        cluster.run_fencing(A, "b");
        assert_eq!(cluster.primary(), None, "{mode} {hangs}");
        cluster.reboot(B);
        cluster.await_write_on(B);
        assert_eq!(cluster.net.calls(A, Hook::Start), 1);
    }
}

#[test]
fn primary_without_a_state_directory_serves_until_it_needs_a_new_lease() {
    for (mode, hangs) in cases() {
        let mut cluster = Cluster::pair(mode);
        cluster.break_state_directory(A, hangs);
        assert!(cluster.run(21_000));
        assert_eq!((cluster.primary(), cluster.critical(A)), (Some(A), Vec::new()));
        cluster.assert_shows(A, "a cannot write its state directory");
        cluster.net.kill(A);
        cluster.net.nodes[A].host = Default::default();
        cluster.net.start(A, &cluster.file.clone());
        cluster.await_write_on(B);
    }
}

#[test]
fn commits_that_hang_are_critical_until_the_standby_is_back() {
    for (mode, hangs) in cases() {
        let mut cluster = Cluster::pair(mode);
        cluster.break_state_directory(A, hangs);
        cluster.run(21_000);
        cluster.stores[B].is_cut_off = true;
        assert!(!cluster.run(7000));
        let text = "commits hang on a: a cannot record which copies are in sync. Repair its state directory";
        assert_eq!(cluster.critical(A), [(CauseName::DiskProblem, text.into())]);
        cluster.stores[B].is_cut_off = false;
        assert!(cluster.run(3000));
        assert_eq!(cluster.critical(A), []);
        cluster.switch_over(A, "b");
        cluster.await_write_on(B);
    }
}

#[test]
fn commits_that_wait_for_a_witness_are_critical() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.break_state_directory(C, false);
    cluster.power_off(B);
    assert!(!cluster.run(7000));
    assert!(cluster.critical(A)[0].1.starts_with("commits hang on a"));
    cluster.net.nodes[C].mend_disk();
    assert!(cluster.run(3000));
    assert_eq!(cluster.critical(A), []);
}

#[test]
fn nothing_moves_to_a_standby_that_cannot_record_its_vote() {
    for (mode, hangs) in cases() {
        let mut cluster = Cluster::pair(mode);
        cluster.break_state_directory(B, hangs);
        cluster.run(21_000);
        cluster.switch_over(A, "b");
        cluster.stores[A].more.disk = Some(DiskFault::Full);
        cluster.run(3000);
        cluster.assert_shows(A, "b cannot run it: it cannot write its state directory");
        assert_eq!((cluster.primary(), cluster.net.calls(A, Hook::Stop)), (Some(A), 0), "{mode} {hangs}");
    }
}
