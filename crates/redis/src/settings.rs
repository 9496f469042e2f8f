//! Reads the user's configuration of the server, and writes the configuration that the server is launched with. The
//! user's files are never changed.

use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_config::parse_duration;
use hastmon_part::server::listening::Expected;
use hastmon_sys::account::Account;
use hastmon_sys::files;
use hastmon_sys::place::Place;
use hastmon_sys::program::PATH;

use super::unit;

/// The server's user for hastmon's own commands.
pub(super) const CONTROL_USER: &str = "hastmon";
/// The server's user for replication. A server that hastmon did not launch lacks it, so no replica synchronizes from one.
pub(super) const REPLICATION_USER: &str = "hastmon-replica";
/// The keys that hastmon's user may name. The test of writes uses one that does not exist.
pub(super) const TEST_KEYS: &str = "~hastmon:write-test:*";
/// The deepest nesting of `include`. It ends a file that includes itself.
const MAX_INCLUDE_DEPTH: usize = 8;
/// The longest path of a Unix socket on all supported systems.
const MAX_SOCKET_PATH: usize = 103;
/// The default of `busy_timeout`. Replicas give up their link after the same time by default (`repl-timeout`).
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
/// The commands that must keep their names.
const NEEDED_COMMANDS: [&str; 4] = ["AUTH", "CLIENT", "INFO", "REPLICAOF"];

/// The settings with which a server neither reads nor writes its data files.
pub(super) const WITHOUT_FILES: &str =
    "appendonly no\nsave \"\"\ndbfilename hastmon-trial.rdb\nappendfilename hastmon-trial.aof\n";

/// A `redis` line of hastmon's configuration.
#[derive(Clone, Debug)]
pub struct RedisLine {
    pub(super) config: String,
    server: Option<String>,
    user: Option<String>,
    /// How long a server may work without answering.
    pub(super) busy_timeout: Duration,
}

impl RedisLine {
    /// `config` is the path of the server's configuration file.
    ///
    /// # Errors
    /// If an option is unknown or invalid.
    pub fn new(config: String, options: Vec<(String, String)>) -> Result<Self, String> {
        let mut line = Self { config, server: None, user: None, busy_timeout: BUSY_TIMEOUT };
        for (name, value) in options {
            match name.as_str() {
                "server" => line.server = Some(value),
                "user" => line.user = Some(value),
                "busy_timeout" => {
                    line.busy_timeout = parse_duration(&value)
                        .ok_or_else(|| format!("busy_timeout={value} is not valid: use a time such as 30s or 5m"))?;
                }
                _ => {
                    return Err(format!(
                        "redis has no option {name}, only server=PATH, user=NAME and busy_timeout=TIME; \
                         the server's settings belong in {}",
                        line.config
                    ));
                }
            }
        }
        Ok(line)
    }

    /// The path of the server's program.
    pub(super) fn program(&self) -> Result<String, String> {
        if let Some(server) = &self.server {
            let exists = server.starts_with('/') && Path::new(server).is_file();
            return exists.then(|| server.clone()).ok_or_else(|| format!("{server} is not the full path of a program"));
        }
        let mut names = ["redis-server", "valkey-server"];
        if self.config.contains("valkey") {
            names.reverse();
        }
        for name in names {
            if let Some(found) = hastmon_sys::program::find(PATH, name, Path::is_file) {
                return Ok(found.display().to_string());
            }
        }
        Err("neither redis-server nor valkey-server is installed: install one, or add server=PATH".into())
    }

    /// Reads the server's configuration as its user, who can often edit it and include any file.
    pub(super) fn load(&self) -> Result<(Settings, Account), String> {
        let (account, read) = (self.account()?, || Settings::read(&self.config));
        let settings = if rustix::process::geteuid().is_root() { account.act(read) } else { read() };
        Ok((settings?, account))
    }

