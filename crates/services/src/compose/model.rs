//! The output of `compose config`: the user's files after merging and with their variables filled in. Docker prints the
//! long form of every entry, and podman-compose the form that the user wrote.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use yaml_rust2::{Yaml, YamlLoader};

use crate::container::{Mount, host_address};

/// A service that `up` starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) image: String,
    /// The restart policy of the file.
    pub(super) restart: String,
    /// The service may be a job, such as a migration, whose successful exit is no failure.
    pub(super) may_finish: bool,
    /// The services that it waits for. Empty if no service of the stack waits for more than a start.
    #[serde(default)]
    pub(super) awaits: Vec<Dependency>,
}

/// An entry of `depends_on`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Dependency {
    pub(super) service: String,
    pub(super) condition: Condition,
    /// Otherwise a failure of the service ends the wait too.
    pub(super) is_required: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Condition {
    Started,
    Healthy,
    Completed,
}

/// The settings that the containers of a service get. Unlike a [`Service`], they may be secret and are never stored.
#[derive(Debug, Default)]
pub(super) struct Definition {
    /// Each mount that has a source. A writable one on this host's disks comes with its name in a `directory` line.
    pub(super) mounts: Vec<(Mount, Option<String>)>,
    /// The service also gets the mounts of another container.
    pub(super) inherits_mounts: bool,
    pub(super) ports: Vec<Port>,
    pub(super) environment: Vec<(String, String)>,
}

