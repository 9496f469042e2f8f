//! The upgrade of a Redis cluster that an earlier release has set up, and client holds in a mixed cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_harness::redis::{self, call};
use hastmon_harness::released::{Orders, program_of, test_releases};
use hastmon_harness::replicated::{Replicated, Writer, assert_stored};
use hastmon_harness::time::wait_for;

test_releases!(upgraded_redis_cluster_keeps_its_keys_and_orders_then_fails_over_and_rejoins: release_9fd4a59, release_03cf0667, latest);
fn upgraded_redis_cluster_keeps_its_keys_and_orders_then_fails_over_and_rejoins(release: &str) {
    // The lease must outlast the replacement of a daemon on a busy machine.
    let Some(cluster) = &redis::cluster(&["a", "b", "w"], "", "lease 8\nkill_timeout 2") else { return };
    let (lab, old) = (&cluster.lab, program_of(release, "hastmon"));
    let orders = Orders::new(&lab.config(), |node, arguments| lab.ctl(node, arguments));
    lab.nodes().for_each(|node| lab.start_program(node, &old));
    let (primary, writer) = (cluster.wait_in_sync(), Writer::start(cluster, redis::write));
    assert_eq!(fs::read_link(format!("/proc/{}/exe", lab.pid(primary))).unwrap(), old.canonicalize().unwrap());
    let replica = cluster.other(primary);
    orders.give(replica);
    let run_id =
        |node| call(cluster, node, "INFO").lines().find(|line| line.starts_with("run_id:")).unwrap().to_owned();
    let servers = [primary, replica].map(run_id);

    // The primary goes first here, and last in the test of PostgreSQL.
    for node in [primary, "w", replica] {
        let output = lab.ctl(node, &["leave"]);
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(lab.wait_exit(node), 0);
        lab.start(node);
        assert_eq!(cluster.wait_in_sync(), primary);
        wait_for("all nodes vote", || lab.res(primary).field("lease").contains("3 of 3 votes"));
        writer.wait_writes(primary);
        assert_eq!([primary, replica].map(run_id), servers, "after the upgrade of {node}");
        orders.assert_in_force(cluster.name(), replica);
    }
    orders.lift(replica);
    let (writes, numbers) = (writer.acknowledged(), |node| call(cluster, node, "SMEMBERS numbers"));
    assert!(writes.is_sorted_by(|one, next| one.number + 1 == next.number), "a write was refused during the upgrade");
    wait_for("the replica has the writes", || numbers(replica).contains(&writes.last().unwrap().number.to_string()));

    // The isolated server keeps its keys, and one more, so it cannot simply follow.
    lab.hosts().isolate(primary);
    call(cluster, primary, "SET diverged 1");
    writer.wait_writes(replica);
    lab.hosts().heal();
    assert_eq!(cluster.wait_in_sync(), replica);
    cluster.data_nodes().for_each(|node| assert_stored(&writes, &numbers(node)));
}

test_releases!(client_holds_are_shared_with_the_release_and_its_record_is_taken_over: release_03cf0667, latest);
fn client_holds_are_shared_with_the_release_and_its_record_is_taken_over(release: &str) {
    let Some(cluster) = Replicated::new(&["a", "b", "w"]) else { return };
    let (lab, name) = (&cluster.lab, cluster.name());
    let [script, calls, saved] = ["proxy", "proxy.calls", "proxy.saved"].map(|name| lab.dir().join(name));
    let [a, b] = ["a", "b"].map(|node| format!("{}/client-hold-*.json", lab.state_dir(node).display()));
    // A hold succeeds only if both nodes have recorded it.
    let text = format!(
        "#!/bin/sh\nif [ $1 = hold ]; then until [ -e {a} ] && [ -e {b} ]; do sleep 0.05; done; cp {a} $0.saved/; fi\n\
         echo $1 $HASTMON_NODE >>$0.calls\n"
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&saved).unwrap();
    cluster.configure(&format!("lease 8\naddress 192.0.2.10/24 eth0\nclient_hold {} wait=3s", script.display()));
    ["w", "a"].into_iter().for_each(|node| lab.start_program(node, &program_of(release, "hastmon")));
    // A resource that is still starting moves without a client hold.
    lab.wait_status("a", "primary", "run");
    lab.start("b");

    let has_call = |call: String| fs::read_to_string(&calls).unwrap_or_default().lines().any(|line| line == call);
    let record = || fs::read_dir(&saved).unwrap().next().unwrap().unwrap();
    let is_recorded = |node: &str| lab.state_dir(node).join(record().file_name()).exists();
    for (from, to) in [("a", "b"), ("b", "a")] {
        fs::write(&calls, "").unwrap();
        wait_for("the switchover succeeds", || lab.ctl(from, &["switchover", name, to]).code == 0);
        wait_for("the hold ends", || has_call(format!("release {to}")) && !is_recorded(from) && !is_recorded(to));
        assert!(has_call(format!("hold {from}")));
    }

    // The daemon of the release is replaced, and has left a record.
    assert_eq!((lab.ctl("a", &["leave"]).code, lab.wait_exit("a")), (0, 0));
    fs::copy(record().path(), lab.state_dir("a").join(record().file_name())).unwrap();
    fs::write(&calls, "").unwrap();
    lab.start("a");
    wait_for("the new daemon ends the hold", || has_call("release a".into()) && !is_recorded("a"));
}
