//! Examines whether a stack can work on this node, and would be the same stack under hastmon. Changes nothing but
//! hastmon's own record.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};

use hastmon_config::Part;
use hastmon_config::part_output::MAX_IMAGES;
use hastmon_part::footprint::{Footprint, Sign, Store};
use hastmon_part::store::volume;
use hastmon_sys::files;
use hastmon_sys::program::now;

use super::{QUERY_TIMEOUT, STATUS_TIMEOUT, Stack, after};
use crate::compose::model::{Model, Service, env_files};
use crate::compose::record::Fact;
use crate::compose::{access, origin, volumes};
use crate::container::{Container, Health, State, groups};

impl Stack {
    pub(super) fn check_all(&self) -> Result<(), String> {
        if let Some(user) = self.engine.rootless_user(now() + STATUS_TIMEOUT) {
            return Err(format!(
                "the user {user} runs this stack with a rootless engine, which hastmon cannot stop or move. Run compose \
                 down as {user}, copy its images and volumes to root's engine, and start it as root"
            ));
        }
        let containers = self.engine.containers(after(QUERY_TIMEOUT))?;
        let other = self.engine.alternative().filter(|_| containers.is_empty() && groups::any_exists());
        let other = other.and_then(|podman| podman.containers(after(QUERY_TIMEOUT)).ok());
        if other.is_some_and(|containers| containers.iter().any(Container::is_alive)) {
            return Err("Podman runs the stack, but this host has Docker too: add engine=podman".to_owned());
        }
        self.check_volumes()?;
        let will_arrive =
            self.is_on_mount || self.replicated.iter().any(|path| self.engine.directory().starts_with(path));
        if will_arrive && !self.engine.has_file() {
            return Ok(());
        }
        let model = self.model(&containers)?;
        let is_new = !self.record.has(Fact::Controlled);
        if is_new {
            self.check_origin(&containers, model)?;
            self.hazards(&containers, model).into_iter().next().map_or(Ok(()), Err)?;
            self.check_works(&containers, model)?;
        }
        self.check_kinds_of_volumes(model)?;
        let services = &model.services;
        if services.len() > MAX_IMAGES {
            return Err(format!("the stack has {} services, and a resource can have {MAX_IMAGES}", services.len()));
        }
        if let Some(name) = self.engine.0.optional.iter().find(|name| services.iter().all(|it| it.name != **name)) {
            return Err(format!("the stack has no service {name}: correct optional="));
        }
        if is_new { self.check_images(&containers, services) } else { Ok(()) }
    }

    /// hastmon keeps only an image that the engine still has under its name. The containerd store drops an image at each
    /// build, and a plain `compose up` keeps its container if the content is the same.
    fn check_images(&self, containers: &[Container], services: &[Service]) -> Result<(), String> {
        for Container { name, service, image_id, .. } in containers.iter().filter(|it| it.is_alive() && !it.is_one_off)
        {
            let Some(Service { image, .. }) = services.iter().find(|it| it.name == *service) else { continue };
            if self.engine.client().find(image)?.is_none_or(|named| named.id != *image_id) {
                return Err(format!(
                    "container {name} runs another image than the Compose file names now, so a move would change its version. \
                     Correct the file or .env, or if they are right, run as root: compose up -d --force-recreate {service}"
                ));
            }
        }
        Ok(())
    }

    /// The networks that the stack creates, and those that it only uses.
    pub(in crate::compose) fn networks(&self) -> [Vec<String>; 2] {
        self.model(&[]).map(|model| [model.own_networks.clone(), model.external_networks.clone()]).unwrap_or_default()
    }

    /// `None` if `check` has an error about the engine or the file.
    pub(super) fn warnings(&self) -> Option<Vec<String>> {
        let mut containers = self.engine.containers(after(STATUS_TIMEOUT)).ok()?;
        let model = self.model(&containers).ok()?;
        let mut found = Vec::new();
        if self.record.has(Fact::Controlled) {
            // The containers of a standby are replaced at its next start.
            containers.retain(Container::is_alive);
            found = self.hazards(&containers, model);
        } else {
            found.extend(access::open_to_some(self.engine.directory(), &Vec::from_iter(self.engine.paths())));
            found.extend(model.services.iter().filter_map(|service| snapshot_warning(service, model)));
            found.extend(self.foreign_addresses(model).next().map(|(service, address)| {
                format!(
                    "service {service} publishes a port on {address}, which does not move: every data node needs it"
                )
            }));
        }
        for (service, definition) in &model.definitions {
            found.extend(definition.mounts.iter().find(|(mount, _)| mount.is_engine_socket()).map(|(socket, _)| {
                format!(
                    "service {service} can use {}. If it starts containers, write them into the Compose file, because \
                     hastmon stops and moves no others",
                    socket.source
                )
            }));
        }
        Some(found)
    }

