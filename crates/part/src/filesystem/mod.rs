//! A file system that is mounted on the node that runs the resource.
//!
//! The system's `mount` and `umount` do the work, because they know labels, types, loop devices and network file system
//! helpers. The result is read from the mount table, so a hanging server does not block a status check.
//!
//! Mounting an ordinary file system on two nodes at once destroys it. So a mount counts as ours when in doubt, a stop
//! succeeds only when nothing on this host has the disk mounted, and nothing is ever unmounted lazily or by force. A
//! node that has used the file system reports it as stopped only on that same evidence.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_sys::mounts::{Mount, has_option, stack};
use hastmon_sys::place::Place;
use hastmon_sys::program::{PATH, run};
use note::{InUse, MountRecord};
use stop::Stop;
#[cfg(target_os = "linux")]
pub use system::DiskUse;

#[cfg(target_os = "linux")]
use crate::watch::{Trigger, WATCHED_CHECK_INTERVAL, Watch};
use crate::{Part, PartState};

#[cfg(target_os = "linux")]
mod disks;
mod fstab;
mod note;
mod stop;
#[cfg_attr(not(target_os = "linux"), path = "freebsd.rs")]
#[cfg_attr(target_os = "linux", path = "linux.rs")]
mod system;
#[cfg(target_os = "linux")]
mod users;

/// The mount option that makes each status check test whether the disk accepts writes. The kernel never sees options
/// that begin with `x-`.
const WRITE_CHECK: &str = "x-hastmon.write";
/// The temporary file for the write check.
const WRITE_CHECK_FILE: &str = ".hastmon-writes";
/// The mount option that keeps a stop from signalling the users of the file system and from unmounting mounts inside
/// it.
const KEEP_USERS: &str = "x-hastmon.keep-users";
/// Mount options with this prefix are for hastmon, and are not passed to `mount`.
const OWN_OPTIONS: &str = "x-hastmon.";
/// The time that `start` has to unmount a file system which the kernel has shut down. Nothing is written back, so users
/// take most of it.
const UNMOUNT_BEFORE_START: Duration = Duration::from_secs(10);
/// The kernel sends no event when it shuts a file system down, so one that can be shut down is checked this often.
#[cfg(target_os = "linux")]
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A device and its mount point.
#[derive(Clone, Debug)]
pub struct Filesystem {
    device: String,
    directory: PathBuf,
    kind: Option<String>,
    options: Option<String>,
    /// Each status check writes to the file system.
    checks_writes: bool,
    /// A stop leaves the users of the file system alone, and fails while there are any.
    keeps_users: bool,
    /// An option with our prefix that this version does not know.
    unknown_option: Option<String>,
    /// The name of this node.
    node: String,
    /// The directories of the file systems that come before this one in its resource.
    earlier: Vec<PathBuf>,
    /// An earlier part creates the device, so it need not exist for a check.
    is_provided: bool,
}

impl Filesystem {
    /// `device` is the source for mount(8): a block device, `UUID=...` or `LABEL=...`, an image file, or an NFS export
    /// such as `host:/path`. `kind` is the type, which `mount` detects for disks. `options` are those of `mount -o`,
    /// plus `x-hastmon.write` and `x-hastmon.keep-users`.
    pub fn new(device: String, directory: PathBuf, kind: Option<String>, options: Option<String>) -> Self {
        let all = options.iter().flat_map(|options| options.split(','));
        let (own, others): (Vec<&str>, Vec<&str>) = all.partition(|option| option.trim().starts_with(OWN_OPTIONS));
        let own: Vec<&str> = own.into_iter().map(str::trim).collect();
        Self {
            device,
            directory,
            kind,
            // Not every `mount` ignores options that begin with `x-`.
            options: (!others.is_empty()).then(|| others.join(",")),
            checks_writes: own.contains(&WRITE_CHECK),
            keeps_users: own.contains(&KEEP_USERS),
            unknown_option: own
                .iter()
                .find(|option| ![WRITE_CHECK, KEEP_USERS].contains(option))
                .map(ToString::to_string),
            node: String::new(),
            earlier: Vec::new(),
            is_provided: false,
        }
    }

    /// Names the node, and the directories of the file systems that come before this one in its resource.
    #[must_use]
    pub fn in_resource(self, node: &str, earlier: Vec<PathBuf>) -> Self {
        Self { node: node.to_owned(), earlier, ..self }
    }

    /// Says whether an earlier part creates the device.
    #[must_use]
    pub fn with_provided_device(self, is_provided: bool) -> Self {
        Self { is_provided, ..self }
    }

