//! Sends ICMP echo requests from this process.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use hastmon_config::time::HumanDuration;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::context::Context;
use crate::outcome::{Outcome, Step, is_exhaustion};
use crate::tcp::Race;

/// ICMP types of an echo request and its reply.
const ECHO_V4: (u8, u8) = (8, 0);
const ECHO_V6: (u8, u8) = (128, 129);
/// Bytes that identify a request: identifier, sequence number and payload, all random.
const TOKEN: usize = 20;
/// Room for the longest IPv4 header and our reply.
const MAX_REPLY: usize = 128;

pub(crate) async fn attempt(context: &Context, hosts: &[String]) -> Step<String> {
    let start = Instant::now();
    let mut race = Race::new();
    for host in hosts {
        let (context, host) = (context.clone(), host.clone());
        race.add(async move {
            match ping_host(&context, &host).await {
                Ok(()) => Ok(format!("{host} answered after {}", HumanDuration(start.elapsed()))),
                Err(Outcome::Failed(why)) => Err(Outcome::Failed(format!("{host}: {why}"))),
                Err(other) => Err(other),
            }
        });
    }
    race.finish().await
}

async fn ping_host(context: &Context, host: &str) -> Step<()> {
    let mut race = Race::new();
    for address in context.resolve(host, 0).await? {
        race.add(ping(address));
    }
    race.finish().await
}

async fn ping(address: SocketAddr) -> Step<()> {
    let (socket, kernel_id) = open(address).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            Outcome::Failed("not allowed to ping: it needs CAP_NET_RAW or net.ipv4.ping_group_range".into())
        }
        _ => Outcome::from_error("cannot open an ICMP socket", &error),
    })?;
    let mut token = [0; TOKEN];
    hastmon_sys::random::fill(&mut token).map_err(|error| Outcome::Skipped(format!("no random numbers: {error}")))?;
    if let Some(id) = kernel_id {
        [token[0], token[1]] = id.to_be_bytes();
    }
    let (request_type, reply_type) = if address.is_ipv4() { ECHO_V4 } else { ECHO_V6 };
    // The kernel replaces the checksum of ICMPv6.
    let [high, low] = checksum(&[[request_type, 0].as_slice(), &token].concat()).to_be_bytes();
    socket.send_to(&[[request_type, 0, high, low].as_slice(), &token].concat(), address).await?;
    let has_ip_header = address.is_ipv4() && kernel_id.is_none();
    let mut buffer = [0; MAX_REPLY];
    loop {
        // A raw socket receives all ICMP packets of the host. The attempt's timeout ends this loop.
        let (length, source) = socket.recv_from(&mut buffer).await?;
        let packet = buffer.get(..length).unwrap_or_default();
        if source.ip() == address.ip() && is_reply(packet, has_ip_header, reply_type, &token) {
            return Ok(());
        }
    }
}

/// Opens a datagram socket, whose identifier the kernel chooses, or else a raw one.
fn open(address: SocketAddr) -> io::Result<(UdpSocket, Option<u16>)> {
    let (protocol, any) = match address {
        SocketAddr::V4(_) => (Protocol::ICMPV4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))),
        SocketAddr::V6(_) => (Protocol::ICMPV6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))),
    };
    let create = |kind| Socket::new(Domain::for_address(address), kind, Some(protocol));
    let (socket, id) = match create(Type::DGRAM) {
        Ok(socket) => {
            socket.bind(&any.into())?;
            let id = socket.local_addr()?.as_socket().map(|local| local.port());
            (socket, id)
        }
        Err(error) if is_exhaustion(&error) => return Err(error),
        Err(_) => (create(Type::RAW)?, None),
    };
    socket.set_nonblocking(true)?;
    Ok((UdpSocket::from_std(socket.into())?, id))
}

fn is_reply(packet: &[u8], has_ip_header: bool, reply_type: u8, token: &[u8]) -> bool {
    let header = packet.first().filter(|_| has_ip_header).map_or(0, |first| usize::from(first & 0x0f) * 4);
    matches!(packet.get(header..), Some([kind, 0, _, _, rest @ ..]) if *kind == reply_type && rest == token)
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks().0.iter().fold(0, |sum: u16, pair| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*pair));
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_to_this_request_counts() {
        let token = [1, 2, 3, 4];
        assert!(is_reply(&[0, 0, 9, 9, 1, 2, 3, 4], false, 0, &token));
        for other in [&[8, 0, 9, 9, 1, 2, 3, 4][..], &[0, 0, 9, 9, 7, 2, 3, 4], &[0, 0, 9, 9, 1, 2, 3, 7], &[0], &[]] {
            assert!(!is_reply(other, false, 0, &token), "{other:?}");
        }
    }
}
