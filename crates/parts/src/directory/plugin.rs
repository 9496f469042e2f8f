//! Connects the `directory` line to the worker, `check` and `setup`.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use hastmon_config::directory::DirectoryOptions;
use hastmon_replica::Replica;

use super::exclude::Excludes;
use super::{NEEDS_LINUX, Tree, servers};
use crate::disk::DiskWatch;
use crate::marker::Marker;
use crate::place::Place;
use crate::plugin::{Advice, Plugin, Supervision, Survey};
use crate::process::Launcher;
use crate::program::PATH;
use crate::replica::ReplicaSetup;
use crate::watch::Watch;
use crate::{Part, PartState, volume};

/// `check` reads this many names, from the top down, to stay quick. The replica warns of anything deeper.
const MAX_CHECKED_NAMES: usize = 200_000;

pub(crate) struct DirectoryPlugin<'a> {
    pub(crate) path: &'a str,
    pub(crate) options: &'a [(String, String)],
}

fn tree_of(name: &str, options: DirectoryOptions) -> Tree {
    Tree { name: name.to_owned(), path: volume::resolve(name), options }
}

impl Plugin for DirectoryPlugin<'_> {
    fn hooks(&self, resource: &str, node: &str, _: Launcher) -> Result<Box<dyn Part>, String> {
        if !cfg!(target_os = "linux") {
            return Err(NEEDS_LINUX.to_owned());
        }
        let (name, options) = (self.path.to_owned(), DirectoryOptions::of(self.options));
        Ok(Box::new(Line { mark: super::mark(resource, node), name, options }))
    }

    fn replica(&self, setup: ReplicaSetup, disk: DiskWatch) -> Result<Box<dyn Replica>, String> {
        super::replica(setup, vec![tree_of(self.path, DirectoryOptions::of(self.options))], disk)
    }

    fn supervision(&self) -> Supervision {
        Supervision::default()
    }

    fn exposure(&self) -> Option<&'static str> {
        None
    }

    /// Another path is another tree, and the old one is left as it is.
    fn move_fault(&self, _: &str) -> Option<String> {
        None
    }

    fn advice(&self) -> Advice {
        Advice { is_storage: true, preparation: "On each data node, install rsync and sqlite3", needs_init: false }
    }

    fn survey(&self, _: bool) -> Result<Survey, String> {
        let obstacle = check(&tree_of(self.path, DirectoryOptions::of(self.options))).err();
        Ok(Survey { port: None, obstacle, contents: None })
    }
}

struct Line {
    mark: Marker,
    name: String,
    options: DirectoryOptions,
}

impl Part for Line {
    fn check(&self) -> Result<(), String> {
        check(&tree_of(&self.name, self.options.clone()))
    }

    /// Trouble with copying never keeps the service from running.
    fn check_can_start(&self) -> Result<(), String> {
        Ok(())
    }

    fn warning(&self) -> Option<String> {
        (!is_installed("sqlite3"))
            .then(|| "SQLite databases that are in use cannot be copied: install sqlite3".to_owned())
    }

    fn give_back(&self) -> Result<Vec<String>, String> {
        Ok(vec!["its files stay on all hosts, and copying ends when the line is removed".to_owned()])
    }

    fn start(&self) -> Result<(), String> {
        self.mark.start()
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        self.mark.stop(within)
    }

    fn status(&self) -> PartState {
        self.mark.status()
    }

    fn watch(&self, runs: bool) -> Watch {
        self.mark.watch(runs)
    }
}

fn is_installed(program: &str) -> bool {
    env::split_paths(PATH).any(|directory| directory.join(program).is_file())
}

fn check(tree: &Tree) -> Result<(), String> {
    match Place::find(&tree.path).and_then(|place| place.open_directory()) {
        Ok(_) => check_contents(tree)?,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(format!("cannot replicate {}: {error}", tree.path.display())),
    }
    if is_installed("rsync") { Ok(()) } else { Err("large files cannot be copied: install rsync".to_owned()) }
}

fn check_contents(tree: &Tree) -> Result<(), String> {
    let excludes = Excludes::new(&tree.options.excludes);
    let (mut directories, mut left) = (VecDeque::from([PathBuf::new()]), MAX_CHECKED_NAMES);
    while let Some(directory) = directories.pop_front().filter(|_| left > 0) {
        for entry in fs::read_dir(tree.path.join(&directory)).into_iter().flatten().flatten().take(left) {
            left -= 1;
            let (name, is_directory) = (entry.file_name(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let matters = is_directory || servers::may_be_sign(name.as_bytes());
            if !matters || excludes.covers(directory.join(&name).as_os_str().as_bytes(), is_directory) {
                continue;
            }
            if is_directory {
                directories.push_back(directory.join(name));
            } else if let Some(why) = servers::refusal(&tree.path, &entry.path()) {
                return Err(why);
            }
        }
    }
    Ok(())
}