    fn has_option(&self, wanted: &[&str]) -> bool {
        self.options.as_ref().is_some_and(|options| has_option(options, wanted))
    }

    /// The mounts on the directory, lowest first, each with whether it is ours.
    fn mounts(&self) -> Result<Vec<(Mount, bool)>, String> {
        let table = system::table().map_err(|error| format!("cannot read the mount table: {error}"))?;
        let record = MountRecord::of(&self.directory);
        let with_owner = |mount: Mount| {
            // Mounts such as tmpfs all look alike, so a user's link could pass any of them off as ours.
            let is_planted = mount.directory != self.directory
                && !mount.source.contains('/')
                && Place::find(&self.directory).is_ok_and(|place| place.check_authors(0).is_err());
            let ours =
                !is_planted && !system::is_other(&mount, &self.device, &table) || record.has(&self.device, &mount);
            (mount, ours)
        };
        Ok(stack(&table, &self.directory).into_iter().map(with_owner).collect())
    }

    /// Records the top mount as ours while it can still be identified.
    fn record_mount(&self, mounts: &[(Mount, bool)], is_sure: impl Fn(&Mount) -> bool) {
        if let Some((mount, _)) = mounts.last().filter(|(mount, ours)| *ours && is_sure(mount)) {
            MountRecord::of(&self.directory).write(&self.device, mount);
        }
    }

    /// The state that these mounts on the directory imply.
    fn state(&self, mounts: &[(Mount, bool)]) -> PartState {
        let directory = self.directory.display();
        match mounts.last() {
            Some((mount, true)) if mount.read_only && !self.has_option(&["ro"]) => {
                PartState::Unclear(format!("{directory} has become read-only: see dmesg, and check the file system"))
            }
            Some((_, true)) => PartState::Running,
            Some((mount, false)) if mounts.iter().any(|(_, ours)| *ours) => PartState::Unclear(format!(
                "{} is mounted over {} on {directory}: unmount it",
                mount.source, self.device
            )),
            _ => PartState::Stopped,
        }
    }

    /// The state according to the mount table alone. Touches no disk, so a worker may call it.
    fn table_state(&self) -> PartState {
        let mounts = self.mounts();
        mounts.iter().for_each(|mounts| self.record_mount(mounts, |mount| system::is_same(mount, &self.device)));
        match mounts {
            Ok(mounts) => match self.state(&mounts) {
                PartState::Stopped if !self.is_held_by_earlier_part() => system::mounted_here(&self.device)
                    .map_or(PartState::Stopped, |place| {
                        PartState::Unclear(format!("{} is still {place}", self.device))
                    }),
                state => state,
            },
            Err(why) => PartState::Unclear(why),
        }
    }

    /// Whether an earlier part of the resource has the same device mounted. That part stops later, and waits for the
    /// device then.
    fn is_held_by_earlier_part(&self) -> bool {
        let matches = |directory: &PathBuf| {
            let table = system::table().unwrap_or_default();
            stack(&table, directory).iter().any(|mount| system::is_same(mount, &self.device))
        };
        self.earlier.iter().any(matches)
    }

    /// How this host still uses the file system after it has left its directory. `stop` and `status` both rest on this.
    fn remaining_use(&self) -> Option<String> {
        if let Some(command) = system::unfinished_command(&self.directory) {
            let directory = self.directory.display();
            return Some(format!(
                "process {command} is still working on {directory}: the disk or the server is slow, see dmesg"
            ));
        }
        if self.is_held_by_earlier_part() {
            return None;
        }
        let recorded = MountRecord::of(&self.directory).read(&self.device);
        system::still_used(&self.device, recorded.as_ref()).map(|how| format!("{} is still {how}", self.device))
    }

    fn marker(&self) -> InUse {
        InUse::of(&self.node, &self.directory)
    }

    fn mark_in_use(&self) {
        self.marker().set();
    }

    fn mark_released(&self) {
        MountRecord::of(&self.directory).remove();
        self.marker().clear();
    }

    /// The state of a file system that is not in the mount table. A node that has not used it does not touch the
    /// device.
    fn confirm_stopped(&self) -> PartState {
        if !self.marker().may_be_set() {
            return PartState::Stopped;
        }
        if let Some(why) = self.remaining_use() {
            return PartState::Unclear(why);
        }
        self.mark_released();
        PartState::Stopped
    }

    /// Whether our mount is the visible one, and the kernel has shut it down.
    fn is_shut_down(&self, mounts: &[(Mount, bool)]) -> bool {
        matches!(mounts.last(), Some((mount, true)) if system::is_shut_down(mount))
    }

