//! Reads the settings of a system container, which a unit `systemd-nspawn@NAME` or `lxc@NAME` runs. `part` uses them to
//! keep the container on one node.
//!
//! - `run`: its processes and its network; `inside`: the state of its systemd; `services`: which of them are down

#[cfg(target_os = "linux")]
mod inside;
#[cfg(target_os = "linux")]
pub(crate) mod part;
#[cfg(target_os = "linux")]
mod run;
#[cfg(target_os = "linux")]
mod services;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use hastmon_part::address::Card;
use hastmon_part::footprint::{Sign, Store};
use hastmon_sys::{files, systemctl};

const MACHINES: &str = "/var/lib/machines";
/// The places of a `.nspawn` file, in the order in which systemd-nspawn searches them.
const NSPAWN_SETTINGS: [&str; 3] = ["/etc/systemd/nspawn", "/run/systemd/nspawn", MACHINES];
/// The options of systemd-nspawn that matter here, each with the name of the same setting in a file.
const NSPAWN_OPTIONS: [(&str, &str); 14] = [
    ("-D", "Directory"),
    ("--directory", "Directory"),
    ("-i", "Image"),
    ("--image", "Image"),
    ("-x", "Ephemeral"),
    ("--ephemeral", "Ephemeral"),
    ("--volatile", "Volatile"),
    ("--bind", "Bind"),
    ("--bind-ro", "BindReadOnly"),
    ("--network-bridge", "Bridge"),
    ("--network-macvlan", "MACVLAN"),
    ("--network-ipvlan", "IPVLAN"),
    ("--network-interface", "Interface"),
    ("--network-namespace-path", "NetworkNamespacePath"),
];
/// LXC creates this bridge when it is needed. Only its own host can reach it.
const LXC_BRIDGE: &str = "lxcbr0";
/// Includes are followed this deep, which ends a loop.
const MAX_INCLUDE_DEPTH: usize = 8;
/// systemd answers within milliseconds, unless it reloads.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(4);

/// The program that runs a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// systemd-nspawn
    Nspawn,
    /// LXC
    Lxc,
}

/// A system container.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The instance name of its unit.
    pub name: String,
    /// The program that runs it.
    pub engine: Engine,
}

/// A path of the host that a container mounts.
#[derive(Debug)]
pub struct Bind {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// The container may change it.
    pub is_writable: bool,
    /// The container also starts without it.
    pub is_optional: bool,
}

/// The settings of a container, as this host has them.
#[derive(Debug, Default)]
pub struct Settings {
    /// The main file, if there is one.
    pub file: Option<PathBuf>,
    /// The further files that it includes, without those of packages.
    pub includes: Vec<PathBuf>,
    /// The root directory, or else the image or the device.
    pub root: PathBuf,
    /// The paths that it mounts.
    pub binds: Vec<Bind>,
    /// The bridges and other interfaces that connect it to the network of its clients.
    pub links: Vec<String>,
    /// Those `links` that must be bridges.
    pub bridges: Vec<String>,
    /// Those `links` that leave the host while the container runs.
    pub cards: Vec<Card>,
    /// The other paths of the host without which it does not start, such as hooks.
    pub needed: Vec<PathBuf>,
    /// The container joins a network namespace that others use too.
    pub shares_network: bool,
    /// The IDs that LXC maps, as lxc-usernsexec(1) takes them.
    pub id_maps: Vec<String>,
    /// A setting with which the container's writes do not reach `root`.
    pub volatile: Option<String>,
}

