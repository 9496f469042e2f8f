//! Names the data, the configuration and the accounts that a move of a resource would leave on a host, each with its
//! remedy. Changes nothing.
//!
//! The places that a service declares or has open are named on any host. Everything else is found by a comparison: each
//! host makes an [`Inventory`], and [`compare`] lists what the primary has and a standby lacks. The sockets,
//! open files and scheduled jobs of the running service give further findings.

mod accounts;
mod compare;
mod digest;
mod entry;
mod host_names;
mod inventory;
mod jobs;
mod listeners;
mod needs;
mod others;
mod places;
mod references;
mod signs;
pub mod sockets;
mod usual;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_config::{Part, Program, ReplicatedKind, Resource, word};
use hastmon_part::footprint::{Footprint, Sign, Store, written_files};
use hastmon_part::store::{lockout, volume};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

pub use self::compare::{Comparison, compare, needs_other_remedy};
pub use self::entry::{Entry, Rank, listed};
pub use self::host_names::other_files;
pub use self::inventory::{Inventory, Order, Scope};
pub use self::listeners::binds_addresses;
use self::others::Others;
pub use self::others::data_of_others;
use self::places::{Database, Mounts};
pub use self::signs::Signs;

/// The call that asks a node for its [`Survey`], and the event of the helper that makes an [`Inventory`].
pub const OP: &str = "left-behind";
const DATABASE_STEPS: &str = "see \"A database in a container\" in /usr/share/doc/hastmon/docs/compose.md";
const ALLOW_DATABASES: &str = " databases=allow";

/// A node's reply to [`OP`]. It contains no digests of files or passwords, so a witness may receive it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    /// The warning for each place that the service declares or has open on that node.
    pub data: BTreeMap<String, String>,
    /// Always empty; see `core/wire/last_release.rs`.
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
    /// The result of the comparison.
    pub comparison: Comparison,
    /// The replicated files that the service has open for writing on that node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub open: BTreeSet<String>,
}

/// Whether the files and accounts of a resource's hosts are compared. That needs a part which runs a program or has
/// files. A database alone is covered by its server checks, and of a script hastmon does not know whether it runs a
/// service.
pub fn is_compared(resource: &Resource) -> bool {
    let Program::Parts(parts) = &resource.exec else { return false };
    let has_files =
        |part: &Part| part.has_files() || matches!(part.plain(), Part::Unit(_) | Part::Compose(_) | Part::Process(_));
    resource.nodes.len() > 1 && parts.iter().any(has_files)
}

/// The paths that the resource `own` need not compare: those that other resources move or mark with `local_path`, and a
/// database server's configuration, which its server checks compare.
pub fn elsewhere<'a>(own: &str, resources: impl IntoIterator<Item = &'a Resource>) -> Vec<String> {
    let mut paths = Vec::new();
    for resource in resources {
        let parts = if let Program::Parts(parts) = &resource.exec { parts.as_slice() } else { &[] };
        if resource.name != own {
            paths.extend(parts.iter().filter_map(moved_by).map(str::to_owned).chain(resource.local_paths.clone()));
        }
        let of_server: &[&str] = match resource.exec.database() {
            Some(Part::Replicated { kind: ReplicatedKind::Postgresql, .. }) => &["/etc/postgresql"],
            Some(Part::Replicated { kind: ReplicatedKind::Mariadb, .. }) => {
                &["/etc/mysql", "/etc/my.cnf", "/etc/my.cnf.d"]
            }
            Some(Part::Replicated { kind: ReplicatedKind::Redis, .. }) => {
                &["/etc/redis", "/etc/valkey", "/var/lib/redis", "/var/lib/valkey"]
            }
            _ => &[],
        };
        paths.extend(of_server.iter().map(|path| (*path).to_owned()));
    }
    paths.sort_unstable();
    paths.dedup();
    paths
}

/// Finds the places that the service declares or has open for writing, and that a move would leave behind. Returns the
/// warning for each by its name, and their paths on this host.
fn stores(
    footprint: &Footprint,
    parts: &[Part],
    local_paths: &[String],
    others: &Others,
) -> (BTreeMap<String, String>, Vec<PathBuf>) {
    let (mut all, settled) = (footprint.stores.clone(), settled(parts, local_paths));
    let host_files = usual::HostFiles::new();
    for process in footprint.processes.iter().filter(|process| sees_host_files(**process)) {
        for (file, open) in written_files(*process) {
            let is_same = file.metadata().is_ok_and(|found| (found.dev(), found.ino()) == (open.dev(), open.ino()));
            if is_same && !places::is_disposable(&file) && !settled.iter().any(|top| file.starts_with(top)) {
                // If the open file is in /var/lib/NAME, the warning names that whole directory, because a package's
                // files belong together.
                let package = usual::place_of(&file).filter(|place| place.starts_with("/var") && *place != file);
                let package = package.filter(|place| !host_files.has(place));
                let directory = package.or(file.parent()).filter(|path| places::can_replicate(&path.to_string_lossy()));
                all.push(Store::on_host(directory.unwrap_or(&file).to_owned(), Sign::Open(file.clone())));
            }
        }
    }
    let (mut warnings, mut paths) = (BTreeMap::new(), Vec::new());
    for store in stranded(all, parts, local_paths) {
        if let Sign::Unnamed(container) = &store.sign {
            warnings.insert(format!("{container}:{}", store.seen_as.display()), describe(&store));
        } else {
            paths.push(real(&store.name));
            let of_other = others.warning(&real(&store.name), &evidence(&store));
            warnings.extend([of_other.unwrap_or_else(|| (store.name.clone(), describe(&store)))]);
        }
    }
    (warnings, paths)
}

