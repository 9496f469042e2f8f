//! The output of `compose config`: the user's files after merging and with their variables filled in. Docker prints the
//! long form of every entry, and podman-compose the form that the user wrote.

use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use yaml_rust2::{Yaml, YamlLoader};

use crate::footprint::{Sign, Store};

/// A service that `up` starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) image: String,
    /// The restart policy of the file.
    pub(super) restart: String,
    /// The service may be a job, such as a migration, whose successful exit is no failure.
    pub(super) may_finish: bool,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    /// The project's name, as the file or its directory gives it.
    pub(super) name: String,
    /// The networks that the services use, and that Compose does not create.
    pub(super) external_networks: Vec<String>,
    pub(super) services: Vec<Service>,
    /// A service waits for the health or the end of another.
    pub(super) has_conditions: bool,
    /// A service has a `pull_policy`, with which `up` may download an image that the host has. Compose 1 ignores it.
    pub(super) may_pull: bool,
    /// The writable volumes and directories that are on this host's disks.
    pub(super) stores: Vec<Store>,
    /// The files and directories that the containers only read.
    pub(super) settings: Vec<PathBuf>,
    /// Each service with a path in its container for which the file names a source.
    pub(super) targets: Vec<(String, PathBuf)>,
}

/// The facts that the output may lack.
pub(super) struct Project<'a> {
    pub(super) directory: &'a Path,
    /// `docker` or `podman`.
    pub(super) engine: &'a str,
    /// The project's name, where a container shows it.
    pub(super) name: Option<&'a str>,
}

