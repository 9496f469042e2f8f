//! `hastmonctl upgrade`: checks the configuration and restarts the daemon with the installed version, without
//! interrupting resources. A daemon that cannot leave its resources running is replaced during a pause, and only if a
//! majority pins its votes for them. Resources paused by somebody else stay paused.

mod by_hand;
mod edits;
pub(crate) mod service;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use hastmon_core::pause::PauseDetails;
use hastmon_core::types::{Role, State};
use hastmon_core::wire::reply::{Entry, PauseReply, ResourceStatus};
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_core::wire::sentences::BY_UPGRADE;
use hastmon_host::config_file::{ConfigSource, options};
use hastmon_host::os::{clock, sysexits};
use hastmon_host::store::used_by;

use self::service::Service;
use crate::cli::CtlArgs;
use crate::client::{ControlError, about, control_path, done, operator, print, query_within, status};
use crate::waiting::Wait;

/// The version to upgrade to. hastmon and hastmonctl are installed together.
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The pause expires after this time, in case this program is killed. The systemd unit gives a daemon 240 s to stop and
/// 90 s to start.
const PAUSE_DURATION: Duration = Duration::from_secs(600);
/// How long to wait for the state to settle. The new daemon needs a heartbeat or two for its resources, and its peers
/// must reconnect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// This node's state for one resource, which must be restored after the restart.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ResourceSnapshot {
    name: String,
    role: Role,
    state: Option<State>,
    in_reach: Option<u32>,
    is_paused: bool,
    /// Another node whose upgrade has paused the resource and will resume it.
    upgraded_on: Option<String>,
    /// If the resource runs somewhere: the votes pinned for that node, and the votes needed.
    pinned: Option<(u32, u32)>,
}

impl ResourceSnapshot {
    fn all(entries: &[Entry<ResourceStatus>]) -> Vec<Self> {
        let of = |entry: &Entry<ResourceStatus>| {
            let status = entry.outcome.as_ref().ok()?;
            let detail = status.detail.as_ref()?;
            let pinned = detail
                .runs_on
                .as_ref()
                .map(|_| (detail.pinned_votes.as_ref().map_or(0, |(_, pinned)| *pinned), detail.needed));
            Some(Self {
                name: entry.resource.clone(),
                role: status.role,
                state: status.worker.as_ref().map(|worker| worker.state),
                in_reach: detail.reachable,
                is_paused: detail.pause.is_some(),
                upgraded_on: upgraded_on(&detail.node, detail.pause.as_ref()),
                pinned,
            })
        };
        entries.iter().filter_map(of).collect()
    }

    /// Whether role, state and reachable nodes are restored to those of `before`.
    fn is_restored(&self, before: &Self) -> bool {
        (self.role, self.state) == (before.role, before.state) && self.in_reach >= before.in_reach
    }
}

fn upgraded_on(me: &str, pause: Option<&(String, PauseDetails)>) -> Option<String> {
    pause.filter(|(node, paused)| node != me && paused.by.ends_with(BY_UPGRADE)).map(|(node, _)| node.clone())
}

