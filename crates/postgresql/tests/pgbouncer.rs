//! Tests of the admin console with the real PgBouncer, which needs no database server for them. Each test has its own
//! network.
#![cfg(test)]
#![cfg(target_os = "linux")]

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hastmon_postgresql::pgbouncer::{Console, Login};
use hastmon_testing::apart::{is_isolated, run};
use tempfile::TempDir;

const PROGRAM: &str = "/usr/sbin/pgbouncer";
const WAIT: Duration = Duration::from_secs(60);
const SHARED: &str = "127.0.0.1";
const WILDCARD: &str = "* = host=127.0.0.1 port=1";
const NAMED: &str = "app = host=127.0.0.1 port=1";

struct Pooler {
    child: Child,
    _directory: TempDir,
}

impl Pooler {
    fn start(databases: &str, addresses: &str, settings: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let ini = format!(
            "[databases]\n{databases}\n[pgbouncer]\nlisten_addr = {addresses}\nunix_socket_dir =\nauth_type = trust\n\
             auth_file = users\nadmin_users = hastmon\nstats_users = viewer\nlog_connections = 0\n\
             log_disconnections = 0\n{settings}\n"
        );
        for (name, text) in [("ini", ini.as_str()), ("users", "\"hastmon\" \"\"\n\"viewer\" \"\"\n")] {
            fs::write(directory.path().join(name), text).unwrap();
            fs::set_permissions(directory.path().join(name), fs::Permissions::from_mode(0o644)).unwrap();
        }
        let mut command = Command::new(PROGRAM);
        command.args(["-u", "nobody", "ini"]).current_dir(directory.path()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        assert!(log.any(|line| line.contains("process up")), "PgBouncer has not started");
        std::thread::spawn(move || log.count());
        Self { child, _directory: directory }
    }

    /// One of several processes, which also has an address of its own.
    fn sharing(own: &str) -> Self {
        Self::start(NAMED, &format!("{SHARED},{own}"), "so_reuseport = 1\napplication_name_add_host = 1")
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

fn has_network() -> bool {
    if !fs::exists(PROGRAM).unwrap() {
        hastmon_testing::skip("PgBouncer is not installed");
        return false;
    }
    is_isolated(&["--net"]) && {
        assert!(run("ip", &["link", "set", "lo", "up"]));
        true
    }
}

fn console_of(user: &'static str, hosts: &[&str]) -> Console<'static> {
    let addresses: Vec<_> = hosts.iter().map(|host| SocketAddr::new(host.parse().unwrap(), 6432)).collect();
    Console::open(&addresses, Login { user, password: None, within: WAIT }).unwrap()
}

fn console(host: &str) -> Console<'static> {
    console_of("hastmon", &[host])
}

/// Waits until `SHOW DATABASES` no longer lists the database. A user who may only look then cannot tell its state.
fn await_unlisted(database: &str) {
    let mut viewer = console_of("viewer", &[SHARED]);
    let error = (0..1_000_000).find_map(|_| viewer.is_paused(database).err()).unwrap();
    assert!(error.to_string().contains("admin_users"), "{error}");
}

#[test]
fn paused_database_of_a_wildcard_is_released_although_it_is_not_listed() {
    if !has_network() {
        return;
    }
    let _pooler = Pooler::start(WILDCARD, SHARED, "");
    console(SHARED).pause("idle", WAIT).unwrap();
    await_unlisted("idle");
    assert_eq!(console(SHARED).is_paused("idle").unwrap(), Some(true));
    await_unlisted("idle");
    assert!(console_of("viewer", &[SHARED]).release("idle").is_err(), "an unknown state is not a release");
    console(SHARED).release("idle").unwrap();
    assert_eq!(console(SHARED).is_paused("idle").unwrap(), Some(false));
    console(SHARED).release("never used").unwrap();
}

#[test]
fn star_pauses_and_releases_the_whole_process() {
    if !has_network() {
        return;
    }
    let _pooler = Pooler::start(WILDCARD, SHARED, "");
    assert_eq!(console(SHARED).is_paused("*").unwrap(), Some(false));
    console(SHARED).pause("*", WAIT).unwrap();
    assert_eq!(console(SHARED).is_paused("*").unwrap(), Some(true));
    assert!(console_of("viewer", &[SHARED]).release("*").is_err());
    console(SHARED).reconnect("*").unwrap();
    console(SHARED).release("*").unwrap();
    assert_eq!(console(SHARED).is_paused("*").unwrap(), Some(false));
}

#[test]
fn database_that_does_not_exist_holds_no_clients() {
    if !has_network() {
        return;
    }
    let _pooler = Pooler::start(NAMED, SHARED, "");
    assert_eq!(console(SHARED).is_paused("removed").unwrap(), None);
    console(SHARED).release("removed").unwrap();
    console(SHARED).pause("app", WAIT).unwrap();
    assert!(console_of("viewer", &[SHARED]).release("app").is_err(), "RESUME was refused");
}

#[test]
fn several_processes_are_found_and_all_are_released() {
    if !has_network() {
        return;
    }
    let own = ["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"];
    let _first = Pooler::sharing(own[0]);
    assert!(console(SHARED).is_only_process().unwrap());
    let _others: Vec<_> = own[1..].iter().map(|host| Pooler::sharing(host)).collect();
    assert!(!console(SHARED).is_only_process().unwrap());
    assert!(console(own[0]).is_only_process().unwrap());
    assert!(console_of("hastmon", &[own[0], "127.0.0.9"]).is_only_process().unwrap());
    assert!(!console_of("hastmon", &own[..2]).is_only_process().unwrap(), "a name with the addresses of two");

    own.iter().for_each(|host| console(host).pause("app", WAIT).unwrap());
    console(SHARED).release("app").unwrap();
    assert_eq!(own.map(|host| console(host).is_paused("app").unwrap()), [Some(false); 4]);
}
