//! Locates the files and programs of one PostgreSQL server.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_part::store::kept::KeptData;
use hastmon_sys::account::Account;
use hastmon_sys::program::{PATH, run};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::files;
use super::side::{self, Entry, Marks};

/// Debian keeps the configuration in VERSION/NAME below this directory.
pub(super) const DEBIAN_CONFIG: &str = "/etc/postgresql";
/// The user that distributions create for PostgreSQL.
const DEFAULT_USER: &str = "postgres";
/// The oldest supported major version.
pub(super) const OLDEST_MAJOR: u32 = 14;
/// The highest major version whose programs are searched for.
const HIGHEST_MAJOR: u32 = 40;
/// The time limit of a program that only prints a few values.
pub(super) const TOOL_TIMEOUT: Duration = Duration::from_secs(10);

/// One server: its data directory, options and user.
#[derive(Clone, Debug)]
pub(super) struct Instance {
    /// The data directory, without symbolic links.
    pub(super) data: PathBuf,
    /// hastmon's own files. They are beside the data, so that no clone, rewind or backup carries them.
    pub(super) side: PathBuf,
    /// The system user.
    pub(super) account: Account,
    /// The data directory as configured, with its symbolic links.
    directory: PathBuf,
    options: Vec<(String, String)>,
}

impl Instance {
    pub(super) fn new(directory: &Path, options: &[(String, String)]) -> Result<Self, String> {
        let data = resolve(directory);
        let mut side = data.clone().into_os_string();
        side.push(side::SUFFIX);
        let user = options.iter().find(|(name, _)| name == "user").map(|(_, value)| value.as_str());
        let account = find_account(user, directory)?;
        Ok(Self { account, data, side: side.into(), directory: directory.to_owned(), options: options.to_vec() })
    }

    /// Creates hastmon's own directory, and the data directory if `with_data`. This is the only change made as root.
    pub(super) fn create_directories(&self, with_data: bool) -> Result<(), String> {
        let directory = &self.directory;
        if directory.is_symlink() && !directory.exists() {
            return Err(format!("the target of the link {} is missing: mount or create it", directory.display()));
        }
        self.account.create_directory_beside(directory, side::SUFFIX)?;
        if with_data { self.account.create_directory(directory) } else { Ok(()) }
    }

    /// The same server with other data and another postgresql.conf.
    pub(super) fn moved_to(&self, data: &Path, config: &Path) -> Self {
        let options = [&[("config".to_owned(), config.display().to_string())], &self.options[..]].concat();
        Self { data: resolve(data), directory: data.to_owned(), options, ..self.clone() }
    }

    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn busy_timeout(&self) -> Option<std::time::Duration> {
        self.option("busy_timeout").and_then(hastmon_config::parse_duration)
    }

    /// The database role that hastmon logs in as.
    pub(super) fn superuser(&self) -> &str {
        self.option("superuser").unwrap_or(&self.account.name)
    }

