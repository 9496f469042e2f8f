//! Sends one GET request over a fresh connection, without proxies or redirects.

use std::time::Duration;

use base64::Engine as _;
use hastmon_config::time::HumanDuration;
use hyper::Uri;
use hyper::http::uri::Authority;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{self, Instant};

use crate::context::{Context, without_brackets};
use crate::outcome::{Outcome, Step};
use crate::probe::Http;
use crate::response::Response;
use crate::tcp;
#[cfg(feature = "https")]
use crate::tls;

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
    request: String,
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
        let version = env!("CARGO_PKG_VERSION");
        let mut request = format!("GET {path} HTTP/1.1\r\nHost: {host_header}\r\nUser-Agent: hastmon/{version}\r\n");
        if let Some(user) = user {
            let pair = format!("{user}{}", if user.contains(':') { "" } else { ":" });
            let pair: Vec<u8> = percent_encoding::percent_decode_str(&pair).collect();
            request += &format!("Authorization: Basic {}\r\n", base64::prelude::BASE64_STANDARD.encode(pair));
        }
        Ok(Self {
            host,
            port: port.unwrap_or(if is_tls { 443 } else { 80 }),
            tls_name: is_tls.then_some(name),
            request: request + "Accept: */*\r\nConnection: close\r\n\r\n",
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
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: String,
    http: &Http,
    start: Instant,
) -> Step<String> {
    // A responder may answer and close without reading. If it has not answered, the read reports that.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.flush().await;
    judge(Response::read(stream).await?, http, start).await
}

async fn judge(mut response: Response<impl AsyncRead + Unpin>, http: &Http, start: Instant) -> Step<String> {
    let status = response.status;
    let summary = format!("HTTP {status} after {}", HumanDuration(start.elapsed()));
    let is_expected = if http.status.is_empty() { (200..400).contains(&status) } else { http.status.contains(&status) };
    if !is_expected {
        return Err(Outcome::Failed(summary));
    }
    if let Some(text) = http.body.as_deref().filter(|text| !text.is_empty())
        && !response.contains(text.as_bytes()).await?
    {
        let place = if response.is_cut_off() { "the first 1 MiB of the body" } else { "the body" };
        return Err(Outcome::Failed(format!("{summary}, but the expected text is not in {place}")));
    }
    let _ = time::timeout(DRAIN_TIME, async { while let Ok(Some(_)) = response.next().await {} }).await;
    Ok(summary)
}
