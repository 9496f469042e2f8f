//! The hooks of a `drbd` part: promotes and demotes the copy that the replica helper keeps up.

mod kernel_log;

use std::time::Duration;

use hastmon_part::adoption::Adoption;
use hastmon_part::watch::Watch;
use hastmon_part::{Part, PartState};
use hastmon_sys::program::{PATH, now, sleep};
use hastmon_sys::systemctl;

use super::definition::{Definition, DrbdLine};
use super::device::Metadata;
use super::kernel::{self, Disk, Entry, tool};
use super::kill_frozen;
use super::notes::{Note, Notes, Stage};

/// The time between two looks at DRBD and at the helper's note. It adds to a failover.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time between two attempts to change the role.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time for a promotion and the commit of its in-sync set, which take a few seconds if the other copy is slow.
const START_TIME: Duration = Duration::from_secs(20);

/// The settings of a detached device, which nothing would thaw. Only the kernel gets them, so the files stay safe, and
/// the replica helper restores its own when it takes the device back.
const NO_FENCING: &str = "--fencing=dont-care";
const NO_SUSPENSION: &str = "--on-no-data-accessible=io-error";

/// A DRBD device as a part of a resource.
pub struct Drbd {
    line: DrbdLine,
    notes: Notes,
}

impl Drbd {
    /// Touches nothing.
    #[must_use]
    pub fn new(line: DrbdLine) -> Self {
        Self { notes: Notes(line.name()), line }
    }

    /// The minor and the entry of the device, if it is primary. Reads no configuration, which may be broken.
    fn primary(&self) -> Result<Option<(u32, Entry)>, String> {
        let minor = match self.notes.stage() {
            Some((_, minor)) => Some(minor),
            None if kernel::has_any_primary()? => kernel::live(&self.notes.0)?.and_then(|live| live.minor),
            None => None,
        };
        let Some(minor) = minor else { return Ok(None) };
        Ok(kernel::entry(minor)?.filter(|entry| entry.state.is_primary).map(|entry| (minor, entry)))
    }

    /// Whether the device is primary, has a good disk and is not frozen. Runs no program.
    #[must_use]
    pub fn is_sound_primary(&self) -> bool {
        let entry = self.notes.stage().and_then(|(_, minor)| kernel::entry(minor).ok()?);
        entry.is_some_and(|Entry { state, .. }| state.is_primary && state.disk == Disk::UpToDate && !state.is_frozen)
    }

    fn promote(&self, minor: u32, stage: Stage) -> Result<(), String> {
        // The old primary has lost its lease. If it is still connected, this freezes it.
        if kernel::entry(minor)?.is_some_and(|entry| entry.state.has_primary_peer) {
            kernel::disconnect(&self.notes.0)?;
        }
        self.notes.set(Note::Promoting, Some(""))?;
        let promoted = kernel::set("primary", minor, if stage == Stage::Forced { &["--force"] } else { &[] });
        promoted.and(self.notes.set(Note::Promoting, None))
    }

    fn definition(&self) -> Result<Definition, String> {
        self.line.planned()?.map_or_else(|| self.line.read(), Ok)
    }
}

impl Adoption for Drbd {
    fn give_back(&self) -> Result<Vec<String>, String> {
        let (minor, entry) = self.primary()?.ok_or("the device is not primary")?;
        if entry.state.disk != Disk::UpToDate {
            return Err("this host has no good disk, so the device needs the other copy".to_owned());
        }
        kernel::set("disk-options", minor, &[NO_FENCING])?;
        tool("drbdsetup", &["resource-options", &self.notes.0, NO_SUSPENSION])?;
        kernel::disconnect(&self.notes.0)?;
        if kernel::entry(minor)?.is_some_and(|entry| entry.state.is_frozen) {
            kernel::set("resume-io", minor, &[])?;
        }
        Ok(vec![format!("/dev/drbd{minor} runs without the other copy. Keep drbd-utils and /etc/drbd.d")])
    }