    /// The user that runs the server. Root is never the default, because the server's user can often edit its files.
    fn account(&self) -> Result<Account, String> {
        if let Some(user) = &self.user {
            return Account::named(user);
        }
        let owner = Account::owner_of(Path::new(&self.config)).map_err(|why| format!("cannot read {why}"))?;
        if owner.uid != 0 {
            return Ok(owner);
        }
        let settings = Settings::read(&self.config)?;
        let owner = Account::owner_of(Path::new(settings.directory()))?;
        if owner.uid != 0 {
            // Whoever sets `dir` chooses the user.
            let foreign = settings.directory_sources.iter().find(|path| !belongs_to(path, owner.uid));
            return foreign.map_or(Ok(owner), |path| {
                Err(format!("{} and the dir that it sets belong to different users: add user=NAME", path.display()))
            });
        }
        Err(format!("{} belongs to root: give it to the server's user, or add user=NAME", settings.directory()))
    }

    /// The distribution's units for this configuration file. Fails if one is running: stopping it could lose data.
    pub(super) fn stopped_units(&self) -> Result<Vec<String>, String> {
        let stem = Path::new(&self.config).file_stem().unwrap_or_default().to_string_lossy();
        let instance =
            hastmon_part::names::file_name(stem.split_once('-').map_or(&*stem, |(_, name)| name)).replace('=', "_");
        let names = ["redis", "redis-server", "valkey", "valkey-server"];
        let units = names.map(|name| [format!("{name}.service"), format!("{name}@{instance}.service")]);
        let stopped = |(unit, runs)| match runs {
            true => Err(format!("{unit} runs this server, but hastmon must run it: systemctl disable --now {unit}")),
            false => Ok(unit),
        };
        unit::units_with_argument(units.as_flattened(), &self.config)?.into_iter().map(stopped).collect()
    }
}

/// The directives of a configuration file and its includes, in order, each with its arguments.
#[derive(Default)]
pub(super) struct Settings {
    lines: Vec<(String, Vec<String>)>,
    /// The file and its includes.
    pub(super) files: Vec<PathBuf>,
    /// The files that set `dir`, themselves or through an include.
    directory_sources: Vec<PathBuf>,
    /// Whether a user other than root owns one of the files.
    pub(super) is_user_owned: bool,
}

impl Settings {
    /// Reads the file, and checks that hastmon can run a server with it.
    fn read(path: &str) -> Result<Self, String> {
        let mut settings = Self::default();
        settings.include(Path::new(path), MAX_INCLUDE_DEPTH)?;
        settings.fault().map_or(Ok(settings), |fault| Err(format!("{path}: {fault}")))
    }

