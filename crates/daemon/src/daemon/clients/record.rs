//! The files that make the next daemon release held clients. There is one for each proxy that may hold any.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use hastmon_core::client_hold::Record;
use hastmon_host::os::thread;
use hastmon_host::store::note;
use hastmon_sys::files::{self, Replace, replace_file};

/// A slow disk must not prevent the move away from it.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn save(statedir: &Path, record: &Record) -> io::Result<()> {
    let (path, text) = (statedir.join(record.file_name()), serde_json::to_vec(record)?);
    on_disk(move || replace_file(&path, text, Replace::DURABLE)).await
}

pub(super) async fn exists(statedir: &Path, record: &Record) -> io::Result<bool> {
    let path = statedir.join(record.file_name());
    on_disk(move || path.try_exists()).await
}

pub(super) async fn remove(statedir: &Path, record: &Record) -> io::Result<()> {
    let path = statedir.join(record.file_name());
    on_disk(move || files::remove(&path)).await
}

/// All records with their age. An unreadable one is replaced by the `configured` one with its file name. Blocks.
pub(super) fn load_all(statedir: &Path, configured: &[Record]) -> io::Result<Vec<(Record, Duration)>> {
    let load = |name: String| {
        let path = statedir.join(&name);
        let stored = note::read(&path).and_then(|(text, age)| Some((serde_json::from_str(&text).ok()?, age)));
        if stored.is_some() {
            return stored;
        }
        let record = configured.iter().find(|record| record.file_name() == name);
        match record {
            Some(record) => log::warn!("cannot read {}; releasing {} in any case", path.display(), record.proxy),
            None => log::error!("cannot read {}: check that no proxy holds clients, and remove it", path.display()),
        }
        record.map(|record| (record.clone(), Duration::ZERO))
    };
    let files: Vec<_> = match fs::read_dir(statedir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        files => files?.collect::<io::Result<_>>()?,
    };
    let names = files.iter().filter_map(|file| file.file_name().into_string().ok());
    Ok(names.filter(|name| Record::is_file_name(name)).filter_map(load).collect())
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::time::timeout(DISK_TIMEOUT, thread::run("client hold", work)).await??
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{ClientProxy, ProxyControl};

    use super::*;

    #[test]
    fn unreadable_record_of_a_configured_proxy_is_recovered() {
        let record = |path: &str| {
            let (control, wait) = (ProxyControl::Script(path.into()), Duration::from_secs(1));
            let proxy = ClientProxy { control, wait, limit: wait * 2, is_optional: false };
            Record { node: "a".into(), resource: "db".into(), proxy }
        };
        let [torn, unconfigured, never_held] = ["/torn", "/unconfigured", "/never-held"].map(record);
        let dir = tempfile::tempdir().unwrap();
        note::write(&dir.path().join(torn.file_name()), "{\"node").unwrap();
        note::write(&dir.path().join(unconfigured.file_name()), &serde_json::to_string(&unconfigured).unwrap())
            .unwrap();
        let mut found: Vec<_> =
            load_all(dir.path(), &[torn.clone(), never_held]).unwrap().into_iter().map(|of| of.0).collect();
        found.sort_by_key(Record::key);
        assert_eq!(found, [torn, unconfigured]);
    }
}
