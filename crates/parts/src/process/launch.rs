//! The last steps before `exec`, run in the process that becomes the program.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::setsid;

use super::lost::RECORD;
use super::mark::{self, MARK};
use super::record::Place;

/// Starts a new session, records this process and executes the program. The arguments are those that
/// [`Process`](super::Process) added to its launcher. Returns only on failure, with the reason.
pub fn launch(mut words: impl Iterator<Item = String>) -> String {
    let (Some(place), Some(program)) = (Place::from_words(&mut words), words.next()) else {
        return "this is a part of hastmon, and not to be started by hand".to_owned();
    };
    // This fails only if the process already has its own session.
    let _ = setsid();
    let printed = rustix::fs::fstat(rustix::stdio::stderr()).map_or(0, |file| u64::try_from(file.st_size).unwrap_or(0));
    match place.enter(printed) {
        Ok((record, _open)) => {
            let main = record.first();
            mark::set(&main);
            let error =
                Command::new(&program).args(words).env(MARK, mark::variable(&main)).env(RECORD, &place.record).exec();
            format!("{program}: {error}")
        }
        Err(error) => format!("{program} cannot be put on record: {error}"),
    }
}
