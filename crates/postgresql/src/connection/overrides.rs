//! The settings of hastmon's sessions. Values in the login message outrank those of a database, a role and the files.

type Setting = (&'static str, &'static str);

pub(super) const NAME: Setting = ("application_name", "hastmon");

/// Keeps a session's privileges, and lets its statements finish. The replication role gets these too.
const BASIC: &[Setting] = &[
    ("role", "none"),
    ("search_path", "pg_catalog"),
    ("default_transaction_isolation", "read committed"),
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("tcp_user_timeout", "0"),
    ("standard_conforming_strings", "on"),
    ("bytea_output", "hex"),
    ("jit", "off"),
    ("max_parallel_workers_per_gather", "0"),
];
/// More of [`BASIC`]. An older server refuses a login that names one of these.
const SINCE_17: &[Setting] = &[("transaction_timeout", "0"), ("event_triggers", "off")];

/// Keeps the queries of every superuser's session unambiguous, and out of the server's log.
const SUPERUSER: &[Setting] = &[
    NAME,
    // A backend that waits for a lock would otherwise stay after hastmon has closed the connection. On other
    // systems, PostgreSQL 14 refuses this setting.
    #[cfg(target_os = "linux")]
    ("client_connection_check_interval", "1s"),
    // This encoding turns the conversion off.
    ("client_encoding", "SQL_ASCII"),
    ("client_min_messages", "error"),
    ("array_nulls", "on"),
    ("transform_null_equals", "off"),
    ("quote_all_identifiers", "off"),
    ("exit_on_error", "off"),
    ("temp_file_limit", "-1"),
    ("log_statement", "none"),
    ("log_duration", "off"),
    ("log_min_duration_statement", "-1"),
    ("log_min_duration_sample", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("log_replication_commands", "off"),
    ("log_statement_stats", "off"),
    ("log_parser_stats", "off"),
    ("log_planner_stats", "off"),
    ("log_executor_stats", "off"),
    ("debug_print_parse", "off"),
    ("debug_print_rewritten", "off"),
    ("debug_print_plan", "off"),
    ("auto_explain.log_min_duration", "-1"),
];
/// Makes the session independent of the administrator's defaults, so that it also works when no client can log in.
const INDEPENDENT: &[Setting] = &[
    ("synchronous_commit", "local"),
    ("default_transaction_read_only", "off"),
    ("session_preload_libraries", ""),
    ("local_preload_libraries", ""),
];
/// A session that stands for a client keeps those defaults. It must end before a `DROP DATABASE` gives up, after 5 s, and
/// users' statements must not queue behind its request for a lock.
const BRIEF: &[Setting] = &[("statement_timeout", "2s"), ("lock_timeout", "100ms")];
/// A server without pgaudit accepts and ignores these.
const UNAUDITED: &[Setting] = &[("pgaudit.log", "none"), ("pgaudit.role", "")];

/// The use of a superuser's session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The session may change the server, and is audited.
    Work,
    /// The session repeats queries about the server's state.
    Watch,
    /// The session tests whether a client could use the database.
    Client,
}

/// The settings that the replication role needs too, on a server of this major version.
pub(super) fn basic(major: Option<u32>) -> Vec<Setting> {
    if major >= Some(17) { [BASIC, SINCE_17].concat() } else { BASIC.to_vec() }
}

/// All settings of a superuser's session. The server takes the last value of each.
pub(super) fn of(purpose: Purpose, major: Option<u32>) -> Vec<Setting> {
    let mut all = basic(major);
    all.extend_from_slice(SUPERUSER);
    all.extend_from_slice(if purpose == Purpose::Client { BRIEF } else { INDEPENDENT });
    if purpose != Purpose::Work {
        all.extend_from_slice(UNAUDITED);
    }
    all
}
