//! Confronts tasks with the leftovers of earlier ones. Small files stand for the data.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::*;
use crate::instance::Instance;
use crate::rebuild;

/// A database in `data`, and the files that the script creates.
fn host(script: &str) -> (TempDir, Instance) {
    let root = tempfile::tempdir().unwrap();
    let script = format!("mkdir data data.hastmon new; echo 15 >data/PG_VERSION; {script}");
    assert!(Command::new("sh").args(["-ec", &script]).current_dir(root.path()).status().unwrap().success());
    let instance = Instance::new(&root.path().join("data"), &[("user".into(), "nobody".into())]).unwrap();
    (root, instance)
}

#[test]
fn old_record_of_an_upgrade_removes_no_directory_that_was_used_since() {
    for (since, is_kept) in [
        ("", false),
        ("echo postgres --hba_file=private_hba.conf >new/postmaster.opts", false),
        ("echo postgres >new/postmaster.opts", true),
        ("touch new/hastmon.copy data.hastmon/hold", true),
        ("rm -r data; ln -s new data; mv data.hastmon new.hastmon", true),
    ] {
        let (root, old) = host(&format!("touch new/table; echo $PWD/new >data.hastmon/upgrade.target; {since}"));
        upgrade::abandon(&old).unwrap();
        assert_eq!(root.path().join("new/table").exists(), is_kept, "{since}");
        assert!(!old.path(Entry::UpgradeTarget).exists());
    }
}

#[test]
fn backup_of_an_earlier_restore_is_not_taken_for_one_that_has_vanished() {
    for (older, is_installed) in [("rebuilt", false), ("restore.input", true)] {
        let marks = "cd data.hastmon; echo clone 7 0 backup installing ordered 0 0 >rebuilt; touch restore.input";
        let (_root, instance) = host(&format!("{marks}; touch -d 2020-01-01 {older}"));
        assert_eq!(restore::install(&instance).is_ok(), is_installed, "{older}");
    }
}

#[test]
fn restore_replaces_no_data_that_it_does_not_hold() {
    let (root, instance) = host("echo 15 >new/PG_VERSION");
    let backup = instance.moved_to(&root.path().join("new"), &instance.config_file());
    Hold::write(&instance, true, "stopping").unwrap();
    assert!(rebuild::replace(&instance, &backup, 7).unwrap_err().contains("may be in use"));
    assert_eq!(instance.major(), Some(15));
}

#[test]
fn undone_detach_keeps_settings_that_it_cannot_read_or_decode() {
    let (_root, instance) =
        host("cd data.hastmon; touch detached; echo port = 1 >detach.conf; mkfifo ../data/postgresql.auto.conf");
    let path = instance.data.join("postgresql.auto.conf");
    assert!(detach::take_back(&instance).unwrap_err().contains("cannot read"));
    fs::remove_file(&path).unwrap();
    fs::write(&path, b"search_path = 'caf\xe9'\nport = 1\n").unwrap();
    detach::take_back(&instance).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"search_path = 'caf\xe9'\n");
}
