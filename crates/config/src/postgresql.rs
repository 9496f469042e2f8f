//! The `postgresql` line, and the `pg_setting` and `pg_hba` lines with settings and access rules for all its servers.
//!
//! Those reach the part as options that its own line does not show. A setting that needs a restart is in the resource's
//! part, so that a change of it is planned and rolled like a change of that line. The others are added only for the
//! replica helper, which reloads the server.

use alloc::borrow::{Cow, ToOwned as _};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::format::quote;
use super::mask;
use super::params::Name;
use super::problem::Problem;
use super::secret::MASK;
use super::words::{PathAndOptions, path_and_options};

/// Begins the name of a setting among the part's options.
const OPTION_PREFIX: &str = "pg_setting.";

/// The settings that PostgreSQL 14 to 18 and its bundled extensions read only at a start. For any other such setting,
/// the server reports a pending restart.
const NEED_RESTART: &str = "archive_mode autovacuum_freeze_max_age autovacuum_max_workers \
    autovacuum_multixact_freeze_max_age autovacuum_worker_slots bonjour bonjour_name cluster_name \
    commit_timestamp_buffers data_sync_retry dynamic_shared_memory_type external_pid_file huge_page_size huge_pages \
    io_max_combine_limit io_max_concurrency io_method jit_provider listen_addresses logging_collector \
    max_active_replication_origins max_connections max_files_per_process max_locks_per_transaction \
    max_logical_replication_workers max_notify_queue_pages max_pred_locks_per_transaction max_prepared_transactions \
    max_replication_slots max_wal_senders max_worker_processes min_dynamic_shared_memory multixact_member_buffers \
    multixact_offset_buffers notify_buffers old_snapshot_threshold pg_prewarm.autoprewarm pg_stat_statements.max \
    reserved_connections serializable_buffers shared_buffers shared_memory_type shared_preload_libraries \
    subtransaction_buffers superuser_reserved_connections track_activity_query_size track_commit_timestamp \
    transaction_buffers unix_socket_directories unix_socket_group unix_socket_permissions wal_buffers \
    wal_decode_buffer_size wal_level";
/// The settings that hastmon controls, besides the recovery targets.
const CONTROLLED: &str = "synchronous_standby_names synchronized_standby_slots primary_conninfo primary_slot_name \
    wal_retrieve_retry_interval wal_receiver_status_interval hot_standby wal_log_hints restart_after_crash \
    promote_trigger_file";
/// The settings and directives that locate or distinguish one node's server.
const PER_NODE: &str = "port data_directory config_file hba_file ident_file include include_dir include_if_exists recovery_min_apply_delay";
const CONNECTION_TYPES: &str = "local host hostssl hostnossl hostgssenc hostnogssenc";
const METHODS: &str = "trust reject scram-sha-256 md5 password gss ident peer ldap radius cert pam oauth";

/// One `pg_setting` or `pg_hba` line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerLine {
    /// A name in lower case, and its value.
    Setting(String, String),
    /// The fields of a line of `pg_hba.conf`.
    Access(Vec<String>),
}

