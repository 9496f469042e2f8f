//! Tests of the `directory` part on separate hosts, with a service that stores uploads. They run the commands of
//! docs/directory.md.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::cluster::redis::resource::{
    self, NAME, copy, helper, metrics, order, other, power_off, start, start_all, stop, wait_in_sync,
};
use hastmon_harness::cluster::{CONFIG, Cluster};
use hastmon_harness::process;
use hastmon_harness::time::{pause, wait_for};

use crate::{LEASE, PAIR};

const ROOT: &str = "/var/lib/srv";
/// Stores uploads, and a last one when it is stopped. It lists them in the file `$1`, which all hosts share.
const SERVICE: &str = r#"store() { echo "$2" >"/var/lib/srv/uploads/$2" && echo "$2" >>"$1"; }
run=$(hostname)-$$
trap 'store "$1" last-$run; exit' TERM
n=0
while :; do n=$((n + 1)); store "$1" $run-$n; sleep 0.3; done
"#;

/// Boots hosts that have the service and two empty directories. Starts no daemon.
fn create(members: &'static [&'static str]) -> Option<Cluster> {
    let cluster = Cluster::create(&resource::hosts(members))?;
    for member in cluster.site.members() {
        member.save("/var/lib/service", SERVICE);
        member.shell(&format!("mkdir -p {ROOT}/uploads {ROOT}/keys; sync -f /var/lib"));
    }
    Some(cluster)
}

fn configure(cluster: &Cluster, directories: &[&str]) {
    let mut lines: Vec<String> = directories.iter().map(|line| format!("directory {ROOT}/{line}")).collect();
    lines.push(format!("process /bin/sh /var/lib/service {}\n{LEASE}", cluster.site.logs().join("stored").display()));
    resource::configure(cluster, &lines.join("\n"));
}

fn path(cluster: &Cluster, node: &str, name: &str) -> PathBuf {
    cluster.site.machine(node).path(ROOT).join(name)
}

/// Writes a file so that it survives a power loss.
fn write(cluster: &Cluster, node: &str, name: &str, text: &str) {
    cluster.site.machine(node).save(&format!("{ROOT}/{name}"), text);
}

#[track_caller]
fn wait_file(cluster: &Cluster, node: &str, name: &str, text: &str) {
    let has_it = || fs::read_to_string(path(cluster, node, name)).is_ok_and(|found| found == text);
    wait_for(&format!("{node} has {name}"), has_it);
}

#[track_caller]
fn wait_shown(cluster: &Cluster, node: &str, command: &str, text: &str) {
    wait_for(text, || {
        pause(Duration::from_millis(200));
        order(cluster, node, &[command]).split_whitespace().collect::<Vec<_>>().join(" ").contains(text)
    });
}

/// The names of all uploads so far, one per line.
fn stored(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.site.logs().join("stored")).unwrap_or_default()
}

/// Waits until all copies are in sync, and checks that the primary has every upload. Returns the primary.
#[track_caller]
fn assert_complete(cluster: &Cluster) -> &'static str {
    let primary = wait_in_sync(cluster);
    wait_for("there is an upload", || !stored(cluster).is_empty());
    for name in stored(cluster).lines() {
        let found = fs::read_to_string(path(cluster, primary, "uploads").join(name));
        assert_eq!(found.ok(), Some(format!("{name}\n")), "on {primary}");
    }
    primary
}

/// Runs a command on `node`, and checks that it is refused because of the uploads on `writer`.
#[track_caller]
fn assert_needs_decision(cluster: &Cluster, node: &str, command: &[&str], writer: &str) {
    let refused = cluster.ctl(node, command);
    let advice = |action| format!("run on {writer}: hastmonctl replica {action} {NAME}");
    let parts = [format!("{ROOT}/uploads "), advice("confirm"), advice("rebuild")];
    assert!(refused.code != 0 && parts.iter().all(|part| refused.stderr.contains(part)), "{refused:?}");
}

/// Runs `replica recover` at a terminal, types an answer, and returns the screen.
fn recover_at_terminal(cluster: &Cluster, node: &str, answer: &str) -> String {
    let command = format!("hastmonctl -c {CONFIG} replica recover {NAME}");
    cluster.site.machine(node).shell(&format!("echo {answer} | script -qc '{command}' /dev/null"))
}

