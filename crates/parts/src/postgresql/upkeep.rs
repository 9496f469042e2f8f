//! Keeps a running server ready to serve the other nodes: slots, `pg_hba.conf` and the replication role.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use hastmon_replica::CopyId;
use postgres_protocol::escape::escape_literal;
use postgres_protocol::password::scram_sha_256;
use rustix::fs::OFlags;

use super::archive::restore;
use super::cluster::{Cluster, ROLE, SLOT_PREFIX, slot_name};
use super::connection::Connection;
use super::files;
use super::instance::Instance;
use super::processes::Postmaster;
use super::task::Task;
use crate::program::now;

/// The time between two rounds. A lost slot or an overwritten `pg_hba.conf` is repaired this late.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time until a failed round is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time limit of each statement. They write to the disk.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The size at which hastmon's own log file of the server is rotated.
const MAX_LOG_BYTES: u64 = 16 << 20;
/// Ends each line that hastmon has added to `pg_hba.conf`.
pub(super) const HBA_MARK: &str = "# managed by hastmon";
/// The functions that `pg_rewind` calls on the primary.
const REWIND_FUNCTIONS: &str = "pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
     pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean)";

/// The state of the server's configuration after a round.
enum Finding {
    InEffect,
    IgnoresReloads(String),
    /// With the change that needs it.
    NeedsRestart(&'static str),
}

/// Runs the rounds of upkeep for one server in one role.
#[derive(Default)]
pub(super) struct Upkeep {
    is_promoted: bool,
    task: Option<Task<Finding>>,
    due: Duration,
    has_succeeded: bool,
    /// Why the last round failed.
    pub(super) problem: Option<String>,
    /// The server ignores reloads. It could then neither follow a new primary nor stop waiting for a lost standby.
    pub(super) ignores_reloads: bool,
}

impl Upkeep {
    pub(super) fn new(is_promoted: bool) -> Self {
        Self { is_promoted, ..Self::default() }
    }

    pub(super) fn step(&mut self, instance: &Instance, cluster: &Cluster, postmaster: &Postmaster, copy: CopyId) {
        if let Some(result) = self.task.as_ref().and_then(|task| task.result(Duration::ZERO)) {
            self.has_succeeded |= result.is_ok();
            self.ignores_reloads = matches!(result, Ok(Finding::IgnoresReloads(_)));
            let delay = if result.is_err() || self.ignores_reloads { RETRY_DELAY } else { INTERVAL };
            (self.task, self.due) = (None, now() + delay);
            self.problem = match result {
                Ok(Finding::InEffect) => None,
                Ok(Finding::NeedsRestart(what)) => {
                    let command = if self.is_promoted { "switchover" } else { "replica restart" };
                    Some(format!(
                        "{what} needs a restart: run on {}: hastmonctl {command} {}",
                        cluster.node, cluster.resource
                    ))
                }
                Ok(Finding::IgnoresReloads(why)) | Err(why) => Some(why),
            };
        }
        if self.task.is_some() || now() < self.due {
            return;
        }
        let (instance, cluster, postmaster) = (instance.clone(), cluster.clone(), postmaster.clone());
        let (is_first, is_promoted) = (!self.has_succeeded, self.is_promoted);
        self.task = Some(Task::start(move || {
            rotate_log(&instance.own_log());
            let mut connection = Connection::open(&instance, &postmaster)?.with_timeout(STATEMENT_TIMEOUT);
            let slots = keep_slots(&mut connection, &cluster, copy);
            let [hba_file, role] =
                connection.row(&format!("SELECT current_setting('hba_file'), to_regrole('{ROLE}')"))?;
            if is_promoted && (is_first || role.is_empty()) {
                set_role(&mut connection, if role.is_empty() { "CREATE" } else { "ALTER" }, &cluster.password)?;
            }
            if admit_peers(&instance, &cluster, Path::new(&hba_file))? || is_first {
                postmaster.reload();
            }
            Ok(match slots.and_then(|()| why_reloads_fail(&mut connection))? {
                Some(why) => Finding::IgnoresReloads(why),
                None if restore::refresh(&instance, &mut connection)? && !is_promoted => {
                    Finding::NeedsRestart("restore_command")
                }
                None if fs::metadata(format!("/proc/{}/exe", postmaster.pid)).is_ok_and(|file| file.nlink() == 0) => {
                    Finding::NeedsRestart("the upgraded package")
                }
                None => Finding::InEffect,
            })
        }));
    }
}

/// With a syntax error or an unknown parameter in any file, the server applies none of the files, including hastmon's.
fn why_reloads_fail(connection: &mut Connection) -> Result<Option<String>, String> {
    let errors = connection.query(
        "WITH settings AS (TABLE pg_file_settings)
         SELECT concat_ws(': ', sourcefile || ':' || sourceline, error) FROM settings
         WHERE error IS NOT NULL AND NOT EXISTS (SELECT FROM settings WHERE applied)",
    )?;
    let first = errors.into_iter().flatten().next();
    Ok(first.map(|error| format!("{error}; correct this, or commits will wait after the loss of a node")))
}

/// Keeps one slot for each other node. On a standby they keep the WAL since its last restartpoint, which the others
/// need if it is promoted. Dropping or advancing one needs no approval: it frees only WAL whose changes this copy has,
/// and the gate decides about a node that then needs a clone.
fn keep_slots(connection: &mut Connection, cluster: &Cluster, copy: CopyId) -> Result<(), String> {
    let names: Vec<_> = cluster.peers.iter().map(|(node, _)| slot_name(node, copy)).collect();
    let wanted = format!("'{{{}}}'::name[]", names.join(","));
    let unused = format!("slot_name ~ '^{SLOT_PREFIX}.+_[0-9a-f]{{16}}$' AND slot_type = 'physical' AND NOT active");
    connection.query(&format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {unused}
            AND (slot_name <> ALL ({wanted}) OR restart_lsn IS NULL OR wal_status = 'lost'
                OR (xmin IS NOT NULL AND EXISTS (SELECT FROM pg_stat_wal_receiver)));
         SELECT pg_create_physical_replication_slot(wanted, true) FROM unnest({wanted}) wanted
            WHERE wanted NOT IN (SELECT slot_name FROM pg_replication_slots);
         SELECT pg_replication_slot_advance(slot_name, redo_lsn) FROM pg_replication_slots, pg_control_checkpoint()
            WHERE {unused} AND restart_lsn < redo_lsn AND EXISTS (SELECT FROM pg_stat_wal_receiver)"
    ))?;
    Ok(())
}

