//! Tests of root's work in the directory of another user.

use std::os::unix::fs::{MetadataExt as _, lchown, symlink};

use hastmon_testing::user_directory::UserDirectory;
use rustix::fs::OFlags;

use super::*;

fn nobody() -> Account {
    Account::named("nobody").unwrap()
}

#[test]
fn getent_and_the_c_library_agree() {
    let by_program = |name| Account::find_until(name, PATH.as_ref(), now() + Duration::from_secs(600)).unwrap();
    assert_eq!(by_program("nobody"), Some(nobody()));
    assert_eq!([by_program("no-such-user"), by_program("--help")], [None, None]);
}

#[test]
fn user_cannot_lead_root_into_a_directory_of_root() {
    let Some(lab) = UserDirectory::new() else { return };
    lab.link("home/parent", "../root");
    lab.link("home/dangling", "../root/new");
    lab.link("home/loop", "loop");
    symlink(lab.path("home/parent"), lab.path("chain")).unwrap();
    symlink(lab.path("root"), lab.path("home/moved")).unwrap();
    for name in ["home/parent/main", "home/dangling", "home/loop", "chain/main", "home/moved/main"] {
        nobody().create_directory(&lab.path(name)).unwrap_err();
        nobody().create_directory_beside(&lab.path(name), ".side").unwrap_err();
        Place::find(&lab.path(name)).and_then(|place| place.open(OFlags::CREATE, Mode::RUSR)).unwrap_err();
    }
    let why = nobody().create_directory_beside(&lab.path("home/parent"), ".side").unwrap_err();
    assert!(why.contains("controls the link"), "{why}");
    nobody().act(|| Ok(fs::write(lab.path("home/parent/note"), ""))).unwrap().unwrap_err();
    lab.assert_root_is_untouched();
}

#[test]
fn links_of_an_administrator_work() {
    let Some(lab) = UserDirectory::new() else { return };
    let data = lab.link("home/main", "../disk/data");
    symlink("disk", lab.path("short")).unwrap();
    assert_eq!(Account::owner_of(&data).unwrap(), nobody());
    nobody().create_directory_beside(&data, ".side").unwrap();
    nobody().create_directory(&data.join("inner")).unwrap();
    nobody().create_directory(&lab.path("short/new")).unwrap();
    for name in ["disk/data.side", "disk/data/inner", "disk/new"] {
        assert_eq!(lab.path(name).metadata().unwrap().uid(), nobody().uid);
    }
}

#[test]
fn link_may_lead_to_the_top_of_a_data_disk() {
    let Some(lab) = UserDirectory::new() else { return };
    let run =
        |line| assert!(Command::new("sh").args(["-c", line]).current_dir(lab.path("")).status().unwrap().success());
    run("mount -t tmpfs -o mode=755 none disk");
    let data = lab.link("home/15", "../disk").join("main");
    let created = [nobody().create_directory_beside(&data, ".side"), nobody().create_directory(&data)];
    run("umount -l disk");
    assert_eq!(created, [Ok(()), Ok(())]);
    assert!(!Place::find("/etc/new".as_ref()).unwrap().is_for_data());
}

#[test]
fn link_does_not_select_another_user() {
    let Some(lab) = UserDirectory::new() else { return };
    lchown(lab.path("disk/data"), Some(1), None).unwrap();
    assert!(Account::owner_of(&lab.link("home/main", "../disk/data")).unwrap_err().contains("controls the link"));
}
