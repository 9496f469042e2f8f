//! Hosts and clients for tests: network namespaces on one bridge, so that this machine's network is not changed. Needs
//! root and `ip`.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use hastmon_part::PartState;
use hastmon_part::address::Address;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use rustix::time::{ClockId, clock_gettime};

const PORT: u16 = 7000;
/// The limit of a wait for something that must happen.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(60);
/// The time limit of `stop`.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// For each IP version: a floating address, its prefix length, and the common start of the hosts' addresses.
pub(crate) const FAMILIES: [(&str, u8, &str); 2] =
    [("192.0.2.100", 24, "192.0.2."), ("2001:db8::100", 64, "2001:db8::")];

/// Hosts on one bridge, removed when dropped. The first has the addresses 192.0.2.1 and 2001:db8::1, and so on.
pub(crate) struct Lan {
    prefix: String,
    hosts: Vec<&'static str>,
}

impl Lan {
    /// Creates the hosts. Prints a notice and returns `None` if namespaces cannot be created.
    pub(crate) fn new(hosts: &[&'static str]) -> Option<Lan> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let mut lan = Lan { prefix: format!("hmaddr{}-{number}-", std::process::id()), hosts: vec!["bridge"] };
        let output = Command::new("ip").args(["netns", "add", &lan.name("bridge")]).output();
        let error = output.map_or_else(|e| e.to_string(), |o| String::from_utf8_lossy(&o.stderr).trim().to_owned());
        if !error.is_empty() {
            hastmon_testing::skip(&format!("network namespaces need root and iproute2: {error}"));
            return None;
        }
        lan.ip("bridge", "link add br0 type bridge");
        lan.ip("bridge", "link set br0 up");
        for (host, number) in hosts.iter().zip(1..) {
            lan.hosts.push(host);
            run(&["netns", "add", &lan.name(host)]);
            // Disable duplicate address detection, so that addresses are usable at once.
            lan.inside(host, || fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0").unwrap());
            lan.ip(host, &format!("link add eth0 type veth peer name to-{host} netns {}", lan.name("bridge")));
            lan.ip("bridge", &format!("link set to-{host} master br0 up"));
            if *host == "client" {
                // The client does not verify a cached neighbour for an hour, so only an announcement corrects its cache.
                for family in ["ipv4", "ipv6"] {
                    let setting = format!("/proc/sys/net/{family}/neigh/eth0/delay_first_probe_time");
                    lan.inside(host, || fs::write(&setting, "3600").unwrap());
                }
            }
            lan.ip(host, "link set lo up");
            lan.ip(host, "link set eth0 up");
            for (_, prefix, start) in FAMILIES {
                lan.ip(host, &format!("address add {start}{number}/{prefix} dev eth0"));
            }
        }
        Some(lan)
    }

    pub(crate) fn name(&self, host: &str) -> String {
        format!("{}{host}", self.prefix)
    }

    /// Runs `ip` on a host.
    #[track_caller]
    pub(crate) fn ip(&self, host: &str, arguments: &str) -> String {
        let name = self.name(host);
        run(&["-n", &name].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>())
    }

    /// The addresses of an interface, as `ip` shows them.
    pub(crate) fn addresses(&self, host: &str, interface: &str) -> Vec<String> {
        let list = self.ip(host, &format!("-o address show dev {interface}"));
        list.lines().filter_map(|line| line.split_whitespace().nth(3)).map(str::to_owned).collect()
    }

    pub(crate) fn mac(&self, host: &str) -> String {
        let list = self.ip(host, "-o link show dev eth0");
        list.split_whitespace().skip_while(|word| *word != "link/ether").nth(1).unwrap().to_owned()
    }

    /// Runs `act` on a host. It uses a new thread, because a thread stays in the namespace that it has entered.
    pub(crate) fn inside<T: Send>(&self, host: &str, act: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(Path::new("/run/netns").join(self.name(host))).unwrap();
        std::thread::scope(|scope| {
            let moved = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
                act()
            });
            moved.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// The time until `client` gets a reply from `host` at `ip`; `None` on timeout. The host must have the address.
    pub(crate) fn ping(&self, client: &str, host: &str, ip: IpAddr) -> Option<Duration> {
        let begin = now();
        let server = self.inside(host, || UdpSocket::bind((ip, PORT)).unwrap());
        let wildcard = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = self.inside(client, || UdpSocket::bind(wildcard).unwrap());
        server.set_nonblocking(true).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        let mut buffer = [0; 8];
        while now() - begin < MAX_WAIT {
            socket.send_to(b"?", (ip, PORT)).unwrap();
            // The packet is delivered before the call returns, or a little later.
            for _ in 0..2 {
                if let Ok((_, from)) = server.recv_from(&mut buffer) {
                    server.send_to(b"!", from).unwrap();
                }
                match socket.recv_from(&mut buffer) {
                    Ok(_) => return Some(now() - begin),
                    Err(error) => {
                        assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{error}")
                    }
                }
            }
        }
        None
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for host in &self.hosts {
            let _ = Command::new("ip").args(["netns", "del", &self.name(host)]).output();
        }
    }
}

#[track_caller]
fn run(arguments: &[&str]) -> String {
    let output = Command::new("ip").args(arguments).output().unwrap();
    assert!(output.status.success(), "ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

/// Parses an address as written in the configuration.
pub(crate) fn address(line: &str) -> Address {
    let (subnet, interface) = line.split_once(' ').map_or((line, None), |(subnet, name)| (subnet, Some(name)));
    let (ip, prefix) = subnet.split_once('/').unwrap();
    Address::new(ip.parse().unwrap(), prefix.parse().unwrap(), interface.map(str::to_owned))
}

#[track_caller]
pub(crate) fn unclear(state: PartState) -> String {
    let PartState::Unclear(why) = state else { panic!("{state:?}") };
    why
}