    fn include(&mut self, path: &Path, depth: usize) -> Result<(), String> {
        let depth = depth.checked_sub(1).ok_or_else(|| format!("{} includes itself", path.display()))?;
        let bytes = files::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let text = String::from_utf8_lossy(&bytes);
        if text.starts_with('\u{feff}') {
            return Err(format!(
                "{} begins with a byte order mark, which the server rejects: remove it",
                path.display()
            ));
        }
        let directory = self.directory().to_owned();
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            let mut words = split(line).into_iter();
            let Some(name) = words.next() else { continue };
            // Valkey has second names, such as primaryauth.
            let name = name.to_ascii_lowercase().replace("primary", "master");
            if name == "include" {
                let pattern = Path::new(self.directory()).join(words.next().unwrap_or_default());
                expand(&pattern).iter().try_for_each(|file| self.include(file, depth))?;
            } else {
                self.lines.push((name, words.collect()));
            }
        }
        self.directory_sources.extend((directory != self.directory()).then(|| path.to_owned()));
        self.files.push(path.to_owned());
        self.is_user_owned |= !belongs_to(path, 0);
        Ok(())
    }

    fn all(&self, name: &'static str) -> impl Iterator<Item = &Vec<String>> {
        self.lines.iter().filter(move |(known, _)| known == name).map(|(_, values)| values)
    }

    /// The value in force, unless it is empty.
    pub(super) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).last()?.first().map(String::as_str).filter(|value| !value.is_empty())
    }

    fn is(&self, name: &'static str, value: &str) -> bool {
        self.get(name).is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    fn directory(&self) -> &str {
        self.get("dir").unwrap_or_default()
    }

    /// The full path of a file that a directive names.
    pub(super) fn path(&self, name: &'static str) -> Option<PathBuf> {
        self.get(name).map(|file| Path::new(self.directory()).join(file))
    }

    pub(super) fn path_or(&self, name: &'static str, default: &str) -> PathBuf {
        Path::new(self.directory()).join(self.get(name).unwrap_or(default))
    }

    /// The certificates, modules and other files that the server reads when it starts.
    pub(super) fn named_files(&self) -> impl Iterator<Item = PathBuf> {
        let is_written = |name: &str| ["logfile", "dbfilename", "appendfilename"].contains(&name);
        let values = self.lines.iter().filter(move |(name, _)| !is_written(name)).flat_map(|(_, values)| values);
        values.map(|value| Path::new(self.directory()).join(value)).filter(|path| path.exists())
    }

    pub(super) fn has_log(&self) -> bool {
        self.is("appendonly", "yes")
    }

    pub(super) fn saves_at_exit(&self) -> bool {
        self.has_log() || self.get("save").is_some() || self.all("save").next().is_none()
    }

    pub(super) fn socket(&self) -> String {
        let own = || Path::new(self.directory()).join(format!("hastmon-{}.sock", self.port()));
        self.path("unixsocket").unwrap_or_else(own).display().to_string()
    }

    pub(super) fn replicates_with_tls(&self) -> bool {
        self.is("tls-replication", "yes")
    }

    /// The port to which replicas connect, or 0.
    pub(super) fn port(&self) -> u16 {
        let port = if self.replicates_with_tls() { self.get("tls-port") } else { self.get("port").or(Some("6379")) };
        port.and_then(|port| port.parse().ok()).unwrap_or_default()
    }

    fn fault(&self) -> Option<String> {
        let mut renamed = self.all("rename-command").filter_map(|words| Some(words.first()?.to_ascii_uppercase()));
        Some(if self.is("cluster-enabled", "yes") {
            "a server with cluster-enabled has its own failover and cannot be run by hastmon".into()
        } else if !self.directory().starts_with('/') || !Path::new(self.directory()).is_dir() {
            "set dir to the full path of an existing directory".into()
        } else if self.port() == 0 {
            "replicas have no port to connect to: set port, or tls-port and tls-replication yes".into()
        } else if self.socket().len() > MAX_SOCKET_PATH {
            format!("the path {} is too long for a socket: set unixsocket to a shorter one", self.socket())
        } else {
            let command = renamed.find(|command| NEEDED_COMMANDS.contains(&command.as_str()))?;
            format!("hastmon needs the command {command}: replace its rename-command with an ACL rule")
        })
    }

    pub(super) fn has_password(&self) -> bool {
        ["requirepass", "aclfile", "user"].into_iter().any(|name| self.get(name).is_some())
    }

    /// The addresses of the `bind` line, each of which may begin with the `-` of an optional one.
    fn bind(&self) -> &[String] {
        self.all("bind").last().map_or(&[], Vec::as_slice)
    }

    /// Why clients on other hosts cannot use this server.
    pub(super) fn why_unreachable(&self) -> Option<&'static str> {
        let is_loopback = |host: &String| matches!(host.trim_start_matches('-'), "127.0.0.1" | "::1" | "localhost");
        let is_local = !self.bind().is_empty() && self.bind().iter().all(is_loopback);
        let is_closed = is_local || !self.is("protected-mode", "no");
        (is_closed && !self.has_password()).then_some("the server admits only local clients: set requirepass")
    }

    /// The addresses that the server needs besides those of its `bind` line. Without a password it gets none.
    pub(super) fn missing_addresses(&self, expected: &Expected) -> Vec<IpAddr> {
        if self.bind().is_empty() || !self.has_password() {
            return Vec::new();
        }
        let hosts = self.bind().iter().map(|host| match host.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            other => other,
        });
        expected.missing_in(&hosts.collect::<Vec<_>>())
    }

    /// The line that makes the server also listen on the `added` addresses.
    pub(super) fn bind_line(&self, added: &[IpAddr]) -> String {
        let all = self.bind().iter().map(|host| quote(host)).chain(added.iter().map(|ip| format!("-{ip}")));
        if added.is_empty() { String::new() } else { format!("bind {}\n", all.collect::<Vec<_>>().join(" ")) }
    }

    /// Whether hastmon can add its users. The server refuses `user` lines beside an ACL file.
    pub(super) fn takes_users(&self) -> bool {
        self.get("aclfile").is_none()
    }

    fn own_password(&self) -> Option<&str> {
        self.get("masterauth").or_else(|| self.get("requirepass"))
    }

    /// The user and password for hastmon's commands.
    pub(super) fn login<'a>(&'a self, control_password: &'a str) -> (&'a str, &'a str) {
        if self.takes_users() {
            return (CONTROL_USER, control_password);
        }
        (self.get("masteruser").unwrap_or("default"), self.own_password().unwrap_or_default())
    }

    /// The complete configuration of the server. Later lines override earlier ones.
    pub(super) fn launch_text(&self, config: &str, control_password: &str, shared_password: Option<&str>) -> String {
        // An idle primary must send something each second, or its replicas look disconnected. A backlog that expires
        // takes the replication ID with it.
        let mut text = format!(
            "include {}\ndaemonize no\nsupervised no\nreplicaof 127.0.0.1 0\nreplica-read-only yes\n\
             replica-ignore-maxmemory yes\nrepl-ping-replica-period 1\nrepl-backlog-ttl 0\n",
            quote(config)
        );
        if self.get("unixsocket").is_none() {
            text += &format!("unixsocket {}\nunixsocketperm 600\n", quote(&self.socket()));
        }
        if self.takes_users() {
            text += &format!("user {CONTROL_USER} on >{control_password} +@all {TEST_KEYS}\n");
        }
        if let Some(password) = shared_password.filter(|_| self.takes_users()) {
            text += &format!("user {REPLICATION_USER} on >{password} +psync +sync +replconf +ping\n");
            text += &format!("masteruser {REPLICATION_USER}\nmasterauth {password}\n");
        } else if let Some(password) = self.own_password() {
            text += &format!("masterauth {}\n", quote(password));
        }
        text
    }
}

