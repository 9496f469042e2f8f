//! The images of the engines during one look of the helper. An engine is asked about an image again only after its list
//! has changed, so an idle look costs one call.

use std::collections::BTreeMap;

use super::client::Client;
use super::decide::{Memory, Seen};
use super::image::Image;
use super::kept::Kept;
use super::survey::{Source, Survey, Workload};

struct Engine {
    client: Client,
    list: String,
    /// The list was read in this look, and the helper has changed nothing since.
    is_current: bool,
    found: BTreeMap<String, Option<Image>>,
}

#[derive(Default)]
pub(super) struct Catalog(Vec<Engine>);

impl Catalog {
    /// Call this before a look, and after each change to an engine.
    pub(super) fn expire(&mut self) {
        self.0.iter_mut().for_each(|engine| engine.is_current = false);
    }

    fn engine(&mut self, client: &Client) -> Result<&mut Engine, String> {
        if self.0.iter().all(|engine| engine.client != *client) {
            self.0.push(Engine {
                client: client.clone(),
                list: String::new(),
                is_current: false,
                found: BTreeMap::new(),
            });
        }
        let engine = self.0.iter_mut().find(|engine| engine.client == *client).ok_or("the engine is unknown")?;
        if !engine.is_current {
            let list = client.list()?;
            if list != engine.list {
                engine.found.clear();
            }
            (engine.list, engine.is_current) = (list, true);
        }
        Ok(engine)
    }

    pub(super) fn find(&mut self, client: &Client, name: &str) -> Result<Option<Image>, String> {
        let engine = self.engine(client)?;
        if !engine.found.contains_key(name) {
            engine.found.insert(name.to_owned(), client.find(name)?);
        }
        Ok(engine.found.get(name).cloned().flatten())
    }

    /// Each engine that a look has used, with its last list.
    pub(super) fn lists(&self) -> impl Iterator<Item = (&Client, &str)> {
        self.0.iter().map(|engine| (&engine.client, engine.list.as_str()))
    }

    /// Collects the facts about the services of one part. `counts`: its containers show the versions that count.
    pub(super) fn see(
        &mut self,
        survey: &Survey,
        counts: bool,
        (kept, memory): (&Kept, &Memory),
        recorded: &BTreeMap<String, String>,
    ) -> Result<Vec<Seen>, String> {
        // If a recorded service has left the file, a new one may have taken its place.
        let mut own = recorded.keys().filter(|service| service.starts_with(&survey.prefix)).peekable();
        let is_intact =
            own.peek().is_some() && own.all(|service| survey.workloads.iter().any(|it| it.service == *service));
        let mut all = Vec::new();
        for workload in &survey.workloads {
            let Workload { service, client, source, .. } = workload;
            let recorded = recorded.get(service).cloned();
            let counts = counts || *source == Source::Container;
            let running = if counts { self.running(workload, kept, memory)? } else { None };
            let wanted = running.as_ref().map(|image| &image.version).or(recorded.as_ref());
            let (name, is_certain) = self.name(workload, memory, wanted)?;
            let named = name.as_ref().map_or(Ok(None), |name| self.find(client, name))?;
            let mut has_recorded = false;
            if let Some(version) = &recorded {
                let is_kept =
                    kept.store.archive(version).is_some() || self.find(client, &kept.name(version))?.is_some();
                has_recorded = (is_kept && is_certain) || named.as_ref().is_some_and(|named| named.version == *version);
            }
            let is_unstarted =
                is_intact && recorded.is_none() && !workload.is_started && matches!(source, Source::Stack(_));
            all.push(Seen { service: service.clone(), name, named, running, recorded, has_recorded, is_unstarted });
        }
        Ok(all)
    }

    /// The image of a container. The containerd store forgets it when its last name moves.
    fn running(&mut self, workload: &Workload, kept: &Kept, memory: &Memory) -> Result<Option<Image>, String> {
        let Some((id, _)) = &workload.container else { return Ok(None) };
        if let Some(image) = self.find(&workload.client, id)? {
            return Ok(Some(image));
        }
        match memory.manifest.entries.get(&workload.service) {
            Some(entry) if entry.id.as_ref() == Some(id) => self.find(&workload.client, &kept.name(&entry.version)),
            _ => Ok(None),
        }
    }

    /// The name by which a start refers to the image, and whether hastmon can make that start use another one.
    fn name(
        &mut self,
        workload: &Workload,
        memory: &Memory,
        wanted: Option<&String>,
    ) -> Result<(Option<String>, bool), String> {
        let words = match &workload.source {
            Source::Stack(name) => return Ok((Some(name.clone()), true)),
            Source::Container => return Ok((None, false)),
            Source::Unit(words) => words,
        };
        // A container shows which word is the image. A unit that lacks this word would start something else.
        let of_primary = memory.manifest.entries.get(&workload.service).and_then(|entry| entry.name.as_ref());
        for used in workload.container.iter().map(|(_, name)| name).chain(of_primary) {
            if let Some(word) = words.iter().find(|word| Image::is_same_name(word, used)) {
                let is_certain = Image::is_tag(word) && of_primary.is_none_or(|name| Image::is_same_name(name, word));
                return Ok((Some(word.clone()), is_certain));
            }
        }
        let mut first = None;
        for word in words {
            match self.find(&workload.client, word)? {
                Some(image) if Some(&image.version) == wanted => return Ok((Some(word.clone()), false)),
                Some(_) => first = first.or(Some(word.clone())),
                None => {}
            }
        }
        Ok((first, false))
    }
}
