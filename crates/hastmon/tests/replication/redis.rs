//! Tests of the `redis` part and the replica helper, with real servers on separate hosts and a writing client.

mod busy;
mod disputes;
mod operator;
mod starved;
mod tls;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::redis::resource::{
    self, NAME, boot, configure, copy, helper, log, metrics, nodes, order, other, power_off, replace_daemon, start,
    start_all, stop, wait_in_sync, worker,
};
use hastmon_harness::cluster::redis::writer::{Acknowledged, Writer, assert_stored};
use hastmon_harness::cluster::redis::{self, DATA, call, edit_config, file, info, numbers, server, start_writer};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::site::address;
use hastmon_harness::process;
use hastmon_harness::time::{WAIT_TIMEOUT, assert_stays, wait_for, wait_some};

use crate::{LEASE, PAIR};

fn start_with_writer(cluster: &Cluster) -> (&'static str, Writer) {
    start_all(cluster);
    let (primary, writer) = (wait_in_sync(cluster), start_writer(cluster));
    writer.wait_writes(primary);
    (primary, writer)
}

/// The writes so far, once `replica` has them. Later ones may be lost in a crash.
fn replicated(cluster: &Cluster, writer: &Writer, replica: &str) -> Vec<Acknowledged> {
    let writes = writer.acknowledged();
    let last = writes.last().unwrap().number.to_string();
    wait_for("the replica has the writes", || numbers(cluster, replica).contains(&last));
    writes
}

/// Whether a snapshot that was set aside on this node has the key.
fn is_kept(cluster: &Cluster, node: &str, key: &str) -> bool {
    let entries = fs::read_dir(file(cluster, node, "dump.rdb.kept")).unwrap();
    let mut snapshots = entries.map(|entry| fs::read(entry.unwrap().path().join("data/dump.rdb")).unwrap());
    snapshots.any(|bytes| String::from_utf8_lossy(&bytes).contains(key))
}

fn wait_detail(cluster: &Cluster, node: &str, text: &str) {
    wait_for(text, || copy(cluster, node, node)["detail"].to_string().contains(text));
}

/// Cuts a primary off, after it has accepted the key `unreplicated` that no replica receives.
fn isolate_with_a_write(cluster: &Cluster, primary: &str) {
    cluster.site.nodes().filter(|node| node.name != primary).for_each(Machine::block_replication);
    assert!(call(cluster, primary, "INCR unreplicated").contains(":1"));
    cluster.site.hosts.isolate(primary);
}

/// Cuts the power of a host after its files have reached the disk.
fn sync_and_power_off(cluster: &Cluster, node: &str) {
    cluster.site.machine(node).shell("sync -f /var/lib");
    power_off(cluster, node);
}

#[test]
fn replica_with_other_users_or_settings_is_not_ready() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    start_all(cluster);
    let primary = wait_in_sync(cluster);
    for (node, verdict) in [(primary, " in ACL users, maxmemory-policy: "), (other(cluster, primary), " is ready\n")] {
        call(cluster, node, "ACL SETUSER app on >hunter2 ~* +get");
        call(cluster, node, "CONFIG SET maxmemory-policy allkeys-lru");
        wait_for(verdict, || order(cluster, "w", &["status"]).contains(verdict));
    }
}

#[test]
fn refused_writes_and_a_failing_next_start_are_reported_until_they_are_repaired() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    start_all(cluster);
    let primary = wait_in_sync(cluster);
    let (replica, keys) = (other(cluster, primary), call(cluster, primary, "DBSIZE"));
    let shows = |text: &str| order(cluster, "w", &["status"]).contains(text);
    let config = edit_config(cluster, replica, |config| format!("{config}loadmodule /missing.so\n"));
    call(cluster, primary, "CONFIG SET min-replicas-to-write 2");
    call(cluster, replica, "CONFIG SET min-replicas-to-write 1");
    for text in ["a write fails: the server replies: NOREPLICAS", "but a failover leaves 0", "would not start again ["]
    {
        wait_for(text, || {
            order(cluster, "w", &["explain"]).split_whitespace().collect::<Vec<_>>().join(" ").contains(text)
        });
    }
    edit_config(cluster, replica, |_| config);
    ["a", "b"].iter().for_each(|node| _ = call(cluster, node, "CONFIG SET min-replicas-to-write 0"));
    wait_for("all is well", || shows(" is ready\n") && !shows("fail") && !shows("not start"));
    assert_eq!((wait_in_sync(cluster), call(cluster, primary, "DBSIZE")), (primary, keys));
}

