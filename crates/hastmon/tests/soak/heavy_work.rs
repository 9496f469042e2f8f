//! Runs ordinary heavy work on a plain server and on a managed one, side by side and without faults. Both must give the
//! same results, and no server may move or restart. `cluster` must stay OK, but may warn while a server answers nobody.

use std::collections::BTreeSet;
use std::time::Duration;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::site::Site;
use hastmon_harness::cluster::{Cluster, DATA, configure_servers, create_database, describe};
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_for};
use hastmon_harness::waiting::now;

/// The pause between two runs of `cluster`. A finding of a server check lasts longer.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks of a server. The result of a blocked check can first be shown this long after the work.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Faults are reported within this time, so a false alarm can follow the work by as much.
const AFTERMATH: Duration = Duration::from_secs(15);
/// Only a step that hangs takes this long.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

const PRELUDE: &str = r#"cd /var/lib
export PGHOST=/run/postgresql PGUSER=postgres
sql() { psql -XAt -v ON_ERROR_STOP=1 "$@"; }
redis() { redis-cli -e -s /run/redis/socket -n 1 "$@"; }"#;

/// The work for one kind of server. All scripts follow the `PRELUDE`.
struct Work {
    resource: &'static str,
    /// The name and script of each step.
    steps: &'static [(&'static str, &'static str)],
    /// The steps during which even a plain server answers no other client.
    blocking: &'static [&'static str],
    /// Prints a checksum of the data.
    digest: &'static str,
    /// Prints a value that changes when the server restarts.
    identity: &'static str,
}

const POSTGRESQL: Work = Work {
    resource: "db",
    steps: &[
        (
            "bulk load",
            "sql -c 'CREATE TABLE items (id int, body text)'
             seq 300000 | sql -c 'COPY items (id) FROM STDIN'
             sql -c 'UPDATE items SET body = md5(id::text)' -c 'ALTER TABLE items ADD PRIMARY KEY (id)'",
        ),
        (
            "maintenance",
            "sql -c 'CREATE INDEX CONCURRENTLY ON items (body)' -c 'VACUUM FULL' -c 'REINDEX SYSTEM postgres'
             sql -c ANALYZE -c CHECKPOINT",
        ),
        (
            "dump and restore of one database",
            "pg_dump -Fc -f one.dump; createdb restored; pg_restore -j2 -d restored one.dump
             sql -d restored -c 'SELECT count(*) FROM items'; dropdb restored",
        ),
        (
            "copy of the database postgres",
            "sql -d template1 -c 'CREATE DATABASE copied TEMPLATE postgres'
             sql -d copied -c 'SELECT count(*) FROM items' -c 'DROP TABLE items'",
        ),
        (
            "long lock on a table",
            "sql -c BEGIN -c 'LOCK items' -c 'SELECT pg_sleep(20)' -c 'DELETE FROM items WHERE id % 7 = 0' -c COMMIT",
        ),
        // Logins to the database wait, as they do while a large template is copied.
        (
            "long lock on a database",
            "sql -c BEGIN -c 'ALTER DATABASE copied RENAME TO renamed' -c 'SELECT pg_sleep(20)' -c COMMIT",
        ),
        (
            "batch job with many commits",
            "sql -c 'DO $$ BEGIN FOR n IN 1..4000 LOOP
                 UPDATE items SET body = upper(body) WHERE id = n; COMMIT; PERFORM pg_sleep(0.004);
             END LOOP; END $$'",
        ),
        ("base backup", "pg_basebackup -c fast -D backup; pg_verifybackup backup; rm -r backup"),
        // The restore drops the databases postgres and template1. It always reports errors about roles in use.
        (
            "dump and restore of all databases",
            "pg_dumpall --clean --if-exists -f all.sql; psql -Xq -v VERBOSITY=terse -o /dev/null <all.sql",
        ),
    ],
    blocking: &[],
    digest: "sql -c 'SELECT count(*), sum(hashtext(id || body)) FROM items'",
    identity: "sql -c 'SELECT pg_postmaster_start_time(), pg_is_in_recovery()'",
};

/// Gives the plain server a role for pg_rewind too, because the restore of all databases reports each such role.
const REWIND_ROLE: &str = "sql -c 'CREATE ROLE hastmon_replication;
    GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO hastmon_replication'";

/// With these settings, saving 1,000 keys takes 9 s, as saving a few GB does.
const SLOW_SAVES: &str = "printf 'rdb-key-save-delay 9000\\nrdbcompression no\\n' >>/var/lib/redis/redis.conf";

