//! Reads the state of a running server. None of these queries waits behind a commit that waits for a replica.

use super::client::{Error, Row, Session, tolerating};
use super::gtid::History;
use super::record::Record;
use super::settings::GUARDED;

/// The primary cannot send the log from the replica's position.
const LOG_UNAVAILABLE: u64 = 1236;
/// The error of a relay log that cannot be parsed.
const UNREADABLE_RELAY_LOG: u64 = 1594;
/// The server has no binary log. If it cannot create the next file, it closes the log for good, but `@@log_bin` stays 1.
const NO_LOG: u16 = 1381;

/// The state of a replica's receiver, which MariaDB calls the I/O thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Receiver {
    #[default]
    Stopped,
    Connecting,
    /// Connected to the server with this ID.
    Connected(u64),
    /// The primary no longer has the log that the replica needs.
    LacksLog,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) server: u32,
    pub(super) port: Option<u16>,
    /// The transactions in the binary log.
    pub(super) applied: History,
    /// The last transactions that replication has executed. The binary log lacks one that changed nothing.
    pub(super) executed: History,
    /// The last complete transactions in the relay log.
    pub(super) received: History,
    pub(super) receiver: Receiver,
    pub(super) is_applying: bool,
    pub(super) is_read_only: bool,
    /// Commits wait for a replica.
    pub(super) waits: bool,
    /// The receiver acknowledges commits.
    pub(super) acknowledges: bool,
    /// The replication status of a standby, or the counters of semi-synchronous replication on a primary.
    pub(super) status: Row,
    /// The guarded settings that were changed, with their right values.
    pub(super) corrections: Vec<(&'static str, &'static str)>,
    /// The server commits without writing its binary log.
    pub(super) is_log_closed: bool,
    /// For a primary that cannot commit: all its connections are in use.
    pub(super) is_full: bool,
    /// For a primary without a replica: a time before the beginning of every running statement.
    pub(super) oldest_statement: Option<std::time::Duration>,
}

impl Observation {
    pub(super) fn read(session: &mut Session, is_primary: bool) -> Result<Self, Error> {
        let status = if is_primary {
            session.variables("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master%'")?
        } else {
            let all = session.rows("SHOW ALL SLAVES STATUS")?;
            all.into_iter().find(|row| row.text("Connection_name").is_empty()).unwrap_or_default()
        };
        let guarded = GUARDED.map(|(name, value)| format!("@@global.{name} = {value} AS {name}")).join(", ");
        let row = session.row(&format!(
            "{}; SELECT @has_failed AS is_log_closed, @@global.server_id AS server, @@port AS port, @@read_only AS read_only, @@rpl_semi_sync_master_enabled AS waits, \
             @@rpl_semi_sync_slave_enabled AS acknowledges, @@gtid_slave_pos AS executed, @@gtid_binlog_state AS history, {guarded}",
            tolerating(NO_LOG, "DO BINLOG_GTID_POS(NULL, 0)")
        ))?;
        let receiver = match status.text("Slave_IO_Running") {
            "Yes" => Receiver::Connected(status.number("Master_Server_Id")),
            "No" if status.number("Last_IO_Errno") == LOG_UNAVAILABLE => Receiver::LacksLog,
            "No" | "" => Receiver::Stopped,
            _ => Receiver::Connecting,
        };
        Ok(Self {
            server: row.text("server").parse().unwrap_or_default(),
            port: row.text("port").parse().ok(),
            applied: History::parse(row.text("history"))?,
            executed: History::parse(row.text("executed"))?,
            received: History::parse(status.text("Gtid_IO_Pos"))?,
            receiver,
            is_applying: status.is_on("Slave_SQL_Running"),
            is_read_only: !["0", "OFF"].contains(&row.text("read_only")),
            waits: row.is_on("waits"),
            acknowledges: row.is_on("acknowledges"),
            corrections: GUARDED.into_iter().filter(|(name, _)| !row.is_on(name)).collect(),
            is_log_closed: row.is_on("is_log_closed"),
            status,
            is_full: false,
            oldest_statement: None,
        })
    }

    /// One of a primary's counters of semi-synchronous replication.
    pub(super) fn counter(&self, name: &str) -> u64 {
        self.status.number(&format!("Rpl_semi_sync_master_{name}"))
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.has_reached(&self.received)
    }

    pub(super) fn has_reached(&self, wanted: &History) -> bool {
        wanted.ends().all(|end| self.applied.has(end) || self.executed.has(end))
    }

    pub(super) const fn is_receiving(&self) -> bool {
        matches!(self.receiver, Receiver::Connecting | Receiver::Connected(_))
    }

    /// The likely cause is a write that the disk has lost, so the tables may be damaged too.
    pub(super) fn has_unreadable_relay_log(&self) -> bool {
        self.status.number("Last_SQL_Errno") == UNREADABLE_RELAY_LOG
    }

    /// The history that the copy has once it has applied its relay log.
    pub(super) fn history(&self) -> History {
        self.applied.clone().joined(&self.received)
    }

    /// Why the data of a standby is not what the primary has sent.
    pub(super) fn damage(&self, record: &Record) -> Option<String> {
        if record.has_own_writes(&self.applied) && !record.has_served_last {
            return Some("an account with READ_ONLY ADMIN, such as root, has written to this replica".to_owned());
        }
        let (name, _) =
            self.status.0.iter().find(|(name, value)| name.starts_with("Replicate_") && !value.is_empty())?;
        Some(format!("the filter {} was set on this replica, so it may lack changes", name.to_lowercase()))
    }
}
