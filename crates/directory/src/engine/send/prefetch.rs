//! Asks the disk for the files of a piece before they are sent. It then reads many at once, and while others are sent.

use std::io::{self, IoSliceMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, preadv2};

use crate::engine::key::Key;
use crate::engine::roots::Access;

/// The kernel reads ahead by itself beyond this start of a file.
const START_BYTES: u64 = 128 << 10;
/// After a file that is in the cache, this many are assumed to be there too, because opening each is not free.
const SKIPPED_FILES: usize = 15;

/// Returns whether the file is in the cache already.
fn request(access: &mut Access, key: &Key) -> io::Result<bool> {
    let file = access.locate(key).and_then(|(dir, name)| dir.read(name))?;
    let is_cached = preadv2(&file, &mut [IoSliceMut::new(&mut [0])], 0, ReadWriteFlags::NOWAIT).is_ok();
    if !is_cached {
        fadvise(&file, 0, START_BYTES.try_into().ok(), Advice::WillNeed)?;
    }
    Ok(is_cached)
}

/// Runs `work`, while another thread requests these files in their order.
pub(super) fn during<T>(mut access: Access, files: &[Key], work: impl FnOnce() -> T) -> T {
    let is_done = AtomicBool::new(false);
    let prefetch = || {
        let mut left = files.iter();
        while !is_done.load(Ordering::Relaxed)
            && let Some(key) = left.next()
        {
            // An error is reported when the file is sent.
            if request(&mut access, key).unwrap_or(false) {
                left.nth(SKIPPED_FILES - 1);
            }
        }
    };
    thread::scope(|scope| {
        // Without the thread, the work is only slower.
        let _ = thread::Builder::new().spawn_scoped(scope, prefetch);
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}
