//! The traces of a service on its host. They show which data a move would leave behind.

use std::collections::BTreeMap;
use std::path::PathBuf;

use hastmon_config::Part;
use hastmon_sys::proc;
use rustix::process::Pid;

/// The declared data and the processes of one part.
#[derive(Debug, Default)]
pub struct Footprint {
    /// The places that it may write to.
    pub stores: Vec<Store>,
    /// The files and directories that configure it if they exist.
    pub settings: Vec<PathBuf>,
    /// Its processes.
    pub processes: Vec<Pid>,
    /// The users that it is configured to run as.
    pub users: Vec<String>,
    /// The groups without which it cannot start.
    pub groups: Vec<String>,
    /// The other paths that it declares.
    pub inputs: Vec<Input>,
    /// Those `settings` in which a path means a file of a container.
    pub container_settings: Vec<PathBuf>,
    /// The paths that change or vanish when it restarts or reloads.
    pub markers: Vec<PathBuf>,
    /// For each process of a whole resource, the position of its part.
    pub positions: BTreeMap<i32, usize>,
    /// The name of that resource.
    pub resource: String,
}

impl Footprint {
    /// Adds the footprint of the part at `position` to that of its resource.
    pub fn add(&mut self, position: usize, part: &Part, own: Self) {
        let has_containers = matches!(part.plain(), Part::Compose(_));
        self.container_settings.extend(if has_containers { own.settings.clone() } else { own.container_settings });
        self.positions.extend(own.processes.iter().map(|process| (process.as_raw_nonzero().get(), position)));
        self.markers.extend(own.processes.first().map(|process| proc::path(process, "")));
        self.markers.extend(own.markers);
        self.stores.extend(own.stores);
        self.settings.extend(own.settings);
        self.processes.extend(own.processes);
        self.users.extend(own.users);
        self.groups.extend(own.groups);
        self.inputs.extend(own.inputs);
    }
}

/// A path that a unit reads, or needs for its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// The path on the host.
    pub path: PathBuf,
    /// The unit that declares it.
    pub unit: String,
    /// The condition that the path must meet on each host.
    pub need: Need,
}

/// The condition that an [`Input`] must meet on each host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The path has the same files as on the primary.
    Content,
    /// The path exists.
    Presence,
    /// It exists, and is encrypted with the key of that host.
    Encrypted,
}

/// A place for data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    /// The path or volume, as a `directory` line takes it.
    pub name: String,
    /// The path at which the service sees it.
    pub seen_as: PathBuf,
    /// How it was found.
    pub sign: Sign,
}

/// The evidence that a place holds data. Each variant names the unit, container or file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sign {
    /// A unit declares it as writable.
    Declared(String),
    /// A container mounts it.
    Mounted(String),
    /// A container writes there without a named volume, so the place has no lasting name on the host.
    Unnamed(String),
    /// A process has this file open for writing.
    Open(PathBuf),
}

impl Store {
    /// A place that the service sees under the same path as its host.
    #[must_use]
    pub fn on_host(path: PathBuf, sign: Sign) -> Self {
        Self { name: path.display().to_string(), seen_as: path, sign }
    }
}

/// The regular files that a process has open for writing: each path as the process sees it, and the file's metadata.
/// Systems without the /proc of Linux list none.
#[must_use]
pub fn written_files(process: Pid) -> Vec<(PathBuf, std::fs::Metadata)> {
    use std::os::unix::fs::MetadataExt as _;
    /// The link of a descriptor has this mode bit if it is open for writing.
    const WRITABLE: u32 = 0o200;
    let mut found = Vec::new();
    for (number, link) in proc::descriptors(process) {
        let is_output = number == 1 || number == 2;
        if !is_output
            && link.symlink_metadata().is_ok_and(|link| link.mode() & WRITABLE != 0)
            && let (Ok(path), Ok(file)) = (link.read_link(), link.metadata())
            && file.is_file()
            && file.nlink() > 0
        {
            found.push((path, file));
        }
    }
    found
}
