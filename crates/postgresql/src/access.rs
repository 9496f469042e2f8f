//! Keeps hastmon's lines at the top of `pg_hba.conf`: its own login, the other nodes, and the cluster's `pg_hba` rules.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use hastmon_sys::program::{now, sleep};
use sha2::{Digest as _, Sha256};

use super::cluster::{Cluster, ROLE};
use super::connection::{Connection, QueryError};
use super::files;
use super::instance::Instance;
use super::processes::Postmaster;
use super::side::Entry;
use super::tls;

/// Ends each line that admits hastmon or another node.
pub(super) const HBA_MARK: &str = "# managed by hastmon";
/// Ends the lines that keep the administrator's rules for all users from admitting the replication role.
const REJECT: &str = "reject # managed by hastmon\n";
/// Ends each `pg_hba` rule.
const RULE_MARK: &str = "# from hastmon.conf";
/// How long the server may take to load a new rule, and the time between logins meanwhile.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);
const RELOAD_POLL: Duration = Duration::from_millis(100);

/// Logs in to a server that hastmon manages. If `pg_hba.conf` refuses that, it first admits the server's system user,
/// who owns that file and the data anyway. Without a login, commits would wait for ever after a failover.
pub(super) fn log_in(instance: &Instance, postmaster: &Postmaster, timeout: Duration) -> Result<Connection, Failure> {
    let mut until = None;
    loop {
        let mut connection = Connection::open(instance, postmaster).map_err(Failure::Other)?.with_timeout(timeout);
        let why = match connection.finish(timeout) {
            Ok(_) => return Ok(connection),
            Err(why) if connection.is_denied => String::from(why),
            Err(why) => return Err(Failure::Other(why)),
        };
        if until.is_none() {
            if admit_self(instance).map_err(|more| Failure::LockedOut(format!("{why}; {more}")))? {
                let _ = writeln!(io::stderr(), "added a peer line to pg_hba.conf, which refused hastmon's own login");
            }
            postmaster.reload();
        }
        if now() > *until.get_or_insert_with(|| now() + RELOAD_TIMEOUT) {
            return Err(Failure::LockedOut(why));
        }
        sleep(RELOAD_POLL);
    }
}

/// Why a login has failed.
pub(super) enum Failure {
    /// Only an operator can correct this.
    LockedOut(String),
    Other(QueryError),
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::LockedOut(why) => why,
            Failure::Other(why) => why.into(),
        }
    }
}

