//! The port of the `metrics` setting. It serves only /metrics, with one request for each connection.

use std::convert::Infallible;
use std::time::Duration;

use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::response::{Body, line, ok};
use crate::daemon::metrics::text::CONTENT_TYPE;

/// The time within which a collector must send its request, and within which it must read the reply.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest request with its headers, in bytes: those of Prometheus and of browsers are shorter.
const MAX_REQUEST: usize = 8 << 10;

/// Serves one request. `metrics` is called for the text if needed, and returns `None` if it is unavailable.
pub(in crate::daemon) async fn serve(stream: TcpStream, metrics: impl AsyncFn() -> Option<String>) {
    let (metrics, progress) = (&metrics, &Notify::new());
    let refuse = |status| line(status, &format!("{status}: GET /metrics"));
    let service = service_fn(move |request: Request<_>| async move {
        progress.notify_one();
        let mut response = match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/metrics") => match metrics().await {
                Some(text) => ok(CONTENT_TYPE, Body::whole(text)),
                None => refuse(StatusCode::SERVICE_UNAVAILABLE),
            },
            (&Method::GET | &Method::HEAD, _) => refuse(StatusCode::NOT_FOUND),
            _ => refuse(StatusCode::METHOD_NOT_ALLOWED),
        };
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        progress.notify_one();
        Ok::<_, Infallible>(response)
    });
    let connection = http1::Builder::new()
        .half_close(true)
        .title_case_headers(true)
        .max_buf_size(MAX_REQUEST)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        _ = connection => {}
        () = async { while timeout(CLIENT_TIMEOUT, progress.notified()).await.is_ok() {} } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    /// The server's response to `request`.
    fn answer(request: &str, metrics: Option<&str>) -> String {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            let asks = async {
                client.write_all(request.as_bytes()).await.unwrap();
                let mut text = String::new();
                // A request that is cut off is answered by a reset.
                let _ = client.read_to_string(&mut text).await;
                text
            };
            let served = serve(stream, async || metrics.map(String::from));
            tokio::join!(served, asks).1
        })
    }

    #[test]
    fn only_the_metrics_are_served() {
        for (request, status, body) in [
            ("GET /metrics HTTP/1.1", "200", "x_up 1\n"),
            ("GET /metrics?name=x HTTP/1.0", "200", "x_up 1\n"),
            ("HEAD /metrics HTTP/1.1", "200", ""),
            ("GET / HTTP/1.1", "404", "404 Not Found: GET /metrics\n"),
            ("GET /status.json HTTP/1.1", "404", "404 Not Found: GET /metrics\n"),
            ("POST /metrics HTTP/1.1", "405", "405 Method Not Allowed: GET /metrics\n"),
            ("GET /metrics", "400", ""),
            ("GET /metrics HTTP/2", "400", ""),
            ("GET /metrics HTTP/1.1 x", "400", ""),
            ("\u{0}", "400", ""),
        ] {
            let reply = answer(&format!("{request}\r\nHost: x\r\n\r\n"), Some("x_up 1\n"));
            let (head, found) = reply.split_once("\r\n\r\n").unwrap();
            assert_eq!((head.split(' ').nth(1), found), (Some(status), body), "{request}");
            assert!(head.contains("\r\nConnection: close"), "{head}");
            assert_eq!(head.contains("\r\nContent-Length: 7"), status == "200", "{head}");
        }
    }

    #[test]
    fn unavailable_metrics_and_overlong_requests_are_refused() {
        assert!(answer("GET /metrics HTTP/1.1\r\n\r\n", None).starts_with("HTTP/1.1 503 "));
        assert!(answer(&"x".repeat(MAX_REQUEST), None).starts_with("HTTP/1.1 431 "));
    }
}
