//! Content that is not sent, and the report about a transfer that takes long.

use std::mem::MaybeUninit;
use std::process::Command;

use hastmon_replica::{CopyState, Rebuild};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::exists;
use crate::moments::written;
use crate::pair::{A, B, Pair, is_isolated, sh};

#[test]
fn interrupted_first_copy_keeps_hard_links_together() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/1 a/2 a/3; cd a; echo text >1/first; ln 1/first 3/second; cd 2; seq 16000 | xargs touch");
    let mut pair = Pair::new();
    pair.promote(A);
    pair.follow(B, Rebuild::IfNeeded);
    pair.wait(|_| exists("b/1/first"));
    pair.copies[B] = None;
    pair.boot(B);
    pair.reach(B, CopyState::Streaming);
    assert_eq!(sh("stat -c %h b/1/first"), "2");
}

#[test]
fn content_is_not_sent_again_whatever_has_changed_in_its_metadata() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/d; for name in $(seq 100); do head -c 60k /dev/urandom >a/d/$name; done
        head -c 3M /dev/urandom >a/d/large");
    let mut pair = Pair::running();
    let scripts = [
        "cp -al a snapshot",
        "chmod -R g+w a/d",
        "for name in a/d/*; do mv $name $name.seen; done",
        "rm -r snapshot",
        "touch -a a/d/*",
        "for name in a/d/*; do touch -d yesterday $name; done",
        "chmod -R o+w b/d",
        "cp -al a/d a/inner",
    ];
    for (number, script) in (1..).zip(scripts) {
        let before = written();
        sh(script);
        pair.evidence[A].files.full_pass = Some(number);
        pair.wait(|[a, _]| a.files.as_ref().unwrap().full_pass == Some(number));
        pair.converge();
        assert!(written() - before < 2 << 20, "{script}: {}", written() - before);
    }
}

#[test]
fn edit_that_keeps_size_and_time_arrives_without_a_notified_write() {
    if !is_isolated() {
        return;
    }
    // The sparse files are too large to be compared after a mere change of attributes.
    sh("mkdir a; head -c 5k /dev/urandom | tee a/small a/renamed >a/moved; head -c 1M /dev/urandom >a/large
        truncate -s 257M a/renamed a/moved; touch -d @1700000000 a/*");
    let mut pair = Pair::running();
    let edit = "edit() { printf edited | dd of=$1 conv=notrunc status=none; touch -d @1700000000 $1; }";
    // One process makes these steps, so that the primary usually reads their notifications together.
    let quickly = |name: &str, other: &str| {
        format!(
            "python3 -c \"import os; f = os.open('a/{name}', os.O_WRONLY); os.rename('a/{name}', '{other}'); \
             os.write(f, b'edited'); os.utime(f, (1700000000, 1700000000)); os.close(f); os.rename('{other}', 'a/{name}')\""
        )
    };
    sh(&format!("{edit}; for name in small large; do ln a/$name link; edit link; rm link; chmod 600 a/$name; done"));
    sh(&quickly("renamed", "a/other"));
    sh(&quickly("moved", "outside"));
    sh("echo 1 >a/last");
    pair.wait(|[a, b]| a.position == b.position && sh("ls b").contains("last"));
    pair.hand_over(A);
    let stale = "for name in small large renamed moved; do cmp -sn 5000 a/$name b/$name || echo $name; done";
    assert_eq!(sh(stale), "");
}

/// Blocks all writes to the file system at `b` until it is dropped.
pub(crate) struct Frozen;

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").args(["-u", "b"]).status();
    }
}

#[test]
fn slow_transfer_is_reported_and_ends_when_its_file_is_gone() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; truncate -s 200M /run/b; mkfs.ext4 -q /run/b; mount -o loop /run/b b; rmdir b/lost+found
        echo 4s >max_lag; echo 1 >a/note");
    let mut pair = Pair::running();
    for removal in ["rm a/video", "mv a/video elsewhere", "ln a/video backup; rm a/video"] {
        sh("head -c 40M /dev/urandom >upload; fsfreeze -f b");
        let (frozen, before) = (Frozen, written());
        sh("mv upload a/video");
        pair.says(B, "b/video, with up to 40.0 MB left, at ");
        pair.wait(|[_, b]| b.warnings.iter().any(|warning| warning.detail.contains("b/video")));
        sh(&format!("{removal}; echo more >>a/note"));
        drop(frozen);
        pair.converge();
        assert!(written() - before < 20 << 20, "{removal}: {}", written() - before);
        // If the primary has tracked the file, the detail still says how large files are read.
        pair.wait(|[_, b]| {
            b.detail.as_ref().is_none_or(|detail| !detail.text.contains("b/video")) && b.warnings.is_empty()
        });
        pair.wait(|_| sh("ls b/.hastmon/app/staging").is_empty());
    }
}

#[test]
fn large_file_that_is_replaced_during_its_transfer_is_sent_once() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; truncate -s 200M /run/b; mkfs.ext4 -q /run/b; mount -o loop /run/b b; rmdir b/lost+found
        echo 4s >max_lag; echo 1 >a/note");
    let mut pair = Pair::running();
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(&events, "b/.hastmon/app/staging", WatchFlags::CREATE).unwrap();
    sh("head -c 40M /dev/urandom >first; cp first second; echo more >>second; fsfreeze -f b");
    let (frozen, before) = (Frozen, written());
    sh("mv first a/dump");
    pair.says(B, "b/dump, with up to");
    sh("mv second a/dump");
    drop(frozen);
    pair.converge();
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let (mut reader, mut transfers) = (inotify::Reader::new(&events, &mut buffer), 0);
    while let Ok(event) = reader.next() {
        transfers += u32::from(event.file_name().unwrap().to_bytes().starts_with(b"part-"));
    }
    assert_eq!(transfers, 1, "{} bytes were written", written() - before);
}
