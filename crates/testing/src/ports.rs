//! Reserves TCP ports for servers that a test starts later.
#![expect(clippy::panic, reason = "only tests run this")]

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;

/// Linux and FreeBSD never choose one of these for a socket. A port that the kernel has chosen can be chosen again as
/// soon as nothing listens on it, for a second server or as the source of a connection.
const PORTS: Range<u16> = 9700..10_000;

/// A port that is free on all addresses, and that no other call returns until this process ends.
///
/// # Panics
///
/// If all ports are in use.
pub fn reserve() -> u16 {
    for port in PORTS {
        // The lock also holds across network namespaces, which share PostgreSQL's socket files.
        if let Ok(lock) = File::create(format!("/tmp/hastmon-test-port-{port}"))
            && lock.try_lock().is_ok()
            && TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok()
        {
            std::mem::forget(lock);
            return port;
        }
    }
    panic!("none of the ports {PORTS:?} is free");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_port_is_not_reserved_twice() {
        assert_ne!(reserve(), reserve());
    }
}
