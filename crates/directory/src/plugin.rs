//! Connects the `directory` line to the worker, `check` and `setup`.

use std::time::Duration;

use hastmon_config::directory::DirectoryOptions;
use hastmon_part::adoption::Adoption;
use hastmon_part::marker::Marker;
use hastmon_part::process::Launcher;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::plugin::{Advice, Plugin, Supervision, Survey};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_part::watch::Watch;
use hastmon_part::{Part, PartState};
use hastmon_replica::Replica;

use super::NEEDS_LINUX;
use super::review::{check, tree_of};

/// A `directory` line.
pub struct DirectoryPlugin<'a> {
    /// The path, as the line has it.
    pub path: &'a str,
    /// The options of the line.
    pub options: &'a [(String, String)],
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

    /// Another path is another tree, and the old one is left as it is.
    fn move_fault(&self, _: &str) -> Option<String> {
        None
    }

    fn advice(&self) -> Advice {
        Advice { is_storage: true, preparation: "", needs_init: false }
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

impl Adoption for Line {
    fn give_back(&self) -> Result<Vec<String>, String> {
        Ok(vec!["its files stay on all hosts, and copying ends when the line is removed".to_owned()])
    }
}

impl Part for Line {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        check(&tree_of(&self.name, self.options.clone()))
    }

    /// Trouble with copying never keeps the service from running.
    fn check_can_start(&self) -> Result<(), String> {
        Ok(())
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