/// Whether a process has the host's root directory. The paths of a process in a container mean other files.
fn sees_host_files(process: Pid) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(&hastmon_sys::proc::path(process, "root")) == identity(Path::new("/"))
}

/// The paths for the `directory` lines that the Compose stacks among `parts` lack: each stack's own directory, and the
/// `stores` that it mounts. It leaves out directories that the host needs and homes with ssh keys, about which an
/// operator must decide.
pub fn directories_of_stacks(mut stores: Vec<Store>, parts: &[Part], local_paths: &[String]) -> Vec<String> {
    for part in parts {
        if let Part::Compose(line) = part {
            stores.insert(0, Store::on_host(line.directory.clone().into(), Sign::Mounted(String::new())));
        }
    }
    let mounted = stranded(stores, parts, local_paths).into_iter().filter(|it| matches!(it.sign, Sign::Mounted(_)));
    let names: Vec<String> = mounted.map(|store| store.name).collect();
    // If a name is a symbolic link within another replicated directory, only the link would be copied. Its target needs
    // the line.
    let without_link = |name: &String| {
        let mut others = names.iter().map(String::as_str).chain(parts.iter().filter_map(moved_by));
        let is_inside = others.any(|other| other != name && Path::new(name).starts_with(other));
        if is_inside { real(name).display().to_string() } else { name.clone() }
    };
    let is_safe = |path: &Path| !path.is_file() && !places::is_shared_with_host(path) && !lockout::has_keys(path);
    names.iter().map(without_link).filter(|name| places::can_replicate(name) && is_safe(&real(name))).collect()
}

/// The real paths that need no warning, because a part moves them or `local_path` marks them.
fn settled(parts: &[Part], local_paths: &[String]) -> Vec<PathBuf> {
    let mut all: Vec<PathBuf> = local_paths.iter().map(|name| real(name)).collect();
    for name in parts.iter().filter_map(moved_by) {
        let path = real(name);
        if path.is_file() {
            // A line for a link copies only the link. One for an SQLite database also copies its journals.
            all.extend(
                ["", "-journal", "-shm", "-wal"].map(|end| references::resolved(format!("{name}{end}").as_ref())),
            );
        } else {
            all.push(path);
        }
    }
    all.extend(local_paths.iter().map(PathBuf::from));
    all
}

/// The path of a store on this host, without links.
fn real(name: &str) -> PathBuf {
    let path = volume::resolve(name);
    path.canonicalize().unwrap_or(path)
}

/// The directory that a part takes to the next node.
fn moved_by(part: &Part) -> Option<&str> {
    match part {
        Part::Filesystem { directory, .. } => Some(directory),
        Part::Ocf { agent, parameters, .. } if agent.ends_with(":Filesystem") => {
            parameters.iter().find(|(name, _)| name == "directory").map(|(_, value)| value.as_str())
        }
        _ => part.data_location(),
    }
}

/// The stores whose data neither moves nor is marked with `local_path`. A store within another one is left out, because
/// the outer one's warning covers it.
fn stranded(mut stores: Vec<Store>, parts: &[Part], local_paths: &[String]) -> Vec<Store> {
    let mut settled = settled(parts, local_paths);
    let marked: Vec<PathBuf> = local_paths.iter().map(PathBuf::from).collect();
    stores.sort_by_cached_key(|store| real(&store.name));
    let (mut unnamed, mounts) = (Vec::<Store>::new(), Mounts::read());
    stores.retain(|store| {
        if matches!(store.sign, Sign::Unnamed(_)) {
            // A path in a container has nothing to do with the same path on the host, or in another container.
            let is_marked = marked.iter().any(|path| store.seen_as.starts_with(path));
            let is_new = !unnamed.contains(store);
            unnamed.push(store.clone());
            return is_new && !is_marked && places::holds_data(store, &store.seen_as, &mounts);
        }
        let path = real(&store.name);
        let is_named = places::holds_data(store, &path, &mounts) && !places::is_within(&path, &settled);
        if is_named {
            settled.push(path);
        }
        is_named
    });
    stores
}

/// Why hastmon takes a store for the service's data.
fn evidence(store: &Store) -> String {
    match &store.sign {
        Sign::Declared(unit) => format!("{unit} declares it"),
        Sign::Mounted(container) | Sign::Unnamed(container) => {
            format!("{container} mounts it at {}", store.seen_as.display())
        }
        Sign::Open(file) => format!("{} is open for writing", file.display()),
    }
}

