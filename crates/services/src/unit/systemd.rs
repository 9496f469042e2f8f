//! Starts, stops and checks a systemd unit.
//!
//! At shutdown, systemd stops the unit only after hastmon has exited, but hastmon stops the unit before it exits. So
//! nothing here may wait for systemd's own ordering: hence `--job-mode=ignore-dependencies`.

mod boot;
mod images;
mod restarts;
mod stop_commands;
mod upgrades;
mod upkeep;

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use hastmon_config::masked_output;
use hastmon_part::adoption::Adoption;
use hastmon_part::footprint::Footprint;
use hastmon_part::service_manager::{CommandOutput, now, run, run_systemctl, search_path, sleep, stop_deadlines};
use hastmon_part::watch::{Trigger, WATCHED_CHECK_INTERVAL, Watch};
use hastmon_part::{Part, PartState};
use hastmon_sys::{control_group, poll};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::dependencies::{self, BootChain};
use super::drop_in::UnitGuard;
use super::environment::declared_variables;
use super::family::{PROPERTIES, UnitFamily, UnitProperties};
use super::migrate;
use crate::container::CHECK_INTERVAL;
use crate::container::of_unit::{self, Containers, Ending, survey};

/// The unit type suffixes. A name without one is a service.
const UNIT_TYPES: [&str; 11] =
    ["service", "socket", "target", "device", "mount", "automount", "swap", "path", "timer", "slice", "scope"];
/// The directories with most of a host's units. Listing all units through systemd takes over a second.
const UNIT_DIRECTORIES: [&str; 4] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// The largest edit distance at which a similar unit name is suggested.
const MAX_TYPOS: usize = 2;
/// The maximum depth to which members of members are followed. One level has always been enough, and each costs a call.
const MAX_DEPTH: usize = 8;
/// The maximum length of a unit name.
const MAX_NAME_LEN: usize = 255;
/// A program that cannot work exits within this time, although systemd has already reported it as started.
const STARTUP_GRACE: Duration = Duration::from_millis(100);
/// The time that an engine has to say whether a container runs, outside of a stop. It is half the default
/// `status_timeout`.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two searches for the containers of a stopped unit. Each one runs Compose, which is slow.
const STRAY_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The time that engines usually need to remove a container or a Compose project without a grace period.
const CONTAINER_KILL_TIME: Duration = Duration::from_secs(3);
/// The time for stopping an active unit whose containers are gone, before it is started again.
const EMPTY_STOP_TIME: Duration = Duration::from_secs(20);
/// The start of an optional unit is awaited for this long. systemd then continues it alone.
const OPTIONAL_START_TIME: Duration = Duration::from_secs(2);
/// Queues a stop without waiting for it.
const STOP_LATER: [&str; 3] = ["stop", "--no-block", "--job-mode=ignore-dependencies"];
/// The number of kill rounds. Commands that systemd runs after a service has exited may hang too.
const KILL_ROUNDS: u32 = 3;
/// The polling interval while waiting for a stop. Each poll takes systemd and `systemctl` about 10 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between kills of a control group. A killed process exits within a few of these.
const KILL_INTERVAL: Duration = Duration::from_millis(2);
/// The timeout for reading the journal. A large journal may be slow, and the error must be reported in time.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of journal lines quoted in an error.
const JOURNAL_LINES: &str = "3";

/// A unit of systemd.
pub(crate) struct Systemd {
    /// The unit name as configured.
    name: String,
    resource: String,
    /// All units of the resource, as configured.
    siblings: Vec<String>,
    /// The search path for `systemctl`.
    path: OsString,
    /// /run, or a temporary directory in tests.
    run: PathBuf,
    /// The family as the check has found it.
    checked: OnceLock<UnitFamily>,
}

impl Systemd {
    pub(crate) fn new(name: String, resource: String, siblings: Vec<String>) -> Self {
        Self { name, resource, siblings, path: search_path(), run: PathBuf::from("/run"), checked: OnceLock::new() }
    }
}

impl Adoption for Systemd {
    fn adopt(&self) -> Result<(), String> {
        self.disable()?;
        // For a running unit, `start` only installs the guard and the permission.
        if self.runs_unmanaged() { self.start() } else { Ok(()) }
    }

    fn check_adoptable(&self) -> Result<(), String> {
        let family = self.check_usable()?;
        if boot::can_disable(&family.unit) { self.check_images(&family) } else { self.check() }
    }

    /// Starts the unit without its guard, which the upkeep may remove at any moment.
    fn undo_adoption(&self) -> Result<(), String> {
        Adoption::give_back(self)?;
        let output = self.systemctl(&["start"], &[full_name(&self.name)?.as_str()], None)?;
        if output.status.success() { Ok(()) } else { Err(format!("systemctl start failed: {}", output.first_line())) }
    }

    fn runs_unmanaged(&self) -> bool {
        let (Ok(family), Ok(guard)) = (self.query(), self.guard()) else { return false };
        family.state() == PartState::Running && !guard.path(family.unit.id()).exists()
    }

