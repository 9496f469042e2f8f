//! File systems on Linux: the mount table in `/proc`, device names, and what keeps a mount busy.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

pub(super) use hastmon_sys::mounts::table;
use hastmon_sys::mounts::{Mount, table_of};
use hastmon_sys::proc;
use rustix::fs::{Mode, OFlags, getxattr, major, minor};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::Pid;

use super::disks;
use super::note::{MountRecord, RecordedMount};
use super::users::{self, processes};

pub(super) use super::users::unfinished_command;

/// The maximum number of users of a mount listed in a message, which is one log line.
const MAX_LISTED: usize = 5;
/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;
/// Local file systems that the kernel shuts down after an error. Network and cluster file systems are left out: asking
/// them can hang.
const SHUTDOWN_TYPES: [&str; 5] = ["ext2", "ext3", "ext4", "xfs", "f2fs"];

/// The path of a device. A label or UUID maps to its udev symlink: `UUID=...` is in `/dev/disk/by-uuid`.
pub(super) fn node(device: &str) -> PathBuf {
    let kinds =
        [("UUID", "by-uuid"), ("LABEL", "by-label"), ("PARTUUID", "by-partuuid"), ("PARTLABEL", "by-partlabel")];
    let tag = device.split_once('=').and_then(|(tag, value)| {
        let (_, directory) = kinds.iter().find(|(name, _)| *name == tag)?;
        Some(Path::new("/dev/disk").join(directory).join(udev_escape(value.trim_matches('"'))))
    });
    tag.unwrap_or_else(|| device.into())
}

/// Whether the device is given by label or UUID instead of a path.
pub(super) fn is_tag(device: &str) -> bool {
    node(device) != Path::new(device)
}

/// Escapes a label as udev does: characters unsuitable for a file name become `\x20` and the like.
fn udev_escape(label: &str) -> String {
    let plain =
        |character: char| character.is_ascii_alphanumeric() || "#+-.:=@_/".contains(character) && character != '/';
    let mut name = String::new();
    for character in label.chars() {
        if plain(character) || !character.is_ascii() {
            name.push(character);
        } else {
            name.push_str(&format!("\\x{:02x}", u32::from(character)));
        }
    }
    name
}

/// The major and minor number of a block device.
pub(super) fn disk(device: &str) -> Option<(u32, u32)> {
    let found = fs::metadata(node(device)).ok().filter(|found| found.file_type().is_block_device())?;
    Some((major(found.rdev()), minor(found.rdev())))
}

/// Whether a mount is certainly that device.
pub(super) fn is_same(mount: &Mount, device: &str) -> bool {
    mount.source.trim_end_matches('/') == device.trim_end_matches('/')
        || image(mount).as_deref() == Some(Path::new(device))
        || disk(device) == Some(mount.disk)
}

/// Whether a mount is certainly not that device. When in doubt it counts as that device, because a file system wrongly
/// reported as stopped is destroyed by the next node that mounts it.
pub(super) fn is_other(mount: &Mount, device: &str, table: &[Mount]) -> bool {
    if is_same(mount, device) {
        return false;
    }
    if let Some(disk) = disk(device) {
        // A multi-disk file system has its own device number, and may show any of its disks as the source.
        return mount.disk.0 != 0 || !mount.source.starts_with("/dev/") || is_other_btrfs(mount, disk);
    }
    if is_tag(device) || Path::new(device).starts_with("/dev") {
        return !may_be_gone(mount, &node(device));
    }
    if super::is_nfs(device) {
        // Other network file systems use the same syntax, and may show their server under a different name than was
        // requested.
        return mount.kind.starts_with("nfs") || !mount.source.contains(':');
    }
    let image = image(mount);
    match fs::metadata(device) {
        Ok(file) if file.is_file() => match image {
            Some(image) => fs::canonicalize(device).is_ok_and(|device| device != image),
            // Either not on a loop device, or /sys is missing and the image cannot be determined.
            None => mount.disk.0 != LOOP_MAJOR && !mount.source.starts_with("/dev/loop"),
        },
        Ok(file) if file.is_dir() => !is_bound(mount, Path::new(device), table),
        // A mount without a disk may show a different source than was requested, unless the device is the path of an
        // image or a directory.
        _ => mount.disk.0 != 0 || device.starts_with('/') && !device.starts_with("//"),
    }
}