fn admit_self(instance: &Instance) -> Result<bool, String> {
    let put_first = |setting: &str, line: String| {
        let (path, line) = (instance.configured(setting)?, format!("{line} {HBA_MARK}\n"));
        let old = files::read(Path::new(&path))?.unwrap_or_default();
        let others = lines(&old).filter(|other| *other != line.as_bytes());
        files::replace_with_backup(
            Path::new(&path),
            [line.as_bytes()].into_iter().chain(others).collect::<Vec<_>>().concat(),
        )
    };
    let (user, role) = (&instance.account.name, instance.superuser());
    if user == role {
        return put_first("hba_file", format!("local all \"{role}\" peer"));
    }
    put_first("ident_file", format!("hastmon \"{user}\" \"{role}\""))?;
    put_first("hba_file", format!("local all \"{role}\" peer map=hastmon"))
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

fn has_mark(line: &[u8], mark: &str) -> bool {
    line.trim_ascii().ends_with(mark.as_bytes())
}

/// The lines with this mark, each with a line end.
fn marked(text: &[u8], mark: &str) -> Vec<Vec<u8>> {
    lines(text).filter(|line| has_mark(line, mark)).map(|line| [line.trim_ascii(), b"\n"].concat()).collect()
}

/// Brings hastmon's lines up to date. Returns why the server rejects the file, if it does. New rules are then taken
/// back, because the server would not start with them. The same file is tried again only if `is_first`.
pub(super) fn update(
    (instance, postmaster): (&Instance, &Postmaster),
    cluster: &Cluster,
    connection: &mut Connection,
    is_first: bool,
) -> Result<Option<String>, String> {
    let [path] = connection.row("SHOW hba_file")?;
    let file = Path::new(&path);
    let old = hastmon_sys::files::read(file).map_err(files::cannot("read", file))?;
    let (mut own, is_complete) = peer_lines(instance, cluster);
    // An outage of the name service must not lock a node out.
    let is_kept = |line: &Vec<u8>| !line.ends_with(REJECT.as_bytes()) && (!is_complete || line.starts_with(b"local "));
    own.extend(marked(&old, HBA_MARK).into_iter().filter(is_kept));
    let theirs: Vec<&[u8]> =
        lines(&old).filter(|line| !has_mark(line, HBA_MARK) && !has_mark(line, RULE_MARK)).collect();
    // An administrator's rule for the role admits a standby that connects directly, through NAT.
    let names_role =
        |rule: &str| rule.starts_with("host") && rule.split('#').next().is_some_and(|text| text.contains(ROLE));
    let has_own_rule = theirs.iter().any(|line| names_role(String::from_utf8_lossy(line).trim_start()))
        || instance.access_rules().any(names_role);
    let mut refusals = format!("local all {ROLE} {REJECT}");
    if !has_own_rule {
        refusals += &format!("host replication,all {ROLE} all {REJECT}");
    }
    let with = |rules: &[Vec<u8>]| {
        let first = own.iter().map(Vec::as_slice).chain([refusals.as_bytes()]).chain(rules.iter().map(Vec::as_slice));
        first.chain(theirs.iter().copied()).collect::<Vec<_>>().concat()
    };
    let rules: Vec<_> = instance.access_rules().map(|rule| format!("{rule} {RULE_MARK}\n").into_bytes()).collect();
    let (new, rejected) = (with(&rules), instance.path(Entry::RejectedRules));
    let (fallback, digest) = (with(&marked(&old, RULE_MARK)), format!("{:02x?} ", Sha256::digest(&new).to_vec()));
    if let Some(why) = files::text(&rejected).strip_prefix(&digest).filter(|_| !is_first && old == fallback) {
        return Ok(Some(why.to_owned()));
    }
    files::remove(&rejected)?;
    if !files::replace_with_backup(file, new)? {
        return Ok(None);
    }
    let errors = connection
        .query("SELECT coalesce(error, 'see the server''s log') FROM pg_hba_file_rules WHERE type IS NULL LIMIT 1");
    let has_answered = errors.is_ok();
    let error = errors.map_or_else(|why| Some(why.into()), |rows| rows.concat().pop());
    let error =
        error.map(|why| format!("new access rules are not in effect: {why}; correct the pg_hba lines or {path}"));
    if let Some(why) = &error {
        files::replace(file, fallback)?;
        if has_answered {
            files::replace_unsynced(&rejected, &(digest + why))?;
        }
    }
    postmaster.reload();
    Ok(error)
}

/// A line for the tunnels, for each address of the other nodes and for each floating address. Also returns whether all names were resolved.
fn peer_lines(instance: &Instance, cluster: &Cluster) -> (BTreeSet<Vec<u8>>, bool) {
    // A host name in the file would cost every client a reverse lookup.
    let hosts = cluster.peers.iter().flat_map(|(_, hosts)| hosts);
    let resolved: Vec<_> = hosts.map(|host| (host.as_str(), 0).to_socket_addrs()).collect();
    let is_complete = resolved.iter().all(Result::is_ok);
    let kind = if tls::is_required(instance) { "hostssl" } else { "host" };
    let line = |kind: &str, databases: &str, address: IpAddr| {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        format!("{kind} {databases} {ROLE} {address}/{bits} scram-sha-256 {HBA_MARK}\n").into_bytes()
    };
    let peers = resolved.into_iter().flatten().flatten().map(|found| line(kind, "replication,postgres", found.ip()));
    // The test of a floating address does not leave the host, so it needs no TLS.
    let floating = cluster.addresses.iter().map(|address| line("host", "postgres", *address));
    let tunnels = format!("local replication,postgres {ROLE} scram-sha-256 {HBA_MARK}\n").into_bytes();
    (peers.chain(floating).chain([tunnels]).collect(), is_complete)
}
