//! Passes Compose's requests on to Docker, and changes those that create a container: it gets the host name that it had
//! on the last primary, and no restart policy.
//!
//! An override file could set both. But Compose labels each container with a hash of its settings, and the user's next
//! `compose up` would then replace all containers, also the databases.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use hastmon_sys::files;
use rustix::net::sockopt::socket_peercred;
use serde_json::{Value, json};

use crate::container::text;

/// Far more than the variables of one container can have.
const MAX_REQUEST_LEN: u64 = 64 << 20;

/// The host names of a stack's containers, by `SERVICE#NUMBER`.
pub(super) type HostNames = BTreeMap<String, String>;

/// Runs `work` while `socket` leads to the `engine`.
pub(super) fn serve<T>(socket: &Path, engine: &Path, names: HostNames, work: impl FnOnce() -> T) -> io::Result<T> {
    files::remove(socket)?;
    let (listener, has_ended) = (UnixListener::bind(socket)?, Arc::new(AtomicBool::new(false)));
    let (is_over, shared) = (Arc::clone(&has_ended), Arc::new((engine.to_owned(), names)));
    thread::Builder::new().spawn(move || {
        for client in listener.incoming().flatten().take_while(|_| !is_over.load(Ordering::SeqCst)) {
            // Access to the engine gives root on this host.
            if socket_peercred(&client).is_ok_and(|peer| peer.uid == rustix::process::geteuid()) {
                let shared = Arc::clone(&shared);
                // Compose reports a connection that fails.
                let _ = thread::Builder::new().spawn(move || pass_on(&client, &shared.0, &shared.1));
            }
        }
    })?;
    let result = work();
    has_ended.store(true, Ordering::SeqCst);
    let _ = UnixStream::connect(socket);
    files::remove(socket).map(|()| result)
}

/// Each connection gets only one request, so all bytes after its head can be passed on unread.
fn pass_on(mut client: &UnixStream, engine: &Path, names: &HostNames) -> io::Result<()> {
    let (mut request, engine) = (BufReader::new(client), UnixStream::connect(engine)?);
    let mut head = Vec::new();
    for line in (&mut request).take(MAX_REQUEST_LEN).lines() {
        match line? {
            line if line.is_empty() => break,
            line => head.push(line),
        }
    }
    let value = |head: &[String], name: &str| {
        let mut fields = head.iter().filter_map(|line| line.split_once(':'));
        fields.find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
    };
    let mut body = Vec::new();
    let path = head.first().and_then(|line| line.split([' ', '?']).nth(1)).unwrap_or_default();
    if path.ends_with("/containers/create")
        && let Some(length) = value(&head, "content-length").and_then(|length| length.parse::<u64>().ok())
    {
        let mut container: Value = serde_json::from_reader((&mut request).take(length.min(MAX_REQUEST_LEN)))?;
        change(&mut container, names);
        body = serde_json::to_vec(&container)?;
        head.retain(|line| !line.to_ascii_lowercase().starts_with("content-length:"));
        head.push(format!("Content-Length: {}", body.len()));
    }
    if value(&head, "upgrade").is_none() {
        head.push("Connection: close".to_owned());
    }
    (&engine).write_all(&[(head.join("\r\n") + "\r\n\r\n").as_bytes(), &body].concat())?;
    thread::scope(|scope| {
        let rest = || io::copy(&mut request, &mut &engine).and_then(|_| engine.shutdown(Shutdown::Write));
        thread::Builder::new().spawn_scoped(scope, rest)?;
        let copied = io::copy(&mut &engine, &mut { client });
        client.flush().and(client.shutdown(Shutdown::Both)).and(copied).map(drop)
    })
}

fn change(container: &mut Value, names: &HostNames) {
    let label = |name: &str| text(container, &format!("/Labels/com.docker.compose.{name}"));
    let name = names.get(&format!("{}#{}", label("service"), label("container-number"))).cloned();
    // Docker refuses a host name for a container that shares that of another one, or of the host.
    let network = text(container, "/HostConfig/NetworkMode");
    let is_shared =
        network == "host" || network.starts_with("container:") || text(container, "/HostConfig/UTSMode") == "host";
    if !is_shared
        && text(container, "/Hostname").is_empty()
        && let (Some(name), Some(fields)) = (name, container.as_object_mut())
    {
        fields.insert("Hostname".to_owned(), name.into());
    }
    if let Some(policy) = container.pointer_mut("/HostConfig/RestartPolicy") {
        *policy = json!({"Name": "no"});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the request as the engine gets it.
    fn relayed(request: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        let [socket, engine] = ["relay", "engine"].map(|name| directory.path().join(name));
        let listener = UnixListener::bind(&engine).unwrap();
        let exchange = || {
            let mut client = UnixStream::connect(&socket).unwrap();
            client.write_all(request.as_bytes()).unwrap();
            client.shutdown(Shutdown::Write).unwrap();
            let mut server = listener.accept().unwrap().0;
            let received = io::read_to_string(&server).unwrap();
            server.write_all(b"HTTP/1.1 201").unwrap();
            drop(server);
            assert_eq!(io::read_to_string(client).unwrap(), "HTTP/1.1 201");
            received
        };
        serve(&socket, &engine, [("db#1".into(), "0123456789ab".into())].into(), exchange).unwrap()
    }

    #[test]
    fn container_gets_its_host_name_and_no_restart_policy() {
        for (service, own, network, expected) in [
            ("db", "", "shop_default", "0123456789ab"),
            ("db", "mongo", "shop_default", "mongo"),
            ("db", "", "container:vpn", ""),
            ("web", "", "shop_default", ""),
        ] {
            let labels = json!({"com.docker.compose.service": service, "com.docker.compose.container-number": "1"});
            let host = json!({"NetworkMode": network, "RestartPolicy": {"Name": "always"}});
            let body = json!({"Hostname": own, "Labels": labels, "HostConfig": host}).to_string() + "\n";
            let head = format!("POST /v1.45/containers/create?name=x HTTP/1.1\r\nContent-Length: {}", body.len());
            let received = relayed(&format!("{head}\r\n\r\n{body}"));
            let (head, body) = received.split_once("\r\n\r\n").unwrap();
            assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{received}");
            let body: Value = serde_json::from_str(body).unwrap();
            assert_eq!([text(&body, "/Hostname"), text(&body, "/HostConfig/RestartPolicy/Name")], [expected, "no"]);
            assert_eq!(body["Labels"], labels);
        }
    }

    #[test]
    fn other_request_is_only_the_last_of_its_connection() {
        let request = "PUT /containers/1/archive HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n";
        assert_eq!(relayed(request), request.replacen("\r\n\r\n", "\r\nConnection: close\r\n\r\n", 1));
    }
}
