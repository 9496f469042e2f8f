//! The receiver of the cluster's alerts, and the check of the last alert of each round.

use std::net::TcpListener;
use std::time::Duration;

use crate::report::{Check, Finding};
use crate::site::{CLIENT_HOST, Site, address};
use crate::support::webhook::Webhook;
use crate::waiting::within;

const PORT: u16 = 8471;
pub(crate) const TOPIC: &str = "/soak";
/// hastmon delays the all-clear by up to five minutes if the same problem keeps returning.
pub(crate) const ALL_CLEAR_LIMIT: Duration = Duration::from_secs(6 * 60);

pub(crate) fn line() -> String {
    format!("alert http://{}:{PORT}{TOPIC}\n", address(CLIENT_HOST))
}

pub(crate) fn start(site: &Site) -> Webhook {
    Webhook::start(site.hosts.inside(CLIENT_HOST, || TcpListener::bind((address(CLIENT_HOST), PORT)).unwrap()))
}

/// Once the cluster is well, the last alert must say so.
pub(crate) fn check_all_clear(receiver: &Webhook, limit: Duration) -> Result<(), Finding> {
    let last = || receiver.messages(TOPIC).pop();
    if within(limit, || last().is_none_or(|text| text.starts_with("OK: all is well again"))) {
        return Ok(());
    }
    Err((Check::NoAllClear, format!("OK, but the last alert is {:?}", last())))
}
