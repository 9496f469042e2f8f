//! The unit of a system container, with the duties that systemd does not cover.
//!
//! The container's addresses are treated like floating ones: they are announced after a start, and are gone after a stop.
//! A service that is down inside is only reported, because its cause would usually move with the container.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use hastmon_config as config;
use hastmon_config::directory::DirectoryOptions;
use hastmon_config::part_output::MACHINE_STARTS;
use hastmon_part::address::guest;
use hastmon_part::adoption::Adoption;
use hastmon_part::footprint::Footprint;
use hastmon_part::names::run_directory;
use hastmon_part::service_manager::{now, run, search_path, stop_deadlines};
use hastmon_part::store::exclude;
use hastmon_part::watch::{SETTLING_CHECK_INTERVAL, Watch};
use hastmon_part::{Part, PartState};
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::{poll, proc};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use super::inside::{BOOT_TIME, Inside, Phase, load_seen, save_seen};
use super::run::Run;
use super::services::Down;
use super::{Engine, Machine, Settings};
use crate::unit::drop_in::{UnitGuard, write_private};
use crate::unit::systemd::Systemd;

/// The time between two looks at the services inside, whose failures cause no event on the host.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// LXC's tools read the settings and try an ID map within milliseconds.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two searches for a container that runs on a standby.
const STRAY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A container that runs outside its unit gets this long to shut down before a start. It is half of `start_timeout`.
const STRAY_STOP_TIME: Duration = Duration::from_secs(30);
/// LXC needs less than a second to create the first process, but systemd does not wait for that.
const LAUNCH_TIME: Duration = Duration::from_secs(10);
/// A start waits this long for the container's address, to announce it at once. After that, it takes up to a heartbeat.
const ADDRESS_TIME: Duration = Duration::from_secs(3);
/// The polling interval while processes come or go. A search reads one link of each process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct MachineUnit {
    pub(crate) unit: Systemd,
    pub(crate) machine: Machine,
    pub(crate) resource: String,
    /// The `directory` lines of the resource.
    pub(crate) directories: Vec<config::Part>,
}

impl MachineUnit {
    fn noted_run(&self) -> Option<Run> {
        self.machine.noted_run(&self.resource)
    }

    fn run(&self) -> Run {
        self.noted_run().unwrap_or_else(|| Run::new(&self.machine.settings()))
    }

    fn note_run(&self, run: &Run) -> Result<(), String> {
        write_private(
            &self.machine.note(&self.resource),
            &serde_json::to_string(run).map_err(|error| error.to_string())?,
        )
    }

    fn line_that_copies(&self, path: &Path) -> Option<&config::Part> {
        self.directories.iter().find(|line| exclude::copies(line, path))
    }

    /// Checks the things outside the replicated directories that a start needs.
    fn check_host(&self) -> Result<(), String> {
        let (name, settings) = (&self.machine.name, self.machine.settings());
        check_id_maps(name, &settings)?;
        // A container on other storage may get these from an earlier part.
        if self.line_that_copies(&settings.root).is_none() {
            return Ok(());
        }
        // While the container runs, it may have taken an interface from the host.
        if let Some(link) = settings.links.iter().find(|link| nix::net::if_::if_nametoindex(link.as_str()).is_err())
            && Run::new(&settings).is_gone()
        {
            return Err(format!("the container {name} needs the interface {link}: create it on this host too"));
        }
        if let Some(link) = settings.bridges.iter().find(|link| is_no_bridge(link)) {
            return Err(format!("the container {name} needs a bridge, but {link} is none on this host"));
        }
        let mounted = settings.binds.iter().filter(|bind| !bind.is_optional).map(|bind| &bind.source);
        let mut needed = mounted.chain(&settings.needed);
        if let Some(path) = needed.find(|path| !path.exists() && self.line_that_copies(path).is_none()) {
            return Err(format!("the container {name} needs {}: create it on this host too", path.display()));
        }
        if self.machine.engine == Engine::Lxc
            && settings.file.is_some()
            && let Some(why) = refusal("lxc-info", &["--name", name, "--config", "lxc.rootfs.path"])
        {
            return Err(format!("LXC cannot load the settings of {name} on this host: {why}"));
        }
        Ok(())
    }

