//! Diagnoses a script that does not start, from the system's error, the file's encoding and its first line. Never runs
//! the script.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rustix::fs::{Access, Mode, OFlags, access, open};
use rustix::io::Errno;

use super::printable;

/// The number of bytes examined. Editors save all lines in the same way.
const MAX_READ: u64 = 64 << 10;
/// The magic number of ELF programs, which the kernel runs without a `#!` line.
const ELF_MAGIC: &[u8] = b"\x7fELF";
const SHEBANG: &[u8] = b"#!";

/// A fault in a script file.
#[derive(Debug, thiserror::Error)]
pub enum ScriptFault {
    /// The kernel and the shell treat the CR as part of the line.
    #[error("it has Windows line endings (CR LF): convert them to LF, for example with dos2unix")]
    WindowsLines,
    /// The kernel does not find `#!` at the start.
    #[error("it begins with a byte order mark, so its first line is ignored: save it as UTF-8 without one")]
    ByteOrderMark,
    /// No shell reads UTF-16.
    #[error("it was saved in UTF-16: save it as UTF-8")]
    Utf16,
    /// Some ways of starting a script need a `#!` line.
    #[error("it has no first line such as #!/bin/sh")]
    NoFirstLine,
    /// The interpreter does not exist.
    #[error("its first line asks for {0}, which does not exist")]
    NoInterpreter(String),
    /// Its interpreter is there, but cannot be run.
    #[error("its first line asks for {0}, which is not an executable file")]
    BadInterpreter(String),
}

/// The beginning of a script, or all of it.
#[derive(Debug)]
pub struct ScriptFile(Vec<u8>);

impl ScriptFile {
    /// Reads the beginning of the file.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut text = Vec::new();
        // A pipe of that name must not block the reader.
        let file = open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY, Mode::empty())?;
        File::from(file).take(MAX_READ).read_to_end(&mut text)?;
        Ok(Self(text))
    }

    /// The fault of the script, if any.
    pub fn fault(&self) -> Option<ScriptFault> {
        let can_run = |path: &str| Path::new(path).is_file() && access(path, Access::EXEC_OK).is_ok();
        fault_of(&self.0, can_run).map(|fault| match fault {
            ScriptFault::NoInterpreter(path) if Path::new(&path).exists() => ScriptFault::BadInterpreter(path),
            fault => fault,
        })
    }

    /// The text of the script; empty for a binary program.
    pub fn text(&self) -> Cow<'_, str> {
        if self.0.starts_with(ELF_MAGIC) { Cow::Borrowed("") } else { String::from_utf8_lossy(&self.0) }
    }
}

/// Why the system would refuse to start a script, as far as its file shows that.
pub fn why_it_cannot_start(path: &Path) -> Option<String> {
    match path.metadata() {
        Err(error) => return Some(error.to_string()),
        Ok(file) if !file.is_file() => return Some("it is not a file".to_string()),
        Ok(_) if access(path, Access::EXEC_OK).is_err() => {
            return Some("it is not executable: chmod +x, on a file system without noexec".to_string());
        }
        Ok(_) => {}
    }
    // Check only the first line, because a later CR LF may be data.
    let script = ScriptFile::read(path).ok()?;
    let first = ScriptFile(script.0.split_inclusive(|byte| *byte == b'\n').next()?.to_vec());
    first.fault().filter(|fault| !matches!(fault, ScriptFault::NoFirstLine)).map(|fault| fault.to_string())
}

fn fault_of(text: &[u8], exists: impl Fn(&str) -> bool) -> Option<ScriptFault> {
    if text.starts_with(ELF_MAGIC) {
        return None;
    }
    if text.starts_with(b"\xef\xbb\xbf") {
        return Some(ScriptFault::ByteOrderMark);
    }
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Some(ScriptFault::Utf16);
    }
    let Some(command) = text.strip_prefix(SHEBANG) else { return Some(ScriptFault::NoFirstLine) };
    if text.windows(2).any(|pair| pair == b"\r\n") || !text.contains(&b'\n') && text.contains(&b'\r') {
        return Some(ScriptFault::WindowsLines);
    }
    let line = command.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let interpreter = String::from_utf8_lossy(line).split_ascii_whitespace().next().unwrap_or_default().to_string();
    (!exists(&interpreter)).then(|| ScriptFault::NoInterpreter(printable::line(&interpreter)))
}

/// Describes a failed start: the file, the system's error, and what to check.
pub fn why_not_started(exec: &str, error: &io::Error) -> String {
    // The kernel also returns `NOENT` for a missing interpreter, or one whose name ends in a CR.
    if matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOEXEC))
        && let Some(fault) = ScriptFile::read(Path::new(exec)).ok().and_then(|script| script.fault())
    {
        return format!("{exec}: {fault}");
    }
    let hint = match Errno::from_io_error(error) {
        Some(Errno::NOENT) => "; does it exist?",
        Some(Errno::ACCESS) => "; is it executable (chmod +x), and its file system not mounted noexec?",
        Some(Errno::NOEXEC) => "; is it a program for this system?",
        Some(Errno::AGAIN) => "; no more processes may be started (ulimit -u, pids.max)",
        Some(Errno::NOMEM) => "; there is not enough memory for another process",
        Some(Errno::MFILE | Errno::NFILE) => "; no more files may be opened (ulimit -n)",
        Some(Errno::TXTBSY) => "; another process is writing to it (replace it with mv, not with cp)",
        _ => "",
    };
    format!("{exec}: {error}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_faults_are_named() {
        let fault =
            |text: &[u8]| fault_of(text, |path| path == "/bin/sh").map_or(String::new(), |fault| fault.to_string());
        for (text, part) in [
            (&b"#!/bin/sh\nexit 0\n"[..], ""),
            (b"#! /bin/sh -eu\n", ""),
            (b"\x7fELF\x02\r\n", ""),
            (b"#!/bin/sh\r\nexit 0\r\n", "CR LF"),
            (b"#!/bin/sh\nexit 0\r\n", "CR LF"),
            (b"#!/bin/sh\rexit 0\r", "CR LF"),
            (b"\xef\xbb\xbf#!/bin/sh\n", "byte order mark"),
            (b"\xff\xfe#\0!\0", "UTF-16"),
            (b"exit 0\n", "no first line"),
            (b"", "no first line"),
            (b"#!/bin/bash\n", "/bin/bash, which does not exist"),
        ] {
            let found = fault(text);
            assert!(found.contains(part) && found.is_empty() == part.is_empty(), "{}: {found}", text.escape_ascii());
        }
    }
}
