//! The `mariadb` line, the administrator's option files, and the options that hastmon puts after them.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_sys::account::Account;
use hastmon_sys::program::{PATH, run};

use super::client::{Error, Row, Session};

/// The one guarded setting that is also an option of the `mariadb` line.
pub(super) const SYNC_RELAY_LOG: &str = "sync_relay_log";
/// The settings on which the promise rests. They are also restored if somebody changes them at run time.
pub(super) const GUARDED: [(&str, &str); 11] = [
    ("sync_binlog", "1"),
    (SYNC_RELAY_LOG, "1"),
    ("innodb_flush_log_at_trx_commit", "1"),
    ("gtid_strict_mode", "1"),
    ("binlog_format", "'ROW'"),
    // With a smaller image, `REPLACE` leaves the columns that it omits unchanged on a replica.
    ("binlog_row_image", "'FULL'"),
    // Its counts of changed rows reveal a session that bypasses the binary log.
    ("userstat", "1"),
    ("slave_exec_mode", "'STRICT'"),
    ("rpl_semi_sync_master_wait_point", "'AFTER_SYNC'"),
    ("rpl_semi_sync_master_wait_no_slave", "1"),
    ("rpl_semi_sync_master_timeout", "1000000000000"),
];
/// The other options of every launch. The logs are small, so that they can be purged and searched in small pieces.
const FORCED: &str = "--read-only --skip-slave-start --log-slave-updates --gtid-domain-id=0 --event-scheduler=OFF \
    --log-bin=hastmon-bin --log-bin-index=hastmon-bin.index --max-binlog-size=32M \
    --relay-log=hastmon-relay --relay-log-index=hastmon-relay.index --relay-log-purge=1 --relay-log-recovery=0 \
    --relay-log-info-file=hastmon-relay.info --master-info-file=hastmon-source.info --slave-net-timeout=5 \
    --rpl-semi-sync-master-enabled=0 --rpl-semi-sync-slave-enabled=0 --rpl-semi-sync-slave-kill-conn-timeout=1 \
    --replicate-events-marked-for-skip=REPLICATE --ignore-db-dirs=.hastmon --ignore-db-dirs=lost+found";
/// The options that apply unless the administrator sets them.
const PREFERRED: [(&str, &str); 3] = [
    // With a binary log, triggers and functions would need the SUPER privilege. A log of rows does not run them.
    ("log_bin_trust_function_creators", "1"),
    // A replica syncs each event separately while the commit waits. So it gets no comments, and rows in large events.
    ("replicate_annotate_row_events", "0"),
    ("binlog_row_event_max_size", "262144"),
];
/// The options with which a server starts, but cannot serve as a primary or a replica.
const NO_WRITES: [&str; 3] = ["innodb_read_only", "ignore_builtin_innodb", "transaction_read_only"];
/// The options that need a plugin with keys.
const ENCRYPTION: &str =
    "encrypt_tmp_files innodb_encrypt_log innodb_encrypt_tables innodb_encrypt_temporary_tables aria_encrypt_tables";
/// With one thread, a replica syncs each commit separately, and falls behind a primary with several writers.
const REPLAY_THREADS: u8 = 4;
/// The age at which binary logs are removed, unless one is configured. Debian has the same.
const EXPIRY_DAYS: u8 = 10;
/// The options that make a replica skip changes.
const FILTERS: &str = "binlog_do_db binlog_ignore_db replicate_do_db replicate_ignore_db replicate_do_table \
    replicate_ignore_table replicate_wild_do_table replicate_wild_ignore_table replicate_rewrite_db slave_skip_errors";
/// The options that place data where a clone does not replace it.
const PLACES: [&str; 4] =
    ["innodb_data_home_dir", "innodb_log_group_home_dir", "innodb_undo_directory", "aria_log_dir_path"];
const USE_DRBD: &str = "put its data on DRBD instead (see drbd in hastmon.conf(5))";
/// The time limit of a program that only prints something.
pub(super) const PRINT_TIMEOUT: Duration = Duration::from_secs(20);

/// The values of a `mariadb` line.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) data: PathBuf,
    options: Row,
}

impl Line {
    pub(super) fn new(data: &str, options: &[(String, String)]) -> Self {
        Self { data: data.into(), options: Row(options.iter().cloned().collect()) }
    }

