//! Sends one GET request over a fresh connection, without proxies or redirects.

use std::error::Error as _;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::time::Duration;

use base64::Engine as _;
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONNECTION, HOST, USER_AGENT};
use hyper::http::uri::Authority;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{self, Instant};

use crate::context::{Context, without_brackets};
use crate::outcome::{Outcome, Step, human};
use crate::probe::Http;
use crate::tcp;
#[cfg(feature = "https")]
use crate::tls;

/// Bytes of response headers. Common proxies allow less.
const MAX_HEADERS: usize = 64 << 10;
/// Bytes of the body that are read. The message in `judge` names this limit.
const MAX_BODY: usize = 1 << 20;
/// Time to read the rest of a good response. Closing with unread data resets the connection, which servers log.
const DRAIN_TIME: Duration = Duration::from_millis(20);

#[cfg(not(feature = "https"))]
const NO_HTTPS: &str =
    "this build of hastmon has no HTTPS: use http://, tcp:// or a command, or build with the feature https";

/// A parsed URL with its options. No error quotes the URL, which may hold credentials.
struct Endpoint {
    host: String,
    port: u16,
    /// The name that the certificate must have. `None` for plain HTTP.
    tls_name: Option<String>,
    request: Request<String>,
}

impl Endpoint {
    fn parse(http: &Http) -> Result<Self, String> {
        let (is_tls, rest) = match http.url.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            _ => return Err("the URL must start with http:// or https://".into()),
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (user, authority) = authority.rsplit_once('@').map_or((None, authority), |(user, rest)| (Some(user), rest));
        let (host, port) = split_authority(authority).ok_or(
            "the URL has an invalid host or port: write HOST, HOST:PORT or [IPV6]:PORT, and percent-encode / ? # in a password",
        )?;
        let host_header = http.host.as_deref().unwrap_or(authority);
        let (name, _) = split_authority(host_header).ok_or("the host option is invalid: write NAME or NAME:PORT")?;
        let path = format!("{}{path}", if path.starts_with('/') { "" } else { "/" });
        let path: Uri = path.parse().map_err(|_| "the URL has an invalid path: percent-encode special characters")?;
        let mut request = Request::get(path)
            .header(HOST, host_header)
            .header(USER_AGENT, concat!("hastmon/", env!("CARGO_PKG_VERSION")))
            .header(ACCEPT, "*/*")
            .header(CONNECTION, "close");
        if let Some(user) = user {
            let pair = format!("{user}{}", if user.contains(':') { "" } else { ":" });
            let pair: Vec<u8> = percent_encoding::percent_decode_str(&pair).collect();
            request = request.header(AUTHORIZATION, format!("Basic {}", base64::prelude::BASE64_STANDARD.encode(pair)));
        }
        Ok(Self {
            host,
            port: port.unwrap_or(if is_tls { 443 } else { 80 }),
            tls_name: is_tls.then_some(name),
            request: request.body(String::new()).map_err(|error| format!("cannot build the request: {error}"))?,
        })
    }
}

/// The host, without brackets, and the port.
fn split_authority(text: &str) -> Option<(String, Option<u16>)> {
    let authority: Authority = text.parse().ok()?;
    let port = match text.strip_prefix(authority.host())? {
        "" => None,
        rest => Some(rest.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)?),
    };
    let host = without_brackets(authority.host());
    (!host.is_empty() && !text.contains('@')).then(|| (host.to_owned(), port))
}

pub(crate) fn validate(http: &Http) -> Result<(), String> {
    // 1xx responses are interim and never end a request.
    if let Some(status) = http.status.iter().find(|status| !(200..=599).contains(*status)) {
        return Err(format!("{status} is not a final HTTP status: use 200 to 599"));
    }
    match Endpoint::parse(http)?.tls_name {
        None => Ok(()),
        #[cfg(feature = "https")]
        Some(name) => tls::validate(http, &name),
        #[cfg(not(feature = "https"))]
        Some(_) => Err(NO_HTTPS.into()),
    }
}

