//! Tests of the `redis` part and the replica helper, with real servers on separate hosts and a writing client.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::redis::{self, call};
use hastmon_harness::replicated::{Acknowledged, Replicated, Writer, assert_stored};
use hastmon_harness::time::{assert_stays, wait_for, wait_some};
use hastmon_harness::{process, web};

const PAIR: &[&str] = &["a", "b", "w"];
/// Time limits that a busy machine keeps.
const LEASE: &str = "lease 5\nkill_timeout 2";

fn start(cluster: &Replicated) -> (&str, Writer) {
    cluster.lab.start_all();
    let (primary, writer) = (cluster.wait_in_sync(), Writer::start(cluster, redis::write));
    writer.wait_writes(primary);
    (primary, writer)
}

fn info(cluster: &Replicated, node: &str, field: &str) -> i32 {
    let value = |text: String| text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    wait_some("the server answers", || value(call(cluster, node, "INFO")))
}

fn server(cluster: &Replicated, node: &str) -> i32 {
    info(cluster, node, "process_id")
}

fn numbers(cluster: &Replicated, node: &str) -> String {
    call(cluster, node, "SMEMBERS numbers")
}

/// The writes so far, once `replica` has them. Later ones may be lost in a crash.
fn replicated(cluster: &Replicated, writer: &Writer, replica: &str) -> Vec<Acknowledged> {
    let writes = writer.acknowledged();
    let last = writes.last().unwrap().number.to_string();
    wait_for("the replica has the writes", || numbers(cluster, replica).contains(&last));
    writes
}

/// Whether a snapshot that was set aside on this node has the key.
fn is_kept(cluster: &Replicated, node: &str, key: &str) -> bool {
    let entries = fs::read_dir(cluster.lab.node_dir(node).join("data/dump.rdb.kept")).unwrap();
    let mut snapshots = entries.map(|entry| fs::read(entry.unwrap().path().join("data/dump.rdb")).unwrap());
    snapshots.any(|bytes| String::from_utf8_lossy(&bytes).contains(key))
}

fn wait_detail(cluster: &Replicated, node: &str, text: &str) {
    wait_for(text, || cluster.copy(node, node)["detail"].to_string().contains(text));
}

fn helper(cluster: &Replicated, node: &str) -> i32 {
    let is_helper = |pid: &i32| process::title(*pid).is_some_and(|title| title.starts_with("hastmon replica"));
    wait_some("the helper runs", || process::children(cluster.lab.pid(node)).into_iter().find(is_helper))
}

#[test]
fn replica_with_other_users_or_settings_is_not_ready() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    cluster.lab.start_all();
    let primary = cluster.wait_in_sync();
    for (node, verdict) in [(primary, " in ACL users, maxmemory-policy: "), (cluster.other(primary), " is ready\n")] {
        call(cluster, node, "ACL SETUSER app on >hunter2 ~* +get");
        call(cluster, node, "CONFIG SET maxmemory-policy allkeys-lru");
        wait_for(verdict, || cluster.ctl("w", &["status"]).contains(verdict));
    }
}

#[test]
fn refused_writes_and_a_failing_next_start_are_reported_until_they_are_repaired() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    cluster.lab.start_all();
    let primary = cluster.wait_in_sync();
    let (replica, keys) = (cluster.other(primary), call(cluster, primary, "DBSIZE"));
    let (path, shows) = (redis::config(cluster, replica), |text: &str| cluster.ctl("w", &["status"]).contains(text));
    let config = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{config}loadmodule /missing.so\n")).unwrap();
    call(cluster, primary, "CONFIG SET min-replicas-to-write 2");
    call(cluster, replica, "CONFIG SET min-replicas-to-write 1");
    for text in ["a write fails: the server replies: NOREPLICAS", "but a failover leaves 0", "would not start again: "]
    {
        wait_for(text, || {
            cluster.ctl("w", &["explain"]).split_whitespace().collect::<Vec<_>>().join(" ").contains(text)
        });
    }
    fs::write(&path, config).unwrap();
    ["a", "b"].iter().for_each(|node| _ = call(cluster, node, "CONFIG SET min-replicas-to-write 0"));
    wait_for("all is well", || shows(" is ready\n") && !shows("fail") && !shows("not start"));
    assert_eq!((cluster.wait_in_sync(), call(cluster, primary, "DBSIZE")), (primary, keys));
}