/// Runs the command and returns the process exit code. `no_pause`: do nothing if the upgrade would need a pause.
pub(crate) fn upgrade(args: &CtlArgs, no_pause: bool) -> Result<u8, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let (config, mut checked) = crate::check::check(&source, args.control.as_deref(), false).inspect_err(|_| {
        log::error!("Nothing was done, and the daemon keeps running: hastmon {VERSION} cannot use the configuration.");
    })?;
    checked.excuse(&crate::check::ErrorKind::Lockout);
    // No fault of a `directory` line keeps its service from running, and its remedy may need an outage.
    for part in config.resources.iter().flat_map(|resource| resource.exec.file_parts()) {
        checked.excuse(&crate::check::ErrorKind::Part(part.to_string()));
    }
    if checked.has_errors() {
        print(&checked.text())?;
        log::error!("Nothing was done, and the daemon keeps running: fix the errors first.");
        return Ok(sysexits::CONFIG);
    }
    let control = control_path(args)?;
    let mut entries = match status(&control, &[ALL_RESOURCES.to_string()]) {
        Ok(entries) => entries,
        Err(why) => return refuse(sysexits::OSERR, &why),
    };
    let service = Service::find()?.filter(|service| service.is_active && owns_socket(service, &control));
    if let Some(why) = service.as_ref().and_then(version_mismatch) {
        return refuse(sysexits::UNAVAILABLE, &why);
    }
    let service = service.ok_or_else(|| by_hand::RunningDaemon::at(&control));
    if let Some(what) = service.as_ref().map_or_else(by_hand::RunningDaemon::already_upgraded, already_upgraded) {
        return done(&format!("{what}.\n{}{}", leftover_pause_notice(&entries), next_steps(&entries)));
    }
    if let Some(why) = edits::why_interrupts(&control, &config, &entries, checked.is_edited)? {
        return refuse(sysexits::REFUSED, &why);
    }
    // The next daemon will not have resources that were removed from the configuration.
    entries.retain(|entry| config.resource(&entry.resource).is_some());
    let service = match service {
        Ok(service) => service,
        Err(found) => return by_hand::replace(&control, found, &entries, &options(&args.common)),
    };
    let before = ResourceSnapshot::all(&entries);
    let code = match (service.leaves && about(&control).is_some_and(|about| about.can_leave), no_pause) {
        (true, _) => restart(&control, service.log, &before, || service.restart())?,
        (false, true) => {
            return refuse(
                sysexits::REFUSED,
                "the running daemon can be replaced only during a pause. To allow the pause, run: hastmonctl upgrade",
            );
        }
        (false, false) => match after_other_upgrades(&control, before) {
            Ok(before) => restart_with_pause(&control, &service, &before)?,
            Err(why) => return refuse(sysexits::REFUSED, &why),
        },
    };
    if code == sysexits::OK {
        print(&next_steps(&entries))?;
    }
    Ok(code)
}

/// The message to print if the service already runs the installed version.
fn already_upgraded(service: &Service) -> Option<String> {
    (service.runs_installed() == Some(true)).then(|| format!("hastmon {VERSION} is already running here"))
}

/// Whether the daemon on `control` belongs to the service. Assumes so if a PID is unknown.
fn owns_socket(service: &Service, control: &Path) -> bool {
    let answers = || about(control).and_then(|about| used_by(Path::new(&about.statedir)));
    service.pid.is_none_or(|pid| answers().is_none_or(|answers| answers == pid))
}

fn refuse(code: u8, why: &str) -> Result<u8, ControlError> {
    // The text has several lines, so print it without log formatting.
    hastmon_host::os::log::report(&format!("Nothing was done: {why}"));
    Ok(code)
}

/// An error message if the service would start a program other than the installed version.
fn version_mismatch(service: &Service) -> Option<String> {
    let (program, file) = (service.program.display(), service.defined_in.display());
    match service::version_of(&service.program) {
        Ok(version) if version == VERSION => None,
        Ok(version) => Some(format!(
            "{file} starts {program}, which is hastmon {version}; this hastmonctl is {VERSION}.\nIf they are left \
             from a manual installation, remove both, then: systemctl daemon-reload; hastmonctl upgrade"
        )),
        Err(error) => Some(format!("{file} starts {program}, which cannot be run: {error}")),
    }
}

/// Restarts the daemon without a pause and waits for the state to settle. The resources keep running meanwhile.
fn restart(
    control: &Path,
    log: &str,
    before: &[ResourceSnapshot],
    restart: impl FnOnce() -> io::Result<()>,
) -> Result<u8, ControlError> {
    let (began, _wait) = (clock::now(), Wait::new("hastmon is being restarted"));
    if let Err(error) = restart() {
        log::error!(
            "hastmon does not start again: {error}. The resources that run here will be stopped, and started on \
             another node. See: {log}"
        );
        return Ok(sysexits::UNAVAILABLE);
    }
    if let Some(name) = wait_until_settled(control, before) {
        log::error!(
            "{name} has not returned to its previous state after {} s. See: hastmonctl explain {name}",
            SETTLE_TIMEOUT.as_secs()
        );
        return Ok(sysexits::REFUSED);
    }
    done(&format!(
        "restarted: hastmon {VERSION}; all is as before after {:.1} s\n",
        clock::now().since(began).as_secs_f64()
    ))
}

