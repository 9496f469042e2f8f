//! Finds `directory` lines that would replicate nothing, or the wrong files. The parser accepts them, because most of
//! these faults show only on a host.

use std::collections::VecDeque;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io, slice};

use hastmon_config::directory::{DirectoryOptions, HOST_DIRECTORIES};
use hastmon_config::{Config, Part};
use hastmon_part::store::exclude::{self, Excludes};
use hastmon_part::store::volume;
use hastmon_sys::place::Place;

use super::{Tree, servers};

/// `check` reads this many names, from the top down, to stay quick. The replica warns of anything deeper.
const MAX_CHECKED_NAMES: usize = 200_000;

/// The directories of a host's programs, besides the [`HOST_DIRECTORIES`]. A service may have its own below them.
const PROGRAM_DIRECTORIES: [&str; 14] = [
    "/",
    "/bin",
    "/lib",
    "/lib32",
    "/lib64",
    "/sbin",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/lib32",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/sbin",
    "/usr/share",
];
/// The kernel provides everything below these.
const KERNEL_TREES: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The files below these are lost at each boot, unless a disk is mounted there.
const VOLATILE_TREES: [&str; 4] = ["/dev/shm", "/run", "/var/lock", "/var/run"];
/// Everything below these describes one host.
const HOST_TREES: [&str; 14] = [
    "/boot",
    "/etc/NetworkManager",
    "/etc/netplan",
    "/etc/network",
    "/etc/systemd",
    "/lib/modules",
    "/lib/systemd",
    "/usr/lib/modules",
    "/usr/lib/systemd",
    "/var/lib/apt",
    "/var/lib/dpkg",
    "/var/lib/rpm",
    "/var/lib/systemd",
    "/var/log/journal",
];
/// The settings of system containers, which belong to those although they are among the [`HOST_TREES`].
const CONTAINER_SETTINGS: &str = "/etc/systemd/nspawn";
/// A single file below this is a service's unit or drop-in, and may be replicated.
const UNITS: &str = "/etc/systemd/system";
/// These mix the files of a host with those of its services.
const SHARED_DIRECTORIES: [&str; 10] = [
    "/etc/ssh",
    "/root",
    "/tmp",
    "/var/cache",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/log",
    "/var/spool",
    "/var/tmp",
];

/// These single files hold the identity, the accounts or the disks of a host.
const HOST_FILES: [&str; 8] = [
    "/etc/crypttab",
    "/etc/fstab",
    "/etc/group",
    "/etc/gshadow",
    "/etc/hostname",
    "/etc/machine-id",
    "/etc/passwd",
    "/etc/shadow",
];

/// The findings about one `directory` line on this host, besides the faults that its part reports.
#[derive(Debug, Default)]
pub struct Review {
    /// The line would replace hastmon's own files on a standby.
    pub errors: Vec<String>,
    /// The line probably does not do what was meant.
    pub warnings: Vec<String>,
    /// The directory does not exist, which is normal on a new standby. A missing volume does not count, because its
    /// engine creates it.
    pub is_missing: bool,
}

/// Reviews a `directory` part of `config`, which was read from `file`.
#[must_use]
pub fn review(part: &Part, config: &Config, file: &Path) -> Review {
    let Part::Replicated { path, options, .. } = part else { return Review::default() };
    let tree = tree_of(path, DirectoryOptions::of(options));
    let own = [
        ("state directory", Path::new(&config.statedir)),
        ("configuration", file),
        ("control socket", Path::new(&config.control)),
    ];
    let patterns = tree.options.excludes.iter().filter_map(|pattern| pattern_doubt(&tree, pattern));
    Review {
        errors: own.iter().filter_map(|(what, path)| own_file_fault(&tree, what, path)).collect(),
        warnings: place_doubt(&tree.path).into_iter().chain(patterns).collect(),
        is_missing: path.starts_with('/') && matches!(tree.path.try_exists(), Ok(false)),
    }
}

pub(super) fn tree_of(name: &str, options: DirectoryOptions) -> Tree {
    Tree { name: name.to_owned(), path: volume::resolve(name), options }
}

