//! HTTP and TCP probes.

use std::io::Write;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use hastmon_probes::{Http, Outcome, Probe, Target, validate};

use crate::support::{SHORT, echo, failed, get, listen, passed, probe, read_request, run, url};

/// A server that sends `head`, and then `repeated` until the client leaves.
fn server(head: &str, repeated: &str, pause: Duration) -> Http {
    let (head, repeated) = (head.to_owned(), repeated.to_owned());
    let address = listen("127.0.0.1:0", move |mut stream| {
        read_request(&mut stream);
        let _ = stream.write_all(head.as_bytes());
        while !repeated.is_empty() && stream.write_all(repeated.as_bytes()).is_ok() {
            thread::park_timeout(pause);
        }
    });
    url(format!("http://{address}"))
}

fn answering(response: &str) -> Http {
    server(response, "", Duration::ZERO)
}

fn expecting(text: &str, http: Http) -> Http {
    Http { body: Some(text.into()), ..http }
}

fn get_briefly(http: Http) -> Outcome {
    run(&Probe { timeout: SHORT, ..probe(Target::Http(http)) })
}

#[test]
fn the_status_decides_and_redirects_are_not_followed() {
    let status = |code: u16| answering(&format!("HTTP/1.1 {code} X\r\nLocation: /\r\n\r\n"));
    passed(get(status(204)), "HTTP 204 after ");
    passed(get(status(302)), "HTTP 302");
    failed(get(status(404)), "HTTP 404");
    failed(get(status(500)), "HTTP 500 after ");
    passed(get(Http { status: vec![200, 401], ..status(401) }), "HTTP 401");
    failed(get(Http { status: vec![200], ..status(302) }), "HTTP 302");
}

#[test]
fn the_request_has_the_path_host_and_credentials_and_the_outcome_has_none() {
    let address = listen("127.0.0.1:0", |mut stream| echo(&mut stream, ""));
    let http = Http { host: Some("web.test".into()), ..url(format!("http://user:secret%2F@{address}?key=secret#x")) };
    for sent in ["GET /?key=secret HTTP/1.1\n", "Host: web.test\n", "Authorization: Basic dXNlcjpzZWNyZXQv\n"] {
        passed(get(expecting(sent, http.clone())), "HTTP 200");
    }
    let outcome = get(expecting("absent", http.clone()));
    assert!(!format!("{outcome:?} {http:?}").contains("secret"));
    failed(outcome, "the expected text is not in the body");
}

#[test]
fn names_and_ipv6_literals_are_reached() {
    let port = listen("127.0.0.1:0", |mut stream| echo(&mut stream, "")).port();
    passed(get(url(format!("http://localhost:{port}/"))), "HTTP 200");
    let address = listen("[::1]:0", |mut stream| echo(&mut stream, ""));
    passed(get(expecting(&format!("Host: {address}\n"), url(format!("http://{address}/")))), "HTTP 200");
    passed(run(&probe(Target::Tcp { host: "::1".into(), port: address.port() })), "connected");
}

#[test]
fn text_is_found_across_chunks() {
    let response = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nxhea\r\n1\r\nl\r\n3\r\nthy\r\n0\r\n\r\n";
    passed(get(expecting("healthy", answering(response))), "HTTP 200");
}

#[test]
fn sloppy_responses_pass() {
    for response in [
        "HTTP/1.1 200 OK\r\nPolicy: a;\n    b\r\nOdd name : \x01\r\n\r\nup",
        "HTTP/1.1  200\nContent-Length: 1\nContent-Length: 2\n\nup",
        "HTTP/1.1 103 Hints\r\nContent-Length: 0\r\n\r\nHTTP/2 200\r\n\r\nup",
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\nu\r\n1\r\np\r\n0\r\n\r\n",
        &format!("HTTP/1.1 200 OK\r\n{}\r\nup", "Set-Cookie: a\r\n".repeat(500)),
    ] {
        passed(get(expecting("up", answering(response))), "HTTP 200");
    }
    passed(get(answering("HTTP/1.1 200 OK\n")), "HTTP 200");
    failed(get(expecting("up", answering("HTTP/1.1 200 OK\nContent-Length: 1\n\nup"))), "not in the body");
}

#[test]
fn an_answer_may_come_before_the_request() {
    let address = listen("127.0.0.1:0", |mut stream| {
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        read_request(&mut stream);
    });
    (0..50).for_each(|_| passed(get(url(format!("http://{address}"))), "HTTP 200"));
}

#[test]
fn a_closed_port_is_refused() {
    // Bound without listening, so that no other test can take the port.
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let port = socket.local_addr().unwrap().as_socket().unwrap().port();
    failed(run(&probe(Target::Tcp { host: "127.0.0.1".into(), port })), "connection refused");
    failed(get(url(format!("http://127.0.0.1:{port}/"))), "connection refused");
}

#[test]
fn servers_that_hang_drip_or_never_finish_time_out() {
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    let drip = Duration::from_millis(20);
    for http in [
        url(format!("http://{}/", hung.local_addr().unwrap())),
        server("HTTP/1.1 200 OK\r\nX: ", "x", drip),
        expecting("y", server("HTTP/1.1 200 OK\r\n\r\n", "x", drip)),
        server("", &"HTTP/1.1 100 Continue\r\n\r\n".repeat(10), Duration::ZERO),
    ] {
        failed(get_briefly(http), "no answer within 300ms");
    }
}

#[test]
fn floods_are_cut_off() {
    let flood = |head| server(head, &"x".repeat(8192), Duration::ZERO);
    passed(get(flood("HTTP/1.1 200 OK\r\n\r\n")), "HTTP 200");
    failed(get(expecting("y", flood("HTTP/1.1 200 OK\r\n\r\n"))), "not in the first 1 MiB");
    failed(get(flood("HTTP/1.1 200 OK\r\nX: ")), "too large");
}

#[test]
fn other_protocols_and_early_closes_fail() {
    failed(get(answering("SSH-2.0-x\r\n")), "invalid HTTP response");
    failed(get(answering("")), "connection closed without a complete response");
}

#[test]
fn invalid_urls_are_rejected_without_being_quoted() {
    let check = |text: &str| validate(&probe(Target::Http(url(text.into()))));
    for bad in
        ["ftp://secret", "http://", "http://u:secret@", "http://u:secret/x@h", "http://h:70000", "http://h/? secret"]
    {
        assert!(!check(bad).expect_err(bad).contains("secret"));
    }
    for good in ["http://h", "HTTP://u:p@ss@[::1]:8080/a?b#c", "http://under_score/"] {
        assert_eq!(check(good), Ok(()));
    }
    for host in ["a\r\nX: y", "a@a", ""] {
        assert!(validate(&probe(Target::Http(Http { host: Some(host.into()), ..url("http://h".into()) }))).is_err());
    }
}

#[cfg(not(feature = "https"))]
#[test]
fn https_is_rejected_without_the_feature() {
    assert!(validate(&probe(Target::Http(url("https://h".into())))).unwrap_err().contains("no HTTPS"));
}
