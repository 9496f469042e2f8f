//! The unit of a system container, with the duties that systemd does not cover.
//!
//! LXC moves a container out of its unit's control group, and both engines can start one without the unit. The processes
//! are therefore found by their root directory. The container's addresses are treated like floating ones: they are
//! announced after a start, and are gone after a stop.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_config as config;
use hastmon_config::directory::DirectoryOptions;
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::{poll, proc};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use super::{Engine, Machine, Settings};
use crate::address::guest;
use crate::shared::adoption::Adoption;
use crate::shared::footprint::Footprint;
use crate::shared::names::{resource_directory, run_directory};
use crate::shared::watch::{SETTLING_CHECK_INTERVAL, Watch};
use crate::unit::command::{now, run, search_path, stop_deadlines};
use crate::unit::drop_in::{UnitGuard, write_private};
use crate::unit::systemd::Systemd;
use crate::{Part, PartState, exclude};

/// For this long after a start, each check announces new addresses. That covers a slow boot with DHCP.
const BOOT_TIME: Duration = Duration::from_secs(180);
/// The time between two searches for a container that runs on a standby.
const STRAY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A container that runs outside its unit gets this long to shut down before a start. It is half of `start_timeout`.
const STRAY_STOP_TIME: Duration = Duration::from_secs(30);
/// LXC needs less than a second to create the first process, but systemd does not wait for that.
const LAUNCH_TIME: Duration = Duration::from_secs(10);
/// The polling interval while processes come or go. A search reads one link of each process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The major and minor number of a device, and an inode.
type Inode = (u32, u32, u64);

/// The facts about a run that its end needs. They are noted in /run, because a kill must not wait for a disk.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
struct Run {
    /// `None` if the root is no directory. Only the engine then knows the processes.
    root: Option<Inode>,
    shares_network: bool,
    began: Duration,
}

pub(crate) struct MachineUnit {
    pub(crate) unit: Systemd,
    pub(crate) machine: Machine,
    pub(crate) resource: String,
    /// The `directory` lines of the resource.
    pub(crate) directories: Vec<config::Part>,
}

fn inode(path: &Path) -> Option<Inode> {
    // The root of another process may be on a network file system that hangs.
    let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
    Some((found.stx_dev_major, found.stx_dev_minor, found.stx_ino))
}

impl Run {
    fn new(settings: &Settings) -> Self {
        let is_own =
            settings.root.is_absolute() && settings.root.is_dir() && inode(&settings.root) != inode("/".as_ref());
        let root = if is_own { inode(&settings.root) } else { None };
        Self { root, shares_network: settings.shares_network, began: now() }
    }

    /// The processes that have the container's root, and another PID namespace than the host. A `chroot` has not.
    fn processes(&self) -> Result<Vec<Pid>, String> {
        let (own, mut found) = (proc::link("self", "ns/pid"), Vec::new());
        let all = proc::all().and_then(Iterator::collect::<Result<Vec<Pid>, _>>);
        for process in all.map_err(|error| format!("cannot list the processes: {error}"))? {
            if self.root.is_some()
                && proc::link(process, "ns/pid") != own
                && inode(&proc::path(process, "root")) == self.root
            {
                found.push(process);
            }
        }
        Ok(found)
    }

    fn is_gone(&self) -> bool {
        self.processes().is_ok_and(|all| all.is_empty())
    }

    /// The network namespace of the container's first process, unless others use it too.
    fn network(&self) -> Option<File> {
        let is_first = |process: &Pid| proc::status(process, "NSpid") == Some(format!("{process}\t1"));
        let path = proc::path(self.processes().ok()?.into_iter().find(is_first)?, "ns/net");
        let is_shared = self.shares_network || fs::read_link(&path).ok() == proc::link("self", "ns/net");
        if is_shared { None } else { File::open(path).ok() }
    }

    fn send_kill(&self) {
        self.processes().unwrap_or_default().into_iter().for_each(|process| _ = kill_process(process, Signal::KILL));
    }
}

impl MachineUnit {
    fn note(&self) -> PathBuf {
        resource_directory(run_directory(), &self.resource).join(format!("machine-{}", self.machine.name))
    }

    fn noted_run(&self) -> Option<Run> {
        serde_json::from_slice(&fs::read(self.note()).ok()?).ok()
    }

    fn run(&self) -> Run {
        self.noted_run().unwrap_or_else(|| Run::new(&self.machine.settings()))
    }

    fn note_run(&self, run: Run) -> Result<(), String> {
        write_private(&self.note(), &serde_json::to_string(&run).map_err(|error| error.to_string())?)
    }

