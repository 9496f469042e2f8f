//! Runs each example of docs/clients.md with its real client. Every client prints the name of the host that
//! has taken its write, and spends most of its time waiting for an answer.

use std::fs;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::postgresql::applications::{THROUGH_PGBOUNCER, create_with_pgbouncer, printed};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::site::address;
use hastmon_harness::command::run;
use hastmon_harness::time::{now_ns, seconds, wait_for};

const WRITE: &str = "INSERT INTO orders SELECT FROM pg_sleep(2) \
    RETURNING 'written on ' || left(pg_read_file('/proc/sys/kernel/hostname'), 1)";
const PSQL: &str = r#"for _ in $(seq 1000); do yes "$1;" | psql -XAtq "$0"; sleep 0.5; done"#;
/// The arguments are the example, and an expression that writes.
const PYTHON: &str = "import psycopg, redis, sys, time
for _ in range(1000):
    try:
        exec(sys.argv[1])
        for _ in range(1000): print(eval(sys.argv[2]), flush=True)
    except (psycopg.Error, redis.RedisError) as error:
        print(error, flush=True)
        time.sleep(0.5)";
const JAVA: &str = "class Client { public static void main(String[] words) throws Exception {
    for (int attempt = 0; attempt < 1000; attempt++, Thread.sleep(500))
        try (var connection = java.sql.DriverManager.getConnection(words[0])) {
            for (int round = 0; round < 1000; round++) {
                var rows = connection.createStatement().executeQuery(words[1]);
                while (rows.next()) System.out.println(rows.getString(1));
            }
        } catch (java.sql.SQLException error) { System.out.println(error); }
} }";
const CLIENTS: [&str; 7] = ["libpq", "two-hosts", "pooled", "proxied", "psycopg", "redis-py", "jdbc"];

/// Adds the resource `cache`, with its own address.
fn add_redis(db: &Cluster) {
    for node in db.data_nodes() {
        db.shell(node, &format!("echo 'syslog-ident \"written on {node}\"' >>/var/lib/redis/redis.conf"));
    }
    let resource = format!("resource cache {{\naddress {}/24\nredis /var/lib/redis/redis.conf\n}}\n", address("cache"));
    db.edit_config(|text| text + &resource);
}

fn start_clients(db: &Cluster) {
    let (floating, both) = (printed("host=192.0.2.10 "), printed("host=192.0.2.1,"));
    let proxied = "host=127.0.0.1 port=5000 dbname=app user=app";
    for (name, settings) in CLIENTS.into_iter().zip([&floating, &both, THROUGH_PGBOUNCER, proxied]) {
        db.start_client(name, &["sh", "-c", PSQL, settings, WRITE]);
    }
    let write = format!("connection.execute({WRITE:?}).fetchall(), connection.commit()");
    db.start_client("psycopg", &["python3", "-c", PYTHON, &printed("connection ="), &write]);
    let write = "client.blpop('none', 2), client.incr('orders'), client.config_get('syslog-ident')";
    let example = printed("client =").replace(&address("db").to_string(), &address("cache").to_string());
    db.start_client("redis-py", &["python3", "-c", PYTHON, &example, write]);
    fs::write(db.client_file("Client.java"), JAVA).unwrap();
    db.start_client(
        "jdbc",
        &["java", "-cp", "/usr/share/java/postgresql.jar", "Client.java", &printed("jdbc:"), WRITE],
    );
}

#[track_caller]
fn await_writes(db: &Cluster, node: &str) {
    let (began, mut waiting) = (now_ns(), CLIENTS.map(|name| (name, db.client_log(name).len())).to_vec());
    wait_for(&format!("all clients write on {node}"), || {
        let writes =
            |(name, seen): &mut (&str, usize)| db.client_log(name)[*seen..].contains(&format!("written on {node}"));
        for (name, _) in waiting.extract_if(.., writes) {
            println!("{name} has written on {node} after {:.0} s", seconds(now_ns() - began));
        }
        waiting.is_empty()
    });
}

fn move_to(db: &Cluster, node: &str) {
    for resource in ["db", "cache"] {
        let shows = |text: &str| db.ctl(node, &["status", resource]).stdout.contains(text);
        wait_for("the resource has moved", || {
            shows(&format!("{node}: writable")) || db.ctl(node, &["switchover", resource, node]).code == 0
        });
        wait_for("its replica follows", || shows("streaming, in sync") || shows("streaming, within"));
    }
    db.settle();
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs nft, Java with its JDBC driver, psycopg and redis-py"]
    fn every_example_follows_a_switchover_and_a_power_loss() {
        let settings = postgresql::settings(&TWO_COPIES);
        let Some(db) = create_with_pgbouncer(&settings, "http 0.0.0.0:8459", "", &[]) else { return };
        add_redis(&db);
        db.start_haproxy(|example| example);
        let db = db.start_and_settle();
        // The settings must work without hastmon's tickles, which have the sequence number 0 or 2^31.
        let rules = "add table ip tickles; add chain ip tickles in { type filter hook input priority 0; }; \
                     add rule ip tickles in tcp sequence { 0, 2147483648 } tcp flags == ack drop";
        assert_eq!(run(db.site.hosts.command("x", "nft").arg(rules)).code, 0);
        move_to(&db, "a");
        start_clients(&db);
        await_writes(&db, "a");
        move_to(&db, "b");
        await_writes(&db, "b");
        assert!(
            db.client_log("pooled").lines().all(|line| line.contains("written on ")),
            "{}",
            db.client_log("pooled")
        );
        db.switch_off("b");
        await_writes(&db, "a");
        for name in CLIENTS {
            let log = db.client_log(name);
            assert!(!log.contains("read-only transaction") && !log.contains("read only replica"), "{name}: {log}");
        }
    }
}
