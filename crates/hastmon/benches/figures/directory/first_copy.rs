//! Measures the first copy of three kinds of trees. A local copy by two processes shows the limit of the file system.

use std::time::Duration;

use super::{LINE, hosts, serve_rsync};
use crate::booted::{CONFIG, COPY_TIMEOUT, await_ok, resource, start_hastmon, work};
use hastmon_harness::cluster::site::Site;
use hastmon_harness::time::{pause, wait_some_within};
use hastmon_harness::waiting::now;

#[derive(Clone, Copy)]
pub(super) enum Tree {
    /// 100,000 files of 4 kB.
    SmallFiles,
    /// The programs and the shared files of this machine.
    Root,
    /// Two files of 1 GB.
    LargeFiles,
}

impl Tree {
    fn hosts(self) -> std::sync::Arc<Site> {
        let (count, script) = match self {
            Self::SmallFiles => (100_000, "true"),
            Self::Root => (0, "cp -a /usr/bin /usr/include /usr/share/. /srv/tree"),
            Self::LargeFiles => (0, "for name in 1 2; do head -c 1G /dev/urandom >/srv/tree/$name; done"),
        };
        let site = hosts(count);
        work(site.machine("a"), &format!("{script}; sync -f /srv"));
        site
    }
}

/// The seconds until `copy` has ended, and the disk of this host has all that it has written.
fn time(site: &Site, host: &str, copy: impl FnOnce()) -> f64 {
    let began = now();
    copy();
    work(site.machine(host), "sync -f /srv");
    (now() - began).as_secs_f64()
}

fn assert_complete(site: &Site, host: &str, copy: &str) {
    let list = |host, path| {
        site.machine(host).shell(&format!("cd {path}; find . ! -type d -printf '%p %s\\n' | sort | cksum"))
    };
    assert_eq!(list(host, copy), list("a", "/srv/tree"));
}

/// The seconds until the standby has a moment, and until the cluster has voted on that and says OK.
pub(super) fn with_hastmon(tree: Tree) -> Vec<f64> {
    let site = tree.hosts();
    start_hastmon(&site, &resource("wiki", LINE));
    wait_some_within(COPY_TIMEOUT, "the service runs", || site.holder("wiki"));
    let (began, status) = (now(), ["hastmonctl", "-c", CONFIG, "status"]);
    let copied = time(&site, "b", || {
        while !site.machine("b").output(&status).stdout.contains("b: streaming") {
            assert!(now() < began + COPY_TIMEOUT, "the copy does not end");
            pause(Duration::from_millis(200));
        }
    });
    await_ok(&site, COPY_TIMEOUT);
    let ready = (now() - began).as_secs_f64();
    assert_complete(&site, "b", "/srv/tree");
    vec![copied, ready]
}

pub(super) fn with_rsync(tree: Tree) -> Vec<f64> {
    let site = tree.hosts();
    let command = serve_rsync(&site);
    let took = time(&site, "b", || work(site.machine("a"), &command));
    assert_complete(&site, "b", "/srv/tree");
    vec![took]
}

pub(super) fn locally(tree: Tree) -> Vec<f64> {
    let site = tree.hosts();
    let script =
        "mkdir /srv/copy; cd /srv/tree; ls -A | xargs -d '\\n' -P 2 -n $(($(ls | wc -l) / 50 + 1)) cp -a -t /srv/copy";
    let took = time(&site, "a", || work(site.machine("a"), script));
    assert_complete(&site, "a", "/srv/copy");
    vec![took]
}