    pub(super) fn user(&self) -> &str {
        self.options.0.get("user").map_or("mysql", String::as_str)
    }

    pub(super) fn syncs_relay_log(&self) -> bool {
        self.options.text(SYNC_RELAY_LOG) != "0"
    }

    pub(super) fn account(&self) -> Result<Account, String> {
        Account::named(self.user())
    }

    /// Runs `work` on the data directory as the server's user.
    pub(super) fn act<T: Send>(&self, work: impl FnOnce(&Path) -> std::io::Result<T> + Send) -> Result<T, String> {
        self.account()?.act(|| work(&self.data).map_err(|error| format!("{}: {error}", self.data.display())))
    }

    pub(super) fn program(&self, name: &str) -> Result<PathBuf, String> {
        let search =
            self.options.0.get("bin").cloned().unwrap_or_else(|| format!("{PATH}:/usr/local/libexec:/usr/libexec"));
        let package = if ["mariadb-backup", "mbstream"].contains(&name) { "mariadb-backup" } else { "mariadb-server" };
        let found = hastmon_sys::program::find(search, name, Path::is_file);
        found.ok_or_else(|| format!("the program {name} is missing: install the package {package}"))
    }

    /// One of MariaDB's programs, run as the server's user.
    pub(super) fn tool(&self, name: &str) -> Result<Command, String> {
        let (program, account) = (self.program(name)?, self.account()?);
        let mut command = account.command(&program);
        if rustix::process::geteuid().is_root() {
            command.uid(account.uid).gid(account.gid);
        }
        Ok(command)
    }

    /// The first argument of a program that reads the server's option files.
    pub(super) fn defaults(&self) -> Option<String> {
        self.config().map(|file| format!("--defaults-file={file}"))
    }

    pub(super) fn config(&self) -> Option<&String> {
        self.options.0.get("config")
    }

    /// Whether a row of `SHOW PROCESSLIST` is a thread of the server, or a session like that of [`log_in`](Self::log_in).
    /// An application's account for other hosts may have the same name.
    pub(super) fn is_own_session(&self, row: &Row) -> bool {
        row.text("User") == "system user" || (row.text("User") == self.user() && row.text("Host") == "localhost")
    }

    /// Logs in with the account that MariaDB creates for its system user. Nothing that the session does is replicated.
    pub(super) fn log_in(&self, socket: &str, timeout: Duration) -> Result<Session, Error> {
        self.finish_login(Session::open(self.client(socket)?, timeout))
    }

    /// The client with the options of that login.
    pub(super) fn client(&self, socket: &str) -> Result<Command, String> {
        let mut command = self.tool("mariadb")?;
        command.args(["--no-defaults", "--skip-ssl", "--protocol=socket", "--user", self.user(), "--socket", socket]);
        Ok(command)
    }

    /// Prepares the session of a [`client`](Self::client), or adds advice to its refusal.
    pub(super) fn finish_login(&self, opened: Result<Session, Error>) -> Result<Session, Error> {
        let user = self.user();
        let mut session = opened.map_err(|mut error| {
            if super::client::DENIED.contains(&error.code) {
                error.text += &format!(
                    ". Run in MariaDB: SET sql_log_bin=0; GRANT ALL ON *.* TO {user}@localhost IDENTIFIED VIA unix_socket WITH GRANT OPTION"
                );
            }
            error
        })?;
        session.run("SET sql_log_bin = 0, sql_log_off = 1")?;
        Ok(session)
    }

    /// Reads the option files and the version, as the next launch would find them.
    pub(super) fn load(&self) -> Result<Settings, String> {
        if self.program("mariadbd").is_err() && self.program("mysqld").is_ok() {
            return Err(format!("the server is MySQL or an old MariaDB, which hastmon cannot replicate: {USE_DRBD}"));
        }
        let version = supported_version(&output(self.tool("mariadbd")?.args(["--no-defaults", "--version"]))?)?;
        let printed = output(self.tool("my_print_defaults")?.args(self.defaults()).arg("--mysqld"))?;
        Ok(Settings { version, values: Row(printed.lines().filter_map(parse_option).collect()) })
    }
}