    fn give_back(&self) -> Result<Vec<String>, String> {
        self.release()?;
        if let Some(note) = boot::how_to_enable_generated(&self.query()?.unit) {
            return Ok(vec![note]);
        }
        self.enable().map(|()| Vec::new())
    }
}

impl Part for Systemd {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        let family = self.check_unit()?;
        self.check_boot_chain(&family).and_then(|()| self.check_images(&family))
    }

    /// A chain of dependencies is a risk at the next boot, and no reason to refuse a takeover now. The exception is a
    /// unit that a generator links, such as a PostgreSQL cluster: that is its way of being enabled.
    fn check_can_start(&self) -> Result<(), String> {
        let family = self.check_unit()?;
        let family = self.checked.get_or_init(|| family);
        if family.unit.get("UnitFileState") == "enabled-runtime" { self.check_boot_chain(family) } else { Ok(()) }
    }

    fn has_slow_status(&self) -> bool {
        self.guard().is_ok_and(|guard| !recorded_containers(&guard).is_empty())
    }

    fn warning(&self) -> Option<String> {
        let family = self.query().ok()?;
        let id = family.unit.id();
        let without_stop = family.all().find_map(|unit| Some((unit.id(), of_unit::lacks_stop_command(unit)?)));
        let container = without_stop.map(|(unit, client)| {
            format!(
                "{client} runs the container outside {unit}, so it survives a kill of the unit and may run on two nodes: run \"systemctl edit {unit}\" and \
                 add ExecStop=/usr/bin/{client} stop NAME to its [Service] section"
            )
        });
        let siblings: Vec<String> = self.siblings.iter().filter_map(|name| full_name(name).ok()).collect();
        let left = dependencies::left_running(&family, &siblings, &|names| self.show(names, None));
        let left = match left {
            Ok(left) if left.is_empty() => None,
            Ok(left) => {
                let left = left.join(", ");
                Some(format!(
                    "{id} starts {left} and does not stop it, so it runs on two nodes after a switchover: give it a `unit` line before \
                     this one, or enable it if it is meant to run on every node"
                ))
            }
            Err(why) => Some(format!("cannot check the dependencies of {id}: {why}")),
        };
        let policy = survey::restart_warning(&family, &self.path, now() + ENGINE_TIMEOUT);
        let image = of_unit::images::warning(&family, &self.path, now() + ENGINE_TIMEOUT);
        container
            .into_iter()
            .chain(policy)
            .chain(image)
            .chain(left)
            .reduce(|first, second| format!("{first}; {second}"))
    }

    fn footprint(&self) -> Footprint {
        let Ok(family) = self.query() else { return Footprint::default() };
        super::footprint::of(&family, &survey::containers(&family, &self.path, now() + ENGINE_TIMEOUT))
    }

    fn advised_kill(&self) -> Option<Duration> {
        self.query().ok()?.all().any(of_unit::has_container).then_some(CONTAINER_KILL_TIME)
    }

    fn take_control(&self) -> Result<(), String> {
        let family = self.install_guard()?;
        // A unit that is starting or running needs its permission.
        if family.state() != PartState::Stopped {
            return Ok(());
        }
        // Any remaining permission is from an interrupted start or a dead unit. Revoking it also deletes the saved run
        // state.
        let guard = self.guard()?;
        self.keep_containers_on_record(&guard, &family);
        guard.forbid()
    }

    fn release(&self) -> Result<(), String> {
        let guard = self.guard()?;
        let family = self.query()?;
        family.all().try_for_each(|unit| guard.remove(unit.id()))?;
        self.reload(|family| family.all().all(|unit| !has_loaded_drop_in(unit, &guard)))?;
        guard.forbid()
    }

    /// Also resets the failed state that a killed unit has in systemd, which monitoring would report.
    fn clean_up_test_run(&self) -> Result<(), String> {
        self.release()?;
        let family = self.query()?;
        let failed: Vec<&str> =
            family.all().filter(|unit| unit.get("ActiveState") == "failed").map(UnitProperties::id).collect();
        if !failed.is_empty() {
            self.systemctl(&["reset-failed"], &failed, None)?;
        }
        Ok(())
    }

    fn begin_start(&self) -> Result<(), String> {
        let (family, guard) = (self.install_guard()?, self.guard()?);
        if family.state() == PartState::Running {
            return self.start();
        }
        // systemd is starting the unit, or waits for its RestartSec=.
        if guard.permits() && family.unit.get("ActiveState") == "activating" {
            return Ok(());
        }
        if self.awaits_upgrade(&family, &guard) {
            return Ok(());
        }
        self.keep_containers_on_record(&guard, &family);
        guard.permit(&Containers::of(&family).lines())?;
        let names: Vec<&str> = family.not_running().into_iter().map(UnitProperties::id).collect();
        self.systemctl(self.start_command(&family)?, &names, Some(now() + OPTIONAL_START_TIME)).map(drop)
    }

    fn start(&self) -> Result<(), String> {
        let mut family = self.install_guard()?;
        if !survey::state(&family, &self.path, now() + ENGINE_TIMEOUT).is_up() {
            self.stop(EMPTY_STOP_TIME)?;
            family = self.query()?;
        }
        self.check_loaded(&family.unit)?;
        let guard = self.guard()?;
        if family.state() == PartState::Running {
            guard.permit(&self.notes(&family, &guard))?;
            return Ok(());
        }
        self.keep_containers_on_record(&guard, &family);
        // A start that fails or is interrupted may leave a container.
        guard.permit(&Containers::of(&family).lines())?;
        let not_running = family.not_running();
        let names: Vec<&str> = not_running.iter().map(|unit| unit.id()).collect();
        let output = self.systemctl(self.start_command(&family)?, &names, None)?;
        if output.status.success() && not_running.iter().any(|unit| unit.has_no_readiness()) {
            sleep(STARTUP_GRACE);
        }
        let family = self.query()?;
        match family.state() {
            PartState::Running | PartState::Degraded(_) => {
                guard.save_run_state(&self.notes(&family, &guard));
                Ok(())
            }
            PartState::Stopped => Err(self.why_not_started(&family, &output, None)),
            PartState::Unclear(why) => Err(self.why_not_started(&family, &output, Some(why))),
        }
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let [graceful, end, last_check] = stop_deadlines(within);
        let guard = self.guard()?;
        let (has_failed_before, may_have_run) = (!guard.pending_cleanup().is_empty(), containers_may_have_run(&guard));
        let containers = recorded_containers(&guard);
        guard.set_pending_cleanup(&containers.lines());
        // Revoke the permission first, so that nothing restarts the unit. The unit is stopped even if this fails.
        let forbidden = guard.forbid();
        let family = self.query_until(Some(last_check))?;
        let containers = with_containers_of(&family, containers, &guard);
        stop_commands::record(&family, &guard);
        let names: Vec<&str> = family.all().map(UnitProperties::id).collect();
        let mut state = family.state();
        if state != PartState::Stopped {
            // The state check below shows whether this worked.
            let _ = self.systemctl(&["stop", "--job-mode=ignore-dependencies"], &names, Some(graceful));
            state = self.state_until(now(), last_check);
        }
        if state != PartState::Stopped && now() < graceful {
            // With KillMode=process systemd leaves all but the main process alone.
            self.signal("TERM", &names, graceful);
            state = self.state_until(graceful, last_check);
        }
        let is_forced = state != PartState::Stopped;
        let ended = self.kill_remaining(&names, state, [end, last_check]);
        let ending = if !may_have_run && fails_to_start(&family) {
            Ending::NeverStarted
        } else if is_forced || has_failed_before || containers.is_empty() {
            Ending::Killed
        } else {
            self.query_until(Some(last_check)).map_or(Ending::Killed, |family| ending_of(&family))
        };
        let ended = ended.and_then(|()| self.verify_stop_commands(&guard, last_check));
        ended.and(self.end_containers(&guard, &containers, ending, last_check)).and(forbidden)
    }

    /// Kills the saved control groups and containers without systemd, which may be busy for seconds. Only a unit that
    /// is more than its processes depends on systemd.
    fn kill(&self, within: Duration) -> Result<(), String> {
        let deadlines @ [_, end, _] = stop_deadlines(within);
        let guard = self.guard()?;
        let (containers, may_have_run) = (recorded_containers(&guard), containers_may_have_run(&guard));
        guard.set_pending_cleanup(&containers.lines());
        let (groups, saved) = (guard.groups(), guard.run_state());
        let forbidden = guard.forbid();
        if groups.is_empty() || !kill_groups(&groups, end) {
            return self.kill_through_systemd(&guard, containers, may_have_run, deadlines).and(forbidden);
        }
        let containers = migrate::complete(containers, || {
            self.query_until(Some(halfway_to(end))).map(|family| Containers::of(&family)).unwrap_or_default()
        });
        let ended = self.end_containers(&guard, &containers, Ending::Killed, end);
        // The drop-in refuses an automatic restart, but until RestartSec= is over the unit would not show as stopped.
        let (names, until) = (UnitFamily::saved_units(&saved).collect::<Vec<_>>(), halfway_to(end));
        if self.systemctl(&STOP_LATER, &names, Some(until)).is_ok_and(|output| output.status.success()) {
            self.state_until(until, until);
        }
        let killed = if kill_groups(&groups, end) {
            Ok(())
        } else {
            Err(format!("{} has new processes after being killed", self.name))
        };
        ended.and(killed).and(forbidden)
    }

    /// The permission must go first, or systemd would restart the unit. The saved control groups go with it, and
    /// `kill` then depends on systemd. So this waits until `kill` is late.
    fn cut_off(&self, is_late: bool) {
        let Some(guard) = self.guard().ok().filter(|_| is_late) else { return };
        let (groups, containers) = (guard.groups(), recorded_containers(&guard));
        if !groups.is_empty() {
            guard.set_pending_cleanup(&containers.lines());
            let _ = guard.forbid();
            groups.iter().for_each(|group| control_group::kill_all_of(group));
        }
        containers.cut_off();
    }

    /// Also saves the run state. If systemd has restarted a crashed unit since the last check, that is reported once.
    /// Otherwise a unit that keeps crashing would look healthy to periodic checks.
    fn status(&self) -> PartState {
        let (family, guard) = match self.guard().and_then(|guard| Ok((self.query_with_restarts(&guard)?, guard))) {
            Ok(both) => both,
            Err(why) => return PartState::Unclear(why),
        };
        if self.awaits_upgrade(&family, &guard) {
            return PartState::Degraded("is stopped while packages are being installed".into());
        }
        match family.state() {
            PartState::Running => {}
            PartState::Stopped => {
                self.record_stray_containers(&guard, &family);
                let gone = self.verify_containers_gone(&guard, &family);
                let gone = gone.map_err(|why| self.container_error(&guard, &why));
                let undone = stop_commands::verify(&family, &guard);
                return gone.and(undone).map_or_else(PartState::Unclear, |()| PartState::Stopped);
            }
            state => return state,
        }
        let crashed = restarts::crashed(&family, &guard, &guard.run_state());
        // Report the crash only if the new state was saved; otherwise it would be reported at every check.
        let is_saved = guard.save_run_state(&self.notes(&family, &guard));
        match crashed.filter(|_| is_saved) {
            Some(unit) => {
                let id = unit.id();
                PartState::Unclear(format!(
                    "{id} exited unexpectedly and systemd restarted it: journalctl -u {id} -n 20"
                ))
            }
            None => survey::state(&family, &self.path, now() + ENGINE_TIMEOUT),
        }
    }

    /// How the unit exited, and the command that shows its log.
    fn exit_reason(&self) -> Option<String> {
        if !self.guard().ok()?.permits() {
            return None;
        }
        let family = self.query().ok()?;
        let unit = family.not_running().first().copied()?;
        let id = unit.id();
        Some(format!("{id} exited ({}): journalctl -u {id} -n 20", unit.outcome()))
    }

    /// Watches the main processes and the control groups. A unit without processes, such as a socket, must be polled.
    fn watch(&self, runs: bool) -> Watch {
        if !runs {
            // Nobody else is allowed to start the unit, but an engine may start its containers.
            let check_interval =
                if self.container_mark().exists() { STRAY_CHECK_INTERVAL } else { WATCHED_CHECK_INTERVAL };
            return Watch { triggers: Vec::new(), check_interval };
        }
        let Ok(guard) = self.guard() else { return Watch::default() };
        let groups = guard.groups();
        let events: Vec<Trigger> = groups.iter().filter_map(|group| Trigger::of_control_group(group)).collect();
        let saved = guard.main_processes();
        let main: Vec<OwnedFd> = saved
            .iter()
            .filter_map(|number| Pid::from_raw(number.parse().ok()?))
            .filter_map(|process| pidfd_open(process, PidfdFlags::NONBLOCK).ok())
            .collect();
        // A process that has exited since the last check may have a successor, which would not be watched.
        let is_seen = !events.is_empty() && events.len() == groups.len() && main.len() == saved.len();
        let check_interval = if !recorded_containers(&guard).is_empty() {
            CHECK_INTERVAL
        } else if is_seen {
            WATCHED_CHECK_INTERVAL
        } else {
            Duration::ZERO
        };
        // A pidfd is readable when its process has exited.
        let exits = main.into_iter().map(|process| Trigger::readable(process, |process| !is_readable(process)));
        Watch { triggers: events.into_iter().chain(exits).collect(), check_interval }
    }
}

