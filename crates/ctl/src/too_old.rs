//! Finds a daemon or a worker that is too old for the installed version.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_cluster::call::{CallError, REPORT, json_of, op};
use hastmon_cluster::view::report::NodeFacts;
use hastmon_core::types::Role;
use hastmon_core::wire::MissingField;
use hastmon_core::wire::last_release::{LAST_RELEASE, is_too_old};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{Entry, ResourceStatus, StatusReply};
use hastmon_host::config_file::shell_quote;
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;

use crate::client::{about, call};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const GUIDE: &str = "/usr/share/doc/hastmon/docs/upgrade.md";
/// The time for the report of a node that the daemon hears.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the installed version must not replace the daemon yet. Each text has the step to take.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("{0}")]
    TooOld(String),
    /// The first prerelease answers no request for a report. Any other node may only be restarting.
    #[error(
        "{0} is in contact, but does not report its version. If that is before {LAST_RELEASE}, upgrade it to that \
         release first. Otherwise see: hastmonctl cluster"
    )]
    Unknown(String),
}

/// Checks the daemon, its workers, and the nodes that it hears. `entries`: its status of all resources. Any other node
/// gives it no vote, and is refused when it returns.
pub(crate) fn check(control: &Path, entries: &[Entry<ResourceStatus>]) -> Result<(), Obstacle> {
    // With --legacy-peers, the other nodes may run 0.3, and the caller refuses in any case.
    if about(control).is_some_and(|about| !about.can_leave) {
        return Ok(());
    }
    let mut heard = BTreeSet::new();
    for detail in entries.iter().filter_map(|entry| entry.outcome.as_ref().ok()?.detail.as_ref()) {
        let peers = detail.nodes.iter().filter(|of| of.node != detail.node && of.role.is_some());
        heard.extend(peers.map(|of| Some(of.node.as_str())));
    }
    let (mut old, mut unknown) = (Vec::new(), None);
    for node in [None].into_iter().chain(heard) {
        let name = node.unwrap_or("this node");
        match facts_of(control, node) {
            Ok(facts) if is_too_old(&facts.version) => old.push(format!("{name} runs hastmon {}", facts.version)),
            Ok(_) => {}
            Err(CallError::TooOld(_)) => {
                old.push(format!("{name} runs an early prerelease"));
                // Such a daemon cannot ask the others either.
                if node.is_none() {
                    break;
                }
            }
            Err(_) => unknown = Some(name),
        }
    }
    if !old.is_empty() {
        return Err(Obstacle::TooOld(format!(
            "{}. hastmon {VERSION} cannot work with that.\nUpgrade all nodes to {LAST_RELEASE} first. See: {GUIDE}",
            old.join(", ")
        )));
    }
    match (old_workers(entries), unknown) {
        (Some(why), _) => Err(Obstacle::TooOld(why)),
        (None, Some(node)) => Err(Obstacle::Unknown(node.to_string())),
        (None, None) => Ok(()),
    }
}

/// Reads a status reply, and the version of the daemon that has sent it.
pub(crate) fn status_and_version(list: &List) -> Result<(StatusReply, Option<String>), MissingField> {
    Ok((StatusReply::decode(list)?, list.str("version").map(str::to_owned)))
}

/// Adds a finding to the status of a local daemon that is too old. Its own cannot be read, so all would look well.
pub(crate) fn with_version_checked(control: &Path, (mut reply, version): (StatusReply, Option<String>)) -> StatusReply {
    // The last release and older ones give their version only in a report.
    if let Some(version) = version.or_else(|| Some(facts_of(control, None).ok()?.version))
        && let Err(why) = check_version(&version)
        && let StatusReply::Entries(entries) = &mut reply
    {
        for detail in entries.iter_mut().filter_map(|entry| entry.outcome.as_mut().ok()?.detail.as_mut()) {
            detail.findings.push(Finding::new(CauseName::ConfigurationDiffers, true, why.to_string()));
        }
    }
    reply
}

/// Refuses a local daemon of this version if it is too old.
pub(crate) fn check_version(version: &str) -> Result<(), CallError> {
    if is_too_old(version) {
        return Err(CallError::TooOld(format!(
            "this node runs hastmon {version}, which is too old for hastmonctl {VERSION}. Upgrade all nodes to \
             {LAST_RELEASE} first. See: {GUIDE}"
        )));
    }
    Ok(())
}

fn facts_of(control: &Path, node: Option<&str>) -> Result<NodeFacts, CallError> {
    json_of(&call(control, node, &op(REPORT), REPORT_TIMEOUT)?)
}

/// The worker of a primary outlives its daemon, and so keeps the program that has started it. Without a standby, no step
/// would replace it and keep the service up, so the next daemon adopts or replaces it.
fn old_workers(entries: &[Entry<ResourceStatus>]) -> Option<String> {
    let (mut current, mut steps) = (BTreeSet::new(), String::new());
    for Entry { resource, outcome } in entries {
        let Ok(ResourceStatus { role: Role::Primary, workerpid, detail: Some(detail), .. }) = outcome else { continue };
        if !detail.standbys.iter().any(|standby| standby.causes.is_empty()) {
            continue;
        }
        let program = hastmon_sys::proc::path(workerpid, "exe");
        // Without /proc, the next daemon replaces such a worker. Another user's program must not be run.
        let Ok((link, file)) =
            std::fs::symlink_metadata(&program).and_then(|link| Ok((link, std::fs::metadata(&program)?)))
        else {
            continue;
        };
        if link.uid() != rustix::process::geteuid().as_raw() || current.contains(&(file.dev(), file.ino())) {
            continue;
        }
        match version_of(&program) {
            Ok(version) if is_too_old(&version) => {
                steps += &format!("\n  hastmonctl switchover {}     # its worker is {version}", shell_quote(resource));
            }
            _ => _ = current.insert((file.dev(), file.ino())),
        }
    }
    (!steps.is_empty()).then(|| {
        format!("a worker here is too old for hastmon {VERSION}. To replace it, run this, and then hastmonctl upgrade:{steps}")
    })
}

/// The version of a `hastmon` executable, without its commit.
///
/// # Errors
/// If the program cannot be run or does not print a version.
pub(crate) fn version_of(program: &Path) -> io::Result<String> {
    let output = Command::new(program).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut words = text.split_whitespace();
    match (words.next(), words.next()) {
        (Some("hastmon"), Some(version)) => Ok(version.to_string()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
