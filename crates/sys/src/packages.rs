//! Reads the state of the package manager. `root` is the directory into which it installs, which is normally `/`.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::process::{FlockType, fcntl_getlk};

use crate::files;

const DPKG: &str = "var/lib/dpkg";
/// apt holds the first one between its calls of dpkg too.
const DPKG_LOCKS: [&str; 2] = ["lock-frontend", "lock"];
/// The states of a package whose installation has begun and not ended.
const UNFINISHED: [&str; 3] = [" half-installed", " unpacked", " half-configured"];
/// rpm holds one of these during a transaction.
const RPM_LOCKS: [&str; 2] = ["var/lib/rpm/.rpm.lock", "usr/lib/sysimage/rpm/.rpm.lock"];
/// Lists the configuration files that packages install through ucf(1).
const UCF_FILES: &str = "var/lib/ucf/hashfile";
/// Enough for the status of 50,000 packages.
const MAX_LIST_LEN: u64 = 64 << 20;
/// The files that dpkg renames or removes a moment later. Each host's dpkg needs its own.
pub const TEMPORARY: [&str; 2] = ["*.dpkg-new", "*.dpkg-tmp"];

/// The directory into which packages are installed, if this tree is in its `etc`.
pub fn root_of(tree: &Path) -> Option<&Path> {
    tree.ancestors().find(|path| path.ends_with("etc"))?.parent()
}

/// Whether packages are being installed. An unattended upgrade also holds its lock between packages, which does not count.
pub fn is_installing(root: &Path) -> bool {
    is_installing_by(|name, test| test(&root.join(name)))
}

/// The same for a root whose links cannot be trusted. `ask` applies a test to the path of a name in that root.
pub fn is_installing_by(ask: impl Fn(&str, fn(&Path) -> bool) -> bool) -> bool {
    if !DPKG_LOCKS.iter().any(|name| ask(&format!("{DPKG}/{name}"), is_locked)) {
        return RPM_LOCKS.iter().any(|name| ask(name, is_locked));
    }
    // dpkg has a journal while it runs, and writes the status before it removes that.
    let has_unfinished = |path: &Path| {
        text_of(path).lines().any(|line| line.starts_with("Status:") && UNFINISHED.iter().any(|it| line.ends_with(it)))
    };
    ask(&format!("{DPKG}/updates"), |path| path.read_dir().is_ok_and(|mut journal| journal.next().is_some()))
        || ask(&format!("{DPKG}/status"), has_unfinished)
}

/// The configuration files of the installed packages, and the directories above them.
pub fn configuration_files(root: &Path) -> BTreeSet<PathBuf> {
    let (status, ucf) = (text_of(&root.join(DPKG).join("status")), text_of(&root.join(UCF_FILES)));
    let of_dpkg = status.lines().filter(|line| line.starts_with(" /etc/")).map(|line| line.split_whitespace().next());
    let names = of_dpkg.chain(ucf.lines().map(|line| line.split_whitespace().nth(1))).flatten();
    let with_parents = names.flat_map(|name| Path::new(name.trim_start_matches('/')).ancestors());
    with_parents.map(|name| root.join(name)).collect()
}

fn text_of(path: &Path) -> String {
    let mut bytes = Vec::new();
    // A missing file lists no package.
    let _ = files::open(path, OFlags::RDONLY).and_then(|file| file.take(MAX_LIST_LEN).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

fn is_locked(path: &Path) -> bool {
    files::open(path, OFlags::RDONLY)
        .is_ok_and(|file| fcntl_getlk(&file, &FlockType::WriteLock.into()).is_ok_and(|held| held.is_some()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hastmon_testing::packages::lock;

    use super::*;

    #[test]
    fn installation_needs_the_lock_and_unfinished_work() {
        let root = tempfile::tempdir().unwrap();
        for (status, has_journal, expected) in
            [("installed", false, false), ("unpacked", false, true), ("installed", true, true)]
        {
            let mut holder = lock(root.path(), status);
            if has_journal {
                fs::write(root.path().join(DPKG).join("updates/tmp.i"), "").unwrap();
            }
            assert_eq!(is_installing(root.path()), expected, "{status}");
            holder.wait().unwrap();
            assert!(!is_installing(root.path()), "an interrupted installation never ends by itself");
        }
    }
}