impl Systemd {
    /// Checks that the unit can be started and stopped.
    fn check_usable(&self) -> Result<UnitFamily, String> {
        if !self.run.join("systemd/system").is_dir() {
            let name = &self.name;
            return Err(format!("this host does not run systemd, so there is no unit {name}: use exec with a script"));
        }
        let family = self.query()?;
        let unit = &family.unit;
        let id = unit.id();
        self.check_loaded(unit)?;
        if unit.is_transient_oneshot() {
            return Err(format!(
                "{id} exits when its work is done, so it never counts as running: run \
                 \"systemctl edit {id}\" and add RemainAfterExit=yes to its [Service] section"
            ));
        }
        if unit.get("CanStart") == "no" {
            return Err(format!("systemd does not allow starting {id} directly: name the unit that starts it"));
        }
        if let Some(service) = family.left_behind() {
            return Err(format!(
                "{id} starts {service} and does not stop it: name {service} itself, or run \"systemctl edit {service}\" and add PartOf={id} \
                 to its [Unit] section"
            ));
        }
        Ok(family)
    }

    /// Checks that the unit is usable, and not enabled.
    fn check_unit(&self) -> Result<UnitFamily, String> {
        let family = self.check_usable()?;
        if let Some((unit, why)) = family.started_at_boot_by() {
            let runtime = if unit.get("UnitFileState") == "enabled-runtime" { "--runtime " } else { "" };
            let id = unit.id();
            let fix =
                boot::how_to_disable_generated(unit).unwrap_or_else(|| format!("systemctl disable {runtime}{id}"));
            return Err(format!("each boot starts {id}, so it may run on two hosts ({why}): {fix}"));
        }
        Ok(family)
    }

