//! Keeps the needed images in the engines and in the store, moves the user's names to them, and removes the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use hastmon_sys::program::now;
use hastmon_sys::sync::lock;

use super::super::client::Client;
use super::super::decide::{Choice, Followed, name_moves};
use super::super::image::Image;
use super::super::plan::Plan;
use super::super::survey::Source;
use super::{Keeper, STATE_FILE, Service};

/// An image is removed this long after it was last needed. A new version that fails usually does so sooner, and the
/// operator then wants the old one.
const KEEP_TIME: Duration = Duration::from_secs(30);
/// The time for downloading an image.
const PULL_TIMEOUT: Duration = Duration::from_secs(10 * 60);

impl Keeper<'_> {
    fn tag(&mut self, client: &Client, image: &str, name: &str) -> Result<(), String> {
        self.catalog.expire();
        client.tag(image, name)
    }

    /// Ensures that the engine and the store have the images for the next start. One failure does not spare the others.
    pub(super) fn keep(&mut self, services: &[Service]) -> Result<(), String> {
        let mut results = Vec::new();
        for service in services {
            let (client, ordered) = (&service.workload.client, self.ordered_for(&service.seen.service).cloned());
            let is_replaced = ordered.as_ref().is_some_and(|image| Some(&image.version) == service.choice.version());
            results.push(match &service.choice {
                _ if is_replaced => Ok(()),
                // No other node needs an image that this one has only found under its name.
                Choice::Image(_) if !self.goal.has_last_started() => Ok(()),
                Choice::Image(image) => self.keep_image(client, image),
                Choice::Recorded(version) => self.keep_version(service, version),
                Choice::Missing | Choice::Skipped => Ok(()),
            });
            results.extend(ordered.map(|image| self.keep_image(client, &image)));
            results.push(self.pull_by_digest(service));
        }
        results.into_iter().collect()
    }

    fn keep_image(&mut self, client: &Client, image: &Image) -> Result<(), String> {
        let name = self.kept.name(&image.version);
        if !self.catalog.find(client, &name)?.is_some_and(|kept| kept.is_like(image)) {
            self.tag(client, &image.id, &name)?;
        }
        if self.kept.store.archive(&image.version).is_some_and(|archive| archive.settings == image.settings) {
            return Ok(());
        }
        // The images that are arriving may include this one.
        let Ok(_writing) = self.needs.try_lock() else { return Ok(()) };
        self.kept.save(client, image).map_err(|why| format!("the image {name} cannot be saved: {why}"))
    }

    fn keep_version(&mut self, Service { workload, seen, .. }: &Service, version: &str) -> Result<(), String> {
        let client = &workload.client;
        let own = self.catalog.find(client, &self.kept.name(version))?;
        let own = own.into_iter().chain(seen.named.clone()).find(|image| image.version == version);
        let (archive, is_new) = (self.kept.store.archive(version), self.to_load.remove(version));
        match (own, archive) {
            (Some(own), None) => self.keep_image(client, &own),
            (Some(own), Some(archive)) if own.settings == archive.settings => self.keep_image(client, &own),
            // Docker and Podman may show the same settings differently.
            (Some(_), Some(_)) if !is_new && self.catalog.find(client, &self.kept.name(version))?.is_some() => Ok(()),
            _ => {
                self.catalog.expire();
                self.kept.load(client, version).map(drop)
            }
        }
    }

    /// A unit that names a digest accepts only an image from a registry. The digest guarantees the version.
    fn pull_by_digest(&mut self, Service { workload, seen, .. }: &Service) -> Result<(), String> {
        match (&workload.source, &seen.name) {
            (Source::Unit(_), Some(name)) if name.contains('@') && seen.named.is_none() && self.goal.is_standby() => {
                self.catalog.expire();
                let pulled = workload.client.run_within(&["pull", "--quiet", "--", name], PULL_TIMEOUT);
                pulled.map(drop).map_err(|why| format!("{} names its image by a digest, and {why}", seen.service))
            }
            _ => Ok(()),
        }
    }

    /// Moves the user's names to the versions that have started successfully.
    pub(super) fn move_names(&mut self, services: &mut [Service]) -> Result<(), String> {
        for service in services.iter_mut() {
            if self.memory.manifest.is_up {
                self.restore_name(service)?;
                self.follow(service)?;
            }
            // A pull on the primary is no order for a later switchover back to this node.
            if let (true, Some(followed)) =
                (self.goal.has_last_started(), self.memory.followed.get_mut(&service.seen.service))
            {
                followed.named = service.seen.named.as_ref().map(|image| image.version.clone());
            }
        }
        self.memory.followed.retain(|known, _| services.iter().any(|it| it.seen.service == *known));
        Ok(())
    }

    /// Reverses [`Plan::assign_names`].
    fn restore_name(&mut self, Service { workload, seen, .. }: &Service) -> Result<(), String> {
        let (Source::Unit(_), Some(name)) = (&workload.source, &seen.name) else { return Ok(()) };
        let displaced = self.kept.displaced_name(name);
        if (seen.running.is_some() || self.goal.is_standby())
            && self.catalog.find(&workload.client, &displaced)?.is_some()
        {
            self.tag(&workload.client, &displaced, name)?;
            workload.client.untag(&displaced);
        }
        Ok(())
    }

    fn follow(&mut self, Service { workload, seen, choice, .. }: &mut Service) -> Result<(), String> {
        let entry =
            self.memory.manifest.entries.get(&seen.service).filter(|entry| Some(&entry.version) == choice.version());
        let (Some(entry), client) = (entry.cloned(), &workload.client) else { return Ok(()) };
        let Some(kept) = self.catalog.find(client, &self.kept.name(&entry.version))? else { return Ok(()) };
        let before = self.memory.followed.get(&seen.service).cloned();
        let mut followed = before.clone().unwrap_or_default();
        if let Some(old) = followed.created_name.take_if(|old| Some(&*old) != entry.name.as_ref()) {
            self.catalog.expire();
            client.untag(&old);
        }
        if let Some(name) = entry.name.filter(|name| Image::is_tag(name) && !entry.is_outrun) {
            match self.catalog.find(client, &name)? {
                None => {
                    self.tag(client, &kept.id, &name)?;
                    followed.created_name = Some(name);
                }
                Some(present) if name_moves(&present, &kept, before.as_ref(), self.goal.has_last_started()) => {
                    // Another stack of this host may run a later version under the same name.
                    let is_former = before.as_ref().is_some_and(|before| before.version == present.version);
                    let users = ["ps", "-q", &format!("--filter=ancestor={}", present.id)];
                    followed.foreign =
                        (!is_former && !client.run(&users)?.trim().is_empty()).then_some(present.version);
                    if followed.foreign.is_none() {
                        self.tag(client, &kept.id, &name)?;
                    }
                }
                Some(_) => {}
            }
        }
        seen.named = seen.name.as_ref().map_or(Ok(None), |name| self.catalog.find(client, name))?;
        if (&followed.version, &followed.settings) != (&kept.version, &kept.settings) {
            let named = seen.named.as_ref().map(|image| image.version.clone());
            followed = Followed { version: kept.version, settings: kept.settings, named, ..followed };
        }
        self.memory.followed.insert(seen.service.clone(), followed);
        Ok(())
    }

    pub(super) fn remove_unneeded(&mut self, services: &[Service], recorded: &BTreeMap<String, String>) {
        let Ok(mut needs) = self.needs.try_lock() else { return };
        let own =
            services.iter().filter_map(|it| it.choice.version()).chain(self.ordered().map(|image| &image.version));
        let followed = self.memory.followed.values().map(|followed| &followed.version);
        needs.extend(own.chain(followed).chain(recorded.values()).map(|version| (version.clone(), now())));
        needs.retain(|_, at| now() < *at + KEEP_TIME);
        let versions: BTreeSet<String> = needs.keys().cloned().collect();
        self.catalog.lists().for_each(|(client, list)| self.kept.retain(client, list, &versions));
        // The layers of an interrupted transfer stay until it is repeated.
        if recorded.values().all(|version| self.kept.store.archive(version).is_some()) {
            self.kept.store.retain(&versions);
        }
    }

    /// Removes all that hastmon has kept. The user's names stay.
    pub(super) fn forget(&self) {
        let _writing = lock(&self.needs);
        self.catalog.lists().for_each(|(client, list)| self.kept.retain(client, list, &BTreeSet::new()));
        self.kept.store.retain(&BTreeSet::new());
        Plan::remove(&self.goal.resource);
        let directory = &self.goal.directory;
        // Saved logs keep the directory.
        let _ = fs::remove_file(directory.join(STATE_FILE))
            .and(fs::remove_dir(directory.join("blobs")))
            .and(fs::remove_dir(directory));
    }
}
