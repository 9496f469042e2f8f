//! Creates the containers of a stack with the planned images, and starts nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use hastmon_sys::program::now;

use super::start::RETRY_TIME;
use super::{QUERY_TIMEOUT, Stack, after};
use crate::compose::derived::{self, Replacements};
use crate::compose::model::{Model, Service};
use crate::compose::networks;
use crate::compose::phases::Phase;
use crate::compose::record::Fact;
use crate::compose::relay::{self, HostNames};
use crate::container::Container;
use crate::images::{Image, Plan};

impl Stack {
    pub(super) fn is_skipped(&self, plan: &Plan, service: &Service) -> bool {
        plan.skipped.contains(&format!("{}{}", self.prefix, service.name))
    }

    /// The planned image of each service and of its jobs, with a name that refers to it.
    pub(super) fn images(
        &self,
        plan: &Plan,
        model: &Model,
        services: &[&Service],
    ) -> Result<BTreeMap<String, (String, Image)>, String> {
        let named = model.image_names(services);
        let keyed: Vec<(String, &str)> =
            named.iter().map(|(service, name)| (format!("{}{service}", self.prefix), *name)).collect();
        Ok(named.into_keys().zip(plan.images(&self.engine.client(), &keyed)?).collect())
    }

    /// `compose up` with the files of the present start, and without a download or a build.
    pub(super) fn compose_up(&self, model: &Model, socket: Option<&Path>) -> Command {
        let derived = self.record.path(Fact::Override);
        let mut command = self.engine.compose_through(socket, self.record.has(Fact::Override).then_some(&derived));
        command.args(["up", "--no-build"]);
        // Podman has this in the override file.
        if model.may_pull && !self.engine.is_podman() {
            command.arg("--pull=never");
        }
        command
    }

    /// Creates the missing containers, and replaces outdated ones unless the stack has been started. They are on record and
    /// have no restart policy afterwards. `held` are the services that somebody has stopped.
    pub(super) fn create(&self, before: &[Container], held: &[String]) -> Result<(), String> {
        let (model, plan) = (self.model(before)?, Plan::read(&self.resource)?);
        let is_repair = self.record.has(Fact::Services) || before.iter().any(Container::is_alive);
        let services: Vec<&Service> = model.services.iter().filter(|it| !self.is_skipped(&plan, it)).collect();
        let wanted: Vec<&Service> = services.iter().copied().filter(|it| !held.contains(&it.name)).collect();
        let (images, names) = (self.images(&plan, model, &services)?, model.image_names(&services));
        let others = images.iter().filter(|(service, (name, _))| names.get(*service) != Some(&name.as_str()));
        let replacements: Replacements = others.map(|(service, (name, _))| (service.clone(), name.clone())).collect();
        let is_other = |it: &Container| {
            !it.is_one_off && images.get(&it.service).is_some_and(|(_, image)| !plan.has_version(&it.image_id, image))
        };
        let is_renamed = |it: &Container| {
            replacements.get(&it.service).is_some_and(|name| !Image::is_same_name(name, &it.image_name))
        };
        let mut options = vec!["--no-start"];
        if !before.iter().any(Container::is_alive) && self.has_lost_network(before)? {
            options.push("--force-recreate");
        } else if is_repair || (before.iter().any(is_renamed) && !before.iter().any(is_other)) {
            // A moved name is no reason to replace a container, as it is none at a reboot.
            options.push("--no-recreate");
        } else if self.engine.is_podman() && before.iter().any(is_other) {
            // podman-compose does not notice a new image under the same name.
            options.push("--force-recreate");
        }
        if wanted.len() < model.services.len() {
            options.push("--no-deps");
            options.extend(wanted.iter().map(|service| service.name.as_str()));
        }
        self.remove_rehearsed()?;
        networks::provide(&self.engine, model, &plan.surroundings, after(QUERY_TIMEOUT))?;
        let output = self.run_compose(model, &plan, &replacements, &options)?;

        let (containers, engine) = (self.observe(after(QUERY_TIMEOUT))?, self.engine.name());
        if let Some(Service { name, .. }) =
            wanted.iter().find(|service| containers.iter().all(|it| it.service != service.name))
        {
            return Err(format!(
                "service {name} has no container from this directory. If the stack was moved, run {engine} compose down: {output}"
            ));
        }
        let was_there = |it: &Container| is_repair && before.iter().any(|old| old.id == it.id);
        if let Some(Container { name, .. }) = containers.iter().find(|it| is_other(it) && !was_there(it)) {
            return Err(format!("container {name} was not created from the recorded image"));
        }
        if self.record.has(Fact::MayStart) {
            return Err(format!("{engine} update cannot remove the restart policy of its containers"));
        }
        self.set_phase(Phase::Waiting, &containers, |it| {
            !it.is_alive() && wanted.iter().any(|service| service.name == it.service)
        })?;
        if !before.iter().any(Container::is_alive) {
            self.record.write(Fact::RetriesUntil, &(now() + RETRY_TIME.max(self.limit)))?;
        }
        self.note_own_action();
        self.record.write(Fact::Services, &services)
    }

    /// Docker cannot start a container whose network was pruned, even after Compose has created another one.
    fn has_lost_network(&self, containers: &[Container]) -> Result<bool, String> {
        if containers.is_empty() || self.engine.is_podman() {
            return Ok(false);
        }
        let present = self.engine.run(&["network", "ls", "-q", "--no-trunc"], &[], after(QUERY_TIMEOUT))?;
        Ok(containers.iter().flat_map(|container| &container.network_ids).any(|id| !present.contains(id)))
    }

    fn run_compose(
        &self,
        model: &Model,
        plan: &Plan,
        images: &Replacements,
        options: &[&str],
    ) -> Result<String, String> {
        let own =
            plan.surroundings.host_names.iter().filter_map(|(key, name)| Some((key.strip_prefix(&self.prefix)?, name)));
        let host_names: HostNames = own.map(|(key, name)| (key.to_owned(), name.clone())).collect();
        let run = |command: &mut Command| self.engine.compose(command.args(options), &model.values(), None);
        if self.engine.is_podman() {
            self.record.write(Fact::Override, &derived::podman_override(model, images, &host_names))?;
            return run(&mut self.compose_up(model, None));
        }
        if images.is_empty() {
            self.record.remove(Fact::Override)?;
        } else {
            self.record.write(Fact::Override, &derived::with_images(model, images))?;
        }
        let Some(engine) = self.engine.socket(after(QUERY_TIMEOUT)) else {
            return run(&mut self.compose_up(model, None));
        };
        // The path of a socket is limited to 107 bytes, and this one must not depend on the stack's.
        let socket =
            hastmon_part::names::run_directory().join(format!("hastmon/compose-{}.sock", rustix::thread::gettid()));
        let relayed = || run(&mut self.compose_up(model, Some(&socket)));
        relay::serve(&socket, &engine, host_names, relayed)
            .map_err(|error| format!("cannot use {}: {error}", socket.display()))?
    }
}
