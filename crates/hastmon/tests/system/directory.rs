//! Tests of the `directory` part on separate hosts, with a service that stores uploads. They run the commands of
//! docs/directory.md.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::replicated::Replicated;
use hastmon_harness::time::{wait_for, wait_some};
use hastmon_harness::{process, web};

/// Stores uploads, and a last one when it is stopped. `$1` is the lab, whose file `stored` lists them.
const SERVICE: &str = r#"cd "$1"
store() { echo "$1" >"srv/uploads/$1" && echo "$1" >>stored; }
trap 'store last-$$; exit' TERM
n=0
while :; do n=$((n + 1)); store $$-$n; sleep 0.3; done
"#;

struct Site(Replicated);

impl Site {
    fn new(nodes: &[&str]) -> Option<Self> {
        let site = Self(Replicated::new(nodes)?);
        fs::write(site.0.lab.dir().join("service"), SERVICE).unwrap();
        fs::create_dir(site.0.lab.dir().join("srv")).unwrap();
        for node in nodes {
            ["uploads", "keys"].iter().for_each(|name| fs::create_dir_all(site.path(node, name)).unwrap());
        }
        Some(site)
    }

    fn configure(&self, directories: &[&str]) {
        let lab = self.0.lab.dir().display();
        let lines: Vec<String> = directories.iter().map(|line| format!("directory {lab}/srv/{line}")).collect();
        self.0
            .configure(&format!("{}\nprocess /bin/sh {lab}/service {lab}\nlease 5\nkill_timeout 2", lines.join("\n")));
    }

    /// Starts a host with its own directories, and without the runtime files of its last boot.
    fn boot(&self, node: &str) {
        let script = r#"mount --bind "$0/$1/srv" "$0/srv"; mount -t tmpfs -o mode=755,X-mount.mkdir none /run/hastmon; shift; exec "$@""#;
        let lab = &self.0.lab;
        lab.start_under(node, &["unshare", "--mount", "sh", "-ec", script, lab.dir().to_str().unwrap(), node]);
    }

    fn path(&self, node: &str, name: &str) -> PathBuf {
        self.0.lab.node_dir(node).join("srv").join(name)
    }

    fn write(&self, node: &str, name: &str, text: &str) {
        fs::write(self.path(node, name), text).unwrap();
    }

    fn wait_file(&self, node: &str, name: &str, text: &str) {
        let has_it = || fs::read_to_string(self.path(node, name)).is_ok_and(|found| found == text);
        wait_for(&format!("{node} has {name}"), has_it);
    }

    fn wait_shown(&self, node: &str, command: &str, text: &str) {
        wait_for(text, || {
            hastmon_harness::time::pause(Duration::from_millis(200));
            self.0.ctl(node, &[command]).split_whitespace().collect::<Vec<_>>().join(" ").contains(text)
        });
    }

    fn stored(&self) -> String {
        fs::read_to_string(self.0.lab.dir().join("stored")).unwrap_or_default()
    }

    /// Waits until all copies are in sync, and checks that the primary has every upload. Returns the primary.
    #[track_caller]
    fn assert_complete(&self) -> &str {
        let primary = self.0.wait_in_sync();
        wait_for("there is an upload", || !self.stored().is_empty());
        for name in self.stored().lines() {
            let found = fs::read_to_string(self.path(primary, "uploads").join(name));
            assert_eq!(found.ok(), Some(format!("{name}\n")), "on {primary}");
        }
        primary
    }

    fn helper(&self, node: &str) -> i32 {
        let is_helper = |pid: &i32| process::title(*pid).is_some_and(|title| title.starts_with("hastmon replica"));
        wait_some("the helper runs", || process::children(self.0.lab.pid(node)).into_iter().find(is_helper))
    }
}