impl Model {
    pub(super) fn parse(text: &str, project: &Project<'_>) -> Result<Self, String> {
        let documents = YamlLoader::load_from_str(text).map_err(|_| "the output of `compose config` is no YAML")?;
        let file = documents.first().unwrap_or(&Yaml::Null);
        let mut own_name = project.directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        own_name.retain(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
        let prefix = file["name"].as_str().or(project.name).unwrap_or(&own_name);
        // Only Compose 2 prints a name of its own accord, and joins it to that of a built image with a dash.
        let separator = if project.engine == "docker" && file["name"].as_str().is_some() { '-' } else { '_' };
        let services = || file["services"].as_hash().into_iter().flatten();
        let mut model = Self { name: file["name"].as_str().unwrap_or(&own_name).to_owned(), ..Self::default() };
        for (name, service) in services() {
            let copies = service["deploy"]["replicas"].as_i64().or(service["scale"].as_i64());
            let Some(name) = name.as_str().filter(|_| copies != Some(0)) else { continue };
            model.external_networks.extend(external_networks(service, &file["networks"]));
            let mut awaited = service["depends_on"].as_hash().into_iter().flatten();
            model.has_conditions |=
                awaited.any(|(_, it)| it["condition"].as_str().is_some_and(|it| it != "service_started"));
            model.may_pull |= !service["pull_policy"].is_badvalue() && (separator == '-' || project.engine != "docker");
            let restart = restart_policy(service);
            let is_awaited = services().any(|(_, other)| {
                other["depends_on"][name]["condition"].as_str() == Some("service_completed_successfully")
            });
            let is_server = matches!(restart, "always" | "unless-stopped")
                || ["ports", "expose", "healthcheck"].into_iter().any(|key| !service[key].is_badvalue());
            model.services.push(Service {
                name: name.to_owned(),
                image: service["image"].as_str().map_or_else(|| format!("{prefix}{separator}{name}"), str::to_owned),
                restart: restart.to_owned(),
                may_finish: is_awaited || !is_server,
            });
            for (source, target, is_writable) in service["volumes"].as_vec().into_iter().flatten().filter_map(mount) {
                model.targets.push((name.to_owned(), target.into()));
                if is_writable && let Some(place) = place_of(source, &file["volumes"][source], prefix, project) {
                    model.stores.push(Store {
                        name: place,
                        seen_as: target.into(),
                        sign: Sign::Mounted(name.to_owned()),
                    });
                } else if source.starts_with(['/', '.', '~']) {
                    model.settings.push(absolute(source, project.directory).into());
                }
            }
        }
        let declared = ["configs", "secrets"].into_iter().filter_map(|kind| file[kind].as_hash()).flatten();
        let files = declared.filter_map(|(_, entry)| entry["file"].as_str());
        model.settings.extend(files.map(|path| PathBuf::from(absolute(path, project.directory))));
        if model.services.is_empty() { Err("the Compose file has no service to start".to_owned()) } else { Ok(model) }
    }
}

/// The `env_file` entries in the text of a Compose file. In the output of `config`, Docker has replaced them.
pub(super) fn env_files(text: &str, directory: &Path) -> Vec<PathBuf> {
    let (documents, mut found) = (YamlLoader::load_from_str(text).unwrap_or_default(), Vec::new());
    for (_, service) in documents.iter().filter_map(|file| file["services"].as_hash()).flatten() {
        let entries = service["env_file"].as_vec().into_iter().flatten().chain([&service["env_file"]]);
        let paths = entries.filter_map(|entry| entry.as_str().or(entry["path"].as_str()));
        found.extend(paths.map(|path| PathBuf::from(absolute(path, directory))));
    }
    found
}

fn external_networks(service: &Yaml, networks: &Yaml) -> Vec<String> {
    let keys: Vec<&str> = match &service["networks"] {
        Yaml::Hash(map) => map.keys().filter_map(Yaml::as_str).collect(),
        Yaml::Array(list) => list.iter().filter_map(Yaml::as_str).collect(),
        _ if service["network_mode"].is_badvalue() => vec!["default"],
        _ => Vec::new(),
    };
    let external = keys.into_iter().filter(|key| networks[*key]["external"].as_bool() == Some(true));
    external.map(|key| networks[key]["name"].as_str().unwrap_or(key).to_owned()).collect()
}

fn restart_policy(service: &Yaml) -> &str {
    match service["deploy"]["restart_policy"]["condition"].as_str() {
        Some("any") => "always",
        Some("none") => "no",
        condition => condition.or(service["restart"].as_str()).unwrap_or("no"),
    }
}

/// The source and the target of a mount, and whether it is writable. `None` if it has no source.
fn mount(entry: &Yaml) -> Option<(&str, &str, bool)> {
    let Some(short) = entry.as_str() else {
        return Some((
            entry["source"].as_str()?,
            entry["target"].as_str()?,
            entry["read_only"].as_bool() != Some(true),
        ));
    };
    let mut fields = short.split(':');
    let (source, target) = (fields.next()?, fields.next().filter(|target| target.starts_with('/'))?);
    Some((source, target, fields.flat_map(|options| options.split(',')).all(|option| option != "ro")))
}

/// A source as a `directory` line takes it. `None` for a volume in memory or on a server.
fn place_of(source: &str, volume: &Yaml, prefix: &str, project: &Project<'_>) -> Option<String> {
    if source.starts_with(['/', '.', '~']) {
        return Some(absolute(source, project.directory));
    }
    if let Some(device) = volume["driver_opts"]["device"].as_str() {
        let is_bind = volume["driver_opts"]["o"].as_str().is_some_and(|options| options.contains("bind"));
        return is_bind.then(|| absolute(device, project.directory));
    }
    if volume["driver"].as_str().is_some_and(|driver| driver != "local") {
        return None;
    }
    let engine = project.engine;
    Some(match volume["name"].as_str().or(volume["external"]["name"].as_str()) {
        Some(name) => format!("{engine}:{name}"),
        None if volume["external"].as_bool() == Some(true) => format!("{engine}:{source}"),
        None => format!("{engine}:{prefix}_{source}"),
    })
}

fn absolute(source: &str, directory: &Path) -> String {
    let joined = source.strip_prefix("~/").map_or_else(|| directory.join(source), |rest| Path::new("/root").join(rest));
    let mut path = PathBuf::new();
    for component in joined.components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    path.display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
services:
  web:
    build: .
    env_file: [../a.env, {path: /b.env}]
    networks: [proxy, own]
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    volumes: ['data:/a', '../up:/b:z', './conf:/c:z,ro', /d, 'nfs:/e', 'disk:/f', {source: old, target: /g}]
  migrate: {image: x, expose: [80], pull_policy: always}
  unused: {image: x, scale: 0}
networks: {proxy: {external: true}, own: {}, spare: {external: true}, default: {external: true, name: lan}}
volumes:
  data:
  old: {external: true}
  nfs: {driver_opts: {type: nfs, device: ':/x', o: addr=nas}}
  disk: {driver_opts: {type: none, device: /mnt/x, o: bind}}
";

    #[test]
    fn services_and_local_writable_data_are_found() {
        let project = Project { directory: Path::new("/srv/My.Shop"), engine: "podman", name: None };
        let model = Model::parse(FILE, &project).unwrap();
        let services: Vec<_> = model.services.iter().map(|it| (it.image.as_str(), it.may_finish)).collect();
        assert_eq!(services, [("myshop_web", false), ("x", true)]);
        let stores: Vec<_> = model.stores.iter().map(|store| store.name.as_str()).collect();
        assert_eq!(stores, ["podman:myshop_data", "/srv/up", "/mnt/x", "podman:old"]);
        assert!(model.may_pull);
        assert_eq!(model.external_networks, ["proxy", "lan"]);
        assert_eq!(model.settings, [Path::new("/srv/My.Shop/conf")]);
        assert_eq!(env_files(FILE, project.directory), ["/srv/a.env", "/b.env"].map(PathBuf::from));
        for text in ["", "services: 3", "{"] {
            assert!(Model::parse(text, &project).is_err());
        }
    }
}
