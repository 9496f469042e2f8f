//! Locates and loads the configuration file, and determines this node's name. Only `install` changes files.

pub mod expiry;
mod includes;
pub mod install;
pub mod secret_file;
pub mod snapshot;
pub mod text_file;

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub use hastmon_core::config::shell::shell_quote;
use hastmon_core::config::{self, Config, ConfigFiles, NodeName, SourceLocations};
use hastmon_sys::host;

use self::snapshot::Snapshot;
use crate::cli::CommonArgs;
use crate::os::sysexits;

/// The default configuration paths when `-c` is not given. The first that exists is used; if none does, the last is
/// reported as missing.
#[cfg(not(target_os = "freebsd"))]
const DEFAULT_PATHS: &[&str] = &["/usr/local/etc/hastmon.conf", "/etc/hastmon/hastmon.conf"];
#[cfg(target_os = "freebsd")]
const DEFAULT_PATHS: &[&str] = &["/usr/local/etc/hastmon.conf"];

/// The configuration path and the name of this node.
#[derive(Clone, Debug)]
pub struct ConfigSource {
    path: PathBuf,
    /// The path is a default. If the file is moved to another default path, it is read from there.
    is_default: bool,
    node: NodeName,
    /// The name is the host name, which a new daemon would look up again.
    is_host_name: bool,
    /// Files that are read in place of those on disk.
    staged: Option<Snapshot>,
}

/// Why the configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file does not exist.
    #[error("Cannot read the configuration {}, because there is none: copy it from another node, or write the first one \
         with hastmonctl setup", path.display())]
    Missing {
        /// The path of the file.
        path: PathBuf,
    },
    /// The file cannot be read.
    #[error("Cannot read the configuration {}: {source}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The host name is not a valid node name.
    #[error("{0:?} is not a valid node name; name this node with -n")]
    InvalidNodeName(String),
    /// The file has errors. Holds all of them, formatted with their locations.
    #[error("{summary}")]
    Invalid {
        /// In one line, for the log.
        summary: String,
        /// With source lines and carets, for printing unchanged.
        report: String,
    },
}

impl LoadError {
    /// Whether this user may not read the file.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Unreadable { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }

    /// The exit code for this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Unreadable { source, .. } if source.kind() == io::ErrorKind::InvalidData => sysexits::CONFIG,
            Self::Missing { .. } | Self::Unreadable { .. } => sysexits::NOINPUT,
            Self::InvalidNodeName(_) | Self::Invalid { .. } => sysexits::CONFIG,
        }
    }
}

impl ConfigSource {
    /// The source given on the command line, or the default.
    ///
    /// # Errors
    /// If a relative path cannot be resolved because the current directory is gone, or if the node name is invalid.
    pub fn new(args: &CommonArgs) -> Result<Self, LoadError> {
        let name = args.node.clone().unwrap_or_else(host::host_name);
        let node = NodeName::new(&name).map_err(|_| LoadError::InvalidNodeName(name))?;
        let path = args.config.clone().unwrap_or_else(|| default_path(DEFAULT_PATHS));
        let path = std::path::absolute(&path).map_err(|source| LoadError::Unreadable { path, source })?;
        Ok(Self { path, is_default: args.config.is_none(), node, is_host_name: args.node.is_none(), staged: None })
    }

    /// This source as it would be after these files were installed.
    pub fn as_if(&self, files: &Snapshot) -> Self {
        Self { staged: Some(files.clone()), ..self.clone() }
    }

    /// The configuration that a new daemon would load now, or why it would not run as this node.
    pub fn load_for_next_start(&self) -> Result<Config, String> {
        let files = self.files().map_err(|error| error.to_string())?;
        let (config, _) = self.parse(&files).map_err(|error| error.to_string())?;
        self.check_secret(&files, &config)?;
        let name = if self.is_host_name { host::host_name() } else { self.node().to_owned() };
        if name == self.node() {
            return Ok(config);
        }
        let renamed = NodeName::new(&name).ok().and_then(|node| Self::parse_as(&files, &node).ok());
        let is_same =
            |new: &Config| (new.own_name(), new.resources.len()) == (config.own_name(), config.resources.len());
        let renamed = renamed.map(|(new, _)| new).filter(is_same);
        renamed.ok_or_else(|| format!("the host name is now {name}: change it back to {}", self.node()))
    }

