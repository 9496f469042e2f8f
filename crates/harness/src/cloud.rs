//! One mock of the APIs of Hetzner Cloud, DigitalOcean and Cloudflare, on the host `x`. That host reaches the floating
//! IP through the server that has it. `tests/routes/own_clients.rs` checks the mock against the providers' own clients.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::hosts::Hosts;

pub const PORT: u16 = 8470;
pub const TOKEN: &str = "token0only0for0these0tests00000000000000000000000000000000000000";
pub const FLOATING_IP: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
/// The time for which an accepted action locks the floating IP, before it takes effect.
pub const ACTION_TIME: Duration = Duration::from_millis(300);
/// A server's ID is its place in this list, from 1, and so is the last byte of its address.
const SERVERS: [&str; 3] = ["a", "b", "c"];
const CREATED: &str = "2026-01-01T00:00:00Z";

#[derive(Default)]
pub struct State {
    /// The ID of the server that has the floating IP.
    server: Option<u8>,
    /// The content of the DNS record.
    pub record: String,
    /// The alias IPs of each server.
    pub aliases: [Vec<Value>; SERVERS.len()],
    /// Every request gets this status.
    pub failure: Option<u16>,
    /// The token of this host is refused.
    pub denies: Option<Ipv4Addr>,
    /// This many of the next assignments are refused as locked.
    pub locks: u32,
    /// This many of the next assignments are accepted, and then fail.
    pub failed_actions: u32,
    is_locked: bool,
    /// The method, the path and the body of each request.
    pub requests: Vec<(String, String, Value)>,
}

#[derive(Clone)]
pub struct Cloud {
    state: Arc<Mutex<State>>,
    own: Ipv4Addr,
}

