//! The frames on their way to a standby.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::time::Duration;

use hastmon_sys::program::now;

use crate::engine::blocks::Hashes;
use crate::engine::key::Key;
use crate::engine::wire::{Frame, Link};

/// Small files share their system calls and their packets.
const BATCH_BYTES: usize = 128 << 10;
/// The short rounds at the end of a search buffer this much before they send it, so that they do not wait for the
/// network.
const HELD_BYTES: usize = 16 << 20;

pub(super) struct Output<'a> {
    link: &'a mut Link,
    pub(super) buffer: Vec<u8>,
    limit: usize,
    flushed: u64,
    /// The time that was spent waiting for the standby or for a sync.
    waited: Duration,
}

impl<'a> Output<'a> {
    pub(super) const fn new(link: &'a mut Link) -> Self {
        Self { link, buffer: Vec::new(), limit: BATCH_BYTES, flushed: 0, waited: Duration::ZERO }
    }

    /// While it is holding, frames wait in memory, so that a short round does not wait for the network.
    pub(super) const fn set_holding(&mut self, is_holding: bool) {
        self.limit = if is_holding { HELD_BYTES } else { BATCH_BYTES };
    }

    pub(super) const fn sent(&self) -> u64 {
        self.flushed + self.buffer.len() as u64
    }

    /// The time on a clock that stands still during [`wait`](Self::wait). Differences of it measure the reading alone.
    pub(super) fn busy_time(&self) -> Duration {
        now().saturating_sub(self.waited)
    }

    /// Runs work that waits for the standby or a disk, and does not count its time as reading.
    pub(super) fn wait<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let (began, earlier) = (now(), self.waited);
        let result = work(self);
        self.waited = earlier + now().saturating_sub(began);
        result
    }

    pub(super) fn frame(&mut self, frame: &Frame) -> io::Result<()> {
        if self.buffer.len() >= self.limit {
            self.flush()?;
        }
        serde_json::to_writer(&mut self.buffer, &Ok::<_, ()>(frame))?;
        self.buffer.push(b'\n');
        Ok(())
    }

    /// After an error, each further call fails too.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let result = self.wait(|this| this.link.output.write_all(&this.buffer).and_then(|()| this.link.output.flush()));
        if result.is_ok() {
            self.flushed = self.sent();
            self.buffer.clear();
        }
        result.inspect_err(|_| self.break_off())
    }

    /// Ends the connection after a part of a message may have been sent. The buffer is left non-empty, so that the next
    /// flush fails too.
    fn break_off(&mut self) {
        let _ = self.link.socket.shutdown(Shutdown::Both);
        self.buffer.push(b'\n');
    }

    /// Asks for the hashes of the standby's content for some files, each given by its name and its ID, and fills them in.
    pub(super) fn ask(&mut self, files: Vec<(&Key, u64, &mut Hashes)>) -> io::Result<()> {
        for (key, id, hashes) in &files {
            self.frame(&Frame::Hashes { key: (*key).clone(), id: *id, block: hashes.block() })?;
        }
        self.flush()?;
        let result = self.wait(|this| {
            files.into_iter().try_for_each(|(_, _, hashes)| hashes.receive(this.link.receive()?, &mut this.link.input))
        });
        result.inspect_err(|_| self.break_off())
    }
}