/// Waits until no pause from another node's upgrade is left, and returns the state then. Such a pause could end during
/// the restart here, and its end arrives here only shortly after that node's command has finished.
fn after_other_upgrades(control: &Path, mut seen: Vec<ResourceSnapshot>) -> Result<Vec<ResourceSnapshot>, String> {
    let (until, _wait) = (clock::now() + SETTLE_TIMEOUT, Wait::new("the upgrade of another node has not ended"));
    while let Some((name, node)) = seen.iter().find_map(|seen| Some((&seen.name, seen.upgraded_on.as_ref()?))) {
        if clock::now() >= until {
            return Err(format!(
                "{name} is paused for the upgrade of {node}. Wait until that upgrade has ended; if it has failed, \
                 fix the cause, then run: hastmonctl resume all"
            ));
        }
        crate::sleep(POLL_INTERVAL);
        seen = ResourceSnapshot::all(&status(control, &[ALL_RESOURCES.to_string()])?);
    }
    Ok(seen)
}

/// Pauses the resources that are not paused, restarts the daemon, and resumes them once the state is restored.
fn restart_with_pause(control: &Path, service: &Service, before: &[ResourceSnapshot]) -> Result<u8, ControlError> {
    let lacks_votes =
        |seen: &&ResourceSnapshot| seen.is_paused && seen.pinned.is_some_and(|(pinned, needed)| pinned < needed);
    if let Some(ResourceSnapshot { name, .. }) = before.iter().find(lacks_votes) {
        let why = format!(
            "{name} is paused, and too few votes are kept for it: it would stop. See: hastmonctl explain {name}"
        );
        return refuse(sysexits::REFUSED, &why);
    }
    let ours: Vec<String> = before.iter().filter(|seen| !seen.is_paused).map(|seen| seen.name.clone()).collect();
    let began = clock::now();
    if !pause(control, &ours)? {
        resume(control, &ours)?;
        return refuse(sysexits::REFUSED, "with hastmon stopped here, the resources named above would be interrupted");
    }
    print(&format!("paused: {}\n", list(&ours)))?;
    if let Err(error) = service.restart() {
        log::error!(
            "hastmon does not start again: {error}. The resources keep running, but nothing fails over. See: {}. \
             When hastmon runs again: hastmonctl resume all",
            service.log
        );
        return Ok(sysexits::UNAVAILABLE);
    }
    let restarted = clock::now().since(began);
    print(&format!("restarted: hastmon {VERSION} runs after {:.1} s\n", restarted.as_secs_f64()))?;
    if let Some(name) = wait_until_settled(control, before) {
        log::error!(
            "{name} has not returned to its previous state after {} s. It stays paused for another {} minutes at \
             most, and nothing fails over meanwhile. See: hastmonctl status {name}. Then: hastmonctl resume all",
            SETTLE_TIMEOUT.as_secs(),
            PAUSE_DURATION.saturating_sub(clock::now().since(began)).as_secs() / 60
        );
        return Ok(sysexits::REFUSED);
    }
    if !resume(control, &ours)? {
        return Ok(sysexits::REFUSED);
    }
    done(&format!("resumed: {}, paused for {:.1} s\n", list(&ours), clock::now().since(began).as_secs_f64()))
}

/// Pauses the resources. Returns whether the daemon can be stopped without interrupting any, and logs the reasons if
/// not.
fn pause(control: &Path, names: &[String]) -> Result<bool, ControlError> {
    let by = format!("{}{BY_UPGRADE}", operator());
    change(control, names, &Request::Pause { resources: names.to_vec(), by, span: Some(PAUSE_DURATION) })
}

fn resume(control: &Path, names: &[String]) -> Result<bool, ControlError> {
    change(control, names, &Request::Resume { resources: names.to_vec() })
}

fn change(control: &Path, names: &[String], request: &Request) -> Result<bool, ControlError> {
    if names.is_empty() {
        return Ok(true);
    }
    // No timeout here: the daemon limits its own wait for the other nodes.
    let reply = query_within(control, request, PauseReply::decode, None)?;
    let wrong: Vec<&String> = reply.entries.iter().filter_map(|entry| entry.as_ref().err()).collect();
    wrong.iter().for_each(|why| log::error!("{why}"));
    Ok(wrong.is_empty())
}

