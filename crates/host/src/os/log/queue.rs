//! A bounded queue of lines for stderr in the foreground, with a writer thread. The thread exists only while there are
//! lines, because most workers rarely log and a thread takes memory. A stuck reader (a pager, a full pipe, ^S) blocks
//! only that thread. Lines that do not fit are dropped and counted.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::{mem, thread};

use hastmon_core::time::Duration;
use hastmon_sys::sync::lock;
use rustix::event::{PollFd, PollFlags, poll};

/// The queue size in bytes, a few hundred lines. A burst fits, and a stuck reader costs little memory.
const PENDING_BYTES_MAX: usize = 64 << 10;

/// The thread only copies bytes to a descriptor.
const STACK_BYTES: usize = 64 << 10;

/// The idle time after which the thread exits, unless it must stay.
const IDLE: Duration = Duration::from_secs(1);

/// The lines queued for the writer thread. Dropping it lets the thread exit once it has written the rest.
pub(super) struct Queue {
    shared: Arc<Shared>,
    out: OwnedFd,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Whole lines, each with its newline.
    pending: Vec<u8>,
    /// The number of lines dropped since the thread last took the pending ones.
    lost: u64,
    /// A writer thread is running.
    has_thread: bool,
    /// The latest thread. Its stack stays allocated until it is joined.
    thread: Option<thread::JoinHandle<()>>,
    /// The thread has taken lines and not yet written them all.
    writing: bool,
    /// No more lines will come.
    closed: bool,
}

impl State {
    const fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.lost == 0
    }

    /// Joins the thread only if it has finished. A running one may be blocked as long as its reader is.
    fn join_ended(&mut self) {
        let _ = self.thread.take_if(|_| !self.has_thread).map(thread::JoinHandle::join);
    }
}

impl Queue {
    /// Creates a queue that writes to `out`.
    pub(super) fn new(out: OwnedFd) -> Self {
        Self { shared: Arc::default(), out }
    }

    /// Starts the thread unless it is running. If that fails, the lines stay queued and the next line tries again.
    pub(super) fn start_thread(&self, stays: bool) {
        let mut state = lock(&self.shared.state);
        if state.has_thread {
            return;
        }
        let Ok(out) = self.out.try_clone() else { return };
        let shared = Arc::clone(&self.shared);
        state.join_ended();
        let thread = thread::Builder::new().name("log".to_owned()).stack_size(STACK_BYTES);
        let idle = if stays { Duration::MAX } else { IDLE };
        state.thread = thread.spawn(move || write_while_lines_come(&shared, File::from(out), idle)).ok();
        state.has_thread = state.thread.is_some();
    }

    /// Frees the memory of a thread that has exited.
    pub(super) fn reap_thread(&self) {
        lock(&self.shared.state).join_ended();
    }

    /// Adds a line that ends with a newline, or counts it as lost if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = lock(&self.shared.state);
        if state.pending.len() + line.len() <= PENDING_BYTES_MAX {
            state.pending.extend_from_slice(line);
        } else {
            state.lost += 1;
        }
        drop(state);
        // Do this after adding the line: a thread that was about to exit has now either seen it or exited.
        self.start_thread(false);
        self.shared.changed.notify_all();
    }

    /// Waits until all lines are written, at most for `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let waiting = |state: &mut State| state.writing || !state.is_empty();
        if waiting(&mut lock(&self.shared.state)) {
            // Starting a thread for the last line may have failed.
            self.start_thread(false);
        }
        let _ = self.shared.changed.wait_timeout_while(lock(&self.shared.state), limit, waiting);
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        lock(&self.shared.state).closed = true;
        self.shared.changed.notify_all();
    }
}

/// The writer thread. It swaps two buffers with the callers, so that it allocates nothing and holds the lock only
/// briefly.
fn write_while_lines_come(shared: &Shared, mut out: impl Write + AsFd, idle: Duration) {
    let mut batch = Vec::new();
    let mut lost = 0;
    loop {
        let has_nothing = |state: &mut State| state.is_empty() && !state.closed;
        let waited = shared.changed.wait_timeout_while(lock(&shared.state), idle, has_nothing);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if state.is_empty() {
            state.has_thread = false;
            return;
        }
        state.writing = true;
        mem::swap(&mut state.pending, &mut batch);
        let lost_behind_the_batch = mem::take(&mut state.lost);
        drop(state);

        // Write one line at a time, so that lines of several processes on one pipe do not mix.
        for line in batch.split_inclusive(|byte| *byte == b'\n') {
            lost += u64::from(!write_whole(&mut out, line));
        }
        batch.clear();
        lost += lost_behind_the_batch;
        if lost > 0 && write_whole(&mut out, note_of_lost(lost).as_bytes()) {
            lost = 0;
        }
        lock(&shared.state).writing = false;
        shared.changed.notify_all();
    }
}

fn note_of_lost(lost: u64) -> String {
    format!("[WARNING] {lost} log lines were lost: stderr did not take them.\n")
}

/// Writes all bytes, blocking as long as needed. Returns whether it succeeded.
fn write_whole(out: &mut (impl Write + AsFd), mut rest: &[u8]) -> bool {
    while !rest.is_empty() {
        match out.write(rest) {
            Ok(0) => return false,
            Ok(count) => rest = rest.get(count..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // Someone else who has the terminal or the pipe open made it non-blocking.
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let _ = poll(&mut [PollFd::new(out, PollFlags::OUT)], None);
            }
            Err(_) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{self, BufRead, BufReader, Read};

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn lines_come_out_in_order_and_flush_waits_for_them() {
        let (mut reader, writer) = io::pipe().unwrap();
        let queue = Queue::new(writer.into());
        queue.push(b"one\n");
        queue.push(b"two\n");
        queue.flush(LONG);
        drop(queue);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "one\ntwo\n");
    }

    #[test]
    fn stuck_reader_loses_lines_but_never_blocks_the_caller() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = Queue::new(writer.into());
        let line = [b"x".repeat(1023), b"\n".to_vec()].concat();
        const COUNT: usize = 1000;
        for _ in 0..COUNT {
            queue.push(&line);
        }
        queue.flush(Duration::from_millis(20));

        // The reader resumes. It gets all queued lines, followed by the count of the dropped ones.
        let mut lines = BufReader::new(reader).lines();
        let (mut kept, mut lost) = (0, 0);
        while kept + lost < COUNT {
            let next = lines.next().unwrap().unwrap();
            match next.strip_prefix("[WARNING] ") {
                Some(note) => lost += note.split(' ').next().unwrap().parse::<usize>().unwrap(),
                None => kept += usize::from(next.len() == 1023),
            }
        }
        assert!(lost > 0, "1 MB fits into no pipe and queue");
        queue.push(b"again\n");
        assert_eq!(lines.next().unwrap().unwrap(), "again");
    }

    #[test]
    fn closed_reader_does_no_harm() {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let queue = Queue::new(writer.into());
        for _ in 0..10 {
            queue.push(b"lost\n");
            queue.flush(LONG);
        }
    }

    #[test]
    fn a_pipe_that_someone_made_non_blocking_loses_nothing() {
        let (reader, writer) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&writer, true).unwrap();
        let queue = Queue::new(writer.into());
        let line = [b"x".repeat(1023), b"\n".to_vec()].concat();
        let mut lines = BufReader::new(reader).lines();
        for _ in 0..4 {
            for _ in 0..60 {
                queue.push(&line);
            }
            for _ in 0..60 {
                assert_eq!(lines.next().unwrap().unwrap().len(), 1023);
            }
        }
    }
}
