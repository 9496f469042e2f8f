//! Maps each HTTP request to its response. No request changes anything.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::parse_size;
use hastmon_host::os::clock;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONNECTION, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use tokio::sync::{mpsc, oneshot};

use super::board::{Board, Verdict};
use super::clients::{Client, Clients, Use};
use super::collector::{Document, Job};
use super::hosts::KnownHosts;
use super::response::{Body, Response, line, ok};
use crate::daemon::metrics::text::CONTENT_TYPE as METRICS;

/// A document that takes longer is answered with 503, before the idle timeout closes the connection.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(8);
/// A stream that falls this many events behind is closed. The browser reconnects and gets the current state.
const MAX_QUEUED_EVENTS: usize = 4;

const JSON: &str = "application/json";
const SCRIPT: &str = "text/javascript; charset=utf-8";
/// The path, type and content of each file of the page.
const FILES: [(&str, &str, &str); 9] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/elements.js", SCRIPT, include_str!("page/elements.js")),
    ("/resources.js", SCRIPT, include_str!("page/resources.js")),
    ("/network.js", SCRIPT, include_str!("page/network.js")),
    ("/periods.js", SCRIPT, include_str!("page/periods.js")),
    ("/timeline.js", SCRIPT, include_str!("page/timeline.js")),
];

const UNKNOWN_PATH: &str = "not found; the paths are /, /primary/RESOURCE, /replica/RESOURCE, /health, /metrics, \
    /status.json, /cluster.json and /events";
const UNKNOWN_HOST: &str = "unknown host name, refused to prevent DNS rebinding; use this node's IP address, or its \
    name as written in hastmon.conf";

/// The server's part of the configuration.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) address: SocketAddr,
    pub(super) board: Board,
    pub(super) hosts: KnownHosts,
}

/// The state that all connections share.
pub(super) struct Router {
    pub(super) site: RefCell<Site>,
    pub(super) clients: Clients,
    pub(super) collector: mpsc::Sender<Job>,
}

impl Router {
    pub(super) async fn respond(&self, client: &Rc<Client>, request: Request<Incoming>) -> Response {
        client.mark_active();
        if ![Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method()) {
            let mut response = line(StatusCode::METHOD_NOT_ALLOWED, "this server is read-only: use GET");
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
            return response;
        }
        if let Some(response) = health(&self.site.borrow().board, request.uri()) {
            return response;
        }
        // Browsers always send the header.
        let is_known = request.headers().get(HOST).is_none_or(|host| self.site.borrow().hosts.allow(host.as_bytes()));
        let large = match request.uri().path() {
            // Collectors use any name, as they do with the `metrics` setting.
            "/metrics" => self.document(client, Document::Metrics, METRICS).await,
            _ if !is_known => return line(StatusCode::FORBIDDEN, UNKNOWN_HOST),
            "/status.json" => self.document(client, Document::Status, JSON).await,
            "/cluster.json" => self.document(client, Document::Cluster, JSON).await,
            "/events" => self.events(client),
            path => return file(path),
        };
        let mut response = large.unwrap_or_else(|why| line(StatusCode::SERVICE_UNAVAILABLE, why));
        // Closing the connection ends its reservation.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }

    fn submit(&self, client: &Client, wanted: Use, job: Job) -> Result<(), &'static str> {
        let is_accepted = self.clients.reserve(client, wanted) && self.collector.try_send(job).is_ok();
        if is_accepted { Ok(()) } else { Err("too many clients; try again later") }
    }

    async fn document(&self, client: &Client, which: Document, kind: &'static str) -> Result<Response, &'static str> {
        let (reply, content) = oneshot::channel();
        self.submit(client, Use::Document, Job::Get(which, reply))?;
        match tokio::time::timeout(DOCUMENT_TIMEOUT, content).await {
            Ok(Ok(content)) => Ok(ok(kind, Body::whole(content))),
            _ => Err("the daemon does not respond"),
        }
    }

    fn events(&self, client: &Rc<Client>) -> Result<Response, &'static str> {
        let (sender, events) = mpsc::channel(MAX_QUEUED_EVENTS);
        self.submit(client, Use::Stream, Job::Watch(sender))?;
        let mut response = ok("text/event-stream", Body::Events(events, Rc::clone(client)));
        // Otherwise nginx, as a reverse proxy, holds the events back.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        Ok(response)
    }
}

fn file(path: &str) -> Response {
    match FILES.into_iter().find(|(known, ..)| *known == path) {
        Some((_, content_type, content)) => ok(content_type, Body::whole(content)),
        None => line(StatusCode::NOT_FOUND, UNKNOWN_PATH),
    }
}

/// The response of a health endpoint; `None` for any other path.
fn health(board: &Board, uri: &Uri) -> Option<Response> {
    let respond = |verdict: Verdict| match verdict {
        Ok(why) => line(StatusCode::OK, &why),
        Err(why) => line(StatusCode::SERVICE_UNAVAILABLE, &why),
    };
    if uri.path() == "/health" {
        return Some(respond(board.health(clock::now())));
    }
    let (endpoint, name) = uri.path().strip_prefix('/')?.split_once('/')?;
    let resource = percent_decode_str(name).decode_utf8().ok().and_then(|name| board.resource(&name));
    Some(match (endpoint, resource, max_lag(uri)) {
        ("primary" | "replica", None, _) => line(StatusCode::NOT_FOUND, "this node has no such resource"),
        ("primary", Some(resource), _) => respond(resource.primary(clock::now())),
        ("replica", Some(resource), Some(limit)) => respond(resource.replica(clock::now(), limit)),
        ("replica", ..) => line(StatusCode::BAD_REQUEST, "the only parameter is lag, with a size: ?lag=1MB"),
        _ => return None,
    })
}

/// The lag limit in bytes. `None` for any other query, because a misspelt limit must not mean that there is none.
fn max_lag(uri: &Uri) -> Option<u64> {
    match uri.query() {
        None | Some("") => Some(u64::MAX),
        Some(query) => parse_size(query.strip_prefix("lag=")?),
    }
}
