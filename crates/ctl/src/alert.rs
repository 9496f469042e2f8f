//! `hastmonctl alert --test`: has the daemons send a test, because each of them may have to send a real alert.

use std::path::Path;

use hastmon_cluster::call::{self, CallError, checked, json_of};
use hastmon_host::alert::delivery::{TIMEOUT, TestResults};
use hastmon_host::os::log::clean;

use crate::client::{self, ControlError, print};
use crate::cluster;

fn request(control: &Path, node: &str) -> Result<TestResults, CallError> {
    json_of(&checked(client::call(control, Some(node), &call::op(call::ALERT_TEST), TIMEOUT * 2)?)?)
}

/// Tests one node, or all. The exit code is 1 if a delivery fails, or if there is none.
pub(crate) fn test(control: &Path, only: Option<&str>) -> Result<u8, ControlError> {
    let nodes: Vec<String> = match only {
        Some(node) => vec![node.to_owned()],
        None => cluster::fetch(control)?.nodes.into_iter().map(|node| node.name).collect(),
    };
    let (mut has_sent, mut has_failed) = (false, false);
    for node in &nodes {
        let say = |text: &str| print(&(clean(&format!("{node}: {text}")) + "\n"));
        let results = match request(control, node) {
            Ok(results) => results,
            Err(error) => {
                has_failed = true;
                say(&format!("NOT SENT: {error}"))?;
                continue;
            }
        };
        if results.is_empty() {
            say("no alert line is in effect there")?;
        }
        for (to, result) in results {
            has_sent |= result.is_ok();
            has_failed |= result.is_err();
            match result {
                Ok(()) => say(&format!("sent to {to}"))?,
                Err(why) => say(&format!("NOT SENT to {to}: {why}"))?,
            }
        }
    }
    if !has_sent && !has_failed {
        log::error!("Nothing was sent. Add a line such as `alert ops@example.org`, and run: hastmonctl apply");
    }
    Ok(u8::from(has_failed || !has_sent))
}