#[test]
fn writes_continue_if_the_worker_dies_while_its_stop_delays_them() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (primary, writer) = start(cluster);
    // The stop waits for a replica that acknowledges nothing.
    let replica = server(cluster, cluster.other(primary));
    process::signal(replica, Signal::STOP);
    writer.wait_writes(primary);
    let mut restart = Command::new(hastmon_harness::programs::hastmonctl());
    restart.arg("-c").arg(cluster.lab.config()).args(["-n", primary, "restart", cluster.name()]);
    std::thread::scope(|scope| {
        let worker = cluster.lab.worker(primary, &format!("hastmon: {} (primary)", cluster.name())).unwrap();
        scope.spawn(|| run(&mut restart));
        let is_stopping = || call(cluster, primary, "CONFIG GET repl-ping-replica-period").contains("1000000");
        wait_for("the stop has begun", is_stopping);
        process::signal(worker, Signal::KILL);
        wait_for("the stop is undone", || !is_stopping());
    });
    process::signal(replica, Signal::CONT);
    writer.wait_writes(cluster.wait_in_sync());
}

#[test]
fn switchover_loses_nothing_and_keeps_the_servers() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (first, writer) = start(cluster);
    let (second, servers) = (cluster.other(first), ["a", "b"].map(|node| server(cluster, node)));
    for (from, to) in [(first, second), (second, first)] {
        cluster.ctl(from, &["switchover"]);
        writer.wait_writes(to);
        assert_eq!(cluster.wait_in_sync(), to);
    }
    assert_stored(&writer.acknowledged(), &numbers(cluster, first));
    assert_eq!(writer.primaries(), [first, second, first]);
    assert_eq!(["a", "b"].map(|node| server(cluster, node)), servers);
    assert_eq!(fs::metadata(format!("/proc/{}", servers[0])).unwrap().uid(), redis::SERVER_UID);
    let scrape = || web::get(([127, 0, 0, 1], 9458).into(), "/metrics", Duration::from_secs(10));
    let metrics = cluster.lab.hosts().inside(first, scrape).unwrap();
    for (metric, value) in [("in_sync", "1"), ("up", "1"), ("lag_bytes", "")] {
        let sample = format!("hastmon_copy_{metric}{{resource=\"{}\",copy=\"{second}\"}} {value}", cluster.name());
        assert!(metrics.contains(&sample), "{sample}");
    }
}

#[test]
fn switchover_to_a_replica_that_receives_nothing_loses_nothing() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (primary, writer) = start(cluster);
    let rule = "-w -I INPUT -i eth0 -p tcp --sport 6379 -j DROP".split(' ');
    assert_eq!(run(cluster.lab.hosts().command(cluster.other(primary), "iptables").args(rule)).code, 0);
    writer.wait_writes(primary);
    assert_ne!(cluster.lab.ctl(primary, &["switchover", cluster.name()]).code, 0);
    writer.wait_writes(primary);
    assert_eq!(writer.primaries(), [primary]);
    assert_stored(&writer.acknowledged(), &numbers(cluster, primary));
}

#[test]
fn primary_that_restarts_empty_or_stale_does_not_wipe_its_replica() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (first, writer) = start(cluster);
    let second = cluster.other(first);
    assert!(!call(cluster, second, "SAVE").contains("ERR"));
    for (from, to) in [(first, second), (second, first)] {
        let writes: Vec<_> = replicated(cluster, &writer, to).into_iter().filter(|write| write.node == from).collect();
        process::signal(server(cluster, from), Signal::KILL);
        writer.wait_writes(to);
        assert_eq!(cluster.wait_in_sync(), to);
        cluster.data_nodes().for_each(|node| assert_stored(&writes, &numbers(cluster, node)));
    }
    assert_eq!(writer.primaries(), [first, second, first]);
}

#[test]
fn replica_without_its_daemon_does_not_follow_a_server_started_by_hand() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (primary, writer) = start(cluster);
    let replica = cluster.other(primary);
    let writes = replicated(cluster, &writer, replica);
    drop(writer);
    let helper = helper(cluster, replica);
    cluster.lab.stop(replica);
    wait_for("the helper has exited", || !process::alive(helper));
    cluster.lab.power_off(primary);
    cluster.lab.hosts().heal();
    redis::start_by_hand(cluster, primary, &[]);
    wait_for("the replica has tried to connect", || call(cluster, primary, "ACL LOG").contains("hastmon-replica"));
    assert_stored(&writes, &numbers(cluster, replica));
}