#[test]
fn writes_continue_if_the_worker_dies_while_its_stop_delays_them() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    // The stop waits for a replica that acknowledges nothing.
    let replica = server(cluster, other(cluster, primary));
    process::signal(replica, Signal::STOP);
    writer.wait_writes(primary);
    let (worker, restart) = (worker(cluster, primary), cluster.begin(primary, &format!("restart {NAME}")));
    let is_stopping = || call(cluster, primary, "CONFIG GET repl-ping-replica-period").contains("1000000");
    wait_for("the stop has begun", is_stopping);
    process::signal(worker, Signal::KILL);
    wait_for("the stop is undone", || !is_stopping());
    restart.wait(WAIT_TIMEOUT).expect("the command ends");
    process::signal(replica, Signal::CONT);
    writer.wait_writes(wait_in_sync(cluster));
}

#[test]
fn switchover_to_a_replica_that_receives_nothing_loses_nothing() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    cluster.site.machine(other(cluster, primary)).block_replication();
    writer.wait_writes(primary);
    assert_ne!(cluster.ctl(primary, &["switchover", NAME]).code, 0);
    writer.wait_writes(primary);
    assert_eq!(writer.primaries(), [primary]);
    assert_stored(&writer.acknowledged(), &numbers(cluster, primary));
}

#[test]
fn primary_that_restarts_empty_or_stale_does_not_wipe_its_replica() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (first, writer) = start_with_writer(cluster);
    let second = other(cluster, first);
    assert!(!call(cluster, second, "SAVE").contains("ERR"));
    for (from, to) in [(first, second), (second, first)] {
        let writes: Vec<_> = replicated(cluster, &writer, to).into_iter().filter(|write| write.node == from).collect();
        process::signal(server(cluster, from), Signal::KILL);
        writer.wait_writes(to);
        assert_eq!(wait_in_sync(cluster), to);
        nodes(cluster).for_each(|node| assert_stored(&writes, &numbers(cluster, node)));
    }
    assert_eq!(writer.primaries(), [first, second, first]);
}

#[test]
fn replica_without_its_daemon_does_not_follow_a_server_started_by_hand() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    let replica = other(cluster, primary);
    let writes = replicated(cluster, &writer, replica);
    drop(writer);
    let helper = helper(cluster, replica);
    stop(cluster, replica);
    wait_for("the helper has exited", || !process::alive(helper));
    power_off(cluster, primary);
    boot(cluster, primary);
    redis::start_by_hand(cluster, primary, &[]);
    // The replica tries once a second, and finds no tunnel.
    let unlinked = || info(cluster, replica, "master_link_down_since_seconds").parse::<u64>().unwrap();
    let at_start = unlinked();
    wait_for("the replica has tried to connect", || unlinked() >= at_start + 3);
    assert_stored(&writes, &numbers(cluster, replica));
}

