//! Tests that `takeover` and `start` look at the data first, on two hosts with a database, files or both.

use std::fs;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::redis::resource::{self, NAME, order, power_off, start, start_all, wait_in_sync};
use hastmon_harness::time::wait_for;

use crate::{LEASE, PAIR};

pub(crate) const FILES: &str = "/var/lib/srv";
pub(crate) const DIRECTORY: &str = "directory /var/lib/srv";
pub(crate) const REDIS: &str = "redis /var/lib/redis/redis.conf";

/// The resource runs on a, and both nodes have the file `page`. The service starts only while /var/lib/service exists.
pub(crate) fn running(members: &'static [&'static str], lines: &str) -> Option<Cluster> {
    let cluster = Cluster::create(&resource::hosts(members))?;
    for member in cluster.site.members() {
        member.shell(&format!("mkdir -p {FILES}; cp /bin/sleep /var/lib/service; sync -f /var/lib"));
    }
    cluster.site.machine("a").save(&format!("{FILES}/page"), "first");
    let pair = if members.len() == 2 { "primary_needs_peer off" } else { "" };
    cluster.configure(&format!("{pair}\nresource {NAME} {{\n{lines}\nprocess /var/lib/service 1000\n{LEASE}\n}}\n"));
    start_all(&cluster);
    if wait_in_sync(&cluster) != "a" {
        order(&cluster, "a", &["switchover"]);
    }
    wait_for("b has the file", || !lines.contains(DIRECTORY) || page(&cluster, "b") == "first");
    wait_for("the cluster is whole", || cluster.ctl("b", &["cluster"]).code == 0);
    Some(cluster)
}

pub(crate) fn page(cluster: &Cluster, node: &str) -> String {
    fs::read_to_string(cluster.site.machine(node).path(FILES).join("page")).unwrap_or_default()
}

/// All output of a command, on one line.
pub(crate) fn said(cluster: &Cluster, node: &str, words: &[&str]) -> String {
    let output = cluster.ctl(node, words);
    (output.stdout + &output.stderr).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_no_takeover(cluster: &Cluster, why: &str) {
    wait_for("cluster notices", || said(cluster, "b", &["cluster"]).contains("No reachable node has usable data"));
    let refused = cluster.ctl("b", &["takeover", "--yes", NAME]);
    assert!(refused.code == 1 && refused.stderr.contains(why), "{refused:?}");
    for words in [&["cluster"][..], &["explain", NAME], &["status"]] {
        let text = said(cluster, "b", words);
        assert!(!text.contains("hastmonctl takeover"), "{text}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn takeover_serves_a_vanished_directory_only_after_a_confirmation() {
        for lines in [DIRECTORY.to_owned(), format!("{REDIS}\n{DIRECTORY}")] {
            let Some(cluster) = &running(&["a", "b"], &lines) else { return };
            power_off(cluster, "a");
            cluster.site.machine("b").shell(&format!("rm -r {FILES}"));
            assert_no_takeover(cluster, "hastmonctl replica confirm");
            cluster.site.machine("b").shell(&format!("mkdir -p {FILES}"));
            order(cluster, "b", &["replica", "confirm", "--yes"]);
            order(cluster, "b", &["takeover", "--yes"]);
        }
    }

    #[test]
    fn takeover_refuses_a_reinstalled_host() {
        let Some(cluster) = &running(&["a", "b"], DIRECTORY) else { return };
        ["a", "b"].iter().for_each(|node| power_off(cluster, node));
        resource::boot(cluster, "b");
        cluster.site.machine("b").shell(&format!("rm -r {FILES}/* /var/lib/hastmon/*"));
        start(cluster, "b");
        assert_no_takeover(cluster, "b has no copy of the data");
    }

    #[test]
    fn start_asks_before_it_uses_earlier_files() {
        let Some(cluster) = &running(PAIR, DIRECTORY) else { return };
        let assert_asks = |node| {
            let output = cluster.ctl(node, &["start", "all"]);
            assert!(output.code == 64 && output.stderr.contains("earlier files"), "{output:?}");
        };
        order(cluster, "a", &["stop"]);
        cluster.site.machine("a").save(&format!("{FILES}/page"), "second");
        assert_eq!(cluster.ctl("a", &["drain", "a"]).code, 0);
        assert_asks("a");
        assert_eq!(cluster.ctl("a", &["undrain", "a"]).code, 0);
        power_off(cluster, "a");
        ["b", "w"].into_iter().for_each(assert_asks);
        start(cluster, "a");
        order(cluster, "w", &["start"]);
        wait_for("b has the changed file", || page(cluster, "b") == "second");

        order(cluster, "a", &["stop"]);
        power_off(cluster, "a");
        order(cluster, "b", &["start", "--yes"]);
    }
}
