//! Recognizes the data directories of database servers, which need the option `databases=allow`, and their files.

use std::fmt;
use std::path::Path;

/// A kind of database server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Server {
    Postgresql,
    /// MariaDB or MySQL, whose files have the same names.
    Mysql,
    Mongodb,
}

impl Server {
    /// The lines that replicate this server without losing a commit.
    pub(super) const fn lines(self) -> &'static str {
        match self {
            Self::Postgresql => "a `postgresql` line",
            Self::Mysql => "a `mariadb` or `drbd` line",
            Self::Mongodb => "a `drbd` line",
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::Postgresql => "PostgreSQL",
            Self::Mysql => "MariaDB or MySQL",
            Self::Mongodb => "MongoDB",
        })
    }
}

/// The name of PostgreSQL's control file, in the directory `global`.
pub(super) const CONTROL_FILE: &[u8] = b"pg_control";

/// The files that only a data directory has.
const SIGNS: [(&str, Server); 5] = [
    ("global/pg_control", Server::Postgresql),
    ("PG_VERSION", Server::Postgresql),
    ("ibdata1", Server::Mysql),
    ("aria_log_control", Server::Mysql),
    ("WiredTiger.wt", Server::Mongodb),
];

/// The patterns of the temporary files that each server deletes when it starts, and that its backup tool leaves out.
pub(super) const TEMPORARY: [&str; 13] = [
    "pgsql_tmp/pgsql_tmp*",
    "base/[0-9]*/t[0-9]*_*[0-9][0-9][0-9][0-9][0-9]",
    "PG_[0-9]*_[0-9]*/[0-9]*/t[0-9]*_*[0-9][0-9][0-9][0-9][0-9]",
    "pg_dynshmem/mmap.*",
    "pg_notify/[0-9A-F]*",
    "pg_snapshots/[0-9A-F]*",
    "pg_stat_tmp/*",
    "ibtmp1",
    "#innodb_temp/*.ibt",
    "#sql-temptable-*",
    "#sql_*",
    "_tmp/extsort*",
    "_tmp/spilldb",
];

/// Whether a data directory is a backup on which no server has started. `has` tests for a name in it.
pub(super) fn is_backup(has: &dyn Fn(&str) -> bool) -> bool {
    // Each tool adds a file, and leaves out one that the server creates when it starts. The first alone proves nothing.
    (has("backup_label") && !has("postmaster.pid"))
        || (has("backup-my.cnf") && !has("multi-master.info") && !has("auto.cnf"))
}

/// Whether a file of this name can make [`data_directory`] return something.
pub(super) fn may_be_sign(name: &[u8]) -> bool {
    name == CONTROL_FILE || SIGNS.iter().any(|(sign, _)| sign.as_bytes() == name)
}

/// The data directory and its server, if `file` shows that there is one.
pub(super) fn data_directory(file: &Path) -> Option<(&Path, Server)> {
    let (sign, server) = SIGNS.iter().find(|(sign, _)| file.ends_with(sign))?;
    let data = file.ancestors().nth(sign.split('/').count())?;
    // Each database within a PostgreSQL data directory or tablespace has a version file too.
    let is_numbered = data.file_name().is_some_and(|name| is_number(name.as_encoded_bytes()));
    let parent = data.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    if is_numbered && (parent == "base" || parent.starts_with("PG_")) {
        return None;
    }
    Some((data, *server))
}

/// The refusal with its remedies, if `file` shows that `tree` contains a data directory.
pub(super) fn refusal(tree: &Path, file: &Path) -> Option<String> {
    let (data, server) = data_directory(file)?;
    let inner = data.strip_prefix(tree).ok()?.display().to_string();
    let remedy = if inner.is_empty() { "remove this line".to_owned() } else { format!("add exclude=/{inner}") };
    let line = server.lines();
    Some(format!(
        "{} is a data directory of {server}. If a failover may lose the commits of the last seconds, add \
         databases=allow to this line. Otherwise {remedy}, and replicate it with {line}. See docs/databases-as-files.md",
        data.display()
    ))
}

/// The server whose data directory this is.
pub(super) fn of(data: &Path) -> Option<Server> {
    SIGNS.iter().find(|(sign, _)| data.join(sign).exists()).map(|(_, server)| *server)
}

/// Whether InnoDB writes a file of this name asynchronously. Its logs are written with ordinary calls.
pub(super) fn is_tablespace(name: &[u8]) -> bool {
    let is_numbered = |start: &[u8]| name.strip_prefix(start).is_some_and(is_number);
    [&b"ibdata"[..], b"undo", b"undo_"].into_iter().any(is_numbered)
        || [&b".ibd"[..], b".ibu", b".dblwr"].into_iter().any(|end| name.ends_with(end))
}

