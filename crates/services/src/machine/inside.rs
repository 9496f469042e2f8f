//! Reads the state of the systemd in a system container. All that comes from there is untrusted, so the host's own
//! `busctl` asks, and no path may lead out of the container's root.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_part::service_manager::{now, search_path};
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::{packages, poll, proc, program};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::process::Pid;
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use super::services::{Services, Unit};

/// The time for the list of units, and again for their properties. It allows for a `daemon-reload`, and both together
/// stay below the default `status_timeout`.
const BUS_TIMEOUT: Duration = Duration::from_secs(4);
const BUS_RETRY: Duration = Duration::from_millis(500);
/// For this long after a start, each check announces new addresses. A longer boot is reported as a problem. The time
/// covers systemd's two minutes of waiting for a network.
pub(super) const BOOT_TIME: Duration = Duration::from_secs(180);
/// The directory and the name of the list of services that have been seen running. It moves with the container, so
/// that a service counts as failed if it does not start on the next host.
const SEEN: [&str; 2] = ["var/cache", "hastmon-services"];
/// systemd has a link with this prefix for each service, from its start until its end.
const INVOCATION: &str = "run/systemd/units/invocation:";

/// The first process of a container.
pub(super) struct Inside(pub(super) Pid);

/// The state of a container's service manager.
pub(super) enum Phase {
    /// The container has no systemd, or no D-Bus through which to ask it.
    Unseen,
    /// The container boots or shuts down, and its bus is not there.
    Changing,
    /// A rescue shell runs in place of the services.
    Rescue,
    /// The bus gives no answer.
    Silent,
    Listed(Services),
}

/// Finds a path as a process with this root would. The descriptor cannot be read, so it opens no device.
fn find(root: &Path, path: &str, flags: OFlags) -> Option<File> {
    let (root, flags) = (File::open(root).ok()?, flags | OFlags::PATH | OFlags::CLOEXEC);
    openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS).ok().map(File::from)
}

fn path_of(found: &File) -> std::path::PathBuf {
    proc::own_descriptor(std::os::fd::AsRawFd::as_raw_fd(found))
}

fn with_file<T>(root: &Path, path: &str, read: impl FnOnce(&Path) -> T) -> Option<T> {
    let found = find(root, path, OFlags::NOFOLLOW)?;
    let kind = found.metadata().ok()?.file_type();
    (kind.is_file() || kind.is_dir()).then(|| read(&path_of(&found)))
}

