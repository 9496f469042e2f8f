//! Tests of vote records and of faults of the disk that stores them.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use super::{cluster, epoch, plan, wait_field, wait_line};
use hastmon_harness::command::run;
use hastmon_harness::hosts;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, seconds, wait_for};

/// Tolerance in seconds for the event log's truncated times and for clock drift.
const TOLERANCE_S: f64 = 0.05;

/// A plan with a hold of 12.12 s, long enough to observe.
fn slow() -> Plan {
    plan(&["a", "b", "w"]).set("lease", "8").set("stop_timeout", "4")
}

fn record(lab: &Lab, node: &str) -> PathBuf {
    lab.state_dir(node).join("vote.res")
}

#[test]
fn restarted_voter_stays_bound_for_a_full_hold_from_its_start() {
    let lab = slow().loopback();
    lab.run_standard();
    for node in ["b", "w", "a"] {
        lab.power_off(node);
    }
    lab.start("b");
    lab.role("b", "primary");
    let start = now_ns();
    lab.start("w");
    wait_field(&lab, "b", "waits", "bound to a");
    assert!(fs::read_to_string(record(&lab, "w")).unwrap().contains("holder a\n"));
    let up = lab.wait_after(start, "b", "up res");
    let waited = seconds(up - start);
    // b was started before w and needs both votes, so the vote of w determines the time.
    assert!(waited >= 12.12 - TOLERANCE_S, "started after {waited:.2} s");
    assert!(fs::read_to_string(record(&lab, "w")).unwrap().contains("holder b\n"));
}

#[test]
fn released_vote_is_free_after_a_restart() {
    let plan = plan(&["a", "b", "w"]).set("lease", "40").set("stop_timeout", "40").set("auto_takeover", "off");
    let lab = plan.loopback();
    lab.run_standard();
    assert_eq!(lab.stop("a"), 0);
    for node in ["b", "w"] {
        wait_for(&format!("the vote of {node} is recorded as free"), || {
            fs::read_to_string(record(&lab, node)).is_ok_and(|text| text.contains("hold_ms 0\n"))
        });
        lab.power_off(node);
    }
    lab.start("b");
    lab.start("w");
    lab.role("b", "primary");
    lab.wait_status("b", "primary", "run");
}

#[test]
fn corrupt_record_blocks_voting_for_a_full_hold() {
    let lab = slow().loopback();
    lab.start_all();
    lab.nodes().for_each(|node| assert_eq!(lab.stop(node), 0));
    for node in ["b", "w"] {
        fs::write(record(&lab, node), "hastmon vote 1\nepoch 3\nhold_ms 1\nholder x\nsha256 0\n").unwrap();
    }
    let start = now_ns();
    lab.start("b");
    lab.start("w");
    for node in ["b", "w"] {
        wait_line(&lab, node, &["damaged", "this node will not vote for 12.1s"]);
    }
    lab.role("b", "primary");
    wait_field(&lab, "b", "waits", "cannot trust its vote record");
    let up = lab.wait_after(start, "b", "up res");
    let waited = seconds(up - start);
    assert!(waited >= 12.12 - TOLERANCE_S, "started after {waited:.2} s");
}

#[test]
fn record_is_written_for_a_new_epoch_but_not_for_a_renewal() {
    let lab = cluster();
    // The third vote is written after the lease was won.
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    let written = |node: &str| fs::metadata(record(&lab, node)).unwrap().modified().unwrap();
    let before = ["a", "b", "w"].map(written);
    assert_stays(std::time::Duration::from_secs(4), "it runs on a", || lab.running("a") == 1);
    assert_eq!(["a", "b", "w"].map(written), before);
}

/// Starts a node with a state directory of 4 kB, which has room only for the lock.
fn start_with_full_disk(lab: &Lab, node: &str) {
    let dir = lab.state_dir(node);
    fs::create_dir_all(&dir).unwrap();
    let script = format!("mount -t tmpfs -o size=4k,mode=700 full {} && exec \"$@\"", dir.display());
    lab.start_under(node, &["unshare", "--mount", "sh", "-c", &script, "sh"]);
}