#[test]
fn most_advanced_replica_replaces_an_isolated_primary() {
    let Some(cluster) = &redis::create(&["a", "b", "c", "w"], "", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    let behind = other(cluster, primary);
    let ahead = nodes(cluster).filter(|node| *node != primary).last().unwrap();
    cluster.site.hosts.cut(primary, behind);
    writer.wait_writes(primary);
    let writes = replicated(cluster, &writer, ahead);
    isolate_with_a_write(cluster, primary);
    writer.wait_writes(ahead);
    assert!(!call(cluster, primary, "SADD numbers 1").contains("\n:1"));
    cluster.site.hosts.heal();
    assert_eq!(wait_in_sync(cluster), ahead);
    assert!(is_kept(cluster, primary, "unreplicated"));
    nodes(cluster).for_each(|node| assert_stored(&writes, &numbers(cluster, node)));
}

fn check_newest_data_wins(settings: &str) {
    let Some(cluster) = &redis::create(PAIR, settings, LEASE) else { return };
    let (first, writer) = start_with_writer(cluster);
    let second = other(cluster, first);
    call(cluster, first, "SAVE");
    power_off(cluster, first);
    writer.wait_writes(second);
    let writes: Vec<_> = writer.acknowledged().into_iter().filter(|write| write.node == second).collect();
    drop(writer);
    wait_for("the data is saved", || !call(cluster, second, "SAVE").contains("ERR"));
    // Redis syncs an append-only file only once a second.
    sync_and_power_off(cluster, second);
    start(cluster, first);
    wait_for("the stale copy is loaded", || copy(cluster, first, first)["state"] == "standby");
    let forced = cluster.ctl(first, &["role", "--force", "primary", NAME]);
    assert!(forced.code == 64 && forced.stderr.contains("will be LOST"), "{forced:?}");
    start(cluster, second);
    assert_eq!(wait_in_sync(cluster), second);
    assert_stored(&writes, &numbers(cluster, first));
}

#[test]
fn hung_primary_is_killed_only_while_a_replica_has_its_data() {
    let Some(cluster) = &redis::create(PAIR, "rename-command CONFIG \"\"", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    let hung = server(cluster, primary);
    let second = other(cluster, primary);
    let writes = replicated(cluster, &writer, second);
    // The first server stays down, so that it cannot synchronize before the second one hangs too.
    let config = edit_config(cluster, primary, |config| format!("{config}invalid\n"));
    process::freeze(hung);
    writer.wait_writes(second);
    assert!(!process::alive(hung));
    let only = server(cluster, second);
    process::freeze(only);
    edit_config(cluster, primary, |_| config);
    wait_detail(cluster, second, "replica confirm");
    process::signal(only, Signal::CONT);
    assert_eq!(wait_in_sync(cluster), second);
    assert_stored(&writes, &numbers(cluster, primary));
}

#[test]
fn pair_with_append_only_files_is_taken_over_only_if_its_snapshots_prove_it_equal() {
    for is_changed in [false, true] {
        let settings = format!("appendonly yes\nmasterauth {}\nrepl-ping-replica-period 3600", redis::PASSWORD);
        let Some(cluster) = &redis::create(PAIR, &settings, LEASE) else { return };
        redis::start_by_hand(cluster, "a", &[]);
        call(cluster, "a", "SET x 1");
        redis::start_by_hand(cluster, "b", &["--replicaof", &address("a").to_string(), "6379"]);
        wait_for("b follows", || call(cluster, "b", "INFO").contains("master_link_status:up"));
        wait_for("b has its file", || info(cluster, "b", "aof_rewrite_in_progress") == "0");
        wait_for("b has acknowledged", || call(cluster, "a", "SET y 1\r\nWAIT 1 1000").contains(":1"));
        nodes(cluster).for_each(|node| _ = call(cluster, node, "SHUTDOWN SAVE"));
        if is_changed {
            redis::start_by_hand(cluster, "b", &[]);
            call(cluster, "b", "SET x 2\r\nSHUTDOWN");
        }
        cluster.site.nodes().for_each(|node| _ = node.shell(&format!("chown -R {} {DATA}", redis::SERVER_UID)));
        start_all(cluster);
        if is_changed {
            wait_for("neither copy is chosen", || order(cluster, "a", &["explain"]).contains("replica rebuild"));
        } else {
            assert!(call(cluster, other(cluster, wait_in_sync(cluster)), "EXISTS x y").contains(":2"));
        }
    }
}

#[test]
fn last_server_without_persistence_stops_only_after_it_has_saved() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    let [last, first] = [primary, other(cluster, primary)].map(|node| server(cluster, node));
    order(cluster, other(cluster, primary), &["role", "init"]);
    wait_for("the replica has exited", || !process::alive(first));
    writer.wait_writes(primary);
    let snapshot = file(cluster, primary, "dump.rdb");
    let _ = fs::remove_file(&snapshot);
    fs::create_dir(&snapshot).unwrap();
    order(cluster, primary, &["role", "init"]);
    wait_for("the stop is refused", || log(cluster, primary).contains("replica confirm"));
    fs::remove_dir(snapshot).unwrap();
    wait_for("the server has exited", || !process::alive(last));
    nodes(cluster).for_each(|node| _ = order(cluster, node, &["role", "secondary"]));
    assert_eq!(wait_in_sync(cluster), primary);
    assert_stored(&writer.acknowledged(), &numbers(cluster, primary));
}

#[test]
fn existing_data_is_replaced_only_on_request() {
    let Some(cluster) = &redis::create(PAIR, "aclfile users.acl\nmasteruser admin\nmasterauth 0ther", LEASE) else {
        return;
    };
    for (node, command) in [("a", "SET own 1"), ("b", "MSET x 1 y 2")] {
        let users = "user default on nopass ~* +@all\nuser admin on >0ther +@admin +@connection +info\n";
        fs::write(file(cluster, node, "users.acl"), users).unwrap();
        edit_config(cluster, node, |config| format!("{config}protected-mode no\n"));
        redis::start_by_hand(cluster, node, &[]);
        call(cluster, node, &format!("{command}\r\nSHUTDOWN SAVE"));
    }
    start_all(cluster);
    wait_for("neither copy is chosen", || order(cluster, "a", &["explain"]).contains("replica rebuild"));
    assert_eq!(cluster.ctl("a", &["replica", "rebuild", NAME]).code, 64);
    assert_stays(Duration::from_secs(1), "a keeps its data", || call(cluster, "a", "EXISTS own").contains(":1"));
    order(cluster, "a", &["replica", "rebuild", "--yes"]);
    assert_eq!(wait_in_sync(cluster), "b");
    assert!(call(cluster, "a", "EXISTS own x y").contains(":2"));
    assert!(is_kept(cluster, "a", "own"));
    let entry = file(cluster, "a", "dump.rdb.kept/1");
    let (path, bytes) = (format!("{DATA}/dump.rdb.kept/1"), fs::metadata(entry.join("data/dump.rdb")).unwrap().len());
    let kept = serde_json::json!([{ "path": path, "bytes": bytes, "what": "replaced data, 1 keys" }]);
    wait_for("the other node lists the kept data", || copy(cluster, "b", "a")["kept"] == kept);
    let line = format!("kept: a: replaced data, 1 keys, {bytes} B; to remove it, run there: rm -r {path}\n");
    assert!(order(cluster, "b", &["status"]).contains(&line));
    fs::write(entry.join("about"), "redundant\n0\nold\n").unwrap();
    let removal = format!("[{}] removed the kept data {path} (old), because it has expired", NAME);
    wait_for("the removal is logged", || log(cluster, "a").contains(&removal));
    assert_eq!(cluster.ctl("b", &["replica", "rebuild", "--yes", NAME]).code, 1);
    let before = server(cluster, "a");
    order(cluster, "a", &["replica", "restart"]);
    let after = server(cluster, "a");
    assert_ne!(after, before);
    wait_in_sync(cluster);
    order(cluster, "b", &["switchover"]);
    assert_eq!(wait_in_sync(cluster), "a");
    configure(cluster, "process /bin/sleep 600");
    assert_eq!(cluster.ctl("a", &["reload"]).code, 0);
    wait_for("the server of a removed part has exited", || !process::alive(after));
}

#[test]
fn faulty_server_configuration_is_reported_without_its_password() {
    let Some(cluster) = &redis::create(PAIR, "bind 127.0.0.1\nrequirepass S3cret words", LEASE) else { return };
    start(cluster, "a");
    wait_for("the copy has failed", || copy(cluster, "a", "a")["state"] == "failed");
    let shown = order(cluster, "a", &["status"]) + &log(cluster, "a");
    assert!(shown.contains("wrong number of arguments") && !shown.contains("S3cret"), "{shown}");
    assert!(cluster.ctl("a", &["test-exec", "--yes", NAME]).stderr.contains("drill"));
    let valid = cluster.site.machine("a").read(redis::CONFIG).replace(" words", "");
    edit_config(cluster, "a", |_| format!("{valid}\nlogfile start.log\nbind 203.0.113.99\n"));
    wait_for("the log is quoted", || order(cluster, "a", &["status"]).contains("203.0.113.99"));
    edit_config(cluster, "a", |_| valid);
    wait_for("the server starts", || copy(cluster, "a", "a")["state"] == "standby");
}

#[test]
fn primary_without_a_free_connection_saves_before_it_is_replaced() {
    let Some(cluster) = &redis::create(PAIR, "save 3600 1\nlogfile log", LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    let log = file(cluster, primary, "log");
    call(cluster, primary, "CONFIG SET maxclients 1");
    order(cluster, primary, &["switchover"]);
    writer.wait_writes(other(cluster, primary));
    assert_stored(&writer.acknowledged(), &numbers(cluster, other(cluster, primary)));
    assert!(fs::read_to_string(log).unwrap().contains("Saving the final RDB snapshot"));
}

#[test]
fn server_that_cannot_save_gives_way_or_is_reported_and_stops_once_it_can() {
    let Some(cluster) = &redis::create(PAIR, "save 3600 1\nlogfile log", LEASE) else { return };
    start_all(cluster);
    let primary = wait_in_sync(cluster);
    let file = |node: &str, name: &str| file(cluster, node, name);
    for node in nodes(cluster) {
        let _ = fs::remove_file(file(node, "dump.rdb"));
        fs::create_dir(file(node, "dump.rdb")).unwrap();
    }
    call(cluster, primary, "SADD numbers 77");
    call(cluster, primary, "BGSAVE SCHEDULE");
    let primary = other(cluster, primary);
    wait_for("the replica has taken over", || wait_in_sync(cluster) == primary);
    assert!(numbers(cluster, primary).contains("77"));
    call(cluster, primary, "BGSAVE SCHEDULE");
    wait_for("the probe is critical", || {
        let probe = cluster.ctl(primary, &["status", "--probe"]);
        probe.code == 2 && probe.stdout.contains("cannot write")
    });

    let replica = other(cluster, primary);
    let pid = server(cluster, replica);
    order(cluster, replica, &["role", "init"]);
    wait_for("the server refuses to exit", || fs::read_to_string(file(replica, "log")).unwrap().contains("can't exit"));
    fs::remove_dir(file(replica, "dump.rdb")).unwrap();
    wait_for("the server has exited", || !process::alive(pid));
}

/// Changes the append-only file whose name has this ending, and returns its new content.
fn damage(cluster: &Cluster, node: &str, ending: &str, change: fn(&mut Vec<u8>)) -> Vec<u8> {
    let files = fs::read_dir(file(cluster, node, "appendonlydir")).unwrap();
    let path = files.map(|file| file.unwrap().path()).find(|path| path.to_str().unwrap().ends_with(ending)).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, &bytes).unwrap();
    bytes
}

fn has_kept_file(cluster: &Cluster, node: &str, content: &[u8]) -> bool {
    let entries = fs::read_dir(file(cluster, node, "dump.rdb.kept")).unwrap();
    let mut files = entries.flat_map(|entry| fs::read_dir(entry.unwrap().path().join("data")).unwrap());
    files.any(|file| fs::read(file.unwrap().path()).unwrap() == content)
}

/// Waits until both nodes have the same keys in their append-only files, and then cuts their power. They boot again,
/// but start no daemon.
fn write_and_lose_power(cluster: &Cluster) -> &'static str {
    let primary = wait_in_sync(cluster);
    let is_rewriting =
        |node| ["in_progress", "scheduled"].map(|how| info(cluster, node, &format!("aof_rewrite_{how}")));
    wait_for("the replica has its files", || is_rewriting(other(cluster, primary)) == ["0", "0"]);
    wait_for("the replica has the keys", || {
        call(cluster, primary, "SET x 1\r\nSET y 1\r\nSET z 1\r\nWAIT 1 1000").contains(":1")
    });
    assert!(call(cluster, other(cluster, primary), "EXISTS x y z").contains(":3"));
    [other(cluster, primary), primary].iter().for_each(|node| sync_and_power_off(cluster, node));
    nodes(cluster).for_each(|node| boot(cluster, node));
    primary
}

