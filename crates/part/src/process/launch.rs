//! The last steps before `exec`, run in the process that becomes the program.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::setsid;

use super::context::Context;
use super::mark::{self, MARK_VARIABLE};
use super::record::RecordFile;
use super::unrecorded::RECORD_VARIABLE;

/// Starts a new session, records this process and executes the program. The arguments are those that
/// [`Process`](super::Process) added to its launcher. Returns only on failure, with the reason.
pub fn launch(mut args: impl Iterator<Item = String>) -> String {
    let (Some(record_file), Some(program)) = (RecordFile::from_args(&mut args), args.next()) else {
        return "this is an internal helper of hastmon; do not start it by hand".to_owned();
    };
    // This fails only if the process already has its own session.
    let _ = setsid();
    let printed = rustix::fs::fstat(rustix::stdio::stderr()).map_or(0, |file| u64::try_from(file.st_size).unwrap_or(0));
    match record_file.enter(printed) {
        Ok((record, _open)) => {
            let main = record.main_entry();
            mark::set(&main);
            let mut command = Command::new(&program);
            if let Err(why) = Context::inherited().enter(&mut command) {
                return why;
            }
            let error = command
                .args(args)
                .env(MARK_VARIABLE, mark::variable(&main))
                .env(RECORD_VARIABLE, &record_file.record)
                .exec();
            format!("{program}: {error}")
        }
        Err(error) => format!("cannot record the process of {program}: {error}"),
    }
}
