//! The receiver of the cluster's alerts, and the check of the last alert of each round.

use std::net::TcpListener;
use std::time::Duration;

use crate::cluster::report::{Check, Finding};
use crate::cluster::site::{CLIENT_HOST, Site, address};
use crate::waiting::within;
use crate::webhook::Webhook;

const PORT: u16 = 8471;
pub const TOPIC: &str = "/soak";
/// hastmon delays the all-clear by up to five minutes if the same problem keeps returning.
pub const ALL_CLEAR_LIMIT: Duration = Duration::from_secs(6 * 60);

pub fn line() -> String {
    format!("alert http://{}:{PORT}{TOPIC}\n", address(CLIENT_HOST))
}

pub fn start(site: &Site) -> Webhook {
    Webhook::start(site.hosts.inside(CLIENT_HOST, || TcpListener::bind((address(CLIENT_HOST), PORT)).unwrap()))
}

/// Once the cluster is well, the last alert must say so.
pub fn check_all_clear(receiver: &Webhook, limit: Duration) -> Result<(), Finding> {
    let last = || receiver.messages(TOPIC).pop();
    if within(limit, || last().is_none_or(|text| text.starts_with("OK: all is well again"))) {
        return Ok(());
    }
    Err((Check::NoAllClear, format!("OK, but the last alert is {:?}", last())))
}
