//! Applies one-word mistakes to a working file with PostgreSQL, Redis and a web server, while clients use all three. No
//! acknowledged write may be lost, and the cluster must recover by itself. The outages are printed.
//!
//! `HASTMON_TEST_MISTAKES` is the number of mistakes (100), and `HASTMON_TEST_SKIP` leaves out the first ones.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::{TWO_COPIES, number};
use hastmon_harness::database::{Database, address, bin};
use hastmon_harness::random::Random;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for, wait_some, wait_some_within};

const WEB: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 102);
/// The exit code for a file that is refused.
const CONFIG_ERROR: i32 = 78;
/// The time in which the nodes must have undone a mistake, and be in sync again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// Each host has its own /run, and /run/disk leads to its data.
fn working_file() -> String {
    let ([a, b, w], bin) = (TWO_COPIES.map(address), bin());
    format!(
        "secret a-secret-only-for-these-tests\nremote_apply on\nnode a {a}\nnode b {b}\nwitness w {w}\nlease 5s\n\
         resource db {{\naddress 10.78.0.100/24\npostgresql /run/disk/data bin={}\nreplication sync\n}}\n\
         resource slips-cache {{\naddress 10.78.0.101/24 eth0\nredis /run/disk/redis.conf\ncheck tcp://127.0.0.1:6379\n}}\n\
         resource slips-web {{\naddress {WEB}/24\nprocess user=nobody /usr/bin/python3 -m http.server 8080 --directory /run/www\n\
         check http://{WEB}:8080/index.html timeout 3s\nrequire link eth0\n}}\n",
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

fn exchange(to: (Ipv4Addr, u16), request: &str) -> Option<String> {
    let (mut stream, mut reply) =
        (TcpStream::connect_timeout(&to.into(), Duration::from_millis(500)).ok()?, String::new());
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut reply)).ok().map(|_| reply)
}

/// Adds a number on whichever server is writable, and returns the replies to that and to `more`.
fn write_to_redis(number: u64, more: &str) -> Option<String> {
    let request = format!("SADD numbers {number}\r\n{more}QUIT\r\n");
    ["a", "b"]
        .into_iter()
        .find_map(|node| exchange((address(node), 6379), &request).filter(|reply| reply.starts_with(":1")))
}

/// The times at which a client began its successful requests. The client ends when this value is dropped.
struct Client(Arc<Mutex<Vec<u64>>>);

impl Client {
    fn start(database: &Database, request: fn(u64) -> bool) -> Self {
        let client = Self(Arc::default());
        let shared = Arc::downgrade(&client.0);
        let work = move || {
            while let Some(times) = shared.upgrade() {
                let success = Some(now_ns()).filter(|now| request(*now));
                times.lock().unwrap().extend(success);
                pause(Duration::from_millis(100));
            }
        };
        database.hosts.inside("x", || drop(std::thread::spawn(work)));
        client
    }

    /// Waits for a success, and returns the longest time without one since `since_ns`, in seconds.
    fn longest_gap(&self, since_ns: u64) -> f64 {
        let now = now_ns();
        wait_for("the client is served", || self.0.lock().unwrap().last() > Some(&now));
        let times = self.0.lock().unwrap();
        seconds(times.windows(2).filter(|pair| pair[1] > since_ns).map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
    }
}

fn write_file(database: &Database, node: &str, text: &str) {
    let controls =
        TWO_COPIES.map(|on| format!("on {on} {{ control {} }}\n", database.path(on, "run/control").display()));
    fs::write(database.path(node, "hastmon.conf"), controls.concat() + text).unwrap();
    fs::set_permissions(database.path(node, "hastmon.conf"), fs::Permissions::from_mode(0o600)).unwrap();
}

/// Applies a file from a, and returns the exit code and the output.
fn apply(database: &Database, text: &str) -> (Option<i32>, String) {
    write_file(database, "a", text);
    let mut command: Command = database.hosts.command("a", "timeout");
    command.arg(RECOVERY_TIMEOUT.as_secs().to_string()).arg(database.path("", "hastmonctl"));
    let output =
        command.args(["apply", "--yes", "-n", "a", "-c"]).arg(database.path("a", "hastmon.conf")).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn await_health(database: &Database) {
    wait_some_within(RECOVERY_TIMEOUT, "the cluster is healthy", || {
        pause(Duration::from_millis(300));
        database.ctl("b", &["cluster"]).stdout.starts_with("OK").then_some(())
    });
}

#[test]
#[ignore = "long: applies 100 files"]
fn one_word_mistakes_lose_no_write_and_need_no_repair() {
    let Some(database) = &Database::create(&TWO_COPIES, "", "") else { return };
    let (good, mut random) = (working_file(), Random::new(number("HASTMON_TEST_SEED", 1)));
    for node in TWO_COPIES {
        database.shell(node, "ln -s \"$PWD/disk\" run/disk; mkdir run/www disk/redis; chown nobody disk/redis; : >run/www/index.html
             printf 'dir /run/disk/redis\\nsave \"\"\\nprotected-mode no\\nrepl-diskless-sync-delay 0\\n' >disk/redis.conf");
        write_file(database, node, &good);
        database.start_daemon(node);
    }
    database.start_clients();
    let cache = Client::start(database, |now| write_to_redis(now, "").is_some());
    let web = Client::start(database, |_| {
        exchange((WEB, 8080), "GET /index.html HTTP/1.0\r\n\r\n").is_some_and(|reply| reply.contains(" 200 "))
    });
    await_health(database);
    for round in 0..number("HASTMON_TEST_MISTAKES", 100) {
        let (line, text) = with_mistake(&good, &mut random);
        if round < number("HASTMON_TEST_SKIP", 0) {
            continue;
        }
        let began = now_ns();
        let (code, output) = apply(database, &text);
        println!("{round}: {line}\n{output}");
        if code == Some(CONFIG_ERROR) {
            // The refused edit is still in the file, and `cluster` rightly warns if the next start would fail on it.
            write_file(database, "a", &good);
        }
        await_health(database);
        let [cache_gap, web_gap] = [&cache, &web].map(|client| client.longest_gap(began));
        assert!(database.lost(0).is_empty() && database.clients.overlap().is_none());
        let gap = database.clients.longest_gap(began);
        println!("outage {round}: db {gap:.1} cache {cache_gap:.1} web {web_gap:.1} s; exit {code:?}; {line}");
        if code == Some(0) {
            // The mistake has made another working file.
            let (code, output) = apply(database, &good);
            assert_eq!(code, Some(0), "{output}");
            await_health(database);
        }
        let written = cache.0.lock().unwrap().clone();
        let stored = wait_some("Redis answers", || {
            database.hosts.inside("x", || write_to_redis(now_ns(), "SMEMBERS numbers\r\n"))
        });
        let stored: BTreeSet<u64> = stored.lines().filter_map(|line| line.parse().ok()).collect();
        assert_eq!(written.iter().filter(|number| !stored.contains(number)).count(), 0, "Redis has lost writes");
    }
}
