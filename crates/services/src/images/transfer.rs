//! Sends images from one store to another. The sender offers its archives, the receiver names the files that it lacks,
//! and confirms them once they are on its disk. Each message is a line of JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::decide::Manifest;
use super::store::{Archive, Blob, Store};

/// The name of the streams.
pub(super) const SERVICE: &str = "images";
/// Enough for 256 images with 128 layers each.
const MAX_MESSAGE_LEN: u64 = 32 << 20;
/// A node that is silent for longer has failed. Its engine may need minutes to load a large image.
const SILENCE_LIMIT: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offer {
    /// An image runs only on the kind of processor for which it was built.
    pub(super) architecture: String,
    /// Only the node that has last started the resource sends one.
    pub(super) manifest: Option<Manifest>,
    /// By version.
    pub(super) archives: BTreeMap<String, Archive>,
}

/// The bytes that were sent, and those that are to be sent.
#[derive(Default)]
pub(super) struct Progress(pub(super) AtomicU64, pub(super) AtomicU64);

struct Connection<'a>(BufReader<&'a UnixStream>);

impl<'a> Connection<'a> {
    fn new(socket: &'a UnixStream) -> io::Result<Self> {
        socket.set_read_timeout(Some(SILENCE_LIMIT))?;
        socket.set_write_timeout(Some(SILENCE_LIMIT))?;
        Ok(Self(BufReader::new(socket)))
    }

    fn write(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.0.get_mut().write_all((serde_json::to_string(message)? + "\n").as_bytes())
    }

    fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = String::new();
        if (&mut self.0).take(MAX_MESSAGE_LEN).read_line(&mut line)? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection has ended"));
        }
        Ok(serde_json::from_str(&line)?)
    }

    fn read_reply<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        self.read::<Result<T, String>>()?.map_err(io::Error::other)
    }

    fn reply<T: Serialize>(&mut self, result: io::Result<T>) -> io::Result<T> {
        self.write(&result.as_ref().map_err(ToString::to_string))?;
        result
    }
}

/// Returns once the receiver has all offered archives.
pub(super) fn send(socket: &UnixStream, store: &Store, offer: &Offer, progress: &Progress) -> io::Result<()> {
    let mut connection = Connection::new(socket)?;
    connection.write(offer)?;
    let wanted: Vec<Blob> = connection.read_reply()?;
    progress.1.store(size_of(&wanted), Ordering::Relaxed);
    for blob in &wanted {
        store.read_blob(blob, |content| {
            loop {
                match io::copy(&mut content.take(1 << 20), connection.0.get_mut())? {
                    0 => return Ok(()),
                    count => progress.0.fetch_add(count, Ordering::Relaxed),
                };
            }
        })?;
    }
    connection.read_reply()
}

fn size_of(blobs: &[Blob]) -> u64 {
    blobs.iter().fold(0, |sum, blob| sum.saturating_add(blob.size))
}

/// Stores the offered archives. `accept` then gets the offer and the versions that have changed, and the sender waits for it.
pub(super) fn receive(
    socket: &UnixStream,
    store: &Store,
    accept: impl FnOnce(Offer, BTreeSet<String>),
) -> io::Result<()> {
    let mut connection = Connection::new(socket)?;
    let offer: Offer = connection.read()?;
    let mut new = offer.archives.clone();
    new.retain(|version, archive| store.archive(version).is_none_or(|own| own.settings != archive.settings));
    let wanted = connection.reply(missing(store, &offer.architecture, &new))?;
    let mut stored = wanted.iter().try_for_each(|blob| {
        let received = store.add_blob(&mut connection.0, blob.size)?;
        if received == *blob { Ok(()) } else { Err(io::Error::other("a layer has arrived damaged")) }
    });
    stored = stored.and_then(|()| new.iter().try_for_each(|(version, archive)| store.add(version, archive)));
    if stored.is_ok() {
        accept(offer, new.into_keys().collect());
    }
    connection.reply(stored)
}

fn missing(store: &Store, architecture: &str, archives: &BTreeMap<String, Archive>) -> io::Result<Vec<Blob>> {
    let own = std::env::consts::ARCH;
    if architecture != own {
        return Err(io::Error::other(format!("its processor ({own}) cannot run the images of the primary")));
    }
    let all: BTreeSet<&Blob> = archives.values().flat_map(|archive| &archive.files).map(|(_, blob)| blob).collect();
    let wanted: Vec<Blob> = all.into_iter().filter(|blob| !store.has_blob(blob)).cloned().collect();
    // The engine needs as much again, usually on the same file system.
    store.require_space(size_of(&wanted).saturating_mul(2)).map(|()| wanted)
}

#[cfg(test)]
mod tests {
    use super::super::store::tests::{add, new_store};
    use super::*;

    /// Returns the bytes that were sent.
    fn copy(from: &Store, to: &Store, version: &str, architecture: &str) -> io::Result<u64> {
        let archives = [(version.to_owned(), from.archive(version).unwrap())].into();
        let offer = Offer { architecture: architecture.into(), manifest: None, archives };
        let ((near, far), progress) = (UnixStream::pair().unwrap(), Progress::default());
        std::thread::scope(|scope| {
            scope.spawn(move || receive(&far, to, |_, _| {}));
            let sent = send(&near, from, &offer, &progress);
            drop(near);
            sent
        })?;
        Ok(progress.0.into_inner())
    }

    #[test]
    fn upgrade_sends_only_the_layers_that_the_receiver_lacks() {
        let [(_a, primary), (_b, standby)] = [new_store(), new_store()];
        add(&primary, "01", &["a large base", "v1"]);
        let new = add(&primary, "02", &["a large base", "v2.0"]);
        let sent = ["01", "02", "02"].map(|version| copy(&primary, &standby, version, std::env::consts::ARCH).unwrap());
        assert_eq!(sent, [14, 4, 0]);
        assert_eq!(standby.archive("02"), Some(new));
    }

    #[test]
    fn damaged_layer_and_image_for_another_processor_are_not_stored() {
        let [(_a, primary), (_b, standby)] = [new_store(), new_store()];
        let archive = add(&primary, "01", &["base"]);
        assert!(copy(&primary, &standby, "01", "vax").unwrap_err().to_string().contains("cannot run the images"));
        std::fs::write(primary.0.join("blobs").join(&archive.files[0].1.digest), "bose").unwrap();
        assert!(copy(&primary, &standby, "01", std::env::consts::ARCH).is_err());
        assert_eq!(standby.archive("01"), None);
    }
}