/// The output of a short program.
pub(super) fn output(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    match run(command, Some(PRINT_TIMEOUT)) {
        Ok(ran) if ran.succeeded() => Ok(ran.output),
        Ok(ran) => Err(format!("{name}: {}", ran.reason())),
        Err(error) => Err(format!("cannot run {name}: {error}")),
    }
}

fn parse_option(line: &str) -> Option<(String, String)> {
    let option = line.strip_prefix("--")?;
    let (name, value) = option.split_once('=').unwrap_or((option, "ON"));
    Some((name.replace('-', "_").trim_start_matches("loose_").to_owned(), value.to_owned()))
}

/// Earlier versions truncate the binary log of any crashed replica, and with it acknowledged commits (MDEV-33465).
fn supported_version(printed: &str) -> Result<[u32; 3], String> {
    let word = printed.split_whitespace().skip_while(|word| *word != "Ver").nth(1).unwrap_or_default();
    let numbers: Vec<u32> = word.split(['.', '-']).map_while(|number| number.parse().ok()).take(3).collect();
    match <[u32; 3]>::try_from(numbers) {
        _ if !printed.contains("MariaDB") => {
            Err(format!("the server is MySQL, which hastmon cannot replicate: {USE_DRBD}"))
        }
        Ok(version @ ([10, 11, (9..)] | [11, 4, (3..)] | [11, (6..), _] | [(12..), _, _])) => Ok(version),
        _ => Err(format!(
            "version {word} is too old: install MariaDB 10.11.9, 11.4.3, 11.8 or a later update, or {USE_DRBD}"
        )),
    }
}

/// The administrator's settings.
pub(super) struct Settings {
    pub(super) version: [u32; 3],
    pub(super) values: Row,
}

