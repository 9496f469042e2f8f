//! Connects the `drbd` line to the rest of hastmon. The other modules exist only on Linux, but `setup` runs anywhere.

use hastmon_config as config;
use hastmon_part::Part;
use hastmon_part::process::Launcher;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::plugin::{Advice, Plugin, Supervision, Survey};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::Replica;

#[cfg(target_os = "linux")]
use super::{Drbd, DrbdLine, DrbdReplica, Options};

/// A `drbd` line.
pub struct DrbdPlugin<'a> {
    /// The backing device, or the name of an existing DRBD resource.
    /// The path in the line.
    pub path: &'a str,
    /// The options of the line.
    pub options: &'a [(String, String)],
}

impl DrbdPlugin<'_> {
    #[cfg(target_os = "linux")]
    fn line(&self) -> DrbdLine {
        match config::DrbdLine::of(self.path, self.options) {
            config::DrbdLine::Existing(name) => DrbdLine::Existing(name.to_owned()),
            config::DrbdLine::Device { disk, minor, port, meta } => {
                DrbdLine::Device { disk: disk.to_owned(), minor, port, meta: meta.map(str::to_owned) }
            }
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn needs_linux(&self) -> String {
        let (path, options) = (self.path.to_owned(), self.options.to_vec());
        format!("{}: DRBD needs Linux", config::Part::Replicated { kind: config::ReplicatedKind::Drbd, path, options })
    }
}

impl Plugin for DrbdPlugin<'_> {
    #[cfg(target_os = "linux")]
    fn hooks(&self, _: &str, _: &str, _: Launcher) -> Result<Box<dyn Part>, String> {
        Ok(Box::new(Drbd::new(self.line())))
    }

    #[cfg(not(target_os = "linux"))]
    fn hooks(&self, _: &str, _: &str, _: Launcher) -> Result<Box<dyn Part>, String> {
        Err(self.needs_linux())
    }

    #[cfg(target_os = "linux")]
    fn replica(&self, setup: ReplicaSetup, _: DiskWatch) -> Result<Box<dyn Replica>, String> {
        let config::DrbdOptions { compares, detach_after, network, .. } = config::DrbdOptions::of(self.options);
        Ok(Box::new(DrbdReplica::new(self.line(), Options { compares, detach_after, network }, setup)))
    }

    #[cfg(not(target_os = "linux"))]
    fn replica(&self, _: ReplicaSetup, _: DiskWatch) -> Result<Box<dyn Replica>, String> {
        Err(self.needs_linux())
    }

    fn supervision(&self) -> Supervision {
        Supervision { covers_stuck_steps: true, ends_with_host: true }
    }

    #[cfg(target_os = "linux")]
    fn is_sound_primary(&self) -> bool {
        Drbd::new(self.line()).is_sound_primary()
    }

    /// The plan of the reload warns of the change.
    fn move_fault(&self, _: &str) -> Option<String> {
        None
    }

    fn advice(&self) -> Advice {
        Advice {
            is_storage: true,
            preparation: "On both data nodes, install drbd-utils",
            needs_init: self.path.starts_with('/'),
        }
    }

    fn survey(&self, daemon_runs: bool) -> Result<Survey, String> {
        let port = match config::DrbdLine::of(self.path, self.options) {
            config::DrbdLine::Device { port, .. } => (!daemon_runs).then_some(port),
            config::DrbdLine::Existing(_) => None,
        };
        Ok(Survey { port, obstacle: None, contents: None })
    }
}
