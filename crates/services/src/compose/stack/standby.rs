//! A stack for the helper that keeps the images: what it runs, and its rehearsal on a standby.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use hastmon_config::Part;
use hastmon_part::names::file_name;
use hastmon_sys::files::{self, Replace};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};

use super::{QUERY_TIMEOUT, Stack, after, ids};
use crate::compose::derived::{self, REHEARSAL_LABEL};
use crate::compose::engine::PROJECT_LABEL;
use crate::compose::model::{Model, Port, Service};
use crate::compose::networks;
use crate::compose::record::Fact;
use crate::container::{Container, Health, State};
use crate::images::{Containers, Plan, Source, Survey, Workload};

/// The time for creating the containers of one stack.
const REHEARSAL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

impl Containers for Stack {
    fn survey(&self) -> Result<Survey, String> {
        let containers = self.engine.containers(after(QUERY_TIMEOUT))?;
        let started: Option<Vec<Service>> = if self.is_claimed() { self.record.read(Fact::Services) } else { None };
        let is_started = started.is_some() || containers.iter().any(Container::is_alive);
        let mut survey = Survey { prefix: self.prefix.clone(), is_started, ..Survey::default() };
        if self.is_on_mount && !self.engine.has_file() {
            return Ok(survey);
        }
        let (model, client) = (self.model(&containers)?, self.engine.client());
        for Service { name, image, may_finish, .. } in &model.services {
            let own = containers.iter().filter(|it| it.service == *name && !it.is_one_off);
            // While Compose replaces a container, both exist.
            let newest = own.clone().max_by_key(|container| &container.created_at);
            let is_started = is_started && (newest.is_some() || started.iter().flatten().any(|it| it.name == *name));
            let workload = |service: &str, image: &str, container| Workload {
                service: format!("{}{service}", self.prefix),
                client: client.clone(),
                source: Source::Stack(image.to_owned()),
                container,
                is_started,
            };
            let shown = newest.map(|own| if *may_finish { latest_like(own, &containers) } else { own });
            survey.workloads.push(workload(name, image, shown.map(|it| (it.image_id.clone(), it.image_name.clone()))));
            for (job, job_image) in model.jobs_of(name).filter(|(job, _)| job != name) {
                // Its container is gone, so a job counts as upgraded with its service.
                let is_current = client.find(image)?.zip(newest).is_some_and(|(named, it)| named.id == it.image_id);
                survey.workloads.push(workload(
                    &job,
                    job_image,
                    is_current.then(|| (job_image.to_owned(), job_image.to_owned())),
                ));
            }
            for container in own.filter(|it| is_started && !it.host_name.is_empty()) {
                let key = format!("{}{name}#{}", self.prefix, container.number);
                survey.surroundings.host_names.insert(key, container.host_name.clone());
            }
        }
        if is_started {
            networks::describe(&self.engine, model, &mut survey.surroundings, after(QUERY_TIMEOUT));
            let mut containers = containers.clone();
            self.phases().apply(&mut containers, hastmon_sys::program::now());
            survey.is_starting =
                containers.iter().any(|it| matches!(it.state, State::Created | State::Running(Health::Starting)));
        }
        let mut hasher = DefaultHasher::new();
        model.file.to_string().hash(&mut hasher);
        Ok(Survey {
            definition: hasher.finish(),
            containers: containers.into_iter().map(|it| it.id).collect(),
            ..survey
        })
    }

    fn signs(&self) -> Vec<PathBuf> {
        self.engine.paths().chain([Fact::Ids, Fact::Services].map(|fact| self.record.path(fact))).collect()
    }

    fn is_claimed(&self) -> bool {
        self.record.has(Fact::Claimed)
    }

    fn clear(&self, logs: &Path) -> Result<(), String> {
        self.remove_rehearsed()?;
        let containers = self.engine.containers(after(QUERY_TIMEOUT))?;
        for container in &containers {
            let path = logs.join(format!("{}.log", file_name(&container.name)));
            if let Ok(output) = self.engine.logs(&container.id, after(QUERY_TIMEOUT)) {
                // A full disk must not keep the standby from a rehearsal.
                let _ = files::update_file(&path, &output, Replace::UNSYNCED);
            }
        }
        self.engine.remove(&["rm"], ids(&containers), after(QUERY_TIMEOUT))?;
        let Ok(model) = self.model(&containers) else { return Ok(()) };
        let labelled =
            |label: String| networks::list(&self.engine, &[format!("--filter=label={label}")], after(QUERY_TIMEOUT));
        let mut old = labelled(format!("{PROJECT_LABEL}={}", model.name))?;
        old.extend(
            networks::list(&self.engine, &[], after(QUERY_TIMEOUT))?
                .into_iter()
                .filter(|it| model.own_networks.contains(it)),
        );
        if !model.external_networks.is_empty() {
            old.extend(
                labelled(networks::OWN_LABEL.to_owned())?.into_iter().filter(|it| model.external_networks.contains(it)),
            );
        }
        old.sort_unstable();
        old.dedup();
        old.iter().for_each(|name| networks::remove_if_unused(&self.engine, name, after(QUERY_TIMEOUT)));
        Ok(())
    }