    /// Tests whether the disk accepts a write.
    fn try_to_write(&self) -> PartState {
        let path = self.directory.join(WRITE_CHECK_FILE);
        // Remove a file left by an interrupted check, or a symlink placed by a user of the service, which must not be
        // followed.
        let _ = fs::remove_file(&path);
        let written = File::options().create_new(true).write(true).open(&path).and_then(|mut file| {
            file.write_all(b"hastmon\n")?;
            file.sync_all()
        });
        let _ = fs::remove_file(&path);
        let directory = self.directory.display();
        match written {
            Ok(()) => PartState::Running,
            // A full disk would be full on any other node too, so this is only a warning.
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                PartState::Degraded(format!("{directory} is full: free some space"))
            }
            Err(error) => PartState::Unclear(format!("{directory} is not writable: {error}: see dmesg")),
        }
    }

    /// Fails if a user's link leads to an image or a directory that this user does not own. A mount point usually
    /// belongs to root, so one for data is accepted if the mount hides nothing.
    fn check_links(&self) -> Result<(), String> {
        let hides_nothing = |place: &Place| fs::read_dir(&place.path).is_ok_and(|mut all| all.next().is_none());
        let check = |place: &Place| place.check_authors(place.owner().unwrap_or(0));
        let is_usual = |place: &Place| place.is_for_data() && matches!(place.owner(), Ok(0)) && hides_nothing(place);
        // Other checks, or `mount`, report a missing path.
        let find = |path: &Path| path.is_absolute().then(|| Place::find(path).ok()).flatten();
        let directory = find(&self.directory).filter(|place| check(place).is_err() && !is_usual(place));
        let checked = directory.iter().chain(&find(self.device.as_ref())).try_for_each(check);
        checked.map_err(|error| error.to_string())
    }

    fn mount(&self) -> Result<(), String> {
        self.check_links()?;
        #[cfg(not(target_os = "linux"))]
        if !self.has_option(&["ro"]) {
            system::repair(&self.device, self.kind.as_deref())?;
        }
        let mut mount = Command::new("mount");
        mount.env("PATH", PATH).env("LC_ALL", "C");
        if !self.has_option(&["ro"]) {
            // Without `-w`, `mount` falls back to read-only on a write-protected disk and reports success.
            mount.arg("-w");
        }
        let kind = self.kind.as_deref().or_else(|| is_nfs(&self.device).then_some("nfs"));
        mount.args(kind.iter().flat_map(|kind| ["-t", kind]));
        mount.args(self.options.iter().flat_map(|options| ["-o", options]));
        mount.arg("--").arg(&self.device).arg(&self.directory);
        let what = format!("{} cannot be mounted on {}", self.device, self.directory.display());
        match run(&mut mount, None) {
            Ok(result) if result.succeeded() => Ok(()),
            Ok(result) => Err(format!("{what}: {}", result.reason())),
            Err(error) => Err(format!("{what}: cannot run mount: {error}")),
        }
    }

    fn check_device(&self) -> Result<(), String> {
        let device = &self.device;
        let node = system::node(device);
        if system::is_tag(device) {
            // Hosts without udev have no symlinks for labels and UUIDs.
            let found = node.exists()
                || run(Command::new("findfs").arg(device).env("PATH", PATH), None)
                    .is_ok_and(|result| result.succeeded());
            let missing = || format!("no disk of this host has {device}: `blkid` lists the disks");
            return found.then_some(()).ok_or_else(missing);
        }
        if !device.starts_with('/') {
            // A network file system, or one with a free-form source name such as tmpfs.
            let known = device.contains(':') || self.kind.as_ref().is_some_and(|kind| !needs_disk(kind));
            let unknown = || format!("{device} is not a device: use its full path, such as /dev/{device}");
            return known.then_some(()).ok_or_else(unknown);
        }
        if device.starts_with("//") {
            return Ok(());
        }
        let found = node.metadata().map_err(|error| format!("the device {device} cannot be used: {error}"))?;
        let bound = self.has_option(&["bind", "rbind"]) || self.kind.as_ref().is_some_and(|kind| !needs_disk(kind));
        if is_disk(found.file_type()) || found.is_file() || found.is_dir() && bound {
            return Ok(());
        }
        let what = if found.is_dir() { "a directory" } else { "not a block device" };
        Err(format!("{device} is {what}: name the disk or image to mount"))
    }

    fn check_directory(&self) -> Result<(), String> {
        let directory = self.directory.display();
        if !self.directory.is_absolute() {
            return Err(format!("the directory {directory} must be an absolute path, such as /srv/www"));
        }
        match self.directory.metadata() {
            Ok(found) if found.is_dir() => Ok(()),
            Ok(_) => Err(format!("{directory} is not a directory: nothing can be mounted there")),
            Err(error) => Err(format!("the directory {directory} cannot be used: {error}; create it on each node")),
        }
    }
}