    /// The resource's `pg_setting` lines. The hooks get only those that need a restart.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options.iter().filter_map(|(key, value)| Some((key.strip_prefix("pg_setting.")?, value.as_str())))
    }

    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// The resource's `pg_hba` lines.
    pub(super) fn access_rules(&self) -> impl Iterator<Item = &str> {
        self.options.iter().filter(|(key, _)| key == "pg_hba").map(|(_, rule)| rule.as_str())
    }

    /// Whether hastmon has never managed a server in this directory.
    pub(super) fn is_new(&self) -> bool {
        matches!(self.path(Entry::ServerInput).try_exists(), Ok(false))
    }

    /// Makes any start of the server a start as a standby. It is put back right after a promotion.
    pub(super) fn standby_signal(&self) -> PathBuf {
        self.data.join("standby.signal")
    }

    /// The path of one of hastmon's own files.
    pub(super) fn path(&self, entry: Entry) -> PathBuf {
        self.side.join(entry.name())
    }

    pub(super) fn marks(&self) -> Marks {
        Marks::read(&self.side)
    }

    /// The data that rewinds and clones have set aside.
    pub(super) fn kept(&self) -> KeptData {
        KeptData::new(self.path(Entry::Kept))
    }

    /// The directory of this server's configuration, if it has Debian's layout.
    pub(super) fn debian_directory(&self) -> Option<PathBuf> {
        let names_data = |line: &str| {
            line.trim_start().starts_with("data_directory")
                && line.split('\'').nth(1).is_some_and(|path| resolve(Path::new(path)) == self.data)
        };
        files::entries(Path::new(DEBIAN_CONFIG))
            .flat_map(|version| files::entries(&version))
            .find(|cluster| files::text(&cluster.join("postgresql.conf")).lines().any(names_data))
    }

    /// Debian's name for this server, such as `15-main`.
    pub(super) fn debian_name(&self) -> Option<String> {
        Some(self.debian_directory()?.strip_prefix(DEBIAN_CONFIG).ok()?.to_str()?.replace('/', "-"))
    }

    /// The administrator's postgresql.conf.
    pub(super) fn config_file(&self) -> PathBuf {
        let usual = || self.debian_directory().unwrap_or_else(|| self.data.clone()).join("postgresql.conf");
        self.option("config").map_or_else(usual, PathBuf::from)
    }

    /// Debian's log file for this server, which logrotate knows, or else hastmon's own.
    pub(super) fn log_file(&self) -> PathBuf {
        let debian = self.debian_name().map(|name| PathBuf::from(format!("/var/log/postgresql/postgresql-{name}.log")));
        debian
            .filter(|path| accessat(CWD, path, Access::READ_OK | Access::WRITE_OK, AtFlags::EACCESS).is_ok())
            .unwrap_or_else(|| self.path(Entry::ServerLog))
    }

    /// The major version of the data.
    pub(super) fn major(&self) -> Option<u32> {
        files::text(&self.data.join("PG_VERSION")).trim().split('.').next()?.parse().ok()
    }

    /// The directory of the programs for this major version, or for the newest one.
    pub(super) fn bin(&self, major: Option<u32>) -> Result<PathBuf, String> {
        if let Some(bin) = self.option("bin") {
            if Path::new(bin).join("postgres").is_file() {
                return Ok(bin.into());
            }
            return Err(format!("the user {} finds no program {bin}/postgres: correct bin=", self.account.name));
        }
        let majors = major.map_or(OLDEST_MAJOR..=HIGHEST_MAJOR, |major| major..=major).rev();
        let packaged: String = majors.map(|n| format!("/usr/lib/postgresql/{n}/bin:/usr/pgsql-{n}/bin:")).collect();
        let Some(mut found) = hastmon_sys::program::find(packaged + PATH, "postgres", Path::is_file) else {
            let version = major.map_or(String::new(), |major| format!(" {major}"));
            return Err(format!(
                "cannot find the programs of PostgreSQL{version}: install the server, or set bin=DIRECTORY"
            ));
        };
        found.pop();
        Ok(found)
    }

    /// The major and minor version of the programs in `bin`, from a line like `postgres (PostgreSQL) 15.13 (Debian)`.
    pub(super) fn version_in(&self, bin: &Path) -> Option<(u32, u32)> {
        let line = output(self.account.command(&bin.join("postgres")).arg("--version")).ok()?;
        let (major, minor) = line.split_whitespace().nth(2)?.split_once('.')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    }

    /// The major versions whose programs [`Self::bin`] finds.
    pub(super) fn installed_majors(&self) -> Vec<u32> {
        let directories: BTreeSet<PathBuf> =
            (OLDEST_MAJOR..=HIGHEST_MAJOR).filter_map(|major| self.bin(Some(major)).ok()).collect();
        let majors: BTreeSet<u32> = directories.iter().filter_map(|bin| Some(self.version_in(bin)?.0)).collect();
        majors.into_iter().collect()
    }

    /// A command for one of PostgreSQL's programs.
    pub(super) fn tool(&self, name: &str) -> Result<Command, String> {
        Ok(self.account.command(&self.bin(self.major())?.join(name)))
    }

    /// Adds the arguments that make `postgres` use this data with the configuration file `config`.
    pub(super) fn locate(&self, command: &mut Command, config: &Path) {
        // pg_hba.conf is looked for in the directory of -D.
        command.arg("-D").arg(self.config_file().parent().unwrap_or(&self.data));
        command.arg(format!("--config_file={}", config.display()));
        command.arg(format!("--data_directory={}", self.data.display()));
    }

    /// The value of a setting in the administrator's configuration.
    pub(super) fn configured(&self, setting: &str) -> Result<String, String> {
        // A command needs no conversion, and may contain a password.
        if let Some(value) = self.setting(setting).filter(|_| setting.ends_with("_command")) {
            return Ok(value.to_owned());
        }
        let mut command = self.tool("postgres")?;
        self.locate(command.args(["-C", setting]), &self.config_file());
        output(command.args(self.setting(setting).map(|value| format!("--{setting}={value}"))))
    }
}

/// Finds the named user, or else the owner of the data directory.
fn find_account(name: Option<&str>, directory: &Path) -> Result<Account, String> {
    if !cfg!(target_os = "linux") {
        return Err("the postgresql part works only on Linux".to_owned());
    }
    let named = |name: &str| {
        Account::find(name)?.ok_or_else(|| format!("there is no user {name}: install PostgreSQL, or set user=NAME"))
    };
    let mut account = match name {
        Some(name) => named(name)?,
        None if directory.exists() => Account::owner_of(directory)?,
        None => named(&nix::unistd::geteuid().to_string())?,
    };
    if account.uid == 0 && name.is_none() {
        account = named(DEFAULT_USER)?;
    }
    if account.uid == 0 {
        return Err("PostgreSQL does not run as root: set user=NAME to another user".to_owned());
    }
    Ok(account)
}

/// Runs a short program and returns its output.
pub(super) fn output(command: &mut Command) -> Result<String, String> {
    output_within(command, TOOL_TIMEOUT)
}

pub(super) fn output_within(command: &mut Command, limit: Duration) -> Result<String, String> {
    let result = run(command, Some(limit)).map_err(files::cannot("run", Path::new(command.get_program())))?;
    if result.succeeded() { Ok(result.output.trim_end().to_owned()) } else { Err(result.reason()) }
}

/// Resolves the symbolic links in a path whose last component may be missing.
fn resolve(path: &Path) -> PathBuf {
    let by_parent = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    fs::canonicalize(path).ok().or_else(by_parent).unwrap_or_else(|| path.components().collect())
}
