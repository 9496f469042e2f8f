//! Finds the processes and the network of a running system container.
//!
//! LXC moves a container out of its unit's control group, and both engines can start one without the unit. The processes
//! are therefore found by their root directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::address::guest;
use hastmon_part::names::{resource_directory, run_directory};
use hastmon_sys::proc;
use hastmon_sys::program::now;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::process::{Pid, Signal, kill_process};

use super::inside::Inside;
use super::{Card, Machine, Settings};

/// A card that a container has just brought up may need this long to find its carrier.
const CARRIER_TIME: Duration = Duration::from_secs(20);

/// The major and minor number of a device, and an inode.
type Inode = (u32, u32, u64);

/// The facts about a run that its end needs. They are noted in /run, because a kill must not wait for a disk.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(super) struct Run {
    /// `None` if the root is no directory. Only the engine then knows the processes.
    pub(super) root: Option<Inode>,
    shares_network: bool,
    pub(super) began: Duration,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) cards: Vec<Card>,
}

fn inode(path: &Path) -> Option<Inode> {
    // The root of another process may be on a network file system that hangs.
    let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
    Some((found.stx_dev_major, found.stx_dev_minor, found.stx_ino))
}

impl Run {
    pub(super) fn new(settings: &Settings) -> Self {
        let is_own =
            settings.root.is_absolute() && settings.root.is_dir() && inode(&settings.root) != inode("/".as_ref());
        let root = if is_own { inode(&settings.root) } else { None };
        Self { root, shares_network: settings.shares_network, began: now(), cards: settings.cards.clone() }
    }

    /// The processes that have the container's root, and another PID namespace than the host. A `chroot` has not.
    pub(super) fn processes(&self) -> Result<Vec<Pid>, String> {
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

    pub(super) fn is_gone(&self) -> bool {
        self.processes().is_ok_and(|all| all.is_empty())
    }

    /// The container's first process.
    pub(super) fn first(&self) -> Option<Pid> {
        let is_first = |process: &Pid| proc::status(process, "NSpid") == Some(format!("{process}\t1"));
        self.processes().ok()?.into_iter().find(is_first)
    }

    /// The network namespace of the container's first process, unless others use it too.
    pub(super) fn network(&self) -> Option<File> {
        let path = proc::path(self.first()?, "ns/net");
        let is_shared = self.shares_network || fs::read_link(&path).ok() == proc::link("self", "ns/net");
        if is_shared { None } else { File::open(path).ok() }
    }

    /// Takes the container's `network` away.
    pub(super) fn disconnect(&self, network: Option<&File>) {
        if let Some(network) = network {
            guest::disconnect(network, &self.cards);
        }
    }

    pub(super) fn send_kill(&self) {
        self.processes().unwrap_or_default().into_iter().for_each(|process| _ = kill_process(process, Signal::KILL));
    }
}

impl Machine {
    pub(super) fn note(&self, resource: &str) -> PathBuf {
        resource_directory(run_directory(), resource).join(format!("machine-{}", self.name))
    }

    pub(super) fn noted_run(&self, resource: &str) -> Option<Run> {
        serde_json::from_slice(&fs::read(self.note(resource)).ok()?).ok()
    }

    /// Runs `work` in the container's own network namespace. `None` if `resource` runs no such container here.
    pub fn in_network<T: Send>(&self, resource: &str, work: impl FnOnce() -> T + Send) -> Option<T> {
        guest::inside(&self.noted_run(resource)?.network()?, work)
    }

    /// How long ago the container or one of its services was last started. Zero during a boot, a shutdown, the restart
    /// of a service, or the installation of packages.
    #[must_use]
    pub fn last_restart(&self) -> Option<Duration> {
        let settings = self.settings();
        let run = Run::new(&settings);
        match run.first() {
            Some(first) => Inside(first).last_restart(&settings.root),
            // A reboot has ended the first process. If the container has died instead, `status` reports that.
            None => run.root.map(|_| Duration::ZERO),
        }
    }
}

impl Settings {
    /// Whether the container runs here, and has brought this card up without finding a carrier.
    #[must_use]
    pub fn lacks_carrier(&self, card: &Card) -> bool {
        let run = Run::new(self);
        run.first().is_some_and(|first| Inside(first).age() > CARRIER_TIME)
            && run.network().is_some_and(|network| guest::lacks_carrier(&network, &card.inside))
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

    #[test]
    fn note_of_9f09a7a0_keeps_its_cards() {
        let old = r#"{"root":null,"shares_network":false,"began":{"secs":9,"nanos":5},
            "cards":[{"outside":"eth1","inside":"eth0"}]}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Run>(old).unwrap()));
    }
}
