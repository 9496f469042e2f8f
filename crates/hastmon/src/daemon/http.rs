//! The subset of HTTP/1.1 that a metrics collector needs: one GET per connection, which is then closed. Never reads a
//! body, and uses short timeouts.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The time within which a collector must send its request, and within which it must read the reply.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest request with its headers, in bytes: those of Prometheus and of browsers are shorter.
const MAX_REQUEST: usize = 8 << 10;
/// The initial size of the read buffer.
const CHUNK: usize = 1024;

/// A parsed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HttpRequest {
    Metrics { with_body: bool },
    Refused(&'static str),
}

/// Serves one request. `metrics` is called for the text if needed, and returns `None` if it is unavailable.
pub(in crate::daemon) async fn serve(mut stream: TcpStream, metrics: impl AsyncFnOnce() -> Option<String>) {
    let Ok(Some(head)) = tokio::time::timeout(CLIENT_TIMEOUT, head(&mut stream)).await else { return };
    let (status, body, with_body) = match parse(&head) {
        HttpRequest::Refused(status) => (status, String::new(), true),
        HttpRequest::Metrics { with_body } => match metrics().await {
            Some(text) => ("200 OK", text, with_body),
            None => ("503 Service Unavailable", String::new(), with_body),
        },
    };
    let (kind, body) = match body.is_empty() {
        true => ("text/plain; charset=utf-8", format!("{status}: GET /metrics\n")),
        false => (super::metrics::text::CONTENT_TYPE, body),
    };
    let mut answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    if with_body {
        answer.push_str(&body);
    }
    // A client that does not read the reply in time loses it.
    let _ = tokio::time::timeout(CLIENT_TIMEOUT, async {
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await
    })
    .await;
}

/// Reads up to the empty line. Returns `None` if it does not arrive or the head is too long.
async fn head(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut head = Vec::with_capacity(CHUNK);
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        if head.len() >= MAX_REQUEST || stream.read_buf(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    Some(head)
}

fn parse(head: &[u8]) -> HttpRequest {
    let line = head.split(|byte| *byte == b'\r').next().and_then(|line| str::from_utf8(line).ok()).unwrap_or_default();
    let mut tokens = line.split(' ');
    let (method, target, version) =
        (tokens.next(), tokens.next().unwrap_or_default(), tokens.next().unwrap_or_default());
    let path = target.split('?').next().unwrap_or_default();
    match method {
        _ if !version.starts_with("HTTP/1.") || tokens.next().is_some() => HttpRequest::Refused("400 Bad Request"),
        Some("GET" | "HEAD") if path != "/metrics" => HttpRequest::Refused("404 Not Found"),
        Some("GET") => HttpRequest::Metrics { with_body: true },
        Some("HEAD") => HttpRequest::Metrics { with_body: false },
        _ => HttpRequest::Refused("405 Method Not Allowed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[test]
    fn a_request_is_for_the_metrics_or_refused_with_the_reason() {
        for (line, wanted) in [
            ("GET /metrics HTTP/1.1", HttpRequest::Metrics { with_body: true }),
            ("GET /metrics?name=x HTTP/1.0", HttpRequest::Metrics { with_body: true }),
            ("HEAD /metrics HTTP/1.1", HttpRequest::Metrics { with_body: false }),
            ("GET / HTTP/1.1", HttpRequest::Refused("404 Not Found")),
            ("POST /metrics HTTP/1.1", HttpRequest::Refused("405 Method Not Allowed")),
            ("GET /metrics", HttpRequest::Refused("400 Bad Request")),
            ("GET /metrics HTTP/2", HttpRequest::Refused("400 Bad Request")),
            ("GET /metrics HTTP/1.1 x", HttpRequest::Refused("400 Bad Request")),
            ("\u{0}", HttpRequest::Refused("400 Bad Request")),
            ("", HttpRequest::Refused("400 Bad Request")),
        ] {
            assert_eq!(parse(format!("{line}\r\nHost: x\r\n\r\n").as_bytes()), wanted, "{line:?}");
        }
        assert_eq!(parse(b"\xff\xfe\r\n\r\n"), HttpRequest::Refused("400 Bad Request"));
    }

    /// The server's response to `request`.
    fn answer(request: &[u8]) -> String {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            let asks = async {
                client.write_all(request).await.unwrap();
                let mut text = String::new();
                // A request that is cut off is answered by a reset.
                let _ = client.read_to_string(&mut text).await;
                text
            };
            let served = serve(stream, async || Some("x_up 1\n".to_string()));
            tokio::join!(served, asks).1
        })
    }

    #[test]
    fn response_has_a_content_length_and_closes_the_connection() {
        assert_eq!(
            answer(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"),
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\nContent-Length: 7\r\nConnection: close\r\n\r\nx_up 1\n"
        );
        assert!(answer(b"HEAD /metrics HTTP/1.1\r\n\r\n").ends_with("Content-Length: 7\r\nConnection: close\r\n\r\n"));
        assert!(answer(b"GET / HTTP/1.1\r\n\r\n").ends_with("\r\n\r\n404 Not Found: GET /metrics\n"));
    }

    #[test]
    fn overlong_request_is_dropped() {
        assert_eq!(answer(&vec![b'x'; MAX_REQUEST]), "");
    }
}