#[test]
fn node_that_cannot_write_its_vote_refuses_and_logs_it() {
    if hosts::are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    for node in ["b", "w"] {
        start_with_full_disk(&lab, node);
        lab.role(node, if node == "w" { "watchdog" } else { "secondary" });
    }
    lab.role("a", "primary");
    for node in ["b", "w"] {
        wait_line(&lab, node, &["[ERROR]", "this node cannot vote", "make room"]);
    }
    wait_field(&lab, "a", "waits", "cannot write its vote to disk");
    assert_eq!((lab.running("a"), lab.count("a", "start res")), (0, 0));
    // Once one of the two has disk space, there is a quorum.
    lab.power_off("w");
    lab.start("w");
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "a", "lease", "2 of 3 votes");
}

/// Starts a node with its state directory on a private file system that other processes do not see.
pub(super) fn start_with_own_disk(lab: &Lab, node: &str) {
    let dir = lab.state_dir(node);
    fs::create_dir_all(&dir).unwrap();
    let script = format!("mount -t tmpfs -o size=64k,mode=700 own {} && exec \"$@\"", dir.display());
    lab.start_under(node, &["unshare", "--mount", "sh", "-c", &script, "sh"]);
}

/// Runs shell text in the mount namespace of a node's daemon.
pub(super) fn run_in_mount_namespace(lab: &Lab, node: &str, shell: &str) {
    let script = format!("cd / && dir={} && {shell}", lab.state_dir(node).display());
    let pid = lab.pid(node).to_string();
    let output = run(std::process::Command::new("nsenter").args(["-t", &pid, "-m", "sh", "-c", &script]));
    assert_eq!(output.code, 0, "{shell}: {output:?}");
}

/// Breaks the state disk of the witness and then of the secondary while the primary runs, and finally repairs both.
fn check_disk_fault(breaks: &str, fixes: &str, expected: &str) {
    if hosts::are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.start("a");
    for node in ["b", "w"] {
        start_with_own_disk(&lab, node);
    }
    lab.role("w", "watchdog");
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    run_in_mount_namespace(&lab, "w", breaks);
    // Renewals write nothing, but a new worker requests a new lease.
    let kill_worker = || {
        let before = epoch(&lab, "a");
        let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
        process::signal(worker, Signal::KILL);
        wait_for("a new lease is asked for", || {
            lab.res("w").field("votes").contains(expected) && epoch(&lab, "a") > before
        });
    };
    kill_worker();
    wait_line(&lab, "w", &["[ERROR]", "this node cannot vote", expected]);
    wait_field(&lab, "a", "lease", "2 of 3 votes");
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("a", "stop res"), lab.res("b").field("votes")), (0, ""));
    // With both disks broken there is no quorum for a new lease. The current lease continues, and no other node can win
    // one.
    run_in_mount_namespace(&lab, "b", breaks);
    assert_stays(std::time::Duration::from_secs(4), "it runs on a", || lab.running("a") == 1);
    lab.power_off("a");
    wait_field(&lab, "b", "votes", expected);
    assert_eq!(lab.count("b", "start res"), 0);
    for node in ["w", "b"] {
        run_in_mount_namespace(&lab, node, fixes);
    }
    lab.wait_status("b", "primary", "run");
    wait_field(&lab, "b", "lease", "2 of 3 votes");
    wait_for("both say that they vote again", || ["w", "b"].iter().all(|node| lab.res(node).field("votes").is_empty()));
    lab.start("a");
    wait_field(&lab, "b", "lease", "3 of 3 votes");
}

#[test]
fn disk_that_fills_up_blocks_voting_until_there_is_space() {
    check_disk_fault("! cat /dev/zero 2>/dev/null >$dir/large", "rm $dir/large", "make room");
}