/// Waits until all resources are back in their previous state. Returns the name of one that is not, after the timeout.
fn wait_until_settled(control: &Path, before: &[ResourceSnapshot]) -> Option<String> {
    let (until, wait) = (clock::now() + SETTLE_TIMEOUT, Wait::new("hastmon is starting"));
    loop {
        let now = status(control, &[ALL_RESOURCES.to_string()])
            .map(|entries| ResourceSnapshot::all(&entries))
            .unwrap_or_default();
        let is_restored =
            |before: &ResourceSnapshot| now.iter().any(|seen| seen.name == before.name && seen.is_restored(before));
        let other = before.iter().find(|before| !is_restored(before))?;
        if clock::now() >= until {
            return Some(other.name.clone());
        }
        wait.set(format!("{}: it has not returned to its previous state yet", other.name));
        crate::sleep(POLL_INTERVAL);
    }
}

/// Lists the names, or only their count if there are many.
fn list(names: &[String]) -> String {
    const MAX_LISTED: usize = 8;
    match names.len() {
        0 => "nothing".to_string(),
        1..=MAX_LISTED => names.join(" "),
        many => format!("{many} resources"),
    }
}

/// A notice if an interrupted upgrade on this node has left its pause in place.
fn leftover_pause_notice(entries: &[Entry<ResourceStatus>]) -> &'static str {
    let mut details = entries.iter().filter_map(|entry| entry.outcome.as_ref().ok()?.detail.as_ref());
    if details.any(|detail| is_of_upgrade_on(&detail.node, detail.pause.as_ref())) {
        "The pause set by an upgrade on this node is still active, so nothing fails over. If all is well, run: \
         hastmonctl resume all\n"
    } else {
        ""
    }
}

fn is_of_upgrade_on(me: &str, pause: Option<&(String, PauseDetails)>) -> bool {
    pause.is_some_and(|(node, paused)| node == me && paused.by.ends_with(BY_UPGRADE))
}

/// A reminder to upgrade the other nodes.
fn next_steps(entries: &[Entry<ResourceStatus>]) -> String {
    let details = entries.iter().filter_map(|entry| entry.outcome.as_ref().ok()?.detail.as_ref());
    let others =
        details.flat_map(|detail| detail.nodes.iter().filter(|of| of.node != detail.node).map(|of| of.node.as_str()));
    let others = Vec::from_iter(BTreeSet::from_iter(others));
    match others.as_slice() {
        [] => String::new(),
        others => format!("Repeat this on the other nodes, one at a time: {}\n", others.join(" ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(state: State, in_reach: u32) -> ResourceSnapshot {
        let state = Some(state);
        ResourceSnapshot {
            name: "web".into(),
            role: Role::Primary,
            state,
            in_reach: Some(in_reach),
            is_paused: false,
            upgraded_on: None,
            pinned: None,
        }
    }

    #[test]
    fn settled_means_same_state_and_as_many_reachable_nodes() {
        let before = seen(State::Run, 3);
        assert!(seen(State::Run, 3).is_restored(&before));
        assert!(!seen(State::Unknown, 3).is_restored(&before));
        assert!(!seen(State::Run, 2).is_restored(&before));
        assert!(seen(State::Run, 3).is_restored(&seen(State::Run, 2)), "more than before is no fault");
    }

    #[test]
    fn only_another_nodes_upgrade_pause_is_waited_for() {
        let of = |node: &str, by: &str| {
            upgraded_on(
                "a",
                Some(&(node.to_string(), PauseDetails { by: by.to_string(), since_unix_s: 0, left: None })),
            )
        };
        assert_eq!(of("b", "root (upgrade)").as_deref(), Some("b"));
        assert_eq!([of("a", "root (upgrade)"), of("b", "root"), upgraded_on("a", None)], [None, None, None]);
    }

    #[test]
    fn own_upgrade_pause_is_distinguished_from_others() {
        let of = |node: &str, by: &str| {
            let paused = PauseDetails { by: by.to_string(), since_unix_s: 0, left: None };
            is_of_upgrade_on("a", Some(&(node.to_string(), paused)))
        };
        assert_eq!([of("a", "root (upgrade)"), of("b", "root (upgrade)"), of("a", "root")], [true, false, false]);
    }

    #[test]
    fn few_names_are_listed_and_many_are_counted() {
        let names = |count: usize| (0..count).map(|number| format!("r{number}")).collect::<Vec<_>>();
        assert_eq!(
            (list(&[]).as_str(), list(&names(2)).as_str(), list(&names(1000)).as_str()),
            ("nothing", "r0 r1", "1000 resources")
        );
    }
}
