//! Lists the listening sockets of other processes. Systems without the /proc of Linux list none.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use hastmon_sys::proc;
use rustix::process::Pid;

/// The states in /proc/net of a TCP socket that listens, and of a UDP socket that is not connected.
const LISTENS: &str = "0A";
const UNCONNECTED: &str = "07";
/// From this port on, the kernel chooses the ports of clients.
const FIRST_CLIENT_PORT: u16 = 32768;

/// A socket that accepts clients, in this process's network namespace.
#[derive(Clone, Copy, Debug)]
pub struct Listener {
    /// The first process that has it open.
    pub process: Pid,
    /// Its number in that process.
    pub descriptor: i32,
    /// Otherwise it is a TCP socket.
    pub is_udp: bool,
    /// The address to which it is bound.
    pub address: SocketAddr,
}

/// The sockets on which these processes accept clients.
pub fn listeners(processes: &[Pid]) -> Vec<Listener> {
    let mut owners = BTreeMap::new();
    for process in processes {
        for (descriptor, link) in proc::descriptors(process) {
            let Ok(target) = link.read_link() else { continue };
            owners.entry(target).or_insert((*process, descriptor));
        }
    }
    let mut all = Vec::new();
    for (table, is_udp) in [("tcp", false), ("tcp6", false), ("udp", true), ("udp6", true)] {
        let Ok(file) = File::open(format!("/proc/net/{table}")) else { continue };
        for line in BufReader::new(file).lines().map_while(Result::ok).skip(1) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else { continue };
            // The listeners come first, and a busy server has many connections.
            if !is_udp && state != LISTENS {
                break;
            }
            if let Some(&(process, descriptor)) = owners.get(&PathBuf::from(format!("socket:[{inode}]")))
                && let Some(address) = parse_address(local)
                && (!is_udp || (state == UNCONNECTED && address.port() < FIRST_CLIENT_PORT))
            {
                all.push(Listener { process, descriptor, is_udp, address });
            }
        }
    }
    all
}

/// The kernel prints an address as hexadecimal words of 32 bits, in the processor's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for word in ip.as_bytes().chunks(8) {
        bytes.extend(u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

impl Listener {
    /// Whether the program asks for the destination of each datagram. Only then can it answer from that address. `None`
    /// if the kernel does not show the socket, as in some containers.
    #[cfg(target_os = "linux")]
    pub fn learns_destination(&self) -> Option<bool> {
        use nix::sys::socket::{getsockopt, sockopt};
        use rustix::process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

        let process = pidfd_open(self.process, PidfdFlags::empty()).ok()?;
        let socket = pidfd_getfd(process, self.descriptor, PidfdGetfdFlags::empty()).ok()?;
        let has_option = getsockopt(&socket, sockopt::Ipv4PacketInfo).ok()?;
        Some(has_option || getsockopt(&socket, sockopt::Ipv6RecvPacketInfo).unwrap_or(false))
    }

    /// Only Linux lends the socket of another process.
    #[cfg(not(target_os = "linux"))]
    pub fn learns_destination(&self) -> Option<bool> {
        None
    }

    /// Whether the program could bind this socket while the host lacks its address.
    pub fn binds_freely(&self) -> bool {
        let family = if self.address.is_ipv4() { "ipv4" } else { "ipv6" };
        let setting = fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind")).unwrap_or_default();
        let mut command = std::process::Command::new("ss");
        command.args(["-Htuln", "--inet-sockopt", "src", &self.address.to_string()]);
        setting.trim() == "1"
            || command.output().is_ok_and(|ran| String::from_utf8_lossy(&ran.stdout).contains("freebind"))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn listener_is_listed_only_for_its_process() {
        let address = TcpListener::bind("127.0.0.1:0").map(|it| (it.local_addr().unwrap(), it)).unwrap();
        let has = |process| listeners(&[process]).iter().any(|it| it.address == address.0 && !it.is_udp);
        assert!(has(rustix::process::getpid()) && !has(Pid::INIT));
    }
}
