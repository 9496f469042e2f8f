//! Applies one-word mistakes to a working file with PostgreSQL, Redis and a web server, while clients use all three. No
//! acknowledged write may be lost, and the cluster must recover by itself. The outages are printed.
//!
//! `HASTMON_TEST_MISTAKES` is the number of mistakes (100), and `HASTMON_TEST_SKIP` leaves out the first ones.

use std::time::Duration;

use hastmon_harness::cluster::machine::postgresql_bin;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::protocols::{Redis, tcp};
use hastmon_harness::cluster::settings::{Settings, variable};
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::{ASK_INTERVAL, CONFIG, Cluster, DATA};
use hastmon_harness::random::Random;
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_for, wait_some, wait_some_within};
use hastmon_harness::waiting::now;

/// The exit code for a file that is refused.
const CONFIG_ERROR: i32 = 78;
/// The time in which the nodes must have undone a mistake, and be in sync again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

fn working_file() -> String {
    let ([a, b, w, db, cache, web], bin) = (["a", "b", "w", "db", "cache", "web"].map(address), postgresql_bin());
    format!(
        "secret a-secret-only-for-these-tests\nremote_apply on\nnode a {a}\nnode b {b}\nwitness w {w}\nlease 5s\n\
         resource db {{\naddress {db}/24\npostgresql {DATA} bin={}\nreplication sync\n}}\n\
         resource slips-cache {{\naddress {cache}/24 eth0\nredis /var/lib/redis/redis.conf\ncheck tcp://127.0.0.1:6379\n}}\n\
         resource slips-web {{\naddress {web}/24\nprocess user=nobody /usr/bin/python3 -m http.server 8080 --directory /var/lib/web\n\
         check http://{web}:8080/index.html timeout 3s\nrequire link eth0\n}}\n",
        bin.display()
    )
}

/// Drops one word, or changes it near its end. Keywords are chosen less often, because the parser rejects them all.
fn with_mistake(text: &str, random: &mut Random) -> (String, String) {
    let mut lines: Vec<Vec<String>> = text.lines().map(|line| line.split(' ').map(String::from).collect()).collect();
    let all = lines.iter().enumerate().flat_map(|(line, words)| (0..words.len()).map(move |word| (line, word)));
    let is_keyword = random.below(10) == 0;
    let (line, word) = random.pick(&Vec::from_iter(all.filter(|(_, word)| (*word == 0) == is_keyword)));
    let old = &mut lines[line][word];
    let at = old.len() - 1 - random.below(old.len().min(4));
    let letter = char::from(old.as_bytes()[at]);
    let others = if letter.is_ascii_digit() { ["1", "2", "7", "9"] } else { ["a", "e", "m", "x"] };
    match random.below(6) {
        0 => old.clear(),
        1 => _ = old.remove(at),
        2 => old.insert(at, letter),
        _ => old.replace_range(
            at..=at,
            random.pick(&Vec::from_iter(others.into_iter().filter(|new| !new.contains(letter)))),
        ),
    }
    (lines[line].join(" "), lines.iter().map(|words| words.join(" ") + "\n").collect())
}

/// Applies a file from a, and returns the exit code and the output.
fn apply(cluster: &Cluster, text: &str) -> (i32, String) {
    cluster.host("a").save(CONFIG, text);
    let output = cluster.host("a").output_within(&["hastmonctl", "-c", CONFIG, "apply", "--yes"], RECOVERY_TIMEOUT);
    (output.code, output.stdout + &output.stderr)
}

fn await_health(cluster: &Cluster) {
    wait_some_within(RECOVERY_TIMEOUT, "the cluster is healthy", || {
        pause(ASK_INTERVAL);
        cluster.ctl("b", &["cluster"]).stdout.starts_with("OK").then_some(())
    });
}

fn assert_redis_has_all_writes(cluster: &Cluster) {
    let until = now();
    let read = || Redis::open(&tcp(address("cache"), 6379), WAIT_TIMEOUT)?.call("SMEMBERS written");
    let stored = wait_some("Redis answers", || cluster.site.hosts.inside("x", read).ok());
    assert_eq!(cluster.clients.of("cache").take_missing(&stored, until).len(), 0, "Redis has lost writes");
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "applies 100 files"]
    fn one_word_mistakes_lose_no_write_and_need_no_repair() {
        let settings = Settings { resources: &["db", "cache", "web"], ..postgresql::settings(&TWO_COPIES) };
        let Some(mut cluster) = Cluster::create(&settings) else { return };
        let key = cluster.ctl("a", &["apply", "--make-key"]).stdout;
        let (good, mut random) = (key + &working_file(), Random::new(variable("HASTMON_TEST_SEED").unwrap_or(1)));
        cluster.edit_config(|_| good.clone());
        cluster.site.nodes().for_each(|node| node.save("/var/lib/web/index.html", ""));
        cluster.launch();
        for round in 0..variable("HASTMON_TEST_MISTAKES").unwrap_or(100_u32) {
            let (line, text) = with_mistake(&good, &mut random);
            if round < variable("HASTMON_TEST_SKIP").unwrap_or(0) {
                continue;
            }
            let began = now();
            let (code, output) = apply(&cluster, &text);
            println!("{round}: {line}\n{output}");
            if code == CONFIG_ERROR {
                // The refused edit is still in the file, and `cluster` rightly warns if the next start would fail on it.
                cluster.host("a").save(CONFIG, &good);
            }
            await_health(&cluster);
            // The mistake may have made another working file, in which Redis has another address.
            let (since, is_applied) = (now(), code == 0);
            let is_excused = |resource: &&str| is_applied && *resource == "cache" && line.starts_with("address");
            wait_for("the clients are served", || cluster.clients.unserved(since).iter().all(is_excused));
            cluster.assert_safe(0);
            let [db, cache, web] = ["db", "cache", "web"].map(|name| cluster.clients.of(name).longest_gap(began));
            println!("outage {round}: db {db:.1?} cache {cache:.1?} web {web:.1?}; exit {code}; {line}");
            if is_applied {
                let (code, output) = apply(&cluster, &good);
                assert_eq!(code, 0, "{output}");
                await_health(&cluster);
            }
            assert_redis_has_all_writes(&cluster);
        }
    }
}
