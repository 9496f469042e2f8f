//! Compares the configuration of a service between the hosts. A standby with only a package's defaults starts the
//! service without an error, and serves nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use hastmon_core::config::word;
use rustix::fs::{Mode, OFlags};
use sha2::{Digest as _, Sha256};

use super::places::{is_disposable, is_of_host};

/// Configuration is far smaller than these limits. Of anything larger, such as a media library, only the presence counts.
const MAX_ENTRIES: usize = 5000;
const MAX_BYTES: u64 = 16 << 20;
const LARGE: &str = "large";
/// Begins the names of hastmon's own drop-ins, which depend on the role.
const OWN_FILES: &str = "zz-hastmon";
/// These directories in /var/lib belong to an engine or to the host, not to an application.
const NOT_PACKAGES: [&str; 4] = ["containers", "docker", "private", "systemd"];

/// Each path with the digest of its content, or `None` if it has no file.
pub type Settings = BTreeMap<String, Option<String>>;

/// The configuration of a package that keeps its data in /var/lib/NAME. No unit names that of a web application.
pub(super) fn of_package(data: &str) -> Option<PathBuf> {
    let name = data.strip_prefix("/var/lib/")?.split('/').next()?;
    (!NOT_PACKAGES.contains(&name)).then(|| Path::new("/etc").join(name))
}

/// The digests of these paths on this host. Everything below `settled` is left out.
pub(super) fn survey(paths: &[PathBuf], settled: &[PathBuf]) -> Settings {
    let own = paths.iter().filter(|path| !is_of_host(path) && !is_settled(path, settled));
    own.map(|path| (path.display().to_string(), digest(path, settled))).collect()
}

fn is_settled(path: &Path, settled: &[PathBuf]) -> bool {
    let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    settled.iter().any(|directory| real.starts_with(directory))
}

fn digest(root: &Path, settled: &[PathBuf]) -> Option<String> {
    let (mut pending, mut digest, mut room) = (BTreeSet::from([root.to_owned()]), None::<Sha256>, MAX_BYTES);
    for _ in 0..MAX_ENTRIES {
        let Some(path) = pending.pop_first() else { return digest.map(|digest| format!("{:x}", digest.finalize())) };
        let name = path.strip_prefix(root).unwrap_or(&path);
        if is_disposable(name) || name.to_string_lossy().starts_with(OWN_FILES) || is_settled(&path, settled) {
            continue;
        }
        if path.is_file() {
            let mut content = Vec::new();
            // The file may have been replaced with a pipe. One that cannot be read counts as empty.
            if let Ok(file) =
                rustix::fs::open(&path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
            {
                let mut file = File::from(file).take(room);
                let _ = file.read_to_end(&mut content);
                room = file.limit();
            }
            let digest = digest.get_or_insert_default();
            digest.update(name.as_os_str().as_bytes());
            digest.update(Sha256::digest(content));
        } else if path == root || !path.is_symlink() {
            pending.extend(path.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES).map(|entry| entry.path()));
        }
        if room == 0 {
            break;
        }
    }
    Some(LARGE.to_owned())
}

/// A warning for each path in which a node differs from the first. If only one of them uses a path, the file that
/// names it differs.
pub fn differences(nodes: &[(&str, &Settings)]) -> Vec<String> {
    let Some(((first, settings), others)) = nodes.split_first() else { return Vec::new() };
    let mut lines = Vec::new();
    for (node, theirs) in others {
        let mut named: Vec<&String> = Vec::new();
        for (path, own) in *settings {
            let state = match (own, theirs.get(path).unwrap_or(own)) {
                (own, other) if own == other || named.iter().any(|outer| Path::new(path).starts_with(outer)) => {
                    continue;
                }
                (None, _) => format!("is missing on {first}"),
                (_, None) => format!("is missing on {node}"),
                _ => format!("differs between {first} and {node}"),
            };
            named.push(path);
            let path = word(path);
            lines.push(format!(
                "the configuration in {path} {state}: copy it, or replicate it with a `directory` line, or add \
                 `local_path {path}` if each host has its own"
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_of_a_package_is_found_from_its_data() {
        let parts = hastmon_core::config::Program::from_lines("directory /var/lib/x-wiki/data\ndirectory docker:x");
        let Some(hastmon_core::config::Program::Parts(parts)) = parts else { panic!("the lines are invalid") };
        let survey = super::super::Survey::of(&hastmon_parts::footprint::Footprint::default(), &parts, &[]);
        assert_eq!(survey.settings.keys().collect::<Vec<_>>(), ["/etc/x-wiki"]);
    }

    #[test]
    fn only_unreplicated_configuration_is_compared() {
        let lab = tempfile::tempdir().unwrap();
        let root = lab.path().canonicalize().unwrap();
        let after = |file: &str, text: &str| {
            std::fs::write(root.join(file), text).unwrap();
            Settings::from([("/etc/x".to_owned(), digest(&root, &[root.join("local")]))])
        };
        let (empty, first) = (after("local", "1"), after("x.conf", "1"));
        let compare = |other: &Settings| differences(&[("a", &first), ("b", other)]).concat();
        assert!(compare(&empty).contains("/etc/x is missing on b"));
        for file in ["local", "x.log", "zz-hastmon.conf"] {
            assert_eq!(compare(&after(file, "2")), "");
        }
        assert!(compare(&after("x.conf", "2")).contains("/etc/x differs between a and b"));
    }
}