/// An HTTP probe.
pub(crate) struct Client {
    http: Http,
    #[cfg(feature = "https")]
    tls: tls::Connector,
}

impl Client {
    pub(crate) fn new(http: Http) -> Self {
        Self {
            http,
            #[cfg(feature = "https")]
            tls: tls::Connector::default(),
        }
    }

    pub(crate) async fn attempt(&mut self, context: &Context) -> Step<String> {
        let start = Instant::now();
        let Endpoint { host, port, tls_name, request } = Endpoint::parse(&self.http).map_err(Outcome::Failed)?;
        let stream = tcp::connect(context, &host, port).await?;
        // Otherwise the request waits for the acknowledgement of the last TLS handshake message.
        let _ = stream.set_nodelay(true);
        match tls_name {
            None => exchange(stream, request, &self.http, start).await,
            #[cfg(feature = "https")]
            Some(name) => {
                let stream = self.tls.connect(context, &self.http, &name, stream).await?;
                exchange(Box::new(stream), request, &self.http, start).await
            }
            #[cfg(not(feature = "https"))]
            Some(_) => Err(Outcome::Failed(NO_HTTPS.into())),
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
    http: &Http,
    start: Instant,
) -> Step<String> {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_HEADERS).title_case_headers(true);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(failure)?;
    let response = sender.send_request(request);
    let drive = async {
        // An error of the connection also reaches the response or its body.
        let _ = connection.await;
        pending().await
    };
    tokio::select! {
        result = async { judge(response.await.map_err(failure)?, http, start).await } => result,
        never = drive => never,
    }
}

async fn judge(response: Response<Incoming>, http: &Http, start: Instant) -> Step<String> {
    let status = response.status().as_u16();
    let summary = format!("HTTP {status} after {}", human(start.elapsed()));
    let is_expected = if http.status.is_empty() { (200..400).contains(&status) } else { http.status.contains(&status) };
    if !is_expected {
        return Err(Outcome::Failed(summary));
    }
    let mut body = Reader { body: response.into_body(), left: MAX_BODY };
    if let Some(text) = http.body.as_deref().filter(|text| !text.is_empty())
        && !body.contains(text.as_bytes()).await?
    {
        let place = if body.left == 0 { "the first 1 MiB of the body" } else { "the body" };
        return Err(Outcome::Failed(format!("{summary}, but the expected text is not in {place}")));
    }
    let _ = time::timeout(DRAIN_TIME, async { while let Ok(Some(_)) = body.next().await {} }).await;
    Ok(summary)
}

/// Reads a body piece by piece, up to a limit.
struct Reader {
    body: Incoming,
    left: usize,
}

impl Reader {
    async fn next(&mut self) -> Step<Option<Bytes>> {
        if self.left == 0 {
            return Ok(None);
        }
        let Some(frame) = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await else { return Ok(None) };
        let mut data = frame.map_err(failure)?.into_data().unwrap_or_default();
        data.truncate(self.left);
        self.left -= data.len();
        Ok(Some(data))
    }

    /// `text` must not be empty.
    async fn contains(&mut self, text: &[u8]) -> Step<bool> {
        let mut window = Vec::new();
        while let Some(data) = self.next().await? {
            window.extend_from_slice(&data);
            if window.windows(text.len()).any(|candidate| candidate == text) {
                return Ok(true);
            }
            // The text may continue in the next piece.
            window.drain(..window.len().saturating_sub(text.len()));
        }
        Ok(false)
    }
}

fn failure(error: hyper::Error) -> Outcome {
    if let Some(cause) = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        return Outcome::from_error("cannot read the response", cause);
    }
    Outcome::Failed(if error.is_parse() {
        format!("invalid HTTP response: {error}")
    } else if error.is_incomplete_message() || error.is_canceled() {
        "connection closed without a complete response".into()
    } else {
        format!("HTTP request failed: {error}")
    })
}