    /// The faults with which a stack is not taken over. One that runs under hastmon already only gets warnings.
    fn hazards(&self, containers: &[Container], model: &Model) -> Vec<String> {
        let project = containers.first().map_or(&model.name, |container| &container.project);
        let strays = self.engine.strays(project, after(STATUS_TIMEOUT)).unwrap_or_default();
        let mut files: Vec<PathBuf> = self.engine.paths().collect();
        // The variables in .env can name further files.
        let used = containers.iter().flat_map(|container| container.config_files.split(','));
        files.extend(used.map(|file| self.engine.directory().join(file)));
        let found = [
            containers.iter().find_map(|container| origin::lost_mount(container, model)),
            origin::strays(&strays),
            access::open_to_all(self.engine.directory(), &files),
            self.missing_address(model),
        ];
        found.into_iter().flatten().collect()
    }

    /// The services that publish a port on an address which is no part of the resource.
    fn foreign_addresses<'m>(&self, model: &'m Model) -> impl Iterator<Item = (&'m str, IpAddr)> {
        model.addresses().filter(|(_, published)| {
            let is_it = |part: &Part| matches!(part.plain(), Part::Address { address, .. } if address == published);
            !self.earlier.iter().chain(&self.later).any(is_it)
        })
    }

    /// An address that the engine could not bind. An earlier unit may provide it, for example with a tunnel.
    pub(super) fn missing_address(&self, model: &Model) -> Option<String> {
        if self.earlier.iter().any(|part| matches!(part.plain(), Part::Unit(_))) {
            return None;
        }
        let is_missing =
            |address| UdpSocket::bind((address, 0)).is_err_and(|it| it.kind() == ErrorKind::AddrNotAvailable);
        let (service, address) = self.foreign_addresses(model).find(|(_, address)| is_missing(*address))?;
        Some(format!(
            "service {service} publishes a port on {address}, which this host lacks: publish it on an `address` of the \
             resource, or on all addresses"
        ))
    }

    /// Every writable mount, whatever its name, and the files that configure the stack.
    pub(super) fn traces(&self) -> Footprint {
        // `check` reports an engine or a file that does not work.
        let containers = self.engine.containers(after(STATUS_TIMEOUT)).unwrap_or_default();
        let unknown = Model::default();
        let model = self.model(&containers).unwrap_or(&unknown);
        let mut all = Footprint { settings: model.settings.clone(), ..Footprint::default() };
        for path in self.engine.paths() {
            all.settings.extend(env_files(&files::read_text(&path).unwrap_or_default(), self.engine.directory()));
            all.settings.push(path);
        }
        // The mounts that a container has from the file, and those of the file in whose place it has another.
        let (mut shared, mut replaced) = (Vec::new(), Vec::new());
        for container in containers.iter().filter(|container| !container.is_one_off) {
            for actual in container.named_mounts() {
                let definition = model.definitions.get(&container.service);
                match definition.and_then(|definition| definition.mount_at(&actual.target)) {
                    Some(own) if own.has_source_of(&actual) && own.is_writable => {
                        shared.push((&container.id, actual.target))
                    }
                    Some(own) if !own.has_source_of(&actual) => replaced.push((&container.service, actual.target)),
                    _ => {}
                }
            }
        }
        // Under hastmon, the file's mount is that of the next start. Before, `check` refuses the file.
        let is_new = !self.record.has(Fact::Controlled);
        for (service, definition) in &model.definitions {
            for (mount, place) in &definition.mounts {
                let place = place.clone().filter(|_| !is_new || !replaced.contains(&(service, mount.target.clone())));
                let (seen_as, sign) = (mount.target.clone(), Sign::Mounted(service.clone()));
                all.stores.extend(place.map(|name| Store { name, seen_as, sign }));
            }
        }
        for container in containers.iter().filter(|container| container.is_alive() || is_new) {
            let mut own = container.footprint();
            // Only the file shows the directory or the server behind a volume with options.
            own.stores.retain(|store| !shared.contains(&(&container.id, store.seen_as.clone())));
            all.stores.extend(own.stores);
            all.processes.extend(own.processes);
        }
        all
    }

    /// Checks that hastmon would start the same stack that it is about to take over.
    fn check_origin(&self, containers: &[Container], model: &Model) -> Result<(), String> {
        if !containers.iter().any(Container::is_alive) {
            let others = self.engine.of_all_projects(after(QUERY_TIMEOUT))?;
            return origin::twin(&others, model, self.engine.directory()).map_or(Ok(()), Err);
        }
        let env = self.engine.env_text();
        let own = format!("{}:{}", self.engine.files(), self.record.path(Fact::Override).display());
        let mut running = containers.iter().filter(|it| it.is_alive() && !it.is_one_off);
        running.find_map(|it| origin::difference(it, model, &own, &env)).map_or(Ok(()), Err)
    }

    /// An engine leaves a failed container alone, but hastmon would restart and move the stack for it.
    fn check_works(&self, containers: &[Container], model: &Model) -> Result<(), String> {
        let found = self.judge(&model.services, containers, &[]);
        let has_failed = |it: &&&Container| found.any_is_alive && it.state != State::Created;
        let Some(container) = found.failed.iter().find(has_failed) else { return Ok(()) };
        let option = match container.state {
            State::Running(Health::Failing) => "unhealthy=report".to_owned(),
            _ => format!("optional={}", container.service),
        };
        Err(format!(
            "{}, and hastmon would restart and move the stack for that: repair it, or add {option}",
            container.describe()
        ))
    }

    pub(super) fn check_kinds_of_volumes(&self, model: &Model) -> Result<(), String> {
        let prefix = format!("{}:", self.engine.name());
        let replicated = self.replicated.iter().filter_map(|path| path.strip_prefix(&prefix)).map(str::to_owned);
        volumes::check(&self.engine, &model.external_volumes, &Vec::from_iter(replicated), after(STATUS_TIMEOUT))
    }

    /// Checks that the engine will use the directories that are replicated for its volumes.
    pub(super) fn check_volumes(&self) -> Result<(), String> {
        let prefix = format!("{}:", self.engine.name());
        let volumes: Vec<&String> = self.replicated.iter().filter(|path| !path.starts_with('/')).collect();
        let Some(volume) = volumes.iter().find(|path| path.starts_with(&prefix)).or(volumes.first()) else {
            return Ok(());
        };
        let (actual, assumed) = (self.engine.volumes(after(QUERY_TIMEOUT))?, volume::resolve(volume));
        if assumed.canonicalize().unwrap_or(assumed).starts_with(&actual) {
            return Ok(());
        }
        let (engine, actual) = (self.engine.name(), actual.display());
        Err(format!("{engine} keeps its volumes in {actual} here: write {actual}/NAME/_data instead of {volume}"))
    }
}