/// The index of the faulty word, and the fault.
type Fault = (usize, Problem<'static>);

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

fn fault<T>(at: usize, why: &'static str) -> Result<T, Fault> {
    Err((at, Problem::InvalidServerLine(why)))
}

impl ServerLine {
    pub(super) fn parse(keyword: Name, words: &[Cow<'_, str>]) -> Result<Self, Fault> {
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        if keyword == Name::PgHba {
            return check_rule(&words).map(|()| Self::Access(words.into_iter().map(str::to_owned).collect()));
        }
        let (name, value) = match words[..] {
            [name, "=", value] => (name.to_ascii_lowercase(), value),
            [name, value] if value != "=" => (name.to_ascii_lowercase(), value),
            _ => return fault(2, "write `pg_setting NAME VALUE`, with quotes around a value that has spaces"),
        };
        let is_word = |word: &str| {
            word.starts_with(|c: char| !c.is_ascii_digit())
                && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        if !name.splitn(2, '.').all(is_word) {
            fault(0, "this is not the name of a PostgreSQL setting")
        } else if is_in(CONTROLLED, &name) || name.starts_with("recovery_target") {
            fault(0, "hastmon controls this setting: remove the line")
        } else if is_in(PER_NODE, &name) {
            fault(0, "this setting belongs in each node's own postgresql.conf")
        } else {
            Ok(Self::Setting(name, value.to_owned()))
        }
    }

    pub(super) fn sets_same(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Setting(one, _), Self::Setting(other, _)) if one == other)
    }

    /// The name of a setting that hastmon may override, and when it does.
    pub(super) fn why_overridden(&self) -> Option<(&'static str, &'static str)> {
        let Self::Setting(name, value) = self else { return None };
        match name.as_str() {
            "hot_standby_feedback" if is_in("off false no 0", &value.to_ascii_lowercase()) => Some((
                "hot_standby_feedback",
                "hastmon turns it on while a standby mirrors a logical slot, unless the part has slots=local",
            )),
            "stats_temp_directory" => Some(("stats_temp_directory", "hastmon always uses pg_stat_tmp")),
            _ => None,
        }
    }

    /// hastmon wraps `restore_command` when it starts the server.
    pub(super) fn needs_restart(&self) -> bool {
        matches!(self, Self::Setting(name, _) if is_in(NEED_RESTART, name) || name == "restore_command")
    }

    /// The line as an option of the part. A rule has the syntax of `pg_hba.conf`.
    pub(super) fn option(&self) -> (String, String) {
        let field = |word: &String| match word.split_once('=') {
            Some(_) => format!("\"{word}\""),
            None if word.contains([' ', '#']) => format!("\"{}\"", word.replace(',', "\",\"")),
            None => word.clone(),
        };
        match self {
            Self::Setting(name, value) => (format!("{OPTION_PREFIX}{name}"), value.clone()),
            Self::Access(words) => ("pg_hba".to_owned(), words.iter().map(field).collect::<Vec<_>>().join(" ")),
        }
    }

    /// The setting in an option of the part, if it has one.
    pub(super) fn from_option((name, value): &(String, String)) -> Option<Self> {
        Some(Self::Setting(name.strip_prefix(OPTION_PREFIX)?.to_owned(), value.clone()))
    }

    /// The configuration line. With `masked`, possible secrets are hidden.
    pub(super) fn line(&self, masked: bool) -> String {
        let shown = |word: &String| {
            let hidden = masked.then(|| mask::without_secret(word, false).unwrap_or_else(|| mask::shown(word)));
            quote(hidden.as_ref().unwrap_or(word)).to_string()
        };
        match self {
            Self::Setting(name, _) if masked && holds_secret(name) => format!("pg_setting {name} {}", quote(MASK)),
            Self::Setting(name, value) => format!("pg_setting {name} {}", shown(value)),
            Self::Access(words) => format!("pg_hba {}", words.iter().map(shown).collect::<Vec<_>>().join(" ")),
        }
    }
}

/// Whether a setting of this name holds a secret. Only those of extensions and applications have a dot.
pub(super) fn holds_secret(name: &str) -> bool {
    (name.contains('.') || name.ends_with("_command")) && mask::is_like_secret(name)
}

/// Checks the form of a rule. The server checks the method's options before it loads the rule.
fn check_rule(words: &[&str]) -> Result<(), Fault> {
    let word = |at: usize| words.get(at).copied().unwrap_or_default();
    let is_unusable = |word: &&str| word.is_empty() || word.contains(['"', '\t', '\r']) || word.ends_with(',');
    if let Some(at) = words.iter().position(is_unusable) {
        return fault(at, "a field must not be empty, contain a quote or a tab, or end with a comma");
    }
    if !is_in(CONNECTION_TYPES, word(0)) {
        return fault(0, "a rule begins with local, host, hostssl, hostnossl, hostgssenc or hostnogssenc");
    }
    let bits = |text: &str| text.parse::<IpAddr>().ok().map(|ip| if ip.is_ipv4() { 32 } else { 128 });
    let method = match word(3).split_once('/') {
        _ if word(0) == "local" => 3,
        Some((ip, prefix)) if prefix.parse::<u8>().is_ok_and(|prefix| Some(prefix) <= bits(ip)) => 4,
        None if bits(word(3)).is_some() && bits(word(3)) == bits(word(4)) => 5,
        None if bits(word(3)).is_none() && word(3).contains(char::is_alphabetic) => 4,
        _ => {
            return fault(3, "after the database and the user, write a network like 192.0.2.0/24, a host name, or all");
        }
    };
    match (word(method), word(0)) {
        (name, _) if !is_in(METHODS, name) => {
            fault(method, "expected a method, such as scram-sha-256: write TYPE DATABASE USER [ADDRESS] METHOD")
        }
        ("peer", kind) if kind != "local" => fault(method, "peer works only in a `local` rule"),
        ("cert", kind) if kind != "hostssl" => fault(method, "cert works only in a `hostssl` rule"),
        _ => (method + 1..words.len())
            .find(|at| !word(*at).contains('='))
            .map_or(Ok(()), |at| fault(at, "write an option of the method as NAME=VALUE")),
    }
}

/// Parses the words after the keyword `postgresql`.
pub(super) fn parse<'t>(directory: &'t str, rest: &'t [Cow<'t, str>]) -> PathAndOptions<'t> {
    let parsed = path_and_options(directory, rest)?;
    for (at, word) in (1..).zip(rest) {
        check_option(word).map_err(|problem| (at, problem))?;
    }
    Ok(parsed)
}

fn check_option(word: &str) -> Result<(), Problem<'_>> {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    let (is_valid, expected) = match name {
        "bin" | "config" | "passfile" | "waldir" | "sslrootcert" => (value.starts_with('/'), "an absolute path"),
        "clone" => (value.contains("PGDATA"), "a command in quotes that writes a backup to $PGDATA"),
        "superuser" => (!value.is_empty() && !value.contains('"'), "the name of a database role"),
        "busy_timeout" => (super::value::parse_duration(value).is_some(), "a time such as 30s or 5m"),
        "slots" => (matches!(value, "failover" | "local"), "failover or local"),
        "user" => (!matches!(value, "" | "root"), "a user other than root"),
        "port" => (value.parse::<u16>().is_ok() && !value.starts_with(['0', '+']), "a number from 1 to 65535"),
        "sslmode" => (
            matches!(value, "disable" | "prefer" | "require" | "verify-ca" | "verify-full"),
            "disable, prefer, require, verify-ca or verify-full",
        ),
        _ => return Err(Problem::UnknownPostgresqlOption(name)),
    };
    if is_valid { Ok(()) } else { Err(Problem::InvalidPostgresqlOption { name, expected }) }
}
