//! Checks whether fstab mounts a file system without hastmon, at boot or on first access.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use hastmon_sys::mounts::{has_option, unescaped};

use super::system;

/// Checks that fstab does not mount the device or use the directory.
///
/// # Errors
/// If a line mounts that device, or anything on that directory.
pub(super) fn check_not_mounted_at_boot(fstab: &Path, device: &str, directory: &Path) -> Result<(), String> {
    // A container may have no fstab.
    let table = fs::read(fstab).unwrap_or_default();
    let wanted = node_and_disk(device);
    for (number, line) in (1..).zip(table.split(|byte| *byte == b'\n')) {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).map(unescaped);
        let (Some(source), Some(target), _, options) = (fields.next(), fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let options = options.unwrap_or_default().to_string_lossy().into_owned();
        // `noauto` is not fully safe: systemd still mounts it for a unit with RequiresMountsFor=. Such a line is never
        // recommended, but it is common, so it is tolerated.
        let is_manual = has_option(&options, &["noauto"]) && !has_option(&options, &["x-systemd.automount"]);
        if source.as_bytes().starts_with(b"#") || is_manual {
            continue;
        }
        let (node, disk) = node_and_disk(&source.to_string_lossy());
        // An image file is identified by its path. Directories and names such as tmpfs may be mounted many times.
        let same_disk = disk.is_some() && disk == wanted.1 || node.is_absolute() && node == wanted.0 && !node.is_dir();
        if same_disk || Path::new(&target).components().eq(directory.components()) {
            return Err(format!(
                "line {number} of {} mounts {} on {} without hastmon, and most file systems are destroyed when two nodes mount them: \
                 remove the line, and move its options to the filesystem line in hastmon.conf",
                fstab.display(),
                source.display(),
                target.display(),
            ));
        }
    }
    Ok(())
}

fn node_and_disk(device: &str) -> (std::path::PathBuf, Option<(u32, u32)>) {
    (system::node(device), system::disk(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fstab_line_is_found_by_device_or_directory_unless_noauto() {
        let directory = tempfile::tempdir().unwrap();
        let fstab = directory.path().join("fstab");
        let found = |table: &str| {
            fs::write(&fstab, format!("# a comment\n\n{table}\n")).unwrap();
            check_not_mounted_at_boot(&fstab, "/dev/vg0/www", Path::new("/srv/my www")).err()
        };
        let error = found("/dev/vg0/www /mnt ext4 defaults 0 2").unwrap();
        assert!(
            error.contains("line 3 of ") && error.contains(": remove the line, ") && !error.contains("noauto"),
            "{error}"
        );
        assert!(found("UUID=1-2\t/srv/my\\040www/\text4\tdefaults").is_some());
        assert!(found("/dev/vg0/www /mnt").is_some());
        assert!(found("/dev/vg0/www /mnt ext4 noauto,x-systemd.automount").is_some());
        for harmless in
            ["/dev/vg0/www /mnt ext4 defaults,noauto", "#/dev/vg0/www /mnt ext4", "/dev/sda1 /srv ext4", "x"]
        {
            assert_eq!(found(harmless), None, "{harmless}");
        }
        fs::write(&fstab, "tmpfs /tmp tmpfs defaults\n/srv /mnt none bind\n").unwrap();
        assert_eq!(check_not_mounted_at_boot(&fstab, "tmpfs", Path::new("/srv/www")), Ok(()));
        assert_eq!(check_not_mounted_at_boot(&fstab, "/srv", Path::new("/srv/www")), Ok(()));
        fs::remove_file(&fstab).unwrap();
        assert_eq!(check_not_mounted_at_boot(&fstab, "/dev/vg0/www", Path::new("/srv/www")), Ok(()));
    }
}
