//! Connects through a route, as a client would.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use hastmon_core::config::{ProbeTarget, Provider, Resource};
use hastmon_core::route::{Entrance, Reach};
use hastmon_part::address::connections::is_accepted_here;
use serde::{Deserialize, Serialize};

use super::local::{self, addresses_in};
use crate::net::source_to;

/// The call that makes a node connect through the routes of the resource in `resource0`. It returns [`Attempt`]s.
pub const OP: &str = "try_routes";
/// Allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// The guess for a service of which no port is known.
const WEB_PORTS: [u16; 2] = [443, 80];

/// The result of connecting through one route.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// The route's name.
    pub route: String,
    /// The result, on which decisions depend.
    pub reach: Reach,
    /// The address and its answer, or why there was no test.
    pub text: String,
    /// Why a failure need not mean that clients fail.
    pub doubt: Option<String>,
}

/// The TCP ports of the service: those of the line, or else that of the database. Empty if none is known.
pub fn service_ports(resource: &Resource, entrance: &Entrance) -> Vec<u16> {
    let is_database =
        resource.exec.replicated_part().and_then(crate::plugin_of).is_some_and(|it| !it.advice().is_storage);
    match entrance.route.service_ports() {
        Some(ports) if !ports.is_empty() => ports,
        _ => entrance.copy_port.filter(|_| is_database).into_iter().collect(),
    }
}

/// The ports of the `check` lines, or else those of the web. A check may test a port that is not meant for clients.
fn guessed_ports(resource: &Resource) -> Vec<u16> {
    let checked = resource.checks.iter().filter_map(|check| match &check.target {
        ProbeTarget::Tcp { port, .. } => Some(*port),
        ProbeTarget::Http(http) => http.url.split('/').nth(2)?.rsplit_once(':')?.1.parse().ok(),
        _ => None,
    });
    let checked: Vec<u16> = checked.collect();
    if checked.is_empty() { WEB_PORTS.to_vec() } else { checked }
}

/// The addresses that clients connect to. For a name, those of its records, because a resolver would lag behind.
fn destinations(resource: &Resource, Entrance { route, primary_id, .. }: &Entrance) -> Vec<IpAddr> {
    match (route.address(), primary_id) {
        (Some(ip), _) => vec![ip],
        (None, Some(id)) if route.provider.is_dns() => addresses_in(id),
        _ if route.is_name() => {
            (route.target.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip()).collect()
        }
        _ => resource.exec.floating_addresses().filter(|ip| route.covers(*ip)).collect(),
    }
}

/// Connects to each address of the route, and returns the worst result. Blocks for some seconds.
pub fn attempt(resource: &Resource, entrance: &Entrance) -> Attempt {
    let (route, known) = (&entrance.route, service_ports(resource, entrance));
    let is_guess = known.is_empty();
    let ports = if is_guess { guessed_ports(resource) } else { known };
    let try_address = |ip: IpAddr| {
        if source_to(ip).is_err() {
            return Some((Reach::Untested, format!("the node has no route to {ip}")));
        }
        if !route.is_name() && local::addresses().contains(&ip) {
            return Some((Reach::Untested, format!("the node has {ip} on an interface of its own")));
        }
        let results = ports.iter().map(|port| connect(SocketAddr::new(ip, *port)));
        if is_guess { results.min() } else { results.max() }
    };
    let (reach, text) = if route.service_ports().is_some_and(|ports| ports.is_empty()) {
        (Reach::Untested, "the line has service_port=none".to_owned())
    } else {
        let worst = destinations(resource, entrance).into_iter().filter_map(try_address).max();
        worst.unwrap_or_else(|| (Reach::Untested, format!("no address of {} is known", route.target)))
    };
    let may_be_translated = route.is_translated() || matches!(route.provider, Provider::Script(_));
    let doubt = if is_guess {
        Some("the port is a guess: add service_port=NUMBER to the line")
    } else if may_be_translated && reach == Reach::Silent {
        Some("a provider may translate the address only for clients outside: try it from there")
    } else {
        None
    };
    Attempt { route: route.to_string(), reach, text, doubt: doubt.map(str::to_owned) }
}

fn connect(to: SocketAddr) -> (Reach, String) {
    match TcpStream::connect_timeout(&to, CONNECT_TIMEOUT) {
        Ok(stream) if stream.local_addr().is_ok_and(|own| is_accepted_here(to.port(), own.port())) => {
            (Reach::Standby, format!("{to} leads to the standby"))
        }
        Ok(_) => (Reach::Accepted, format!("{to} accepts connections")),
        Err(error) => match error.kind() {
            ErrorKind::ConnectionRefused => (Reach::Refused, format!("{to} refuses connections")),
            ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
                (Reach::Silent, format!("{to} does not answer"))
            }
            _ => (Reach::Untested, format!("cannot connect to {to}: {error}")),
        },
    }
}
