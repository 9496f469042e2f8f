//! Tests of the `http` setting: the health endpoints, the status page in a real browser, and the server's limits.

mod browser;
mod endpoints;
mod page;
mod server;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddrV4, TcpStream};

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for};

const PORT: u16 = 8459;

fn three_nodes() -> Plan {
    Plan::new(&["a", "b", "w"]).set("stop_timeout", "3")
}

fn address(lab: &Lab, node: &str) -> SocketAddrV4 {
    SocketAddrV4::new(lab.ip(node), PORT)
}

/// The standard configuration, with `http` on each node's own address.
fn config_with_http(lab: &Lab) -> String {
    lab.nodes().fold(lab.standard_config(), |text, node| {
        let section = format!("\non {node} {{\n");
        text.replacen(&section, &format!("{section}\thttp {}\n", address(lab, node)), 1)
    })
}

/// Starts a cluster with `http` in which `a` is primary.
fn start(plan: Plan) -> Lab {
    let lab = plan.loopback();
    lab.write_config(&config_with_http(&lab));
    lab.run_standard();
    lab
}

/// Writes a configuration with `http` and these resources, in which `a` is preferred.
fn configure(lab: &Lab, resources: &str) {
    let node = |(keyword, node): (&str, &str)| {
        let (ip, control, http) = (lab.ip(node), lab.control_socket(node), address(lab, node));
        format!("{keyword} {node} {ip}\non {node} {{\ncontrol {}\nlisten {ip}\nhttp {http}\n}}\n", control.display())
    };
    let nodes = [("node", "a"), ("node", "b"), ("witness", "w")].map(node).concat();
    lab.write_config(&format!("secret \"Hidden, and long enough for a key\"\n{nodes}{resources}"));
}

#[derive(Debug, Default)]
struct Reply {
    /// 0 if there was no response.
    status: u16,
    head: String,
    body: String,
}

/// Sends a request as it is, and reads until the connection is closed.
fn send(to: SocketAddrV4, request: &str) -> Reply {
    let mut text = String::new();
    if let Ok(mut stream) = TcpStream::connect(to) {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut text));
    }
    text.split_once("\r\n\r\n").map_or_else(Reply::default, |(head, body)| Reply {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_owned(),
        body: body.to_owned(),
    })
}

fn get(lab: &Lab, node: &str, path: &str) -> Reply {
    let to = address(lab, node);
    send(to, &format!("GET {path} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\n\r\n"))
}

#[track_caller]
fn wait_reply(lab: &Lab, node: &str, path: &str, status: u16, text: &str) {
    wait_for(&format!("{path} on {node} answers {status} with {text:?}"), || {
        let reply = get(lab, node, path);
        reply.status == status && reply.body.contains(text)
    });
}

#[track_caller]
fn switch_over(lab: &Lab, resource: &str, to: &str) {
    wait_for("the switchover succeeds", || lab.ctl(to, &["switchover", resource, to]).code == 0);
}
