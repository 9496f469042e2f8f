//! What a call of a script prints: it goes into the log line by line, and its last lines come with the end of the call.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::config::Program;
use hastmon_core::failures::{is_fault_of, names_of_parts};
use hastmon_core::hooks::Hook;
use tokio::net::unix::pipe;

use super::printable;

/// Lines of one call that go to the log. What a script prints beyond is read and counted, so that it need not wait, but nobody reads
/// thousands of lines at night.
const MAX_LINES: u64 = 100;
/// Bytes of one line that go to the log.
const MAX_LINE: usize = 1024;
/// How much is read at once.
const CHUNK: usize = 1024;
/// Of what has been printed when a call ends, so many chunks are looked at before its end is told: as much as a pipe holds.
const LAST_CHUNKS: usize = 64;
/// The last lines of a call that come with its end: why it failed stands there.
const TAIL_LINES: usize = 10;
/// Bytes of each of them.
const TAIL_LINE: usize = 512;
/// What a call prints is read when it has run for so long, or has ended. Most have ended by then, and cost no look in between.
const READ_AFTER: Duration = Duration::from_millis(20);

/// What a hook prints.
#[derive(Debug)]
pub(crate) struct Output {
    reader: OwnedFd,
    /// Everybody has closed it, and all of it is logged.
    is_over: Cell<bool>,
    lines: RefCell<Lines>,
}

impl Output {
    pub(crate) fn new(reader: OwnedFd, resource: &str, hook: Hook) -> Self {
        let before = if hook == Hook::Status { SAID.with_borrow_mut(|said| said.remove(resource)) } else { None };
        let lines = Lines {
            resource: resource.to_string(),
            hook,
            before: before.unwrap_or_default(),
            told_at_end: Vec::new(),
            line: Vec::new(),
            cut: false,
            told: 0,
            left_out: 0,
            tail: VecDeque::new(),
        };
        Self { reader, is_over: Cell::default(), lines: RefCell::new(lines) }
    }

    /// What parts say that fail to start or to stop is told by the end of the call, and need not stand in the log twice.
    pub(crate) fn of(mut self, exec: &Program) -> Self {
        let lines = self.lines.get_mut();
        if matches!(lines.hook, Hook::Start | Hook::Stop | Hook::Kill) {
            lines.told_at_end = names_of_parts(exec);
        }
        self
    }

    /// Puts it into the log, line by line, until the last process that holds it has closed it: a service that the hook has started may do so
    /// for as long as it runs, and must not be stopped by a pipe that nobody reads.
    pub(crate) async fn log(&self) {
        tokio::time::sleep(READ_AFTER).await;
        let reader = match self.reader.try_clone().and_then(pipe::Receiver::from_owned_fd) {
            Ok(reader) => reader,
            Err(error) => {
                log::warn!(target: &self.lines.borrow().resource, "what the script prints cannot be read: {error}");
                return;
            }
        };
        while reader.readable().await.is_ok() {
            self.read(|chunk| reader.try_read(chunk));
            if self.is_over() {
                break;
            }
            // A script that prints without end is not alone in this process.
            tokio::task::yield_now().await;
        }
    }

    /// Whether everybody has closed it, and all of it is logged.
    pub(crate) const fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Takes a piece of what has been printed; says whether there was one.
    fn read(&self, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> bool {
        let mut chunk = [0; CHUNK];
        match read(&mut chunk) {
            Ok(read) if read > 0 => {
                self.lines.borrow_mut().take(chunk.get(..read).unwrap_or_default());
                true
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => false,
            Ok(_) | Err(_) => {
                if !self.is_over.replace(true) {
                    self.lines.borrow_mut().finish();
                }
                false
            }
        }
    }

    /// The last lines of what has been printed by now, all of which is read first.
    pub(crate) fn tail(&self) -> Vec<String> {
        for _ in 0..LAST_CHUNKS {
            // Not by way of the runtime, which may not have noticed yet that there is something.
            if !self.read(|chunk| Ok(rustix::io::read(&self.reader, chunk)?)) {
                break;
            }
        }
        self.lines.borrow().tail()
    }
}

thread_local! {
    /// What `status` has said of each resource the last time: it is called at each heartbeat, and what it says again is not told again.
    static SAID: RefCell<HashMap<String, VecDeque<String>>> = RefCell::default();
}

#[derive(Debug)]
struct Lines {
    resource: String,
    hook: Hook,
    /// The last lines of the call before, if they are not to be repeated.
    before: VecDeque<String>,
    /// Names of parts whose faults are told when the call is over.
    told_at_end: Vec<String>,
    line: Vec<u8>,
    cut: bool,
    told: u64,
    left_out: u64,
    tail: VecDeque<String>,
}

impl Lines {
    fn take(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                b'\n' => self.end_line(),
                byte if self.line.len() < MAX_LINE => self.line.push(*byte),
                _ => self.cut = true,
            }
        }
    }