const REDIS: Work = Work {
    resource: "cache",
    steps: &[
        ("bulk load", r#"seq 200000 | awk '{ print "RPUSH list" $1 % 1000, "item" $1 }' | redis --pipe"#),
        ("save", "redis SAVE"),
        (
            "background save",
            "redis BGSAVE; until redis INFO | grep rdb_bgsave_in_progress:0; do sleep 1; done
             redis INFO | grep rdb_last_bgsave_status:ok",
        ),
        (
            "rewrite of the log",
            "redis BGREWRITEAOF; until redis INFO | grep aof_rewrite_in_progress:0; do sleep 1; done
             redis INFO | grep aof_last_bgrewrite_status:ok",
        ),
        ("dump to a client", "redis --rdb copy.rdb >/dev/null 2>&1; redis-check-rdb copy.rdb | grep -o 'RDB looks OK'"),
        (
            "dump and restore of each key",
            r#"redis EVAL 'for n = 0, 999 do
                   redis.call("RESTORE", "list" .. n, 0, redis.call("DUMP", "list" .. n), "REPLACE")
               end' 0"#,
        ),
        (
            "large transaction",
            r#"{ echo MULTI; seq 0 999 | sed 's/.*/SORT list& ALPHA STORE list&/'; echo EXEC; } | redis --pipe"#,
        ),
        (
            "slow script",
            r#"redis EVAL 'local last = redis.call("TIME")[1] + 10
               repeat until tonumber(redis.call("TIME")[1]) >= last
               return redis.call("RPUSH", "list0", "late")' 0"#,
        ),
        ("blocked client", "redis BLPOP nothing 10"),
    ],
    blocking: &["save", "dump and restore of each key", "large transaction", "slow script"],
    digest: r#"redis EVAL 'local sum = ""
        for n = 0, 999 do sum = redis.sha1hex(sum .. table.concat(redis.call("LRANGE", "list" .. n, 0, -1))) end
        return sum' 0"#,
    identity: "redis INFO | grep -E '^(run_id|role):'",
};

/// The exit code and the output of a script.
fn run(host: &Machine, script: &str) -> (Option<i32>, String) {
    host.run(&["sh", "-ec", &format!("{PRELUDE}\n{script}")], STEP_TIMEOUT)
}

fn slow_down_saves(host: &Machine) {
    host.shell(SLOW_SAVES);
}

fn start_plain_servers(host: &Machine) {
    host.boot("sleep infinity", false);
    configure_servers(host);
    create_database(host);
    slow_down_saves(host);
    host.shell(&format!("runuser -u postgres -- pg_ctl -D {DATA} -l {DATA}.log start"));
    assert_eq!(run(host, REWIND_ROLE).0, Some(0));
    host.shell("redis-server /var/lib/redis/redis.conf --daemonize yes");
    wait_for("the plain Redis answers", || run(host, "redis PING").0 == Some(0));
}

/// Watches the cluster until `is_done`, and returns its alarms and moves. With `may_warn`, a warning counts only if it
/// does not end afterwards.
fn watch(
    cluster: &Cluster,
    resource: &str,
    primary: &str,
    may_warn: bool,
    is_done: impl Fn() -> bool,
) -> BTreeSet<String> {
    let (mut problems, mut last_busy) = (BTreeSet::new(), now());
    loop {
        let has_ended = is_done();
        if !has_ended {
            last_busy = now();
        }
        pause(WATCH_INTERVAL);
        let view = cluster.view(primary);
        let is_excused = may_warn && view["level"] == "warning" && now() < last_busy + WAIT_TIMEOUT;
        if view["level"] != "ok" && !is_excused {
            problems.insert(describe(&view));
        }
        if cluster.site.holder(resource).is_none_or(|holder| holder.name != primary) {
            problems.insert(format!("{resource} has left {primary}"));
        }
        let awaits_check = may_warn && now() < last_busy + WATCH_INTERVAL + CHECK_INTERVAL;
        if has_ended && !is_excused && !awaits_check {
            return problems;
        }
    }
}

fn compare(work: &'static Work) {
    let Some(plain_site) = Site::create(&["a"]) else { return };
    let plain = plain_site.machine("a");
    start_plain_servers(plain);
    let resources = std::slice::from_ref(&work.resource);
    let settings = Settings { resources, uses_pgbouncer: false, ..Settings::from_environment() };
    let mut cluster = Cluster::start_prepared(&settings, slow_down_saves).unwrap();
    cluster.stop_clients();
    let primary = cluster.site.holder(work.resource).unwrap();
    let identities = || cluster.site.nodes().map(|node| run(node, work.identity)).collect::<Vec<_>>();
    let before = identities();
    assert!(before.iter().all(|(code, _)| *code == Some(0)), "{before:?}");

    let mut problems = Vec::new();
    for (name, script) in work.steps {
        cluster.site.log(name);
        let (began, script) = (now(), format!("{PRELUDE}\n{script}\n{}", work.digest));
        let jobs = [plain, primary].map(|host| host.begin(&["sh", "-ec", &script]));
        let is_done = || jobs.iter().all(|job| job.wait(Duration::ZERO).is_some()) || now() > began + STEP_TIMEOUT;
        let mut found = watch(&cluster, work.resource, primary.name, work.blocking.contains(name), is_done);
        let [expected, actual] = jobs.map(|job| (job.wait(Duration::ZERO), job.output()));
        assert_eq!(expected.0, Some(0), "{name} fails on the plain server: {}", expected.1);
        if actual != expected {
            found.insert(format!("the plain server gives {expected:?}, but the managed one {actual:?}"));
        }
        println!("{name}: {} s, {} problems", (now() - began).as_secs(), found.len());
        problems.extend(found.iter().map(|problem| format!("{name}: {problem}")));
    }
    let end = now() + AFTERMATH;
    problems.extend(watch(&cluster, work.resource, primary.name, false, || now() > end));
    if !problems.is_empty() {
        cluster.keep_evidence();
        panic!("{}", problems.join("\n"));
    }
    assert_eq!(identities(), before, "a server has restarted, or changed its role");
    let expected = run(plain, work.digest);
    for node in cluster.site.nodes() {
        wait_for("each copy has the data of the plain server", || run(node, work.digest) == expected);
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an idle machine"]
    fn managed_postgresql_works_like_a_plain_one() {
        compare(&POSTGRESQL);
    }

    #[test]
    #[ignore = "takes minutes, and needs an idle machine"]
    fn managed_redis_works_like_a_plain_one() {
        compare(&REDIS);
    }
}
