//! The last steps before a process is the program, in that process itself.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::setsid;

use super::lost::RECORD;
use super::mark::{self, MARK};
use super::record::Place;

/// Becomes the program: in a session of its own, and on record. The words are those that [`Process`](super::Process) has added to its launcher.
/// Returns only when that fails: why.
pub fn launch(mut words: impl Iterator<Item = String>) -> String {
    let (Some(place), Some(program)) = (Place::from_words(&mut words), words.next()) else {
        return "this is a part of hastmon, and not to be started by hand".to_owned();
    };
    // Fails only when it has one already.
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