/// Redis and Valkey keep their data in memory, and by default save it only now and then.
fn snapshot_warning(Service { name, image, .. }: &Service, model: &Model) -> Option<String> {
    let program = image.rsplit('/').next()?.split([':', '@']).next()?;
    let (_, place) =
        model.definitions.get(name)?.mounts.iter().find(|(mount, _)| mount.target == Path::new("/data"))?;
    let data = volume::resolve(place.as_ref()?);
    let has_log = ["appendonlydir", "appendonly.aof"].iter().any(|log| data.join(log).exists());
    (matches!(program, "redis" | "valkey") && !has_log).then(|| {
        format!(
            "service {name} saves its data only in snapshots, so a failover takes up to an hour of writes, as a power loss \
             does now. Unless it is a cache, start it with --appendonly yes"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compose::model::Project;

    #[test]
    fn redis_is_named_until_it_has_an_append_only_file() {
        let data = tempfile::tempdir().unwrap();
        let warns = |image: &str| {
            let file =
                format!("services: {{queue: {{image: '{image}', volumes: ['{}:/data']}}}}", data.path().display());
            let model =
                Model::parse(&file, &Project { directory: "/srv/s".as_ref(), engine: "docker", name: None }).unwrap();
            snapshot_warning(&model.services[0], &model).is_some()
        };
        assert!(warns("docker.io/valkey/valkey:9") && warns("redis@sha256:0a") && !warns("redis/redisinsight"));
        std::fs::create_dir(data.path().join("appendonlydir")).unwrap();
        assert!(!warns("redis"));
    }
}