mod slow {
    use super::*;

    #[test]
    fn no_planned_move_among_three_nodes_loses_a_file() {
        let Some(cluster) = &create(&["a", "b", "c"]) else { return };
        configure(cluster, &["uploads"]);
        start_all(cluster);
        let primary = assert_complete(cluster);
        process::signal(helper(cluster, primary), Signal::KILL);
        order(cluster, primary, &["switchover"]);
        let primary = assert_complete(cluster);
        for command in ["drain", "undrain"] {
            let output = cluster.ctl(primary, &[command, primary]);
            assert_eq!(output.code, 0, "{output:?}");
            assert_ne!(assert_complete(cluster), primary);
        }
        let primary = assert_complete(cluster);
        stop(cluster, primary);
        assert_complete(cluster);
        start(cluster, primary);
        let primary = assert_complete(cluster);
        order(cluster, primary, &["stop"]);
        power_off(cluster, primary);
        order(cluster, other(cluster, primary), &["start", "--yes"]);
        assert_complete(cluster);
    }

    #[test]
    fn directory_that_is_replaced_during_a_stop_is_used_or_given_up_only_by_a_decision() {
        let Some(cluster) = &create(PAIR) else { return };
        configure(cluster, &["uploads"]);
        write(cluster, "a", "uploads/version", "first");
        start_all(cluster);
        assert_eq!(assert_complete(cluster), "a");
        for (version, decision, primary) in [("second", "confirm", "a"), ("third", "rebuild", "b")] {
            order(cluster, "a", &["stop"]);
            fs::rename(path(cluster, "a", "uploads"), path(cluster, "a", version)).unwrap();
            fs::create_dir(path(cluster, "a", "uploads")).unwrap();
            write(cluster, "a", "uploads/version", version);
            ["w", "b"].iter().for_each(|node| assert_needs_decision(cluster, node, &["start", NAME], "a"));
            order(cluster, "a", &["replica", decision, "--yes"]);
            order(cluster, "b", &["start"]);
            assert_eq!(wait_in_sync(cluster), primary);
            ["a", "b"].iter().for_each(|node| wait_file(cluster, node, "uploads/version", "second"));
        }
    }

    #[test]
    fn recovery_replaces_the_file_of_the_last_primary_during_a_stop() {
        let Some(cluster) = &create(PAIR) else { return };
        configure(cluster, &["uploads"]);
        write(cluster, "a", "uploads/page", "first");
        start_all(cluster);
        assert_eq!(assert_complete(cluster), "a");
        cluster.site.hosts.isolate("a");
        write(cluster, "a", "uploads/page", "never sent");
        power_off(cluster, "a");
        assert_eq!(wait_in_sync(cluster), "b");
        start(cluster, "a");
        wait_shown(cluster, "b", "status", "hastmonctl replica recover");
        wait_file(cluster, "a", "uploads/page", "first");
        assert_ne!(cluster.ctl("a", &["replica", "rebuild", "--replace", "--yes", NAME]).code, 0);
        order(cluster, "a", &["stop"]);
        assert_ne!(cluster.ctl("a", &["replica", "recover", "--replace", NAME]).code, 0, "it has not asked");
        let refused = cluster.ctl("a", &["replica", "recover", "--replace", "--yes", NAME]);
        assert!(refused.code != 0 && refused.stderr.contains("A mix of two moments"), "{refused:?}");
        // Only the uploads of the new primary are in the way.
        cluster.site.machine("b").shell(&format!("rm {ROOT}/uploads/*$(hostname)-*"));
        order(cluster, "a", &["replica", "recover", "--replace", "--yes"]);
        order(cluster, "a", &["start"]);
        ["a", "b"].iter().for_each(|node| wait_file(cluster, node, "uploads/page", "never sent"));
    }

