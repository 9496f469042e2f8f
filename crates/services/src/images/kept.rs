//! hastmon's own name for each version in an engine, and the ways between the engine and the store.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::process::{Child, Stdio};

use hastmon_config::hex;
use hastmon_sys::program::last_lines;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::client::Client;
use super::image::Image;
use super::layers;
use super::store::{Archive, Store};

/// With this registry in its name, no engine asks the network for an image that it lacks.
const PREFIX: &str = "localhost/hastmon/";
/// Begins the tag of an image whose name a start has given to the recorded version.
const DISPLACED: &str = "displaced-";
/// The length of a resource's name in the names of its images.
const MAX_NAME_LEN: usize = 40;

/// The images of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept {
    repository: String,
    pub(super) store: Store,
}

fn short_digest(text: &str) -> String {
    hex(Sha256::digest(text).into_iter().take(4))
}

impl Kept {
    pub(super) fn new(resource: &str, store: Store) -> Self {
        let mut name: String = resource.chars().filter(char::is_ascii_alphanumeric).take(MAX_NAME_LEN).collect();
        name.make_ascii_lowercase();
        if name != resource {
            name += &short_digest(resource);
        }
        Self { repository: format!("{PREFIX}{name}"), store }
    }

    pub(super) fn is_own_name(name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    pub(super) fn name(&self, version: &str) -> String {
        format!("{}:{version}", self.repository)
    }

    pub(super) fn displaced_name(&self, name: &str) -> String {
        self.name(&format!("{DISPLACED}{}", short_digest(name)))
    }

    /// The image under hastmon's name, which is loaded from the store if the engine has lost it.
    pub(super) fn provide(&self, client: &Client, version: &str) -> Result<Option<Image>, String> {
        match client.find(&self.name(version))? {
            Some(image) if image.version == version => Ok(Some(image)),
            _ => self.load(client, version),
        }
    }

    /// Gives the engine the image from the store. `None` if the store lacks it.
    pub(super) fn load(&self, client: &Client, version: &str) -> Result<Option<Image>, String> {
        let Some(archive) = self.store.archive(version) else { return Ok(None) };
        self.load_archive(client, version, &archive).map(Some)
    }

    fn load_archive(&self, client: &Client, version: &str, archive: &Archive) -> Result<Image, String> {
        let mut command = client.command(&["image", "load", "--quiet"]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        finish(child, |child| self.store.pack(archive, child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?))
            .map_err(|why| format!("{} cannot load the image {}: {why}", client.name, self.name(version)))?;
        match client.find(&self.name(version))? {
            Some(image) if image.version == version => Ok(image),
            _ => Err(format!("{} has loaded another image than {}", client.name, self.name(version))),
        }
    }

    /// Copies an image that has hastmon's name into the store. It counts as kept only with all its layers.
    pub(super) fn save(&self, client: &Client, image: &Image) -> Result<(), String> {
        let name = self.name(&image.version);
        let mut archive = self.export(client, &name)?;
        if !self.store.is_whole(&archive) {
            let supplement = layers::supplement(&self.store, &archive, &name, &image.layers);
            if let Some(supplement) = supplement.map_err(|error| error.to_string())? {
                self.load_archive(client, &image.version, &supplement)?;
                archive = self.export(client, &name)?;
            }
        }
        if !self.store.is_whole(&archive) {
            return Err(format!("{} leaves layers out. Pull it again with Docker 29.9 or later", client.name));
        }
        let archive = Archive { settings: image.settings.clone(), ..archive };
        self.store.add(&image.version, &archive).map_err(|error| error.to_string())
    }

    fn export(&self, client: &Client, name: &str) -> Result<Archive, String> {
        let mut command = client.command(&["image", "save", name]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        finish(child, |child| {
            let mut output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
            let archive = self.store.unpack(&mut output)?;
            io::copy(&mut output, &mut io::sink()).map(|_| archive)
        })
    }

    /// Removes hastmon's names of all other versions from an engine with this [list](Client::list).
    pub(super) fn retain(&self, client: &Client, list: &str, versions: &BTreeSet<String>) {
        for name in list.lines().filter_map(|line| line.split(' ').next()) {
            if let Some(tag) = name.strip_prefix(&self.name(""))
                && !versions.contains(tag)
                && (versions.is_empty() || !tag.starts_with(DISPLACED))
            {
                client.untag(name);
            }
        }
    }
}

/// Exchanges an archive with a client, and waits for its end. `exchange` closes the pipe.
fn finish<T>(child: io::Result<Child>, exchange: impl FnOnce(&mut Child) -> io::Result<T>) -> Result<T, String> {
    let mut child = child.map_err(|error| error.to_string())?;
    let (result, mut errors) = (exchange(&mut child), String::new());
    if let Some(mut pipe) = child.stderr.take() {
        let _ = pipe.read_to_string(&mut errors);
    }
    let has_succeeded = child.wait().is_ok_and(|status| status.success());
    match result {
        Ok(value) if has_succeeded => Ok(value),
        Err(error)
            if has_succeeded || !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof) =>
        {
            Err(error.to_string())
        }
        _ => Err(last_lines(&errors)),
    }
}
