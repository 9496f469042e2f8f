//! Tests that copying harms neither files nor hosts.

use crate::pair::{B, Pair, is_isolated, sh};

#[test]
fn special_files_keep_their_attributes_and_a_standby_keeps_free_inodes() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o nr_inodes=200 none b; cd a
        ln -s nowhere link; setfattr -hn trusted.label -v cert link; mkfifo fifo; setfacl -m u:4711:w fifo");
    let mut pair = Pair::running();
    assert_eq!(sh("getfattr -hn trusted.label --only-values b/link"), "cert");
    assert!(sh("getfacl -n b/fifo").contains("user:4711:-w-"));
    sh("cd a; touch $(seq 200)");
    pair.says(B, "is full");
    assert_ne!(sh("stat -fc %d b"), "0");
}

#[test]
fn deleted_files_make_way_before_the_disk_is_full() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o size=20m none b; head -c 5M /dev/urandom >a/video; touch a/other");
    let mut pair = Pair::running();
    pair.converge();
    sh("rm a/video");
    pair.converge();
    sh("test -s b/.hastmon/app/deleted/*/video; head -c 14600K /dev/zero >b/database.local");
    pair.wait(|_| sh("ls b/.hastmon/app/deleted").is_empty());
}

#[test]
fn empty_lock_file_is_copied_while_it_is_truncated() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; touch a/lock");
    let mut locker = crate::background("true >a/lock; sleep .01");
    let mut pair = Pair::running();
    pair.wait(|_| crate::exists("b/lock"));
    assert!(!format!("{:?}", pair.reports).contains("never holds still"));
    sh("touch stop");
    locker.wait().unwrap();
}