    #[test]
    fn one_command_on_another_data_node_ends_the_warning() {
        let Some(cluster) = &create(PAIR) else { return };
        configure(cluster, &["uploads", "keys"]);
        write(cluster, "a", "uploads/page", "first");
        write(cluster, "a", "keys/key", "first");
        start_all(cluster);
        assert_eq!(assert_complete(cluster), "a");
        ["uploads/stray", "keys/other"].iter().for_each(|name| write(cluster, "b", name, "text"));
        wait_shown(cluster, "a", "status", "2 folders");
        let is_kept = || !cluster.site.machine("b").shell("find /var/lib/hastmon -name stray").is_empty();
        let unasked = cluster.ctl("a", &["replica", "discard", NAME]);
        assert!(
            unasked.code != 0 && unasked.stdout.contains("(stray)") && unasked.stdout.contains("(other)"),
            "{unasked:?}"
        );
        assert_ne!(cluster.ctl("w", &["replica", "discard", "--yes", NAME, "b"]).code, 0);
        assert!(is_kept());
        let command = format!("hastmonctl -c {CONFIG} replica discard {NAME}");
        let screen = cluster.site.machine("a").shell(&format!("echo yes | script -qec '{command}' /dev/null"));
        println!("{screen}");
        wait_for("the warning ends", || cluster.ctl("a", &["cluster"]).code == 0);
        assert_eq!(order(cluster, "b", &["replica", "discard"]).trim(), "Nothing is set aside.");
        wait_file(cluster, "b", "uploads/page", "first");
    }

    #[test]
    fn apply_and_check_report_lines_that_replicate_nothing_or_the_wrong_files() {
        let Some(cluster) = &create(PAIR) else { return };
        let configure = |line: &str| {
            let service = format!("process /bin/sleep 1000\n{LEASE}");
            cluster.configure(&format!(
                "remote_apply on\nresource {NAME} {{\ndirectory {ROOT}/uploads\n{service}\n}}\n{line}"
            ));
        };
        configure("");
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        for (line, is_refused, text) in [
            ("/var/lib/srv/kyes", false, "does not exist"),
            ("/var/lib/srv/keys exclude=./id", false, "exclude=./id matches no file"),
            ("/var/lib/srv/keys/*", true, "wildcards are not expanded"),
            ("/var/lib/hastmon", true, "hastmon's state directory"),
        ] {
            configure(&format!("resource new {{\ndirectory {line}\nprocess /bin/sleep 1001\n}}\n"));
            for command in [&["check"][..], &["apply", "--dry-run"]] {
                let output = cluster.ctl(primary, command);
                let is_told = output.stdout.contains(text) || output.stderr.contains(text);
                assert!(is_told && (output.code != 0) == is_refused, "{line}: {output:?}");
            }
        }
    }

    #[test]
    fn check_compares_the_hosts_and_never_takes_an_absent_one_for_equal() {
        let Some(cluster) = &create(PAIR) else { return };
        configure(cluster, &["uploads"]);
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        let (standby, said) = (other(cluster, primary), || cluster.ctl("w", &["check"]).stdout);
        let clean = said();
        assert!(clean.contains(&format!("compared with        {standby}\n")) && !clean.contains("behind"), "{clean}");
        // The difference lies beyond the names that are read at first.
        let fill = "mkdir -p /var/lib/share/z; cd /var/lib/share; touch $(seq 400); hostname >z/letter";
        [primary, standby].iter().for_each(|node| _ = cluster.site.machine(node).shell(fill));
        assert!(said().contains("no resource is known to use them: /var/lib/share."), "{}", said());
        stop(cluster, standby);
        assert!(said().contains(&format!("the files and accounts of {standby} were not compared")), "{}", said());
    }

    #[test]
    fn unit_that_the_hosts_need_is_refused() {
        let Some(cluster) = &create(PAIR) else { return };
        let configure = |line: &str| {
            cluster.configure(&format!(
                "remote_apply on\nresource {NAME} {{\ndirectory {ROOT}/uploads\n{line}\n{LEASE}\n}}\n"
            ));
        };
        configure("");
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        configure("optional unit sshd");
        for command in [&["check"][..], &["apply", "--yes"], &["reload"]] {
            let output = cluster.ctl(primary, command);
            let said = format!("{}{}", output.stdout, output.stderr);
            assert!(output.code != 0 && said.contains("each host needs this unit for logins"), "{output:?}");
        }
    }