/// Whether this can be a file of a table or index of PostgreSQL, such as 16384, 16384.1 or 16384_vm.
pub(super) fn is_relation(name: &[u8]) -> bool {
    let mut parts = name.splitn(2, |byte| *byte == b'.');
    let first = parts.next().unwrap_or_default();
    is_number(first.strip_suffix(b"_vm").or(first.strip_suffix(b"_fsm")).unwrap_or(first)) && parts.all(is_number)
}

/// Whether a server may change a file of this name at any place, even if it has only grown so far.
pub(super) fn has_pages(name: &[u8]) -> bool {
    let endings = [&b".wt"[..], b".MAD", b".MAI", b".MYD", b".MYI"];
    is_relation(name) || is_tablespace(name) || endings.into_iter().any(|end| name.ends_with(end))
}

/// Whether this name shows a tablespace or a log, which a server may keep outside its data directory.
pub(super) fn is_outer_part(name: &[u8]) -> bool {
    // The directory of a tablespace of PostgreSQL has a name such as PG_15_202209061.
    let numbers: Vec<&[u8]> = name.strip_prefix(b"PG_").unwrap_or_default().split(|byte| *byte == b'_').collect();
    let is_wal = name.len() == 24 && name.starts_with(b"0000") && name.iter().all(u8::is_ascii_hexdigit);
    matches!(numbers.as_slice(), [major, catalog] if is_number(major) && is_number(catalog))
        || is_wal
        || is_tablespace(name)
        || [&b"ib_logfile"[..], b"#ib_redo", b"WiredTigerLog."].into_iter().any(|start| name.starts_with(start))
}

fn is_number(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

/// The facts in PostgreSQL's control file that decide what its recovery repairs.
#[derive(Clone, Copy)]
pub(super) struct Control {
    /// The server has finished its start, and has not begun to shut down.
    is_running: bool,
    /// `full_page_writes` was on at the last checkpoint.
    logs_whole_pages: bool,
    /// The last checkpoint was that of a shutdown, so it shows the settings of an earlier run, such as pg_upgrade's.
    is_from_shutdown: bool,
    /// `wal_level` is above `minimal`, with which new tables are not logged.
    logs_new_tables: bool,
}

impl Control {
    /// The length of the file's start, which has all these facts.
    pub(super) const BYTES: usize = 176;

    /// `None` unless the file has the layout of PostgreSQL 12 to 18 on a 64-bit host.
    pub(super) fn parse(start: &[u8; Self::BYTES]) -> Option<Self> {
        const VERSIONS: [u32; 4] = [1201, 1300, 1700, 1800];
        const IN_PRODUCTION: u32 = 6;
        let number = |at: usize| Some(u32::from_ne_bytes(*start.get(at..)?.first_chunk()?));
        let (version, state, full_page_writes, wal_level) = (number(8)?, number(16)?, *start.get(56)?, number(172)?);
        let is_known = cfg!(target_pointer_width = "64") && VERSIONS.contains(&version);
        is_known.then_some(Self {
            is_running: state == IN_PRODUCTION,
            logs_whole_pages: full_page_writes == 1,
            // Only such a checkpoint is its own redo position.
            is_from_shutdown: start.get(32..40) == start.get(40..48),
            logs_new_tables: matches!(wal_level, 1 | 2),
        })
    }

    /// Whether the server is known to run with `full_page_writes=off`.
    pub(super) const fn risks_torn_pages(self) -> bool {
        self.is_running && !self.is_from_shutdown && !self.logs_whole_pages
    }

    /// Whether a recovery repeats every write to a table or index since the last checkpoint.
    pub(super) const fn replays_all_writes(self) -> bool {
        self.is_running && self.logs_whole_pages && self.logs_new_tables
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_no_files_with_pages() {
        for name in ["ibdata1", "undo_001", "undo002", "mysql.ibd", "#ib_16384_0.dblwr"] {
            assert!(is_tablespace(name.as_bytes()) && !is_relation(name.as_bytes()), "{name}");
        }
        for name in ["16384", "16384.12", "16384_vm", "16384_fsm.1"] {
            assert!(is_relation(name.as_bytes()) && has_pages(name.as_bytes()), "{name}");
        }
        for name in ["ib_logfile0", "#ib_redo7", "binlog.000001", "undo.txt", "16384_init", "t3_16384", "16384."] {
            assert!(!has_pages(name.as_bytes()), "{name}");
        }
    }
}
