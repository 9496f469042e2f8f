//! The output of a hook run. It is logged line by line, and its last lines are returned with the result.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_core::config::part_output::Reader;
use hastmon_core::config::{Program, masked_output};
use hastmon_core::hooks::Hook;
use tokio::net::unix::pipe;

use super::printable;

/// The maximum number of logged lines per run. Further output is read and counted, so that the script does not block.
const MAX_LINES: u64 = 100;
/// The maximum number of logged bytes per line.
const MAX_LINE: usize = 1024;
/// The size of one read.
const CHUNK: usize = 1024;
/// The maximum number of chunks read in one go, such as when a run ends. This is the capacity of a pipe.
const PIPE_CHUNKS: usize = 64;
/// The number of last lines returned with the result. They usually say why it failed.
const TAIL_LINES: usize = 10;
/// The maximum number of bytes of each returned line.
const TAIL_LINE: usize = 512;
/// Output is first read after this time, or when the run ends. Most runs end sooner and need no extra read.
pub const READ_AFTER: Duration = Duration::from_millis(20);

/// The output of a hook.
#[derive(Debug)]
pub struct HookOutput {
    reader: OwnedFd,
    /// All writers have closed the pipe, and all output is logged.
    is_over: Cell<bool>,
    lines: RefCell<Lines>,
}

impl HookOutput {
    /// Takes the reading end of the hook's pipe, which must not block.
    pub fn new(reader: OwnedFd, resource: &str, hook: Hook) -> Self {
        let before = if hook == Hook::Status {
            LAST_STATUS_OUTPUT.with_borrow_mut(|outputs| outputs.remove(resource))
        } else {
            None
        };
        let lines = Lines {
            resource: resource.to_string(),
            hook,
            before: before.unwrap_or_default(),
            parts: Reader::default(),
            line: Vec::new(),
            cut: false,
            logged: 0,
            left_out: 0,
            tail: VecDeque::new(),
        };
        Self { reader, is_over: Cell::default(), lines: RefCell::new(lines) }
    }

    /// Recognizes the lines of these parts.
    pub fn of(mut self, exec: &Program) -> Self {
        self.lines.get_mut().parts = Reader::of(exec);
        self
    }

    /// Logs the output line by line until the last writer closes the pipe. A service that the hook started may hold it
    /// as long as it runs, and must not block on an unread pipe.
    pub async fn log(&self) {
        tokio::time::sleep(READ_AFTER).await;
        let reader = match self.reader.try_clone().and_then(pipe::Receiver::from_owned_fd) {
            Ok(reader) => reader,
            Err(error) => {
                log::warn!(target: &self.lines.borrow().resource, "cannot read the output of the script: {error}");
                return;
            }
        };
        while reader.readable().await.is_ok() {
            self.read(|chunk| reader.try_read(chunk));
            if self.is_over() {
                break;
            }
            // Yield, so that a script that prints endlessly does not starve other tasks.
            tokio::task::yield_now().await;
        }
    }

    /// Whether all writers have closed the pipe, and all output is logged.
    pub const fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Reads one chunk of output. Returns whether there was one.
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

    /// Reads and logs as much output as the pipe can hold, without waiting for more.
    pub fn read_pending(&self) {
        for _ in 0..PIPE_CHUNKS {
            // Read directly, because the runtime may not have noticed the data yet.
            if !self.read(|chunk| Ok(rustix::io::read(&self.reader, chunk)?)) {
                break;
            }
        }
    }

    /// Reads the pending output, and returns its last lines.
    pub fn tail(&self) -> Vec<String> {
        self.read_pending();
        self.lines.borrow().tail()
    }
}

thread_local! {
    /// The last output of `status` for each resource. It runs at each heartbeat, so repeated lines are not logged
    /// again.
    static LAST_STATUS_OUTPUT: RefCell<HashMap<String, Vec<String>>> = RefCell::default();
}

#[derive(Debug)]
struct Lines {
    resource: String,
    hook: Hook,
    /// The last lines of the previous run, if they must not be logged again.
    before: Vec<String>,
    /// Recognizes the lines of the resource's parts.
    parts: Reader,
    line: Vec<u8>,
    cut: bool,
    logged: u64,
    left_out: u64,
    tail: VecDeque<Vec<u8>>,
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