    /// Checks that no boot starts the family through other units.
    fn check_boot_chain(&self, family: &UnitFamily) -> Result<(), String> {
        let (unit, id) = (&family.unit, family.unit.id());
        let chain = dependencies::boot_chain(&family.all().collect::<Vec<_>>(), &|names| self.show(names, None))?;
        let Some(BootChain { started, starter, enabled }) = chain else { return Ok(()) };
        let fix = match enabled {
            Some(enabled) => format!("systemctl disable {enabled}"),
            None if unit.get("UnitFileState") == "enabled-runtime" => format!("systemctl disable --runtime {id}"),
            None => {
                format!("remove that dependency; \"systemctl list-dependencies --reverse --all {started}\" shows it")
            }
        };
        Err(format!("each boot starts {starter}, and that starts {started}, so it may run on two hosts: {fix}"))
    }

    fn kill_through_systemd(
        &self,
        guard: &UnitGuard,
        containers: Containers,
        may_have_run: bool,
        deadlines: [Duration; 3],
    ) -> Result<(), String> {
        let [graceful, end, last_check] = deadlines;
        // The containers must be stopped even if systemd does not answer.
        let first_check = if containers.is_empty() { last_check } else { halfway_to(end) };
        let family = match self.query_until(Some(first_check)) {
            Ok(family) => family,
            Err(why) => {
                let _ = containers.end(&self.path, Ending::Killed, end);
                return Err(why);
            }
        };
        let containers = with_containers_of(&family, containers, guard);
        let names: Vec<&str> = family.all().map(UnitProperties::id).collect();
        stop_commands::record(&family, guard);
        let pending = stop_commands::pending(guard);
        let mut state = family.state();
        if state != PartState::Stopped {
            // A stop command that is already running cannot be repeated, so it may go on for now.
            let is_stopping =
                |unit: &UnitProperties| unit.get("SubState") == "stop" && pending.iter().any(|id| id == unit.id());
            let others: Vec<&str> = family.all().filter(|unit| !is_stopping(unit)).map(UnitProperties::id).collect();
            self.signal("KILL", &others, end);
            // Killing is not enough: systemd would wait to restart a service, and a socket has no process.
            let _ = self.systemctl(&STOP_LATER, &names, Some(end));
        }
        let ending = if !may_have_run && fails_to_start(&family) { Ending::NeverStarted } else { Ending::Killed };
        let containers = self.end_containers(guard, &containers, ending, end);
        if state != PartState::Stopped {
            // Killing the stop command of such a unit would leave its effect in place.
            let must_wait = !pending.is_empty() || family.all().any(UnitProperties::needs_stop_command);
            let until = if must_wait { graceful } else { now() };
            state = self.state_until(until, last_check);
        }
        let ended = self.kill_remaining(&names, state, [end, last_check]);
        ended.and_then(|()| self.verify_stop_commands(guard, last_check)).and(containers)
    }

