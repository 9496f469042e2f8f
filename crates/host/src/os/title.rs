//! The names of this process: its short name, shown by `ps -o comm`, `top` and plain `pgrep`, and its title, shown by
//! `ps` and `pgrep -f` instead of the command line. A started program gets its title as `argv[0]`, and a forked one
//! writes it itself.
//!
//! Everything here is best effort, because the names are only for display.

use hastmon_core::config::MAX_NAME_LEN;
#[cfg(target_os = "linux")]
use hastmon_sys::proc_stat::StatLine;

/// The name that the kernel gives to a program started through `/proc/self/exe`.
#[cfg(target_os = "linux")]
const NAME_OF_A_SELF_START: &str = "exe";

/// Gives a process that was started through `/proc/self/exe` (what the daemon starts, and the daemon in the background)
/// the name `hastmon` instead of `exe`. Other processes keep theirs.
#[cfg(target_os = "linux")]
pub fn set_short_name() {
    const COMM: &str = "/proc/self/comm";
    if std::fs::read_to_string(COMM).is_ok_and(|name| name.trim_end() == NAME_OF_A_SELF_START) {
        let _ = std::fs::write(COMM, "hastmon");
    }
}

/// FreeBSD starts the program by its path, so its short name is right from the start.
#[cfg(not(target_os = "linux"))]
pub fn set_short_name() {}

/// The longest title: that of a worker, whose resource has the longest name.
const MAX_TITLE: usize = MAX_NAME_LEN + 32;

/// The padding to pass as the last argument to a program that will call [`Title::set`]. Titles overwrite the command
/// line and cannot be longer.
#[must_use]
pub fn padding() -> String {
    " ".repeat(MAX_TITLE)
}

/// The location of the title of this process and of those that it forks.
#[derive(Debug)]
pub struct Title {
    /// The address range of the command line in this process's memory.
    #[cfg(target_os = "linux")]
    line: Option<std::ops::Range<u64>>,
}

#[cfg(target_os = "linux")]
impl Title {
    /// Locates the title of a program that was started with [`padding`].
    #[must_use]
    pub fn find() -> Self {
        let stat = std::fs::read("/proc/self/stat").unwrap_or_default();
        let line = StatLine::parse(&stat).and_then(|stat| stat.command_line());
        Self { line: line.filter(|line| !line.is_empty()) }
    }

    /// Gives this process a title.
    pub fn set(&self, title: &str) {
        use std::os::unix::fs::FileExt;
        let Some(line) = &self.line else { return };
        let Some(length) = usize::try_from(line.end - line.start).ok().filter(|length| *length > title.len() + 1)
        else {
            return;
        };
        let mut text = title.as_bytes().to_vec();
        // The system shows what comes before the first NUL when the line does not end with one (get_mm_cmdline,
        // fs/proc/base.c).
        text.resize(length - 1, 0);
        text.push(b' ');
        let memory = std::fs::OpenOptions::new().write(true).open("/proc/self/mem");
        let _ = memory.and_then(|memory| memory.write_all_at(&text, line.start));
    }
}

#[cfg(not(target_os = "linux"))]
impl Title {
    /// Nothing needs locating, because the system stores titles itself.
    #[must_use]
    pub const fn find() -> Self {
        Self {}
    }

    /// Gives this process a title.
    pub fn set(&self, title: &str) {
        proctitle::set_title(title);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::process::Command;

    const HELPER: &str = "os::title::tests::helper_process::helper_that_renames_itself";

    #[test]
    fn a_self_start_is_called_hastmon_and_another_keeps_its_name() {
        let run = |program: std::path::PathBuf| {
            let args = ["--ignored", "--exact", HELPER, "--nocapture", "--test-threads=1"];
            let output = Command::new(program).args(args).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        let self_start = run(crate::os::process::self_program().unwrap());
        assert!(self_start.contains("exe -> hastmon\n"), "{self_start}");
        let plain = run(std::env::current_exe().unwrap());
        assert!(!plain.contains("-> hastmon\n"), "{plain}");
    }

    mod helper_process {
        use super::*;

        /// Runs only as a process of its own, started by the test above.
        #[test]
        #[ignore = "other tests start this process"]
        fn helper_that_renames_itself() {
            let before = std::fs::read_to_string("/proc/self/comm").unwrap();
            set_short_name();
            println!("{} -> {}", before.trim(), std::fs::read_to_string("/proc/self/comm").unwrap().trim());
        }
    }
}