#[test]
fn torn_log_and_lost_manifest_are_repaired_without_a_primary() {
    let Some(cluster) = &redis::create(PAIR, "appendonly yes", LEASE) else { return };
    start_all(cluster);
    write_and_lose_power(cluster);
    let torn = ["a", "b"].map(|node| damage(cluster, node, "incr.aof", |log| log.extend([0; 60])));
    fs::remove_file(file(cluster, "b", "appendonlydir/appendonly.aof.manifest")).unwrap();
    nodes(cluster).for_each(|node| start(cluster, node));
    assert!(call(cluster, wait_in_sync(cluster), "EXISTS x y z").contains(":3"));
    assert!(has_kept_file(cluster, "a", &torn[0]) && has_kept_file(cluster, "b", &torn[1]));
}

#[test]
fn unloadable_files_wait_for_a_decision_unless_a_primary_runs() {
    let Some(cluster) = &redis::create(PAIR, "appendonly yes", LEASE) else { return };
    start_all(cluster);
    let first = write_and_lose_power(cluster);
    let second = other(cluster, first);
    let garble = |log: &mut Vec<u8>| {
        let at = log.windows(4).rposition(|bytes| bytes == b"\ny\r\n").unwrap();
        // The sign before the length of the key.
        log[at - 3] = b'?';
    };
    let garbled = damage(cluster, first, "incr.aof", garble);
    let base = damage(cluster, second, "base.rdb", |base| base.truncate(20));
    nodes(cluster).for_each(|node| start(cluster, node));
    wait_detail(cluster, first, "to cut the log there");
    wait_detail(cluster, second, "Short read");
    order(cluster, first, &["replica", "confirm", "--yes"]);
    wait_for("the rest is loaded", || copy(cluster, first, first)["state"] == "standby");
    wait_for("the other copy is given up", || cluster.ctl(second, &["replica", "rebuild", "--yes", NAME]).code == 0);
    assert_eq!(wait_in_sync(cluster), first);
    assert!(call(cluster, second, "EXISTS x").contains(":1"));
    assert!(has_kept_file(cluster, first, &garbled) && has_kept_file(cluster, second, &base));

    sync_and_power_off(cluster, second);
    boot(cluster, second);
    cluster.site.machine(second).shell(&format!("chown -R 0 {DATA}/appendonlydir"));
    start(cluster, second);
    assert_eq!(wait_in_sync(cluster), first);
    assert!(log(cluster, second).contains("appendonlydir.kept-"));
}