    /// Checks that the stop commands of oneshot services have succeeded, once the units are down.
    fn verify_stop_commands(&self, guard: &UnitGuard, until: Duration) -> Result<(), String> {
        if stop_commands::pending(guard).is_empty() {
            return Ok(());
        }
        stop_commands::verify(&self.query_until(Some(until))?, guard)
    }

    /// The run state to save for a running family.
    fn notes(&self, family: &UnitFamily, guard: &UnitGuard) -> Vec<String> {
        let (noted, until) = (guard.run_state(), now() + ENGINE_TIMEOUT);
        let containers = Containers::of(family).with_ids(&noted, &self.path, until).notes(&noted, &self.path, until);
        [family.run_state(), restarts::failures(family, guard), containers, super::footprint::last_change(family)]
            .concat()
    }

    /// A file that shows `watch`, which cannot ask systemd, that the unit has containers.
    fn container_mark(&self) -> PathBuf {
        self.run.join("hastmon").join(format!("containers-of-{}", hastmon_part::names::file_name(&self.name)))
    }

    /// Puts containers on record that their engine has started without the unit, so that a stop ends them.
    fn record_stray_containers(&self, guard: &UnitGuard, family: &UnitFamily) {
        let containers = Containers::of(family);
        if containers.is_empty() || !recorded_containers(guard).is_empty() {
            return;
        }
        // Without the mark, the search is only rarer.
        let _ = File::create(self.container_mark());
        if survey::any_runs(family, &self.path, now() + ENGINE_TIMEOUT) {
            guard.set_pending_cleanup(&containers.lines());
        }
    }