    /// The state of a container whose unit runs.
    fn health(&self, run: &Run) -> PartState {
        let starts = || PartState::Degraded(MACHINE_STARTS.into());
        let Some(inside) = run.first().map(Inside) else {
            return if run.root.is_some() { starts() } else { PartState::Running };
        };
        let name = &self.machine.name;
        let systemctl = match self.machine.engine {
            Engine::Nspawn => format!("systemctl -M {name}"),
            Engine::Lxc => format!("lxc-attach -n {name} -- systemctl"),
        };
        let problem = |what: &str, command: &str| PartState::Degraded(format!("{what}: {systemctl} {command}"));
        let services = match inside.phase() {
            Phase::Changing => return starts(),
            Phase::Rescue => return problem("the machine is in rescue or emergency mode", "--failed"),
            Phase::Silent if !inside.is_installing() => {
                return problem("the machine's systemd does not answer", "status");
            }
            Phase::Silent | Phase::Unseen => return PartState::Running,
            Phase::Listed(services) => services,
        };
        if services.shuts_down() || (services.boots() && inside.age() < BOOT_TIME) {
            return starts();
        }
        let root = self.machine.settings().root;
        let before = load_seen(&root);
        let mut seen = before.clone();
        let mut down = services.judge(&mut seen, |name| inside.started_ago(name), inside.properties());
        if inside.is_installing() {
            down.retain(|(_, why)| *why == Down::Failed);
        } else if seen != before {
            save_seen(&root, &seen);
        }
        if down.is_empty() && services.boots() {
            let awaited = services.awaited().unwrap_or("a job");
            return problem(&format!("the machine is still starting, and waits for {awaited}"), "list-jobs");
        }
        let Some((first, _)) = down.first() else { return PartState::Running };
        let describe = |(name, why): &(&str, Down)| match why {
            Down::Failed => format!("{name} has failed"),
            Down::Stopped => format!("{name} is enabled but stopped"),
        };
        let all: Vec<String> = down.iter().map(describe).collect();
        problem(&format!("in the machine, {}", all.join(", ")), &format!("status {first}"))
    }

    /// Adds or removes a hook that lets only the unit start an LXC container. It reaches the standbys with the file.
    fn set_lxc_hook(&self, settings: &Settings, is_wanted: bool) -> Result<(), String> {
        let (name, Some(file), Engine::Lxc) = (&self.machine.name, &settings.file, self.machine.engine) else {
            return Ok(());
        };
        let lines = format!(
            "\n# hastmon runs this container on one host, through the unit lxc@{name}. The next line refuses any other start.\n\
             lxc.hook.pre-start = /bin/sh -c 'test \"$LXC_NAME\" != {name} || test $PPID = \"$(systemctl show --value -p MainPID lxc@{name})\"'\n"
        );
        let failed = |error| format!("cannot change {}: {error}", file.display());
        let old = files::read_text(file).map_err(failed)?;
        if old.contains(&lines) == is_wanted || self.line_that_copies(file).is_none() {
            return Ok(());
        }
        let new = if is_wanted { old + &lines } else { old.replace(&lines, "") };
        replace_file(file, new, Replace { inherit: Some(0o777), follow_link: true, ..Replace::DURABLE }).map_err(failed)
    }

    /// Makes the container ready for a start of its unit.
    fn prepare(&self) -> Result<Run, String> {
        let (name, settings) = (&self.machine.name, self.machine.settings());
        if self.unit.status() == PartState::Stopped {
            self.end(&self.run(), None, stop_deadlines(STRAY_STOP_TIME))?;
            // A killed systemd-nspawn leaves these behind, and then refuses to start.
            if self.machine.engine == Engine::Nspawn {
                // The place depends on the version of systemd.
                for export in [format!("unix-export/{name}"), format!("{name}/unix-export")] {
                    let export = run_directory().join("systemd/nspawn").join(export);
                    let _ = (unmount(&export, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW), fs::remove_dir(&export));
                }
                ["vb", "ve"].iter().for_each(|kind| guest::remove_link(&format!("{kind}-{name}")));
            }
        }
        self.set_lxc_hook(&settings, true)?;
        let run = Run::new(&settings);
        self.note_run(&run).map(|()| run)
    }