const DURABLE: &str = "appendonly yes\nappendfsync always";

#[test]
fn only_member_restarts_from_its_own_log() {
    let Some(cluster) = &redis::create(PAIR, DURABLE, LEASE) else { return };
    let (primary, writer) = start_with_writer(cluster);
    let replica = other(cluster, primary);
    let wait_writable = || wait_for("it is writable", || call(cluster, primary, "INCR starts").contains("\n:"));
    power_off(cluster, replica);
    // An absent replica is a member until it lacks more than max_lag.
    call(cluster, primary, "EVAL \"for n = 1, 20 do redis.call('set', 'filler', string.rep('x', 1e6)) end\" 0");
    wait_for("the replica has left the set", || copy(cluster, primary, replica)["in_sync"] == false);
    process::signal(server(cluster, primary), Signal::KILL);
    wait_writable();
    writer.wait_writes(primary);
    power_off(cluster, primary);
    start(cluster, primary);
    wait_writable();
    let writes = writer.acknowledged();
    start(cluster, replica);
    assert_eq!(wait_in_sync(cluster), primary);
    assert_stored(&writes, &numbers(cluster, replica));
}

#[test]
fn replica_that_rejects_a_command_is_not_in_sync_until_it_is_rebuilt() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    start_all(cluster);
    let primary = wait_in_sync(cluster);
    let replica = other(cluster, primary);
    call(cluster, replica, "CONFIG SET replica-read-only no\r\nSET numbers text");
    call(cluster, primary, "SADD numbers 77");
    wait_detail(cluster, replica, "has rejected commands");
    wait_for("it has left the set", || copy(cluster, primary, replica)["in_sync"] == false);
    assert_ne!(cluster.ctl(primary, &["switchover", NAME]).code, 0);
    order(cluster, replica, &["replica", "rebuild", "--yes"]);
    assert_eq!(wait_in_sync(cluster), primary);
    assert!(numbers(cluster, replica).contains("77"));
}