    fn boot_commands(&self) -> Result<Vec<Vec<String>>, String> {
        let (name, minor) = (self.notes.0.as_str(), self.definition()?.minor.to_string());
        let commands: [&[&str]; 7] = [
            &["modprobe", "drbd"],
            &["drbdadm", "new-resource", name],
            &["drbdadm", "new-minor", name],
            &["drbdadm", "attach", name],
            &["drbdsetup", "disk-options", minor.as_str(), NO_FENCING],
            &["drbdsetup", "resource-options", name, NO_SUSPENSION],
            &["drbdsetup", "primary", minor.as_str()],
        ];
        Ok(commands.iter().map(|words| words.iter().map(ToString::to_string).collect()).collect())
    }
}

impl Part for Drbd {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        self.check_can_start()?;
        self.definition()?.room()?;
        let state = systemctl::run_in(PATH.as_ref(), &["is-enabled", "drbd.service"], Some(kernel::TOOL_TIMEOUT));
        if state.is_ok_and(|state| state.succeeded() && state.output.trim() == "enabled") {
            return Err(
                "drbd.service would connect the copies at boot by itself. Run: systemctl disable drbd".to_owned()
            );
        }
        Ok(())
    }

    /// The replica helper reports all other faults, and keeps the node from taking over.
    fn check_can_start(&self) -> Result<(), String> {
        kernel::check_module()
    }

    fn warning(&self) -> Option<String> {
        if let Some(server) = kill_frozen::kernel_server() {
            return Some(format!(
                "this host runs {server} in its kernel, so it needs a reboot whenever it is cut off as the primary"
            ));
        }
        if let Some(risks) = self.line.risks() {
            return Some(risks);
        }
        let content = self.definition().ok()?.content(None);
        let content = match content {
            Ok(content) => Some(content).filter(|content| content.metadata == Metadata::Absent)?,
            Err(why) => return Some(why),
        };
        Some(format!("{}, and is not initialized: once all nodes run, use `hastmonctl replica init`", content.text))
    }

    fn start(&self) -> Result<(), String> {
        let (deadline, mut error) = (now() + START_TIME, None);
        while now() < deadline {
            match (self.primary()?, self.notes.stage()) {
                (Some(_), Some((Stage::Open, _))) => return Ok(()),
                (None, Some((stage @ (Stage::Prepared | Stage::Forced), minor))) => {
                    // DRBD refuses while its connection changes.
                    error = self.promote(minor, stage).inspect_err(|_| sleep(RETRY_INTERVAL)).err();
                }
                _ => sleep(POLL_INTERVAL),
            }
        }
        Err(error.unwrap_or_else(|| {
            "the voters have not recorded this copy as the primary: see hastmonctl explain".to_owned()
        }))
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let deadline = now() + within;
        while let Some((minor, _)) = self.primary()? {
            let Err(why) = kernel::set("secondary", minor, &[]) else { break };
            if now() + RETRY_INTERVAL * 2 >= deadline {
                let users: Vec<String> = kill_frozen::users(minor).into_iter().map(|(_, name)| name).collect();
                let busy = format!("/dev/drbd{minor} is still used by process {}", users.join(", "));
                return Err(if users.is_empty() { why } else { busy });
            }
            sleep(RETRY_INTERVAL);
        }
        Ok(())
    }

    fn can_block(&self) -> bool {
        true
    }

    fn unblock(&self) -> Result<(), String> {
        match self.primary()? {
            Some((minor, entry)) if entry.state.is_frozen => kill_frozen::release(&self.notes, minor),
            _ => Ok(()),
        }
    }

    fn status(&self) -> PartState {
        match self.primary() {
            Ok(Some(_)) => PartState::Running,
            Ok(None) => PartState::Stopped,
            Err(why) => PartState::Unclear(why),
        }
    }

    fn watch(&self, runs: bool) -> Watch {
        let minor = match (self.notes.stage(), &self.line) {
            (Some((_, minor)), _) => minor,
            // Only a program can find the minor, and the worker must not wait for one.
            (None, _) if runs => return Watch::default(),
            (None, DrbdLine::Existing(_)) => return kernel_log::watch(runs, || kernel::has_any_primary() == Ok(false)),
            (None, DrbdLine::Device { minor, .. }) => u32::from(*minor),
        };
        kernel_log::watch(runs, move || match kernel::entry(minor) {
            Ok(entry) => entry.is_some_and(|entry| entry.state.is_primary) == runs,
            Err(_) => false,
        })
    }

    fn has_dependents(&self) -> bool {
        true
    }
}
