//! Identifiers of hosts, processes and resources.

use std::net::{IpAddr, Ipv4Addr};

/// The index of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HostId(pub(crate) usize);

impl HostId {
    pub(crate) fn address(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(self.0 + 1).unwrap()))
    }

    pub(crate) fn of_address(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self(usize::from(address.octets()[3]) - 1),
            IpAddr::V6(_) => unreachable!("the simulated network has no IPv6"),
        }
    }
}

/// Identifies a daemon or worker process; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Pid(pub(crate) u64);

/// The index of a resource. Most clusters have only the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ResourceId(pub(crate) usize);

impl ResourceId {
    pub(crate) const FIRST: Self = Self(0);
    /// The name of the first resource. The others append their index to it.
    pub(crate) const BASE_NAME: &str = "web";

    pub(crate) fn of(name: &str) -> Self {
        Self(name[Self::BASE_NAME.len()..].parse().unwrap_or(0))
    }

    pub(crate) fn name(self) -> String {
        if self == Self::FIRST { Self::BASE_NAME.to_string() } else { format!("{}{}", Self::BASE_NAME, self.0) }
    }

    /// The prefix of trace lines about this resource.
    pub(crate) fn prefix(self) -> String {
        if self == Self::FIRST { String::new() } else { format!("{}: ", self.name()) }
    }
}

/// A resource on a host.
pub(crate) type Site = (HostId, ResourceId);

/// Identifies a piece of `async` code; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId(pub(crate) u64);

/// Identifies a request of a task to a daemon; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(pub(crate) u64);