#[test]
fn newest_append_only_file_wins_after_all_hosts_lost_power() {
    check_newest_data_wins("appendonly yes");
}

mod slow {
    use super::*;

    #[test]
    fn replica_that_can_change_its_own_data_leaves_the_set_until_it_is_rebuilt() {
        let Some(cluster) = &redis::create(PAIR, "maxmemory-policy allkeys-lru", LEASE) else { return };
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        let replica = other(cluster, primary);
        call(cluster, primary, "SADD numbers 77\r\nCONFIG SET replica-read-only no");
        let is_read_only = |node| call(cluster, node, "CONFIG GET replica-read-only").contains("yes");
        wait_for("the setting is restored", || is_read_only(primary));
        for change in [
            "CONFIG SET replica-read-only no\r\nSADD numbers 78",
            "CONFIG SET replica-ignore-maxmemory no\r\nCONFIG SET maxmemory 1\r\nPING\r\nCONFIG SET maxmemory 0",
        ] {
            wait_for("the replica has the key", || numbers(cluster, replica).contains("77"));
            call(cluster, replica, change);
            wait_detail(cluster, replica, "evicted keys, or been writable");
            wait_for("it has left the set", || copy(cluster, primary, replica)["in_sync"] == false);
            assert!(is_read_only(replica));
            order(cluster, replica, &["replica", "rebuild", "--yes"]);
            assert_eq!(wait_in_sync(cluster), primary);
            assert_eq!(numbers(cluster, replica), numbers(cluster, primary));
        }
    }