    fn line_that_copies(&self, path: &Path) -> Option<&config::Part> {
        self.directories.iter().find(|line| exclude::copies(line, path))
    }

    /// Checks the things outside the replicated directories that a start needs.
    fn check_host(&self) -> Result<(), String> {
        let (name, settings) = (&self.machine.name, self.machine.settings());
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
        let mut needed = settings.binds.iter().filter(|bind| !bind.is_optional).map(|bind| &bind.source);
        if let Some(path) = needed.find(|path| !path.exists() && self.line_that_copies(path).is_none()) {
            return Err(format!("the container {name} mounts {}: create it on this host too", path.display()));
        }
        // LXC asks this program even as root, if it is installed.
        let mut maps = settings.id_maps.iter().filter(|(_, _, count)| *count > 1);
        match maps.find(|(file, first, count)| !allows_ids(file, *first, *count)) {
            Some((file, first, count)) if Path::new("/usr/bin/newuidmap").exists() => {
                Err(format!("the container {name} maps IDs that root may not use: add root:{first}:{count} to {file}"))
            }
            _ => Ok(()),
        }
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
            self.end(self.run(), None, stop_deadlines(STRAY_STOP_TIME))?;
            // A killed systemd-nspawn leaves these behind, and then refuses to start.
            if self.machine.engine == Engine::Nspawn {
                let export = run_directory().join("systemd/nspawn/unix-export").join(name);
                let _ = (unmount(&export, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW), fs::remove_dir(&export));
                ["vb", "ve"].iter().for_each(|kind| guest::remove_link(&format!("{kind}-{name}")));
            }
        }
        self.set_lxc_hook(&settings, true)?;
        let run = Run::new(&settings);
        self.note_run(run).map(|()| run)
    }

    /// Ends the processes that the unit has left, and takes the container's `network` away.
    fn end(&self, run: Run, network: Option<File>, [graceful, end, _]: [Duration; 3]) -> Result<(), String> {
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
        network.iter().for_each(guest::disconnect);
        if let Some(process) = run.processes()?.first() {
            return Err(format!("the container {name} still has the process {} after a kill", proc::name(process)));
        }
        files::remove(&self.note()).map_err(|error| format!("{} cannot be removed: {error}", self.note().display()))
    }

    /// Kills the container, and LXC's monitor, which could reboot it. The monitor has left the unit's group too.
    fn send_kill(&self, run: Run) {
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

/// Whether a file like subuid(5) lets root use this range.
fn allows_ids(file: &str, first: u64, count: u64) -> bool {
    let covers = |line: &str| match line.split(':').map(|field| (field, field.parse::<u64>())).collect::<Vec<_>>()[..] {
        [("root" | "0", _), (_, Ok(from)), (_, Ok(length))] => {
            from <= first && first.saturating_add(count) <= from.saturating_add(length)
        }
        _ => false,
    };
    fs::read_to_string(file).unwrap_or_default().lines().any(covers)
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
        if run.root.is_some() && run.is_gone() { self.unit.exit_reason().map_or(Ok(()), Err) } else { Ok(()) }
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let (deadlines @ [.., last_check], run) = (stop_deadlines(within), self.run());
        let network = run.network();
        let stopped = self.unit.stop(last_check.saturating_sub(now()));
        self.end(run, network, deadlines).and(stopped)
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let ([_, end, last_check], run) = (stop_deadlines(within), self.run());
        let network = run.network();
        self.send_kill(run);
        network.iter().for_each(guest::disconnect);
        let killed = self.unit.kill(last_check.saturating_sub(now()));
        self.end(run, None, [Duration::ZERO, end, last_check]).and(killed)
    }

    fn cut_off(&self, is_late: bool) {
        let run = self.noted_run();
        let network = run.and_then(|run| run.network());
        if is_late {
            run.into_iter().for_each(|run| self.send_kill(run));
        }
        self.unit.cut_off(is_late);
        network.iter().for_each(guest::disconnect);
    }

    /// Also announces the container's new addresses, and notes a run that hastmon has taken over.
    fn status(&self) -> PartState {
        let state = self.unit.status();
        if state == PartState::Stopped {
            return self.stray_fault().map_or(state, PartState::Unclear);
        }
        match self.noted_run() {
            Some(run) if now() < run.began + BOOT_TIME => run.network().iter().for_each(guest::announce),
            // The next check tries again.
            None if state.is_up() => _ = self.prepare(),
            _ => {}
        }
        state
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
        }
        watch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_of_3728bba6_keeps_its_fields() {
        let old = r#"{"root":[8,1,4711],"shares_network":true,"began":{"secs":9,"nanos":5}}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Run>(old).unwrap()));
    }
}
