//! Content that is not sent, and the report about a transfer that takes long.

use std::process::Command;

use crate::moments::written;
use crate::pair::{A, B, Pair, is_isolated, sh};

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

/// Blocks all writes to the file system at `b` until it is dropped.
struct Frozen;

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
        pair.wait(|[_, b]| b.warnings.iter().any(|warning| warning.text.contains("b/video")));
        sh(&format!("{removal}; echo more >>a/note"));
        drop(frozen);
        pair.converge();
        assert!(written() - before < 20 << 20, "{removal}: {}", written() - before);
        pair.wait(|[_, b]| b.detail.is_none() && b.warnings.is_empty());
        pair.wait(|_| sh("ls b/.hastmon/app/staging").is_empty());
    }
}
