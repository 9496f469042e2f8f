//! The files that make the next daemon release held clients. There is one for each proxy that may hold any.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use hastmon_core::config::ClientProxy;
use hastmon_parts::files::{self, Replace, replace_file};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::os::thread;
use crate::store::note;

const PREFIX: &str = "client-hold-";
const SUFFIX: &str = ".json";
/// A slow disk must not prevent the move away from it.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Everything needed to release a proxy, even if its line has left the configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) node: String,
    pub(super) resource: String,
    pub(super) proxy: ClientProxy,
}

impl Record {
    /// The names of the resource and the proxy.
    pub(super) fn key(&self) -> (String, String) {
        (self.resource.clone(), self.proxy.to_string())
    }

    fn path(&self, statedir: &Path) -> PathBuf {
        let digest = Sha256::digest(format!("{}\n{}", self.resource, self.proxy));
        statedir.join(format!("{PREFIX}{digest:.16x}{SUFFIX}"))
    }

    pub(super) async fn save(&self, statedir: &Path) -> io::Result<()> {
        let (path, text) = (self.path(statedir), serde_json::to_vec(self)?);
        on_disk(move || replace_file(&path, text, Replace::DURABLE)).await
    }

    /// A file that remains only causes another release.
    pub(super) async fn remove(&self, statedir: &Path) {
        let path = self.path(statedir);
        let _ = on_disk(move || files::remove(&path)).await;
    }

    /// All records with their age. Blocks.
    pub(super) fn load_all(statedir: &Path) -> Vec<(Self, Duration)> {
        let is_record = |name: &str| name.starts_with(PREFIX) && name.ends_with(SUFFIX);
        let load = |file: fs::DirEntry| {
            let record =
                note::read(&file.path()).and_then(|(text, age)| Some((serde_json::from_str(&text).ok()?, age)));
            if record.is_none() {
                log::error!("cannot read {}: check that no proxy holds clients, and remove it", file.path().display());
            }
            record
        };
        let files = fs::read_dir(statedir).into_iter().flatten().flatten();
        files.filter(|file| file.file_name().to_str().is_some_and(is_record)).filter_map(load).collect()
    }
}

async fn on_disk(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    tokio::time::timeout(DISK_TIMEOUT, thread::run("client hold", work)).await??
}