    #[test]
    fn replica_that_would_evict_keys_takes_over_only_with_a_higher_limit() {
        let Some(cluster) = &redis::create(PAIR, "maxmemory-policy allkeys-lru", LEASE) else { return };
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        let replica = other(cluster, primary);
        call(cluster, replica, "CONFIG SET maxmemory 4mb");
        call(cluster, primary, "EVAL \"for n = 1, 80 do redis.call('set', n, string.rep('x', 1e5)) end\" 0");
        let has_keys = || call(cluster, replica, "DBSIZE").contains(":80");
        wait_for("the replica has the keys", has_keys);
        let explains = |words: &str| {
            let text = cluster.ask(replica, &format!("explain {NAME}"));
            text.split_whitespace().collect::<Vec<_>>().join(" ").contains(words)
        };
        wait_for("it is barred", || explains("would evict keys that the primary keeps"));
        assert_eq!(wait_in_sync(cluster), primary);
        let refused = cluster.ctl(primary, &["switchover", NAME]);
        assert!(refused.code != 0 && format!("{refused:?}").contains("would evict keys"), "{refused:?}");

        power_off(cluster, primary);
        wait_for("it names the order", || explains("hastmonctl takeover"));
        println!("{}\n{}", cluster.ask(replica, &format!("explain {NAME}")), cluster.ask("w", "cluster"));
        let is_primary = || call(cluster, replica, "ROLE").contains("master");
        assert!(!is_primary());
        call(cluster, replica, "CONFIG SET maxmemory 0");
        wait_for("it takes over", is_primary);
        assert!(has_keys());
    }

    #[test]
    fn password_that_is_changed_in_the_wrong_order_kills_no_server() {
        let settings = "aclfile users.acl\nmasteruser admin\nmasterauth 0ld-one\nprotected-mode no";
        let Some(cluster) = &redis::create(PAIR, settings, LEASE) else { return };
        let users = "user default on nopass ~* +@all\nuser admin on >0ld-one +@admin +@connection +info\n";
        nodes(cluster).for_each(|node| fs::write(file(cluster, node, "users.acl"), users).unwrap());
        let (primary, writer) = start_with_writer(cluster);
        let pid = server(cluster, primary);
        let change =
            "ACL SETUSER admin resetpass >n3w\r\nCONFIG SET masterauth n3w\r\nCLIENT KILL TYPE normal USER admin";
        call(cluster, primary, change);
        wait_detail(cluster, primary, "rejects hastmon's password");
        assert_stays(Duration::from_secs(7), "the server is not taken for hung", || process::alive(pid));
        for node in nodes(cluster) {
            edit_config(cluster, node, |config| config.replace("0ld-one", "n3w"));
            call(cluster, node, change);
            wait_for("hastmon has logged in", || {
                call(cluster, node, "CLIENT LIST TYPE normal").contains("cmd=info user=admin")
            });
            wait_for("the copy works", || copy(cluster, node, node)["detail"].is_null());
        }
        assert_eq!(wait_in_sync(cluster), primary);
        order(cluster, primary, &["switchover"]);
        assert_stored(&writer.acknowledged(), &numbers(cluster, wait_in_sync(cluster)));
        assert_eq!(server(cluster, primary), pid);
    }

    #[test]
    fn server_that_refuses_commands_without_a_link_is_set_aside_and_a_hung_one_is_rebuilt() {
        let Some(cluster) = &redis::create(PAIR, "replica-serve-stale-data no", LEASE) else { return };
        let (first, writer) = start_with_writer(cluster);
        let second = other(cluster, first);
        isolate_with_a_write(cluster, first);
        writer.wait_writes(second);
        cluster.site.hosts.heal();
        assert_eq!(wait_in_sync(cluster), second);
        assert!(is_kept(cluster, first, "unreplicated"));
        assert!(call(cluster, first, "CONFIG GET replica-serve-stale-data").contains("\nno\r"));

        let hung = server(cluster, first);
        process::freeze(hung);
        wait_detail(cluster, first, "replica rebuild");
        order(cluster, first, &["replica", "rebuild", "--yes"]);
        assert_eq!(wait_in_sync(cluster), second);
        assert_ne!(server(cluster, first), hung);
    }

    #[test]
    fn outage_during_a_rewrite_loses_neither_writes_nor_deletions() {
        let Some(cluster) = &redis::create(PAIR, DURABLE, LEASE) else { return };
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        let replica = other(cluster, primary);
        for (last, keys) in [("SET z 1", ":3"), ("FLUSHALL", ":0")] {
            let rewrite = "SET x 1\r\nCONFIG SET rdb-key-save-delay 100000000\r\nBGREWRITEAOF";
            assert!(call(cluster, primary, rewrite).contains("rewriting"));
            call(cluster, primary, &format!("PUBLISH news {}\r\nSET y 1", "x".repeat(9000)));
            wait_for("the replica has the keys", || call(cluster, replica, "EXISTS x y").contains(":2"));
            power_off(cluster, replica);
            assert!(call(cluster, primary, &format!("{last}\r\nDBSIZE")).contains(keys));
            power_off(cluster, primary);
            [replica, primary].iter().for_each(|node| start(cluster, node));
            assert_eq!(wait_in_sync(cluster), primary);
            assert!(call(cluster, replica, "DBSIZE").contains(keys));
        }
    }

