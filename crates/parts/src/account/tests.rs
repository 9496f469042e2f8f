//! Tests of root's work in the directory of another user.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};

use rustix::fs::OFlags;

use super::*;

/// A directory with `root/note`, which belongs to root, and `home` and `disk/data`, which belong to the user.
pub(crate) struct Lab(tempfile::TempDir, Account);

impl Lab {
    pub(crate) fn new() -> Option<Self> {
        if !geteuid().is_root() || !cfg!(target_os = "linux") {
            hastmon_testing::skip("this needs root on Linux");
            return None;
        }
        let lab = Self(tempfile::tempdir().unwrap(), Account::named("nobody").unwrap());
        for name in ["", "root", "disk"] {
            fs::create_dir_all(lab.path(name)).unwrap();
            fs::set_permissions(lab.path(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(lab.path("root/note"), "of root").unwrap();
        for name in ["home", "disk/data"] {
            lab.1.create_directory(&lab.path(name)).unwrap();
        }
        Some(lab)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Makes a link as the user.
    pub(crate) fn link(&self, name: &str, target: &str) -> PathBuf {
        self.1.act(|| Ok(symlink(target, self.path(name)))).unwrap().unwrap();
        self.path(name)
    }

    pub(crate) fn assert_root_is_untouched(&self) {
        assert_eq!(fs::read_dir(self.path("root")).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(self.path("root/note")).unwrap(), "of root");
    }
}

#[test]
fn getent_and_the_c_library_agree() {
    let by_program = |name| Account::find_until(name, PATH.as_ref(), now() + Duration::from_secs(600)).unwrap();
    assert_eq!(by_program("nobody"), Some(Account::named("nobody").unwrap()));
    assert_eq!([by_program("no-such-user"), by_program("--help")], [None, None]);
}

#[test]
fn user_cannot_lead_root_into_a_directory_of_root() {
    let Some(lab) = Lab::new() else { return };
    lab.link("home/parent", "../root");
    lab.link("home/dangling", "../root/new");
    lab.link("home/loop", "loop");
    symlink(lab.path("home/parent"), lab.path("chain")).unwrap();
    symlink(lab.path("root"), lab.path("home/moved")).unwrap();
    for name in ["home/parent/main", "home/dangling", "home/loop", "chain/main", "home/moved/main"] {
        lab.1.create_directory(&lab.path(name)).unwrap_err();
        lab.1.create_directory_beside(&lab.path(name), ".side").unwrap_err();
        Place::find(&lab.path(name)).and_then(|place| place.open(OFlags::CREATE, Mode::RUSR)).unwrap_err();
    }
    let why = lab.1.create_directory_beside(&lab.path("home/parent"), ".side").unwrap_err();
    assert!(why.contains("controls the link"), "{why}");
    lab.1.act(|| Ok(fs::write(lab.path("home/parent/note"), ""))).unwrap().unwrap_err();
    lab.assert_root_is_untouched();
}

#[test]
fn links_of_an_administrator_work() {
    let Some(lab) = Lab::new() else { return };
    let data = lab.link("home/main", "../disk/data");
    symlink("disk", lab.path("short")).unwrap();
    assert_eq!(Account::owner_of(&data).unwrap(), lab.1);
    lab.1.create_directory_beside(&data, ".side").unwrap();
    lab.1.create_directory(&data.join("inner")).unwrap();
    lab.1.create_directory(&lab.path("short/new")).unwrap();
    for name in ["disk/data.side", "disk/data/inner", "disk/new"] {
        assert_eq!(lab.path(name).metadata().unwrap().uid(), lab.1.uid);
    }
}

#[test]
fn link_may_lead_to_the_top_of_a_data_disk() {
    let Some(lab) = Lab::new() else { return };
    let run =
        |line| assert!(Command::new("sh").args(["-c", line]).current_dir(lab.path("")).status().unwrap().success());
    run("mount -t tmpfs -o mode=755 none disk");
    let data = lab.link("home/15", "../disk").join("main");
    let created = [lab.1.create_directory_beside(&data, ".side"), lab.1.create_directory(&data)];
    run("umount -l disk");
    assert_eq!(created, [Ok(()), Ok(())]);
    assert!(!Place::find("/etc/new".as_ref()).unwrap().is_for_data());
}

#[test]
fn link_does_not_select_another_user() {
    let Some(lab) = Lab::new() else { return };
    lchown(lab.path("disk/data"), Some(1), None).unwrap();
    assert!(Account::owner_of(&lab.link("home/main", "../disk/data")).unwrap_err().contains("controls the link"));
}