#[test]
fn chosen_files_move_with_the_service_and_those_of_a_failed_host_come_back() {
    let Some(site) = Site::new(&["a", "b", "w"]) else { return };
    let (cluster, lab) = (&site.0, &site.0.lab);
    site.configure(&["uploads exclude=*.tmp", "keys"]);
    site.write("a", "keys/key", "the real key");
    site.write("a", "uploads/half.tmp", "");
    site.write("b", "keys/key", "an example");
    lab.nodes().for_each(|node| site.boot(node));
    site.wait_shown("b", "explain", "have different files");
    assert_eq!(site.stored(), "");
    cluster.ctl("b", &["replica", "rebuild", "--yes"]);
    assert_eq!(site.assert_complete(), "a");
    site.wait_file("b", "keys/key", "the real key");
    let scrape = || web::get(([127, 0, 0, 1], 9458).into(), "/metrics", Duration::from_secs(10)).unwrap_or_default();
    let sample = format!("hastmon_files_lag_seconds{{resource=\"{}\",copy=\"b\"}} ", cluster.name());
    wait_for("the lag is shown", || {
        cluster.copy("a", "b")["lag_seconds"].is_f64() && lab.hosts().inside("a", scrape).contains(&sample)
    });

    cluster.ctl("a", &["switchover"]);
    assert_eq!(site.assert_complete(), "b");
    assert!(site.stored().contains("last-") && !site.path("b", "uploads/half.tmp").exists());

    cluster.ctl("b", &["stop"]);
    site.write("b", "keys/key", "changed during the stop");
    cluster.ctl("a", &["start"]);
    assert_eq!(site.assert_complete(), "b");
    site.wait_file("a", "keys/key", "changed during the stop");

    lab.hosts().isolate("b");
    site.write("b", "uploads/late", "never sent");
    lab.power_off("b");
    assert_eq!(cluster.wait_in_sync(), "a");
    lab.hosts().heal();
    site.boot("b");
    site.wait_shown("a", "status", "hastmonctl replica recover");
    assert_eq!(cluster.wait_in_sync(), "a");
    assert!(!site.path("a", "uploads/late").exists());
    cluster.ctl("b", &["replica", "recover"]);
    ["a", "b"].iter().for_each(|node| site.wait_file(node, "uploads/late", "never sent"));
}

#[test]
#[ignore = "many moves, for the long tier"]
fn no_planned_move_among_three_nodes_loses_a_file() {
    let Some(site) = Site::new(&["a", "b", "c"]) else { return };
    let (cluster, lab) = (&site.0, &site.0.lab);
    site.configure(&["uploads"]);
    lab.nodes().for_each(|node| site.boot(node));
    let primary = site.assert_complete();
    process::signal(site.helper(primary), Signal::KILL);
    cluster.ctl(primary, &["switchover"]);
    let primary = site.assert_complete();
    for command in ["drain", "undrain"] {
        let output = lab.ctl(primary, &[command, primary]);
        assert_eq!(output.code, 0, "{output:?}");
        assert_ne!(site.assert_complete(), primary);
    }
    let primary = site.assert_complete();
    assert_eq!(lab.stop(primary), 0);
    site.assert_complete();
    site.boot(primary);
    let primary = site.assert_complete();
    cluster.ctl(primary, &["stop"]);
    lab.power_off(primary);
    cluster.ctl(cluster.other(primary), &["start"]);
    site.assert_complete();
}

#[test]
#[ignore = "waits for a standby to fall behind, for the long tier"]
fn lines_change_without_a_restart_and_stale_files_are_promoted_only_by_force() {
    let Some(site) = Site::new(&["a", "b", "w"]) else { return };
    let (cluster, lab) = (&site.0, &site.0.lab);
    site.configure(&[]);
    ["a", "w"].iter().for_each(|node| site.boot(node));
    site.write("a", "keys/key", "the key");
    wait_for("the service runs", || !site.stored().is_empty());
    site.boot("b");
    for (round, lines) in [&["uploads"][..], &["keys", "uploads"], &["uploads max_lag=3s"]].iter().enumerate() {
        site.configure(lines);
        ["w", "b", "a"].iter().for_each(|node| assert_eq!(lab.ctl(node, &["reload"]).code, 0));
        site.write("a", "uploads/round", &round.to_string());
        site.wait_file("b", "uploads/round", &round.to_string());
        if lines.contains(&"keys") {
            site.wait_file("b", "keys/key", "the key");
        }
        assert_eq!(site.assert_complete(), "a");
    }
    assert!(!site.stored().contains("last-"), "the service was restarted");

    fs::rename(site.path("a", "uploads"), site.path("a", "old")).unwrap();
    fs::create_dir(site.path("a", "uploads")).unwrap();
    site.wait_shown("w", "status", "hastmonctl replica confirm");
    assert!(site.path("b", "uploads/round").exists());
    cluster.ctl("a", &["replica", "confirm", "--yes"]);
    wait_for("b has the new directory", || !site.path("b", "uploads/round").exists());

    cluster.wait_in_sync();
    site.write("a", "uploads/round", "last");
    site.wait_file("b", "uploads/round", "last");
    fs::rename(site.path("a", "uploads"), site.path("a", "older")).unwrap();
    site.wait_shown("a", "status", "hastmonctl replica confirm");
    let moved = lab.ctl("a", &["switchover", cluster.name()]);
    assert!(moved.code == 0 && moved.stderr.contains("written there since stays on a"), "{moved:?}");
    site.wait_file("a", "uploads/round", "last");
    cluster.ctl(cluster.wait_in_sync(), &["switchover"]);

    cluster.wait_in_sync();
    lab.power_off("b");
    site.wait_shown("w", "status", "NOT within max_lag");
    lab.power_off("a");
    lab.hosts().heal();
    site.boot("b");
    site.wait_shown("b", "explain", "No in-sync copy is available");
    cluster.ctl("b", &["role", "--force", "--yes", "primary"]);
    assert_eq!(cluster.wait_in_sync(), "b");
}