    /// Before the notes of a run are dropped: keeps its containers on record, unless they are gone.
    fn keep_containers_on_record(&self, guard: &UnitGuard, family: &UnitFamily) {
        let gone = if !containers_may_have_run(guard) && fails_to_start(family) {
            // A failed start may have left a container that only the stop commands can find.
            recorded_containers(guard).end(&self.path, Ending::NeverStarted, now() + ENGINE_TIMEOUT)
        } else {
            self.verify_containers_gone(guard, family)
        };
        if gone.is_err() {
            guard.set_pending_cleanup(&recorded_containers(guard).lines());
        }
    }

    /// Stops containers through their engine. They stay recorded until that has succeeded.
    fn end_containers(
        &self,
        guard: &UnitGuard,
        all: &Containers,
        ending: Ending,
        until: Duration,
    ) -> Result<(), String> {
        all.end(&self.path, ending, until).map_err(|why| self.container_error(guard, &why))?;
        guard.clear_pending_cleanup()
    }

    /// Checks that no recorded container of a stopped family runs. If so, the pending cleanup of an earlier failed stop
    /// is cleared.
    fn verify_containers_gone(&self, guard: &UnitGuard, family: &UnitFamily) -> Result<(), String> {
        let containers = migrate::complete(recorded_containers(guard), || Containers::of(family));
        let has_pending = !guard.pending_cleanup().is_empty();
        let ending = if !containers_may_have_run(guard) && fails_to_start(family) {
            Ending::NeverStarted
        } else if has_pending {
            Ending::Killed
        } else {
            ending_of(family)
        };
        containers.verify_gone(&self.path, ending, now() + ENGINE_TIMEOUT)?;
        if has_pending { guard.clear_pending_cleanup() } else { Ok(()) }
    }

    fn container_error(&self, guard: &UnitGuard, why: &str) -> String {
        let error = format!("the container of {} may still run: {why}", self.name);
        if guard.cleanup_file.exists() {
            format!("{error}. If you are sure that it is gone, remove {}", guard.cleanup_file.display())
        } else {
            error
        }
    }

    /// Kills the units' remaining processes in several rounds. `state`: the last observed state.
    fn kill_remaining(
        &self,
        names: &[&str],
        mut state: PartState,
        [end, last_check]: [Duration; 2],
    ) -> Result<(), String> {
        for round in (1..=KILL_ROUNDS).rev() {
            if state == PartState::Stopped {
                return Ok(());
            }
            self.signal("KILL", names, end);
            state = self.state_until(now() + end.saturating_sub(now()) / round, last_check);
        }
        match state {
            PartState::Stopped => Ok(()),
            PartState::Running | PartState::Degraded(_) => {
                Err(format!("{} still runs after being killed: systemctl status {}", self.name, self.name))
            }
            PartState::Unclear(why) => {
                Err(format!("{} has not stopped after being killed ({why}): systemctl status {}", self.name, self.name))
            }
        }
    }

    /// Polls until the unit has stopped or `until` is reached, and returns its state. No poll runs past `last_check`.
    fn state_until(&self, until: Duration, last_check: Duration) -> PartState {
        let state = || match self.query_until(Some(last_check)) {
            Ok(family) => family.state(),
            Err(why) => PartState::Unclear(why),
        };
        poll::repeat(until, POLL_INTERVAL, state, |state| *state == PartState::Stopped)
    }

    /// Sends a signal to all processes of the units. systemd's error for a unit without processes is ignored.
    fn signal(&self, signal: &str, names: &[&str], until: Duration) {
        for name in names {
            let _ = self.systemctl(&["kill", &format!("--signal={signal}")], &[name], Some(until));
        }
    }

    /// Installs the drop-ins that prevent others from starting the unit, and returns its state.
    fn install_guard(&self) -> Result<UnitFamily, String> {
        let guard = self.guard()?;
        let family = self.query()?;
        let mut is_new = false;
        for unit in family.all() {
            is_new |= guard.write(unit.id())?;
            is_new |= guard.write_service_drop_in(unit.id(), unit.has_own_root())?;
        }
        // systemd loads no drop-ins for a missing unit. It will load them when the unit is installed.
        let obeys = |family: &UnitFamily| {
            family.all().all(|unit| unit.get("LoadState") != "loaded" || has_drop_in(unit, &guard))
        };
        if !is_new && obeys(&family) {
            return Ok(family);
        }
        self.reload(obeys)
    }