#[test]
fn most_advanced_replica_replaces_an_isolated_primary() {
    let Some(cluster) = &redis::cluster(&["a", "b", "c", "w"], "", LEASE) else { return };
    let (primary, writer) = start(cluster);
    let behind = cluster.other(primary);
    let ahead = cluster.data_nodes().filter(|node| *node != primary).last().unwrap();
    cluster.lab.hosts().cut(primary, behind);
    writer.wait_writes(primary);
    let writes = replicated(cluster, &writer, ahead);
    let rule = |how| ["-w", how, "OUTPUT", "-o", "eth0", "-p", "tcp", "--sport", "6379", "-j", "DROP"];
    let filter = |how| assert_eq!(run(cluster.lab.hosts().command(primary, "iptables").args(rule(how))).code, 0);
    filter("-I");
    assert!(call(cluster, primary, "INCR unreplicated").contains(":1"));
    cluster.lab.hosts().isolate(primary);
    writer.wait_writes(ahead);
    assert!(!call(cluster, primary, "SADD numbers 1").contains("\n:1"));
    filter("-D");
    cluster.lab.hosts().heal();
    assert_eq!(cluster.wait_in_sync(), ahead);
    assert!(is_kept(cluster, primary, "unreplicated"));
    cluster.data_nodes().for_each(|node| assert_stored(&writes, &numbers(cluster, node)));
}

#[test]
fn newest_data_wins_after_all_hosts_lost_power() {
    for settings in ["", "appendonly yes"] {
        let Some(cluster) = &redis::cluster(PAIR, settings, LEASE) else { return };
        let (first, writer) = start(cluster);
        let (second, lab) = (cluster.other(first), &cluster.lab);
        call(cluster, first, "SAVE");
        lab.power_off(first);
        writer.wait_writes(second);
        let writes: Vec<_> = writer.acknowledged().into_iter().filter(|write| write.node == second).collect();
        drop(writer);
        wait_for("the data is saved", || !call(cluster, second, "SAVE").contains("ERR"));
        lab.power_off(second);
        lab.hosts().heal();
        lab.start(first);
        wait_for("the stale copy is loaded", || cluster.copy(first, first)["state"] == "standby");
        let forced = lab.ctl(first, &["role", "--force", "primary", cluster.name()]);
        assert!(forced.code == 64 && forced.stderr.contains("will be LOST"), "{forced:?}");
        lab.start(second);
        assert_eq!(cluster.wait_in_sync(), second);
        assert_stored(&writes, &numbers(cluster, first));
    }
}

#[test]
fn hung_primary_is_killed_only_while_a_replica_has_its_data() {
    let Some(cluster) = &redis::cluster(PAIR, "rename-command CONFIG \"\"", LEASE) else { return };
    let (primary, writer) = start(cluster);
    let hung = server(cluster, primary);
    let (second, config) = (cluster.other(primary), redis::config(cluster, primary));
    let (writes, settings) = (replicated(cluster, &writer, second), fs::read_to_string(&config).unwrap());
    // The first server stays down, so that it cannot synchronize before the second one hangs too.
    fs::write(&config, format!("{settings}invalid\n")).unwrap();
    process::freeze(hung);
    writer.wait_writes(second);
    assert!(!process::alive(hung));
    let only = server(cluster, second);
    process::freeze(only);
    fs::write(&config, settings).unwrap();
    wait_detail(cluster, second, "replica confirm");
    process::signal(only, Signal::CONT);
    assert_eq!(cluster.wait_in_sync(), second);
    assert_stored(&writes, &numbers(cluster, primary));
}

