//! Lists, adds and removes addresses through the kernel's route socket, and carries other netlink requests.

use std::io;
use std::net::Ipv6Addr;

use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_EXCL, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkHeader, Parseable,
};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressMessage;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, sendto, socket_with};

const ERROR: u16 = 2;
const DONE: u16 = 3;
pub(super) const NEW_ADDRESS: u16 = 20;
const REMOVE_ADDRESS: u16 = 21;
const LIST_ADDRESSES: u16 = 22;
const NEW_ROUTE: u16 = 24;
const FIND_ROUTE: u16 = 26;

const HEADER_LENGTH: usize = 16;
/// The kernel sends no more than this in one datagram.
pub(super) const MAX_DATAGRAM_LEN: usize = 64 << 10;
/// A dump that is interrupted by a change is incomplete and is retried, up to this many attempts.
const MAX_DUMP_ATTEMPTS: usize = 10;

#[derive(Clone, Copy)]
pub(super) enum Change {
    Add,
    Remove,
}

/// Adds or removes an address.
pub(super) fn change(change: Change, address: &AddressMessage) -> io::Result<()> {
    let (kind, flags) = match change {
        Change::Add => (NEW_ADDRESS, NLM_F_CREATE | NLM_F_EXCL),
        Change::Remove => (REMOVE_ADDRESS, 0),
    };
    query(kind, flags | NLM_F_ACK, &bytes(address)?).map(drop)
}

/// Whether packets to an address are delivered locally.
pub(super) fn is_local(ip: Ipv6Addr) -> io::Result<bool> {
    /// `RTN_LOCAL`, the route type in the eighth byte of a route message.
    const LOCAL: u8 = 2;
    // An IPv6 route to a single address, which follows as an attribute of length 20 and type 1.
    let attribute = [20_u16.to_ne_bytes(), 1_u16.to_ne_bytes()].concat();
    let route = [&[10, 128, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0][..], &attribute, &ip.octets()].concat();
    let found = query(FIND_ROUTE, NLM_F_ACK, &route)?.unwrap_or_default();
    Ok(found.iter().any(|route| route.get(7) == Some(&LOCAL)))
}

fn bytes(message: &impl Emitable) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    message.emit(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// All addresses of a family.
pub(super) fn addresses(family: AddressFamily) -> io::Result<Vec<AddressMessage>> {
    let mut all = AddressMessage::default();
    all.header.family = family;
    for _ in 0..MAX_DUMP_ATTEMPTS {
        if let Some(found) = query(LIST_ADDRESSES, NLM_F_DUMP, &bytes(&all)?)? {
            // A kernel without IPv6 replies with addresses of other families.
            let own = found.iter().filter(|message| message.first() == Some(&u8::from(family)));
            return own.map(|message| AddressMessage::parse(message).map_err(io::Error::other)).collect();
        }
    }
    Err(io::Error::other("the addresses of this host keep changing while they are listed"))
}

/// Sends a request and returns the addresses or routes in the reply. `None` if the list changed during the dump.
fn query(kind: u16, flags: u16, body: &[u8]) -> io::Result<Option<Vec<Vec<u8>>>> {
    let mut found = Vec::new();
    let is_consistent = exchange(None, kind, flags, body, &mut |kind, body| {
        found.extend(matches!(kind, NEW_ADDRESS | NEW_ROUTE).then(|| body.to_vec()));
    })?;
    Ok(is_consistent.then_some(found))
}

/// Sends a request, and calls `visit` with the type and body of each message in the reply. Uses its own socket, so
/// every reply belongs to this request. Returns false if the list changed during the dump.
pub(super) fn exchange(
    protocol: Option<Protocol>,
    kind: u16,
    flags: u16,
    body: &[u8],
    visit: &mut dyn FnMut(u16, &[u8]),
) -> io::Result<bool> {
    let kernel = SocketAddrNetlink::new(0, 0);
    let socket = socket_with(rustix::net::AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    bind(&socket, &kernel)?;
    sendto(&socket, &request(kind, flags, body)?, SendFlags::empty(), &kernel)?;
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    let mut reply = NetlinkReply::default();
    while !reply.is_complete {
        let (length, _) = recv(&socket, buffer.as_mut_slice(), RecvFlags::empty())?;
        reply.read(buffer.get(..length).unwrap_or_default(), visit)?;
    }
    Ok(!reply.has_changed)
}

fn request(kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut header = NetlinkHeader::default();
    header.length = u32::try_from(HEADER_LENGTH + body.len()).map_err(io::Error::other)?;
    (header.message_type, header.flags) = (kind, NLM_F_REQUEST | flags);
    Ok([&bytes(&header)?, body].concat())
}

/// The type and body of each message in a datagram, up to the first malformed one.
pub(super) fn messages(mut bytes: &[u8]) -> Vec<(u16, &[u8])> {
    let mut found = Vec::new();
    while let Ok(message) = NetlinkBuffer::new(bytes) {
        let Ok(length) = usize::try_from(message.length()) else { break };
        found.push((message.message_type(), bytes.get(HEADER_LENGTH..length).unwrap_or_default()));
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    found
}

#[derive(Default)]
struct NetlinkReply {
    has_changed: bool,
    is_complete: bool,
}

impl NetlinkReply {
    /// Reads the messages of one datagram.
    fn read(&mut self, mut bytes: &[u8], visit: &mut dyn FnMut(u16, &[u8])) -> io::Result<()> {
        while !bytes.is_empty() && !self.is_complete {
            let message = NetlinkBuffer::new(bytes).map_err(io::Error::other)?;
            let length = usize::try_from(message.length()).map_err(io::Error::other)?;
            let body = bytes.get(HEADER_LENGTH..length).unwrap_or_default();
            self.has_changed |= message.flags() & NLM_F_DUMP_INTR != 0;
            match message.message_type() {
                // Both begin with a negated errno; 0 means success.
                DONE | ERROR => {
                    let code = body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
                    if code != 0 {
                        return Err(io::Error::from_raw_os_error(code.saturating_neg()));
                    }
                    self.is_complete = true;
                }
                kind => visit(kind, body),
            }
            bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        Ok(())
    }
}