    /// The current line, sanitized.
    fn text(&self) -> String {
        printable::line(&String::from_utf8_lossy(&self.line))
    }

    fn end_line(&mut self) {
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        let text = self.text();
        let line = clipped(&text);
        let is_known = self.before.contains(&line);
        self.tail.push_back(line);
        self.line.clear();
        let cut = if std::mem::take(&mut self.cut) { " [...]" } else { "" };
        if is_known || is_fault_of(&self.told_at_end, &text) {
            return;
        }
        if self.told == MAX_LINES {
            self.left_out += 1;
            return;
        }
        self.told += 1;
        log::info!(target: &self.resource, "{}: {text}{cut}", self.hook);
        if self.told == MAX_LINES {
            log::warn!(target: &self.resource, "{}: has printed {MAX_LINES} lines; what follows is not logged", self.hook);
        }
    }

    /// The last lines, and what stands on one that has no end yet.
    fn tail(&self) -> Vec<String> {
        let open = (!self.line.is_empty()).then(|| clipped(&self.text()));
        let all: Vec<String> = self.tail.iter().cloned().chain(open).collect();
        all.into_iter().rev().take(TAIL_LINES).rev().collect()
    }

    fn finish(&mut self) {
        if !self.line.is_empty() {
            self.end_line();
        }
        if self.left_out > 0 {
            log::warn!(target: &self.resource, "{}: {} more lines were not logged", self.hook, self.left_out);
        }
        if self.hook == Hook::Status && !self.tail.is_empty() {
            SAID.with_borrow_mut(|said| said.insert(self.resource.clone(), self.tail.clone()));
        }
    }
}

fn clipped(line: &str) -> String {
    line.char_indices().take_while(|(at, c)| at + c.len_utf8() <= TAIL_LINE).map(|(_, c)| c).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn what_status_says_again_is_not_told_again() {
        let call = |text: &str| {
            let (reader, mut writer) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&reader, true).unwrap();
            let output = Output::new(reader.into(), "web", Hook::Status);
            write!(writer, "{text}").unwrap();
            drop(writer);
            assert_eq!(output.tail().join("\n"), text.trim_end(), "whoever asks why hears all");
            output.lines.borrow().told
        };
        let found = ["slow\n", "slow\n", "slow\nworse\n", "slow\nworse\n", "", "slow\n"].map(call);
        assert_eq!(found, [1, 0, 1, 0, 0, 1]);
    }

    #[test]
    fn what_a_part_says_that_does_not_start_is_left_to_the_end_of_the_call() {
        let (output, mut writer) = output();
        let output = output.of(&Program::Parts(vec![hastmon_core::config::Part::Unit("web".to_string())]));
        writeln!(writer, "unit web: does not start\nother words").unwrap();
        drop(writer);
        assert_eq!((output.tail().len(), output.lines.borrow().told), (2, 1));
    }

    #[test]
    fn the_last_lines_are_printable_and_bounded_whatever_is_printed() {
        let (output, mut writer) = output();
        writer.write_all(b"bad \0 magic\x1b[0m\r\n").unwrap();
        writer.write_all(&[0xff; 4 * MAX_LINE]).unwrap();
        let tail = output.tail();
        assert_eq!(tail[0], "bad \\u{0} magic");
        assert!(!tail[1].is_empty() && tail[1].len() <= TAIL_LINE);
    }

    fn output() -> (Output, io::PipeWriter) {
        let (reader, writer) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&reader, true).unwrap();
        (Output::new(reader.into(), "web", Hook::Start), writer)
    }

    #[test]
    fn the_end_of_a_call_comes_with_its_last_lines_though_nobody_has_read_them_yet() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (output, mut writer) = output();
            assert_eq!(output.tail(), [""; 0]);
            for number in 0..30 {
                writeln!(writer, "line {number}").unwrap();
            }
            write!(writer, "no such {}", "x".repeat(TAIL_LINE)).unwrap();
            let tail = output.tail();
            assert_eq!((tail.len(), tail[0].as_str(), tail[8].as_str()), (TAIL_LINES, "line 21", "line 29"));
            assert!(tail[9].starts_with("no such x") && tail[9].len() == TAIL_LINE);
            // What comes later, when a service has been left behind, is still read.
            writeln!(writer, "\nlater").unwrap();
            drop(writer);
            output.log().await;
            assert_eq!(output.tail().last().unwrap(), "later");
        });
    }
}