#[test]
fn only_copy_that_is_busy_when_the_lease_ends_keeps_its_memory() {
    let Some(cluster) = &redis::cluster(PAIR, "lua-time-limit 100", LEASE) else { return };
    // `ip netns exec` hides the control groups.
    let with_groups = ["sh", "-c", r#"host=$4; shift 4; exec nsenter --net="/run/netns/$host" "$@""#, "sh"];
    cluster.lab.nodes().for_each(|node| cluster.lab.spawn_under(node, &with_groups, &[]));
    let (primary, writer) = (cluster.wait_in_sync(), Writer::start(cluster, redis::write));
    writer.wait_writes(primary);
    cluster.lab.power_off(cluster.other(primary));
    let (writes, pid) = (writer.acknowledged(), server(cluster, primary));
    drop(writer);
    // A script that has written cannot be aborted. This one ends when the lease is gone and it has been suspended.
    let script = "redis.call('incr', 'n') local first = redis.call('time')[1] local now, last = first \
                  repeat last = now now = redis.call('time')[1] until now - last > 2 or now - first > 120";
    let send = move || redis::exchange(([127, 0, 0, 1].into(), 6379), &format!("EVAL \"{script}\" 0"));
    let client = cluster.lab.hosts().inside(primary, || std::thread::spawn(send));
    wait_detail(cluster, primary, "busy");
    cluster.lab.hosts().isolate(primary);
    client.join().unwrap();
    wait_detail(cluster, primary, "suspended");
    let helper = helper(cluster, primary);
    process::freeze(helper);
    process::signal(pid, Signal::CONT);
    assert_eq!(call(cluster, primary, "PING"), "", "this needs writable control groups of version 2");
    process::signal(helper, Signal::CONT);
    cluster.lab.hosts().heal();
    Writer::start(cluster, redis::write).wait_writes(primary);
    assert_eq!(server(cluster, primary), pid);
    assert_stored(&writes, &numbers(cluster, primary));
}

#[test]
fn hung_only_copy_is_read_only_after_a_stray_sigcont_and_is_killed_on_request() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (primary, writer) = start(cluster);
    cluster.lab.power_off(cluster.other(primary));
    let (pid, helper) = (server(cluster, primary), helper(cluster, primary));
    wait_for("the replica is missed", || cluster.copy(primary, cluster.other(primary))["state"].is_null());
    process::freeze(pid);
    cluster.lab.hosts().isolate(primary);
    wait_detail(cluster, primary, "suspended");
    process::freeze(helper);
    process::signal(pid, Signal::CONT);
    wait_for("the server is read-only", || call(cluster, primary, "SET x 1").contains("READONLY"));
    process::signal(helper, Signal::CONT);
    cluster.lab.hosts().heal();
    wait_for("the server is promoted again", || call(cluster, primary, "SADD again 1").contains("\n:"));
    assert_stored(&writer.acknowledged(), &numbers(cluster, primary));
    process::freeze(pid);
    wait_for("a decision is needed", || cluster.copy(primary, primary)["needs_operator"] == true);
    assert!(process::alive(pid));
    cluster.ctl(primary, &["replica", "confirm", "--yes"]);
    wait_for("the server is killed", || !process::alive(pid));
}

#[test]
fn pair_with_append_only_files_is_taken_over_only_if_its_snapshots_prove_it_equal() {
    for is_changed in [false, true] {
        let settings = format!("appendonly yes\nmasterauth {}\nrepl-ping-replica-period 3600", redis::PASSWORD);
        let Some(cluster) = &redis::cluster(PAIR, &settings, LEASE) else { return };
        redis::start_by_hand(cluster, "a", &[]);
        call(cluster, "a", "SET x 1");
        redis::start_by_hand(cluster, "b", &["--replicaof", &cluster.lab.ip("a").to_string(), "6379"]);
        wait_for("b follows", || call(cluster, "b", "INFO").contains("master_link_status:up"));
        wait_for("b has its file", || info(cluster, "b", "aof_rewrite_in_progress") == 0);
        wait_for("b has acknowledged", || call(cluster, "a", "SET y 1\r\nWAIT 1 1000").contains(":1"));
        cluster.data_nodes().for_each(|node| _ = call(cluster, node, "SHUTDOWN SAVE"));
        if is_changed {
            redis::start_by_hand(cluster, "b", &[]);
            call(cluster, "b", "SET x 2\r\nSHUTDOWN");
        }
        let data = cluster.data_nodes().map(|node| cluster.lab.node_dir(node).join("data"));
        assert_eq!(run(Command::new("chown").args(["-R", &redis::SERVER_UID.to_string()]).args(data)).code, 0);
        cluster.lab.start_all();
        if is_changed {
            wait_for("neither copy is chosen", || cluster.ctl("a", &["explain"]).contains("replica rebuild"));
        } else {
            assert!(call(cluster, cluster.other(cluster.wait_in_sync()), "EXISTS x y").contains(":2"));
        }
    }
}

#[test]
fn last_server_without_persistence_stops_only_after_it_has_saved() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    let (primary, writer) = start(cluster);
    let [last, first] = [primary, cluster.other(primary)].map(|node| server(cluster, node));
    cluster.ctl(cluster.other(primary), &["role", "init"]);
    wait_for("the replica has exited", || !process::alive(first));
    writer.wait_writes(primary);
    let snapshot = cluster.lab.node_dir(primary).join("data/dump.rdb");
    let _ = fs::remove_file(&snapshot);
    fs::create_dir(&snapshot).unwrap();
    cluster.ctl(primary, &["role", "init"]);
    wait_for("the stop is refused", || cluster.lab.log_text(primary).contains("replica confirm"));
    fs::remove_dir(snapshot).unwrap();
    wait_for("the server has exited", || !process::alive(last));
    cluster.data_nodes().for_each(|node| _ = cluster.ctl(node, &["role", "secondary"]));
    assert_eq!(cluster.wait_in_sync(), primary);
    assert_stored(&writer.acknowledged(), &numbers(cluster, primary));
}

