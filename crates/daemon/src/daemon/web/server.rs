//! The HTTP thread: listens on the configured address and serves each connection with hyper.

use std::cell::RefCell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::clients::{Client, Clients};
use super::collector::Job;
use super::routes::{Router, Site};
use crate::daemon::sockets;

/// The longest request with its headers, in bytes. Browsers also send the cookies of other services on this host.
const MAX_REQUEST: usize = 32 << 10;
/// The delay after a failure to listen or to accept. It is shorter than the check interval of a load balancer.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves the latest site until the channel is closed.
pub(super) async fn run(mut sites: mpsc::UnboundedReceiver<Site>, collector: mpsc::Sender<Job>) {
    let Some(site) = sites.recv().await else { return };
    let router = Rc::new(Router { site: RefCell::new(site), clients: Clients::default(), collector });
    while !sites.is_closed() {
        let address = router.site.borrow().address;
        let follow_reloads = async {
            while let Some(site) = sites.recv().await {
                let has_moved = site.address != address;
                router.site.replace(site);
                if has_moved {
                    break;
                }
            }
        };
        tokio::select! {
            () = follow_reloads => {}
            () = accept_all(address, &router) => {}
        }
    }
}

/// Keeps trying, because a port in use must not keep a resource from running, and the address may appear later.
async fn listen(address: SocketAddr) -> TcpListener {
    let mut is_logged = false;
    loop {
        match sockets::bind(address, None) {
            Ok(listener) => {
                log::info!("the status page is at http://{address}/");
                return listener;
            }
            Err(_) if is_logged => {}
            Err(error) => log::error!(
                "no status page or health endpoints: cannot listen on {address}: {error}; retrying. Does the address \
                 belong to this host, and is the port free?"
            ),
        }
        is_logged = true;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Never returns. Cancelling it closes the listener and its connections.
async fn accept_all(address: SocketAddr, router: &Rc<Router>) {
    let listener = listen(address).await;
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                connections.spawn_local(serve(stream, router.clients.admit(from.ip()), Rc::clone(router)));
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
        while connections.try_join_next().is_some() {}
        // Answer this connection before a burst of later ones can push it out.
        tokio::task::yield_now().await;
    }
}

async fn serve(stream: TcpStream, client: Rc<Client>, router: Rc<Router>) {
    let _ = stream.set_nodelay(true);
    let (client, router) = (&client, &router);
    let service = service_fn(move |request| async move { Ok::<_, Infallible>(router.respond(client, request).await) });
    // Some checkers close their sending side right after the request.
    let connection = http1::Builder::new()
        .half_close(true)
        .max_buf_size(MAX_REQUEST)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        // Errors are not logged: load balancers reset their connections all the time.
        _ = connection => {}
        () = client.expired() => {}
    }
}