    fn end_line(&mut self) {
        // Sanitizing costs more than reading, so a flood of lines is only counted.
        if self.logged == MAX_LINES {
            self.left_out += 1;
        } else {
            self.log_line();
        }
        let oldest = if self.tail.len() == TAIL_LINES { self.tail.pop_front() } else { None };
        self.tail.push_back(std::mem::replace(&mut self.line, oldest.unwrap_or_default()));
        self.line.clear();
        self.cut = false;
    }

    fn log_line(&mut self) {
        let text = self.sanitized(&self.line);
        // The result of the run reports the parts that fail to start or stop.
        let is_reported = matches!(self.hook, Hook::Start | Hook::Stop | Hook::Kill) && self.parts.is_fault(&text);
        if self.before.contains(&clipped(&text)) || is_reported {
            return;
        }
        let cut = if self.cut { " [...]" } else { "" };
        self.logged += 1;
        log::info!(target: &self.resource, "{}: {text}{cut}", self.hook);
        if self.logged == MAX_LINES {
            log::warn!(target: &self.resource, "{}: has printed {MAX_LINES} lines; what follows is not logged", self.hook);
        }
    }

    /// The last lines, including an unfinished one.
    fn tail(&self) -> Vec<String> {
        let open = (!self.line.is_empty()).then_some(&self.line);
        let all: Vec<String> = self.tail.iter().chain(open).map(|line| clipped(&self.sanitized(line))).collect();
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
            LAST_STATUS_OUTPUT.with_borrow_mut(|outputs| outputs.insert(self.resource.clone(), self.tail()));
        }
    }

    /// The line of a part is masked already, and its name must stay as it is.
    fn sanitized(&self, line: &[u8]) -> String {
        let text = printable::line(&String::from_utf8_lossy(line));
        if self.parts.begins_with_name(&text) { text } else { masked_output(&text, &[]) }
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
    fn password_in_the_output_of_a_script_is_masked() {
        let (reader, mut writer) = io::pipe().unwrap();
        writeln!(writer, "cannot reach postgres://app:hunter2@db").unwrap();
        drop(writer);
        assert_eq!(
            HookOutput::new(reader.into(), "web", Hook::Start).tail(),
            ["cannot reach postgres://app:********@db"]
        );
    }

    #[test]
    fn repeated_status_output_is_not_logged_again() {
        let call = |text: &str| {
            let (reader, mut writer) = io::pipe().unwrap();
            rustix::io::ioctl_fionbio(&reader, true).unwrap();
            let output = HookOutput::new(reader.into(), "web", Hook::Status);
            write!(writer, "{text}").unwrap();
            drop(writer);
            assert_eq!(output.tail().join("\n"), text.trim_end(), "whoever asks why hears all");
            output.lines.borrow().logged
        };
        let found = ["slow\n", "slow\n", "slow\nworse\n", "slow\nworse\n", "", "slow\n"].map(call);
        assert_eq!(found, [1, 0, 1, 0, 0, 1]);
    }

    #[test]
    fn error_of_a_part_is_left_to_the_result_of_the_run() {
        let (output, mut writer) = output();
        let output = output.of(&Program::Parts(vec![hastmon_core::config::Part::Unit("web".to_string())]));
        writeln!(writer, "unit web: does not start\nother words").unwrap();
        drop(writer);
        assert_eq!((output.tail().len(), output.lines.borrow().logged), (2, 1));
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

    fn output() -> (HookOutput, io::PipeWriter) {
        let (reader, writer) = io::pipe().unwrap();
        rustix::io::ioctl_fionbio(&reader, true).unwrap();
        (HookOutput::new(reader.into(), "web", Hook::Start), writer)
    }

    #[test]
    fn result_includes_last_lines_that_were_not_read_yet() {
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
            // Later output, from a service that was left running, is still read.
            writeln!(writer, "\nlater").unwrap();
            drop(writer);
            output.log().await;
            assert_eq!(output.tail().last().unwrap(), "later");
        });
    }
}