#[test]
fn unreadable_record_blocks_voting_until_it_can_be_read() {
    let lab = cluster();
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    assert_eq!(lab.stop("w"), 0);
    let saved = lab.dir().join("kept");
    fs::rename(record(&lab, "w"), &saved).unwrap();
    std::os::unix::fs::symlink("nowhere", record(&lab, "w")).unwrap();
    lab.start("w");
    lab.role("w", "watchdog");
    wait_line(&lab, "w", &["[ERROR]", "cannot vote until it can read its vote record", "vote.res"]);
    wait_field(&lab, "w", "votes", "none are given: ");
    wait_field(&lab, "a", "lease", "2 of 3 votes");
    assert_stays(std::time::Duration::from_secs(4), "w does not vote", || {
        lab.res("a").field("lease").contains("2 of 3 votes") && lab.running("a") == 1
    });
    fs::rename(&saved, record(&lab, "w")).unwrap();
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    wait_for("w says that it votes", || lab.res("w").field("votes").is_empty());
    assert_eq!(lab.count("a", "stop res"), 0);
}

#[test]
fn read_only_state_directory_prevents_startup() {
    if hosts::are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    let dir = lab.state_dir("a");
    fs::create_dir_all(&dir).unwrap();
    let script = format!("mount -t tmpfs -o ro,mode=700 none {} && exec \"$@\"", dir.display());
    let daemon = lab.daemon_command("a", &["-F"]);
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script, "sh"]).arg(daemon.get_program()).args(daemon.get_args());
    let output = run(&mut command);
    assert_eq!(output.code, 73, "{output:?}");
    let has_hint = output.stderr.contains("mount it for writing") && output.stderr.contains(&dir.display().to_string());
    assert!(has_hint, "{output:?}");
}

/// Reloads a longer lease while two of the three nodes cannot write votes, then repairs their disks.
fn reload_lease_with_full_disks(full: [&str; 2]) {
    if hosts::are_skipped() {
        return;
    }
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.nodes().for_each(|node| start_with_own_disk(&lab, node));
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    let before = epoch(&lab, "a");
    full.iter().for_each(|node| run_in_mount_namespace(&lab, node, "! cat /dev/zero 2>/dev/null >$dir/large"));
    full.iter().for_each(|node| wait_field(&lab, node, "votes", "make room"));
    // The primary learns of it from the replies to its next heartbeats.
    lab.wait_call("a", "status res", lab.count("a", "status res") + 3);
    lab.write_config(&lab.standard_config().replacen("lease 5", "lease 6", 1));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    assert_stays(std::time::Duration::from_secs(8), "it runs on a", || lab.running("a") == 1);
    assert_eq!(epoch(&lab, "a"), before);
    assert_eq!(lab.log_text("a").matches("keeping the previous lease").count(), 1);
    run_in_mount_namespace(&lab, full[0], "rm $dir/large");
    wait_for("the new lease is in force", || epoch(&lab, "a") > before);
    assert_eq!((lab.running("a"), lab.count("a", "stop res")), (1, 0));
}

/// A vote request that cannot succeed uses up an epoch. The restarted voter would take the gap as a sign of an outdated
/// record, and would not vote for a whole lease, which is longer here than the test waits.
#[test]
fn restarting_the_primary_just_after_the_witness_fell_silent_costs_no_lease() {
    let lab = plan(&["a", "b", "w"]).set("lease", "100").set("timeout", "5").loopback();
    lab.run_standard();
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    wait_for("b reaches both other nodes", || {
        lab.ctl("b", &["status", "--json"]).stdout.contains("\"nodes_in_reach\": 3")
    });
    lab.freeze("w");
    assert_eq!(lab.stop("a"), 0);
    wait_field(&lab, "b", "silent", "w ");
    lab.start("a");
    lab.role("a", "secondary");
    wait_for("it runs again", || lab.running("a") + lab.running("b") == 1);
}

mod slow {
    use super::*;

    #[test]
    fn a_reloaded_lease_waits_while_the_other_nodes_cannot_write_votes() {
        reload_lease_with_full_disks(["b", "w"]);
    }

    #[test]
    fn a_reloaded_lease_waits_while_the_primary_and_another_node_cannot_write_votes() {
        reload_lease_with_full_disks(["a", "b"]);
    }

    #[test]
    fn disk_that_becomes_read_only_blocks_voting_until_it_is_fixed() {
        check_disk_fault("mount -t tmpfs -o ro,mode=700 broken $dir", "umount $dir", "mount it for writing");
    }
}