impl Cloud {
    /// Serves on `x`, which has the address `own`, until the process ends.
    pub fn start(hosts: &Hosts, own: Ipv4Addr) -> Self {
        let cloud = Self { state: Arc::default(), own };
        let server = cloud.clone();
        hosts.inside("x", || {
            let listener = TcpListener::bind((own, PORT)).unwrap();
            thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let server = server.clone();
                    thread::spawn(move || server.serve(&stream));
                }
            });
        });
        cloud
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The node that has the floating IP.
    pub fn holder(&self) -> Option<&'static str> {
        self.state().server.map(|id| SERVERS[usize::from(id) - 1])
    }

    /// Moves the floating IP, as a request does that arrives late.
    pub fn point_at(&self, hosts: &Hosts, node: &str) {
        hosts.inside("x", || self.reroute(id_of(node).unwrap()));
    }

    /// Must run on `x`.
    fn reroute(&self, server: u8) {
        let [a, b, c, _] = self.own.octets();
        let (route, via) = (FLOATING_IP.to_string(), Ipv4Addr::new(a, b, c, server).to_string());
        assert!(Command::new("ip").args(["route", "replace", &route, "via", &via]).status().unwrap().success());
        self.state().server = Some(server);
    }

    fn serve(&self, stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| {
            let mut fields = head.iter().filter_map(|line| line.split_once(": "));
            fields.find(|(known, _)| known.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
        };
        let mut body = vec![0; header("content-length").parse().unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
        let mut words = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.split(' ');
        let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let is_denied = self.state().denies.map(IpAddr::V4) == Some(stream.peer_addr()?.ip());
        let failure = self.state().failure;
        self.state().requests.push((method.into(), target.into(), body.clone()));
        let (status, reply) = match failure {
            Some(429) => error(429, "rate_limit_exceeded"),
            Some(status) => error(status, "unavailable"),
            None if is_denied || header("authorization") != format!("Bearer {TOKEN}") => {
                // The worst case: an API that repeats the token.
                error(401, &format!("unauthorized: {}", header("authorization")))
            }
            None => self.answer(method, target, &body),
        };
        let reply = reply.to_string();
        let head = format!("HTTP/1.1 {status} Mock\r\nContent-Type: application/json\r\nConnection: close");
        write!(&mut &*stream, "{head}\r\nContent-Length: {}\r\n\r\n{reply}", reply.len())
    }

    fn answer(&self, method: &str, target: &str, body: &Value) -> (u16, Value) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parameter = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let named = SERVERS.iter().zip(1..).filter(|(name, _)| parameter("name").is_none_or(|wanted| wanted == **name));
        let named = named.map(|(_, id)| self.server(id));
        let (named, server) = (Vec::from_iter(named), self.state().server);
        let meta = json!({ "pagination": { "page": 1, "per_page": 50, "next_page": null, "last_page": 1 } });
        let floating_ip = json!({ "id": 7, "name": "db", "ip": FLOATING_IP, "type": "ipv4", "server": server, "created": CREATED,
            "home_location": { "id": 1, "name": "fsn1" } });
        let record =
            || json!({ "id": "r1", "type": "A", "name": "db.example.com", "content": self.state().record, "ttl": 60 });
        let network = json!({ "id": 4, "name": "private", "ip_range": "10.0.0.0/8", "created": CREATED,
            "subnets": [{ "type": "cloud", "ip_range": "10.78.0.0/24" }] });
        match (method, path) {
            ("GET", "/v1/servers") => (200, json!({ "servers": named, "meta": meta })),
            ("GET", "/v1/floating_ips") => (200, json!({ "floating_ips": [floating_ip], "meta": meta })),
            ("GET", "/v1/floating_ips/7") => (200, json!({ "floating_ip": floating_ip })),
            ("GET", "/v1/actions/1") => (200, action("success")),
            ("GET", "/v1/actions") => (200, json!({ "actions": [action("success")["action"]], "meta": meta })),
            ("GET", "/v1/networks/4") => (200, json!({ "network": network })),
            _ if path.starts_with("/v1/servers/") => self.answer_about_server(path, body),
            ("POST", "/v1/floating_ips/7/actions/assign") => self.assign(&body["server"], 423),
            ("GET", "/v2/droplets") => (200, json!({ "droplets": named })),
            ("GET", "/v2/reserved_ips/203.0.113.9") => {
                (200, json!({ "reserved_ip": { "ip": FLOATING_IP, "droplet": server.map(|id| json!({ "id": id })) } }))
            }
            ("POST", "/v2/reserved_ips/203.0.113.9/actions") if body["type"] == "assign" => {
                self.assign(&body["droplet_id"], 422)
            }
            ("GET", "/client/v4/zones/z1/dns_records") => {
                let is_found = parameter("name.exact") == Some("db.example.com")
                    && parameter("type").is_none_or(|kind| kind == "A");
                (
                    200,
                    json!({ "success": true, "errors": [], "messages": [], "result": Vec::from_iter(is_found.then(record)) }),
                )
            }
            ("PATCH", "/client/v4/zones/z1/dns_records/r1") => {
                self.state().record = body["content"].as_str().unwrap().into();
                (200, json!({ "success": true, "errors": [], "messages": [], "result": record() }))
            }
            _ => error(404, "not_found"),
        }
    }

    fn server(&self, id: u8) -> Value {
        let ([a, b, c, _], at) = (self.own.octets(), usize::from(id) - 1);
        let attachment =
            json!({ "network": 4, "ip": Ipv4Addr::new(a, b, c, id), "alias_ips": self.state().aliases[at] });
        json!({ "id": id, "name": SERVERS[at], "created": CREATED, "private_net": [attachment] })
    }

    /// Describes one server, or replaces its alias IPs.
    fn answer_about_server(&self, path: &str, body: &Value) -> (u16, Value) {
        let Some(Ok(id @ 1..=3)) = path.split('/').nth(3).map(str::parse::<u8>) else { return error(404, "not_found") };
        if !path.ends_with("/actions/change_alias_ips") {
            return (200, json!({ "server": self.server(id) }));
        }
        let (cloud, at, wanted) = (self.clone(), usize::from(id) - 1, body["alias_ips"].as_array().unwrap().clone());
        let mut others = self.state().aliases.clone();
        others[at].clear();
        if others.iter().flatten().any(|ip| wanted.contains(ip)) {
            return error(409, "ip_not_available");
        }
        thread::spawn(move || {
            crate::time::pause(ACTION_TIME);
            cloud.state().aliases[at] = wanted;
        });
        (201, action("running"))
    }

    /// `locked` is the provider's status for a floating IP with a running action.
    fn assign(&self, server: &Value, locked: u16) -> (u16, Value) {
        let Some(server) = server.as_u64().and_then(|id| u8::try_from(id).ok()) else {
            return error(400, "invalid_input");
        };
        let mut state = self.state();
        if state.is_locked || state.locks > 0 {
            state.locks = state.locks.saturating_sub(1);
            return error(locked, "locked");
        }
        let (cloud, fails) = (self.clone(), state.failed_actions > 0);
        (state.is_locked, state.failed_actions) = (true, state.failed_actions.saturating_sub(1));
        thread::spawn(move || {
            crate::time::pause(ACTION_TIME);
            if !fails {
                cloud.reroute(server);
            }
            cloud.state().is_locked = false;
        });
        (201, action("running"))
    }
}

fn id_of(node: &str) -> Option<u8> {
    SERVERS.iter().zip(1..).find(|(name, _)| **name == node).map(|(_, id)| id)
}

fn action(status: &str) -> Value {
    json!({ "action": { "id": 1, "status": status, "progress": 0, "started": CREATED, "resources": [] } })
}

/// An error in the forms of all three providers.
fn error(status: u16, code: &str) -> (u16, Value) {
    let error = json!({ "code": code, "message": code });
    (
        status,
        json!({ "error": error, "id": code, "message": code, "success": false, "errors": [{ "code": status, "message": code }] }),
    )
}