#[test]
fn servers_outlive_their_helpers_and_daemons() {
    let Some(cluster) = &redis::cluster(PAIR, "", "lease 15") else { return };
    let (primary, writer) = start(cluster);
    let servers = ["a", "b"].map(|node| server(cluster, node));
    for node in ["a", "b"] {
        let killed = helper(cluster, node);
        process::signal(killed, Signal::KILL);
        let second = wait_some("a new helper runs", || Some(helper(cluster, node)).filter(|pid| *pid != killed));
        assert_eq!(cluster.lab.ctl(node, &["leave"]).code, 0);
        cluster.lab.wait_exit(node);
        cluster.lab.start(node);
        wait_for("the old helper is gone", || !process::alive(second));
        assert_eq!(cluster.wait_in_sync(), primary);
    }
    let hung = helper(cluster, cluster.other(primary));
    process::freeze(hung);
    wait_for("the hung helper is killed", || !process::alive(hung));
    cluster.wait_in_sync();
    assert_eq!(["a", "b"].map(|node| server(cluster, node)), servers);
    assert_eq!((writer.primaries(), info(cluster, primary, "sync_full")), (vec![primary.to_owned()], 1));
}

#[test]
fn existing_data_is_replaced_only_on_request() {
    let Some(cluster) = &redis::cluster(PAIR, "aclfile users.acl\nmasteruser admin\nmasterauth 0ther", LEASE) else {
        return;
    };
    for (node, command) in [("a", "SET own 1"), ("b", "MSET x 1 y 2")] {
        let users = "user default on nopass ~* +@all\nuser admin on >0ther +@admin +@connection +info\n";
        fs::write(cluster.lab.node_dir(node).join("data/users.acl"), users).unwrap();
        let config = redis::config(cluster, node);
        fs::write(&config, fs::read_to_string(&config).unwrap() + "protected-mode no\n").unwrap();
        redis::start_by_hand(cluster, node, &[]);
        call(cluster, node, &format!("{command}\r\nSHUTDOWN SAVE"));
    }
    cluster.lab.start_all();
    wait_for("neither copy is chosen", || cluster.ctl("a", &["explain"]).contains("replica rebuild"));
    assert_eq!(cluster.lab.ctl("a", &["replica", "rebuild", cluster.name()]).code, 64);
    assert_stays(Duration::from_secs(1), "a keeps its data", || call(cluster, "a", "EXISTS own").contains(":1"));
    cluster.ctl("a", &["replica", "rebuild", "--yes"]);
    assert_eq!(cluster.wait_in_sync(), "b");
    assert!(call(cluster, "a", "EXISTS own x y").contains(":2"));
    assert!(is_kept(cluster, "a", "own"));
    let entry = cluster.lab.node_dir("a").join("data/dump.rdb.kept/1");
    let (path, bytes) = (entry.to_str().unwrap(), fs::metadata(entry.join("data/dump.rdb")).unwrap().len());
    let kept = serde_json::json!([{ "path": path, "bytes": bytes, "what": "replaced data, 1 keys" }]);
    wait_for("the other node lists the kept data", || cluster.copy("b", "a")["kept"] == kept);
    let line = format!("kept: a: replaced data, 1 keys, {bytes} B; to remove it, run there: rm -r {path}\n");
    assert!(cluster.ctl("b", &["status"]).contains(&line));
    fs::write(entry.join("about"), "redundant\n0\nold\n").unwrap();
    let removal = format!("[{}] removed the kept data {path} (old), because it has expired", cluster.name());
    wait_for("the removal is logged", || cluster.lab.log_text("a").contains(&removal));
    assert_eq!(cluster.lab.ctl("b", &["replica", "rebuild", "--yes", cluster.name()]).code, 1);
    let before = server(cluster, "a");
    cluster.ctl("a", &["replica", "restart"]);
    let after = server(cluster, "a");
    assert_ne!(after, before);
    cluster.wait_in_sync();
    cluster.ctl("b", &["switchover"]);
    assert_eq!(cluster.wait_in_sync(), "a");
    cluster.configure("process /bin/sleep 600");
    assert_eq!(cluster.lab.ctl("a", &["reload"]).code, 0);
    wait_for("the server of a removed part has exited", || !process::alive(after));
}