/// Whether a file and all links to it belong to root or to this user.
fn belongs_to(path: &Path, uid: u32) -> bool {
    let owner = Place::find(path).and_then(|place| place.check_authors(uid).and_then(|()| place.owner()));
    owner.is_ok_and(|owner| [0, uid].contains(&owner))
}

/// The files of an `include`. Its file name may have one `*`.
fn expand(pattern: &Path) -> Vec<PathBuf> {
    let ends = pattern.to_str().and_then(|pattern| pattern.split_once('*'));
    let (Some((before, after)), Some(parent)) = (ends, pattern.parent()) else { return vec![pattern.to_owned()] };
    let is_match =
        |path: &PathBuf| path.to_str().and_then(|path| path.strip_prefix(before)?.strip_suffix(after)).is_some();
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_match).collect();
    files.sort();
    files
}

/// Writes any text as one word of the server's configuration.
pub(super) fn quote(text: &str) -> String {
    let mut word = String::from('"');
    for byte in text.bytes() {
        match byte {
            b' '..=b'~' if !b"\"\\".contains(&byte) => word.push(char::from(byte)),
            _ => _ = write!(word, "\\x{byte:02x}"),
        }
    }
    word + "\""
}

/// Splits a line into words, with the server's rules for quotes.
pub(super) fn split(line: &str) -> Vec<String> {
    let (mut words, mut word, mut open) = (Vec::new(), None::<Vec<u8>>, None);
    let mut bytes = line.bytes().peekable();
    while let Some(byte) = bytes.next() {
        if open.is_none() && byte.is_ascii_whitespace() {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match (open, byte) {
            (None, b'"' | b'\'') => open = Some(byte),
            (Some(quote), _) if quote == byte => open = None,
            (Some(b'\''), b'\\') => word.push(bytes.next_if_eq(&b'\'').unwrap_or(byte)),
            (Some(_), b'\\') => word.extend(unescape(&mut bytes)),
            _ => word.push(byte),
        }
    }
    words.iter().chain(&word).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Reads the rest of an escape sequence.
fn unescape(bytes: &mut impl Iterator<Item = u8>) -> Option<u8> {
    Some(match bytes.next()? {
        b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 0x07,
        b'b' => 0x08,
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &str) -> Result<Settings, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("main");
        fs::write(dir.path().join("1.conf"), "port 1\r\nrequirepass 'a b'\r\n").unwrap();
        fs::write(dir.path().join("2.conf"), "PORT 2\n  # port 3\n").unwrap();
        fs::write(&path, format!("dir {}\n{lines}", dir.path().display())).unwrap();
        Settings::read(path.to_str().unwrap())
    }

    #[test]
    fn any_text_stays_one_word() {
        for text in ["", "a b", "\"\nloadmodule /x", "ü\\x41'#"] {
            assert_eq!(split(&quote(text)), [text]);
            assert!(!quote(text).contains('\n'));
        }
    }

    #[test]
    fn last_value_of_all_includes_counts() {
        let settings = read("port 9\ninclude *.conf").unwrap();
        assert_eq!((settings.port(), settings.get("requirepass")), (2, Some("a b")));
        assert_eq!(read("tls-port 7\ntls-replication yes\nport 0").unwrap().port(), 7);
    }

    #[test]
    fn user_cannot_read_files_of_root_or_choose_another_user() {
        use std::os::unix::fs::{PermissionsExt as _, chown};
        if !rustix::process::geteuid().is_root() {
            return hastmon_testing::skip("files of other users: this needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        let [main, included] = ["main", "included"].map(|name| dir.path().join(name));
        fs::write(&main, format!("include {}", included.display())).unwrap();
        fs::write(&included, format!("dir {}", dir.path().display())).unwrap();
        fs::set_permissions(&included, fs::Permissions::from_mode(0o600)).unwrap();
        chown(dir.path(), Some(65534), None).unwrap();
        let line = RedisLine::new(main.display().to_string(), Vec::new()).unwrap();
        for (owner, expected) in [(0, "Permission denied"), (1, "add user=NAME"), (65534, "nobody")] {
            chown(&included, Some(owner), None).unwrap();
            let found = line.load().map_or_else(|why| why, |(_, account)| account.name);
            assert!(found.contains(expected), "{found}");
        }
    }

    #[test]
    fn unusable_configurations_are_explained() {
        for (lines, expected) in [
            ("include main", "includes itself"),
            ("include /dev/zero", "not a regular file"),
            ("include none", "cannot read"),
            ("cluster-enabled yes", "its own failover"),
            ("dir ./", "full path"),
            ("port 0", "no port"),
            ("rename-command info \"\"", "the command INFO"),
        ] {
            assert!(read(lines).err().unwrap().contains(expected), "{lines}");
        }
        assert!(read("bind 127.0.0.1 -::1\nprotected-mode no").unwrap().why_unreachable().is_some());
        assert_eq!(read("bind 127.0.0.1 -::1\nrequirepass x").unwrap().why_unreachable(), None);
        assert!(read("bind *").unwrap().why_unreachable().unwrap().contains("requirepass"));
        assert_eq!(read("requirepass x\nrename-command CONFIG \"\"").unwrap().why_unreachable(), None);
    }

    #[test]
    fn busy_timeout_is_a_duration() {
        let parse = |value: &str| {
            let line = RedisLine::new("/r.conf".into(), vec![("busy_timeout".into(), value.into())]);
            line.ok().map(|line| line.busy_timeout.as_secs())
        };
        assert_eq!(["0", "30", "5m", "-1", "long", ""].map(parse), [Some(0), Some(30), Some(300), None, None, None]);
    }
}