/// A port on the host.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Port {
    /// `None` stands for all addresses.
    pub(super) address: Option<IpAddr>,
    /// The numbers that it may get.
    pub(super) numbers: RangeInclusive<u16>,
    pub(super) is_udp: bool,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    /// The project's name, as the file or its directory gives it.
    pub(super) name: String,
    /// The networks that the services use, and that Compose does not create.
    pub(super) external_networks: Vec<String>,
    /// The networks that Compose creates.
    pub(super) own_networks: Vec<String>,
    /// Those of them for which the engine chooses a subnet, each with its definition.
    pub(super) chosen_subnets: BTreeMap<String, String>,
    /// The volumes that the services use, and that Compose does not create.
    pub(super) external_volumes: Vec<String>,
    pub(super) services: Vec<Service>,
    /// By the name of the service.
    pub(super) definitions: BTreeMap<String, Definition>,
    /// A service has a `pull_policy`, with which `up` may download an image that the host has. Compose 1 ignores it.
    pub(super) may_pull: bool,
    /// The files and directories that the containers only read.
    pub(super) settings: Vec<PathBuf>,
    /// The devices, secrets and configurations without which a service does not start.
    pub(super) needed_files: Vec<(String, PathBuf)>,
    /// The whole output.
    pub(super) file: Value,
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
        let name = file["name"].as_str().unwrap_or(&own_name).to_owned();
        let mut model = Self { name, file: to_json(file), ..Self::default() };
        for (name, service) in services() {
            let copies = service["deploy"]["replicas"].as_i64().or(service["scale"].as_i64());
            let Some(name) = name.as_str().filter(|_| copies != Some(0)) else { continue };
            model.add_networks(service, &file["networks"], prefix);
            let needed = needed_files(service, file).map(|path| PathBuf::from(absolute(path, project.directory)));
            model.needed_files.extend(needed.map(|path| (name.to_owned(), path)));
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
                awaits: dependencies(service),
            });
            let sources =
                service["volumes"].as_vec().into_iter().flatten().filter_map(mount).map(|(source, ..)| source);
            let external = sources.filter(|source| file["volumes"][*source]["external"].as_bool() == Some(true));
            model.external_volumes.extend(external.map(|key| resolve(key, &file["volumes"][key], prefix, project).0));
            let definition = Definition::of(service, &file["volumes"], prefix, project);
            let read_only = definition.mounts.iter().filter(|(it, _)| !it.is_writable && it.source.starts_with('/'));
            model.settings.extend(read_only.map(|(mount, _)| PathBuf::from(&mount.source)));
            model.definitions.insert(name.to_owned(), definition);
        }
        // Compose itself keeps the order of such a stack, in one call and without waiting.
        if model.services.iter().flat_map(|service| &service.awaits).all(|it| it.condition == Condition::Started) {
            model.services.iter_mut().for_each(|service| service.awaits.clear());
        }
        let declared = ["configs", "secrets"].into_iter().filter_map(|kind| file[kind].as_hash()).flatten();
        let files = declared.filter_map(|(_, entry)| entry["file"].as_str());
        model.settings.extend(files.map(|path| PathBuf::from(absolute(path, project.directory))));
        if model.services.is_empty() { Err("the Compose file has no service to start".to_owned()) } else { Ok(model) }
    }

    fn add_networks(&mut self, service: &Yaml, networks: &Yaml, prefix: &str) {
        let keys: Vec<&str> = match &service["networks"] {
            Yaml::Hash(map) => map.keys().filter_map(Yaml::as_str).collect(),
            Yaml::Array(list) => list.iter().filter_map(Yaml::as_str).collect(),
            _ if service["network_mode"].is_badvalue() => vec!["default"],
            _ => Vec::new(),
        };
        for key in keys {
            let (external, name) = (&networks[key]["external"], networks[key]["name"].as_str());
            let (all, name) = if external.as_bool() == Some(true) || external.is_hash() {
                (&mut self.external_networks, name.or(external["name"].as_str()).unwrap_or(key).to_owned())
            } else {
                let name = name.map_or_else(|| format!("{prefix}_{key}"), str::to_owned);
                if networks[key]["ipam"]["config"].is_badvalue() {
                    let definition = self.file.get("networks").and_then(|all| all.get(key));
                    self.chosen_subnets.insert(name.clone(), definition.map(ToString::to_string).unwrap_or_default());
                }
                (&mut self.own_networks, name)
            };
            if !all.contains(&name) {
                all.push(name);
            }
        }
    }

    pub(super) fn setting(&self, service: &str, key: &str) -> Option<&Value> {
        self.file.get("services")?.get(service)?.get(key)
    }

    /// The `pre_start` jobs of a service, each with the name under which its image is recorded, and with that image. A job
    /// with the image of its service has the name of the service.
    pub(super) fn jobs_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = (String, &'a str)> {
        let own = self.services.iter().find(|it| it.name == service).map_or("", |it| it.image.as_str());
        let jobs = self.setting(service, "pre_start").and_then(Value::as_array).into_iter().flatten();
        (1..).zip(jobs).map(move |(number, job): (u32, _)| match job.get("image").and_then(Value::as_str) {
            Some(image) if image != own => (format!("{service}.pre_start.{number}"), image),
            _ => (service.to_owned(), own),
        })
    }

    /// The names of the images that these services and their jobs need.
    pub(super) fn image_names<'a>(&'a self, services: &[&'a Service]) -> BTreeMap<String, &'a str> {
        services.iter().flat_map(|it| self.jobs_of(&it.name).chain([(it.name.clone(), it.image.as_str())])).collect()
    }

    /// Each service with an address on which it publishes a port. Every host has the loopback addresses.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&str, IpAddr)> {
        self.definitions.iter().flat_map(|(service, definition)| {
            let addresses = definition.ports.iter().filter_map(|port| port.address);
            addresses.filter(|address| !address.is_loopback()).map(move |address| (service.as_str(), address))
        })
    }

    /// The values of all variables.
    pub(super) fn values(&self) -> Vec<String> {
        let all = self.definitions.values().flat_map(|definition| &definition.environment);
        all.map(|(_, value)| unescaped(value)).collect()
    }
}

/// Docker doubles each dollar sign in its output.
pub(super) fn unescaped(value: &str) -> String {
    value.replace("$$", "$")
}