/// Checks that a tree can be replicated, and is not one that each host needs for itself.
pub(super) fn check(tree: &Tree) -> Result<(), String> {
    let (path, real) = (tree.path.display(), without_links(&tree.path));
    let is_of_host = HOST_DIRECTORIES.iter().chain(&PROGRAM_DIRECTORIES).any(|own| real == Path::new(own));
    if is_of_host || (is_below(&real, &KERNEL_TREES) && !is_below(&real, &VOLATILE_TREES)) {
        let link = if real == tree.path { String::new() } else { format!(", to which {path} leads") };
        return Err(format!("each host needs its own files in {}{link}: name the service's directory", real.display()));
    }
    if HOST_FILES.iter().any(|own| real == Path::new(own)) {
        return Err(format!("each host needs its own {}: remove this line", real.display()));
    }
    match Place::find(&tree.path).and_then(|place| place.open_directory()) {
        Ok(_) => check_contents(tree),
        Err(error) if error.kind() == io::ErrorKind::NotFound => match misspelling(&tree.name) {
            Some(why) => Err(format!("{path} does not exist, and {why}")),
            None => Ok(()),
        },
        Err(_) if tree.path.is_file() => check_file(tree),
        Err(_) if tree.path.metadata().is_ok_and(|found| !found.is_dir()) => Err(format!(
            "{path} is neither a directory nor a regular file, and has no data to replicate: remove this line"
        )),
        Err(error) => Err(format!("cannot replicate {path}: {error}")),
    }
}

fn check_file(tree: &Tree) -> Result<(), String> {
    let path = tree.path.display();
    if !tree.options.excludes.is_empty() {
        return Err(format!("{path} is a single file, so `exclude` has nothing to match: remove that option"));
    }
    let parent = Place::find(tree.path.parent().unwrap_or(&tree.path)).and_then(|place| place.open_directory());
    parent.map(drop).map_err(|error| format!("cannot replicate {path}: {error}"))
}

fn check_contents(tree: &Tree) -> Result<(), String> {
    let refuse = |file: PathBuf| {
        if tree.options.allows_databases { log_refusal(&file) } else { servers::refusal(&tree.path, &file) }
    };
    find_sign(tree, refuse).map_or(Ok(()), Err)
}

/// The refusal of the server whose data directory `file` shows, if its log leaves the host.
#[cfg(target_os = "linux")]
fn log_refusal(file: &Path) -> Option<String> {
    let (data, server) = servers::data_directory(file)?;
    if servers::is_backup(&|name| data.join(name).exists()) {
        return None;
    }
    super::running::Running::find(data).refusal(data, server)
}

#[cfg(not(target_os = "linux"))]
const fn log_refusal(_: &Path) -> Option<String> {
    None
}

/// A sentence that names a data directory which this `directory` part would copy from this host.
#[must_use]
pub fn first_database(part: &Part) -> Option<String> {
    let Part::Replicated { path, options, .. } = part else { return None };
    let file = find_sign(&tree_of(path, DirectoryOptions::of(options)), Some)?;
    let (data, server) = servers::data_directory(&file)?;
    Some(format!("{} is a data directory of {server}", data.display()))
}

/// The first result of `test`, which gets each file that shows a data directory within the tree.
fn find_sign<T>(tree: &Tree, test: impl Fn(PathBuf) -> Option<T>) -> Option<T> {
    let sign = |name: &Path, is_directory: bool| {
        if is_directory || !servers::may_be_sign(name.file_name()?.as_bytes()) {
            return None;
        }
        let file = tree.path.join(name);
        if servers::data_directory(&file)?.0.starts_with(&tree.path) { test(file) } else { None }
    };
    search(&tree.path, &Excludes::new(&tree.options.excludes), sign)
}

/// The first result of `test`, which gets each relative name that is not excluded, and whether it is a directory.
fn search<T>(top: &Path, excludes: &Excludes, test: impl Fn(&Path, bool) -> Option<T>) -> Option<T> {
    let (mut directories, mut left) = (VecDeque::from([PathBuf::new()]), MAX_CHECKED_NAMES);
    let is_included = |name: &Path, is_directory| !excludes.covers(name.as_os_str().as_bytes(), is_directory);
    while let Some(directory) = directories.pop_front().filter(|_| left > 0) {
        for entry in fs::read_dir(top.join(&directory)).into_iter().flatten().flatten().take(left) {
            left -= 1;
            let name = directory.join(entry.file_name());
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if let Some(found) = test(&name, is_directory).filter(|_| is_included(&name, is_directory)) {
                return Some(found);
            }
            if is_directory && is_included(&name, true) {
                directories.push_back(name);
            }
        }
    }
    None
}

