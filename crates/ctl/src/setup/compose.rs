//! `setup --compose`: the lines for a Compose stack and its data.

use std::path::Path;

use hastmon_core::config::{Part, Program, word};
use hastmon_host::helper::parts::footprint;
use hastmon_left_behind as left_behind;
use hastmon_parts::volume;

use super::databases;
use crate::cli::SetupArgs;

/// The official images of database servers keep their data at or below these paths.
const DATA_PATHS: [&str; 3] = ["/var/lib/postgresql", "/var/lib/mysql", "/data/db"];

/// The line for a directory, which may be followed by options such as `engine=podman`.
pub(super) fn line(typed: &str) -> String {
    let (mut path, mut options) = (typed, String::new());
    while let Some((rest, last)) = path.rsplit_once(' ')
        && let Some((name, value)) = last.split_once('=')
    {
        options.insert_str(0, &format!(" {}={}", word(name), word(value)));
        path = rest;
    }
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    format!("compose {}{options}", word(&absolute.to_string_lossy()))
}

/// Adds the directories and volumes of the stacks, as this host has them. `lines` are the parts that the options name.
pub(super) fn add_directories(wanted: &mut SetupArgs, lines: &[String]) {
    // The validation of the file reports an invalid line.
    if let Some(Program::Parts(parts)) = Program::from_lines(&lines.join("\n")) {
        let stacks: Vec<Part> = parts.iter().filter(|part| matches!(part, Part::Compose(_))).cloned().collect();
        let stores = footprint(&stacks, "", "").stores;
        // A stack that has never run has no database on disk yet.
        let mut future = stores.clone();
        future.retain(|store| {
            let is_empty = !volume::resolve(&store.name).read_dir().is_ok_and(|mut entries| entries.next().is_some());
            is_empty && DATA_PATHS.iter().any(|path| store.seen_as.starts_with(path))
        });
        for mut directory in left_behind::directories_of_stacks(stores, &parts, &wanted.local_paths) {
            eprintln!("{0} will be replicated. To keep it on each host instead: --local-path {0}", word(&directory));
            if let Some(store) = future.iter().find(|store| Path::new(&store.name).starts_with(&directory))
                && databases::agrees(&format!("{} will hold a database", word(&store.name)), wanted)
                    .is_ok_and(|is_agreed| is_agreed)
            {
                directory.push_str(databases::OPTION);
            }
            wanted.directories.push(directory);
        }
    }
}