impl Machine {
    /// The container that this unit runs, if it is one.
    #[must_use]
    pub fn of_unit(unit: &str) -> Option<Self> {
        let (template, name) = unit.strip_suffix(".service").unwrap_or(unit).split_once('@')?;
        let engine = match template {
            "systemd-nspawn" => Engine::Nspawn,
            "lxc" => Engine::Lxc,
            _ => return None,
        };
        // The name becomes part of paths, and of a command for the shell.
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":-_.".contains(&byte));
        (is_plain && !name.is_empty() && !name.starts_with('.')).then(|| Self { name: name.to_owned(), engine })
    }

    /// Reads the settings. A file that is missing counts as empty, as it is on a new standby.
    #[must_use]
    pub fn settings(&self) -> Settings {
        match self.engine {
            Engine::Nspawn => self.nspawn_settings(),
            Engine::Lxc => {
                let global = assignments(Path::new("/etc/lxc/lxc.conf"));
                let top = global.iter().rfind(|(key, _)| key == "lxc.lxcpath").map_or("/var/lib/lxc", |(_, top)| top);
                let file = Path::new(top).join(&self.name).join("config");
                let mut settings = Settings { root: file.with_file_name("rootfs"), ..Settings::default() };
                let mut networks = BTreeMap::new();
                settings.read_lxc(&file, MAX_INCLUDE_DEPTH, &mut networks);
                settings.add_lxc_links(&networks);
                Settings { file: file.exists().then_some(file), ..settings }
            }
        }
    }

    /// Only Linux has system containers.
    #[cfg(not(target_os = "linux"))]
    pub fn in_network<T: Send>(&self, _resource: &str, _work: impl FnOnce() -> T + Send) -> Option<T> {
        None
    }

    fn nspawn_settings(&self) -> Settings {
        let name = &self.name;
        let roots = [name.clone(), format!("{name}.raw")].map(|entry| Path::new(MACHINES).join(entry));
        let mut places = NSPAWN_SETTINGS.iter().map(|top| Path::new(top).join(format!("{name}.nspawn")));
        let mut settings = Settings {
            file: places.find(|file| file.exists()),
            root: roots.into_iter().find(|root| root.exists()).unwrap_or_else(|| Path::new(MACHINES).join(name)),
            ..Settings::default()
        };
        let query = ["show", "--property=ExecStart", "--", &format!("systemd-nspawn@{name}.service")];
        let command = systemctl::run(&query, Some(SYSTEMD_TIMEOUT)).map(|ran| ran.output).unwrap_or_default();
        let in_file = settings.file.as_deref().map(assignments).unwrap_or_default();
        for (key, value) in nspawn_options(&command).into_iter().chain(in_file) {
            let mut fields = value.split(':');
            match key.as_str() {
                "Directory" | "Image" => settings.root = value.into(),
                "Ephemeral" | "Volatile" if !["no", "false", "off", "0"].contains(&value.as_str()) => {
                    settings.volatile = Some(key);
                }
                "Bind" | "BindReadOnly" => {
                    let source = fields.next().unwrap_or_default();
                    settings.bind(source, fields.next().unwrap_or(source), key == "Bind", false);
                }
                "Overlay" => {
                    let target = fields.next_back().unwrap_or_default();
                    fields.rev().enumerate().for_each(|(at, layer)| settings.bind(layer, target, at == 0, false));
                }
                "Bridge" | "MACVLAN" | "IPVLAN" | "Interface" => {
                    for pair in value.split_whitespace() {
                        let (link, inside) = pair.split_once(':').unwrap_or((pair, pair));
                        settings.add_link(link, key == "Bridge", (key == "Interface").then_some(inside));
                    }
                }
                "NetworkNamespacePath" => settings.shares_network = true,
                _ => {}
            }
        }
        settings
    }
}