    /// Loads and validates the configuration. Warnings are logged.
    ///
    /// # Errors
    /// If the file cannot be read or has errors.
    pub fn load(&self) -> Result<Config, LoadError> {
        let (config, warnings) = self.read()?;
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        Ok(config)
    }

    /// Like [`load`](Self::load), for the daemon, which also keeps the files.
    ///
    /// # Errors
    /// If the file cannot be read or has errors.
    pub fn load_with_files(&self) -> Result<(Config, Snapshot), LoadError> {
        self.load_from(&self.files()?)
    }

    /// The same for files that have already been read.
    pub fn load_from(&self, files: &ConfigFiles) -> Result<(Config, Snapshot), LoadError> {
        let (mut config, warnings) = self.parse(files)?;
        self.check_secret(files, &config)
            .map_err(|why| LoadError::Invalid { report: format!("{why}\n"), summary: why })?;
        let files = Snapshot::of(files);
        warnings.iter().for_each(|warning| log::warn!("{warning}"));
        config.files_digest = config.remote_apply.then(|| files.digest());
        config.identity = config.remote_apply.then(|| files.identity(&config));
        Ok((config, files))
    }

    /// Loads the configuration and returns its warnings, one line each.
    ///
    /// # Errors
    /// If the file cannot be read or has errors.
    pub fn read(&self) -> Result<(Config, Vec<String>), LoadError> {
        self.read_as(&self.node)
    }

    /// Loads the configuration as `node` would, with its warnings.
    ///
    /// # Errors
    /// If the file cannot be read or has errors.
    pub fn read_as(&self, node: &NodeName) -> Result<(Config, Vec<String>), LoadError> {
        Self::parse_as(&self.files()?, node)
    }

    /// Loads files that have already been read, and returns their warnings.
    ///
    /// # Errors
    /// If the files have errors.
    pub fn parse(&self, files: &ConfigFiles) -> Result<(Config, Vec<String>), LoadError> {
        Self::parse_as(files, &self.node)
    }

    fn parse_as(files: &ConfigFiles, node: &NodeName) -> Result<(Config, Vec<String>), LoadError> {
        let outcome = config::load_files(files, node);
        let lines = outcome.diagnostics.iter().map(|diagnostic| files.one_line(diagnostic));
        match outcome.config {
            Some(config) => Ok((config, lines.collect())),
            None => Err(LoadError::Invalid {
                summary: lines.collect::<Vec<_>>().join("; "),
                report: outcome.diagnostics.iter().map(|diagnostic| files.render(diagnostic) + "\n").collect(),
            }),
        }
    }

