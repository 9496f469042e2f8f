//! A directory for tests of root's work among the files of another user.
#![expect(clippy::unwrap_used, reason = "only tests run this")]

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::path::PathBuf;

use nix::unistd::{User, geteuid};

/// A directory with `root/note`, which belongs to root, and `home` and `disk/data`, which belong to the user `nobody`.
pub struct UserDirectory {
    top: tempfile::TempDir,
    user: User,
}

impl UserDirectory {
    /// Returns `None`, and records the test as skipped, unless this is root on Linux.
    pub fn new() -> Option<Self> {
        if !geteuid().is_root() || !cfg!(target_os = "linux") {
            crate::skip("this needs root on Linux");
            return None;
        }
        let lab = Self { top: tempfile::tempdir().unwrap(), user: User::from_name("nobody").unwrap().unwrap() };
        for (name, mode) in [("", 0o755), ("root", 0o755), ("disk", 0o755), ("home", 0o700), ("disk/data", 0o700)] {
            fs::create_dir_all(lab.path(name)).unwrap();
            fs::set_permissions(lab.path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        fs::write(lab.path("root/note"), "of root").unwrap();
        lab.give_to_user("home");
        lab.give_to_user("disk/data");
        Some(lab)
    }

    /// The full path of an entry.
    pub fn path(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    /// Makes a link that belongs to the user.
    pub fn link(&self, name: &str, target: &str) -> PathBuf {
        symlink(target, self.path(name)).unwrap();
        self.give_to_user(name);
        self.path(name)
    }

    /// Fails if anything in `root` has changed.
    pub fn assert_root_is_untouched(&self) {
        assert_eq!(fs::read_dir(self.path("root")).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(self.path("root/note")).unwrap(), "of root");
    }

    fn give_to_user(&self, name: &str) {
        lchown(self.path(name), Some(self.user.uid.as_raw()), Some(self.user.gid.as_raw())).unwrap();
    }
}
