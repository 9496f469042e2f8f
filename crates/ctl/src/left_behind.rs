//! Names the data and the clients that a move of a resource would leave on this host, each with its remedy. They are
//! found from what the service declares and does. Changes nothing.

mod clients;
mod places;
mod traces;

use std::path::{Path, PathBuf};

use hastmon_core::config::{Part, Program, Resource, word};
use hastmon_core::types::Role;
use hastmon_host::cli::CommonArgs;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::helper::parts;
use hastmon_host::script::printable;
use hastmon_parts::footprint::{Footprint, Sign, Store};
use hastmon_parts::volume;

use self::places::Database;

const DATABASE_STEPS: &str = "see \"A database in a container\" in /usr/share/doc/hastmon/docs/compose.md";

/// The warnings for one resource on `node`, the local node.
pub(crate) fn warnings(resource: &Resource, node: &str) -> Vec<String> {
    let Program::Parts(parts) = &resource.exec else { return Vec::new() };
    if resource.role_on_start == Role::Witness || resource.nodes.len() < 2 {
        return Vec::new();
    }
    let footprint = footprint(parts, node, &resource.name);
    let clients = clients::warning(resource, parts, &footprint.processes);
    let stores = stranded(traces::stores(&footprint), parts, &resource.local_paths);
    let lines = stores.iter().map(describe).chain(clients);
    lines.map(|line| printable::line(&format!("{}: {line}", resource.name))).collect()
}

/// Logs the warnings for a resource of this node's file. `check` reports a file that cannot be read.
pub(crate) fn warn(common: &CommonArgs, name: &str) {
    if let Ok(source) = ConfigSource::new(common)
        && let Ok((config, _)) = source.read()
        && let Some(resource) = config.resource(name)
    {
        warnings(resource, resource.own_name(&config.node)).iter().for_each(|line| log::warn!("{line}"));
    }
}

/// The `directory` lines that the Compose stacks among these parts lack: their own directories, and their volumes.
pub(crate) fn directories_of_stacks(parts: &[Part], local_paths: &[String]) -> Vec<String> {
    let mut stores = Vec::new();
    for part in parts {
        if let Part::Compose(line) = part {
            stores.push(Store::on_host(line.directory.clone().into(), Sign::Mounted(String::new())));
            stores.extend(footprint(std::slice::from_ref(part), "", "").stores);
        }
    }
    let can_move = |store: &Store| matches!(store.sign, Sign::Mounted(_)) && places::can_replicate(&store.name);
    stranded(stores, parts, local_paths).into_iter().filter(can_move).map(|store| store.name).collect()
}

fn footprint(parts: &[Part], node: &str, resource: &str) -> Footprint {
    let mut all = Footprint::default();
    for named in parts::named(parts, node, &[resource.to_owned()]).unwrap_or_default() {
        let own = named.part.footprint();
        all.stores.extend(own.stores);
        all.processes.extend(own.processes);
        all.users.extend(own.users);
    }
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

/// The stores with data that neither moves nor is marked as local. One inside another is left out.
fn stranded(mut stores: Vec<Store>, parts: &[Part], local_paths: &[String]) -> Vec<Store> {
    let mut settled: Vec<PathBuf> = parts.iter().filter_map(moved_by).map(real).collect();
    settled.extend(local_paths.iter().map(|name| real(name)));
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
