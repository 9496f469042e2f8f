//! The first process of a container has a duty that no other has: it inherits every process whose parent has ended, and has to take note of its
//! end, or it stays in the list of processes for ever and looks alive to `kill -0`. The kernel sends it no signal, either, that it does not ask for.
//!
//! The daemon takes note of its own children alone, each where it waits for it. So the first process does nothing else than this duty, and starts
//! the daemon as its child. When that has ended, and its workers have, it ends too, and the kernel ends everything that is left in the container.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use signal_hook::iterator::Signals;

use crate::os::{log as log_sink, process, sysexits};

/// What is passed on: what people and container engines send to a service.
const PASSED_ON: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
/// A program that was ended by a signal has this exit code and the number of the signal, as in a shell.
const BY_SIGNAL: i32 = 128;

/// Whether this process is the first one of a container.
pub fn is_first_process() -> bool {
    getpid().is_init()
}

/// Runs this program again, with the same arguments, as a child, and serves it until it ends. The container ends with this process, so the
/// daemon has to stay in the foreground, whether that was asked for (`foreground`) or not.
pub fn main(foreground: bool) -> ExitCode {
    log_sink::init(0);
    ExitCode::from(serve(foreground).unwrap_or_else(|error| {
        ::log::error!("Cannot start hastmon as the first process of a container: {error}");
        sysexits::OSERR
    }))
}

fn serve(foreground: bool) -> io::Result<u8> {
    // Before the child is there: a signal that nobody asks for is lost.
    let mut signals = Signals::new(PASSED_ON.into_iter().chain([Signal::CHILD]).map(Signal::as_raw))?;
    let daemon = start(foreground)?;
    let mut ended = None;
    for signal in signals.forever().filter_map(Signal::from_named_raw) {
        if signal == Signal::CHILD {
            ended = reap(daemon)?.or(ended);
        } else if ended.is_none() {
            // Fails only when the daemon has just ended, which is told next.
            let _ = kill_process(daemon, signal);
        }
        // The workers of a daemon that was killed stop what runs.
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
    // A ^C at the terminal reaches this process alone, and the daemon by way of it: once.
    let child = command.process_group(0).spawn()?;
    Pid::from_raw(child.id().cast_signed()).ok_or_else(|| io::ErrorKind::Other.into())
}

/// Takes note of all that have ended; how the daemon did, if it is among them.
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