    /// The source locations of the parts and scripts on this node.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn locations(&self) -> Result<SourceLocations, LoadError> {
        Ok(SourceLocations::of(&self.files()?, &self.node))
    }

    /// Reads the file and its includes.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn files(&self) -> Result<ConfigFiles, LoadError> {
        let path = self.current_path().to_path_buf();
        if let Some(staged) = &self.staged {
            let files = install::Installation::new(&path, staged).map(|(_, files)| files);
            return files.map_err(|why| LoadError::Unreadable { path, source: io::Error::other(why) });
        }
        includes::read(&path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => LoadError::Missing { path: path.clone() },
            _ => LoadError::Unreadable { path: path.clone(), source },
        })
    }

    /// The path from which the file is read now.
    pub fn current_path(&self) -> &Path {
        if self.is_default { current_default_path(&self.path, DEFAULT_PATHS) } else { &self.path }
    }

    /// The possible control sockets of this node's daemon, most likely first. Works even if the file has errors.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn control_sockets(&self) -> Result<Vec<String>, LoadError> {
        Ok(config::control_sockets(&self.files()?, &self.node))
    }

    /// The state directory of this node. Works even if the file has errors.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn statedir(&self) -> Result<String, LoadError> {
        Ok(config::statedir(&self.files()?, &self.node))
    }

    /// The name of this node.
    pub fn node(&self) -> &str {
        self.node.as_str()
    }

    /// The path of the file.
    pub fn path(&self) -> &std::path::Path {
        &self.path
    }

    /// Checks that a cluster has a secret of its own, without which no daemon runs. Files of hastmon 0.3 need none. The
    /// commands still read such a file, because the daemon that they talk to may have been started before an upgrade.
    ///
    /// # Errors
    /// The refusal, with the command that makes a secret.
    pub fn check_secret(&self, files: &ConfigFiles, config: &Config) -> Result<(), String> {
        let is_own = |key: &config::Key| !EXAMPLE_SECRETS.contains(&key.secret.as_bytes());
        let Some(open) = config.resources.iter().find(|it| !it.key.as_ref().is_some_and(is_own)) else { return Ok(()) };
        if config::count_hosts(files) < 2 {
            return Ok(());
        }
        let (what, steps) = match open.key {
            Some(_) => ("the secret of an example", "then run on each: hastmonctl reload"),
            None => (
                "no secret",
                "and if hastmon runs: hastmonctl pause all; on each host hastmonctl reload; hastmonctl resume all",
            ),
        };
        Err(format!(
            "{}: {} has {what}, so anyone on the network could act as a node. Make a line with: {MAKE_SECRET}. Put the same \
             line into the file on all hosts, {steps}",
            self.path.display(),
            open.name
        ))
    }

    /// Logs the security weaknesses of this configuration. The daemon calls it at startup and on reload.
    pub fn warn_of_weak_secrets(&self, config: &Config) {
        check_apply_key(config).unwrap_or_else(|why| log::error!("{why}"));
        for (resource, warning) in self.weak_secrets(config) {
            match resource {
                Some(name) => log::warn!(target: name, "{warning}"),
                None => log::warn!("{warning}"),
            }
        }
    }

    /// Warnings about weak, missing or exposed secrets, each with its resource, or `None` if it concerns the whole
    /// file.
    pub fn weak_secrets<'a>(&self, config: &'a Config) -> Vec<(Option<&'a str>, String)> {
        let mut found = Vec::new();
        let keys = || config.resources.iter().filter_map(|resource| Some((resource, resource.key.as_ref()?)));
        let mode = std::fs::metadata(&self.path).map(|file| file.permissions().mode());
        let has_password = config.fence_agents.iter().any(|agent| agent.secrets().next().is_some())
            || config.alerts.iter().any(|target| target.is_url());
        if (has_password || keys().any(|(resource, _)| resource.secret_file.is_none()))
            && mode.is_ok_and(|mode| mode & OTHERS_MAY_READ != 0)
        {
            let path = self.path.display();
            let warning = format!("{path} holds a secret and is readable by all users: chmod 600 {path}");
            found.push((None, warning));
        }
        for (resource, _) in keys().filter(|(_, key)| EXAMPLE_SECRETS.contains(&key.secret.as_bytes())) {
            let warning = "the secret is a publicly known example: replace it with your own, the same on all nodes";
            found.push((Some(resource.name.as_str()), warning.to_string()));
        }
        for (resource, key) in keys().filter(|(_, key)| key.secret.as_bytes().len() < MIN_SECRET_LEN) {
            let length = key.secret.as_bytes().len();
            let warning = format!(
                "the secret has {length} bytes, so it can be guessed from recorded traffic: use {MIN_SECRET_LEN} or \
                 more"
            );
            found.push((Some(resource.name.as_str()), warning));
        }
        let open: Vec<&str> = config.resources.iter().filter(|r| r.key.is_none()).map(|r| r.name.as_str()).collect();
        if let Some((first, rest)) = open.split_first() {
            let rest = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
            found.push((
                None,
                format!(
                    "no key for {first}{rest}: anyone who can use the address of a friend or remote can impersonate \
                     it; set a `secret`, or keep untrusted hosts off the network"
                ),
            ));
        }
        found
    }
}

/// Checks that `remote_apply` has its key. A daemon without the key runs, but accepts no configuration from other nodes.
///
/// # Errors
/// The refusal, with the command that makes the key.
pub fn check_apply_key(config: &Config) -> Result<(), &'static str> {
    if config.remote_apply && config.apply_key.is_none() { Err(NEEDS_APPLY_KEY) } else { Ok(()) }
}

