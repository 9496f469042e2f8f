//! A cluster whose one resource has Redis servers with a password. `HASTMON_TEST_REDIS` names another server program,
//! such as Valkey's.

pub mod resource;
pub mod writer;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::cluster::redis::writer::Writer;
use crate::cluster::settings::Settings;
use crate::cluster::site::{CLIENT_HOST, address};
use crate::time::{wait_for, wait_some};

/// The clients' password, as a word of the configuration or of a command. It needs quoting on purpose.
pub const PASSWORD: &str = r#""S3cret \"x""#;
/// The user nobody, who owns the data directories.
pub const SERVER_UID: u32 = 65534;
pub const DATA: &str = "/var/lib/redis";
pub const CONFIG: &str = "/var/lib/redis/redis.conf";
pub const PORT: u16 = 6379;

pub fn program() -> String {
    std::env::var("HASTMON_TEST_REDIS").unwrap_or_else(|_| "redis-server".to_owned())
}

/// Boots hosts whose servers have these `settings`, and whose resource has these `lines`. Starts no daemon. Returns
/// `None` if tests that need root are skipped.
pub fn create(members: &'static [&'static str], settings: &str, lines: &str) -> Option<Cluster> {
    create_on(&resource::hosts(members), settings, lines)
}

/// Like `create`, on other hosts than the usual ones.
pub fn create_on(hosts: &Settings, settings: &str, lines: &str) -> Option<Cluster> {
    let cluster = Cluster::create(hosts)?;
    let common = format!("daemonize yes\npidfile pid\nrequirepass {PASSWORD}\nsave \"\"\nrepl-diskless-sync-delay 0");
    cluster.site.nodes().for_each(|node| node.save(CONFIG, &format!("dir {DATA}\n{common}\n{settings}\n")));
    let option = std::env::var("HASTMON_TEST_REDIS").map_or(String::new(), |path| format!("server={path}"));
    resource::configure(&cluster, &format!("redis {CONFIG} {option}\n{lines}"));
    Some(cluster)
}

/// Edits the configuration file of a node's server, and returns its previous text.
pub fn edit_config(cluster: &Cluster, node: &str, edit: impl FnOnce(&str) -> String) -> String {
    let machine = cluster.site.machine(node);
    let previous = machine.read(CONFIG);
    machine.save(CONFIG, &edit(&previous));
    previous
}

/// The path by which the test reaches a file in the data directory of a node that is on.
pub fn file(cluster: &Cluster, node: &str, name: &str) -> PathBuf {
    cluster.site.machine(node).path(DATA).join(name)
}

/// Sends commands on a new connection, and returns the raw replies.
pub fn exchange(address: (Ipv4Addr, u16), commands: &str) -> String {
    let mut replies = String::new();
    let mut talk = || -> io::Result<usize> {
        let mut stream = TcpStream::connect_timeout(&address.into(), Duration::from_secs(1))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(format!("AUTH {PASSWORD}\r\n{commands}\r\nQUIT\r\n").as_bytes())?;
        stream.read_to_string(&mut replies)
    };
    // After an error, return the replies received so far.
    let _ = talk();
    replies
}

/// Sends commands to a node's server from its own host.
pub fn call(cluster: &Cluster, node: &str, commands: &str) -> String {
    cluster.site.hosts.inside(node, || exchange((Ipv4Addr::LOCALHOST, PORT), commands))
}

/// Waits until a node's server answers, and returns a field of its `INFO`.
#[track_caller]
pub fn info(cluster: &Cluster, node: &str, field: &str) -> String {
    let value = |line: &str| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned());
    wait_some("the server answers", || call(cluster, node, "INFO").lines().find_map(value))
}

/// The process of a node's server. Its title would not tell it from a server that hastmon starts as a trial.
#[track_caller]
pub fn server(cluster: &Cluster, node: &str) -> i32 {
    // The server knows only its ID in the host's own process table.
    let ending = format!("\t{}", info(cluster, node, "process_id"));
    let is_server = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with(&ending))
    };
    cluster.site.machine(node).processes().into_iter().find(is_server).expect("the server still runs")
}

/// Starts a client that adds numbers to a set on whichever node accepts them.
pub fn start_writer(cluster: &Cluster) -> Writer {
    let nodes = cluster.site.nodes().map(|node| (node.name, address(node.name))).collect();
    let write = |ip, number| exchange((ip, PORT), &format!("SADD numbers {number}")).contains("\n:1\r");
    cluster.site.hosts.inside(CLIENT_HOST, || Writer::start(nodes, write))
}

/// The writer's numbers that a node has.
pub fn numbers(cluster: &Cluster, node: &str) -> String {
    call(cluster, node, "SMEMBERS numbers")
}

/// Starts a node's server without hastmon, as the distribution's unit would.
#[track_caller]
pub fn start_by_hand(cluster: &Cluster, node: &str, arguments: &[&str]) {
    let output = cluster.site.machine(node).output(&[&[&program(), CONFIG], arguments].concat());
    assert_eq!(output.code, 0, "{output:?} (Debian: apt-get install redis-server)");
    wait_for("the server answers", || call(cluster, node, "PING").contains("PONG"));
}
