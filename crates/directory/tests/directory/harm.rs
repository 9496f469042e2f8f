//! Tests that copying harms neither files nor hosts.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;

use hastmon_replica::{CopyState, DiskFault, Rebuild};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::pair::{A, B, Pair, is_isolated, sh};

/// Mounts a thin volume, whose pool is /run/pool.
pub(crate) fn mount_thin(at: &str) {
    sh(&format!(
        "mkdir {at} /run/pool; mount -t tmpfs -o size=101m none /run/pool; truncate -s 100M /run/pool/disk
         mkfs.ext4 -q -b 4096 /run/pool/disk; mount -o loop,noinit_itable /run/pool/disk {at}; rmdir {at}/lost+found"
    ));
}

/// Makes all writes to new blocks of that volume fail, until /run/pool/filler is removed.
pub(crate) fn fill_pool(at: &str) {
    sh(&format!(
        "sync -f {at}; fallocate -l 100M /run/pool/disk; fstrim {at}; ! cat /dev/zero >/run/pool/filler 2>/dev/null"
    ));
}

pub(crate) fn fsync(path: &str) -> io::Result<()> {
    File::open(path).unwrap().sync_all()
}

/// Leaves only the content that is on the disk.
fn evict(path: &str) {
    sh(&format!("dd if={path} iflag=nocache count=0 status=none"));
}

#[test]
fn write_error_reaches_a_program_that_opens_the_file_later_and_the_standby_repairs_it() {
    if !is_isolated() {
        return;
    }
    mount_thin("a");
    sh("touch a/first");
    let mut pair = Pair::running();
    fill_pool("a");
    // So many files are written together.
    sh("mkdir new; for name in $(seq 50); do head -c 9k /dev/urandom >new/$name; done; cp new/* a");
    pair.converge();
    pair.says(A, "the disk has lost a write to");
    sh("rm /run/pool/filler");
    assert_eq!(pair.reports[A].disk, Some(DiskFault::Unwritable));
    assert!((1..=50).all(|name| fsync(&format!("a/{name}")).is_err()));
    pair.hand_over(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.wait(|[a, b]| a.state == CopyState::Streaming && a.position == b.position && a.disk.is_none());
    pair.wait(|_| {
        (1..=50).for_each(|name| evict(&format!("a/{name}")));
        sh("for name in $(seq 50); do cmp -s new/$name a/$name || echo $name; done").is_empty()
    });
}

#[test]
fn damaged_file_does_not_replace_that_of_the_standby_even_after_a_restart() {
    if !is_isolated() {
        return;
    }
    mount_thin("a");
    sh("touch a/first; head -c 1M /dev/urandom >good");
    let mut pair = Pair::running();
    fill_pool("a");
    sh("cp good a/store");
    pair.converge();
    pair.says(A, "the disk has lost a write to /run/t/a/store");
    sh("rm /run/pool/filler");
    pair.copies[A] = None;
    evict("a/store");
    sh("! cmp -s good a/store; echo more >>a/store");
    pair.boot(A);
    pair.says(B, "Replace it there with a sound file");
    sh("cmp good b/store; cp good a/sound; mv a/sound a/store");
    pair.converge();
    pair.wait(|[a, b]| a.disk.is_none() && a.warnings.is_empty() && b.warnings.is_empty());
}

#[test]
fn failed_primary_repairs_a_file_whose_write_error_only_the_service_saw() {
    if !is_isolated() {
        return;
    }
    mount_thin("a");
    sh("touch a/first; head -c 9k /dev/urandom >good");
    let mut pair = Pair::running();
    pair.copies[A] = None;
    fill_pool("a");
    sh("cp good a/upload");
    assert!(fsync("a/upload").is_err());
    sh("rm /run/pool/filler");
    pair.boot(A);
    pair.fail_over(A, "dd if=a/upload iflag=nocache count=0 status=none; ! cmp -s good a/upload", "true");
    evict("a/upload");
    sh("cmp good a/upload; cmp good b/upload");
}

#[test]
fn file_that_the_standby_has_is_on_the_disk_of_a_primary_with_btrfs() {
    if !is_isolated() {
        return;
    }
    sh(
        "mkdir a restored; truncate -s 128M disk; mkfs.btrfs -q disk >/dev/null; mount -o loop,commit=300 disk a; touch a/first",
    );
    let mut pair = Pair::running();
    sh("echo text >a/upload");
    pair.converge();
    sh("cp disk after-power-loss; btrfs restore after-power-loss restored; cmp b/upload restored/upload");
}

#[test]
fn service_that_watches_its_directory_is_notified_of_no_other_change() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; touch a/first");
    let mut pair = Pair::running();
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).unwrap();
    let reads = WatchFlags::OPEN | WatchFlags::ACCESS | WatchFlags::CLOSE_NOWRITE;
    inotify::add_watch(&events, "a", WatchFlags::ALL_EVENTS - reads).unwrap();
    sh("echo text >a/upload");
    pair.converge();
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let (mut reader, mut names) = (inotify::Reader::new(&events, &mut buffer), Vec::new());
    while let Ok(event) = reader.next() {
        names.push(event.file_name().unwrap().to_owned());
    }
    names.dedup();
    assert_eq!(names, [c"upload".to_owned()]);
}

