//! Names the data and the configuration that a move of a resource would leave on a host, each with its remedy. They
//! are found from what the service declares and does. Changes nothing.

mod places;
mod settings;
mod traces;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hastmon_core::config::{Part, word};
use hastmon_parts::footprint::{Footprint, Sign, Store};
use hastmon_parts::volume;
use serde::{Deserialize, Serialize};

use self::places::Database;
pub use self::settings::{Settings, differences};

/// The call that asks a node for its [`Survey`], and the event of the helper that makes it.
pub const OP: &str = "left-behind";
const DATABASE_STEPS: &str = "see \"A database in a container\" in /usr/share/doc/hastmon/docs/compose.md";

/// The files of one resource that stay on one host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    /// The warning for each place with data.
    pub data: BTreeMap<String, String>,
    /// The configuration, which should be equal on all hosts.
    pub settings: Settings,
}

impl Survey {
    /// Searches this host. `footprint` is that of `parts`.
    pub fn of(footprint: &Footprint, parts: &[Part], local_paths: &[String]) -> Self {
        let (mut data, mut settled) = (BTreeMap::new(), settled(parts, local_paths));
        for store in stranded(traces::stores(footprint), parts, local_paths) {
            if let Sign::Unnamed(container) = &store.sign {
                data.insert(format!("{container}:{}", store.seen_as.display()), describe(&store));
            } else {
                settled.push(real(&store.name));
                data.insert(store.name.clone(), describe(&store));
            }
        }
        let replicated = parts.iter().filter(|part| part.has_files()).filter_map(Part::data_location);
        let mut paths = footprint.settings.clone();
        paths.extend(replicated.chain(data.keys().map(String::as_str)).filter_map(settings::of_package));
        Self { data, settings: settings::survey(&paths, &settled) }
    }
}

/// The `directory` lines that the Compose stacks among these parts lack: their own directories, and the `stores` that
/// they mount.
pub fn directories_of_stacks(mut stores: Vec<Store>, parts: &[Part], local_paths: &[String]) -> Vec<String> {
    for part in parts {
        if let Part::Compose(line) = part {
            stores.insert(0, Store::on_host(line.directory.clone().into(), Sign::Mounted(String::new())));
        }
    }
    let mounted = stranded(stores, parts, local_paths).into_iter().filter(|it| matches!(it.sign, Sign::Mounted(_)));
    let names: Vec<String> = mounted.map(|store| store.name).collect();
    // The line of the outer directory copies only the link.
    let without_link = |name: &String| {
        let mut others = names.iter().map(String::as_str).chain(parts.iter().filter_map(moved_by));
        let is_inside = others.any(|other| other != name && Path::new(name).starts_with(other));
        if is_inside { real(name).display().to_string() } else { name.clone() }
    };
    names.iter().map(without_link).filter(|name| places::can_replicate(name)).collect()
}

/// The paths that move, or are marked as local.
fn settled(parts: &[Part], local_paths: &[String]) -> Vec<PathBuf> {
    parts.iter().filter_map(moved_by).chain(local_paths.iter().map(String::as_str)).map(real).collect()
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

/// The stores with data that neither moves nor is marked as local. One inside another is left out.
fn stranded(mut stores: Vec<Store>, parts: &[Part], local_paths: &[String]) -> Vec<Store> {
    let mut settled = settled(parts, local_paths);
    let marked: Vec<PathBuf> = local_paths.iter().map(PathBuf::from).collect();
    stores.sort_by_cached_key(|store| real(&store.name));
    let mut unnamed: Vec<Store> = Vec::new();
    stores.retain(|store| {
        if matches!(store.sign, Sign::Unnamed(_)) {
            // A path in a container has nothing to do with the same path on the host, or in another container.
            let is_marked = marked.iter().any(|path| store.seen_as.starts_with(path));
            let is_new = !unnamed.contains(store);
            unnamed.push(store.clone());
            return is_new && !is_marked && places::holds_data(store, &store.seen_as);
        }
        let path = real(&store.name);
        let is_named = places::holds_data(store, &path) && !places::is_within(&path, &settled);
        if is_named {
            settled.push(path);
        }
        is_named
    });
    stores
}

fn describe(store: &Store) -> String {
    let (path, seen_as) = (real(&store.name), store.seen_as.display().to_string());
    let evidence = match &store.sign {
        Sign::Declared(unit) => format!("{unit} declares it"),
        Sign::Mounted(container) => format!("{container} mounts it at {seen_as}"),
        Sign::Open(file) => format!("{} is open for writing", file.display()),
        Sign::Owned(user) => format!("the service's user {user} owns it"),
        Sign::Created(user) => format!("the service's user {user} has created files in it"),
        Sign::Unnamed(container) => {
            let remedy = if places::database_in(&path).is_some() { DATABASE_STEPS } else { "give it a named volume" };
            return format!(
                "{seen_as} in container {container} would stay behind in a move: {remedy}, or add `local_path {}` if \
                 each host has its own",
                word(&seen_as)
            );
        }
    };
    let name = if store.name.starts_with('/') { path.display().to_string() } else { store.name.clone() };
    let line = |keyword: &str, path: &Path| format!("`{keyword} {}`", word(&path.to_string_lossy()));
    let remedy = match places::database_in(&path) {
        Some(_) if matches!(store.sign, Sign::Mounted(_)) => format!("it holds a database; {DATABASE_STEPS}"),
        Some((Database::Postgresql, data)) => format!("replace its server's line with {}", line("postgresql", &data)),
        Some((Database::Mariadb, data)) => format!("replace its server's line with {}", line("mariadb", &data)),
        Some((Database::Other, _)) => "it holds a database, so put it on `drbd`".to_owned(),
        None if places::can_replicate(&name) => format!("add {} before the service", line("directory", name.as_ref())),
        None => "move the data into a directory of its own, with a `directory` line".to_owned(),
    };
    let local = line("local_path", name.as_ref());
    format!(
        "{} would stay behind in a move ({evidence}): {remedy}, or add {local} if each host has its own",
        store.name
    )
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::Program;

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
        assert_eq!(names, ["/srv/x-app", "/srv/x-blog", "docker:s_data"]);
        let unnamed = |name: &str| Store { sign: Sign::Unnamed(name.into()), ..store(("", "/srv/disk")) };
        assert_eq!(stranded(["redis", "web", "web"].map(unnamed).into(), &parts, &[]).len(), 2);
        assert!(describe(&store(("docker:s_data", "/data"))).contains("add `directory docker:s_data`"));
    }
}