    #[test]
    fn hung_only_copy_is_read_only_after_a_stray_sigcont_and_is_killed_on_request() {
        let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
        let (primary, writer) = start_with_writer(cluster);
        power_off(cluster, other(cluster, primary));
        let (pid, helper) = (server(cluster, primary), helper(cluster, primary));
        wait_for("the replica is missed", || copy(cluster, primary, other(cluster, primary))["state"].is_null());
        process::freeze(pid);
        cluster.site.hosts.isolate(primary);
        wait_detail(cluster, primary, "suspended");
        process::freeze(helper);
        process::signal(pid, Signal::CONT);
        wait_for("the server is read-only", || call(cluster, primary, "SET x 1").contains("READONLY"));
        process::signal(helper, Signal::CONT);
        cluster.site.hosts.heal();
        wait_for("the server is promoted again", || call(cluster, primary, "SADD again 1").contains("\n:"));
        assert_stored(&writer.acknowledged(), &numbers(cluster, primary));
        process::freeze(pid);
        wait_for("a decision is needed", || copy(cluster, primary, primary)["needs_operator"] == true);
        assert!(process::alive(pid));
        order(cluster, primary, &["replica", "confirm", "--yes"]);
        wait_for("the server is killed", || !process::alive(pid));
    }

    #[test]
    fn newest_snapshot_wins_after_all_hosts_lost_power() {
        check_newest_data_wins("");
    }

    #[test]
    fn only_copy_that_is_busy_when_the_lease_ends_keeps_its_memory() {
        let with_groups = Settings { has_groups: true, ..resource::hosts(PAIR) };
        let Some(cluster) = &redis::create_on(&with_groups, "lua-time-limit 100", LEASE) else { return };
        let (primary, writer) = start_with_writer(cluster);
        power_off(cluster, other(cluster, primary));
        let (writes, pid) = (writer.acknowledged(), server(cluster, primary));
        drop(writer);
        // A script that has written cannot be aborted. This one ends when the lease is gone and it has been suspended.
        let script = "redis.call('incr', 'n') local first = redis.call('time')[1] local now, last = first \
                  repeat last = now now = redis.call('time')[1] until now - last > 2 or now - first > 120";
        let send = move || redis::exchange(([127, 0, 0, 1].into(), 6379), &format!("EVAL \"{script}\" 0"));
        let client = cluster.site.hosts.inside(primary, || std::thread::spawn(send));
        wait_detail(cluster, primary, "busy");
        cluster.site.hosts.isolate(primary);
        client.join().unwrap();
        wait_detail(cluster, primary, "suspended");
        let helper = helper(cluster, primary);
        process::freeze(helper);
        process::signal(pid, Signal::CONT);
        assert_eq!(call(cluster, primary, "PING"), "", "this needs writable control groups of version 2");
        process::signal(helper, Signal::CONT);
        cluster.site.hosts.heal();
        start_writer(cluster).wait_writes(primary);
        assert_eq!(server(cluster, primary), pid);
        assert_stored(&writes, &numbers(cluster, primary));
    }

    #[test]
    fn servers_outlive_their_helpers_their_daemons_and_a_switchover() {
        let Some(cluster) = &redis::create(PAIR, "", "lease 15") else { return };
        let (primary, writer) = start_with_writer(cluster);
        let servers = ["a", "b"].map(|node| server(cluster, node));
        for node in ["a", "b"] {
            let killed = helper(cluster, node);
            process::signal(killed, Signal::KILL);
            let second = wait_some("a new helper runs", || Some(helper(cluster, node)).filter(|pid| *pid != killed));
            replace_daemon(cluster, node);
            wait_for("the old helper is gone", || !process::alive(second));
            assert_eq!(wait_in_sync(cluster), primary);
        }
        let hung = helper(cluster, other(cluster, primary));
        process::freeze(hung);
        wait_for("the hung helper is killed", || !process::alive(hung));
        wait_in_sync(cluster);
        assert_eq!(writer.primaries(), [primary]);
        assert_eq!(info(cluster, primary, "sync_full"), "1");
        order(cluster, primary, &["switchover"]);
        assert_eq!(wait_in_sync(cluster), other(cluster, primary));
        assert_eq!(["a", "b"].map(|node| server(cluster, node)), servers);
        assert_eq!(fs::metadata(format!("/proc/{}", servers[0])).unwrap().uid(), redis::SERVER_UID);
    }
}