    /// Runs `systemctl daemon-reload`, unless `is_done` already holds.
    fn reload(&self, is_done: impl Fn(&UnitFamily) -> bool) -> Result<UnitFamily, String> {
        // When many resources change at once, the first to take the lock reloads for all. A reload takes a second on a
        // large host.
        let path = self.run.join("hastmon/reload.lock");
        let lock = fs::create_dir_all(self.run.join("hastmon")).and_then(|()| File::create(&path));
        let lock = lock.map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
        flock(&lock, FlockOperation::LockExclusive)
            .map_err(|error| format!("{} cannot be locked: {error}", path.display()))?;
        let family = self.query()?;
        if is_done(&family) {
            return Ok(family);
        }
        let output = self.systemctl(&["daemon-reload"], &[], None)?;
        let family = self.query()?;
        if is_done(&family) {
            return Ok(family);
        }
        let (id, why) = (family.unit.id(), output.first_line());
        Err(format!(
            "systemd has not reloaded the files of {id}, so others can still start it: run systemctl daemon-reload ({why})"
        ))
    }

    /// Queries systemd for the unit and its members.
    fn query(&self) -> Result<UnitFamily, String> {
        self.query_until(None)
    }

    fn query_until(&self, until: Option<Duration>) -> Result<UnitFamily, String> {
        let mut names = vec![full_name(&self.name)?];
        let mut family = UnitFamily::default();
        for _ in 0..MAX_DEPTH {
            if names.is_empty() {
                break;
            }
            let mut shown = self.show(&names, until)?.into_iter();
            if family.unit.id().is_empty() {
                family.unit = shown.next().unwrap_or_default();
            }
            family.members.extend(shown);
            names = family.missing();
        }
        Ok(family)
    }

    /// Queries systemd for the properties of these units.
    fn show(&self, names: &[String], until: Option<Duration>) -> Result<Vec<UnitProperties>, String> {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let properties = format!("--property={PROPERTIES},{}", super::footprint::PROPERTIES);
        let output = self.systemctl(&["show", &properties], &names, until)?;
        let shown = UnitProperties::parse(&output.text);
        if shown.len() < names.len() {
            return Err(format!("cannot query systemd about {}: {}", names.join(" "), output.first_line()));
        }
        Ok(shown)
    }

    fn systemctl(&self, command: &[&str], names: &[&str], until: Option<Duration>) -> Result<CommandOutput, String> {
        let args = [command, &["--no-pager", "--no-ask-password", "--"], names].concat();
        run_systemctl(&self.path, &args, until)
    }

    fn guard(&self) -> Result<UnitGuard, String> {
        Ok(UnitGuard::new(&self.run, &self.resource, &full_name(&self.name)?))
    }

    /// Checks that the unit exists and that systemd could load it.
    fn check_loaded(&self, unit: &UnitProperties) -> Result<(), String> {
        let id = unit.id();
        match unit.get("LoadState") {
            "loaded" => Ok(()),
            "not-found" => Err(match self.similar_unit(id) {
                Some(like) => format!("there is no unit {id} on this host; did you mean {like}?"),
                None => format!(
                    "there is no unit {id} on this host: install its package, or see \"systemctl list-unit-files\""
                ),
            }),
            "masked" => Err(format!("{id} is masked, so nothing can start it: systemctl unmask {id}")),
            state => Err(format!(
                "systemd cannot use the files of {id} ({state}: {}): systemctl status {id}",
                unit.get("LoadError")
            )),
        }
    }

    /// The installed unit whose name is closest to `id`, if any is similar.
    fn similar_unit(&self, id: &str) -> Option<String> {
        let directories = UNIT_DIRECTORIES.iter().map(Path::new);
        let files = directories.filter_map(|path| fs::read_dir(path).ok()).flatten().flatten();
        let names = files.filter_map(|file| file.file_name().into_string().ok());
        let distances = names.map(|name| (strsim::osa_distance(&name, id), name));
        distances.filter(|(distances, _)| *distances <= MAX_TYPOS).min().map(|(_, name)| name)
    }

    /// The error message for a unit that did not start.
    fn why_not_started(&self, family: &UnitFamily, output: &CommandOutput, why: Option<String>) -> String {
        let not_running = family.not_running();
        let unit = not_running.first().copied().unwrap_or(&family.unit);
        let id = unit.id();
        // systemd keeps no state for a unit that exited cleanly, so only the journal can distinguish these two cases.
        if why.is_none() && output.status.success() && unit.get("Result") == "success" {
            let fix = if unit.is_transient_oneshot() { " (it needs RemainAfterExit=yes)" } else { "" };
            return format!(
                "{id} exited at once without an error{fix}, or a condition in its files is not met: journalctl -u {id} -n 20"
            );
        }
        // A unit that has failed may still be running its ExecStopPost=. Report the failure, not that passing state.
        let has_failed = unit.get("ActiveState") == "deactivating" && unit.get("Result") != "success";
        let why = why.filter(|_| !has_failed).unwrap_or_else(|| match (unit.get("Result"), output.status.success()) {
            ("success", false) => format!("{id} does not start: {}", output.first_line()),
            _ => format!("{id} is not running after its start ({})", unit.outcome()),
        });
        let tail = self.journal_tail(unit).map(|tail| format!("; last output: {tail}")).unwrap_or_default();
        format!("{why}: journalctl -u {id} -n 20{tail}")
    }