/// Creates or alters the role. The server gets only the password's verifier.
fn set_role(connection: &mut Connection, verb: &str, password: &str) -> Result<(), String> {
    let verifier = escape_literal(&scram_sha_256(password.as_bytes()));
    connection.query(&format!(
        "SET log_min_error_statement = panic;
         {verb} ROLE {ROLE} LOGIN REPLICATION PASSWORD {verifier};
         GRANT CONNECT ON DATABASE postgres TO {ROLE};
         GRANT EXECUTE ON FUNCTION {REWIND_FUNCTIONS} TO {ROLE}"
    ))?;
    Ok(())
}

/// Puts a line for each address of the other nodes first in `pg_hba.conf`. Returns whether the file has changed.
fn admit_peers(instance: &Instance, cluster: &Cluster, path: &Path) -> Result<bool, String> {
    // A host name in the file would cost every client a reverse lookup.
    let hosts = cluster.peers.iter().flat_map(|(_, hosts)| hosts);
    let resolved: Vec<_> = hosts.map(|host| (host.as_str(), 0).to_socket_addrs()).collect();
    let is_complete = resolved.iter().all(Result::is_ok);
    let needs_tls = matches!(instance.option("sslmode"), Some("require" | "verify-ca" | "verify-full"));
    let kind = if needs_tls { "hostssl" } else { "host" };
    let line = |address: IpAddr| {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        format!("{kind} replication,postgres {ROLE} {address}/{bits} scram-sha-256 {HBA_MARK}\n").into_bytes()
    };
    let mut wanted: BTreeSet<_> = resolved.into_iter().flatten().flatten().map(|found| line(found.ip())).collect();
    let old = crate::files::read(path).map_err(files::cannot("read", path))?;
    let (ours, theirs): (Vec<_>, Vec<_>) =
        old.split_inclusive(|byte| *byte == b'\n').partition(|line| line.trim_ascii().ends_with(HBA_MARK.as_bytes()));
    // An outage of the name service must not lock a node out.
    if !is_complete {
        wanted.extend(ours.iter().map(|line| [line.trim_ascii(), b"\n"].concat()));
    }
    let new = wanted.iter().map(Vec::as_slice).chain(theirs).collect::<Vec<_>>().concat();
    if new == old { Ok(false) } else { files::replace_with_backup(path, new) }
}

/// The server keeps the file open, so it is copied and truncated. A full disk may prevent the copy.
fn rotate_log(path: &Path) {
    if fs::metadata(path).is_ok_and(|file| file.len() > MAX_LOG_BYTES) {
        let Ok(mut log) = files::open(path) else { return };
        let old = crate::files::open(&path.with_extension("log.1"), OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC);
        let _ = old.and_then(|mut old| io::copy(&mut log, &mut old));
        let _ = log.set_len(0);
    }
}