impl Definition {
    fn of(service: &Yaml, volumes: &Yaml, prefix: &str, project: &Project<'_>) -> Self {
        let list = |key: &str| service[key].as_vec().into_iter().flatten();
        let with_place = |(source, target, is_writable): (&str, &str, bool)| {
            let (source, place) = resolve(source, &volumes[source], prefix, project);
            (Mount { source, target: target.into(), is_writable }, place.filter(|_| is_writable))
        };
        let pairs = service["environment"].as_hash().into_iter().flatten();
        let pairs = pairs.filter_map(|(name, value)| name.as_str().zip(value.as_str()));
        let pairs = pairs.chain(list("environment").filter_map(|entry| entry.as_str()?.split_once('=')));
        Self {
            mounts: list("volumes").filter_map(mount).map(with_place).collect(),
            inherits_mounts: list("volumes_from").next().is_some(),
            ports: list("ports").map(port).collect(),
            environment: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }

    pub(super) fn mount_at(&self, target: &Path) -> Option<&Mount> {
        self.mounts.iter().map(|(mount, _)| mount).find(|mount| mount.target == target)
    }
}

fn dependencies(service: &Yaml) -> Vec<Dependency> {
    let listed = service["depends_on"].as_vec().into_iter().flatten().map(|name| (name, &Yaml::Null));
    let dependency = |(name, options): (&Yaml, &Yaml)| {
        let condition = match options["condition"].as_str() {
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            _ => Condition::Started,
        };
        let is_required = options["required"].as_bool() != Some(false);
        Some(Dependency { service: name.as_str()?.to_owned(), condition, is_required })
    };
    service["depends_on"].as_hash().into_iter().flatten().chain(listed).filter_map(dependency).collect()
}

/// Without a number, the engine chooses any.
fn port(entry: &Yaml) -> Port {
    let (address, numbers) = match entry.as_str() {
        Some(short) => {
            let mut fields = short.rsplitn(3, ':').skip(1);
            let numbers = fields.next().map(str::to_owned);
            (fields.next(), numbers)
        }
        None => {
            let number = entry["published"].as_i64().map(|number| number.to_string());
            (entry["host_ip"].as_str(), number.or(entry["published"].as_str().map(str::to_owned)))
        }
    };
    let numbers = numbers.unwrap_or_default();
    let (first, last) = numbers.split_once('-').unwrap_or((&numbers, &numbers));
    let last = last.parse().ok().filter(|last| *last > 0);
    let is_udp = entry.as_str().or(entry["protocol"].as_str()).is_some_and(|text| text.ends_with("udp"));
    Port {
        address: address.and_then(host_address),
        numbers: first.parse().unwrap_or(0)..=last.unwrap_or(u16::MAX),
        is_udp,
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

fn needed_files<'a>(service: &'a Yaml, file: &'a Yaml) -> impl Iterator<Item = &'a str> {
    let sources =
        |key: &str| service[key].as_vec().into_iter().flatten().filter_map(|it| it.as_str().or(it["source"].as_str()));
    let devices = sources("devices").filter_map(|device| device.split(':').next()).filter(|path| path.starts_with('/'));
    let declared =
        ["configs", "secrets"].map(|kind| sources(kind).filter_map(move |name| file[kind][name]["file"].as_str()));
    // Compose creates the source of a mount that was written in the short form.
    let is_needed = |it: &&Yaml| {
        it["type"].as_str() == Some("bind")
            && (it["bind"].is_badvalue() || it["bind"]["create_host_path"].as_bool() == Some(false))
    };
    let binds =
        service["volumes"].as_vec().into_iter().flatten().filter(is_needed).filter_map(|it| it["source"].as_str());
    devices.chain(declared.into_iter().flatten()).chain(binds)
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) => text.as_str().into(),
        Yaml::Real(text) => yaml.as_f64().map_or_else(|| text.as_str().into(), Value::from),
        Yaml::Integer(number) => (*number).into(),
        Yaml::Boolean(value) => (*value).into(),
        Yaml::Array(list) => list.iter().map(to_json).collect(),
        Yaml::Hash(map) => {
            let name = |key: &Yaml| key.as_str().map_or_else(|| to_json(key).to_string(), str::to_owned);
            Value::Object(map.iter().map(|(key, value)| (name(key), to_json(value))).collect())
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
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
            entry["source"].as_str().filter(|_| matches!(entry["type"].as_str(), None | Some("bind" | "volume")))?,
            entry["target"].as_str()?,
            entry["read_only"].as_bool() != Some(true),
        ));
    };
    let mut fields = short.split(':');
    let (source, target) = (fields.next()?, fields.next().filter(|target| target.starts_with('/'))?);
    Some((source, target, fields.flat_map(|options| options.split(',')).all(|option| option != "ro")))
}

