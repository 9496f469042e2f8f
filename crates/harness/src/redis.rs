//! Real Redis servers for a replicated resource. `HASTMON_TEST_REDIS` names another server program, such as Valkey's.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use crate::replicated::Replicated;

/// The clients' password, as a word of the configuration or of a command. It needs quoting on purpose.
pub const PASSWORD: &str = r#""S3cret \"x""#;
/// The user nobody, who owns the data directories.
pub const SERVER_UID: u32 = 65534;

pub fn program() -> String {
    std::env::var("HASTMON_TEST_REDIS").unwrap_or_else(|_| "redis-server".to_owned())
}

pub fn config(cluster: &Replicated, node: &str) -> PathBuf {
    cluster.lab.node_dir(node).join("redis.conf")
}

/// Creates a cluster whose servers have these `settings`, and whose resource has these `lines`. Starts nothing.
pub fn cluster(nodes: &[&str], settings: &str, lines: &str) -> Option<Replicated> {
    let cluster = Replicated::new(nodes)?;
    let option = std::env::var("HASTMON_TEST_REDIS").map_or(String::new(), |path| format!("server={path}"));
    let part = |node| format!("redis {} {option}", config(&cluster, node).display());
    let mut text = format!("{}\n{lines}\n", part("a"));
    for node in cluster.data_nodes() {
        let data = cluster.lab.node_dir(node).join("data");
        fs::create_dir(&data).unwrap();
        std::os::unix::fs::chown(&data, Some(SERVER_UID), None).unwrap();
        let common =
            format!("daemonize yes\npidfile pid\nrequirepass {PASSWORD}\nsave \"\"\nrepl-diskless-sync-delay 0");
        fs::write(config(&cluster, node), format!("dir {}\n{common}\n{settings}\n", data.display())).unwrap();
        text += &format!("on {node} {{\n{}\n}}\n", part(node));
    }
    cluster.configure(&text);
    Some(cluster)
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

/// Sends a command to a node's server from its own host.
pub fn call(cluster: &Replicated, node: &str, command: &str) -> String {
    cluster.lab.hosts().inside(node, || exchange((Ipv4Addr::LOCALHOST, 6379), command))
}

/// Adds a number to the set `numbers`.
pub fn write(ip: Ipv4Addr, number: u64) -> bool {
    exchange((ip, 6379), &format!("SADD numbers {number}")).contains("\n:1\r")
}

/// Starts a node's server without hastmon, as the distribution's unit would.
pub fn start_by_hand(cluster: &Replicated, node: &str, arguments: &[&str]) {
    let output =
        crate::command::run(cluster.lab.hosts().command(node, &program()).arg(config(cluster, node)).args(arguments));
    assert_eq!(output.code, 0, "{output:?} (Debian: apt-get install redis-server)");
    crate::time::wait_for("the server answers", || call(cluster, node, "PING").contains("PONG"));
}