    #[test]
    fn standby_keeps_the_new_configuration_file_of_a_package() {
        let Some(cluster) = &create(PAIR) else { return };
        let on = |node: &str, line: &str| _ = cluster.site.machine(node).shell(&format!("cd {ROOT}; {line}"));
        ["a", "b"].iter().for_each(|node| on(node, "mkdir -p etc/app var/lib/dpkg"));
        configure(cluster, &["etc/app"]);
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        let standby = other(cluster, primary);
        on(standby, "echo ' /etc/app/d/new.conf 0' >var/lib/dpkg/status; mkdir etc/app/d");
        on(standby, "echo -n new >etc/app/d/new.conf; echo >etc/app/d/stray");
        wait_for("the other file is set aside", || !path(cluster, standby, "etc/app/d/stray").exists());
        order(cluster, primary, &["switchover"]);
        [standby, primary].iter().for_each(|node| wait_file(cluster, node, "etc/app/d/new.conf", "new"));
    }

    #[test]
    fn service_leaves_a_disk_that_loses_a_write_and_the_standby_keeps_its_file() {
        let Some(cluster) = &create(PAIR) else { return };
        let a = cluster.site.machine("a");
        a.shell(&format!(
            "mkdir /run/pool; mount -t tmpfs -o size=51m none /run/pool; truncate -s 50M /run/pool/disk
             mkfs.ext4 -q -b 4096 /run/pool/disk; mount -o loop,noinit_itable /run/pool/disk {ROOT}/keys"
        ));
        write(cluster, "a", "keys/store", "sound");
        configure(cluster, &["uploads", "keys"]);
        start_all(cluster);
        assert_eq!(wait_in_sync(cluster), "a");
        a.shell(&format!(
            "cd {ROOT}/keys; sync -f .; fallocate -l 50M /run/pool/disk; fstrim .; ! cat /dev/zero >/run/pool/filler
             dd if=/dev/urandom of=store bs=1M seek=1 count=1"
        ));
        wait_for("the service runs on b", || stored(cluster).lines().any(|name| name.starts_with("b-")));
        a.shell("rm /run/pool/filler");
        assert_eq!(wait_in_sync(cluster), "b");
        ["b", "a"].iter().for_each(|node| wait_file(cluster, node, "keys/store", "sound"));
    }

    #[test]
    fn lines_change_without_a_restart_and_stale_files_are_promoted_only_by_force() {
        let Some(cluster) = &create(PAIR) else { return };
        configure(cluster, &[]);
        ["a", "w"].iter().for_each(|node| start(cluster, node));
        write(cluster, "a", "keys/key", "the key");
        wait_for("the service runs", || !stored(cluster).is_empty());
        // A reload restarts a service that is still starting.
        wait_shown(cluster, "a", "status", "state: run");
        start(cluster, "b");
        for (round, lines) in [&["uploads"][..], &["keys", "uploads"], &["uploads max_lag=3s"]].iter().enumerate() {
            configure(cluster, lines);
            ["w", "b", "a"].iter().for_each(|node| assert_eq!(cluster.ctl(node, &["reload"]).code, 0));
            write(cluster, "a", "uploads/round", &round.to_string());
            wait_file(cluster, "b", "uploads/round", &round.to_string());
            if lines.contains(&"keys") {
                wait_file(cluster, "b", "keys/key", "the key");
            }
            assert_eq!(assert_complete(cluster), "a");
        }
        assert!(!stored(cluster).contains("last-"), "the service was restarted");

        fs::rename(path(cluster, "a", "uploads"), path(cluster, "a", "old")).unwrap();
        fs::create_dir(path(cluster, "a", "uploads")).unwrap();
        wait_shown(cluster, "w", "status", "hastmonctl replica confirm");
        assert!(path(cluster, "b", "uploads/round").exists());
        let question = cluster.ctl("a", &["replica", "confirm", NAME]);
        assert!(question.code != 0 && question.stderr.contains("REMOVED on the other nodes"), "{question:?}");
        order(cluster, "a", &["replica", "confirm", "--yes"]);
        wait_for("b has the new directory", || !path(cluster, "b", "uploads/round").exists());

        wait_in_sync(cluster);
        write(cluster, "a", "uploads/round", "last");
        wait_file(cluster, "b", "uploads/round", "last");
        fs::rename(path(cluster, "a", "uploads"), path(cluster, "a", "older")).unwrap();
        wait_shown(cluster, "a", "status", "hastmonctl replica confirm");
        assert_needs_decision(cluster, "b", &["switchover", NAME], "a");
        assert_needs_decision(cluster, "w", &["drain", "a"], "a");
        order(cluster, "a", &["replica", "rebuild", "--yes"]);
        order(cluster, "a", &["switchover"]);
        wait_file(cluster, "a", "uploads/round", "last");
        order(cluster, wait_in_sync(cluster), &["switchover"]);

        wait_in_sync(cluster);
        power_off(cluster, "b");
        wait_shown(cluster, "w", "status", "NOT within max_lag");
        power_off(cluster, "a");
        start(cluster, "b");
        wait_shown(cluster, "b", "explain", "No in-sync copy is available");
        order(cluster, "b", &["role", "--force", "--yes", "primary"]);
        assert_eq!(wait_in_sync(cluster), "b");
    }

