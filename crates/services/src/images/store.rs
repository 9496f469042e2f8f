//! The copies of a resource's images on disk, which no prune of an engine reaches.
//!
//! Each file of the archive that `docker save` writes is stored under its SHA-256 digest, so versions share their layers.
//! `VERSION.json` lists the files of one archive. It is written last, and all files are synced before it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use hastmon_config::hex;
use hastmon_sys::files::{self, Replace, replace_file};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The store leaves a tenth of its file system free, or this much on a large one. Votes and volumes share that space.
const MAX_RESERVE: u64 = 4 << 30;
const BUFFER_SIZE: usize = 256 << 10;
/// The limit of a manifest or a configuration in an archive. Registries accept no larger manifest.
const MAX_JSON_SIZE: u64 = 4 << 20;

/// The files of one image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Archive {
    /// See [`Image::settings`](super::image::Image::settings).
    pub(super) settings: String,
    pub(super) files: Vec<(String, Blob)>,
    /// Symbolic links, each with its target.
    pub(super) links: Vec<(String, String)>,
}

impl Archive {
    /// The file with this name, or the one to which a link with this name leads.
    pub(super) fn file(&self, name: &str) -> Option<&Blob> {
        let name = match self.links.iter().find(|(link, _)| link == name) {
            // Each link is in a folder at the top.
            Some((_, target)) => target.trim_start_matches("../"),
            None => name,
        };
        self.files.iter().find(|(own, _)| own == name).map(|(_, blob)| blob)
    }
}

/// The names of the files that an image needs, as the manifest.json of its archive lists them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Contents {
    pub(super) config: String,
    /// An image that has only settings has none.
    pub(super) layers: Option<Vec<String>>,
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Blob {
    pub(super) digest: String,
    pub(super) size: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Store(pub(super) PathBuf);

/// Computes the digest of what passes through.
struct Hashed<R>(R, Sha256);

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.update(buffer.get(..count).unwrap_or_default());
        Ok(count)
    }
}

/// Versions and digests come from other nodes, and become names of files.
fn file_name(digest: &str) -> io::Result<&str> {
    if (1..=64).contains(&digest.len()) && digest.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(digest);
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "a digest is not hexadecimal"))
}

impl Store {
    fn blob_path(&self, digest: &str) -> io::Result<PathBuf> {
        Ok(self.0.join("blobs").join(file_name(digest)?))
    }

    fn archive_path(&self, version: &str) -> io::Result<PathBuf> {
        Ok(self.0.join(format!("{}.json", file_name(version)?)))
    }

    pub(super) fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.0.join("blobs"))
    }

    pub(super) fn has_blob(&self, blob: &Blob) -> bool {
        self.blob_path(&blob.digest).and_then(fs::metadata).is_ok_and(|file| file.len() == blob.size)
    }

    fn listed(&self, version: &str) -> Option<Archive> {
        serde_json::from_slice(&files::read(&self.archive_path(version).ok()?).ok()?).ok()
    }

    /// `None` unless the store has all files and all layers of this version.
    pub(super) fn archive(&self, version: &str) -> Option<Archive> {
        self.listed(version)
            .filter(|archive| archive.files.iter().all(|(_, blob)| self.has_blob(blob)) && self.is_whole(archive))
    }

    /// The archives of all versions.
    pub(super) fn archives(&self) -> impl Iterator<Item = Archive> {
        entries(&self.0).filter_map(|(version, _)| self.archive(&version))
    }

    /// Reads a small file of JSON.
    pub(super) fn json<T: DeserializeOwned>(&self, blob: &Blob) -> Option<T> {
        if blob.size > MAX_JSON_SIZE {
            return None;
        }
        let mut text = Vec::new();
        self.read_blob(blob, |content| content.read_to_end(&mut text).map(drop)).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub(super) fn contents(&self, archive: &Archive) -> Option<Contents> {
        self.json::<Vec<Contents>>(archive.file("manifest.json")?)?.pop()
    }

    /// Whether the archive has each file that it lists. An engine may leave layers out, and still report success.
    pub(super) fn is_whole(&self, archive: &Archive) -> bool {
        match self.contents(archive) {
            Some(Contents { config, layers }) => {
                layers.iter().flatten().chain([&config]).all(|name| archive.file(name).is_some())
            }
            None => archive.file("manifest.json").or(archive.file("index.json")).is_none(),
        }
    }

    /// Records a version whose files are in the store.
    pub(super) fn add(&self, version: &str, archive: &Archive) -> io::Result<()> {
        files::sync_directory(&self.0.join("blobs"))?;
        replace_file(&self.archive_path(version)?, serde_json::to_vec(archive)?, Replace::DURABLE)
    }

    /// Fails unless so many bytes fit beside the reserve.
    pub(super) fn require_space(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.0)?;
        let [size, free] = [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let needed = bytes.saturating_add(MAX_RESERVE.min(size / 10));
        if bytes == 0 || size == 0 || free >= needed {
            return Ok(());
        }
        let why = format!("{} needs {} MB more free space", self.0.display(), (needed - free).div_ceil(1_000_000));
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Stores the next `size` bytes of `content`. One thread at a time may do so.
    pub(super) fn add_blob(&self, content: impl Read, size: u64) -> io::Result<Blob> {
        self.require_space(size)?;
        let new = self.0.join("blobs/new");
        let (mut content, file) = (Hashed(content.take(size), Sha256::new()), File::create(&new)?);
        let mut writer = BufWriter::with_capacity(BUFFER_SIZE, &file);
        let written = io::copy(&mut content, &mut writer).and_then(|copied| {
            if copied == size {
                writer.flush().and_then(|()| file.sync_all())
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
        });
        let blob = Blob { digest: hex(content.1.finalize()), size };
        match written {
            Ok(()) => fs::rename(&new, self.blob_path(&blob.digest)?).map(|()| blob),
            Err(error) => files::remove(&new).and(Err(error)),
        }
    }

    /// Lets `use_it` read a file. A damaged file is removed, so that it is saved or sent again.
    pub(super) fn read_blob(
        &self,
        blob: &Blob,
        use_it: impl FnOnce(&mut dyn Read) -> io::Result<()>,
    ) -> io::Result<()> {
        let path = self.blob_path(&blob.digest)?;
        let mut content = Hashed(File::open(&path)?, Sha256::new());
        use_it(&mut io::BufReader::with_capacity(BUFFER_SIZE, &mut content))?;
        if hex(content.1.finalize()) == blob.digest {
            return Ok(());
        }
        files::remove(&path)?;
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} was damaged", path.display())))
    }

    /// Stores the files of an engine's archive.
    pub(super) fn unpack(&self, tar: impl Read) -> io::Result<Archive> {
        let mut archive = Archive::default();
        for entry in tar::Archive::new(tar).entries()? {
            let entry = entry?;
            let (path, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
            let name = path.to_string_lossy().into_owned();
            if kind.is_symlink() {
                archive.links.push((name, entry.link_name()?.unwrap_or_default().to_string_lossy().into_owned()));
            } else if kind.is_file() {
                // Engines name a layer after its digest.
                let digest = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
                let known = Blob { digest, size: entry.size() };
                let blob = if self.has_blob(&known) { known } else { self.add_blob(entry, known.size)? };
                archive.files.push((name, blob));
            } else if !kind.is_dir() {
                return Err(io::Error::other(format!("{name} in the engine's archive is of an unknown kind")));
            }
        }
        Ok(archive)
    }

    /// Writes the archive for an engine.
    pub(super) fn pack(&self, archive: &Archive, tar: impl Write) -> io::Result<()> {
        let mut builder = tar::Builder::new(BufWriter::with_capacity(BUFFER_SIZE, tar));
        let header = |kind, size| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o644);
            header.set_size(size);
            header
        };
        for (name, blob) in &archive.files {
            let mut header = header(tar::EntryType::Regular, blob.size);
            self.read_blob(blob, |content| builder.append_data(&mut header, name, content))?;
        }
        for (name, target) in &archive.links {
            builder.append_link(&mut header(tar::EntryType::Symlink, 0), name, target)?;
        }
        builder.into_inner()?.flush()
    }

    /// Removes all versions but these, and the files that only they had.
    pub(super) fn retain(&self, versions: &BTreeSet<String>) {
        let mut needed = BTreeSet::new();
        for (version, path) in entries(&self.0) {
            if !versions.contains(&version) && self.archive_path(&version).is_ok_and(|own| own == path) {
                let _ = files::remove(&path);
            }
        }
        for archive in versions.iter().filter_map(|version| self.listed(version)) {
            needed.extend(archive.files.into_iter().map(|(_, blob)| blob.digest));
        }
        for (digest, path) in entries(&self.0.join("blobs")) {
            if !needed.contains(&digest) {
                let _ = files::remove(&path);
            }
        }
    }
}

