//! Content that vanishes between two equal lists of extents, in the order that a busy writer hits only by chance.

use std::os::unix::fs::FileExt as _;

use hastmon_testing::apart::{is_isolated, run};

use super::*;
use crate::engine::dir::Dir;

const STORE: &str = "/run/a/store";
const BLOCK: Range<u64> = 8192..12_288;
const READER: u64 = 1;

fn sh(script: &str) {
    assert!(run("sh", &["-ec", script]), "{script}");
}

/// Makes a file on XFS with the script `reset`. A round then reads a write that a second reset drops from the cache.
fn assert_dropped_write_is_hinted(reset: &str) {
    // The quick tier installs nothing.
    if !run("sh", &["-c", "command -v mkfs.xfs"]) {
        return hastmon_testing::skip("this needs mkfs.xfs");
    }
    if !is_isolated(&["--mount"]) {
        return;
    }
    sh("mount -t tmpfs none /run; cd /run; truncate -s 400M disk; mkfs.xfs -q disk; mkdir a; mount disk a
        head -c 1M /dev/urandom >a/golden");
    sh(reset);
    let file = File::options().read(true).write(true).open(STORE).unwrap();
    let (stat, hints) = (Stat::of(&file).unwrap(), Hints::new(Path::new("/run")));
    let trace = proven_trace(&Dir::new(File::open("/run/a").unwrap())).unwrap();
    let files = [(stat.inode(), Tracked { inode_number: stat.0.stx_ino, ..Tracked::default() })].into();
    lock(&hints.state).disks.insert(stat.device(), Disk { trace, files });
    let round = |after_the_list: &dyn Fn()| {
        hints.begin(&file, READER, 7).unwrap();
        file.sync_all().unwrap();
        let (due, mut chunk) = (hints.take(&file, READER), Chunk::default());
        after_the_list();
        chunk.read(&file, BLOCK, false).unwrap();
        hints.note_read(&stat, READER, &chunk);
        hints.finish(&file, READER, 7, &Ranges::default()).unwrap();
        due
    };
    round(&|| ());
    assert_eq!(round(&|| file.write_all_at(b"dropped", BLOCK.start).unwrap()), Ranges::default());
    sh(reset);
    assert!(round(&|| ()).covers(&BLOCK));
    assert_eq!(round(&|| ()), Ranges::default());
}

#[test]
fn write_that_a_reflink_drops_is_hinted() {
    assert_dropped_write_is_hinted(&format!("cp --reflink /run/a/golden {STORE}"));
}

#[test]
fn write_that_a_hole_drops_is_hinted() {
    assert_dropped_write_is_hinted(&format!("truncate -s 0 {STORE}; truncate -s 1M {STORE}"));
}