/// A source as the engine names it, and as a `directory` line does. No such line takes a volume in memory or on a server.
fn resolve(source: &str, volume: &Yaml, prefix: &str, project: &Project<'_>) -> (String, Option<String>) {
    if source.starts_with(['/', '.', '~']) {
        let path = absolute(source, project.directory);
        return (path.clone(), Some(path));
    }
    let name = match volume["name"].as_str().or(volume["external"]["name"].as_str()) {
        Some(name) => name.to_owned(),
        None if volume["external"].as_bool() == Some(true) => source.to_owned(),
        None => format!("{prefix}_{source}"),
    };
    let place = if let Some(device) = volume["driver_opts"]["device"].as_str() {
        let is_bind = volume["driver_opts"]["o"].as_str().is_some_and(|options| options.contains("bind"));
        // The line for a volume on a local disk is refused with the cause. Without a line, its data would stay behind.
        let on_disk = device.starts_with("/dev/").then(|| format!("{}:{name}", project.engine));
        is_bind.then(|| absolute(device, project.directory)).or(on_disk)
    } else {
        volume["driver"].as_str().is_none_or(|driver| driver == "local").then(|| format!("{}:{name}", project.engine))
    };
    (name, place)
}

fn absolute(source: &str, directory: &Path) -> String {
    let joined = Path::new(source)
        .strip_prefix("~")
        .map_or_else(|_| directory.join(source), |rest| Path::new("/root").join(rest));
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
    ports: [80, '81:80/udp', '[::1]:82-83:80-81', '192.0.2.1::80', {host_ip: 0.0.0.0, published: '84', target: 80}]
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
        let stores: Vec<_> = model.definitions["web"].mounts.iter().filter_map(|(_, place)| place.as_deref()).collect();
        assert_eq!(stores, ["podman:myshop_data", "/srv/up", "/mnt/x", "podman:old"]);
        assert!(model.may_pull);
        let numbers: Vec<_> = model.definitions["web"].ports.iter().map(|port| port.numbers.clone()).collect();
        assert_eq!(numbers, [0..=u16::MAX, 81..=81, 82..=83, 0..=u16::MAX, 84..=84]);
        assert_eq!(model.addresses().collect::<Vec<_>>(), [("web", IpAddr::from([192, 0, 2, 1]))]);
        let awaited = Dependency { service: "migrate".into(), condition: Condition::Completed, is_required: true };
        assert_eq!(model.services[0].awaits, [awaited]);
        assert_eq!(model.external_networks, ["proxy", "lan"]);
        assert_eq!(model.external_volumes, ["old"]);
        assert_eq!(model.settings, [Path::new("/srv/My.Shop/conf")]);
        assert_eq!(env_files(FILE, project.directory), ["/srv/a.env", "/b.env"].map(PathBuf::from));
        for text in ["", "services: 3", "{"] {
            assert!(Model::parse(text, &project).is_err());
        }
    }

    #[test]
    fn host_needs_only_the_mounts_that_compose_does_not_create() {
        let file = "services: {web: {image: shop, volumes: ['/a:/a', {type: bind, source: /b, target: /b},
            {type: bind, source: /c, target: /c, bind: {create_host_path: true}}, {type: volume, source: d, target: /d}]}}";
        let model = Model::parse(file, &Project { directory: "/srv/shop".as_ref(), engine: "docker", name: None });
        assert_eq!(model.unwrap().needed_files, [("web".to_owned(), PathBuf::from("/b"))]);
    }
}