impl Settings {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.0.get(name).map(String::as_str)
    }

    pub(super) fn socket(&self) -> &str {
        self.get("socket").unwrap_or("/run/mysqld/mysqld.sock")
    }

    pub(super) fn port(&self) -> u16 {
        self.values.text("port").parse().unwrap_or(3306)
    }

    pub(super) fn datadir(&self) -> &Path {
        Path::new(self.get("datadir").unwrap_or("/var/lib/mysql"))
    }

    /// Whether a server that is started without hastmon uses this directory.
    pub(super) fn has_datadir(&self, data: &Path) -> bool {
        is_same_directory(self.datadir(), data)
    }

    /// The addresses on which the server listens without hastmon.
    pub(super) fn bind_addresses(&self) -> Vec<&str> {
        self.get("bind_address").filter(|list| !list.is_empty()).unwrap_or("*").split(',').map(str::trim).collect()
    }

    pub(super) fn listens_everywhere(&self) -> bool {
        self.bind_addresses().iter().any(|address| ["*", "0.0.0.0"].contains(address))
    }

    pub(super) fn has_tls(&self) -> bool {
        let is_off = self.values.is_on("skip_ssl")
            || self.values.is_on("disable_ssl")
            || (self.get("ssl").is_some() && !self.values.is_on("ssl"));
        !is_off && (self.version >= [11, 4, 0] || self.get("ssl_cert").is_some())
    }

    /// The name and the size of InnoDB's temporary file.
    pub(super) fn temporary_file(&self) -> (&str, &str) {
        self.values.text("innodb_temp_data_file_path").split_once(':').unwrap_or(("ibtmp1", "12M:autoextend"))
    }

    /// Fails if the server cannot be replicated with these settings.
    pub(super) fn check(&self, data: &Path) -> Result<(), String> {
        let remove = |name: &str, why: &str| Err(format!("{name} {why}: remove it from MariaDB's option files"));
        let is_set = |name: &&str| !["", "OFF", "off"].contains(&self.values.text(name));
        if self.values.is_on("wsrep_on") {
            return Err(format!(
                "the server uses Galera, which hastmon cannot manage: set wsrep_on=OFF, or use one server and {USE_DRBD}"
            ));
        }
        if let Some(name) = FILTERS.split(' ').find(is_set) {
            return remove(name, "is a filter that keeps changes from the replicas");
        }
        if self.values.is_on("skip_networking") {
            return remove("skip_networking", "keeps the replicas from connecting");
        }
        let is_elsewhere = |name: &&str| !is_same_directory(&data.join(self.values.text(name)), data);
        let switch = ["encrypt_binlog", "skip_grant_tables", "binlog_alter_two_phase"]
            .into_iter()
            .find(|name| self.values.is_on(name));
        let has_path = |name: &&str| self.values.text(name).trim_start_matches("./").contains('/');
        let place = PLACES.into_iter().find(is_elsewhere).or(Some("innodb_data_file_path").filter(has_path));
        match switch.or(Some("binlog_storage_engine").filter(is_set)).or(place) {
            Some(name) => Err(format!("hastmon cannot replicate a server with {name}: do without it, or {USE_DRBD}")),
            None => Ok(()),
        }
    }

    /// A mistake that `mariadbd --help` does not find. It prevents no launch, because a rescue may need such settings.
    pub(super) fn fault(&self) -> Option<String> {
        let is_on = |name: &&str| self.values.is_on(name);
        let recovery = Some("innodb_force_recovery").filter(|name| self.values.number(name) > 0);
        if let Some(name) = NO_WRITES.into_iter().find(is_on).or(recovery) {
            return Some(format!(
                "{name} keeps the server from writing normally: remove it from MariaDB's option files"
            ));
        }
        if self.values.is_on("require_secure_transport") && !self.has_tls() {
            return Some("require_secure_transport locks the replicas out: set ssl_cert and ssl_key".to_owned());
        }
        let has_keys = self.values.0.keys().any(|name| name.contains("key_management"));
        let encryption = ENCRYPTION.split(' ').find(is_on).filter(|_| !has_keys)?;
        Some(format!("{encryption} needs a key management plugin: configure one, or remove the option"))
    }

    /// The arguments of the server, except for those that differ between launches.
    pub(super) fn arguments(&self, line: &Line) -> Vec<String> {
        let mut all = Vec::from_iter(line.defaults());
        all.extend([format!("--datadir={}", line.data.display()), format!("--socket={}", self.socket())]);
        all.extend(FORCED.split(' ').map(str::to_owned));
        all.extend(GUARDED.map(|(name, value)| format!("--{name}={}", value.trim_matches('\''))));
        if !line.syncs_relay_log() {
            all.push(format!("--{SYNC_RELAY_LOG}=0"));
        }
        let (name, size) = self.temporary_file();
        all.push(format!("--innodb-temp-data-file-path={name}.hastmon:{size}"));
        if self.get("slave_parallel_threads").or(self.get("slave_parallel_workers")).is_none() {
            all.push(format!("--slave-parallel-threads={REPLAY_THREADS}"));
        }
        if self.get("expire_logs_days").or(self.get("binlog_expire_logs_seconds")).is_none() {
            all.push(format!("--expire-logs-days={EXPIRY_DAYS}"));
        }
        for (name, value) in PREFERRED.into_iter().filter(|(name, _)| self.get(name).is_none()) {
            all.push(format!("--{name}={value}"));
        }
        if self.version >= [11, 4, 0] {
            // By default, these versions purge nothing while no replica is connected.
            all.push("--slave-connections-needed-for-purge=0".to_owned());
        }
        all
    }
}

pub(super) fn is_same_directory(one: &Path, other: &Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|real| other.canonicalize().is_ok_and(|other| real == other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_servers_are_pointed_to_drbd() {
        let version = |word: &str| supported_version(&format!("/usr/sbin/mariadbd  Ver {word} for Linux"));
        assert_eq!(version("10.11.9-MariaDB-0+deb12u1"), Ok([10, 11, 9]));
        assert_eq!(version("11.8.3-MariaDB"), Ok([11, 8, 3]));
        for word in ["10.11.8-MariaDB", "10.5.29-MariaDB", "11.4.2-MariaDB", "8.0.36", ""] {
            assert!(version(word).unwrap_err().contains("DRBD"), "{word}");
        }
        let check = |option: &str| {
            Settings { version: [10, 11, 9], values: Row(parse_option(option).into_iter().collect()) }
                .check(Path::new("/db"))
        };
        for option in ["--wsrep-on", "--loose-wsrep_on=1", "--innodb-undo-directory=/undo"] {
            assert!(check(option).unwrap_err().contains("DRBD"), "{option}");
        }
        assert!(check("--binlog-ignore-db=shop").unwrap_err().contains("binlog_ignore_db"));
        assert_eq!(check("--wsrep-on=OFF").and(check("--innodb-undo-directory=./")), Ok(()));
    }
}