#[test]
fn password_that_is_changed_in_the_wrong_order_kills_no_server() {
    let settings = "aclfile users.acl\nmasteruser admin\nmasterauth 0ld-one\nprotected-mode no";
    let Some(cluster) = &redis::cluster(PAIR, settings, LEASE) else { return };
    let users = "user default on nopass ~* +@all\nuser admin on >0ld-one +@admin +@connection +info\n";
    cluster.data_nodes().for_each(|node| fs::write(cluster.lab.node_dir(node).join("data/users.acl"), users).unwrap());
    let (primary, writer) = start(cluster);
    let pid = server(cluster, primary);
    let change = "ACL SETUSER admin resetpass >n3w\r\nCONFIG SET masterauth n3w\r\nCLIENT KILL TYPE normal USER admin";
    call(cluster, primary, change);
    wait_detail(cluster, primary, "rejects hastmon's password");
    assert_stays(Duration::from_secs(7), "the server is not taken for hung", || process::alive(pid));
    for node in cluster.data_nodes() {
        let config = redis::config(cluster, node);
        fs::write(&config, fs::read_to_string(&config).unwrap().replace("0ld-one", "n3w")).unwrap();
        call(cluster, node, change);
        wait_for("hastmon has logged in", || {
            call(cluster, node, "CLIENT LIST TYPE normal").contains("cmd=info user=admin")
        });
        wait_for("the copy works", || cluster.copy(node, node)["detail"].is_null());
    }
    assert_eq!(cluster.wait_in_sync(), primary);
    cluster.ctl(primary, &["switchover"]);
    assert_stored(&writer.acknowledged(), &numbers(cluster, cluster.wait_in_sync()));
    assert_eq!(server(cluster, primary), pid);
}

#[test]
fn faulty_server_configuration_is_reported_without_its_password() {
    let Some(cluster) = &redis::cluster(PAIR, "bind 127.0.0.1\nrequirepass S3cret words", LEASE) else { return };
    cluster.lab.start("a");
    wait_for("the copy has failed", || cluster.copy("a", "a")["state"] == "failed");
    let shown = cluster.ctl("a", &["status"]) + &cluster.lab.log_text("a");
    assert!(shown.contains("wrong number of arguments") && !shown.contains("S3cret"), "{shown}");
    let checked = cluster.lab.ctl("a", &["check"]).stdout;
    assert!(checked.contains("loopback"), "{checked}");
    assert!(cluster.lab.ctl("a", &["test-exec", "--yes", cluster.name()]).stderr.contains("drill"));
    let config = redis::config(cluster, "a");
    let valid = fs::read_to_string(&config).unwrap().replace(" words", "");
    fs::write(&config, format!("{valid}\nlogfile start.log\nbind 203.0.113.99\n")).unwrap();
    wait_for("the log is quoted", || cluster.ctl("a", &["status"]).contains("203.0.113.99"));
    fs::write(&config, valid).unwrap();
    wait_for("the server starts", || cluster.copy("a", "a")["state"] == "standby");
}

#[test]
fn primary_without_a_free_connection_saves_before_it_is_replaced() {
    let Some(cluster) = &redis::cluster(PAIR, "save 3600 1\nlogfile log", LEASE) else { return };
    let (primary, writer) = start(cluster);
    let log = cluster.lab.node_dir(primary).join("data/log");
    call(cluster, primary, "CONFIG SET maxclients 1");
    cluster.ctl(primary, &["switchover"]);
    writer.wait_writes(cluster.other(primary));
    assert_stored(&writer.acknowledged(), &numbers(cluster, cluster.other(primary)));
    assert!(fs::read_to_string(log).unwrap().contains("Saving the final RDB snapshot"));
}

#[test]
fn server_that_cannot_save_gives_way_or_is_reported_and_stops_once_it_can() {
    let Some(cluster) = &redis::cluster(PAIR, "save 3600 1\nlogfile log", LEASE) else { return };
    cluster.lab.start_all();
    let primary = cluster.wait_in_sync();
    let file = |node: &str, name: &str| cluster.lab.node_dir(node).join("data").join(name);
    for node in cluster.data_nodes() {
        let _ = fs::remove_file(file(node, "dump.rdb"));
        fs::create_dir(file(node, "dump.rdb")).unwrap();
    }
    call(cluster, primary, "SADD numbers 77");
    call(cluster, primary, "BGSAVE SCHEDULE");
    let primary = cluster.other(primary);
    wait_for("the replica has taken over", || cluster.wait_in_sync() == primary);
    assert!(numbers(cluster, primary).contains("77"));
    call(cluster, primary, "BGSAVE SCHEDULE");
    wait_for("the probe is critical", || {
        let probe = cluster.lab.ctl(primary, &["status", "--probe"]);
        probe.code == 2 && probe.stdout.contains("cannot write")
    });

    let replica = cluster.other(primary);
    let pid = server(cluster, replica);
    cluster.ctl(replica, &["role", "init"]);
    wait_for("the server refuses to exit", || fs::read_to_string(file(replica, "log")).unwrap().contains("can't exit"));
    fs::remove_dir(file(replica, "dump.rdb")).unwrap();
    wait_for("the server has exited", || !process::alive(pid));
}

