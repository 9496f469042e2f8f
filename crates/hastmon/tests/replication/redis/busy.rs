//! Tests of Redis servers that work on slow commands.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::thread::JoinHandle;

use super::*;

const FILL: &str = "EVAL \"for n = 1, 100 do redis.call('set', n, string.rep('x', 2000)) end\" 0";

/// Sends a command. The thread returns the reply, or `None` if the connection ends.
fn begin(cluster: &Cluster, node: &str, command: &str) -> JoinHandle<Option<String>> {
    let mut stream = cluster.site.hosts.inside(node, || TcpStream::connect("127.0.0.1:6379")).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(format!("AUTH {}\r\n{command}\r\n", redis::PASSWORD).as_bytes()).unwrap();
    std::thread::spawn(move || BufReader::new(stream).lines().nth(1)?.ok())
}

/// Runs a command that replies OK, and checks meanwhile that the resource is not critical.
fn run_slowly(cluster: &Cluster, node: &str, command: &str) {
    let client = begin(cluster, node, command);
    wait_for("the command has ended", || {
        let probe = cluster.ctl(node, &["status", "--probe"]);
        assert!(probe.code != 2 && !probe.stdout.contains("has failed"), "{command} on {node}: {probe:?}");
        client.is_finished()
    });
    assert_eq!(client.join().unwrap().expect("the server has survived"), "+OK");
}

fn start_and_fill(cluster: &Cluster) -> &'static str {
    start_all(cluster);
    let primary = wait_in_sync(cluster);
    wait_for("all is well", || order(cluster, "w", &["status"]).contains(" is ready\n"));
    call(cluster, primary, FILL);
    primary
}

#[test]
fn primary_survives_a_slow_save() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let primary = start_and_fill(cluster);
    assert!(!call(cluster, primary, "CONFIG SET rdb-key-save-delay 80000").contains("ERR"));
    run_slowly(cluster, primary, "SAVE");
    assert_eq!(wait_in_sync(cluster), primary);
}

mod slow {
    use super::*;

    #[test]
    fn scripts_and_a_reload_of_the_primary_are_no_failure() {
        let settings = "enable-debug-command yes\nrdbcompression no\nloading-process-events-interval-bytes 1024";
        let Some(cluster) = &redis::create(PAIR, settings, LEASE) else { return };
        let primary = start_and_fill(cluster);
        let script = "EVAL \"local stop = redis.call('time')[1] + 9 repeat until redis.call('time')[1] + 0 > stop \
                      return redis.status_reply('OK')\" 0";
        assert!(!call(cluster, primary, "CONFIG SET key-load-delay 200000").contains("ERR"));
        // A replica that reloads rejects its primary's commands, so it rightly counts as diverged.
        for (node, command) in [(primary, script), (primary, "DEBUG RELOAD"), (other(cluster, primary), script)] {
            run_slowly(cluster, node, command);
            assert_eq!(wait_in_sync(cluster), primary);
        }
    }

    #[test]
    fn switchover_that_meets_a_slow_save_does_not_end_the_server() {
        let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
        let primary = start_and_fill(cluster);
        assert!(!call(cluster, primary, "CONFIG SET rdb-key-save-delay 200000").contains("ERR"));
        let client = begin(cluster, primary, "SAVE");
        let output = cluster.ctl(primary, &["switchover", NAME]);
        assert_eq!(client.join().unwrap().as_deref(), Some("+OK"), "{output:?}");
        // Either node may serve now: a server without a control group reads its demotion after the command.
        wait_for("a primary has all keys", || call(cluster, wait_in_sync(cluster), "DBSIZE").contains(":100\r"));
    }
}
