//! A Linux pseudo-terminal that runs one program. A test can read the screen and the raw output, and type keys. It
//! understands only the output of full-screen programs; other output may appear as wrong text.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};

use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcgetattr, tcsetwinsize};

use crate::picture::{self, Cell, Style};
use crate::process;
use crate::time::{wait_for, wait_some};

/// A pseudo-terminal and the program that runs on it.
pub struct Terminal {
    controller: File,
    /// Held open so that the terminal's settings can be read after the program has exited.
    user: OwnedFd,
    written: Arc<Mutex<Written>>,
    settings_before: String,
    child: Child,
}

/// The program's output, raw and interpreted.
#[derive(Default)]
struct Written {
    bytes: Vec<u8>,
    screen: Screen,
}

impl Terminal {
    /// Runs a program with a new pseudo-terminal as its controlling terminal.
    pub fn run(command: &Command, columns: u16, rows: u16) -> Terminal {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let controller = openpt(flags).unwrap();
        grantpt(&controller).unwrap();
        unlockpt(&controller).unwrap();
        let user = ioctl_tiocgptpeer(&controller, flags).unwrap();
        let written = Arc::new(Mutex::new(Written::default()));
        let mut terminal = Terminal {
            settings_before: settings(&user),
            child: spawn(command, &user),
            controller: controller.into(),
            user,
            written: written.clone(),
        };
        terminal.resize(columns, rows);
        let mut reader = terminal.controller.try_clone().unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                let mut written = written.lock().unwrap();
                written.bytes.extend_from_slice(&buffer[..count]);
                written.screen.feed(&buffer[..count]);
            }
        });
        terminal
    }

    pub fn resize(&mut self, columns: u16, rows: u16) {
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        self.written.lock().unwrap().screen.resize(columns.into(), rows.into());
        tcsetwinsize(&self.controller, size).unwrap();
    }

    pub fn press(&mut self, keys: &str) {
        self.controller.write_all(keys.as_bytes()).unwrap();
    }

    /// The screen, without spaces at the ends of lines.
    pub fn text(&self) -> String {
        self.written.lock().unwrap().screen.text()
    }

    /// The screen as a picture (SVG), with its colours.
    pub fn picture(&self) -> String {
        picture::render(&self.written.lock().unwrap().screen.rows)
    }

    /// All output written to the terminal so far.
    pub fn bytes(&self) -> String {
        String::from_utf8_lossy(&self.written.lock().unwrap().bytes).into_owned()
    }

    /// Waits until the screen satisfies a predicate, and returns its text.
    #[track_caller]
    pub fn wait_until(&self, what: &str, predicate: impl Fn(&str) -> bool) -> String {
        let mut last = String::new();
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_some(what, || {
                last = self.text();
                predicate(&last).then(|| last.clone())
            })
        }));
        found.unwrap_or_else(|_| panic!("timed out waiting until {what}; the screen:\n{last}"))
    }

    /// Waits until the screen shows a text.
    #[track_caller]
    pub fn wait_text(&self, text: &str) -> String {
        self.wait_until(&format!("the screen shows {text:?}"), |screen| screen.contains(text))
    }

    pub fn signal(&self, signal: Signal) {
        process::signal(i32::try_from(self.child.id()).unwrap(), signal);
    }

    /// Waits until the program exits and returns its exit code. Its last output may not be on the screen yet.
    #[track_caller]
    pub fn wait_exit(&mut self) -> Option<i32> {
        wait_for("the program has ended", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }

    /// Whether the terminal is restored: the alternate screen is off, the cursor is visible and the settings are the
    /// original ones.
    pub fn is_restored(&self) -> bool {
        let written = self.written.lock().unwrap();
        !written.screen.is_alternate && written.screen.has_cursor && settings(&self.user) == self.settings_before
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(command: &Command, user: &OwnedFd) -> Child {
    // setsid does not fork here, so the child process is the program itself.
    let mut whole = Command::new("setsid");
    whole.arg("--ctty").arg(command.get_program()).args(command.get_args());
    whole.env_remove("NO_COLOR").env("TERM", "xterm-256color").env("TZ", "UTC");
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => whole.env(name, value),
            None => whole.env_remove(name),
        };
    }
    let [stdin, stdout, stderr] = [(); 3].map(|()| user.try_clone().unwrap());
    whole.stdin(stdin).stdout(stdout).stderr(stderr);
    whole.spawn().unwrap_or_else(|error| panic!("{whole:?}: {error}"))
}

fn settings(user: &OwnedFd) -> String {
    format!("{:?}", tcgetattr(user).unwrap())
}

/// The screen contents. Interprets the ECMA-48 sequences that full-screen programs use.
#[derive(Default)]
struct Screen {
    rows: Vec<Vec<Cell>>,
    columns: usize,
    /// The style of the next character.
    style: Style,
    x: usize,
    y: usize,
    is_alternate: bool,
    has_cursor: bool,
    /// An incomplete escape sequence or UTF-8 character.
    pending: Vec<u8>,
}

impl Screen {
    fn resize(&mut self, columns: usize, rows: usize) {
        self.columns = columns;
        self.has_cursor = true;
        self.rows.resize(rows, Vec::new());
        self.rows.iter_mut().for_each(|row| row.resize(columns, Cell::default()));
    }

    fn text(&self) -> String {
        let line = |row: &Vec<Cell>| row.iter().map(|cell| cell.letter).collect::<String>().trim_end().to_owned();
        self.rows.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn feed(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.pending.push(*byte);
            let is_sequence = self.pending[0] == 0x1b;
            let is_whole = match self.pending.as_slice() {
                [0x1b] | [0x1b, b'[' | b'('] => false,
                [0x1b, b'[', .., last] => matches!(last, 0x40..=0x7e),
                [0x1b, ..] => true,
                other => std::str::from_utf8(other).is_ok(),
            };
            if is_whole {
                let pending = String::from_utf8(std::mem::take(&mut self.pending)).unwrap();
                if is_sequence { self.apply_sequence(&pending) } else { self.write(&pending) }
            }
        }
    }

    fn write(&mut self, text: &str) {
        for letter in text.chars() {
            match letter {
                '\r' => self.x = 0,
                '\n' if self.y + 1 < self.rows.len() => self.y += 1,
                '\n' => {
                    self.rows.remove(0);
                    self.rows.push(vec![Cell::default(); self.columns]);
                }
                letter => {
                    if let Some(cell) = self.rows.get_mut(self.y).and_then(|row| row.get_mut(self.x)) {
                        *cell = Cell { letter, style: self.style };
                    }
                    self.x += 1;
                }
            }
        }
    }

    fn apply_sequence(&mut self, sequence: &str) {
        let Some(rest) = sequence.strip_prefix("\u{1b}[") else { return };
        let (parameters, last) = rest.split_at(rest.len() - 1);
        let number = |at: usize| parameters.split(';').nth(at).and_then(|text| text.parse().ok()).unwrap_or(1_usize);
        match (last, parameters) {
            ("H", _) => (self.y, self.x) = (number(0) - 1, number(1) - 1),
            ("J", "2") => self.clear(),
            ("h", "?1049") => {
                self.is_alternate = true;
                self.clear();
            }
            ("l", "?1049") => {
                self.is_alternate = false;
                self.clear();
            }
            ("h", "?25") => self.has_cursor = true,
            ("l", "?25") => self.has_cursor = false,
            ("m", _) => self.style.apply_sgr(parameters),
            _ => panic!("the program writes {sequence:?}, which this terminal does not know"),
        }
    }

    fn clear(&mut self) {
        self.rows.iter_mut().for_each(|row| row.fill(Cell::default()));
    }
}