/// Changes the append-only file whose name has this ending, and returns its new content.
fn damage(cluster: &Replicated, node: &str, ending: &str, change: fn(&mut Vec<u8>)) -> Vec<u8> {
    let files = fs::read_dir(cluster.lab.node_dir(node).join("data/appendonlydir")).unwrap();
    let path = files.map(|file| file.unwrap().path()).find(|path| path.to_str().unwrap().ends_with(ending)).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, &bytes).unwrap();
    bytes
}

fn has_kept_file(cluster: &Replicated, node: &str, content: &[u8]) -> bool {
    let entries = fs::read_dir(cluster.lab.node_dir(node).join("data/dump.rdb.kept")).unwrap();
    let mut files = entries.flat_map(|entry| fs::read_dir(entry.unwrap().path().join("data")).unwrap());
    files.any(|file| fs::read(file.unwrap().path()).unwrap() == content)
}

/// Waits until both nodes have the same keys in their append-only files, and then cuts their power.
fn write_and_lose_power(cluster: &Replicated) -> &str {
    let primary = cluster.wait_in_sync();
    let is_rewriting =
        |node| ["in_progress", "scheduled"].map(|how| info(cluster, node, &format!("aof_rewrite_{how}")));
    wait_for("the replica has its files", || is_rewriting(cluster.other(primary)) == [0, 0]);
    wait_for("the replica has the keys", || {
        call(cluster, primary, "SET x 1\r\nSET y 1\r\nSET z 1\r\nWAIT 1 1000").contains(":1")
    });
    assert!(call(cluster, cluster.other(primary), "EXISTS x y z").contains(":3"));
    [cluster.other(primary), primary].iter().for_each(|node| cluster.lab.power_off(node));
    cluster.lab.hosts().heal();
    primary
}

#[test]
fn torn_log_and_lost_manifest_are_repaired_without_a_primary() {
    let Some(cluster) = &redis::cluster(PAIR, "appendonly yes", LEASE) else { return };
    cluster.lab.start_all();
    write_and_lose_power(cluster);
    let torn = ["a", "b"].map(|node| damage(cluster, node, "incr.aof", |log| log.extend([0; 60])));
    fs::remove_file(cluster.lab.node_dir("b").join("data/appendonlydir/appendonly.aof.manifest")).unwrap();
    cluster.data_nodes().for_each(|node| cluster.lab.start(node));
    assert!(call(cluster, cluster.wait_in_sync(), "EXISTS x y z").contains(":3"));
    assert!(has_kept_file(cluster, "a", &torn[0]) && has_kept_file(cluster, "b", &torn[1]));
}

#[test]
fn unloadable_files_wait_for_a_decision_unless_a_primary_runs() {
    let Some(cluster) = &redis::cluster(PAIR, "appendonly yes", LEASE) else { return };
    cluster.lab.start_all();
    let first = write_and_lose_power(cluster);
    let second = cluster.other(first);
    let garble = |log: &mut Vec<u8>| {
        let at = log.windows(4).rposition(|bytes| bytes == b"\ny\r\n").unwrap();
        // The sign before the length of the key.
        log[at - 3] = b'?';
    };
    let log = damage(cluster, first, "incr.aof", garble);
    let base = damage(cluster, second, "base.rdb", |base| base.truncate(20));
    cluster.data_nodes().for_each(|node| cluster.lab.start(node));
    wait_detail(cluster, first, "to cut the log there");
    wait_detail(cluster, second, "Short read");
    cluster.ctl(first, &["replica", "confirm", "--yes"]);
    wait_for("the rest is loaded", || cluster.copy(first, first)["state"] == "standby");
    wait_for("the other copy is given up", || {
        cluster.lab.ctl(second, &["replica", "rebuild", "--yes", cluster.name()]).code == 0
    });
    assert_eq!(cluster.wait_in_sync(), first);
    assert!(call(cluster, second, "EXISTS x").contains(":1"));
    assert!(has_kept_file(cluster, first, &log) && has_kept_file(cluster, second, &base));

    cluster.lab.power_off(second);
    cluster.lab.hosts().heal();
    let directory = cluster.lab.node_dir(second).join("data/appendonlydir");
    assert_eq!(run(Command::new("chown").args(["-R", "0"]).arg(directory)).code, 0);
    cluster.lab.start(second);
    assert_eq!(cluster.wait_in_sync(), first);
    assert!(cluster.lab.log_text(second).contains("appendonlydir.kept-"));
}

