//! The init process of a container. PID 1 inherits every orphaned process and must reap it, or it stays a zombie that
//! looks alive to `kill -0`. PID 1 also receives only the signals that it handles.
//!
//! The daemon reaps only its own children. PID 1 therefore does only this job, and starts the daemon as its child. It
//! exits when the daemon and its workers have exited, and the kernel then kills the rest of the container.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use signal_hook::iterator::Signals;

use crate::os::{log as log_sink, process, sysexits};

/// The signals that are forwarded: those that people and container engines send to a service.
const FORWARDED_SIGNALS: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
/// The exit code of a program killed by a signal is this plus the signal number, as in a shell.
const BY_SIGNAL: i32 = 128;

/// Whether this process is the first one of a container.
pub fn is_first_process() -> bool {
    getpid().is_init()
}

/// Runs this program again as a child with the same arguments, until it exits. The container ends with this process, so
/// the daemon stays in the foreground regardless of `foreground`.
pub fn main(foreground: bool) -> ExitCode {
    log_sink::init(0);
    ExitCode::from(serve(foreground).unwrap_or_else(|error| {
        ::log::error!("Cannot start hastmon as the first process of a container: {error}");
        sysexits::OSERR
    }))
}

fn serve(foreground: bool) -> io::Result<u8> {
    // Install the handlers before starting the child, because PID 1 loses unhandled signals.
    let mut signals = Signals::new(FORWARDED_SIGNALS.into_iter().chain([Signal::CHILD]).map(Signal::as_raw))?;
    let daemon = start(foreground)?;
    let mut ended = None;
    for signal in signals.forever().filter_map(Signal::from_named_raw) {
        if signal == Signal::CHILD {
            ended = reap(daemon)?.or(ended);
        } else if ended.is_none() {
            // Fails only if the daemon has just exited, which is reported next.
            let _ = kill_process(daemon, signal);
        }
        // Wait for the workers of a killed daemon, which stop the resources.
        if let Some(status) = ended
            && !process::has_children_of_this_program()
        {
            return Ok(exit_code(status));
        }
    }
    Ok(sysexits::OSERR)
}

fn start(foreground: bool) -> io::Result<Pid> {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_else(|| OsString::from("hastmon"));
    let mut command = Command::new(process::self_program()?);
    command.arg0(name).args((!foreground).then_some("-F")).args(args);
    // With its own process group, the daemon gets a ^C only once, through this process.
    let child = command.process_group(0).spawn()?;
    Pid::from_raw(child.id().cast_signed()).ok_or_else(|| io::ErrorKind::Other.into())
}

/// Reaps all exited children. Returns the daemon's status if it is among them.
fn reap(daemon: Pid) -> io::Result<Option<WaitStatus>> {
    let mut found = None;
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid == daemon => found = Some(status),
            Ok(Some(_)) => {}
            Ok(None) | Err(Errno::CHILD) => return Ok(found),
            Err(error) => return Err(error.into()),
        }
    }
}

fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().or_else(|| status.terminating_signal().map(|number| BY_SIGNAL + number));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(sysexits::SOFTWARE)
}
