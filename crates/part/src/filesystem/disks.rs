//! Finds the names of a mounted disk, to tell whether it is a device whose path has disappeared. Reads only sysfs and
//! udev's database, never a disk.

use std::fs;
use std::path::{Path, PathBuf};

/// The directory of disk symlinks that only udev creates.
const LINKS: &str = "/dev/disk";

/// Whether a mounted disk may be the device at `path`, which does not currently exist.
pub(super) fn may_be(disk: (u32, u32), path: &Path) -> bool {
    let Some(names) = DiskNames::of(disk) else {
        // The mounted disk is gone too, so it may be the same one.
        return true;
    };
    names.has(path)
}

/// Whether two disks belong to one btrfs. Also `true` if that cannot be determined.
pub(super) fn are_one_btrfs(one: (u32, u32), other: (u32, u32)) -> bool {
    let (Some(one), Some(other)) = (kernel_name(one), kernel_name(other)) else { return true };
    let pools = fs::read_dir("/sys/fs/btrfs").into_iter().flatten().flatten().map(|pool| pool.path().join("devices"));
    let mut with_one = pools.filter(|disks| disks.join(&one).exists()).peekable();
    with_one.peek().is_none() || with_one.any(|disks| disks.join(&other).exists())
}

/// The kernel's name of a disk, such as `sda1`, while the disk exists.
fn kernel_name((major, minor): (u32, u32)) -> Option<PathBuf> {
    let link = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    link.file_name().map(PathBuf::from)
}

/// The names of one disk.
struct DiskNames {
    kernel: PathBuf,
    /// The device-mapper name, such as `vg0-home` for a logical volume.
    mapper: Option<String>,
    /// udev's symlinks, relative to `/dev`. `None` if udev does not run here.
    links: Option<Vec<String>>,
}

impl DiskNames {
    fn of((major, minor): (u32, u32)) -> Option<Self> {
        let kernel = kernel_name((major, minor))?;
        let mapper = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/dm/name")).ok();
        let udev_data = fs::read_to_string(format!("/run/udev/data/b{major}:{minor}")).ok();
        let links =
            udev_data.map(|text| text.lines().filter_map(|line| line.strip_prefix("S:")).map(Into::into).collect());
        Some(Self { kernel, mapper: mapper.map(|name| name.trim_end().to_owned()), links })
    }

    fn has(&self, path: &Path) -> bool {
        let Ok(name) = path.strip_prefix("/dev") else { return false };
        if name == self.kernel || self.mapper.as_deref().is_some_and(|mapper| is_mapped(name, mapper)) {
            return true;
        }
        match &self.links {
            Some(links) => links.iter().any(|link| Path::new(link) == name),
            // Without udev, no disk has such a symlink, so its absence proves nothing.
            None => path.starts_with(LINKS),
        }
    }
}

/// Whether a path below `/dev` is `mapper/vg0-home` or its alias `vg0/home`. The mapper name doubles any dash within
/// the two components.
fn is_mapped(name: &Path, mapper: &str) -> bool {
    let doubled: Vec<String> = name.iter().map(|part| part.to_string_lossy().replace('-', "--")).collect();
    name == Path::new("mapper").join(mapper) || doubled.join("-") == mapper && doubled.len() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(links: Option<&[&str]>) -> DiskNames {
        let links = links.map(|links| links.iter().map(|link| (*link).to_owned()).collect());
        DiskNames { kernel: "dm-3".into(), mapper: Some("vg0-my--home".to_owned()), links }
    }

    #[test]
    fn disk_matches_only_its_own_names() {
        let names = names(Some(&["disk/by-uuid/12-ab", "vg0/my-home"]));
        for path in ["/dev/dm-3", "/dev/mapper/vg0-my--home", "/dev/vg0/my-home", "/dev/disk/by-uuid/12-ab"] {
            assert!(names.has(Path::new(path)), "{path}");
        }
        for path in ["/dev/vg0/home", "/dev/sda1", "/dev/disk/by-uuid/34-cd", "/dev/vg0-my/home", "/srv/image"] {
            assert!(!names.has(Path::new(path)), "{path}");
        }
    }

    #[test]
    fn without_udev_only_udev_links_match_any_disk() {
        let names = names(None);
        assert!(names.has(Path::new("/dev/disk/by-label/www")) && names.has(Path::new("/dev/vg0/my-home")));
        assert!(!names.has(Path::new("/dev/vg1/www")));
    }

    #[test]
    fn missing_disk_may_be_any_device() {
        assert!(may_be((4095, 1), Path::new("/dev/vg0/home")));
    }
}