/// The files in a directory, each with its name up to the extension.
fn entries(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.map(|path| (path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), path))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn new_store() -> (tempfile::TempDir, Store) {
        let directory = tempfile::tempdir().unwrap();
        let store = Store(directory.path().join("images"));
        store.create().unwrap();
        (directory, store)
    }

    pub(in super::super) fn add(store: &Store, version: &str, layers: &[&str]) -> Archive {
        let blob = |text: &&str| store.add_blob(text.as_bytes(), text.len() as u64).unwrap();
        let files = layers.iter().map(blob).map(|blob| (format!("blobs/sha256/{}", blob.digest), blob)).collect();
        let archive = Archive { files, links: vec![("1/layer.tar".into(), "../x.tar".into())], ..Archive::default() };
        store.add(version, &archive).unwrap();
        archive
    }

    #[test]
    fn archive_is_packed_as_it_was_unpacked() {
        let [(_a, first), (_b, second)] = [new_store(), new_store()];
        let (archive, mut tar) = (add(&first, "01", &["base", "app"]), Vec::new());
        first.pack(&archive, &mut tar).unwrap();
        assert_eq!(second.unpack(tar.as_slice()).unwrap(), archive);
        assert!(new_store().1.unpack(&tar[..514]).is_err());
    }

    #[test]
    fn shared_layer_outlasts_the_version_that_is_removed() {
        let (_directory, store) = new_store();
        let (old, new) = (add(&store, "01", &["base", "old"]), add(&store, "02", &["base", "new"]));
        store.retain(&["02".to_owned()].into());
        assert_eq!([store.archive("01"), store.archive("02")], [None, Some(new)]);
        assert!(!store.has_blob(&old.files[1].1));
    }

    #[test]
    fn damaged_layer_is_not_used_and_counts_as_missing() {
        let (_directory, store) = new_store();
        let archive = add(&store, "01", &["base"]);
        fs::write(store.blob_path(&archive.files[0].1.digest).unwrap(), "bose").unwrap();
        assert!(store.pack(&archive, io::sink()).unwrap_err().to_string().ends_with("was damaged"));
        assert_eq!(store.archive("01"), None);
    }

    #[test]
    fn names_from_other_nodes_stay_in_the_store_and_a_full_disk_is_refused() {
        let (_directory, store) = new_store();
        assert!(store.add("../x", &Archive::default()).is_err());
        assert!(!store.has_blob(&Blob { digest: "../../..".into(), size: 4096 }));
        assert_eq!(store.add_blob(io::empty(), u64::MAX).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
