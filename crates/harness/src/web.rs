//! A web site on separate hosts: real nginx or HAProxy on `a` and `b`, a floating address, and a client on `w`. Each
//! server answers with the name of its host.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::command::run;
use crate::lab::Lab;
use crate::plan::Plan;
use crate::process;
use crate::time::{wait_for, wait_some};

/// The address that the client uses.
pub const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);

/// A second link of `a` and `b`, which carries no traffic.
pub const UPLINK: &str = "uplink";

/// `/private` needs the credentials user:S3cret. `/backend` is passed on to the server on `w`.
const NGINX_CONFIG: &str = r#"
user root;
daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {
        listen 80;
        root @DIR@;
        if (-f @DIR@/broken) { return 500; }
        location / { return 200 @NODE@; }
        location /private { if ($http_authorization != "Basic dXNlcjpTM2NyZXQ=") { return 401; } return 200; }
        location /backend { proxy_pass http://@BACKEND@/; }
        location /large {}
    }
}
"#;

/// The hosts of the site, with one resource.
pub struct Site {
    pub lab: Lab,
    /// Dropped after the lab, when no process writes these files any more.
    records: Records,
}

/// The files that hastmon keeps for a `process` part outside the lab. All labs share those directories, so each has its
/// own resource name.
struct Records {
    resource: String,
}

impl Drop for Records {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(format!("/run/hastmon/resource-{}", self.resource));
        let _ = fs::remove_file(format!("/var/log/hastmon/{}.log", self.resource));
    }
}