/// The warning for a store, with its evidence and the line that would replicate it.
fn describe(store: &Store) -> String {
    let (path, seen_as) = (real(&store.name), store.seen_as.display().to_string());
    if let Sign::Unnamed(container) = &store.sign {
        let remedy = if places::database_in(&path).is_some() { DATABASE_STEPS } else { "give it a named volume" };
        return format!(
            "{seen_as} in container {container} would stay behind in a move: {remedy}, or add `local_path {}` if each \
             host has its own",
            word(&seen_as)
        );
    }
    let name = if store.name.starts_with('/') { path.display().to_string() } else { store.name.clone() };
    let database = places::database_in(&path).map(|(kind, data)| (kind, data.display().to_string()));
    let remedy = if database.is_some() && matches!(store.sign, Sign::Mounted(_)) {
        format!("it holds a database, so {} ({DATABASE_STEPS})", line(&name, ALLOW_DATABASES))
    } else {
        remedy(&name, &Shape { has_keys: lockout::has_keys(&path), database })
    };
    warning(&store.name, &name, &evidence(store), &remedy)
}

/// The facts about a place that decide how it can be replicated.
struct Shape {
    /// The place contains a directory `.ssh`.
    has_keys: bool,
    /// A database in it, with its data directory.
    database: Option<(Database, String)>,
}

/// The advice on how to replicate the place `name`.
fn remedy(name: &str, shape: &Shape) -> String {
    match &shape.database {
        Some((Database::Postgresql, data)) => format!("replace its server's line with `postgresql {}`", word(data)),
        Some((Database::Mariadb, data)) => format!("replace its server's line with `mariadb {}`", word(data)),
        Some((Database::Other, _)) => format!("it holds a database, so {}", line(name, ALLOW_DATABASES)),
        None if !places::can_replicate(name) => {
            "move the data into a directory of its own, with a `directory` line".to_owned()
        }
        None => {
            // A person's ssh keys must not be replaced with those of another host. /home always excludes them, because
            // a user may add keys later.
            let has_keys_of_people = shape.has_keys && !accounts::is_home_of_service(name);
            let exclude = if has_keys_of_people || name == "/home" { " exclude=.ssh" } else { "" };
            line(name, exclude)
        }
    }
}

/// The advice to add a `directory` line.
fn line(name: &str, options: &str) -> String {
    // A dynamic user of systemd has no name while its unit is stopped, and the users of a machine have none on its host.
    let has_no_names = name.starts_with("/var/lib/private/") || places::is_system_root(name.as_ref());
    let owners = if has_no_names { " owners=numbers" } else { "" };
    format!("add `directory {}{options}{owners}` before the service", word(name))
}

/// Builds the warning. `name` is the place as the service names it, such as a volume, and `path` is its form for a
/// `local_path` line.
fn warning(name: &str, path: &str, evidence: &str, remedy: &str) -> String {
    format!(
        "{name} would stay behind in a move ({evidence}): {remedy}, or add `local_path {}` if each host has its own",
        word(path)
    )
}

#[cfg(test)]
mod tests {
    use hastmon_config::Program;

    use super::*;

    #[test]
    fn only_unreplicated_data_is_named_and_only_once() {
        let Some(Program::Parts(parts)) = Program::from_lines("filesystem /dev/x /srv/disk\ndirectory docker:s_files")
        else {
            panic!("the lines are invalid");
        };
        let mounts = [
            ("/srv/x-app/sub", "/a"),
            ("/srv/x-app", "/a"),
            ("/srv/x-blog", "/var/www/catalog"),
            ("docker:s_data", "/data"),
            ("docker:s_files", "/files"),
            ("docker:s_model-cache", "/models"),
            ("docker:s_other", "/var/log/app"),
            ("/srv/disk/x", "/a"),
            ("/srv/own/x", "/a"),
            ("/var/run/docker.sock", "/a"),
            ("/", "/host"),
            ("/var/lib/docker/containers", "/a"),
        ];
        let store = |(name, at): (&str, &str)| Store {
            name: name.into(),
            seen_as: at.into(),
            sign: Sign::Mounted("web".into()),
        };
        let found = stranded(mounts.map(store).into(), &parts, &["/srv/own".into()]);
        let mut names: Vec<&str> = found.iter().map(|store| store.name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, ["/srv/x-app", "/srv/x-blog", "docker:s_data", "docker:s_model-cache", "docker:s_other"]);
        let unnamed = |name: &str| Store { sign: Sign::Unnamed(name.into()), ..store(("", "/srv/disk")) };
        assert_eq!(stranded(["redis", "web", "web"].map(unnamed).into(), &parts, &[]).len(), 2);
        let of_host = [("/var/log", "/logs"), ("/root", "/a"), ("/home", "/a"), ("/srv/x-cache", "/tmp")].map(store);
        assert_eq!(directories_of_stacks(of_host.into(), &parts, &[]), ["/srv/x-cache"]);
        assert!(describe(&store(("docker:s_data", "/data"))).contains("add `directory docker:s_data`"));
    }
}