#[test]
fn server_that_refuses_commands_without_a_link_is_set_aside_and_a_hung_one_is_rebuilt() {
    let Some(cluster) = &redis::cluster(PAIR, "replica-serve-stale-data no", LEASE) else { return };
    let (first, writer) = start(cluster);
    let second = cluster.other(first);
    let rule = |how| ["-w", how, "OUTPUT", "-o", "eth0", "-p", "tcp", "--sport", "6379", "-j", "DROP"];
    let filter = |how| assert_eq!(run(cluster.lab.hosts().command(first, "iptables").args(rule(how))).code, 0);
    filter("-I");
    assert!(call(cluster, first, "INCR unreplicated").contains(":1"));
    cluster.lab.hosts().isolate(first);
    writer.wait_writes(second);
    filter("-D");
    cluster.lab.hosts().heal();
    assert_eq!(cluster.wait_in_sync(), second);
    assert!(is_kept(cluster, first, "unreplicated"));
    assert!(call(cluster, first, "CONFIG GET replica-serve-stale-data").contains("\nno\r"));

    let hung = server(cluster, first);
    process::freeze(hung);
    wait_detail(cluster, first, "replica rebuild");
    cluster.ctl(first, &["replica", "rebuild", "--yes"]);
    assert_eq!(cluster.wait_in_sync(), second);
    assert_ne!(server(cluster, first), hung);
}

const DURABLE: &str = "appendonly yes\nappendfsync always";

#[test]
fn outage_during_a_rewrite_loses_neither_writes_nor_deletions() {
    let Some(cluster) = &redis::cluster(PAIR, DURABLE, LEASE) else { return };
    cluster.lab.start_all();
    let primary = cluster.wait_in_sync();
    let replica = cluster.other(primary);
    for (last, keys) in [("SET z 1", ":3"), ("FLUSHALL", ":0")] {
        let rewrite = "SET x 1\r\nCONFIG SET rdb-key-save-delay 100000000\r\nBGREWRITEAOF";
        assert!(call(cluster, primary, rewrite).contains("rewriting"));
        call(cluster, primary, &format!("PUBLISH news {}\r\nSET y 1", "x".repeat(9000)));
        wait_for("the replica has the keys", || call(cluster, replica, "EXISTS x y").contains(":2"));
        cluster.lab.power_off(replica);
        assert!(call(cluster, primary, &format!("{last}\r\nDBSIZE")).contains(keys));
        cluster.lab.power_off(primary);
        cluster.lab.hosts().heal();
        [replica, primary].iter().for_each(|node| cluster.lab.start(node));
        assert_eq!(cluster.wait_in_sync(), primary);
        assert!(call(cluster, replica, "DBSIZE").contains(keys));
    }
}

#[test]
fn only_member_restarts_from_its_own_log() {
    let Some(cluster) = &redis::cluster(PAIR, DURABLE, LEASE) else { return };
    let (primary, writer) = start(cluster);
    let (replica, lab) = (cluster.other(primary), &cluster.lab);
    let wait_writable = || wait_for("it is writable", || call(cluster, primary, "INCR starts").contains("\n:"));
    lab.power_off(replica);
    // An absent replica is a member until it lacks more than max_lag.
    call(cluster, primary, "EVAL \"for n = 1, 20 do redis.call('set', 'filler', string.rep('x', 1e6)) end\" 0");
    wait_for("the replica has left the set", || cluster.copy(primary, replica)["in_sync"] == false);
    process::signal(server(cluster, primary), Signal::KILL);
    wait_writable();
    writer.wait_writes(primary);
    lab.power_off(primary);
    lab.hosts().heal();
    lab.start(primary);
    wait_writable();
    let writes = writer.acknowledged();
    lab.start(replica);
    assert_eq!(cluster.wait_in_sync(), primary);
    assert_stored(&writes, &numbers(cluster, replica));
}

#[test]
fn replica_that_rejects_a_command_is_not_in_sync_until_it_is_rebuilt() {
    let Some(cluster) = &redis::cluster(PAIR, "", LEASE) else { return };
    cluster.lab.start_all();
    let primary = cluster.wait_in_sync();
    let replica = cluster.other(primary);
    call(cluster, replica, "CONFIG SET replica-read-only no\r\nSET numbers text");
    call(cluster, primary, "SADD numbers 77");
    wait_detail(cluster, replica, "has rejected commands");
    wait_for("it has left the set", || cluster.copy(primary, replica)["in_sync"] == false);
    assert_ne!(cluster.lab.ctl(primary, &["switchover", cluster.name()]).code, 0);
    cluster.ctl(replica, &["replica", "rebuild", "--yes"]);
    assert_eq!(cluster.wait_in_sync(), primary);
    assert!(numbers(cluster, replica).contains("77"));
}