pub fn write_script(path: &Path, body: &str) {
    fs::write(path, format!("#!/bin/sh\n{body}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

impl Site {
    /// Creates the hosts and starts nothing. Returns `None` if such tests are skipped.
    pub fn new() -> Option<Site> {
        let lab = Plan::new(&["a", "b", "w"]).hosts()?;
        let found = run(Command::new("sh").args(["-c", "command -v nginx"]));
        assert_eq!(found.code, 0, "nginx is missing (Debian: apt-get install nginx)");
        for node in lab.nodes() {
            let dir = lab.node_dir(node);
            let config = NGINX_CONFIG.replace("@DIR@", dir.to_str().unwrap()).replace("@NODE@", node);
            fs::write(dir.join("nginx.conf"), config.replace("@BACKEND@", &lab.ip("w").to_string())).unwrap();
        }
        let resource = format!("web-{}", lab.dir().file_name().unwrap().to_str().unwrap());
        let site = Site { lab, records: Records { resource } };
        let enter = format!("cd {}/\"${{1:-$(uname -n | cut -d. -f1)}}\" || exit", site.lab.dir().display());
        let start = "echo >>starts\nexec nginx -p \"$PWD\" -c nginx.conf -e nginx.log";
        write_script(&site.nginx_script(), &format!("{enter}\n{start}"));
        for node in ["a", "b"] {
            site.ip(node, &format!("link add {UPLINK} up type veth peer name far-end"));
            site.set_carrier(node, true);
        }
        Some(site)
    }

    pub fn resource(&self) -> &str {
        &self.records.resource
    }

    /// A script that runs nginx in the foreground, for the node in its argument or else in the host name.
    fn nginx_script(&self) -> PathBuf {
        self.lab.dir().join("run-nginx")
    }

    /// The configuration line with which hastmon runs nginx.
    pub fn nginx_part(&self) -> String {
        format!("process {}", self.nginx_script().display())
    }

    /// Writes a configuration whose resource has the floating address and these lines. Each host serves metrics on its
    /// loopback address.
    pub fn configure(&self, lines: &str) {
        let lab = &self.lab;
        let node = |(keyword, node): (&str, &str)| {
            let control = lab.control_socket(node);
            format!("{keyword} {node} {}\non {node} {{ control {} }}\n", lab.ip(node), control.display())
        };
        let nodes = [("node", "a"), ("node", "b"), ("witness", "w")].map(node).concat();
        let resource = format!("resource {} {{\naddress {FLOATING}/24\n{lines}\n}}\n", self.resource());
        lab.write_config(&format!("secret \"of the laboratory alone\"\nmetrics 9458\n{nodes}{resource}"));
    }

    /// Starts the daemons and waits until the cluster is complete. Returns the primary and the standby.
    pub fn start(&self, lines: &str) -> (&'static str, &'static str) {
        self.configure(lines);
        self.lab.start_all();
        let (primary, standby) =
            if wait_some("a node serves", || self.server()) == "a" { ("a", "b") } else { ("b", "a") };
        self.wait_complete(primary, standby);
        (primary, standby)
    }

    /// Waits until the primary has all votes and knows that the standby can take over.
    pub fn wait_complete(&self, primary: &str, standby: &str) {
        self.lab.wait_status(primary, "primary", "run");
        self.lab.wait_status(standby, "secondary", "stopped");
        wait_for("the cluster is complete", || {
            let status = self.lab.res(primary);
            status.field("lease").contains("3 of 3") && status.field("lacks").is_empty()
        });
    }

    /// Starts a server that hastmon does not manage. It is killed with the lab.
    pub fn spawn(&self, node: &str, program: &Path, arguments: &[&str]) {
        let mut command = self.lab.hosts().command(node, program.to_str().unwrap());
        let log = File::options().create(true).append(true).open(self.lab.log_path(node)).unwrap();
        command.args(arguments).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let mut child = command.spawn().unwrap();
        std::thread::spawn(move || child.wait());
    }

    /// Starts nginx without hastmon, and waits until it answers.
    pub fn spawn_nginx(&self, node: &str) {
        self.spawn(node, Path::new("sh"), &[self.nginx_script().to_str().unwrap(), node]);
        self.wait_answers(node);
    }

    /// Waits until the server on a host answers on that host's own address.
    pub fn wait_answers(&self, node: &str) {
        let address = SocketAddr::from((self.lab.ip(node), 80));
        wait_for(&format!("the server on {node} answers"), || self.get("w", address, "/").is_some());
    }

    /// The processes of a host whose title starts with this text.
    pub fn processes(&self, node: &str, title: &str) -> Vec<i32> {
        let mut all = self.lab.all_processes(node);
        all.retain(|pid| process::title(*pid).is_some_and(|found| found.starts_with(title)));
        all
    }

    /// Suspends the master and the worker process of nginx, and returns them.
    pub fn hang_nginx(&self, node: &str) -> Vec<i32> {
        let pids = self.processes(node, "nginx: ");
        assert_eq!(pids.len(), 2, "nginx runs on {node}");
        pids.iter().for_each(|pid| process::signal(*pid, Signal::STOP));
        pids
    }

    /// Makes nginx on this host answer 500 from now on, also after a restart.
    pub fn break_nginx(&self, node: &str) {
        fs::write(self.lab.node_dir(node).join("broken"), "").unwrap();
    }

    /// Gives `UPLINK` a carrier or takes it away. The interface itself stays up.
    pub fn set_carrier(&self, node: &str, has_carrier: bool) {
        self.ip(node, if has_carrier { "link set far-end up" } else { "link set far-end down" });
    }

    /// Runs `ip` on a host and returns its output.
    pub fn ip(&self, node: &str, arguments: &str) -> String {
        let output = run(self.lab.hosts().command(node, "ip").args(arguments.split(' ')));
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    }

    /// The body of a response with status 200, requested from the host `from`.
    pub fn get(&self, from: &str, address: SocketAddr, path: &str) -> Option<String> {
        self.lab.hosts().inside(from, || get(address, path, Duration::from_secs(2)))
    }

    /// The host that serves the client now.
    pub fn server(&self) -> Option<String> {
        self.get("w", SocketAddr::from((FLOATING, 80)), "/")
    }

    #[track_caller]
    pub fn wait_served_by(&self, node: &str) {
        wait_for(&format!("{node} serves the client"), || self.server().as_deref() == Some(node));
    }
}

/// The body of a response with status 200. `timeout` limits the connection attempt and each read.
pub fn get(address: SocketAddr, path: &str, timeout: Duration) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200 ").then(|| body.to_owned())
}