/// The command-line options that start a daemon for the same file and node. Defaults are left out.
pub fn options(given: &CommonArgs) -> String {
    let default = || DEFAULT_PATHS.iter().find(|path| std::fs::symlink_metadata(path).is_ok());
    let path = given.config.as_ref().map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
    let path = path.filter(|path| default().is_none_or(|default| path != Path::new(default)));
    let node = given.node.clone().filter(|node| *node != host::host_name());
    let path = path.map(|path| format!(" -c {}", shell_quote(&path.to_string_lossy())));
    let node = node.map(|node| format!(" -n {}", shell_quote(&node)));
    path.unwrap_or_default() + &node.unwrap_or_default()
}

/// The first candidate that exists, so that the daemon and hastmonctl read the same file. Warns about a second one,
/// because edits to it would have no effect.
fn default_path(candidates: &[&str]) -> PathBuf {
    let mut found = candidates.iter().filter(|path| std::fs::symlink_metadata(path).is_ok());
    let first = found.next();
    if let (Some(first), Some(other)) = (first, found.next()) {
        log::warn!("{first} is read, and {other} is not: remove one of them, or name one with -c");
    }
    first.or(candidates.last()).map_or_else(PathBuf::new, PathBuf::from)
}

/// The current location of a file that was found at a default path and may have been moved to another.
fn current_default_path<'a>(path: &'a Path, candidates: &'a [&str]) -> &'a Path {
    let is_there = |path: &&Path| std::fs::symlink_metadata(path).is_ok();
    Some(path).into_iter().chain(candidates.iter().map(Path::new)).find(is_there).unwrap_or(path)
}

/// Prints a `secret` line with 192 random bits.
const MAKE_SECRET: &str = r#"echo "secret \"$(head -c 24 /dev/urandom | base64)\"""#;
const NEEDS_APPLY_KEY: &str = "remote_apply needs an apply_key, or every host with the secret could run programs as root \
    on the others. On a data node, run: hastmonctl apply --make-key. Add the line that it prints to the file on all hosts, \
    then run on each: hastmonctl reload";
/// The mode bit for read access by others.
pub const OTHERS_MAY_READ: u32 = 0o004;
/// The placeholder secrets in the example, the manual and error hints. The last one looks real, and may have been
/// copied from a guide.
const EXAMPLE_SECRETS: [&[u8]; 4] =
    [b"put a long random text here", b"a long text", b"TEXT", b"Zk3mXq8Tn2vYw5Rb7Jc1Lf9H"];
/// The minimum length of a secret that resists brute force, in bytes: 16 random letters and digits give over 80 bits.
const MIN_SECRET_LEN: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_options_mirror_those_given_to_hastmonctl() {
        let given = |config: Option<&str>, node: Option<&str>| {
            options(&CommonArgs { config: config.map(Into::into), debug: 2, node: node.map(Into::into) })
        };
        assert_eq!(given(None, None), "");
        assert_eq!(given(None, Some(&host::host_name())), "", "it is called so");
        assert_eq!(given(Some("/lab/my file's.conf"), Some("a.lab")), r" -c '/lab/my file'\''s.conf' -n a.lab");
        let here = std::env::current_dir().unwrap().join("lab.conf");
        assert_eq!(given(Some("lab.conf"), None), format!(" -c {}", shell_quote(here.to_str().unwrap())));
    }

    #[test]
    fn first_existing_default_path_is_used_or_else_the_last() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["old", "new"].map(|name| directory.path().join(name));
        let candidates: Vec<&str> = paths.iter().map(|path| path.to_str().unwrap()).collect();
        let [old, new] = &paths;
        assert_eq!(default_path(&candidates), *new);
        std::fs::write(new, "").unwrap();
        assert_eq!(default_path(&candidates), *new);
        assert_eq!(current_default_path(old, &candidates), *new, "it was moved there");
        // A dangling symlink is an error to report, not a reason to use another file.
        std::os::unix::fs::symlink(directory.path().join("nowhere"), old).unwrap();
        assert_eq!(default_path(&candidates), *old);
        assert_eq!(current_default_path(old, &candidates), *old);
    }
}