impl Part for Filesystem {
    fn check(&self) -> Result<(), String> {
        if let Some(option) = &self.unknown_option {
            return Err(format!("unknown option {option}: hastmon's own options are {WRITE_CHECK} and {KEEP_USERS}"));
        }
        // A directory with a mount on it exists, and accessing it could hang.
        if self.mounts()?.is_empty() {
            self.check_directory()?;
            self.check_links()?;
        }
        if !self.is_provided {
            self.check_device()?;
        }
        self.take_control()
    }

    fn take_control(&self) -> Result<(), String> {
        fstab::check_not_mounted_at_boot(Path::new("/etc/fstab"), &self.device, &self.directory)
    }

    fn start(&self) -> Result<(), String> {
        if self.is_shut_down(&self.mounts()?) {
            // Only a new mount replays the journal and makes it usable again.
            self.stop(UNMOUNT_BEFORE_START)?;
        }
        self.mark_in_use();
        let mounts = self.mounts()?;
        match (self.state(&mounts), mounts.last()) {
            (PartState::Running | PartState::Degraded(_), _) => return Ok(()),
            (PartState::Unclear(why), _) => return Err(why),
            (PartState::Stopped, Some((mount, _))) => {
                let (directory, source) = (self.directory.display(), &mount.source);
                return Err(format!("{source} is mounted on {directory}, where {} should be: unmount it", self.device));
            }
            (PartState::Stopped, None) => self.mount()?,
        }
        let mounts = self.mounts()?;
        match self.state(&mounts) {
            PartState::Running | PartState::Degraded(_) => {
                self.record_mount(&mounts, |_| true);
                Ok(())
            }
            PartState::Unclear(why) => Err(why),
            PartState::Stopped => {
                let found = mounts.last().map_or("nothing", |(mount, _)| &mount.source);
                let (device, directory) = (&self.device, self.directory.display());
                Err(format!(
                    "mount reports that {device} is mounted on {directory}, but the mount table has {found} there"
                ))
            }
        }
    }

    fn has_dependents(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let mut stop = Stop::planned(self, within);
        stop.unmount()?;
        stop.wait_for_release()
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let mut stop = Stop::immediate(self, within);
        stop.unmount()?;
        stop.wait_for_release()
    }

    /// Also records which mount it has seen.
    fn status(&self) -> PartState {
        let mounts = self.mounts().unwrap_or_default();
        if mounts.iter().any(|(_, ours)| *ours) {
            self.mark_in_use();
        }
        match self.table_state() {
            PartState::Stopped => self.confirm_stopped(),
            _ if self.is_shut_down(&mounts) => PartState::Unclear(format!(
                "the kernel has shut down the file system on {} after an error: see dmesg, and check the disk",
                self.directory.display()
            )),
            PartState::Running if self.checks_writes => self.try_to_write(),
            state => state,
        }
    }

    #[cfg(target_os = "linux")]
    fn watch(&self, runs: bool) -> Watch {
        let Ok(table) = File::open("/proc/self/mountinfo") else { return Watch::default() };
        let filesystem = self.clone();
        let expected = if runs { PartState::Running } else { PartState::Stopped };
        let matches = move |_: &OwnedFd| filesystem.table_state() == expected;
        let can_shut_down =
            runs && self.mounts().unwrap_or_default().iter().any(|(mount, _)| system::can_shut_down(mount));
        let check_interval = if can_shut_down { SHUTDOWN_CHECK_INTERVAL } else { WATCHED_CHECK_INTERVAL };
        Watch { triggers: vec![Trigger::urgent(table.into(), matches)], check_interval }
    }
}

/// Whether the device has the form of an NFS export, `host:/path`.
fn is_nfs(device: &str) -> bool {
    !device.starts_with('/') && device.contains(":/")
}

/// Whether a file system type needs a block device. Only types that the kernel has loaded are known.
fn needs_disk(kind: &str) -> bool {
    let known = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    known.lines().any(|line| line.strip_prefix('\t') == Some(kind))
}

/// FreeBSD has no block devices: disks are character devices there.
fn is_disk(kind: std::fs::FileType) -> bool {
    use std::os::unix::fs::FileTypeExt;
    if cfg!(target_os = "linux") { kind.is_block_device() } else { kind.is_char_device() }
}
