//! `hastmonctl is-primary`: the guard of a scheduled job. It uses a socket that is open to all users.

use std::collections::BTreeMap;
use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use hastmon_core::config::DEFAULT_CONTROL;
use hastmon_host::os::{clock, sysexits};
use hastmon_host::store::file_name::beside;
use hastmon_part::detached::DetachMark;

use crate::cli::CtlArgs;
use crate::client::{ControlError, control_in_use};
use crate::replies::no_resource;
use crate::waiting::Wait;

/// How long to wait for the daemon. A job must not be left out because the daemon is being restarted.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn is_primary(args: &CtlArgs, name: &str) -> Result<u8, ControlError> {
    let control = match control_in_use(args) {
        // The daemon may use another file, which this user cannot read.
        Err(ControlError::Load(_)) => DEFAULT_CONTROL.into(),
        found => found?,
    };
    let (path, until) = (beside(&control, "primary"), clock::now() + TIMEOUT);
    let _wait = Wait::new("hastmon on this host does not answer, and may be restarting");
    let (node, all) = loop {
        match ask(&path) {
            Ok(answer) => break answer,
            Err(_) if clock::now() < until => crate::sleep(RETRY_INTERVAL),
            Err(error) => {
                let why = format!("{error}. If hastmon has another control socket, add --control PATH");
                return Err(ControlError::Unreachable { path, why });
            }
        }
    };
    // The jobs of a detached resource belong to the host that still runs it.
    if DetachMark::new(name, &node).is_set() {
        return Ok(sysexits::OK);
    }
    Ok(match all.get(name) {
        Some(true) => sysexits::OK,
        Some(false) => sysexits::REFUSED,
        None => {
            log::error!("{}", no_resource(name, all.keys().map(String::as_str)));
            sysexits::NOINPUT
        }
    })
}

/// The node's name, and whether each resource runs there.
fn ask(path: &Path) -> io::Result<(String, BTreeMap<String, bool>)> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(serde_json::from_reader(BufReader::new(stream))?)
}