    /// The program's last lines in the journal, without the values of its variables, which may be passwords.
    fn journal_tail(&self, unit: &UnitProperties) -> Option<String> {
        let run_of_it = format!("_SYSTEMD_INVOCATION_ID={}", unit.get("InvocationID"));
        let args = ["--no-pager", "--quiet", "--output=cat", "--lines", JOURNAL_LINES, &run_of_it];
        let output = run(&self.path, "journalctl", &args, Some(now() + JOURNAL_TIMEOUT)).ok()?;
        let text = masked_output(&output.text, &Vec::from_iter(declared_variables(unit).ok()?.into_values()));
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        (output.status.success() && !lines.is_empty()).then(|| lines.join(" / "))
    }
}

/// The name with its type suffix, as `systemctl` completes it.
pub(crate) fn full_name(name: &str) -> Result<String, String> {
    let is_known = name.rsplit_once('.').is_some_and(|(_, kind)| UNIT_TYPES.contains(&kind));
    let full = if is_known { name.to_owned() } else { format!("{name}.service") };
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
    if name.is_empty() || name.starts_with('.') || full.len() > MAX_NAME_LEN || !full.bytes().all(is_valid) {
        return Err(format!("\"{name}\" is not a valid unit name: \"systemctl list-unit-files\" lists the units"));
    }
    if full.contains("@.") {
        return Err(format!("{full} is a template: name an instance of it, such as {}", full.replace("@.", "@1.")));
    }
    Ok(full)
}

/// The containers that may run: those of this run, and those that an earlier stop failed to remove.
fn recorded_containers(guard: &UnitGuard) -> Containers {
    let parse = |lines| Containers::parse(&migrate::record(lines));
    parse(guard.pending_cleanup()).and(parse(guard.run_state()))
}

/// Adds the containers of a family that may have some, which hastmon need not have started, and records them all.
fn with_containers_of(family: &UnitFamily, recorded: Containers, guard: &UnitGuard) -> Containers {
    if recorded.is_empty() && family.state() == PartState::Stopped {
        return recorded;
    }
    let all = migrate::complete(recorded.and(Containers::of(family)), Containers::default);
    guard.set_pending_cleanup(&all.lines());
    all
}

/// Whether the engine has been seen to work since the last start, or an earlier stop has failed.
fn containers_may_have_run(guard: &UnitGuard) -> bool {
    !guard.pending_cleanup().is_empty() || Containers::engine_may_have_worked(&migrate::record(guard.run_state()))
}

/// Whether each unit with a container has failed, or keeps failing, without having been killed.
fn fails_to_start(family: &UnitFamily) -> bool {
    family.all().filter(|unit| of_unit::has_container(unit)).all(|unit| {
        let is_down = matches!(unit.get("ActiveState"), "inactive" | "failed")
            || unit.get("SubState").starts_with("auto-restart")
            || !matches!(unit.get("NRestarts"), "" | "0");
        is_down && matches!(unit.get("Result"), "success" | "exit-code" | "resources")
    })
}

/// How a stopped family has ended, according to systemd.
fn ending_of(family: &UnitFamily) -> Ending {
    let all_are = |results: &[&str]| {
        family.all().all(|unit| matches!(unit.get("Result"), "" | "success") || results.contains(&unit.get("Result")))
    };
    if all_are(&[]) {
        Ending::Clean
    } else if all_are(&["exit-code"]) {
        Ending::Failed
    } else {
        Ending::Killed
    }
}

/// The time halfway between now and `end`.
fn halfway_to(end: Duration) -> Duration {
    let now = now();
    now + end.saturating_sub(now) / 2
}

/// Kills all processes in the control groups. Returns whether they are empty by `until`.
fn kill_groups(groups: &[String], until: Duration) -> bool {
    poll::until(until, KILL_INTERVAL, || {
        groups.iter().for_each(|group| control_group::kill_all_of(group));
        groups.iter().all(|group| control_group::any_process(group) == Ok(None))
    })
}

fn is_readable(descriptor: &OwnedFd) -> bool {
    let mut ready = [PollFd::new(descriptor, PollFlags::IN)];
    poll(&mut ready, Some(&Timespec::default())).is_ok_and(|count| count > 0)
}

/// Whether systemd has loaded the current version of a unit's drop-in.
fn has_drop_in(unit: &UnitProperties, guard: &UnitGuard) -> bool {
    unit.get("NeedDaemonReload") != "yes" && has_loaded_drop_in(unit, guard)
}

/// Whether systemd applies the drop-in of a unit, even if the file has changed or is gone.
fn has_loaded_drop_in(unit: &UnitProperties, guard: &UnitGuard) -> bool {
    let path = guard.path(unit.id());
    unit.values(&["DropInPaths"]).any(|read| Path::new(&read) == path)
}

#[cfg(test)]
mod tests;