/// Reads the list of [`save_seen`]. The container itself may have mounted something over it.
pub(super) fn load_seen(root: &Path) -> BTreeSet<String> {
    let text = with_file(root, &SEEN.join("/"), files::read_text).and_then(Result::ok);
    text.unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Saves the services that have been seen running. `root` is the host's path, which needs no ID mapping.
pub(super) fn save_seen(root: &Path, seen: &BTreeSet<String>) {
    if let Some(directory) = find(root, SEEN[0], OFlags::DIRECTORY) {
        let text: String = seen.iter().flat_map(|name| [name, "\n"]).collect();
        // Without the list, a service still counts as failed if it has run since the boot.
        let _ = replace_file(&path_of(&directory).join(SEEN[1]), text, Replace { mode: 0o644, ..Replace::UNSYNCED });
    }
}

impl Inside {
    fn entry(&self, path: &str) -> Option<File> {
        find(&proc::path(self.0, "root"), path, OFlags::NOFOLLOW)
    }

    pub(super) fn age(&self) -> Duration {
        let began = proc::stat(self.0).ok().flatten().and_then(|stat| stat.start_time.parse::<u64>().ok());
        let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
        began.map_or(Duration::ZERO, |began| uptime.saturating_sub(Duration::from_millis(began * 10)))
    }

    /// The time since a service began its present run.
    pub(super) fn started_ago(&self, name: &str) -> Option<Duration> {
        self.entry(&format!("{INVOCATION}{name}"))?.metadata().ok()?.modified().ok()?.elapsed().ok()
    }

    pub(super) fn is_installing(&self) -> bool {
        packages::is_installing_by(|name, test| with_file(&proc::path(self.0, "root"), name, test) == Some(true))
    }

    /// Calls a method of systemd, and returns its first result.
    fn call(&self, words: &[&str], until: Duration) -> Option<Value> {
        let mut command = Command::new("busctl");
        command.env("PATH", search_path()).arg(format!("--address=x-machine-unix:pid={}", self.0));
        command.args(["--json=short", "--", "call", "org.freedesktop.systemd1"]).args(words);
        let ran = program::run(&mut command, Some(until.checked_sub(now())?)).ok()?;
        Some(serde_json::from_str::<Value>(&ran.output).ok()?.pointer_mut("/data/0")?.take())
    }

    /// Returns a function that reads the properties of a unit. All its calls share one time limit.
    pub(super) fn properties(&self) -> impl Fn(&Unit) -> Value {
        let until = now() + BUS_TIMEOUT;
        move |unit| {
            self.call(&[&unit.path, "org.freedesktop.DBus.Properties", "GetAll", "s", ""], until).unwrap_or_default()
        }
    }

    pub(super) fn phase(&self) -> Phase {
        match proc::program(self.0).as_deref().and_then(|path| path.rsplit('/').next()) {
            Some("systemd") => {}
            None | Some("lxc-start" | "systemd-shutdown") => return Phase::Changing,
            Some(_) => return Phase::Unseen,
        }
        let is_active = |service: &str| self.entry(&format!("{INVOCATION}{service}.service")).is_some();
        if is_active("emergency") || is_active("rescue") {
            return Phase::Rescue;
        }
        let has_bus = self.entry("run/dbus/system_bus_socket").is_some();
        let list = ["/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager", "ListUnits"];
        // systemd leaves the bus for a moment while it executes itself again.
        let until = now() + BUS_TIMEOUT;
        let is_final = |units: &Option<Value>| units.is_some() || !is_active("systemd-user-sessions");
        if has_bus && let Some(units) = poll::repeat(until, BUS_RETRY, || self.call(&list, until), is_final) {
            return Phase::Listed(Services::parse(units));
        }
        // This service is active from the end of a boot until a shutdown.
        if !is_active("systemd-user-sessions") {
            Phase::Changing
        } else if has_bus {
            Phase::Silent
        } else {
            Phase::Unseen
        }
    }

    /// See [`Machine::last_restart`](super::Machine::last_restart).
    pub(super) fn last_restart(&self, root: &Path) -> Option<Duration> {
        if self.is_installing() {
            return Some(Duration::ZERO);
        }
        let (services, seen) = match self.phase() {
            Phase::Changing => return Some(Duration::ZERO),
            Phase::Unseen | Phase::Rescue | Phase::Silent => return Some(self.age()),
            Phase::Listed(services) => (services, load_seen(root)),
        };
        if (services.boots() && self.age() < BOOT_TIME) || services.shuts_down() || services.restarts_any(&seen) {
            return Some(Duration::ZERO);
        }
        let started_ago = |name| self.started_ago(name);
        services.running().filter(|name| seen.contains(*name)).filter_map(started_ago).chain([self.age()]).min()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_of_a_container_do_not_lead_the_list_out_of_its_root() {
        let lab = tempfile::tempdir().unwrap();
        let (root, outside) = (lab.path().join("root"), lab.path().join("outside"));
        [&root.join("var"), &outside].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
        let seen = BTreeSet::from(["smbd.service".to_owned()]);
        symlink(&outside, root.join("var/cache")).unwrap();
        save_seen(&root, &seen);
        fs::remove_file(root.join("var/cache")).unwrap();
        fs::create_dir(root.join("var/cache")).unwrap();
        symlink(outside.join("file"), root.join(SEEN.join("/"))).unwrap();
        save_seen(&root, &seen);
        assert_eq!(outside.read_dir().unwrap().count(), 0);
        assert_eq!(fs::read_to_string(root.join(SEEN.join("/"))).unwrap(), "smbd.service\n");
        assert_eq!(load_seen(&root), seen);
    }
}