    /// Ends the processes that the unit has left, and takes the container's `network` away.
    fn end(&self, run: &Run, network: Option<File>, [graceful, end, _]: [Duration; 3]) -> Result<(), String> {
        let (name, network) = (&self.machine.name, network.or_else(|| run.network()));
        if now() < graceful && !run.is_gone() {
            let request = match self.machine.engine {
                Engine::Nspawn => self::run(&search_path(), "machinectl", &["poweroff", "--", name], Some(graceful)),
                Engine::Lxc => self::run(&search_path(), "lxc-stop", &["--nowait", "--name", name], Some(graceful)),
            };
            if request.is_ok_and(|output| output.status.success()) {
                poll::until(graceful, POLL_INTERVAL, || run.is_gone());
            }
        }
        poll::until(end, POLL_INTERVAL, || {
            run.send_kill();
            run.is_gone()
        });
        run.disconnect(network.as_ref());
        if let Some(process) = run.processes()?.first() {
            return Err(format!("the container {name} still has the process {} after a kill", proc::name(process)));
        }
        let note = self.machine.note(&self.resource);
        files::remove(&note).map_err(|error| format!("{} cannot be removed: {error}", note.display()))
    }

    /// Kills the container, and LXC's monitor, which could reboot it. The monitor has left the unit's group too.
    fn send_kill(&self, run: &Run) {
        let guard = UnitGuard::new(run_directory(), &self.resource, &format!("lxc@{}.service", self.machine.name));
        let monitors = guard.main_processes().into_iter().filter(|number| proc::name(number).ends_with("(lxc-start)"));
        monitors
            .filter_map(|number| Pid::from_raw(number.parse().ok()?))
            .for_each(|it| _ = kill_process(it, Signal::KILL));
        run.send_kill();
    }

    fn stray_fault(&self) -> Option<String> {
        let (name, all) = (&self.machine.name, self.run().processes());
        let describe =
            |process| format!("the container {name} runs outside its unit, as process {}", proc::name(process));
        all.map_or_else(Some, |all| all.first().copied().map(describe))
    }
}

/// The error with which one of the engine's programs fails. One that is missing or late gives no verdict. Nor
/// does one that runs without root, because it reads that user's settings.
fn refusal(program: &str, arguments: &[&str]) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let output = run(&search_path(), program, arguments, Some(now() + VERDICT_TIMEOUT)).ok()?;
    // The time and the place in LXC's source precede the cause.
    let first = output.text.lines().next().and_then(|line| line.rsplit(" - ").next()).unwrap_or_default();
    (!output.status.success()).then(|| hastmon_sys::program::last_lines(first))
}

/// Lets LXC try the container's ID maps on an empty process.
fn check_id_maps(name: &str, settings: &Settings) -> Result<(), String> {
    let maps = settings.id_maps.iter().flat_map(|map| ["-m", map]);
    if !settings.id_maps.is_empty()
        && let Some(why) = refusal("lxc-usernsexec", &maps.chain(["--", "true"]).collect::<Vec<_>>())
    {
        // LXC quotes the error of newuidmap. The rest has a process ID, which would make each check a new problem.
        let why = why.split('"').nth(1).unwrap_or(&why);
        return Err(format!(
            "LXC cannot map the IDs of {name} on this host: allow them for root in /etc/subuid and /etc/subgid ({why})"
        ));
    }
    Ok(())
}

/// The bridges of Open vSwitch look like any other interface.
fn is_no_bridge(link: &str) -> bool {
    let has = |path: &str| Path::new("/sys/class/net").join(path).exists();
    has(link) && !has(&format!("{link}/bridge")) && !has("ovs-system")
}

impl Adoption for MachineUnit {
    fn adopt(&self) -> Result<(), String> {
        self.unit.adopt()
    }

    fn check_adoptable(&self) -> Result<(), String> {
        self.unit.check_adoptable().and_then(|()| self.check_host())
    }

    fn undo_adoption(&self) -> Result<(), String> {
        self.set_lxc_hook(&self.machine.settings(), false).and_then(|()| self.unit.undo_adoption())
    }

    fn runs_unmanaged(&self) -> bool {
        self.unit.runs_unmanaged()
    }

    fn give_back(&self) -> Result<Vec<String>, String> {
        self.set_lxc_hook(&self.machine.settings(), false).and_then(|()| self.unit.give_back())
    }
}