/// Whether a mount may belong to a disk whose path does not exist. A mount without a disk cannot.
fn may_be_gone(mount: &Mount, path: &Path) -> bool {
    let of_source = || disk(&mount.source);
    let has_path = mount.source.starts_with("/dev/");
    let mounted = if mount.disk.0 != 0 { Some(mount.disk) } else { of_source().filter(|_| has_path) };
    mounted.map_or(has_path, |mounted| disks::may_be(mounted, path))
}

fn is_other_btrfs(mount: &Mount, device: (u32, u32)) -> bool {
    mount.kind == "btrfs" && disk(&mount.source).is_some_and(|mounted| !disks::are_one_btrfs(mounted, device))
}

/// The backing file of a mount on a loop device.
fn image(mount: &Mount) -> Option<PathBuf> {
    let (major, minor) = mount.disk;
    let file =
        (major == LOOP_MAJOR).then(|| fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file")));
    Some(file?.ok()?.trim_end_matches('\n').into())
}

/// Whether the mount is a bind mount of that directory: the same disk, and the same path within its file system.
fn is_bound(mount: &Mount, directory: &Path, table: &[Mount]) -> bool {
    let Ok(directory) = directory.canonicalize() else { return true };
    let holding = table.iter().filter(|other| other.id != mount.id && directory.starts_with(&other.directory));
    let Some(holding) = holding.max_by_key(|other| other.directory.as_os_str().len()) else { return true };
    let inside = directory.strip_prefix(&holding.directory).unwrap_or(&directory);
    holding.disk == mount.disk && holding.root.join(inside).components().eq(mount.root.components())
}

/// Describes what keeps a mount busy: mounts inside it, and processes with their open files.
pub(super) fn keeps_busy(mount: &Mount) -> String {
    let mut named: Vec<String> = Vec::new();
    for other in table().unwrap_or_default().iter().filter(|other| other.parent == mount.id && other.id != mount.id) {
        named.push(format!("{} is mounted on {}", other.source, other.directory.display()));
    }
    let ids = ids_with_copies(std::slice::from_ref(mount));
    named.extend(users::describe(|file| ids.contains(&file.mount)));
    if named.is_empty() {
        return "no process has a file open there: look for a loop device, swap space or an NFS server that uses it"
            .to_owned();
    }
    short_list(named)
}

/// The ids of these mounts and of their copies in other mount namespaces, which many services have.
fn ids_with_copies(mounts: &[Mount]) -> HashSet<u64> {
    let is_copy = |copy: &Mount| {
        mounts
            .iter()
            .any(|mount| (copy.disk, &copy.root, &copy.directory) == (mount.disk, &mount.root, &mount.directory))
    };
    all_mounts().filter(is_copy).map(|copy| copy.id).chain(mounts.iter().map(|mount| mount.id)).collect()
}

/// The mounts of all mount namespaces that have a process.
fn all_mounts() -> impl Iterator<Item = Mount> {
    namespaces().into_iter().flat_map(|process| table_of(process).unwrap_or_default())
}

/// The processes that a stop may terminate because they use one of these mounts, each with its PID and name.
pub(super) fn users(mounts: &[Mount]) -> Vec<(Pid, String)> {
    let ids = ids_with_copies(mounts);
    users::to_end(|file| ids.contains(&file.mount))
}

/// The users of a disk that has left our mount table: processes in a container, or users of a lazily unmounted file
/// system.
pub(super) fn hidden_users(device: &str, recorded: &RecordedMount) -> Vec<(Pid, String)> {
    let is_ours = nodes(device, Some(recorded)).iter().any(|node| node.to_str().and_then(disk) == Some(recorded.disk));
    // A mount on another directory belongs to an administrator or to another resource, and so do its users.
    if !is_ours || table().map_or(true, |table| table.iter().any(|mount| mount.disk == recorded.disk)) {
        return Vec::new();
    }
    users::to_end(|file| file.disk == Some(recorded.disk))
}

/// A disk, the devices that are built on it, and their mounts in all mount namespaces.
pub struct DiskUse {
    disks: HashSet<(u32, u32)>,
    ids: HashSet<u64>,
    /// The directories at which the disk is mounted.
    pub directories: Vec<PathBuf>,
}

impl DiskUse {
    /// The processes that have one of the devices open, or a file on one.
    pub fn processes(&self) -> Vec<(Pid, String)> {
        users::to_end(|file| {
            self.ids.contains(&file.mount) || file.disk.iter().chain(&file.device).any(|disk| self.disks.contains(disk))
        })
    }

    /// The use of the disk with this device number.
    pub fn of(first: (u32, u32)) -> Self {
        let mounts: Vec<Mount> = all_mounts().collect();
        let blocks: Vec<PathBuf> =
            fs::read_dir("/sys/class/block").into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        let numbers = |block: &Path| {
            let text = fs::read_to_string(block.join("dev")).ok()?;
            let (major, minor) = text.trim().split_once(':')?;
            Some((major.parse().ok()?, minor.parse().ok()?))
        };
        let (mut disks, mut ids, mut waiting) = (HashSet::new(), HashSet::new(), vec![first]);
        while let Some(next) = waiting.pop() {
            if !disks.insert(next) {
                continue;
            }
            // The source identifies the mounts of Btrfs, which have numbers of their own.
            let is_on_it = |mount: &&Mount| {
                mount.disk == next || mount.source.starts_with("/dev/") && disk(&mount.source) == Some(next)
            };
            let own: Vec<&Mount> = mounts.iter().filter(is_on_it).collect();
            ids.extend(own.iter().map(|mount| mount.id));
            let holders =
                fs::read_dir(format!("/sys/dev/block/{}:{}/holders", next.0, next.1)).into_iter().flatten().flatten();
            let is_loop_on_it = |block: &&PathBuf| {
                let file = fs::read_to_string(block.join("loop/backing_file"));
                file.is_ok_and(|file| own.iter().any(|mount| Path::new(&file).starts_with(&mount.directory)))
            };
            waiting.extend(
                holders
                    .map(|entry| entry.path())
                    .chain(blocks.iter().filter(is_loop_on_it).cloned())
                    .filter_map(|block| numbers(&block)),
            );
        }
        let directories =
            mounts.into_iter().filter(|mount| ids.contains(&mount.id)).map(|mount| mount.directory).collect();
        Self { disks, ids, directories }
    }
}

/// Keeps unmounts inside a tree from reaching the originals of its bind mounts: after `mount --rbind /dev`, they would
/// unmount the host's /dev/pts.
pub(super) fn isolate(tree: &[Mount], table: &[Mount]) -> Result<(), String> {
    let has_children = |mount: &Mount| tree.iter().any(|child| child.parent == mount.id && child.id != mount.id);
    let has_original = |mount: &Mount| table.iter().any(|other| other.disk == mount.disk && !tree.contains(other));
    for mount in tree.iter().filter(|mount| has_children(mount) && has_original(mount)) {
        match mount_change(&mount.directory, MountPropagationFlags::DOWNSTREAM) {
            // Another mount hides this one, and is unmounted first.
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(error) => {
                return Err(format!(
                    "the mounts inside {} cannot be unmounted safely: {error}",
                    mount.directory.display()
                ));
            }
        }
    }
    Ok(())
}

/// Whether the kernel shuts this type of file system down after an error and leaves it mounted.
pub(super) fn can_shut_down(mount: &Mount) -> bool {
    SHUTDOWN_TYPES.contains(&mount.kind.as_str())
}

/// Whether the kernel has shut a mounted file system down. XFS never shows that in the table of mounts, and ext4 only
/// since Linux 6.15. Both refuse to read an extended attribute then. The root inode is in memory, so the question
/// writes nothing and normally reads nothing.
pub(super) fn is_shut_down(mount: &Mount) -> bool {
    can_shut_down(mount) && getxattr(&mount.directory, "user.hastmon", &mut [0_u8; 1][..]) == Err(Errno::IO)
}

/// Lists the first few entries and counts the rest.
fn short_list(mut named: Vec<String>) -> String {
    let more = named.len().saturating_sub(MAX_LISTED);
    named.truncate(MAX_LISTED);
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    named.join(", ")
}

/// Describes where this process sees the device's disk mounted.
pub(super) fn mounted_here(device: &str) -> Option<String> {
    describe_mount(&table().ok()?, device, disk(device)).map(|location| format!("{location}: unmount it there"))
}

/// Describes how the device's disk is still in use on this host.
///
/// The mount table is not enough: a container keeps its own copy of a mount, and a lazily unmounted file system is in
/// no table but keeps writing. However, the kernel refuses an exclusive open of a disk while it has a file system on
/// it.
pub(super) fn still_used(device: &str, recorded: Option<&RecordedMount>) -> Option<String> {
    let used = nodes(device, recorded).into_iter().find(|node| is_claimed(node))?;
    if let Some(location) = mounted_here(device).or_else(|| mounted_in_namespace(device)) {
        return Some(location);
    }
    let used = disk(used.to_str()?)?;
    // On btrfs, other subvolumes of the disk are separate parts.
    let is_shared = |mount: &Mount| mount.disk.0 == 0 && disk(&mount.source) == Some(used);
    if table().unwrap_or_default().iter().any(is_shared) {
        let recorded = recorded?;
        let is_inside =
            |root: &Path| root == recorded.root || recorded.root != Path::new("/") && root.starts_with(&recorded.root);
        let is_of_other_part =
            |mount: &Mount| mount.root != recorded.root && MountRecord::of(&mount.directory).exists();
        let copy = all_mounts().find(|mount| is_shared(mount) && is_inside(&mount.root) && !is_of_other_part(mount))?;
        return Some(format!("mounted on {}, here or in a container: unmount it there", copy.directory.display()));
    }
    let holders = users::describe(|file| file.disk == Some(used));
    let who = if holders.is_empty() { "no process has a file open on it".to_owned() } else { short_list(holders) };
    Some(format!(
        "in use, though it is mounted nowhere, as during write-back, after `umount -l` or while fsck runs: {who}"
    ))
}

/// Whether a file system or another exclusive user has a disk.
fn is_claimed(node: &Path) -> bool {
    // The kernel lists these file systems until they are closed. Reading the list works even if the disk cannot be
    // opened.
    let name = fs::canonicalize(node).ok().and_then(|node| node.file_name().map(PathBuf::from));
    let is_listed =
        |name: PathBuf| SHUTDOWN_TYPES.iter().any(|kind| Path::new("/sys/fs").join(kind).join(&name).exists());
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::NONBLOCK | OFlags::CLOEXEC;
    name.is_some_and(is_listed) || rustix::fs::open(node, flags, Mode::empty()).is_err_and(|error| error == Errno::BUSY)
}

/// The block devices of a device: itself, the disk that was mounted under a name which no longer resolves, or the loop
/// devices of an image file.
fn nodes(device: &str, recorded: Option<&RecordedMount>) -> Vec<PathBuf> {
    if disk(device).is_some() {
        return vec![node(device)];
    }
    if node(device).starts_with("/dev") && !node(device).exists() {
        let is_unchanged = |recorded: &&RecordedMount| {
            disk(&recorded.source).is_some_and(|disk| recorded.disk.0 == 0 || disk == recorded.disk)
        };
        return recorded.filter(is_unchanged).map(|recorded| PathBuf::from(&recorded.source)).into_iter().collect();
    }
    let Ok(image) = fs::canonicalize(device) else { return Vec::new() };
    let shows_it = |disk: &PathBuf| {
        let file = fs::read_to_string(disk.join("loop/backing_file"));
        file.is_ok_and(|file| Path::new(file.trim_end_matches('\n')) == image)
    };
    let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten().map(|entry| entry.path());
    disks.filter(shows_it).filter_map(|disk| Some(Path::new("/dev").join(disk.file_name()?))).collect()
}

fn mounted_in_namespace(device: &str) -> Option<String> {
    let disk = disk(device);
    namespaces().iter().find_map(|process| {
        let location = describe_mount(&table_of(process).ok()?, device, disk)?;
        Some(format!("{location} in the mount namespace of process {}", proc::name(process)))
    })
}

fn describe_mount(table: &[Mount], device: &str, disk: Option<(u32, u32)>) -> Option<String> {
    let device = Path::new(device);
    let is_image = |image: PathBuf| image == device || device.canonicalize().is_ok_and(|device| device == image);
    let found = table.iter().find(|mount| disk == Some(mount.disk) || image(mount).is_some_and(is_image))?;
    Some(format!("mounted on {}", found.directory.display()))
}

/// One process of each mount namespace.
fn namespaces() -> Vec<Pid> {
    let mut seen = HashSet::new();
    processes().filter(|process| proc::link(process, "ns/mnt").is_some_and(|space| seen.insert(space))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_map_to_udev_symlinks() {
        assert_eq!(node("LABEL=my disk"), Path::new(r"/dev/disk/by-label/my\x20disk"));
        assert_eq!(node("UUID=12-ab"), Path::new("/dev/disk/by-uuid/12-ab"));
        assert_eq!(node("/dev/x=y"), Path::new("/dev/x=y"));
    }
}