    fn rehearse(&self, plan: &Plan) -> Result<(), String> {
        if self.is_on_mount && !self.engine.has_file() {
            return Ok(());
        }
        let model = self.model(&[])?;
        self.check_volumes()?;
        self.check_kinds_of_volumes(model)?;
        let services: Vec<&Service> = model.services.iter().filter(|it| !self.is_skipped(plan, it)).collect();
        let images =
            self.images(plan, model, &services)?.into_iter().map(|(service, (name, _))| (service, name)).collect();
        // Compose would replace the containers of a stack that has the same name.
        if let Some(Container { name, directory, .. }) = self.engine.namesake(&model.name, after(QUERY_TIMEOUT))? {
            return Err(format!(
                "container {name} belongs to another stack named {}, in {directory}: remove or rename that stack",
                model.name
            ));
        }
        networks::provide(&self.engine, model, &plan.surroundings, after(QUERY_TIMEOUT))?;
        self.record.write(Fact::Rehearsal, &derived::rehearsal(model, &images, &self.engine.0.directory))?;
        let mut command = self.engine.compose_alone(&self.record.path(Fact::Rehearsal), &model.name);
        self.engine.compose(
            command.args(["up", "--no-start", "--no-build"]),
            &model.values(),
            after(REHEARSAL_TIMEOUT),
        )?;
        // podman-compose succeeds even if it has created nothing.
        let created = self.rehearsed()?.len();
        if created >= services.len() {
            Ok(())
        } else {
            Err(format!("Compose creates only {created} of its {} containers", services.len()))
        }
    }

    fn test_host(&self) -> Result<(), String> {
        let Ok(model) = self.model(&[]) else { return Ok(()) };
        self.missing_address(model).map_or(Ok(()), Err)?;
        for (service, definition) in &model.definitions {
            if let Some(Port { numbers, is_udp, .. }) = definition.ports.iter().find(|port| is_taken(port)) {
                let (number, kind) = (numbers.start(), if *is_udp { 'u' } else { 't' });
                return Err(format!(
                    "service {service} needs port {number}, which another program has. To find it: ss -{kind}lnp sport = {number}"
                ));
            }
        }
        self.missing_file(model).map_or(Ok(()), Err)
    }
}

impl Stack {
    fn rehearsed(&self) -> Result<Vec<String>, String> {
        self.engine.list(
            &["-aq", &format!("--filter=label={REHEARSAL_LABEL}={}", self.engine.0.directory)],
            after(QUERY_TIMEOUT),
        )
    }

    /// The only volumes of these containers are those that their images declare.
    pub(super) fn remove_rehearsed(&self) -> Result<(), String> {
        self.engine.remove(&["rm", "--force", "--volumes"], self.rehearsed()?, after(QUERY_TIMEOUT))
    }

    /// A device or a file that this host lacks. An earlier part may provide it.
    fn missing_file(&self, model: &Model) -> Option<String> {
        if self.earlier.iter().any(|part| matches!(part.plain(), Part::Unit(_) | Part::Filesystem { .. })) {
            return None;
        }
        let (service, path) = model.needed_files.iter().find(|(_, path)| !path.exists())?;
        Some(format!("service {service} needs {}, which this host lacks", path.display()))
    }
}

/// The container that shows the version for a job. One that has ended follows the services with the same image name,
/// because its next run would migrate their data.
fn latest_like<'a>(job: &'a Container, all: &'a [Container]) -> &'a Container {
    if job.is_alive() || job.image_name.is_empty() {
        return job;
    }
    let alike = all.iter().filter(|it| !it.is_one_off && it.image_name == job.image_name);
    alike.max_by_key(|it| &it.created_at).unwrap_or(job)
}

/// Whether other programs have all the numbers that a port may get. Its address may arrive only with the resource.
fn is_taken(Port { address, numbers, is_udp }: &Port) -> bool {
    let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let bind_to = |number| {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = socket(family, if *is_udp { SocketType::DGRAM } else { SocketType::STREAM }, None)?;
        sockopt::set_socket_reuseaddr(&socket, !is_udp)?;
        sockopt::set_ip_freebind(&socket, true)?;
        bind(&socket, &SocketAddr::new(address, number))
    };
    numbers.clone().all(|number| bind_to(number) == Err(Errno::ADDRINUSE))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn port_is_taken_only_for_its_own_protocol_and_address() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let number = listener.local_addr().unwrap().port();
        let taken = |address: Option<[u8; 4]>, is_udp| {
            is_taken(&Port { address: address.map(Into::into), numbers: number..=number, is_udp })
        };
        assert!(taken(None, false) && taken(Some([127, 0, 0, 1]), false) && !taken(Some([127, 0, 0, 2]), false));
        let _datagrams = UdpSocket::bind(("127.0.0.2", number)).unwrap();
        assert!(taken(None, true) && !taken(Some([127, 0, 0, 3]), true));
    }
}