impl Part for MachineUnit {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        self.unit.check().and_then(|()| self.check_host())
    }

    fn check_can_start(&self) -> Result<(), String> {
        self.unit.check_can_start().and_then(|()| self.check_host())
    }

    fn warning(&self) -> Option<String> {
        let (root, mut all) = (self.machine.settings().root, Vec::from_iter(self.unit.warning()));
        if let Some(config::Part::Replicated { path, options, .. }) = self.line_that_copies(&root)
            && !DirectoryOptions::of(options).numeric_owners
        {
            all.push(format!("the container has its own accounts, so add owners=numbers to `directory {path}`"));
        }
        let has_unit =
            |name: &str| ["usr/lib", "lib"].iter().any(|top| root.join(top).join("systemd/system").join(name).exists());
        if has_unit("basic.target") && !has_unit("dbus.socket") {
            all.push("hastmon cannot see whether the container's services run: install dbus in it".into());
        }
        if self.noted_run().is_none() && !self.unit.runs_unmanaged() {
            all.extend(self.stray_fault().map(|why| format!("{why}, so hastmon will SHUT IT DOWN")));
        }
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn footprint(&self) -> Footprint {
        let (mut all, settings) = (self.unit.footprint(), self.machine.settings());
        all.stores.extend(settings.stores(&self.machine.name));
        let read_only = settings.binds.into_iter().filter(|bind| !bind.is_writable).map(|bind| bind.source);
        all.settings.extend(read_only.chain(settings.file).chain(settings.includes));
        all.container_settings.clone_from(&all.settings);
        all
    }

    fn take_control(&self) -> Result<(), String> {
        self.unit.take_control()
    }

    fn release(&self) -> Result<(), String> {
        self.unit.release()
    }

    fn clean_up_test_run(&self) -> Result<(), String> {
        self.unit.clean_up_test_run()
    }

    fn begin_start(&self) -> Result<(), String> {
        self.prepare().and_then(|_| self.unit.begin_start())
    }

    fn start(&self) -> Result<(), String> {
        let run = self.prepare()?;
        self.unit.start()?;
        let has_begun = || run.root.is_none() || !run.is_gone() || !self.unit.status().is_up();
        poll::until(now() + LAUNCH_TIME, POLL_INTERVAL, has_begun);
        if let Some(network) = run.network() {
            poll::until(now() + ADDRESS_TIME, POLL_INTERVAL * 5, || guest::announce(&network));
        }
        if run.root.is_some() && run.is_gone() { self.unit.exit_reason().map_or(Ok(()), Err) } else { Ok(()) }
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let (deadlines @ [.., last_check], run) = (stop_deadlines(within), self.run());
        let network = run.network();
        let stopped = self.unit.stop(last_check.saturating_sub(now()));
        self.end(&run, network, deadlines).and(stopped)
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let ([_, end, last_check], run) = (stop_deadlines(within), self.run());
        let network = run.network();
        self.send_kill(&run);
        run.disconnect(network.as_ref());
        let killed = self.unit.kill(last_check.saturating_sub(now()));
        self.end(&run, None, [Duration::ZERO, end, last_check]).and(killed)
    }

    fn cut_off(&self, is_late: bool) {
        let Some(run) = self.noted_run() else { return self.unit.cut_off(is_late) };
        let network = run.network();
        if is_late {
            self.send_kill(&run);
        }
        self.unit.cut_off(is_late);
        run.disconnect(network.as_ref());
    }

    /// Also announces the container's new addresses, and notes a run that hastmon has taken over.
    fn status(&self) -> PartState {
        let state = self.unit.status();
        if state == PartState::Stopped {
            return self.stray_fault().map_or(state, PartState::Unclear);
        }
        match self.noted_run() {
            Some(run) if now() < run.began + BOOT_TIME => _ = run.network().as_ref().map(guest::announce),
            // The next check tries again.
            None if state.is_up() => _ = self.prepare(),
            _ => {}
        }
        if state == PartState::Running { self.health(&self.run()) } else { state }
    }

    fn exit_reason(&self) -> Option<String> {
        self.unit.exit_reason()
    }

    fn watch(&self, runs: bool) -> Watch {
        let mut watch = self.unit.watch(runs);
        // The group of LXC's unit is always empty, so only the last trigger counts, which is the main process.
        if self.machine.engine == Engine::Lxc {
            watch.triggers = Vec::from_iter(watch.triggers.pop());
        }
        if !runs {
            watch.check_interval = watch.check_interval.min(STRAY_CHECK_INTERVAL);
        } else if self.noted_run().is_none_or(|run| now() < run.began + BOOT_TIME) {
            watch.check_interval = watch.check_interval.min(SETTLING_CHECK_INTERVAL);
        } else {
            watch.check_interval = watch.check_interval.min(HEALTH_INTERVAL);
        }
        watch
    }
}
