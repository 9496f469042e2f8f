//! Carries one request and its reply over a session between two nodes. Either may be larger than a network message, so
//! it travels in pieces. An empty list is a sign of life during a long command.

use std::time::Duration;

use hastmon_core::wire::nv::List;
use tokio::time::timeout;

use crate::net::multipath::{LinkEvent, PeerLink};

/// The field by which a status inquiry announces a request, and by which the answer accepts it.
pub const CONTROL: &str = "control";
/// The size of a piece in bytes. It fits into a network message.
pub const PIECE: usize = 60 << 10;
/// The interval between signs of life.
pub const KEEPALIVE: Duration = Duration::from_secs(2);
/// A node that sends or reads nothing for this long has failed.
const SILENCE: Duration = Duration::from_secs(10);

/// Sends a list of any size.
pub async fn send(link: &mut PeerLink, message: &List) -> Result<(), String> {
    for piece in message.encode().chunks(PIECE) {
        send_one(link, &List::new().with_u8s("piece", piece)).await?;
        // Encryption takes time, and heartbeats come first.
        tokio::task::yield_now().await;
    }
    send_one(link, &List::new().with_flag("end", true)).await
}

/// Sends one network message.
pub async fn send_one(link: &mut PeerLink, message: &List) -> Result<(), String> {
    timeout(SILENCE, link.send(message)).await.map_err(|_| silent())?.map_err(|error| error.to_string())
}

/// Receives a list of at most `limit` bytes.
pub async fn receive(link: &mut PeerLink, limit: usize) -> Result<List, String> {
    let mut bytes = Vec::new();
    loop {
        let event = timeout(SILENCE, link.recv()).await.map_err(|_| silent())?.map_err(|error| error.to_string())?;
        let LinkEvent::Message(message) = event else { continue };
        bytes.extend_from_slice(message.u8s("piece").unwrap_or_default());
        if bytes.len() > limit {
            return Err(format!("the message is larger than {limit} bytes"));
        }
        if message.flag("end") {
            return List::decode(&bytes).map_err(|error| error.to_string());
        }
        tokio::task::yield_now().await;
    }
}

fn silent() -> String {
    format!("it has been silent for {} s", SILENCE.as_secs())
}
