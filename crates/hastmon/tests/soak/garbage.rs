//! Continuously sends malformed messages, or nothing, to the daemons, from known and unknown addresses.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

use hastmon_harness::cluster::site::{CLIENT_HOST, Site, address};
use hastmon_harness::peer::{PORT, encode, poll_of};
use hastmon_harness::random::Random;
use hastmon_harness::waiting::Repeater;

const INTERVAL: Duration = Duration::from_millis(100);
/// A host may be off or cut off.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of connections held open at once. It is below the daemon's limit for one address.
const MAX_HELD: usize = 12;

/// Sends until the result is dropped.
pub(crate) fn start(site: &Arc<Site>, mut random: Random) -> Repeater {
    let (site, mut held) = (Arc::clone(site), Vec::new());
    Repeater::start(INTERVAL, move || {
        held.extend(send(&site, &mut random).filter(|_| random.below(2) == 0));
        if held.len() > MAX_HELD {
            drop(held.swap_remove(random.below(MAX_HELD)));
        }
    })
}

/// Sends garbage over one new connection. A daemon that is down or closes the connection is not an error.
fn send(site: &Site, random: &mut Random) -> Option<Socket> {
    let members: Vec<_> = site.members().collect();
    let (target, is_local) = (random.pick(&members), random.below(4) == 0);
    let (socket, to) = if is_local {
        (Socket::new(Domain::UNIX, Type::STREAM, None), SockAddr::unix(target.path("/run/hastmonctl")).unwrap())
    } else {
        // A socket stays in the network in which it was created. No configuration has the address of the clients' host.
        let create = || Socket::new(Domain::IPV4, Type::STREAM, None);
        let socket = match members.get(random.below(members.len() + 1)) {
            Some(source) => source.in_network(create)?,
            None => site.hosts.inside(CLIENT_HOST, create),
        };
        (socket, SocketAddrV4::new(address(target.name), PORT).into())
    };
    let socket = socket.unwrap();
    socket.connect_timeout(&to, CONNECT_TIMEOUT).ok()?;
    socket.send(&message(random, is_local)).ok()?;
    Some(socket)
}

fn message(random: &mut Random, is_local: bool) -> Vec<u8> {
    // A flipped bit can turn the poll into a valid command, which the control socket must obey.
    match random.below(if is_local { 5 } else { 6 }) {
        0 => Vec::new(),
        1 => {
            let count = 1 + random.below(200);
            random.bytes(count)
        }
        // A header that announces four gigabytes.
        2 => vec![0, 0xff, 0xff, 0xff, 0xff],
        // An unknown protocol version.
        3 => vec![77, 8, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8],
        // A truncated message.
        4 => encode(&poll_of("job"))[..9].to_vec(),
        _ => {
            let mut message = encode(&poll_of("job"));
            let at = random.below(message.len());
            message[at] ^= 1 << random.below(8);
            message
        }
    }
}
