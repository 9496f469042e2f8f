//! The budget for deleted files, which leaves a new primary the room that the old one had.

use hastmon_replica::Rebuild;

use crate::exists;
use crate::pair::{A, B, Pair, is_isolated, sh};

/// Waits until hastmon's own directory on b takes at most so many kilobytes, or inodes with the option `--inodes`.
fn await_at_most(pair: &mut Pair, option: &str, most: u64) {
    let used = || sh(&format!("du -s {option} b/.hastmon/app 2>/dev/null | cut -f1")).parse::<u64>().unwrap();
    pair.wait(|_| used() <= most);
}

#[test]
fn deleted_files_take_a_fiftieth_of_the_bytes_and_the_newest_stay() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o size=50m none b; touch a/other");
    let mut pair = Pair::running();
    for number in 0..4 {
        sh(&format!("head -c 400K /dev/urandom >a/segment-{number}"));
        pair.converge();
        sh("rm a/segment-*");
        pair.converge();
        // A new folder has begun.
        pair.wait(|_| sh("find b/.hastmon/app/deleted -mindepth 1 -empty 2>/dev/null || true").contains('Z'));
    }
    await_at_most(&mut pair, "", 1024);
    assert_eq!(sh("cd b/.hastmon/app/deleted; ls */* | cut -d/ -f2"), "segment-2\nsegment-3");
}

#[test]
fn deleted_files_and_directories_take_a_fiftieth_of_the_inodes() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o nr_inodes=5000 none b; touch a/other");
    let mut pair = Pair::running();
    for create in ["touch $(seq 300)", "mkdir $(seq 300)"] {
        sh(&format!("mkdir a/cache; cd a/cache; {create}"));
        pair.converge();
        sh("for name in b/cache/*/; do [ ! -d $name ] || mkdir $name/empty.local; done; rm -r a/cache");
        pair.converge();
        // The standby sets those of its own directories aside that it notices before the deletion. Neither they nor the
        // tree's private directory, `deleted` and `staging` are part of the budget.
        await_at_most(&mut pair, "--inodes --exclude=set-aside", 100 + 3);
    }
}

#[test]
fn trees_of_other_resources_share_the_budget() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o size=50m none b; touch a/other; head -c 700K /dev/urandom >a/video");
    let mut pair = Pair::running();
    pair.converge();
    sh("rm a/video");
    pair.wait(|[_, b]| b.kept.iter().any(|kept| kept.bytes == 700 << 10));
    sh("mkdir -p b/.hastmon/mail/deleted/20270102T120000Z");
    await_at_most(&mut pair, "", 512);
}

#[test]
fn bind_mounts_of_one_file_system_share_the_budget() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b disk mail; mount -t tmpfs -o size=50m none disk; mkdir disk/app disk/mail
        mount --bind disk/app b; mount --bind disk/mail mail; mkdir again; mount --bind disk/app again
        touch a/other; head -c 700K /dev/urandom >a/video");
    let mut pair = Pair::running();
    pair.converge();
    sh("rm a/video");
    pair.wait(|[_, b]| b.kept.iter().any(|kept| kept.bytes == 700 << 10));
    sh("test -s b/.hastmon/app/deleted/*/video; mkdir -p mail/.hastmon/mail/deleted/20270102T120000Z");
    await_at_most(&mut pair, "", 512);
}

#[test]
fn files_that_may_be_the_only_copies_are_not_part_of_the_budget() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o size=50m none b; touch a/1 a/2; head -c 3M /dev/urandom | tee a/lost >a/video");
    let mut pair = Pair::running();
    pair.converge();
    pair.demote(A);
    pair.copies[A] = None;
    // The primary's disk is restored from a backup that lacks this file.
    sh("rm a/lost");
    pair.boot(A);
    pair.promote(A);
    pair.follow(B, Rebuild::IfNeeded);
    pair.converge();
    sh("head -c 3M /dev/urandom >stray; cp stray b/stray.local; mv b/stray.local b/stray; rm a/video");
    pair.converge();
    await_at_most(&mut pair, "", 7 << 10);
    sh("cd b/.hastmon/app; test -s deleted/*/lost; test -s set-aside/*/stray");
}

#[test]
fn files_that_a_database_server_deletes_are_not_kept() {
    if !is_isolated() {
        return;
    }
    sh("touch databases; mkdir -p a/db; cd a; touch upload $(seq 9) db/WiredTiger.wt db/table.wt db/old-log");
    let mut pair = Pair::running();
    pair.converge();
    sh("rm a/db/old-log a/upload");
    pair.converge();
    let kept = || sh("find b.state/trees/app/deleted -type f -printf '%f\n' | sort");
    assert_eq!(kept(), "upload");
    // A whole data directory that is removed by mistake can be put back.
    sh("mv a/db gone");
    pair.wait(|_| !exists("b/db"));
    assert_eq!(kept(), "WiredTiger.wt\ntable.wt\nupload");
}
