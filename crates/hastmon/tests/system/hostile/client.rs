//! A client that sends the first message of protocol 1, without a key.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};

use hastmon_core::lease::Voters;
use hastmon_core::types::Role;
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::Hello;
use hastmon_core::wire::remote_status::Inquiry;

pub(crate) use super::gateway::read_message;
use super::try_connect_from;
use hastmon_harness::time::WAIT_TIMEOUT;

pub(crate) fn framed(list: &List) -> Vec<u8> {
    frame::encode(Version::V1, list, NETWORK_LIMIT).unwrap()
}

/// The message with which node b opens a session as a secondary.
pub(crate) fn hello_of_b(resource: &str, voters: &[&str]) -> Hello {
    Hello {
        protocols: (1, 1),
        version: "9.0".to_owned(),
        node: "b".to_owned(),
        resource: resource.to_owned(),
        role: Role::Secondary,
        priority: 1,
        voters: Voters::new(voters.iter().map(|node| (*node).to_owned())),
        instance_id: None,
    }
}

/// The request of node b for the status of `res`.
pub(crate) fn inquiry() -> Vec<u8> {
    framed(&Inquiry { version: "9.0".to_owned(), node: "b".to_owned(), resource: "res".to_owned() }.encode())
}

/// Sends a message on a new connection. Returns the connection and the reply, or `None` if there is no reply.
pub(crate) fn ask(from: Ipv4Addr, to: SocketAddrV4, message: &[u8]) -> Option<(TcpStream, List)> {
    let mut stream = try_connect_from(from, to).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(message).ok()?;
    let (_, reply) = read_message(&stream).ok()?;
    Some((stream, reply))
}

/// Sends [`inquiry`] and returns the reply, which may be a refusal. An unknown address gets none.
pub(crate) fn inquire(from: Ipv4Addr, to: SocketAddrV4) -> Option<List> {
    ask(from, to, &inquiry()).map(|(_, reply)| reply)
}

/// Whether the reply to [`inquiry`] is the status.
pub(crate) fn gets_status(from: Ipv4Addr, to: SocketAddrV4) -> bool {
    inquire(from, to).is_some_and(|reply| is_status(&reply))
}

pub(crate) fn is_status(reply: &List) -> bool {
    reply.fields().get("role0").is_some()
}
