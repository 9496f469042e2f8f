//! Tests now and then whether the daemon would start with the files, host name and addresses that this host has now. A
//! running daemon needs none of them again, so their faults would otherwise show at the next reboot.

use std::net::TcpListener;
use std::time::Duration;

use hastmon_core::config::Host;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::{clock, thread};
use hastmon_host::script::printable;
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Source};
use hastmon_replica::message::Message;
use tokio::sync::mpsc;

use super::schedule::Pace;
use crate::daemon::LoopEvent;

const INTERVAL: Duration = Duration::from_secs(4);
const PACE: Pace = Pace {
    settle: INTERVAL,
    first_pause: INTERVAL,
    needs_confirmation: true,
    interval: INTERVAL,
    // An operator may be waiting to see that the fault is corrected.
    open_interval: Duration::from_secs(1),
    average_pause: Duration::ZERO,
};
/// Each heartbeat carries the error, so it is cut after this many characters.
const MAX_ERROR_CHARS: usize = 300;

/// Runs for the life of the process.
pub(in crate::daemon) async fn watch(to_loop: mpsc::Sender<LoopEvent>, source: ConfigSource, legacy_peers: bool) {
    let node = source.node();
    let finding = |why: String| {
        let summary = Message::public(format!("hastmon on {node} would not start again"));
        let mut why = printable::line(&why);
        if let Some((end, _)) = why.char_indices().nth(MAX_ERROR_CHARS) {
            why.replace_range(end.., "…");
        }
        Finding::new(CauseName::NextStartFails, false, summary).because(why).run(node, "hastmonctl check".into())
    };
    let check = async || {
        let (source, began) = (source.clone(), clock::now());
        // A host that cannot start a thread right now says nothing about its files.
        let fault = thread::run("next start", move || test(&source, legacy_peers).err()).await.ok()?;
        Some((Vec::from_iter(fault.map(&finding)), clock::now().since(began)))
    };
    let log = |new: &Finding| log::warn!("hastmon would not start again: {}", new.detail);
    super::repeat((Source::NextStart, PACE), to_loop, check, log).await;
}

fn test(source: &ConfigSource, legacy_peers: bool) -> Result<(), String> {
    let config = source.load_for_next_start()?;
    if let Some(why) = config.why_not_legacy().filter(|_| legacy_peers) {
        return Err(why);
    }
    // At a start, the saved addresses of a name replace a name service that fails.
    match config.listen.host {
        Host::Ip(address) if !address.is_unspecified() => {
            TcpListener::bind((address, 0)).map(drop).map_err(|error| format!("cannot listen on {address}: {error}"))
        }
        _ => Ok(()),
    }
}
