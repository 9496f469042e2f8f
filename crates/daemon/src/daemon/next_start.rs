//! Tests now and then whether the daemon would start with the files, host name and addresses that this host has now. A
//! running daemon needs none of them again, so their faults would otherwise show at the next reboot.

use std::net::TcpListener;
use std::time::Duration;

use hastmon_core::config::Host;
use hastmon_core::node::Input;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::{clock, thread};
use tokio::sync::mpsc;

use super::LoopEvent;

/// The time between two tests. A fault is reported at the second test that finds it, because files are edited in steps.
const INTERVAL: Duration = Duration::from_secs(4);
/// While there is a fault, an operator may be waiting to see that it is corrected.
const FAULT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this multiple of the time that a test takes, which matters with hundreds of resources.
const REST_FACTOR: u32 = 200;
/// The longest pause. A test may have been slow only because its disk was.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// Runs for the life of the process.
pub(super) async fn watch(to_loop: mpsc::Sender<LoopEvent>, source: ConfigSource, legacy_peers: bool) {
    let (mut suspected, mut reported, mut pause) = (false, None, INTERVAL);
    loop {
        tokio::time::sleep(pause).await;
        let (source, began) = (source.clone(), clock::now());
        // A host that cannot start a thread right now says nothing about its files.
        let Ok(fault) = thread::run("next start", move || test(&source, legacy_peers).err()).await else { continue };
        let interval = if reported.is_some() { FAULT_INTERVAL } else { INTERVAL };
        pause = (clock::now().since(began) * REST_FACTOR).clamp(interval, MAX_INTERVAL);
        let was_suspected = std::mem::replace(&mut suspected, fault.is_some());
        let fault = fault.filter(|_| was_suspected);
        if let Some(why) = fault.as_ref().filter(|_| fault != reported) {
            log::warn!("hastmon would not start again: {why}");
        }
        if fault.is_some() || reported.is_some() {
            reported.clone_from(&fault);
            let _ = to_loop.send(LoopEvent::Input(Input::NextStartChecked(fault))).await;
        }
    }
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