#[test]
fn standby_does_not_resume_from_a_file_that_its_disk_has_lost() {
    if !is_isolated() {
        return;
    }
    mount_thin("b");
    sh("mkdir a; touch a/first; head -c 30M /dev/urandom >large");
    let mut pair = Pair::running();
    pair.converge();
    fill_pool("b");
    sh("mv large a");
    pair.says(B, "is full");
    sh("rm /run/pool/filler");
    pair.converge();
    evict("b/large");
    sh("cmp a/large b/large");
}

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
    sh("mkdir a b; mount -t tmpfs -o size=20m none b; head -c 300K /dev/urandom >a/video; touch a/other");
    let mut pair = Pair::running();
    pair.converge();
    sh("rm a/video");
    pair.converge();
    sh("test -s b/.hastmon/app/deleted/*/video; head -c 19300K /dev/zero >b/database.local");
    pair.wait(|_| !sh("ls -R b/.hastmon/app/deleted 2>&1 || echo video").contains("video"));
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

#[test]
fn other_programs_keep_a_share_of_the_watches() {
    if !is_isolated() {
        return;
    }
    sh("echo 40 >limit; mount --bind limit /proc/sys/fs/inotify/max_user_watches; mkdir a; cd a; mkdir $(seq 50)");
    let most_watches = || sh("grep -cs '^inotify wd' /proc/$PPID/fdinfo/* | cut -d: -f2 | sort -n | tail -n 1");
    let mut pair = Pair::running();
    assert_eq!(most_watches(), "30");
    pair.says(A, "max_user_watches");
    sh("for name in $(seq 50); do echo 1 >a/$name/f; done");
    pair.converge();
    sh("echo 80 >limit");
    pair.wait(|[a, _]| a.warnings.is_empty());
    assert_eq!(most_watches(), "51");
}

#[test]
fn link_that_leads_to_data_outside_the_trees_is_reported() {
    if !is_isolated() {
        return;
    }
    // Links into /run are never reported.
    sh("mount -t tmpfs none /srv; mount --bind /run/t /mnt");
    std::env::set_current_dir("/mnt").unwrap();
    sh("mkdir -p a/uploads a/inner a.more b.more; echo 1 >a/db; install /dev/null program; ln -s ../program a; ln -s .. a/above
        cd a; ln -s inner near; ln -s $PWD/inner absolute; ln -s ../a.more other; ln -s /usr/share package
        ln -s /etc/passwd settings; ln -s /srv memory; ln -s /mnt/nothing dangling; ln -s host:4711 lock");
    let mut pair = Pair::running();
    pair.converge();
    assert!(pair.reports[A].warnings.is_empty(), "{:?}", pair.reports[A].warnings);
    sh("mkdir big; mv a/uploads a/db big; ln -s /mnt/big/uploads a/uploads; ln -s ../big/db a/db");
    pair.says(A, "a/uploads is a link to /mnt/big/uploads, which is not replicated");
    pair.says(A, "a/db is a link to /mnt/big/db,");
    pair.copies[A] = None;
    pair.boot(A);
    pair.says(A, "a/uploads is a link");
    sh("rm a/db; mv big/db a");
    pair.wait(|[a, _]| a.warnings.len() == 1);
    pair.evidence[A].files.settled_paths = vec!["/mnt/big".into()];
    pair.wait(|[a, _]| a.warnings.is_empty());
    sh("mkdir a/disk.local; mv a/inner a/disk.local; ln -s disk.local/inner a/inner");
    pair.says(A, "a/inner is a link to /mnt/a/disk.local/inner, which is not replicated");
    pair.evidence[A].files.settled_paths.push("/mnt/a/disk.local".into());
    pair.wait(|[a, _]| a.warnings.is_empty());
}