/// The path with all links resolved, as far as it exists.
fn without_links(path: &Path) -> PathBuf {
    let resolve = |head: &Path| {
        let (real, rest) = (head.canonicalize().ok()?, path.strip_prefix(head).ok()?);
        Some(real.iter().chain(rest).collect())
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

fn is_below(path: &Path, trees: &[&str]) -> bool {
    trees.iter().any(|top| path.starts_with(top))
}

/// The mistake in a path that was written as for a shell, or as a list.
fn misspelling(path: &str) -> Option<&'static str> {
    let is_list =
        [",/", ", ", " /", ":/", ";/"].iter().any(|separator| path.contains(separator)) || path.ends_with(',');
    if is_list {
        Some("a line takes only one path: write one `directory` line for each directory")
    } else if path.contains(['*', '?', '{']) {
        Some("wildcards are not expanded: name the directory itself, which includes everything below it")
    } else if exclude::has_variable(path) || path.contains("/~") {
        Some("variables and `~` are not expanded: write the whole path")
    } else {
        None
    }
}

fn place_doubt(path: &Path) -> Option<String> {
    let real = without_links(path);
    let why = if is_below(&real, &VOLATILE_TREES) {
        "is emptied at each boot, and is meant for the files of one running host: keep the service's data on a disk"
    } else if real.starts_with(CONTAINER_SETTINGS) || (real.starts_with(UNITS) && !real.is_dir()) {
        return None;
    } else if is_below(&real, &HOST_TREES) && real.is_file() {
        "probably describes this host, and would replace the standby's own: name only the service's files"
    } else if is_below(&real, &HOST_TREES) || SHARED_DIRECTORIES.iter().any(|shared| real == Path::new(shared)) {
        "has files that belong to each host, and those of a standby would be replaced: name only the service's directory"
    } else {
        return None;
    };
    Some(format!("{} {why}", real.display()))
}

fn own_file_fault(tree: &Tree, what: &str, path: &Path) -> Option<String> {
    let (top, own) = (without_links(&tree.path), without_links(path));
    let remedy = match own.strip_prefix(&top) {
        _ if top.starts_with(&own) => "name another directory".to_owned(),
        Ok(inner) if Excludes::new(&tree.options.excludes).covers(inner.as_os_str().as_bytes(), own.is_dir()) => {
            return None;
        }
        Ok(inner) => format!("name another directory, or add exclude=/{}", inner.display()),
        Err(_) => return None,
    };
    Some(format!(
        "this directory overlaps hastmon's {what} {}, of which each host needs its own: {remedy}",
        path.display()
    ))
}

/// Why a pattern probably does not exclude what was meant.
fn pattern_doubt(tree: &Tree, pattern: &str) -> Option<String> {
    let matches_a_file = |pattern: &String| {
        let excludes = Excludes::new(slice::from_ref(pattern));
        let test = |name: &Path, is_directory| excludes.covers(name.as_os_str().as_bytes(), is_directory).then_some(());
        search(&tree.path, &Excludes::new(&[]), test).is_some()
    };
    if exclude::covers_everything(pattern) {
        return Some(format!(
            "exclude={pattern} excludes every file, so nothing is replicated: name only the files that stay"
        ));
    }
    let advice = match (exclude::mistake(pattern), correction(tree, pattern)) {
        (Some(advice), _) => advice.to_owned(),
        (None, Some(meant)) if matches_a_file(&meant) => format!("write exclude={meant}"),
        _ if is_path_of_host(tree, pattern) => "a leading slash stands for the top of this directory".to_owned(),
        _ => return None,
    };
    // A name may really contain such characters.
    (!matches_a_file(&pattern.to_owned())).then(|| format!("exclude={pattern} matches no file: {advice}"))
}

/// The pattern that may have been meant by a valid one.
fn correction(tree: &Tree, pattern: &str) -> Option<String> {
    let (real, body) = (without_links(&tree.path), Path::new(pattern.trim_start_matches('/')));
    for top in [&tree.path, &real] {
        let mut tails = (1..top.iter().count()).map(|skipped| top.iter().skip(skipped).collect::<PathBuf>());
        if let Some(rest) = tails.find_map(|tail| body.strip_prefix(tail).ok()).filter(|rest| rest.iter().count() > 0) {
            return Some(format!("/{}", rest.display()));
        }
    }
    match pattern.strip_prefix(".*") {
        Some(rest) => (!rest.is_empty()).then(|| format!("*{rest}")),
        None => pattern.starts_with('.').then(|| format!("*{pattern}")),
    }
}

/// Whether a pattern begins like a path that this host has, and the tree has not.
fn is_path_of_host(tree: &Tree, pattern: &str) -> bool {
    let path = Path::new(pattern);
    if !path.is_absolute() {
        return false;
    }
    let head: PathBuf = path.iter().take(3).collect();
    let has_files = fs::read_dir(&tree.path).is_ok_and(|mut names| names.next().is_some());
    let lacks_it = path.iter().nth(1).is_some_and(|first| !tree.path.join(first).exists());
    path.starts_with(&tree.path) || (has_files && lacks_it && head.iter().count() == 3 && head.exists())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn tree(path: impl AsRef<Path>, excludes: &[&str]) -> Tree {
        let excludes = excludes.iter().map(|pattern| (*pattern).to_owned()).collect();
        tree_of(path.as_ref().to_str().unwrap(), DirectoryOptions { excludes, ..DirectoryOptions::default() })
    }

    #[test]
    fn path_that_is_written_as_for_a_shell_is_refused_unless_it_exists() {
        let top = tempfile::tempdir().unwrap();
        for (name, why) in [
            ("certs/*", "wildcards"),
            ("site{1,2}", "wildcards"),
            ("keys,/srv/tokens", "only one path"),
            ("keys /srv/tokens", "only one path"),
            ("$USER/data", "variables"),
            ("~/data", "variables"),
        ] {
            let tree = tree(top.path().join(name), &[]);
            assert!(check(&tree).unwrap_err().contains(why), "{name}");
            fs::create_dir_all(&tree.path).unwrap();
            assert_eq!(check(&tree), Ok(()), "{name}");
        }
        assert_eq!(check(&tree(top.path().join("on a,standby$"), &[])), Ok(()));
        fs::write(top.path().join("app.db"), "").unwrap();
        assert_eq!(check(&tree(top.path().join("app.db"), &[])), Ok(()));
        assert!(check(&tree(top.path().join("app.db"), &["*.tmp"])).unwrap_err().contains("is a single file"));
        assert!(check(&tree("/etc/passwd", &[])).unwrap_err().contains("each host needs its own"));
        let _socket = std::os::unix::net::UnixListener::bind(top.path().join("socket")).unwrap();
        assert!(check(&tree(top.path().join("socket"), &[])).unwrap_err().contains("nor a regular file"));
    }

    #[test]
    fn data_directory_needs_the_option() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join("18/docker")).unwrap();
        fs::write(top.path().join("18/docker/PG_VERSION"), "18").unwrap();
        let mut whole = tree(top.path(), &[]);
        let refusal = check(&whole).unwrap_err();
        assert!(refusal.contains("add databases=allow") && refusal.contains("exclude=/18/docker"), "{refusal}");
        whole.options.allows_databases = true;
        assert_eq!((check(&whole), check(&tree(top.path(), &["/18"]))), (Ok(()), Ok(())));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn postgresql_with_an_archive_or_a_slot_is_refused_but_not_its_backup() {
        let top = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(top.path().join(name), text).unwrap();
        let mut tree = tree(top.path(), &[]);
        tree.options.allows_databases = true;
        write("PG_VERSION", "15");
        write("postgresql.conf", "#archive_mode = on\n");
        fs::create_dir_all(top.path().join("pg_replslot/pg_basebackup_77")).unwrap();
        assert_eq!(check(&tree), Ok(()));
        write("postgresql.auto.conf", "archive_mode = 'always' # for the backup\n");
        assert!(check(&tree).is_err_and(|why| why.contains("archives its WAL") && why.contains("`postgresql` line")));
        write("postmaster.opts", r#"/usr/bin/postgres "-D" "/data" "--archive-mode=off" "-p" "5""#);
        assert_eq!(check(&tree), Ok(()));
        fs::create_dir(top.path().join("pg_replslot/reports")).unwrap();
        assert!(check(&tree).is_err_and(|why| why.contains("replication slot")));
        write("backup_label", "");
        assert_eq!(check(&tree), Ok(()));
    }

    #[test]
    fn directories_of_the_host_are_found_behind_links() {
        let top = tempfile::tempdir().unwrap();
        let linked = |target: &str| {
            let link = top.path().join(target.replace('/', "_"));
            symlink(target, &link).unwrap();
            link
        };
        for path in ["/bin", "/usr/bin", "/lib", "/etc", "/"] {
            assert!(check(&tree(linked(path), &[])).unwrap_err().contains("each host needs"), "{path}");
        }
        for path in ["/proc/sys", "/sys/missing", "/dev/mapper"] {
            assert!(check(&tree(path, &[])).unwrap_err().contains("each host needs"), "{path}");
        }
        for path in ["/run/app", "/var/run/app", "/dev/shm/app", "/var/lib/dpkg", "/etc/ssh"] {
            assert!(place_doubt(Path::new(path)).is_some(), "{path}");
        }
        for path in ["/var/lib/missing", "/etc/missing", "/usr/share/missing", "/var/log/missing"] {
            assert_eq!((check(&tree(path, &[])), place_doubt(Path::new(path))), (Ok(()), None), "{path}");
        }
    }

    #[test]
    fn own_files_must_be_outside_the_tree_or_excluded() {
        let top = tempfile::tempdir().unwrap();
        let (state, link) = (top.path().join("state"), top.path().join("link"));
        fs::create_dir(&state).unwrap();
        symlink(&state, &link).unwrap();
        let fault = |path: &Path, excludes| own_file_fault(&tree(path, excludes), "state directory", &state);
        assert!(fault(&link, &[]).is_some() && fault(&state.join("below"), &[]).is_some());
        assert!(fault(top.path(), &[]).unwrap().ends_with("add exclude=/state"));
        assert_eq!((fault(top.path(), &["/state"]), fault(&top.path().join("states"), &[])), (None, None));
    }

    #[test]
    fn patterns_in_another_syntax_are_reported() {
        let top = tempfile::tempdir().unwrap();
        let site = top.path().join("site");
        fs::create_dir_all(site.join("cache")).unwrap();
        ["node.id", "cache/a.log", "a,b"].iter().for_each(|name| fs::write(site.join(name), "").unwrap());
        let (tree, absolute) = (tree(&site, &[]), format!("{}/cache", site.display()));
        for (pattern, advice) in [
            ("node.id,*.lock", "one pattern"),
            ("*.log *.tmp", "one pattern"),
            ("*.{log,tmp}", "one pattern"),
            ("./node.id", "without `.`"),
            ("../site/cache", "without `.`"),
            ("'*.log'", "quotes"),
            ("cache\\a.log", "backslash"),
            ("^cache$", "regular expression"),
            ("(a|b)", "regular expression"),
            ("!node.id", "cannot be included"),
            ("$HOME/cache", "not expanded"),
            ("**.log", "`**`"),
            (".*.log", "write exclude=*.log"),
            (".log", "write exclude=*.log"),
            ("site/cache", "write exclude=/cache"),
            (&absolute, "write exclude=/cache"),
            ("/usr/bin/x", "a leading slash"),
            ("*", "every file"),
            ("/**", "every file"),
        ] {
            let doubt = pattern_doubt(&tree, pattern);
            assert!(doubt.as_ref().is_some_and(|text| text.contains(advice)), "{pattern}: {doubt:?}");
        }
        for pattern in
            ["*.tmp", "/cache", "/tmp", "logs/", "a,b", ".*.swp", ".git", ".*", "*~", "~$*", "**/x", "My Files"]
        {
            assert_eq!(pattern_doubt(&tree, pattern), None, "{pattern}");
        }
    }
}