impl Settings {
    /// Why a `directory` line cannot carry the container, with the remedy.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        let root = self.root.display();
        let convert = "Copy its files into a directory and start it from there, or put it on `drbd`";
        Some(if let Some(setting) = &self.volatile {
            format!("with {setting}, its changes do not reach {root}, so they cannot move. Remove that setting")
        } else if self.root.is_relative() {
            format!("its root {root} is not a plain directory. {convert}")
        } else if !self.root.exists() {
            format!("its root {root} does not exist. Run setup on the host that has the container")
        } else if !self.root.is_dir() {
            format!("its root {root} is an image or a device, which hastmon cannot copy while it is in use. {convert}")
        } else {
            let disk = self.binds.iter().find(|bind| bind.is_writable && is_block_device(&bind.source))?;
            format!("it uses the disk {}, which would stay behind. {convert}", disk.source.display())
        })
    }

    /// The places that the container `name` writes to, the root first.
    #[must_use]
    pub fn stores(&self, name: &str) -> Vec<Store> {
        let binds = self.binds.iter().filter(|bind| bind.is_writable).map(|bind| (&*bind.source, &*bind.target));
        let all = std::iter::once((&*self.root, Path::new("/"))).chain(binds).filter(|(source, _)| source.exists());
        let store = |(source, target): (&Path, &Path)| Store {
            seen_as: target.to_owned(),
            ..Store::on_host(source.to_owned(), Sign::Mounted(name.to_owned()))
        };
        all.map(store).collect()
    }

    /// A source that is not absolute lies inside the root, or is a file system such as tmpfs.
    fn bind(&mut self, source: &str, target: &str, is_writable: bool, is_optional: bool) {
        if source.starts_with('/') {
            let target = Path::new("/").join(target);
            self.binds.push(Bind { source: source.into(), target, is_writable, is_optional });
        }
    }

    /// `inside` is the name in the container, if the link itself moves there.
    fn add_link(&mut self, link: &str, is_bridge: bool, inside: Option<&str>) {
        self.links.push(link.to_owned());
        self.bridges.extend(is_bridge.then(|| link.to_owned()));
        self.cards.extend(inside.map(|inside| Card { outside: link.to_owned(), inside: inside.to_owned() }));
    }

    /// `networks` has the values of the keys `lxc.net.N.NAME`.
    fn add_lxc_links(&mut self, networks: &BTreeMap<String, String>) {
        for (key, link) in networks.iter().filter(|(_, link)| !link.is_empty() && *link != LXC_BRIDGE) {
            let Some(prefix) = key.strip_suffix(".link") else { continue };
            let get = |name: &str| networks.get(&format!("{prefix}.{name}")).map(String::as_str);
            let is_bridged = get("type") == Some("veth") && get("veth.mode") != Some("router");
            self.add_link(link, is_bridged, (get("type") == Some("phys")).then(|| get("name").unwrap_or(link)));
        }
    }

    /// Adds a line in the format of fstab(5).
    fn mount(&mut self, line: &str) {
        if let [source, target, _, options, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            let has = |wanted| options.split(',').any(|option| option == wanted);
            self.bind(&source.replace("\\040", " "), target, !has("ro"), has("optional"));
        }
    }

    fn read_lxc(&mut self, file: &Path, depth: usize, networks: &mut BTreeMap<String, String>) {
        for (key, value) in assignments(file) {
            match (key.as_str(), &value.split_whitespace().collect::<Vec<_>>()[..]) {
                ("lxc.rootfs.path", _) => {
                    let plain = ["dir:", "btrfs:"].iter().find_map(|kind| value.strip_prefix(kind));
                    self.root = plain.unwrap_or(&value).into();
                }
                ("lxc.ephemeral", ["1"]) => self.volatile = Some(key),
                ("lxc.mount.entry", _) => self.mount(&value),
                ("lxc.mount.fstab", _) => {
                    files::read_text(value.as_ref()).unwrap_or_default().lines().for_each(|line| self.mount(line));
                    self.needed.push(value.clone().into());
                    self.includes.push(value.into());
                }
                ("lxc.include", _) if depth > 0 && !value.starts_with("/usr/share/") => {
                    let below = fs::read_dir(&value).into_iter().flatten().flatten().map(|entry| entry.path());
                    let all = below.filter(|path| path.extension().is_some_and(|kind| kind == "conf"));
                    all.chain([PathBuf::from(&value)]).for_each(|path| self.read_lxc(&path, depth - 1, networks));
                    self.includes.push(value.into());
                }
                ("lxc.idmap", []) => self.id_maps.clear(),
                ("lxc.idmap", fields) => self.id_maps.push(fields.join(":")),
                ("lxc.namespace.share.net", [_]) => self.shares_network = true,
                (_, [path, ..]) if path.starts_with('/') && names_file_of_host(&key) => self.needed.push(path.into()),
                _ if key.starts_with("lxc.net.") => _ = networks.insert(key, value),
                _ => {}
            }
        }
    }
}

/// Whether the value of an LXC key is a file that a start reads or runs. The hook `start` is a file of the container.
fn names_file_of_host(key: &str) -> bool {
    let hooks = ["pre-start", "pre-mount", "mount", "autodev", "start-host"];
    key.strip_prefix("lxc.hook.").is_some_and(|hook| hooks.contains(&hook))
        || (key.starts_with("lxc.net.") && key.ends_with(".script.up"))
        || key == "lxc.seccomp.profile"
}

fn is_block_device(path: &Path) -> bool {
    use std::os::unix::fs::FileTypeExt as _;
    path.metadata().is_ok_and(|found| found.file_type().is_block_device())
}

/// The `KEY = VALUE` lines of a file. The key of a comment keeps its `#`, and so matches no setting.
fn assignments(file: &Path) -> Vec<(String, String)> {
    let text = files::read_text(file).unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().trim_matches('"').to_owned())).collect()
}

/// The options in a command of systemd-nspawn, as the assignments of a file. A value follows `=`, or is the next word.
fn nspawn_options(command: &str) -> Vec<(String, String)> {
    let (mut words, mut found) = (command.split_whitespace().peekable(), Vec::new());
    while let Some(word) = words.next() {
        let (option, value) = word.split_once('=').unwrap_or((word, words.peek().copied().unwrap_or_default()));
        let known = NSPAWN_OPTIONS.iter().find(|(known, _)| *known == option);
        found.extend(known.map(|(_, key)| ((*key).to_owned(), value.to_owned())));
    }
    found
}