    #[test]
    fn chosen_files_move_with_the_service_and_those_of_a_failed_host_come_back() {
        let Some(cluster) = &create(PAIR) else { return };
        configure(cluster, &["uploads exclude=*.tmp", "keys"]);
        write(cluster, "a", "keys/key", "the real key");
        write(cluster, "a", "uploads/half.tmp", "");
        write(cluster, "b", "keys/key", "an example");
        start_all(cluster);
        wait_shown(cluster, "b", "explain", "have different files");
        assert_eq!(stored(cluster), "");
        order(cluster, "b", &["replica", "rebuild", "--yes"]);
        assert_eq!(assert_complete(cluster), "a");
        wait_file(cluster, "b", "keys/key", "the real key");
        let sample = format!("hastmon_files_lag_seconds{{resource=\"{NAME}\",copy=\"b\"}} ");
        wait_for("the lag is shown", || {
            copy(cluster, "a", "b")["lag_seconds"].is_f64() && metrics(cluster, "a").contains(&sample)
        });

        order(cluster, "a", &["switchover"]);
        assert_eq!(assert_complete(cluster), "b");
        assert!(stored(cluster).contains("last-") && !path(cluster, "b", "uploads/half.tmp").exists());

        order(cluster, "b", &["stop"]);
        write(cluster, "b", "keys/key", "changed during the stop");
        order(cluster, "a", &["start"]);
        assert_eq!(assert_complete(cluster), "b");
        wait_file(cluster, "a", "keys/key", "changed during the stop");

        cluster.site.hosts.isolate("b");
        write(cluster, "b", "uploads/late", "never sent");
        power_off(cluster, "b");
        assert_eq!(wait_in_sync(cluster), "a");
        start(cluster, "b");
        wait_shown(cluster, "a", "status", "hastmonctl replica recover");
        assert_eq!(wait_in_sync(cluster), "a");
        assert!(!path(cluster, "a", "uploads/late").exists());
        wait_shown(cluster, "a", "status", &format!("hastmonctl replica discard {NAME}"));
        let refused = cluster.ctl("b", &["replica", "recover", "--replace", "--yes", NAME]);
        assert!(refused.code != 0 && refused.stderr.contains(&format!("hastmonctl stop {NAME}")), "{refused:?}");
        let asked = recover_at_terminal(cluster, "b", "no");
        assert!(asked.contains(&format!("{ROOT}/uploads/late")) && asked.contains("Nothing was done"), "{asked}");
        assert!(!path(cluster, "a", "uploads/late").exists());
        order(cluster, "b", &["replica", "recover"]);
        ["a", "b"].iter().for_each(|node| wait_file(cluster, node, "uploads/late", "never sent"));

        cluster.site.machine("b").shell(&format!("cd /var/lib; printf text >stray; mv stray {ROOT}/keys"));
        wait_for("the file is set aside", || !path(cluster, "b", "keys/stray").exists());
        assert!(recover_at_terminal(cluster, "b", "yes").contains("files brought back"));
        wait_file(cluster, "a", "keys/stray", "text");
    }
}
